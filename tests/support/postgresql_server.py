"""A private PostgreSQL server for tests: its own port and folder; never the machine's service.

From Python::

    with PostgresServer("max_connections = 20") as server:
        ...server.new_url(), server.sql("SELECT 1"), server.kill(), server.start(), server.pooler()...

From other languages, as a child process. It prints the server's URL when the server is ready, and ends it when standard
input closes or on SIGTERM. Arguments are more lines for the server's configuration::

    python3 tests/support/postgresql_server.py "max_connections = 20"

While it runs, the program reads commands from standard input, one a line, and answers each with a line: ``kill`` (like
a crash), ``stop`` (orderly), ``start``, ``sql STATEMENT``, ``pooler`` (answers with the URL of a PgBouncer), ``pause``
and ``resume`` (SIGSTOP and SIGCONT), ``quit``.

It needs the distribution's packages ``postgresql`` (Debian 12: 15, Debian 13: 17) and ``pgbouncer``, and nothing but
Python's standard library. ``LEVERET_POSTGRESQL_BIN`` names another folder that holds ``postgres``, ``initdb``, ``psql``
and ``pg_basebackup``. If the tests run as root, the server runs as ``nobody``, who must be able to read that folder.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import pwd
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import quote

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType, TracebackType

# When this file runs as a program, it is not part of a package.
_ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(_ROOT))

from tests.support.ports import free_port  # noqa: E402

START_TIMEOUT = 600.0
"""Seconds. On an idle machine, a server starts in a few tenths of a second."""

_FIRST_STATEMENTS = "CREATE ROLE app LOGIN\nCREATE DATABASE app OWNER app\n"
_ACCESS = """\
host all postgres,app 127.0.0.1/32 trust
host replication postgres 127.0.0.1/32 trust
host all all 127.0.0.1/32 scram-sha-256
"""
# Its standard input closes however the test process exits. A parent-death signal would come when a thread exits.
_WATCHDOG = 'read -r _; kill -QUIT "$1"; kill -CONT "$1"; sleep 2; rm -rf "$2"'


class PostgresServer:
    """One private PostgreSQL server, with the database ``app``. Its owner, the role ``app``, is not a superuser.

    Args:
        config: more lines for ``postgresql.conf``.
        fsync: whether commits wait for the disk. They survive ``kill`` either way.
        tls: whether the server offers TLS. Its ``certificate`` is valid for 127.0.0.1 only.

    Raises:
        FileNotFoundError: from ``start``, when PostgreSQL is not installed.
        RuntimeError: from ``start``, when the server ended or did not answer in time; holds the end of its log.
    """

    def __init__(self, *config: str, fsync: bool = False, tls: bool = False) -> None:
        self.port = free_port()
        self._config = config
        self._fsync = fsync
        self._tls = tls
        self._primary_port: int | None = None
        self._passwords = {"app": "", "postgres": ""}
        self._home: Path | None = None
        self._daemon: _Daemon | None = None
        self._cleanups = contextlib.ExitStack()

    @property
    def url(self) -> str:
        """The URL for the role ``app``, which needs no password. It has no query."""
        return self.url_of("app")

    @property
    def superuser_url(self) -> str:
        """The URL for the role ``postgres``, which needs no password."""
        return self.url_of("postgres")

    def url_of(self, role: str, database: str = "app") -> str:
        """The URL for a role, with the password that it got from ``add_role``."""
        password = quote(self._passwords.get(role, ""), safe="")
        login = quote(role, safe="") + (f":{password}" if password else "")
        return f"postgresql://{login}@127.0.0.1:{self.port}/{quote(database, safe='')}"

    def new_url(self) -> str:
        """Returns ``url`` with the name of a schema that does not exist yet."""
        return f"{self.url}?schema={new_schema()}"

    @property
    def certificate(self) -> Path:
        """The self-signed certificate of a server with ``tls``, for ``sslrootcert``."""
        return self._folder() / "server.crt"

    @property
    def pid(self) -> int:
        """The postmaster's process id."""
        return self._running().pid

    def start(self) -> None:
        """Starts the server, or starts it again on what it had stored, and waits until it answers."""
        if self._daemon is not None:
            return
        try:
            if self._home is None:
                self._home = _new_folder()
                self._prepare()
            self._daemon = _Daemon([_program("postgres"), "-D", "data"], self._folder())
            self._daemon.wait_until(lambda: _psql(self.superuser_url, "SELECT 1").returncode == 0)
        except BaseException:
            self.stop()
            raise

    def kill(self) -> None:
        """Kills all processes of the server (SIGKILL), like a crash. Commits are still there after ``start``."""
        self._end(signal.SIGKILL)

    def stop_server(self) -> None:
        """Stops the server cleanly, which ends all sessions, and keeps its data for the next ``start``."""
        self._end(signal.SIGINT)

    def restart(self) -> None:
        """Stops the server cleanly and starts it again."""
        self.stop_server()
        self.start()

    def pause(self) -> None:
        """Stops all processes of the server (SIGSTOP): connections stay open, new ones are made, nothing answers."""
        self._running().signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        """Lets a paused server go on."""
        self._running().signal_all(signal.SIGCONT)

    def sql(self, statements: str, *, role: str = "postgres", database: str = "app") -> str:
        """Runs statements, each in its own transaction. Returns their rows as lines, with ``|`` between columns.

        Raises:
            RuntimeError: the server refused a statement, or did not answer.
        """
        done = _psql(self.url_of(role, database), statements)
        if done.returncode != 0:
            msg = f"psql failed ({done.returncode}) for {statements}: {done.stderr}"
            raise RuntimeError(msg)
        return done.stdout.removesuffix("\n")

    def add_role(self, role: str, password: str, options: str = "") -> str:
        """Creates a role that logs in with a password and has no rights but `options`. Returns its URL."""
        name, text = role.replace('"', '""'), password.replace("'", "''")
        self.sql(f"CREATE ROLE \"{name}\" LOGIN PASSWORD '{text}' {options}")
        self._passwords[role] = password
        return self.url_of(role)

    def add_database(self, database: str, options: str = "") -> str:
        """Creates a database that ``app`` owns. Returns its URL."""
        self.sql(f'CREATE DATABASE "{database}" OWNER app {options}')
        return self.url_of("app", database)

    def log(self) -> str:
        """Returns what the server has written to its log so far."""
        return (self._folder() / "console.log").read_text(errors="replace")

    def dump(self, schema: str) -> str:
        """Returns the SQL that makes a schema of the database ``app`` again, with its rows."""
        command = [_program("pg_dump"), "--schema", schema, self.url]
        return subprocess.run(command, env=_environment(), stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout

    def replica(self, *, synchronous: bool = True) -> PostgresServer:
        """Starts a replica, which ends with this server's ``stop``. From now on, commits wait for a synchronous one."""
        replica = PostgresServer(*self._config, fsync=self._fsync, tls=self._tls)
        replica._primary_port = self.port
        replica._passwords = self._passwords
        self._cleanups.enter_context(replica)
        if synchronous:
            self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf()")
            waiting = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync' AND state = 'streaming'"
            self._running().wait_until(lambda: self.sql(waiting) == "1")
        return replica

    def promote(self) -> None:
        """Makes this replica a primary. End the old primary first: nothing else keeps it from taking writes."""
        self.sql("ALTER SYSTEM RESET synchronous_standby_names; SELECT pg_reload_conf()")
        self.sql(f"SELECT pg_promote(true, {START_TIMEOUT:.0f})")

    def pooler(self, *config: str) -> str:
        """Starts a PgBouncer in transaction mode, and returns ``url`` through it. It ends with ``stop``.

        It lets in the roles that exist now, without asking for passwords. `config` has more lines for its settings.
        """
        program = shutil.which("pgbouncer", path=os.environ.get("PATH", "") + ":/usr/sbin")
        if program is None:
            msg = "pgbouncer is missing: install it (apt-get install pgbouncer)"
            raise FileNotFoundError(msg)
        home, port = _new_folder(), free_port()
        self._cleanups.callback(shutil.rmtree, home, ignore_errors=True)
        lines = [
            "[databases]",
            f"* = host=127.0.0.1 port={self.port}",
            "[pgbouncer]",
            "listen_addr = 127.0.0.1",
            f"listen_port = {port}",
            "unix_socket_dir =",
            "pool_mode = transaction",
            "auth_type = trust",
            "auth_file = users.txt",
            "admin_users = postgres",
            "server_login_retry = 1",
            *config,
        ]
        (home / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
        (home / "users.txt").write_text("".join(f'"{role}" "{word}"\n' for role, word in self._passwords.items()))
        _hand_over(home)
        daemon = _Daemon([program, "pgbouncer.ini"], home)
        self._cleanups.callback(daemon.end, signal.SIGKILL)
        url = f"postgresql://app@127.0.0.1:{port}/app"
        daemon.wait_until(lambda: _psql(url, "SELECT 1").returncode == 0)
        return url

    def stop(self) -> None:
        """Ends the server, its replicas and poolers, and removes what they stored. Idempotent."""
        self._cleanups.close()
        # As quick as SIGKILL, and it releases the shared memory.
        self._end(signal.SIGQUIT)
        if self._home is not None:
            shutil.rmtree(self._home, ignore_errors=True)
            self._home = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def _prepare(self) -> None:
        home = self._folder()
        if self._primary_port is None:
            shutil.copytree(_empty_cluster(), home / "data")
        else:
            primary = f"postgresql://postgres@127.0.0.1:{self._primary_port}"
            _run([_program("pg_basebackup"), "-d", primary, "-D", "data", "-R", "-c", "fast", "--no-sync"], home)
        lines = [
            "listen_addresses = '127.0.0.1'",
            f"port = {self.port}",
            "unix_socket_directories = ''",
            "max_connections = 300",
            "shared_buffers = 64MB",
            # Files in the data folder. Those in /dev/shm would stay after a kill.
            "dynamic_shared_memory_type = mmap",
            "max_wal_size = 256MB",
            "wal_keep_size = 64MB",
            "timezone = 'UTC'",
            f"fsync = {'on' if self._fsync else 'off'}",
        ]
        if self._tls:
            key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", "server.key"]
            names = ["-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1"]
            _run(["openssl", "req", "-x509", *key, *names, "-out", "server.crt"], home)
            lines += ["ssl = on", f"ssl_cert_file = '{self.certificate}'", f"ssl_key_file = '{home}/server.key'"]
        (home / "data/postgresql.conf").write_text("\n".join([*lines, *self._config]) + "\n")
        (home / "data/pg_hba.conf").write_text(_ACCESS)
        _hand_over(home)

    def _folder(self) -> Path:
        if self._home is None:
            msg = "the server has not been started"
            raise RuntimeError(msg)
        return self._home

    def _running(self) -> _Daemon:
        if self._daemon is None:
            msg = "the server is not running"
            raise RuntimeError(msg)
        return self._daemon

    def _end(self, sign: signal.Signals) -> None:
        if self._daemon is not None:
            self._daemon.end(sign)
            self._daemon = None


def new_schema() -> str:
    """Returns a name for a schema that no other test uses."""
    return f"test_{secrets.token_hex(6)}"


class _Daemon:
    """A server's process with its children. If this process exits first, they exit too and `home` is removed."""

    def __init__(self, command: list[str], home: Path) -> None:
        self._log = home / "console.log"
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, **_as_owner(home)
            )
        self.pid = self._process.pid
        self._watchdog = subprocess.Popen(
            ["sh", "-c", _WATCHDOG, "watchdog", str(self.pid), str(home)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def wait_until(self, ready: Callable[[], bool]) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        while not ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                why = "ended" if self._process.poll() is not None else f"was not ready within {START_TIMEOUT:.0f} s"
                msg = f"the private server {why}; its log ends:\n{self._log.read_text(errors='replace')[-3000:]}"
                raise RuntimeError(msg)
            time.sleep(0.03)

    def signal_all(self, sign: signal.Signals) -> list[int]:
        """Signals the process and its children, each of which leads a process group. Returns the children."""
        if self._process.poll() is not None:
            return []
        # While it is stopped, it neither starts nor reaps a child.
        os.kill(self.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        pids = [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit()]
        children = [pid for pid in pids if _state_and_parent(pid)[1] == self.pid]
        for pid in (*children, self.pid):
            os.kill(pid, sign)
        return children

    def end(self, sign: signal.Signals) -> None:
        # A paused server sees no signal but SIGKILL.
        children = self.signal_all(sign if sign == signal.SIGKILL else signal.SIGCONT)
        self._process.send_signal(sign)
        try:
            self._process.wait(START_TIMEOUT)
        except subprocess.TimeoutExpired:
            children = self.signal_all(signal.SIGKILL)
            self._process.wait()
        self._watchdog.kill()
        self._watchdog.communicate()
        # A new server refuses to start while one of these uses the shared memory.
        while any(_state_and_parent(pid)[0] not in "ZX" for pid in children):
            time.sleep(0.005)


def _state_and_parent(pid: int) -> tuple[str, int]:
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[:2]
    except OSError, ValueError:
        return "X", 0
    return state.decode(), int(parent)


def _program(name: str) -> str:
    # Not /usr/bin: the wrappers there look for the machine's own servers.
    installed = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda path: float(path.parts[-3]))
    if not installed and (server := shutil.which("postgres")):  # as on Fedora and Alpine
        installed = [Path(server).resolve()]
    folder = os.environ.get("LEVERET_POSTGRESQL_BIN") or (installed[-1].parent if installed else None)
    if folder is None or not Path(folder, name).exists():
        msg = f"{name} is missing: install PostgreSQL (apt-get install postgresql) or set LEVERET_POSTGRESQL_BIN"
        raise FileNotFoundError(msg)
    return str(Path(folder, name))


def _environment() -> dict[str, str]:
    """Has none of the PG… variables that a test or its user has set."""
    return {"PATH": os.environ.get("PATH", "/usr/bin:/bin"), "LC_ALL": "C", "PGCLIENTENCODING": "UTF8"}


def _as_owner(home: Path) -> dict[str, Any]:
    """Returns the arguments of Popen for a program in `home`. PostgreSQL and PgBouncer refuse to run as root."""
    owner = home.stat()
    user = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": []} if os.geteuid() == 0 else {}
    return {"cwd": home, "env": _environment(), **user}


def _hand_over(home: Path) -> None:
    if os.geteuid() == 0:
        nobody = pwd.getpwnam("nobody")
        for path in (home, *home.rglob("*")):
            os.chown(path, nobody.pw_uid, nobody.pw_gid)


def _new_folder() -> Path:
    home = Path(tempfile.mkdtemp(prefix="leveret-postgresql-"))
    _hand_over(home)
    return home


def _run(command: list[str], home: Path, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False, **_as_owner(home))
    if done.returncode != 0:
        msg = f"{' '.join(command)} failed ({done.returncode}): {done.stdout}{done.stderr}"
        raise RuntimeError(msg)


def _psql(url: str, statements: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [_program("psql"), "-XAtqw", "-v", "ON_ERROR_STOP=1", url],
        input=statements,
        env=_environment(),
        capture_output=True,
        encoding="utf-8",
        timeout=START_TIMEOUT,
        check=False,
    )


def _empty_cluster() -> Path:
    """Returns a data folder to copy, which takes a tenth of the time of ``initdb``."""
    server = Path(_program("postgres"))
    key = hashlib.sha256(f"{server} {server.stat().st_mtime_ns} {_FIRST_STATEMENTS}".encode()).hexdigest()[:16]
    cached = _ROOT / "build/postgresql" / key
    cached.parent.mkdir(parents=True, exist_ok=True)
    with cached.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not cached.exists():
            home, unfinished = _new_folder(), cached.with_suffix(".new")
            try:
                options = ["--no-sync", "--encoding=UTF8", "--locale=C", "--auth=trust", "--username=postgres"]
                _run([_program("initdb"), *options, "--wal-segsize=4", "data"], home)
                _run([str(server), "--single", "-F", "-D", "data", "postgres"], home, _FIRST_STATEMENTS)
                shutil.rmtree(unfinished, ignore_errors=True)
                shutil.copytree(home / "data", unfinished)
                unfinished.rename(cached)
            finally:
                shutil.rmtree(home)
    return cached


def _serve() -> int:
    def quit_now(_sign: int, _frame: FrameType | None) -> None:
        raise SystemExit(0)

    for sign in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(sign, quit_now)
    server = PostgresServer(*sys.argv[1:])
    commands: dict[str, Callable[[], str | None]] = {
        "kill": server.kill,
        "stop": server.stop_server,
        "start": server.start,
        "pause": server.pause,
        "resume": server.resume,
        "pooler": server.pooler,
    }
    try:
        server.start()
        print(server.url, flush=True)
        for line in sys.stdin:
            command, _, rest = line.strip().partition(" ")
            if command == "quit":
                break
            try:
                answer = server.sql(rest) if command == "sql" else commands[command]()
                print("ok" if answer is None else "ok " + answer.replace("\n", " "), flush=True)
            except (KeyError, RuntimeError) as problem:
                print("failed " + str(problem).replace("\n", " "), flush=True)
    except (FileNotFoundError, RuntimeError) as problem:
        print(problem, file=sys.stderr)
        return 1
    finally:
        for sign in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(sign, signal.SIG_IGN)
        server.stop()
    return 0


if __name__ == "__main__":
    sys.exit(_serve())
