"""What `App.queues` and `App.workers` return: the same as `leveret queues` and `leveret inspect workers` print."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.limits.listing import LimitInfo
from leveret._admin.queues.listing import list_queues
from leveret._admin.queues.workers import workers as reported_workers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

__all__ = ["LimitInfo", "QueueInfo", "RunningJob", "WorkerInfo", "queues", "workers"]


class QueueInfo(NamedTuple):
    """A queue at the broker, as `App.queues` returns it. A count is None if the broker cannot tell.

    On PostgreSQL, a count above 10,000 may be from an earlier call.
    """

    name: str
    """The name of the queue."""
    ready: int | None
    """How many messages wait for a worker. A message has one job or many."""
    ready_jobs: int | None
    """How many jobs are queued: those in these messages, and `prefetched_jobs`. Cancelled jobs do not count."""
    delayed: int | None
    """How many messages are not due yet."""
    running: int | None
    """How many messages workers have received and not finished."""
    dead: int | None
    """How many jobs have failed for good. See `dead_at_least`."""
    consumers: int | None
    """How many workers take jobs from the queue."""
    paused: bool
    """Whether the queue is paused, so that workers take no jobs from it."""
    paused_until: datetime | None
    """When the pause ends, in UTC. None if the queue is not paused, or stays paused until it is resumed."""
    parked: int | None = None
    """How many jobs wait for a limit, for their children, for a value or in a sleep. They are in no other count."""
    dead_at_least: bool = False
    """Whether there may be more dead jobs than `dead`. RabbitMQ counts messages, and older ones may have many jobs.

    It also becomes true if over 10,000 jobs of a worker die faster than RabbitMQ stores them. It is false again once a
    worker has started while the queue had no dead jobs. It misses messages that an older worker adds later, and batches
    that RabbitMQ itself has made dead: each counts as one job, but `leveret dead list` shows them all.
    """
    delayed_jobs: int | None = None
    """How many jobs are scheduled: their delay, or the wait for their next attempt, is not over."""
    running_jobs: int | None = None
    """How many jobs run. Workers report every 5 seconds which of their jobs have started."""
    prefetched_jobs: int = 0
    """How many jobs workers have received and not started. RabbitMQ, which has no `ready_jobs`, has this count too."""


class RunningJob(NamedTuple):
    """A job that a worker runs, as `WorkerInfo.running` lists it."""

    id: str
    """The id of the job."""
    task: str
    """The name of its task."""
    since: datetime
    """When it began to run, in UTC."""


class WorkerInfo(NamedTuple):
    """A worker, as `App.workers` returns it. The values are from its last report; it reports every 5 seconds."""

    name: str
    """The name of the worker, as logs and failed attempts show it."""
    host: str
    """The host name of its machine."""
    pid: int
    """Its process id on that machine."""
    version: str
    """Its version of Leveret."""
    state: str
    """`running`, or `stopping` while it finishes its last jobs."""
    queues: tuple[str, ...]
    """The queues from which it takes jobs."""
    threads: int
    """How many threads it has for jobs."""
    started: datetime
    """When it started, in UTC."""
    reported: datetime
    """When it reported these values, in UTC."""
    succeeded: int
    """How many jobs have succeeded since it started."""
    retried: int
    """How many attempts have ended in a retry since it started."""
    dead: int
    """How many jobs have failed for good since it started."""
    cancelled: int
    """How many jobs have ended as cancelled since it started."""
    running: tuple[RunningJob, ...]
    """The jobs that it runs."""


def _time(milliseconds: int) -> datetime:
    return datetime.fromtimestamp(milliseconds / 1000, UTC)


def queues(client: Client, names: Iterable[str]) -> list[QueueInfo]:
    """Return the queues of a broker. Where it cannot list them: those of `names`, and those that workers read."""
    return [
        QueueInfo(*(getattr(queue, name) for name in QueueInfo._fields))._replace(
            paused_until=None if queue.paused_until is None else _time(queue.paused_until)
        )
        for queue in list_queues(client, likely=names)
    ]


def workers(client: Client) -> list[WorkerInfo]:
    """Return the workers that reported lately, by name."""
    return [
        WorkerInfo(*(getattr(worker, name) for name in WorkerInfo._fields))._replace(
            started=_time(worker.started),
            reported=_time(worker.reported),
            running=tuple(RunningJob(job.id, job.task, _time(job.since)) for job in worker.running),
        )
        for worker in reported_workers(client)
    ]
