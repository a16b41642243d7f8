"""The counts of one queue: those of the broker, and what workers report of the jobs that they have received."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from leveret._admin.jobs.stored import STATES
from leveret._admin.queues.workers import pullers
from leveret._base.queue_names import main_queue

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._admin.queues.workers import WorkerReport


@dataclass(frozen=True)
class QueueStats:
    """What a broker counts of one of its queues. A count is None if the broker cannot tell."""

    name: str
    ready: int = 0
    """Messages, like `delayed` and `running`."""
    ready_jobs: int | None = None
    delayed: int | None = None
    running: int | None = None
    dead: int | None = None
    consumers: int | None = None
    approximate: bool = False
    """Whether its counts above 10,000 are from an earlier question."""
    parked: int | None = None
    """Jobs that wait for a limit, for children, for a value or in a sleep. They are in no other count."""
    delayed_jobs: int | None = None
    running_jobs: int | None = None
    """All unfinished jobs that workers have received, until `with_held_jobs` moves the unstarted ones."""
    prefetched_jobs: int = 0
    """Jobs that workers have received and not started. They are among `ready_jobs`."""

    @property
    def is_part(self) -> bool:
        """Whether it belongs to another queue."""
        return main_queue(self.name) != self.name

    @property
    def is_empty(self) -> bool:
        """Whether the broker counts no job in any state."""
        return not (any(map(self.count, STATES)) or self.running_jobs or self.prefetched_jobs)

    @property
    def waiting(self) -> int:
        """How many jobs are queued. If the broker does not count jobs, each of its messages counts as one."""
        return self.ready + self.prefetched_jobs if self.ready_jobs is None else self.ready_jobs

    @property
    def scheduled(self) -> int:
        """How many jobs are not due yet, as far as the broker can tell."""
        return (self.delayed if self.delayed_jobs is None else self.delayed_jobs) or 0

    def count(self, state: str) -> int | None:
        """Return the count for one of the states of jobs."""
        found: int | None = getattr(self, STATES[state])
        return found


def with_held_jobs(queues: Iterable[QueueStats], live: Iterable[WorkerReport]) -> list[QueueStats]:
    """Return the statistics with the unstarted jobs of live workers moved from `running_jobs` to `ready_jobs`."""
    readers: dict[str, list[WorkerReport]] = {}
    for worker in live:
        for name in {*worker.main_queues, *(main_queue(each.queue) for each in worker.held or ())}:
            readers.setdefault(name, []).append(worker)
    return [_divided(stats, readers.get(main_queue(stats.name), [])) for stats in queues]


def _divided(stats: QueueStats, readers: list[WorkerReport]) -> QueueStats:
    reported = [each for worker in readers for each in worker.held or () if each.queue == stats.name]
    waiting, running = sum(each.waiting for each in reported), sum(each.running for each in reported)
    # An older worker does not tell, and one that has just started may not have reported yet.
    all_tell = all(worker.held is not None for worker in readers) if readers else not stats.consumers
    held = 0 if stats.running == 0 else stats.running_jobs
    if held is not None:
        # Cancelled jobs leave quickly once a thread is free. So if some jobs have left since the report, these have.
        held -= min(sum(each.cancelled for each in reported), max(held - waiting - running, 0))
        # A report is up to 5 seconds old, so the broker's count wins. Jobs that came since run if there is a thread.
        most = sum(worker.threads for worker in readers) if all_tell else held
        running = min(held, max(running, min(held - waiting, most)))
        waiting = held - running
    return replace(
        stats,
        consumers=pullers(readers, stats.name) or stats.consumers,
        ready_jobs=None if stats.ready_jobs is None else stats.ready_jobs + waiting,
        running_jobs=running if all_tell or held is not None else None,
        prefetched_jobs=waiting,
    )
