"""The log of a process that loads apps for a worker."""

from __future__ import annotations

import io
import logging
import re
import sys
import threading
import traceback
from contextlib import contextmanager
from datetime import datetime
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TextIO

from leveret._base.blocking import new_lock, original
from leveret._handlers.worker_logs import give_way, handlers_of
from leveret.logs import LEVELS, JsonFormatter, LineFormatter, configure

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._core import SiteLog

OWN_HANDLER = "leveret worker"
"""The name of the handler that `set_up_log` gives the root logger."""

_log = logging.getLogger("leveret.worker")


@cache
def log_stream() -> TextIO:
    """Return a stream to standard error that stays open when a handler closes `sys.stderr`.

    It has no buffer, whose lock a handler's fork could inherit.
    """
    encoding = getattr(sys.__stderr__, "encoding", None)
    return io.TextIOWrapper(io.FileIO(2, "w", closefd=False), encoding, "backslashreplace", write_through=True)


@cache  # a fork has it already
def set_up_log(level: str, log_format: str) -> None:
    """Log as the worker does, unless the application sets up logging itself."""
    handler = configure(level, log_format, log_stream())
    handler.name = OWN_HANDLER
    give_way(handler)
    if log_format == "json":
        logging.captureWarnings(capture=True)
        sys.excepthook = lambda _kind, error, _traceback: _print_uncaught(error)
        threading.excepthook = lambda told: _print_uncaught(told.exc_value)
        sys.unraisablehook = lambda told: _print_uncaught(told.exc_value)


def _print_uncaught(error: BaseException | None) -> None:
    if error is not None and not isinstance(error, SystemExit):
        print_entry(logging.ERROR, "uncaught", repr(error), "json", exc_info=(type(error), error, error.__traceback__))


def print_entry(level: int, event: str, text: str, log_format: str, **more: Any) -> None:
    """Print an entry of the log, whatever the application has done to logging."""
    record = logging.makeLogRecord({"name": event, "levelname": logging.getLevelName(level), "msg": text, **more})
    log_stream().write((JsonFormatter if log_format == "json" else LineFormatter)().format(record) + "\n")


def print_failure(error: object, log_format: str, command: str = "leveret worker") -> None:
    """Say why a process cannot start."""
    if log_format == "json":
        print_entry(logging.ERROR, "worker_failed", str(error), log_format)
    else:
        print(f"{command}: {error}", file=sys.stderr, flush=True)  # noqa: T201 - a program that talks to people


@contextmanager
def passing_on(lines: SiteLog, log_format: str) -> Generator[None]:
    """Give the core's lines to the logger `leveret.worker`, if the application has a handler for it."""
    is_ours = (each.name == OWN_HANDLER or isinstance(each, logging.NullHandler) for each in handlers_of(_log))
    if log_format == "json" or all(is_ours):
        yield
        return
    reading = new_lock()
    read = partial(lines.read, _pass_on)

    def run() -> None:
        while True:
            if lines.wait(3600):
                with reading:
                    read()

    lines.want()
    read()  # now, because the first job may end this process too
    original("start_new_thread")(run, ())
    try:
        yield
    finally:
        if reading.acquire(timeout=1):  # and kept, which stops the thread
            read()


def _pass_on(line: bytes) -> None:
    """Log a line of src/entry/stderr_log.cpp."""
    stamp, name, message = line.decode(errors="replace").rstrip("\n").split(" ", 2)
    _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
    if not _log.isEnabledFor(LEVELS[name]):
        return
    event, job = re.findall(r"^(\S+)(?: job=(\S+))?", message)[0]
    try:
        # Trackers of errors group records by their format.
        record = _log.makeRecord(_log.name, LEVELS[name], __file__, 0, f"{event}%s", (message[len(event) :],), None)
        time = datetime.fromisoformat(stamp)
        vars(record).update(event=event, job=job, created=time.timestamp(), msecs=time.microsecond // 1000)
        _log.handle(record)
    except BaseException:  # noqa: BLE001 - whatever the application's filters and handlers raise
        log_stream().write(f"{stamp} {name} {message}\n{traceback.format_exc()}")
