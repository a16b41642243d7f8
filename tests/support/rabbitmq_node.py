"""A private RabbitMQ node for tests: its own port, folder, cookie and epmd; never the machine's service.

As a library::

    with RabbitNode() as node:
        connect(node.url)

As a program it prints the node's URL when the node accepts logins, and ends it, with its epmd, at SIGTERM, SIGINT or
when its standard input closes (so a test that dies takes its broker along)::

    python3 tests/support/rabbitmq_node.py

While it runs, the program reads commands from standard input, one a line, and answers each with a line: ``kill`` (like
a power cut), ``stop`` (orderly), ``start``, ``ctl WORD…`` (rabbitmqctl, e.g. ``ctl set_vm_memory_high_watermark
0.000001``), ``pause`` and ``resume`` (SIGSTOP and SIGCONT), ``check``, ``expect PATTERN``,
``quit``.

No process of the server may crash unnoticed: ``stop`` and ``check`` raise if its log has a crash that no test has asked
for with ``expect_crash``.

It needs the distribution's package ``rabbitmq-server`` (Debian 12: 3.10, Debian 13: 4.0), and nothing but Python's
standard library. ``LEVERET_RABBITMQ_SBIN`` names another folder that holds ``rabbitmq-server`` and ``rabbitmqctl``.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from functools import partial
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import TYPE_CHECKING, Self
from urllib.parse import quote

if TYPE_CHECKING:
    from types import FrameType, TracebackType

# When this file runs as a program, it is not part of a package.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.ports import TOOLS_PORTS, free_port

START_TIMEOUT = 600.0
"""Seconds. A node starts in 3 to 9 s on two idle cores; a loaded machine needs far longer."""
STOP_TIMEOUT = 180.0
"""Seconds."""
EPMD_TIMEOUT = 600.0
"""Seconds."""
ELECT_LEADERS = "[ra:trigger_election(amqqueue:get_pid(Q)) || Q <- rabbit_amqqueue:list_by_type(quorum)]."
"""The manual's remedy for a quorum queue without a leader."""
LINE = re.compile(r"(\d\d:\d\d:\S+ \[\w+\] <[\d.]+>) (.*)")
CRASH = re.compile(r"crasher:|Error in process|reached_max_restart_intensity")
"""What Erlang logs for a process that has crashed, and for a supervisor that gives up."""
CUT_OFF = re.compile(
    r"initial call: rabbit_channel:init/1\n.*\n.*\n *exception exit: "
    r"(noproc\n|.*writer,send_failed|(.*\n){,3}.*(send_command|flush,infinity))"
)
"""How a channel ends if its client is killed or cut off while the server writes to it. Only that channel ends."""
GIVEN_UP = re.compile(r"supervisor: \{local,.*reached_max_restart_intensity", re.DOTALL)


class ServerCrashError(AssertionError):
    """A process of RabbitMQ has crashed."""


def crashes_in(log: str) -> list[str]:
    """Returns the reports of crashes in a log. All lines of a report begin with the same time and process."""
    entries = groupby(LINE.findall(log), key=itemgetter(0))
    reports = ("\n".join(text for _, text in entry) for _, entry in entries)
    return [report for report in reports if CRASH.search(report) and not CUT_OFF.search(report)]


def _short_string(text: bytes) -> bytes:
    return bytes([len(text)]) + text


def _long_string(text: bytes) -> bytes:
    return struct.pack(">I", len(text)) + text


