"""The states of a job, as `src/message/job_state.hpp` has them. `Job.state` explains each."""

from typing import Final, Literal, TypeAlias

JobState: TypeAlias = Literal[  # noqa: UP040 - programs call `get_args` on it
    "scheduled", "queued", "running", "parked", "succeeded", "dead", "expired", "cancelled", "pending", "unknown"
]
"""The state of a job. `Job.state` explains each."""

WAITING: Final = ("parked", "scheduled", "queued")
UNFINISHED: Final = (*WAITING, "running")
"""In the order in which a job passes through them, so that a list by state finds a job that moves meanwhile."""
FINISHED: Final = ("succeeded", "dead", "expired", "cancelled")
FINAL: Final = ("succeeded", "cancelled", "expired")
"""The states that never change. A dead job can be replayed."""
UNSEEN: Final = ("pending", "unknown")
"""The broker does not show the job."""
