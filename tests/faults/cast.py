"""The processes of a fault run: workers and producers that are restarted whenever they exit."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from support.processes import until

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Actor", "children_of", "environment"]

TESTS = Path(__file__).resolve().parent.parent
_AGAIN = 0.2
"""Seconds before a process is restarted, so that it does not hammer a broker that is down."""
_CAN_WRITE = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0.5).execute('BEGIN IMMEDIATE')"


def children_of(pid: int) -> list[int]:
    """Return the ids of a process's children, whichever of its threads started them."""
    found: list[int] = []
    with suppress(FileNotFoundError, ProcessLookupError):  # it may end meanwhile
        for thread in Path(f"/proc/{pid}/task").iterdir():
            found += [int(child) for child in (thread / "children").read_text().split()]
    return found


def environment() -> dict[str, str]:
    """Return the variables for a process that imports modules of the tests."""
    inherited = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))  # scripts/mutants sets it
    return {**os.environ, "PYTHONPATH": os.pathsep.join([*map(os.path.abspath, inherited), str(TESTS)])}


class Actor:
    """A process that is started again when it ends, until `retire`."""

    def __init__(self, command: Callable[[], list[str]], log: Path) -> None:
        """Start it in the directory of `log`, which gets its output. `command` is called again for each start."""
        self._command = command
        self._log = log
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None
        self._retired = threading.Event()
        self.starts = 0
        self._output_from = 0
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        while not self._retired.is_set():
            with self._log.open("ab") as log, self._lock:
                if self._retired.is_set():
                    return
                self._output_from = log.tell()
                self._process = subprocess.Popen(
                    self._command(), stdout=log, stderr=log, env=environment(), cwd=self._log.parent
                )
                self.starts += 1
            self._process.wait()
            self._retired.wait(_AGAIN)

    @property
    def pid(self) -> int | None:
        """The id of the process that runs now."""
        with self._lock:
            process = self._process
        return process.pid if process is not None and process.poll() is None else None

    def has_printed(self, text: str) -> bool:
        """Tell whether the output since its last start has a text."""
        return text.encode() in self._log.read_bytes()[self._output_from :]

    def signal(self, number: signal.Signals) -> bool:
        """Send it a signal. Return False if it is not running."""
        pid = self.pid
        if pid is None:
            return False
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return False
        return True

    def signal_all(self, number: signal.Signals) -> None:
        """Send a signal to it and to all processes below it."""
        left = [] if (first := self.pid) is None else [first]
        while left:
            pid = left.pop()
            with suppress(ProcessLookupError):  # it may end meanwhile
                os.kill(pid, number)
            left += children_of(pid)

    def suspend(self) -> None:
        """Stop it until SIGCONT, but not in a transaction on a SQLite file of its directory, which would stop all."""

        def others_can_write() -> bool:
            self.signal_all(signal.SIGSTOP)
            tries = ([sys.executable, "-c", _CAN_WRITE, file] for file in self._log.parent.glob("*.db"))
            if any(subprocess.run(each, check=False, capture_output=True).returncode for each in tries):
                self.signal_all(signal.SIGCONT)
                return False
            return True

        until(others_can_write, "the process is suspended outside a transaction")

    def dismiss(self) -> None:
        """Send it SIGTERM, only once, and do not start it again."""
        with self._lock:
            if self._retired.is_set():
                return
            self._retired.set()
        self.signal_all(signal.SIGCONT)
        self.signal(signal.SIGTERM)

    def retire(self, patience: float) -> bool:
        """Stop it for good with SIGTERM. Return False if it had to be killed."""
        self.dismiss()
        self._thread.join(patience)
        ended = not self._thread.is_alive()
        if not ended:
            self.signal(signal.SIGKILL)
        self._thread.join()
        return ended


def python(module: str, *words: str) -> list[str]:
    """Return the command that runs a module of the tests."""
    return [sys.executable, "-m", module, *words]
