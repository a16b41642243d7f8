"""Remembers in Leveret's broker which batch a run is moving, so that the next run knows where a killed one stopped.

Only the jobs of such batches may be in both brokers, so only their markers are looked up.
"""

from typing import Any

import msgspec

from leveret._core import Client, wall_clock
from leveret.celery._migrate.origins import origin_of
from leveret.celery._moved_jobs import KNOWN_FOR


class OpenBatches:
    """The markers of the jobs that a run has begun to move, and may not have removed from Celery's broker."""

    def __init__(self, client: Client, celery: Any) -> None:
        self._client, self._fact = client, f"celery/moving/{origin_of(celery)}"
        stored = next((value for name, value, _ in client.facts(0)[2] if name == self._fact), None)
        batches = msgspec.json.decode(stored, type=list[tuple[int, list[str]]]) if stored else []
        self._earlier = [(began, markers) for began, markers in batches if wall_clock() - began < KNOWN_FOR]
        """They stay after this run, which may not read their queues."""
        self.of_earlier_runs = {marker for _, markers in self._earlier for marker in markers}
        self.began = max((began for began, _ in batches), default=0)
        """The time of the latest batch. It grows also if the clock of a killed run was ahead."""

    def _store(self, batches: list[tuple[int, list[str]]]) -> None:
        self._client.set_facts([(self._fact, msgspec.json.encode(batches) if batches else None)])

    def begin(self, markers: list[str]) -> None:
        """Store a batch before its jobs are sent. The previous one must have left Celery's broker."""
        self.began = max(wall_clock(), self.began + 1)
        self._store([*self._earlier, (self.began, markers)])

    def end(self) -> None:
        """Store that the last batch has left Celery's broker."""
        self._store(self._earlier)