def can_log_in(port: int, user: str = "guest", password: str = "guest", timeout: float = 20.0) -> bool:  # noqa: S107
    """Tells whether a broker on 127.0.0.1 accepts an AMQP 0-9-1 login: it answers PLAIN with ``connection.tune``."""

    def read_method(stream: socket.socket) -> tuple[int, int]:
        head = read(stream, 7)
        payload = read(stream, struct.unpack(">I", head[3:7])[0])
        read(stream, 1)
        class_id, method_id = struct.unpack(">HH", payload[:4])
        return class_id, method_id

    def read(stream: socket.socket, size: int) -> bytes:
        data = b""
        while len(data) < size:
            part = stream.recv(size - len(data))
            if not part:
                raise ConnectionError
            data += part
        return data

    try:
        with socket.create_connection(("127.0.0.1", port), timeout) as stream:
            stream.settimeout(timeout)
            stream.sendall(b"AMQP\x00\x00\x09\x01")
            if read_method(stream) != (10, 10):
                return False
            response = b"\x00" + user.encode() + b"\x00" + password.encode()
            payload = (
                struct.pack(">HH", 10, 11)
                + _long_string(b"")
                + _short_string(b"PLAIN")
                + _long_string(response)
                + _short_string(b"en_US")
            )
            stream.sendall(b"\x01\x00\x00" + struct.pack(">I", len(payload)) + payload + b"\xce")
            return read_method(stream) == (10, 30)
    except OSError, struct.error:
        return False


