"""How many jobs a second come and go, from what was seen in the last minute."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.queues.listing import QueueStats
    from leveret._admin.queues.workers import WorkerReport

_LONGEST = 60_000
_SHORTEST = 4000
"""Milliseconds between two samples that are compared. Workers report every 5 seconds."""


class PerSecond(NamedTuple):
    """Jobs a second. Workers and queues whose rate is not known yet are missing."""

    ended: dict[str, float]
    """By the worker's key."""
    came: dict[str, float]
    """By the queue's name, like `started`."""
    started: dict[str, float]


class _Look(NamedTuple):
    time: int
    ended: dict[str, int]
    """Jobs that each worker has ended since its start."""
    started: dict[str, dict[str, int]]
    """Jobs that each worker has started since its start, by queue."""
    waiting: dict[str, int]
    """Jobs of each queue that wait or run."""


class Rates:
    """Compares samples. One thread at a time may use it."""

    def __init__(self) -> None:
        self._looks: deque[_Look] = deque()

    def add(self, workers: Sequence[WorkerReport], queues: Sequence[QueueStats], now: int) -> PerSecond:
        """Note a sample, and return the rates up to it."""
        look = _Look(
            now,
            {each.key: each.succeeded + each.dead + each.cancelled for each in workers},
            {each.key: each.starts for each in workers},
            {each.name: each.waiting + each.scheduled + (each.parked or 0) for each in queues},
        )
        while self._looks and now - self._looks[0].time > _LONGEST:
            self._looks.popleft()
        old = [each for each in self._looks if now - each.time >= _SHORTEST]
        if not self._looks or now - self._looks[-1].time >= _SHORTEST:
            self._looks.append(look)
        rates = PerSecond({}, {}, {})
        for worker in workers:
            key = worker.key
            first = next((each for each in old if key in each.ended), None)
            if first is not None:
                rates.ended[key] = _rate(look.ended[key] - first.ended[key], now - first.time)
        if workers and not any(worker.measures for worker in workers):
            return rates  # workers of older versions do not report these counts
        began = {worker.key: worker.started for worker in workers}
        counts_jobs = {each.name for each in queues if each.ready_jobs is not None}
        for name in look.waiting:
            first = next((each for each in old if name in each.waiting), None)
            if first is None:
                continue
            out = sum(
                counts.get(name, 0) - first.started.get(key, {}).get(name, 0)
                for key, counts in look.started.items()
                if key in first.started or began[key] >= first.time
            )
            rates.started[name] = _rate(out, now - first.time)
            growth = look.waiting[name] - first.waiting[name]
            if name in counts_jobs or not growth:  # a message may have thousands of jobs
                rates.came[name] = _rate(out + growth, now - first.time)
        return rates


def _rate(count: int, milliseconds: int) -> float:
    return round(max(0, count) * 1000 / milliseconds, 2)
