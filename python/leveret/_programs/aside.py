"""Imports an app in a fork, to learn the worker's options from it. The fork then becomes the worker's first process.

So the app is imported once, and never into the worker's own process.
"""

from __future__ import annotations

import logging
import os
import select
import signal
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, Self

from leveret import _core
from leveret._programs import child
from leveret._programs.forks import Forks, receive, send
from leveret._programs.output import print_entry, print_failure, set_up_log
from leveret.errors import Unsupported
from leveret.logs import LEVELS

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence

_FIRST_NOTE, _LONG_LOAD = 5, 30
"""Seconds of loading that are worth a log line, and a warning, as in src/pools/processes.cpp."""


def _end(pid: int) -> None:
    """Kill a fork with what it has started, and wait for its end."""
    with suppress(ProcessLookupError):  # it has no group yet
        os.killpg(pid, signal.SIGKILL)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)


class Aside:
    """The fork. At the end of a `with` block it is ended, unless the worker has taken it."""

    def __init__(self, log_level: str, log_format: str) -> None:
        """Make it. `call` forks."""
        self._level, self._format = log_level, log_format
        self._forks = Forks()

    def __enter__(self) -> Self:
        """Let SIGTERM end the block, until the worker handles it."""
        self._on_term = signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
        return self

    def __exit__(self, *_error: object) -> None:
        """End the fork."""
        self.discard()
        signal.signal(signal.SIGTERM, self._on_term)

    def call(self, function: Callable[[], Any], variables: dict[str, str]) -> Any:
        """Return the function's result, as JSON carries it. Its changes to environment and directory apply here.

        Only the fork has `variables`. If the function fails, the cause is printed, and this process exits.
        """
        if channel := self._forks.make(1):
            self._be_fork(channel, function, variables)
        result, environment, directory = self._answer()
        os.environ.clear()
        os.environ.update(environment.items() - variables.items())
        os.chdir(directory)
        return result

    def discard(self) -> None:
        """End the fork, so that the worker starts a new process."""
        if self._forks.waiting:
            pid, channel = self._forks.waiting.popitem()
            with channel:
                _end(pid)

    def hand_over(self, words: Sequence[str], files: Sequence[int]) -> int:
        """Give the fork what a new process would get: see `hand_over` in src/pools/child_processes.hpp."""
        fork = next(iter(self._forks.waiting), 0)
        taken = self._forks.hand_over(words, files)
        if fork and not taken:
            _end(fork)
        return taken

    def _answer(self) -> Any:
        [(pid, channel)] = self._forks.waiting.items()
        waited, next_note = 0, _FIRST_NOTE
        while not select.select([channel], [], [], next_note - waited)[0]:
            waited, next_note = next_note, 2 * next_note
            level = logging.INFO if waited < _LONG_LOAD else logging.WARNING
            if level >= LEVELS[self._level]:
                text = f"process {pid} has been importing the app for {waited} s"
                print_entry(level, "child_loading", text, self._format)
        if isinstance(answer := receive(channel), str):
            print_failure(answer, self._format, "leveret celery")
            sys.exit(2)
        if answer is not None:
            return answer
        self._forks.close()
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code < 0:
            text = f"cannot import the app: process {pid} was killed by {signal.Signals(-code).name}"
            print_failure(text, self._format)
        sys.exit(max(code, 1))

    def _be_fork(self, channel: socket.socket, function: Callable[[], Any], variables: dict[str, str]) -> NoReturn:
        """Never returns into the frames of the worker, which would clean up after it."""
        code = 1
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT, signal.SIGTERM})
            os.register_at_fork(after_in_child=channel.close)  # or the worker would not see this one's end
            os.environ.update(variables)
            set_up_log(self._level, self._format)
            try:
                send(channel, [function(), dict(os.environ), os.getcwd()])  # noqa: PTH109 - JSON needs text
            except (ValueError, Unsupported) as error:
                send(channel, str(error))
                os._exit(0)
            child.main(self._forks.take_over(channel))
        except SystemExit as end:
            if isinstance(end.code, int | None):
                code = end.code or 0
            else:
                print_failure(end.code, self._format)
        except BaseException as error:  # noqa: BLE001 - as at the top of a program
            sys.excepthook(type(error), error, error.__traceback__)
        finally:
            _core.exit_python(code)
