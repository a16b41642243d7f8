"""Starts the process that keeps a worker's schedules, starts it again if it dies, and ends it with the worker.

The worker itself does not load its apps. The processes that run handlers do, and they notify this module if an app has
schedules. So no process is started for a worker without schedules.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Self

if TYPE_CHECKING:
    import subprocess
    from collections.abc import Sequence
    from types import TracebackType

_FINISHED = (0, 2)
"""Exit codes after which the process is not started again: it was asked to end, or an app has a mistake."""
_NOTHING = 3
"""The exit code if nothing is scheduled any more."""
REFUSED = 4
"""The exit code if the worker must not run, because its application has the name of another one."""
_LOOKS_EVERY = 2.0
_FIRST_WAIT = 1.0
"""Seconds before a process that died is restarted. The wait doubles each time."""
_LONGEST_WAIT = 30.0
_STEADY = 60.0
"""If the process ran for this many seconds, the wait before a restart is reset."""
_GRACE = 5.0


def say_so(address: str, text: bytes = b"1") -> None:
    """Notify the supervisor at `address` that an app has schedules. An empty text only wakes it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):  # the worker may be exiting
        sender.sendto(text, socket.MSG_DONTWAIT, bytes.fromhex(address))


def wait_after(lived: float, last: float) -> float:
    """Return how long to wait before the next start, by how long the process lived and the last wait, in seconds."""
    return _FIRST_WAIT if lived >= _STEADY else min(max(_FIRST_WAIT, 2 * last), _LONGEST_WAIT)


def _exit_code(process: subprocess.Popen[bytes]) -> int | None:
    """Wait for a process to end. Return None if its exit code is lost, for which `Popen.wait` would return 0.

    The worker's pool may reap the process first, along with those that it has adopted (src/pools/child_processes.cpp).
    """
    try:
        code = os.waitstatus_to_exitcode(os.waitpid(process.pid, 0)[1])
    except ChildProcessError:
        code = None
    process.returncode = code or 0  # so that Python does not wait for it again
    return code


class KeepingSchedules:
    """Keeps the schedules of apps in a process of their own while a `with` block runs."""

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        apps: Sequence[str],
        *,
        log_level: str,
        log_format: str,
        one_url: bool,
        burst: bool = False,
        forked: bool = False,
    ) -> None:
        """Make it, for apps that are given as `module:name`.

        With `burst` it only warns that it keeps no schedules. With `forked`, the worker's template forks the process.
        """
        self._burst = burst
        self._log = log_level, log_format
        self._refused = False
        self._words = [
            sys.executable,
            "-m",
            "leveret._programs.scheduler",
            "--log-level",
            log_level,
            "--log-format",
            log_format,
            f"--worker={os.getpid()}",
        ]
        self._words += ["--one-url"] * one_url + [f"--app={app}" for app in apps]
        self._told = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._told.bind(b"")  # the kernel finds a name that no file has
        self._told.settimeout(_LOOKS_EVERY)
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._input: socket.socket | None = None
        self._requests = socket.socketpair(type=socket.SOCK_SEQPACKET) if forked else None
        self.for_template: list[int] = []
        """The descriptor on which a template gets the command line and the standard input of the process."""
        if self._requests:
            self._requests[1].set_inheritable(True)
            self.for_template.append(self._requests[1].fileno())
        self._thread = threading.Thread(target=self._run, name="leveret-schedules", daemon=True)

    @property
    def address(self) -> str:
        """The address to pass to `say_so`."""
        name: bytes = self._told.getsockname()
        return name.hex()

    def __enter__(self) -> Self:
        """Begin to listen."""
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> None:
        """End the process; it lets another worker lead first. Raises ValueError if it has ended the worker."""
        self._stopping.set()
        say_so(self.address, b"")
        with self._lock:
            if self._input is not None:
                with suppress(OSError):  # the process has ended
                    self._input.shutdown(socket.SHUT_WR)
            for each in self._requests or ():
                each.close()
        self._thread.join(_GRACE)
        self._told.close()
        if self._refused:
            raise ValueError("the worker has stopped, because its app needs App(name=...)")

    def _run(self) -> None:
        """Run the process while there are schedules, until the end."""
        wait = 0.0
        there = False
        while not self._stopping.is_set():
            there = there or self._are_there()
            if not there:
                continue
            if self._burst:
                self._warn_of_burst()
                return
            began = time.monotonic()
            code = self._run_once()
            if code == REFUSED and not self._stopping.is_set():
                self._refused = True
                os.kill(os.getpid(), signal.SIGTERM)  # the worker stops as usual
            if code in {*_FINISHED, REFUSED}:
                return
            there = code != _NOTHING
            wait = wait_after(time.monotonic() - began, wait)
            self._stopping.wait(wait)

    def _run_once(self) -> int | None:
        """Return the exit code of the process, or None. The end of this thread would kill the process."""
        near, far = socket.socketpair(type=socket.SOCK_SEQPACKET)
        process = None
        with near:
            with far, self._lock:
                if self._stopping.is_set():
                    return 0
                self._input = near
                if self._requests:
                    socket.send_fds(self._requests[0], [os.fsencode("\0".join(self._words[2:]))], [far.fileno()])
                else:
                    import subprocess

                    process = subprocess.Popen(self._words, stdin=far.fileno())  # noqa: S603 - our own program
            if process is not None:
                return _exit_code(process)
            near.recv(1)  # the template's answer
            return next(iter(near.recv(1)), None)

    def _warn_of_burst(self) -> None:
        import logging

        from leveret.logs import configure

        configure(*self._log)
        logging.getLogger("leveret.schedules").warning(
            "with --burst this worker sends no jobs of schedules and deletes no old dead jobs; run a worker without "
            "--burst for these, or add --no-schedules"
        )

    def _are_there(self) -> bool:
        """Wait two seconds for a notification from a handler process; then check the broker for added schedules."""
        try:
            return bool(self._told.recv(1))
        except TimeoutError:
            from leveret import _core

            return _core.running_worker_has_fact("schedules/")  # see state.py, which the worker does not import
