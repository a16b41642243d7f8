"""How many jobs a second come and go, from what was seen in the last minute."""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

__all__ = ["Rates", "waiting_jobs"]

_LONGEST = 60_000
_SHORTEST = 4000
"""Milliseconds between two samples that are compared. Workers report every 5 seconds."""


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
        """Start without any sample."""
        self._looks: deque[_Look] = deque()

    def add(self, workers: list[dict[str, Any]], queues: list[dict[str, Any]], now: int) -> None:
        """Write `jobs_per_s` into workers, and `in_per_s` and `out_per_s` into queues; None if not known yet."""
        look = _Look(
            now,
            {each["key"]: each["succeeded"] + each["dead"] + each["cancelled"] for each in workers},
            {each["key"]: _started(each["measures"]) for each in workers},
            {each["queue"]: waiting_jobs(each) for each in queues},
        )
        while self._looks and now - self._looks[0].time > _LONGEST:
            self._looks.popleft()
        old = [each for each in self._looks if now - each.time >= _SHORTEST]
        if not self._looks or now - self._looks[-1].time >= _SHORTEST:
            self._looks.append(look)
        for worker in workers:
            key = worker["key"]
            first = next((each for each in old if key in each.ended), None)
            if first is not None:
                worker["jobs_per_s"] = _rate(look.ended[key] - first.ended[key], now - first.time)
        if workers and not any(worker["measures"] for worker in workers):
            return  # workers of older versions do not report these counts
        began = {worker["key"]: worker["started"] for worker in workers}
        for queue in queues:
            name = queue["queue"]
            first = next((each for each in old if name in each.waiting), None)
            if first is None:
                continue
            out = sum(
                counts.get(name, 0) - first.started.get(key, {}).get(name, 0)
                for key, counts in look.started.items()
                if key in first.started or began[key] >= first.time
            )
            queue["out_per_s"] = _rate(out, now - first.time)
            queue["in_per_s"] = _rate(out + look.waiting[name] - first.waiting[name], now - first.time)


def _rate(count: int, milliseconds: int) -> float:
    return round(max(0, count) * 1000 / milliseconds, 2)


def _started(measures: dict[str, Any] | None) -> dict[str, int]:
    """Return how many jobs a worker has started, by queue."""
    return {name: sum(queue["wait"]) for name, queue in measures["queues"].items()} if measures else {}


def waiting_jobs(queue: dict[str, Any]) -> int:
    """Return how many jobs of a queue wait, now or for their time; messages where the broker does not count jobs."""
    ready = queue["ready"] if queue["ready_jobs"] is None else queue["ready_jobs"]
    return (ready or 0) + (queue["delayed"] or 0)
