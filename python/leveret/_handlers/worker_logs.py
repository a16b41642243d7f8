"""How workers use `logging`: they pass on the core's log, and give way to the handlers of the application."""

from __future__ import annotations

import logging
import sys
import threading
from contextlib import suppress
from functools import wraps
from typing import TYPE_CHECKING, Any

from leveret._base.blocking import wait
from leveret._base.job_ids import shown_id

if TYPE_CHECKING:
    from leveret import _core

_NUMBERS = (logging.DEBUG, logging.INFO, logging.WARNING, logging.ERROR)
"""Levels by their numbers in the C++ core."""


def give_way(handler: logging.Handler) -> None:
    """Let the root logger's `handler` skip what the program's own handlers write.

    `logging.basicConfig` does nothing if the root logger has a handler. From now on, it replaces this one. Records that
    another handler writes to the terminal are skipped here.
    """
    root = logging.getLogger()
    basic_config = logging.basicConfig
    standard = sys.stdout, sys.stderr  # later a job may have redirected them

    @wraps(basic_config)
    def replace(**settings: Any) -> None:
        # Without arguments, it was called by a function such as logging.info().
        if settings and root.handlers == [handler]:
            root.removeHandler(handler)
        basic_config(**settings)

    def is_left(record: logging.LogRecord) -> bool:
        reached = handlers_of(logging.getLogger(record.name))
        return not any(each is not handler and _is_on_terminal(each, record, standard) for each in reached)

    logging.basicConfig = replace
    handler.addFilter(is_left)


def handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    """Return the handlers that a logger's records reach."""
    return logger.handlers + (handlers_of(logger.parent) if logger.propagate and logger.parent else [])


def _is_on_terminal(handler: logging.Handler, record: logging.LogRecord, standard: tuple[object, ...]) -> bool:
    """Return whether a handler writes this record to one of the `standard` streams, or to their descriptors."""
    stream: Any = getattr(handler, "stream", None)
    if stream is None or record.levelno < handler.level:
        return False
    try:
        return any(stream is each for each in standard) or stream.fileno() in {1, 2}
    except AttributeError, OSError, ValueError:  # it is no file, or closed
        return False


class LogPump:
    """Passes the log of a worker in this process to `logging`.

    The core's threads never wait for the interpreter's lock. They store their records, and a Python thread reads them.
    """

    _WAIT = 1.0

    def __init__(self, core: _core.Worker) -> None:
        """Start the thread."""
        self._core = core
        self._ended = False
        self._thread = threading.Thread(target=self._run, name="leveret-log", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Pass on the remaining records, and stop the thread."""
        self._ended = True
        self._core.wake_log()
        self._thread.join()
        self._emit(0)

    def _run(self) -> None:
        while not self._ended:
            self._emit(self._WAIT)

    def _emit(self, seconds: float) -> None:
        logger = logging.getLogger("leveret.worker")
        for level, event, job, text in wait(self._core.take_log, seconds):
            with suppress(ValueError):  # a job has closed sys.stderr, where logging would report that too
                logger.log(_NUMBERS[level], "%s", text or event, extra={"event": event, "job": shown_id(job)})
