"""Logs: the standard library's `logging`, with the job's id in each record that a job writes.

All loggers are below `leveret`. `leveret.worker` reports connections, retries and dead jobs. Programs can configure
logging in any way. `configure` does the same as `leveret worker`.

Example:
    >>> import logging
    >>> from leveret.logs import JobFilter
    >>> handler = logging.StreamHandler()
    >>> handler.addFilter(JobFilter())
    >>> handler.setFormatter(logging.Formatter("%(levelname)s %(job)s %(message)s"))
"""

from __future__ import annotations

import logging
import sys
import time
from typing import Any, TextIO

from leveret._base.controls import escaped, plain
from leveret._base.former_names import add_former_names
from leveret._tasks.current_job import current

__all__ = ["FORMATS", "LEVELS", "JobFilter", "JsonFormatter", "LineFormatter", "configure"]

LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
"""Levels by their names in `--log-level`."""
FORMATS = ("text", "json")
"""The formats of `--log-format`."""
_NOT_EXTRA = {
    *vars(logging.LogRecord("", 0, "", 0, "", None, None)),
    "asctime",
    "message",
    "ts",
    "level",
    "event",
    "job",
    "text",
    "traceback",
}


class JobFilter(logging.Filter):
    """Adds `job` to every record: the id of the job that logged it, or an empty text. Filters nothing out."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Add `job` to the record."""
        if not hasattr(record, "job"):
            record.job = _job()
        return True


def _job() -> str:
    job = current.get(None)
    if job is None and (core := sys.modules.get("leveret._core")) is not None:
        job = core.running_job()
    return "" if job is None else job.id


def _stamp(record: logging.LogRecord) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created)) + f".{int(record.msecs):03d}Z"


def _event(record: logging.LogRecord) -> str:
    """Return the name of the core's event, or the logger's name."""
    return str(getattr(record, "event", record.name))


def _job_of(record: logging.LogRecord) -> str | int:
    """Return the record's job, or an empty text. Programs may have put any value there, by `extra={"job": …}`."""
    job = getattr(record, "job", None)
    return "" if job is None else job if isinstance(job, int) else str(job)


def _is_of_core(record: logging.LogRecord) -> bool:
    """Tell whether `leveret worker` has passed the record on. Then its message begins with the event and the job."""
    return record.name == "leveret.worker" and record.msg == f"{_event(record)}%s"


def _text(record: logging.LogRecord) -> str:
    text = record.getMessage()
    return text.partition(" ")[2].removeprefix(f"job={_job_of(record)} ") if _is_of_core(record) else text


def _traceback(formatter: logging.Formatter, record: logging.LogRecord) -> str:
    raised = formatter.formatException(record.exc_info) if record.exc_info else None
    return "\n".join(filter(None, [raised, record.stack_info]))


class LineFormatter(logging.Formatter):
    """Writes each record on one line, in the core's format: time, level, event or logger, job, text.

    Control characters become question marks, so that a job's arguments cannot send commands to a terminal.
    """

    def format(self, record: logging.LogRecord) -> str:
        """Return the line, followed by the traceback if there is one."""
        line = f"{_stamp(record)} {record.levelname.lower()} {_event(record)}"
        if job := _job_of(record):
            line += f" job={job}"
        line = f"{line} {_text(record)}".rstrip()
        if not _is_of_core(record):  # the core has indented its tracebacks
            line = " ".join(line.splitlines())
        if traceback := _traceback(self, record):
            line += "\n" + traceback
        return plain(line, lines=True)


class JsonFormatter(logging.Formatter):
    """Writes each record as a JSON object: ts, level, event, job, text, traceback, and the fields of `extra=`."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the object on one line."""
        import json

        told: dict[str, Any] = {"ts": _stamp(record), "level": record.levelname.lower(), "event": _event(record)}
        if job := _job_of(record):
            told["job"] = job
        told["text"] = _text(record)
        if traceback := _traceback(self, record):
            told["traceback"] = traceback
        told |= {str(name): _as_json(value) for name, value in vars(record).items() if name not in _NOT_EXTRA}
        return escaped(json.dumps(told, ensure_ascii=False))


def _as_json(value: object) -> object:
    """Return a value as JSON can carry it. What it cannot becomes text."""
    import json

    try:
        return json.loads(json.dumps(value, default=str, allow_nan=False))
    except TypeError, ValueError:
        return str(value)


def configure(level: str = "info", format: str = "text", stream: TextIO | None = None) -> logging.Handler:  # noqa: A002 - the flag's word
    """Write the root logger's records in the same format as `leveret worker`. Return the new handler.

    Other handlers stay in place.

    Args:
        level: debug, info, warning or error.
        format: text or json.
        stream: Standard error by default.

    Raises:
        ValueError: If `level` or `format` is another word.
    """
    if level not in LEVELS or format not in FORMATS:
        raise ValueError(
            f"cannot log {level!r} as {format!r}: the level is one of {', '.join(LEVELS)}, the format one of "
            f"{', '.join(FORMATS)}"
        )
    handler = logging.StreamHandler(stream)
    handler.addFilter(JobFilter())
    handler.setFormatter(JsonFormatter() if format == "json" else LineFormatter())
    root = logging.getLogger()
    root.addHandler(handler)
    root.setLevel(LEVELS[level])
    return handler


add_former_names(__name__)
