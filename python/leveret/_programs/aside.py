"""Imports an app in a fork, to learn the worker's options from it. The fork then becomes the worker's first process.

So the app is imported once, and never into the worker's own process.
"""

from __future__ import annotations

import json
import logging
import os
import select
import signal
import socket
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, Self

from leveret import _core
from leveret._programs import child
from leveret._programs.output import print_entry, print_failure, set_up_log
from leveret.errors import Unsupported
from leveret.logs import LEVELS

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

_RESERVED = 32
"""Numbers of descriptors that the fork keeps free for the worker's, which are about ten."""
_FIRST_NOTE, _LONG_LOAD = 5, 30
"""Seconds of loading that are worth a log line, and a warning, as in src/pools/processes.cpp."""


class Aside:
    """The fork. At the end of a `with` block it is ended, unless the worker has taken it."""

    def __init__(self, log_level: str, log_format: str) -> None:
        """Make it. `call` forks."""
        self._level, self._format = log_level, log_format
        self._pid = 0
        self._reserved = [os.open(os.devnull, os.O_RDONLY) for _ in range(_RESERVED)]  # first, to get the lowest
        self._near, self._far = socket.socketpair()

    def __enter__(self) -> Self:
        """Let SIGTERM end the block, until the worker handles it."""
        self._on_term = signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        return self

    def __exit__(self, *_error: object) -> None:
        """End the fork."""
        self.discard()
        self._near.close()
        signal.signal(signal.SIGTERM, self._on_term)

    def call(self, function: Callable[[], Any], variables: dict[str, str]) -> Any:
        """Return the function's result, as JSON carries it. Its changes to environment and directory apply here.

        Only the fork has `variables`. If the function fails, the cause is printed, and this process exits.
        """
        sys.stdout.flush()
        self._pid = os.fork()
        if self._pid == 0:
            self._be_fork(function, variables)
        self._far.close()
        for number in self._reserved:
            os.close(number)
        result, environment, directory = self._answer()
        os.environ.clear()
        os.environ.update(environment.items() - variables.items())
        os.chdir(directory)
        return result

    def discard(self) -> None:
        """End the fork, so that the worker starts a new process."""
        if pid := self._pid:
            self._pid = 0
            with suppress(ProcessLookupError):  # it has no group yet
                os.killpg(pid, signal.SIGKILL)
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)

    def hand_over(self, words: Sequence[str], files: Sequence[int]) -> int:
        """Give the fork what a new process would get: see `hand_over` in src/pools/child_processes.hpp."""
        with suppress(OSError):  # it has died
            if self._pid and set(files) <= set(self._reserved):
                numbers = [2, *(each for each in self._reserved if each in files or _is_inherited(each))]
                socket.send_fds(self._near, [b" "], numbers)
                _send(self._near, [words, numbers, dict(os.environ)])
                pid, self._pid = self._pid, 0
                return pid
        self.discard()
        return 0

    def _answer(self) -> Any:
        waited, next_note = 0, _FIRST_NOTE
        while not select.select([self._near], [], [], next_note - waited)[0]:
            waited, next_note = next_note, 2 * next_note
            level = logging.INFO if waited < _LONG_LOAD else logging.WARNING
            if level >= LEVELS[self._level]:
                text = f"process {self._pid} has been importing the app for {waited} s"
                print_entry(level, "child_loading", text, self._format)
        if isinstance(answer := _receive(self._near), str):
            print_failure(answer, self._format, "leveret celery")
            sys.exit(2)
        if answer is not None:
            return answer
        pid, self._pid = self._pid, 0
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code < 0:
            text = f"cannot import the app: process {pid} was killed by {signal.Signals(-code).name}"
            print_failure(text, self._format)
        sys.exit(max(code, 1))

    def _be_fork(self, function: Callable[[], Any], variables: dict[str, str]) -> NoReturn:
        """Never returns into the frames of the worker, which would clean up after it."""
        code = 1
        try:
            os.setsid()
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            self._near.close()
            os.register_at_fork(after_in_child=self._far.close)  # or the worker would not see this one's end
            os.dup2(self._reserved[0], 0)
            os.dup2(2, 1)
            os.environ.update(variables)
            set_up_log(self._level, self._format)
            try:
                _send(self._far, [function(), dict(os.environ), os.getcwd()])  # noqa: PTH109 - JSON needs text
            except (ValueError, Unsupported) as error:
                _send(self._far, str(error))
                os._exit(0)
            child.main(self._take_over())
        except SystemExit as end:
            if isinstance(end.code, int | None):
                code = end.code or 0
            else:
                print_failure(end.code, self._format)
        except BaseException as error:  # noqa: BLE001 - as at the top of a program
            sys.excepthook(type(error), error, error.__traceback__)
        finally:
            _core.exit_python(code)

    def _take_over(self) -> list[str]:
        """Take the descriptors and the environment from `hand_over`, and return its words."""
        with self._far:
            files = socket.recv_fds(self._far, 1, _RESERVED + 1)[1]
            words: list[str]
            words, numbers, environment = _receive(self._far) or sys.exit(0)
        for file, number in zip(files, numbers, strict=True):
            os.dup2(file, number)
        for number in {*files, *self._reserved} - set(numbers):
            os.close(number)
        os.dup2(2, 1)
        os.environ.update(environment)
        return words


def _is_inherited(number: int) -> bool:
    with suppress(OSError):  # it is not open
        return os.get_inheritable(number)
    return False


def _send(to: socket.socket, value: object) -> None:
    to.sendall(json.dumps(value).encode() + b"\n")


def _receive(source: socket.socket) -> Any:
    with source.makefile("rb") as file:
        return json.loads(file.readline() or "null")
