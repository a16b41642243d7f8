"""Celery's exceptions."""

# ruff: noqa: N818 - the names are Celery's

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret import errors as _errors
from leveret._base.errors import Outage
from leveret.celery._refusals import missing_in
from leveret.errors import SoftTimeLimit

if TYPE_CHECKING:
    from datetime import datetime

BrokerUnavailable = _errors.BrokerUnavailable
"""Raised when the broker cannot be reached."""

OperationalError = Outage
"""Raised when the broker cannot be reached, or does not confirm a job. As with Celery, the job may be stored."""


class CeleryError(Exception):
    """Base class of most errors here."""


class ImproperlyConfigured(CeleryError):
    """Raised for an invalid setting."""


class TaskPredicate(CeleryError):
    """Base class of the exceptions with which a task says how its job goes on."""


class Retry(TaskPredicate):
    """Raised by `Task.retry`. `when` is the countdown in seconds, or a datetime. `exc` is the cause, if any."""

    def __init__(
        self,
        message: str | None = None,
        exc: BaseException | None = None,
        when: float | datetime | None = None,
        **_more: Any,
    ) -> None:
        super().__init__(message, exc, when)
        self.message = message
        self.exc = exc
        self.when = when

    def __str__(self) -> str:
        when = f"in {self.when}s" if isinstance(self.when, (int, float)) else f"at {self.when}"
        return self.message or f"Retry {when}" + ("" if self.exc is None else f": {self.exc!r}")


class Ignore(TaskPredicate):
    """Raise this in a task to end its job without a result. What follows it in a chain does not run."""


class Reject(TaskPredicate):
    """Raise this in a task to fail its job without hooks. With `requeue` and `acks_late`, the job runs again."""

    def __init__(self, reason: object = None, requeue: bool = False) -> None:  # noqa: FBT001, FBT002 - as in Celery
        super().__init__(reason, requeue)
        self.reason = reason
        self.requeue = requeue


class TaskError(CeleryError):
    """Base class of the errors about a task or a job."""


class QueueNotFound(KeyError, TaskError):
    """Raised for a queue that is not in `task_queues`, if `task_create_missing_queues` is off."""


class NotRegistered(KeyError, TaskError):
    """Raised for a name that no task of the app has."""


class TimeoutError(TaskError):  # noqa: A001 - the name is Celery's
    """Raised when a job did not finish in the time that `get` waits."""


class MaxRetriesExceededError(TaskError):
    """Raised by `Task.retry` after the last retry, if it was given no exception."""

    def __init__(self, *args: object, task_args: Any = (), task_kwargs: Any = None) -> None:
        super().__init__(*args)
        self.task_args = task_args
        self.task_kwargs: Any = task_kwargs or {}


class TaskRevokedError(TaskError):
    """The result of a job that was revoked, or has expired."""


class ChordError(TaskError):
    """The result of a chord's body if a part of its header has failed."""


class EncodeError(TaskError):
    """The result of a job whose task returned a value that cannot be stored."""


class SoftTimeLimitExceeded(SoftTimeLimit, Exception):
    """Raised once in a task that has run for longer than its `soft_time_limit`."""


class TimeLimitExceeded(Exception):
    """The result of a job whose process was killed after its `time_limit`."""


class WorkerLostError(Exception):
    """The result of a job whose process or worker has died."""


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
