"""Lists, counts, replays and drops dead jobs."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from leveret._admin.brokers import abilities
from leveret._admin.jobs import NEWEST, RECORDS, records
from leveret._admin.names import without_suspects
from leveret._admin.queues import family, has_some, known_queues
from leveret._admin.read_ahead import ahead
from leveret._admin.search import Filter
from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._admin.jobs import DeadJob
    from leveret._admin.queues import QueueStats
    from leveret._admin.search import Search
    from leveret._core import Client

__all__ = ["Selection", "count_dead", "dead_with_id", "list_dead", "replay_by_id"]

_MOST = 10_000


class Selection:
    """The dead jobs that matched a filter, so that a person can confirm their number before they are changed."""

    def __init__(self, client: Client, meant: Filter, *, every: bool = False) -> None:
        """Find the jobs.

        Args:
            client: The connection.
            meant: Which jobs.
            every: Change all dead jobs of their queues, including those that die before the change.
        """
        self._client = client
        self._every = every
        queues = _queues(client, meant)
        reader = ahead(client, queues)
        found = {stats.name: [job.id for job in _matching(reader, stats.name, meant)] for stats in queues}
        self._ids = {queue: ids for queue, ids in found.items() if ids}
        self.count = sum(map(len, found.values()))

    def replay(self) -> int:
        """Run them again, with all their retries. Return how many; malformed ones stay dead."""
        return sum(self._client.replay(queue, ids, self._every) for queue, ids in self._ids.items())

    def drop(self) -> int:
        """Delete them for good. Return how many."""
        return sum(self._client.drop_dead(queue, ids, self._every) for queue, ids in self._ids.items())


def replay_by_id(client: Client, queue: str, ids: Sequence[str], *, every: bool) -> int:
    """Run some or all dead jobs of a queue again, without reading them first. Return how many."""
    return sum(client.replay(name, ids, every) for name in family(client, queue))


def list_dead(client: Client, meant: Filter, limit: int, search: Search) -> list[DeadJob]:
    """Return the matching dead jobs queue by queue: at most `limit` of each, oldest first."""
    can = abilities(client)
    backwards = can.numbers_dead_jobs and meant.newer is not None  # the newest are found first
    page = min(limit + 1, RECORDS) if meant.all else RECORDS
    queues = _queues(client, meant)
    reader = ahead(client, queues)
    jobs: list[DeadJob] = []
    for stats in queues:
        texts = records(reader, stats.name, NEWEST if backwards else "", page)
        found: list[DeadJob] = []
        for _, text in search.through(stats.name, "dead", stats.dead if can.has_true_counts else None, texts):
            if (job := meant.match_record(text)) is None:
                continue
            if len(found) == limit:
                search.full(stats.name, "dead")
                break
            found.append(job)
            search.found()
        jobs += found[::-1] if backwards else found
    return jobs


def dead_with_id(client: Client, id_: str, queue: str | None = None) -> Iterator[DeadJob]:
    """Yield the dead jobs that an id may mean, of one queue or of all. Raises NotFound if there is no such queue."""
    for name in [stats.name for stats in known_queues(client)] if queue is None else family(client, queue):
        with suppress(NotFound):
            yield from _matching(client, name, Filter(ids=[id_]))


def count_dead(client: Client, meant: Filter, most: int = _MOST) -> tuple[int, bool]:
    """Count dead jobs. The second value tells whether there are more than `most`, at which counting stops."""
    count = 0
    queues = _queues(client, meant)
    reader = ahead(client, queues)
    for stats in queues:
        if meant.all and abilities(client).has_true_counts:
            count += stats.dead or 0
            continue
        for _ in _matching(reader, stats.name, meant):
            count += 1
            if count > most:
                return most, True
    return min(count, most), count > most


def _queues(client: Client, meant: Filter) -> list[QueueStats]:
    found = known_queues(client, map(without_suspects, meant.queues))
    return [stats for stats in found if has_some(client, stats, "dead")]


def _matching(client: Client, queue: str, meant: Filter) -> Iterator[DeadJob]:
    """Yield the matching dead jobs of a queue, oldest first."""
    return (job for _, text in records(client, queue) if (job := meant.match_record(text)))