class RabbitNode:
    """One private RabbitMQ node.

    Args:
        config: more lines for ``rabbitmq.conf``.
        plugins: names of plugins to enable.
        joins: a running node whose cluster this node joins at its first start. Stop this node first.

    Raises:
        FileNotFoundError: from ``start``, when RabbitMQ is not installed.
        RuntimeError: from ``start``, when the node ended or did not accept logins in time; holds the end of its log.
    """

    def __init__(self, config: str = "", plugins: tuple[str, ...] = (), joins: RabbitNode | None = None) -> None:
        self.port = free_port()
        self._dist_port = free_port()
        self._joins = joins
        self._epmd_port: int = free_port() if joins is None else joins._epmd_port  # noqa: SLF001 - of its own kind
        self._cookie: str = secrets.token_hex(20) if joins is None else joins._cookie  # noqa: SLF001 - of its own kind
        self._config = config
        self._plugins = plugins
        self._name = f"leveret{self.port}"
        self._home: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self._epmd_pid: int | None = None
        self._checked = 0  # bytes of the console's log
        self._expected: list[str] = []

    @property
    def url(self) -> str:
        """The node's URL, for user guest and vhost ``/``."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}/"

    def vhost_url(self, vhost: str) -> str:
        """The URL of another virtual host (see ``add_vhost``)."""
        return f"amqp://guest:guest@127.0.0.1:{self.port}/{quote(vhost, safe='')}"

    @property
    def name(self) -> str:
        """The node's name in its cluster."""
        return f"{self._name}@127.0.0.1"

    @property
    def pid(self) -> int:
        """The Erlang VM's process id."""
        if self._process is None:
            msg = "the node is not running"
            raise RuntimeError(msg)
        return self._process.pid

    def start(self) -> None:
        """Starts the node, or starts it again on what it had stored, and waits until it accepts logins."""
        if self._process is not None:
            return
        if self._home is None:
            self._home = Path(tempfile.mkdtemp(prefix="leveret-rabbit-"))
            cookie = self._home / ".erlang.cookie"
            cookie.write_text(self._cookie)
            cookie.chmod(0o400)
            (self._home / "env.conf").write_text("")
            (self._home / "enabled_plugins").write_text(f"[{','.join(self._plugins)}].\n")
            (self._home / "rabbitmq.conf").write_text(
                f"listeners.tcp.1 = 127.0.0.1:{self.port}\n"
                "loopback_users.guest = true\n"
                # Otherwise each login looks up the host name, which takes seconds if /etc/hosts and DNS lack it.
                f"cluster_name = {(self._joins or self).name}\n"
                "vm_memory_high_watermark.absolute = 1500MB\n"
                "disk_free_limit.absolute = 50MB\n"
                "channel_max = 256\n"  # as from RabbitMQ 4.4.1 on
                # The file of the log is written late, so a kill would hide its last crashes.
                "log.console = true\n"
                "log.console.level = error\n"
                "log.console.use_colors = off\n"
                "log.file.level = info\n"
                # Several nodes share one small disk in a test run; the default is 512 MiB of log each.
                "raft.wal_max_size_bytes = 33554432\n" + self._config + "\n"
            )
            if self._joins is not None:
                with (self._home / "rabbitmq.conf").open("a") as config:
                    config.write(
                        "cluster_formation.peer_discovery_backend = classic_config\n"
                        f"cluster_formation.classic_config.nodes.1 = {self._joins.name}\n"
                    )
        # Start epmd separately. If the node started it, epmd would outlive the node as a daemon with an unknown pid.
        self._start_epmd()
        log = (self._home / "console.log").open("ab")
        self._process = subprocess.Popen(
            [str(_server_program())],
            env=self._environment(),
            cwd=self._home,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        log.close()
        deadline = time.monotonic() + START_TIMEOUT
        while not can_log_in(self.port):
            if self._process.poll() is not None or time.monotonic() > deadline:
                why = "ended" if self._process.poll() is not None else f"gave no login within {START_TIMEOUT:.0f} s"
                tail = (self._home / "console.log").read_text(errors="replace")[-3000:]
                self.stop()
                msg = f"the private RabbitMQ node {why}; its log ends:\n{tail}"
                raise RuntimeError(msg)
            time.sleep(0.1)

    def kill(self) -> None:
        """Kills the node (SIGKILL), like a power cut. It keeps confirmed messages, but see ``save_new_queues``."""
        self._end(signal.SIGKILL)

    def save_new_queues(self) -> None:
        """Writes the names of quorum queues to the disk, which RabbitMQ does only about a second after creating one.

        A queue whose name is lost in a kill comes back empty and without a leader. The coordinator of streams is
        created with a server's first stream, and does not come back at all.
        """
        self.ctl("eval", "[dets:sync(Table) || Table <- dets:all()].")

    def count_queues(self) -> int:
        """Returns the number of quorum queues and streams in all virtual hosts."""
        home = Path(str(self._home))
        return len([*home.glob("data/*/quorum/*/*/"), *home.glob("data/*/stream/*/")])

    def stop_node(self) -> None:
        """Stops the node cleanly and keeps its data for the next ``start``."""
        self._end(signal.SIGTERM)

    def restart(self) -> None:
        """Stops the node cleanly and starts it again."""
        self.stop_node()
        self.start()

    def pause(self) -> None:
        """Stops the VM (SIGSTOP): connections stay open and nothing answers."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Lets a paused VM go on."""
        os.kill(self.pid, signal.SIGCONT)

    def ctl(self, *words: str) -> str:
        """Runs ``rabbitmqctl`` on this node and returns its standard output.

        That takes 1 s of processor time, or 50 s on a loaded machine. So the node evaluates ``eval``, ``add_vhost`` and
        ``set_permissions -p`` without ``rabbitmqctl``, which takes 20 ms.

        Raises:
            RuntimeError: the command failed; holds what it printed.
        """
        match words:
            case ("eval", *code):
                return self._eval(" ".join(code))
            case ("add_vhost", vhost):
                return self._eval(f'rabbit_vhost:add({_binary(vhost)}, <<"tests">>)')
            case ("set_permissions", "-p", vhost, user, *patterns):
                values = ", ".join(map(_binary, (user, vhost, *patterns)))
                return self._eval(f'rabbit_auth_backend_internal:set_permissions({values}, <<"tests">>)')
            case _:
                return self._rabbitmqctl(*words)

    def _rabbitmqctl(self, *words: str) -> str:
        done = subprocess.run(
            [str(_server_program().parent / "rabbitmqctl"), "-q", *words],
            env=self._environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            msg = f"rabbitmqctl {' '.join(words)} failed ({done.returncode}): {done.stdout}{done.stderr}"
            raise RuntimeError(msg)
        return done.stdout

    def log(self) -> str:
        """Returns what the node has written to its log so far."""
        return (Path(str(self._home)) / "log" / f"{self.name}.log").read_text(errors="replace")

    def has_queue_timeouts(self) -> bool:
        """Returns whether a queue can have a consumer timeout of its own, as from 3.12 on."""
        version = self.ctl("eval", "rabbit_misc:version()").strip().strip('"')
        return tuple(map(int, version.split(".")[:2])) >= (3, 12)

    def expect_crash(self, pattern: str) -> None:
        """Allows crashes whose report matches a regular expression, until the next ``check``."""
        self._expected.append(pattern)

    def check(self) -> None:
        """Raises ServerCrashError if a process of the server has crashed since the last call, unless as expected."""
        if self._home is None:
            return
        with (self._home / "console.log").open("rb") as log:
            log.seek(self._checked)
            news = log.read()
        self._checked += len(news)
        expected, self._expected = self._expected, []
        reports = crashes_in(news.decode(errors="replace"))
        if found := [report for report in reports if not any(re.search(each, report, re.DOTALL) for each in expected)]:
            kinds = {re.sub(r"<[\d.]+>|\d+", "", report)[:200]: report[:2000] for report in found}
            msg = f"{len(found)} processes of RabbitMQ have crashed, such as:\n" + "\n".join(kinds.values())
            raise ServerCrashError(msg)

    def is_broken(self) -> bool:
        """Returns whether one of the server's own supervisors has given up, after which new queues may not start."""
        return any(GIVEN_UP.search(report) for report in crashes_in(self.errors()))

    def errors(self) -> str:
        """Returns the errors that the node has logged so far."""
        return (self._home / "console.log").read_text(errors="replace") if self._home else ""

    def add_vhost(self, vhost: str) -> str:
        """Makes a virtual host that guest may use; gives its URL."""
        self.ctl("add_vhost", vhost)
        self.ctl("set_permissions", "-p", vhost, "guest", ".*", ".*", ".*")
        return self.vhost_url(vhost)

    def stop(self) -> None:
        """Ends the node and its epmd, removes what it stored, and calls ``check``. Idempotent."""
        self._end(signal.SIGKILL)
        if self._epmd_pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._epmd_pid, signal.SIGKILL)
            self._epmd_pid = None
            if self._epmd is not None:
                self._epmd.wait()
        try:
            self.check()
        finally:
            if self._home is not None:
                shutil.rmtree(self._home, ignore_errors=True)
            self._home, self._checked = None, 0

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def _eval(self, code: str) -> str:
        """Evaluates Erlang expressions in the node; gives the value of the last one."""
        answer = Path(str(self._home)) / f"answer-{secrets.token_hex(8)}"
        value = f"begin {code.strip().removesuffix('.')} end"
        text = f'unicode:characters_to_binary(io_lib:format("~tp~n", [{value}]))'
        # Each call has a name of its own: the node refuses a name until it has noticed that its last user is gone.
        caller = ["-h", f"call{secrets.token_hex(8)}", "-c", self._cookie]
        done = subprocess.run(
            [_erlang_program("erl_call"), *caller, "-address", f"127.0.0.1:{self._dist_port}", "-e"],
            input=f'file:write_file("{answer}", {text}).\n',
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode == -signal.SIGSEGV and not answer.exists():
            # erl_call crashes on a bare machine, which has no /etc/hosts. rabbitmqctl is slower, but works there.
            self._rabbitmqctl("eval", f'ok = file:write_file("{answer}", {text}).')
        elif done.returncode != 0 or not answer.exists():
            msg = f"the node could not evaluate {code} ({done.returncode}): {done.stdout}{done.stderr}"
            raise RuntimeError(msg)
        said = answer.read_text()
        answer.unlink()
        return said

    def _environment(self) -> dict[str, str]:
        home = str(self._home)
        return {
            "PATH": os.environ.get("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
            "LANG": "C.UTF-8",
            "HOME": home,
            "ERL_EPMD_PORT": str(self._epmd_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            # An address, so that no name has to resolve: a bare machine may have no /etc/hosts.
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_USE_LONGNAME": "true",
            "RABBITMQ_DIST_PORT": str(self._dist_port),
            # rabbitmqctl listens too. By default all its instances share eleven ports, and clients may take some.
            "RABBITMQ_CTL_DIST_PORT_MIN": str(TOOLS_PORTS.start),
            "RABBITMQ_CTL_DIST_PORT_MAX": str(TOOLS_PORTS.stop - 1),
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_CONF_ENV_FILE": f"{home}/env.conf",
            "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq",
            "RABBITMQ_MNESIA_BASE": f"{home}/data",
            "RABBITMQ_LOG_BASE": f"{home}/log",
            "RABBITMQ_PID_FILE": f"{home}/node.pid",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/enabled_plugins",
            "RABBITMQ_GENERATED_CONFIG_DIR": f"{home}/generated",
            # The start script then becomes the VM (exec) instead of waiting for it, so that its pid is ours.
            "RUNNING_UNDER_SYSTEMD": "1",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }

    def _start_epmd(self) -> None:
        if self._epmd_pid is not None or self._joins is not None:
            return
        process = subprocess.Popen(
            [_erlang_program("epmd"), "-port", str(self._epmd_port), "-address", "127.0.0.1"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._epmd_pid = process.pid
        self._epmd = process
        # Wait for epmd: a node that does not find it starts its own.
        deadline = time.monotonic() + EPMD_TIMEOUT
        while process.poll() is None and time.monotonic() < deadline:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self._epmd_port)) == 0:
                    return
            time.sleep(0.01)

    def _end(self, sign: signal.Signals) -> None:
        if self._process is None:
            return
        with contextlib.suppress(ProcessLookupError):
            # A paused VM does not see SIGTERM.
            os.kill(self._process.pid, signal.SIGCONT)
            if sign == signal.SIGKILL:
                # The VM has helper processes of its own.
                os.killpg(self._process.pid, sign)
            else:
                os.kill(self._process.pid, sign)
        try:
            self._process.wait(STOP_TIMEOUT)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process = None


def _binary(text: str) -> str:
    """Formats a text as an Erlang binary."""
    return f"<<{','.join(map(str, text.encode()))}>>"


def _erlang_program(name: str) -> str:
    program = shutil.which(name, path=os.environ.get("PATH", "") + ":/usr/bin:/usr/lib/erlang/bin")
    if program is None:
        msg = f"{name} is not installed (Debian package erlang-base): apt-get install rabbitmq-server"
        raise FileNotFoundError(msg)
    return program


def _server_program() -> Path:
    # Not /usr/sbin/rabbitmq-server: that wrapper insists on being root or rabbitmq and changes user.
    folder = Path(os.environ.get("LEVERET_RABBITMQ_SBIN", "/usr/lib/rabbitmq/bin"))
    program = folder / "rabbitmq-server"
    if not program.exists():
        msg = f"{program} is missing: install RabbitMQ (apt-get install rabbitmq-server) or set LEVERET_RABBITMQ_SBIN"
        raise FileNotFoundError(msg)
    return program


def _serve() -> int:
    def quit_now(_sign: int, _frame: FrameType | None) -> None:
        raise SystemExit(0)

    for sign in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(sign, quit_now)
    node = RabbitNode(config="\n".join(sys.argv[1:]))
    try:
        node.start()
        print(node.url, flush=True)
        for line in sys.stdin:
            words = line.split()
            if not words:
                continue
            try:
                if words[0] == "quit":
                    break
                if words[0] == "ctl":
                    print("ok " + node.ctl(*words[1:]).strip().replace("\n", " "), flush=True)
                    continue
                {
                    "check": node.check,
                    "expect": partial(node.expect_crash, words[-1]),
                    "kill": node.kill,
                    "stop": node.stop_node,
                    "start": node.start,
                    "pause": node.pause,
                    "resume": node.resume,
                }[words[0]]()
                print("ok", flush=True)
            except (KeyError, RuntimeError, ServerCrashError) as problem:
                print("failed " + str(problem).replace("\n", " "), flush=True)
    except (FileNotFoundError, RuntimeError) as problem:
        print(problem, file=sys.stderr)
        return 1
    finally:
        for sign in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(sign, signal.SIG_IGN)
        node.stop()  # after a crash it raises, and the program exits with 1
    return 0


if __name__ == "__main__":
    sys.exit(_serve())
