"""Leveret is a distributed task queue: your program sends a function call, and a worker process runs it.

Jobs are stored in a SQLite file on one machine, or in RabbitMQ for many machines. Tasks are written in Python or C++.

Example:
    >>> import leveret
    >>> app = leveret.App("memory://")
    >>> @app.native
    ... def work(id: int, value: int = 3) -> int:
    ...     raise NotImplementedError
    >>> job = work.send(1)
"""

from typing import TYPE_CHECKING, Any

from leveret import _moved
from leveret._jobs.job import Ended, Job, Jobs, Progress
from leveret._tasks.current_job import CurrentJob, current_job
from leveret._tasks.declare import native, task
from leveret._tasks.middleware import EndedJob, Middleware, Outgoing
from leveret._tasks.task import Args, NativeTask, Sender, Task
from leveret.app import App
from leveret.errors import (
    BrokerUnavailable,
    Closed,
    Error,
    JobCancelled,
    JobDead,
    JobExpired,
    JobFailed,
    NotFound,
    PublishRefused,
    PublishUnknown,
    Reject,
    ResultMismatch,
    ResultTimeout,
    RetryAfter,
    SendManyError,
    SoftTimeLimit,
    StorageFailed,
    TimedOut,
    Unsupported,
)

if TYPE_CHECKING:
    from leveret._tasks.cron import cron, every

__version__: str

__all__ = [
    "App",
    "Args",
    "BrokerUnavailable",
    "Closed",
    "CurrentJob",
    "Ended",
    "EndedJob",
    "Error",
    "Job",
    "JobCancelled",
    "JobDead",
    "JobExpired",
    "JobFailed",
    "Jobs",
    "Middleware",
    "NativeTask",
    "NotFound",
    "Outgoing",
    "Progress",
    "PublishRefused",
    "PublishUnknown",
    "Reject",
    "ResultMismatch",
    "ResultTimeout",
    "RetryAfter",
    "SendManyError",
    "Sender",
    "SoftTimeLimit",
    "StorageFailed",
    "Task",
    "TimedOut",
    "Unsupported",
    "cron",
    "current_job",
    "every",
    "native",
    "task",
]


def __getattr__(name: str) -> Any:
    """Load names that most programs do not need at startup: `cron`, `every`, and the version from the C++ headers."""
    if name in {"cron", "every"}:
        from leveret._tasks import cron

        return getattr(cron, name)
    if name == "__version__":
        from leveret import _core

        return _core.version
    if f"leveret.{name}" in _moved.MOVED:  # `import leveret` was enough to use `leveret.job.Job`
        from importlib import import_module

        return import_module(f"leveret.{name}")
    raise AttributeError(f"module 'leveret' has no attribute {name!r}")
