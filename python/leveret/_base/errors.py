"""All errors of `leveret.errors` except `SendManyError`, which refers to jobs. Modules of this package import these."""

from __future__ import annotations

import copyreg
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from datetime import timedelta


_TRACEBACK = "Traceback (most recent call last):"
NOTES = "\n\nNotes:\n"
"""What comes before an exception's notes in the text of a failure."""


class Error(Exception):
    """Base class of the errors that Leveret raises when a broker, a disk or another program fails."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Let pickle create the error without `__init__`, which takes other arguments than `Exception` keeps."""
        return copyreg.__newobj__, (type(self), *self.args), self.__dict__  # type: ignore[attr-defined]


class Outage(Error):  # noqa: N818
    """Base class of the errors of a broker that is lost or silent. Only `leveret.celery` offers it."""


class BrokerUnavailable(Outage):
    """Raised when the broker cannot be reached, the connection is lost, or the database file stays locked."""


class PublishRefused(Error):  # noqa: N818 - the tree's names are the same in C++, where none ends in Error
    """Raised when the broker refused a message. Nothing was stored."""


class PublishUnknown(Outage):
    """Raised when the broker did not answer before the deadline. The jobs may or may not be stored."""


class Unsupported(Error):  # noqa: N818
    """Raised when this broker does not support an operation. The message says what to do instead."""


class NotFound(Error):  # noqa: N818
    """Raised when a queue, a job or a file does not exist."""


class TimedOut(Error, TimeoutError):  # noqa: N818
    """Raised when a wait reached its timeout."""


class Closed(Error):  # noqa: N818
    """Raised when an app is used after it was closed."""


class StorageFailed(Error):  # noqa: N818
    """Raised when the disk or the database reports an error."""


class ResultTimeout(TimedOut):
    """Raised when a job did not finish in time. The message says whether a worker takes jobs of its queue."""


class ResultMismatch(Error):  # noqa: N818
    """Raised when a result does not have the return type of the task's signature."""


class JobFailed(Error):  # noqa: N818
    """Base class of the errors that `result()` raises for a job that finished without a result.

    Attributes:
        id: The job's id.
        task: The name of its task.
    """

    def __init__(self, message: str, id: str, task: str) -> None:  # noqa: A002 - the word for it everywhere else
        """Create the error with its message."""
        super().__init__(message)
        self.id = id
        self.task = task


class JobDead(JobFailed):
    """Raised for a dead job: it failed for good, and its queue keeps it for inspection.

    Attributes:
        reason: Why the job is dead: a word such as "exception", "rejected" or "bad_arguments".
        error: The text of the last failure. For a Python exception: its type, its message and the traceback.
        attempts: How many times the job was run.
        type: The name of the exception's class, as text. None if the failure was not a Python exception.
        message: The exception's message, or all of `error` if the failure was not a Python exception.
        traceback: The worker's traceback, as Python prints it. None if the failure was not a Python exception.
        notes: What `add_note` has added to the exception: the last 1,000 bytes of it, by lines.
    """

    def __init__(self, message: str, id: str, task: str, reason: str, error: str, attempts: int) -> None:  # noqa: A002, PLR0913, PLR0917
        """Create the error with its message."""
        super().__init__(message, id, task)
        self.reason = reason
        self.error = error
        self.attempts = attempts
        head, found, trace = error.partition(f"\n\n{_TRACEBACK}")
        trace, noted, notes = trace.rpartition(NOTES) if NOTES in trace else (trace, "", "")
        self.notes = notes.split("\n") if noted else []
        self.type: str | None = None
        self.message = error
        self.traceback: str | None = None
        if found:
            self.type, _, self.message = head.partition(": ")
            self.traceback = _TRACEBACK + trace


class JobExpired(JobFailed):
    """Raised for a job that expired before a worker could start it, or go on with it."""


class JobCancelled(JobFailed):
    """Raised for a job that was cancelled.

    `terminate=True` raises it in the handler each second. `except Exception` catches only the first one.
    """


class Reject(BaseException):
    """Raise this in a handler to make the job dead immediately, without retries.

    `except Exception` does not catch it, so a handler that skips over failing items does not skip this by mistake.
    """


class _Args(Protocol):
    """What `task.args(…)` returns."""

    @property
    def positional(self) -> tuple[Any, ...]: ...
    @property
    def keywords(self) -> dict[str, Any]: ...


class RetryAfter(BaseException):
    """Raise this in a handler to run the job again after a delay. `except Exception` does not catch it.

    Attributes:
        delay: Seconds or a timedelta.
        job: The arguments of the next attempt. None: the same as now.
        charged: Whether this attempt counts as a failed one. It never does while the worker is stopping.
        limited: Whether `max_retries` applies.
        hold_limit: Whether other jobs of its key wait too, or the name of the limit at which they do.
    """

    hold_limit: bool | str = False

    def __init__(
        self,
        delay: float | timedelta,
        job: _Args | None = None,
        *,
        charged: bool = True,
        limited: bool = True,
        hold_limit: bool | str = False,
    ) -> None:
        """Create it.

        Args:
            delay: Seconds or a timedelta until the next attempt.
            job: The next attempt gets these arguments: `RetryAfter(5, build.args(run=3))`. They must be of the same
                task.
            charged: With False the attempt is not counted, so the job may ask again as often as it likes.
            limited: With False, `retry_count` grows, but `max_retries` does not apply: the handler decides when to
                give up.
            hold_limit: With True, no job starts during the delay that has this job's key of one of the task's rates.
                Use it after a refusal such as HTTP 429. Other workers start such jobs for at most half a second more.
                With a name, only the task's rates of that name are held. A limit without a name has that of its task.
        """
        super().__init__(delay)
        if job is not None and not hasattr(job, "positional"):
            raise TypeError(
                f"cannot retry with a value of type {type(job).__name__}: pass the arguments as TASK.args(...)"
            )
        self.delay = delay
        self.job = job
        self.charged = charged
        self.limited = limited
        self.hold_limit = hold_limit

    def __str__(self) -> str:
        """Return what happens to the job."""
        delay: Any = self.delay
        seconds = delay.total_seconds() if hasattr(delay, "total_seconds") else delay
        return f"run again after {seconds:.6g} s" if isinstance(seconds, (int, float)) else f"run again after {delay}"


class Waiting(BaseException):
    """Raised in a handler whose job has to wait: for a time, a value or its children. Let it pass.

    It ends the run and frees its thread. It is not a failure, and `except Exception` does not catch it. If a handler
    catches it and goes on, the attempt fails.
    """

    def __str__(self) -> str:
        """Return what the job waits for."""
        return str(self.args[0]) if self.args else "the job waits"


class SoftTimeLimit(BaseException):
    """Raised in a handler that has run for longer than its task's `soft_limit`, so that it can clean up and return.

    If the handler does not catch it, the attempt fails, as with any exception. `except Exception` catches the first
    one. If the handler continues, the exception is raised again, and then only `except SoftTimeLimit` catches it.

    It is repeated every 1 to 10 seconds, but not inside `except` and `finally` blocks.
    """

    def __str__(self) -> str:
        """Return why it was raised."""
        return super().__str__() or "the handler ran for longer than the task's soft_limit"


def ordinary(kind: Any) -> Any:
    """Return a type like `kind` that `except Exception` catches too."""
    if issubclass(kind, Exception):
        return kind
    return type(kind.__name__, (kind, Exception), {"__module__": kind.__module__, "__qualname__": kind.__qualname__})


def make_ordinary(error: Any) -> None:
    """Change an exception so that `except Exception` catches it from now on."""
    error.__class__ = ordinary(error.__class__)
