"""`leveret worker --reload`: a supervisor that starts the worker again when its sources have changed.

The worker is a process of its own, with the arguments of the command; this one watches files, and signals. Everything
is decided on its main thread, which sleeps until a signal, a change, or a worker's message wakes it.
"""

from __future__ import annotations

import logging
import os
import select
import signal
import socket
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from leveret.cli._sources import Sources, Watcher, forget_compiled, sources
from leveret.logs import configure

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Sequence


_USAGE = 2
_START_PATIENCE = 5.0
"""Seconds that a worker that does not consume yet gets to notice a stop: it may hang in an import."""
_STOP_MARGIN = 10.0
"""Seconds beyond the grace after which a worker that does not end is killed."""
_TELL_PATIENCE = 2.0
"""Seconds that systemd gets to take a message."""
_ALIVE = b"WATCHDOG=1"
_SHOWN = 3
"""Changed files that are named."""

_log = logging.getLogger("leveret.reload")


def supervise(context: click.Context, folders: Sequence[str], *, grace: float, log_level: str, log_format: str) -> int:
    """Run the worker until SIGTERM or Ctrl-C, again and again; returns the exit code of the last one.

    The worker gets the command's arguments. `folders` are those of `--reload-dir`.

    Raises:
        ValueError: If there is nothing to watch, or no package to watch with.
    """
    targets: tuple[str, ...] = context.params["targets"]
    words = _words(context)
    # All users can see a command line, so the URL with its password goes through the environment.
    environment = dict(os.environ)
    if context.get_parameter_source("url") is ParameterSource.COMMANDLINE:
        environment["LEVERET_URL"] = context.params["url"]
    watched = sources(targets, folders)
    supervisor = _Supervisor(words, environment, targets, watched, grace)
    configure(log_level, log_format)
    return supervisor.run()


def _words(context: click.Context) -> list[str]:
    """Return the arguments of the command line. The worker reads the environment and pyproject.toml itself.

    The url's value is in LEVERET_URL.
    """
    words: list[str] = []
    for option in context.command.params:
        name = str(option.name)
        if name in {"reload", "reload_dirs"} or not isinstance(option, click.Option):
            continue
        if context.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
            continue
        value: Any = context.params[name]
        if option.is_flag or name == "url":
            words.append(option.secondary_opts[0] if value is False else option.opts[0])
        else:
            words += [f"{option.opts[0]}={each}" for each in (value if option.multiple else [value])]
    return [*words, "--", *context.params["targets"]]


class _Notifications:
    """Reads and forwards the worker's notifications (sd_notify(3)), because systemd accepts only this process's."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.settimeout(0)
        self.socket.bind("")  # the kernel finds a free name, of no file
        self._systemd = os.environ.get("NOTIFY_SOCKET", "")
        pid = os.environ.get("WATCHDOG_PID", "")
        usec = os.environ.get("WATCHDOG_USEC", "")
        watched = bool(self._systemd) and usec.isdecimal() and pid in {"", str(os.getpid())}
        self.interval = int(usec) / 2e6 if watched else None
        """Seconds between watchdog notifications: half of systemd's timeout. None without a watchdog."""

    def environment(self) -> dict[str, str]:
        """Return the environment variables that make a worker send its notifications to this process."""
        name: bytes = self.socket.getsockname()
        found = {"NOTIFY_SOCKET": "@" + name[1:].decode()}
        return found if self.interval is None else {**found, "WATCHDOG_USEC": str(int(self.interval * 2e6))}

    def take(self) -> list[bytes]:
        """Return the notifications that have arrived."""
        found: list[bytes] = []
        with suppress(BlockingIOError):
            while True:
                found.append(self.socket.recv(4096))
        return found

    def tell(self, message: bytes) -> None:
        """Send a notification to systemd if it started this process. Ignore errors."""
        if self._systemd:
            address = "\0" + self._systemd[1:] if self._systemd.startswith("@") else self._systemd
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as out:
                # Its queue may be as short as ten messages. A message that is repeated soon need not wait for room.
                out.settimeout(0 if message == _ALIVE else _TELL_PATIENCE)
                out.connect(address)
                out.send(message)


