"""Queues in which jobs wait and none starts. Every broker can tell this, also one that cannot tell a job's age."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from leveret._admin.queues.listing import Queue
    from leveret._admin.queues.workers import WorkerReport

_LONGEST_GAP = 180.0
"""Seconds between two looks beyond which a worker may have come and gone unseen."""


class _Stall(NamedTuple):
    since: float
    waiting: int
    started: dict[str, int]
    """By the worker's key."""


class Stalls:
    """Compares looks at a broker. One thread at a time may use it."""

    def __init__(self) -> None:
        self._stalls: dict[str, _Stall] = {}
        self._looked = 0.0

    def add(self, queues: Iterable[Queue], workers: Sequence[WorkerReport], now: float) -> dict[str, float]:
        """Note a look. Return the seconds for which jobs were seen to wait while none started, by queue.

        Paused queues, and those without waiting jobs, are left out.
        """
        before = self._stalls if now - self._looked <= _LONGEST_GAP else {}
        self._stalls, self._looked = {}, now
        starts = {worker.key: _starts(worker) for worker in workers}
        for queue in queues:
            if queue.paused or not queue.waiting:
                continue
            started = {key: counts[queue.name] for key, counts in starts.items() if queue.name in counts}
            old = before.get(queue.name)
            since = now
            if old and queue.waiting >= old.waiting and all(n <= old.started.get(key, 0) for key, n in started.items()):
                since = old.since
            self._stalls[queue.name] = _Stall(since, queue.waiting, started)
        return {name: round(now - stall.since, 3) for name, stall in self._stalls.items()}


def _starts(worker: WorkerReport) -> dict[str, int]:
    """Return, by queue, a number that rises when a worker starts jobs. Older workers count all queues together."""
    return worker.starts or dict.fromkeys(worker.main_queues, worker.succeeded + worker.retried + worker.dead)
