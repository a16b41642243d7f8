"""The errors of Leveret. C++ has the same classes in `leveret/error.hpp`.

Failures of brokers, disks and other programs derive from `Error`. For wrong arguments Leveret raises `TypeError` or
`ValueError`, before it sends anything.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

from leveret._base.errors import (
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
    SoftTimeLimit,
    StorageFailed,
    TimedOut,
    Unsupported,
    Waiting,
)

if TYPE_CHECKING:
    from leveret._jobs.job import Jobs

__all__ = [
    "BrokerUnavailable",
    "Closed",
    "Error",
    "JobCancelled",
    "JobDead",
    "JobExpired",
    "JobFailed",
    "NotFound",
    "PublishRefused",
    "PublishUnknown",
    "Reject",
    "ResultMismatch",
    "ResultTimeout",
    "RetryAfter",
    "SendManyError",
    "SoftTimeLimit",
    "StorageFailed",
    "TimedOut",
    "Unsupported",
    "Waiting",
]


class SendManyError(Error):
    """Raised when `send_many` could not send all jobs. `__cause__` is the reason.

    Attributes:
        index: The position of the first job that was not accepted, counted from 0. If `__cause__` is a
            `PublishUnknown`, this job and some after it may be stored all the same.
        accepted: The jobs before that position. All of them are stored. Pickling the error leaves them out, because
            only the process that sent the jobs can use them.
    """

    def __init__(self, message: str, index: int, accepted: Jobs[Any]) -> None:
        """Create the error with its message."""
        super().__init__(message)
        self.index = index
        self.accepted = accepted

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the jobs."""
        made, words, state = super().__reduce__()
        return made, words, {**state, "accepted": ()}


for _error in __all__:
    getattr(sys.modules[__name__], _error).__module__ = __name__  # tracebacks and pickles use this module name