class _Supervisor:
    """The worker's process, and when it is started and stopped. Main thread only: it takes over signals."""

    def __init__(
        self, words: list[str], environment: dict[str, str], targets: Sequence[str], watched: Sources, grace: float
    ) -> None:
        self._command = _command(*words)
        self._targets = targets
        self._sources = watched
        self._grace = grace
        self._wake_out, self._wake_in = socket.socketpair()
        for end in (self._wake_out, self._wake_in):
            end.settimeout(0)
        self._watcher = Watcher(watched, self._wake)
        self._notifications = _Notifications()
        environment.pop("WATCHDOG_PID", None)
        environment.pop("WATCHDOG_USEC", None)
        self._environment = environment | self._notifications.environment()
        self._worker: subprocess.Popen[bytes] | None = None
        self._ready = False
        self._asked = 0
        """How many signals have asked this process to stop."""

    def run(self) -> int:
        """Supervise the worker, and return the exit code."""
        with self._signals(), self._watcher:
            try:
                return self._supervise()
            finally:
                if self._worker is not None:
                    self._stop(self._worker)

    def _supervise(self) -> int:
        watched = [*self._sources.folders, *sorted(self._sources.plugins)]
        self._tell("reload_watching", f"watching {', '.join(map(str, watched))}")
        first = True
        while True:
            worker = self._start()
            self._until(lambda: self._watcher.waiting, worker)
            if self._is_to_stop():
                return self._stop(worker)
            if worker.poll() is None:
                changed = self._watcher.take()
                self._tell("reload", f"{self._names(changed)} changed: restarting the worker")
                code = self._stop(worker)
            else:
                code = self._ended(worker)
                if first and code == _USAGE and not self._watcher.waiting and self._loads():
                    return code
                if not self._watcher.waiting:
                    how = f"with {code}" if worker.returncode >= 0 else f"by {_signal_name(worker)}"
                    self._tell(
                        "reload_waiting", f"the worker exited {how}: it will start again at the next change", code
                    )
                self._until(lambda: self._watcher.waiting)
                changed = self._watcher.take()
                if changed:
                    self._tell("reload", f"{self._names(changed)} changed: starting the worker")
            if self._is_to_stop():
                return code
            first = False
            # The new worker has these changes, too.
            forget_compiled([*changed, *self._watcher.take()])

    def _start(self) -> subprocess.Popen[bytes]:
        self._notifications.take()  # drop the previous worker's last notifications
        self._ready = False
        self._worker = subprocess.Popen(  # noqa: S603 - this program itself
            self._command,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            start_new_session=True,  # Ctrl-C is for this process, which stops the worker
        )
        return self._worker

    def _stop(self, worker: subprocess.Popen[bytes]) -> int:
        """Stop a worker and return its exit code; a second stop request is forwarded as a second signal."""
        began = time.monotonic()
        told = 1
        worker.terminate()
        while worker.poll() is None:
            patience = self._grace + _STOP_MARGIN if self._ready else _START_PATIENCE
            left = began + patience - time.monotonic()
            if left <= 0:
                self._tell("reload_kill", f"the worker did not stop within {patience:g} s: killing it", 1)
                worker.kill()
                worker.wait()
            elif self._asked > told:
                told = self._asked
                worker.terminate()
            else:
                self._wait(left)
        return self._ended(worker)

    def _ended(self, worker: subprocess.Popen[bytes]) -> int:
        """Return the exit code of a worker that has ended, as a shell gives it."""
        self._worker = None
        code = worker.wait()
        self._hear()  # it may have exited before its last notifications were read
        if code >= 0:
            return code
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)  # processes of it that had not joined it yet
        if -code == signal.SIGTERM and not self._ready:
            return 0  # stopped before it had begun
        return 128 - code

    def _loads(self) -> bool:
        """Tell whether apps and plugins can be loaded, so that a worker that refused did so for its arguments."""
        words = _command("--describe", "--json", "--", *self._targets)
        quiet = subprocess.DEVNULL
        return subprocess.run(words, check=False, stdin=quiet, stdout=quiet, stderr=quiet).returncode == 0  # noqa: S603 - this program itself

    # ---- waiting ----

    def _is_to_stop(self) -> bool:
        return self._asked > 0

    def _until(self, condition: Callable[[], bool], worker: subprocess.Popen[bytes] | None = None) -> None:
        """Wait until a condition holds, the worker has exited, or this process is asked to stop."""
        while not self._asked and not condition() and (worker is None or worker.poll() is None):
            self._wait(None)

    def _wait(self, seconds: float | None) -> None:
        """Sleep until something happens, and read the worker's notifications."""
        interval = None if self._ready else self._notifications.interval
        if interval is not None:
            # This process answers the watchdog until a worker is ready: an error in the sources must not get it killed.
            self._notifications.tell(_ALIVE)
            seconds = interval if seconds is None else min(seconds, interval)
        select.select([self._wake_out, self._notifications.socket], [], [], seconds)
        with suppress(BlockingIOError):
            while self._wake_out.recv(4096):
                pass
        self._hear()

    def _hear(self) -> None:
        """Read the worker's notifications for systemd, and pass them on."""
        for message in self._notifications.take():
            self._ready = self._ready or message == b"READY=1"
            if message != b"STOPPING=1" or self._asked:
                self._notifications.tell(message)

    def _wake(self) -> None:
        """End a `_wait`. Any thread."""
        with suppress(BlockingIOError):  # then it is awake already
            self._wake_in.send(b"\0")

    @contextmanager
    def _signals(self) -> Generator[None]:
        """Make signals wake this process. Set handlers explicitly: a shell's background jobs ignore SIGINT."""

        def ask(_number: int, _frame: object) -> None:
            self._asked += 1

        def noted(_number: int, _frame: object) -> None:
            """Do nothing. The signal only wakes the main thread, which then checks the worker."""

        before = {number: signal.signal(number, ask) for number in (signal.SIGINT, signal.SIGTERM)}
        before[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, noted)
        wakeup = signal.set_wakeup_fd(self._wake_in.fileno(), warn_on_full_buffer=False)
        try:
            yield
        finally:
            signal.set_wakeup_fd(wakeup)
            for number, handler in before.items():
                signal.signal(number, handler)

    # ---- telling ----

    def _names(self, changed: Sequence[str]) -> str:
        more = f" and {len(changed) - _SHOWN} more" if len(changed) > _SHOWN else ""
        return ", ".join(map(self._sources.shown, changed[:_SHOWN])) + more

    def _tell(self, event: str, text: str, code: int = 0) -> None:
        _log.log(logging.ERROR if code else logging.INFO, "%s", text, extra={"event": event})


def _command(*words: str) -> list[str]:
    """Return the command line of a `leveret worker` that stops when this process has ended."""
    return [sys.executable, "-m", "leveret.cli._reloaded", str(os.getpid()), *words]


def _signal_name(worker: subprocess.Popen[bytes]) -> str:
    try:
        return signal.Signals(-worker.returncode).name
    except ValueError:
        return f"signal {-worker.returncode}"
