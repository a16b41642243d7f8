"""Leveret is a distributed task queue: your program sends a function call, and a worker process runs it.

Jobs are stored in a SQLite file on one machine, or in PostgreSQL or RabbitMQ for many machines. Tasks are written in
Python or C++.

Example:
    >>> import leveret
    >>> app = leveret.App("memory://")
    >>> @app.native
    ... def work(id: int, value: int = 3) -> int:
    ...     raise NotImplementedError
    >>> job = work.send(1)
"""

from typing import TYPE_CHECKING

try:  # These two act when they are imported, and no import in a `try` is lazy.
    from leveret import _moved
    from leveret._base import process_one as _process_one  # noqa: F401 # pyright: ignore[reportUnusedImport]
finally:
    pass

from leveret._jobs.job import Ended, Job, Jobs, JobState, JobUpdate, Progress
from leveret._options.limits import Limit, at_most
from leveret._options.options import Priority, UniqueUntil
from leveret._tasks.batch_task import BatchDecorator, BatchTask, batch_task
from leveret._tasks.current_job import CurrentJob, current_job
from leveret._tasks.declare import NativeDecorator, TaskDecorator, native, task
from leveret._tasks.middleware import EndedJob, Middleware, Outgoing
from leveret._tasks.task import Args, NativeTask, Sender, Task
from leveret._workflows.children import Children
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
    Waiting,
)

if TYPE_CHECKING:
    from leveret._admin.info import LimitInfo, QueueInfo, RunningJob, WorkerInfo
    from leveret._admin.job_info import FailedAttempt, JobInfo
    from leveret._admin.workflow_info import ChildInfo, StepInfo, WorkflowInfo
    from leveret._options.options import DefaultSettings, SendOptions
    from leveret._tasks.cron import Cron, Every, When, cron, every
    from leveret._tasks.declare import NativeSettings, TaskSettings
    from leveret.schedules.control import Schedule, Schedules
    from leveret.worker import Worker, WorkerCounts

__version__: str
"""The version of Leveret, such as `0.1.0`."""

__all__ = [
    "App",
    "Args",
    "BatchDecorator",
    "BatchTask",
    "BrokerUnavailable",
    "ChildInfo",
    "Children",
    "Closed",
    "Cron",
    "CurrentJob",
    "DefaultSettings",
    "Ended",
    "EndedJob",
    "Error",
    "Every",
    "FailedAttempt",
    "Job",
    "JobCancelled",
    "JobDead",
    "JobExpired",
    "JobFailed",
    "JobInfo",
    "JobState",
    "JobUpdate",
    "Jobs",
    "Limit",
    "LimitInfo",
    "Middleware",
    "NativeDecorator",
    "NativeSettings",
    "NativeTask",
    "NotFound",
    "Outgoing",
    "Priority",
    "Progress",
    "PublishRefused",
    "PublishUnknown",
    "QueueInfo",
    "Reject",
    "ResultMismatch",
    "ResultTimeout",
    "RetryAfter",
    "RunningJob",
    "Schedule",
    "Schedules",
    "SendManyError",
    "SendOptions",
    "Sender",
    "SoftTimeLimit",
    "StepInfo",
    "StorageFailed",
    "Task",
    "TaskDecorator",
    "TaskSettings",
    "TimedOut",
    "UniqueUntil",
    "Unsupported",
    "Waiting",
    "When",
    "Worker",
    "WorkerCounts",
    "WorkerInfo",
    "WorkflowInfo",
    "at_most",
    "batch_task",
    "cron",
    "current_job",
    "every",
    "native",
    "task",
]

_LAZY = {
    **dict.fromkeys(("LimitInfo", "QueueInfo", "RunningJob", "WorkerInfo"), "leveret._admin.info"),
    **dict.fromkeys(("FailedAttempt", "JobInfo"), "leveret._admin.job_info"),
    **dict.fromkeys(("ChildInfo", "StepInfo", "WorkflowInfo"), "leveret._admin.workflow_info"),
    **dict.fromkeys(("Cron", "Every", "When", "cron", "every"), "leveret._tasks.cron"),
    **dict.fromkeys(("DefaultSettings", "NativeSettings", "SendOptions", "TaskSettings"), "leveret._tasks.hints"),
    **dict.fromkeys(("Schedule", "Schedules"), "leveret.schedules.control"),
    **dict.fromkeys(("Worker", "WorkerCounts"), "leveret.worker"),
}
"""The modules of the names that most programs do not need at startup."""

if not TYPE_CHECKING:  # otherwise type checkers would accept every name

    def __getattr__(name: str) -> object:
        """Load a name at its first use. The version comes from the C++ headers."""
        from importlib import import_module

        if name in _LAZY:
            return getattr(import_module(_LAZY[name]), name)
        if name == "_core":  # `from leveret import _core` asks here first
            try:
                return import_module("leveret._core")
            except ImportError as error:
                if "cannot open shared object" in str(error) or "Error loading shared library" in str(error):
                    error.msg = (
                        f"cannot load Leveret's core: {error}; install the system's package of that library. "
                        "A wheel needs libsqlite3-0 and libssl3 on Debian; "
                        "docs/production/systems.md lists all packages"
                    )
                raise
        if name == "__version__":
            return __getattr__("_core").version
        if f"leveret.{name}" in _moved.MOVED:  # `import leveret` was enough to use `leveret.job.Job`
            return import_module(f"leveret.{name}")
        raise AttributeError(f"module 'leveret' has no attribute {name!r}")


def __dir__() -> list[str]:
    """List the public names, loaded or not."""
    return [*__all__, "__version__"]
