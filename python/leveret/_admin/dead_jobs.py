"""Counts, replays and drops the dead jobs that match a filter."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.queues import has_some, known_queues
from leveret._admin.read_ahead import ahead
from leveret._admin.search import records

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._admin.search import Filter
    from leveret._core import Client

__all__ = ["count_dead", "dead_ids", "drop_dead", "meant_records", "replay_dead"]

_MOST = 10_000


def count_dead(client: Client, meant: Filter, most: int = _MOST) -> tuple[int, bool]:
    """Count dead jobs. The second value tells whether there are more than `most`, at which counting stops."""
    count = 0
    queues = _queues(client, meant)
    reader = ahead(client, queues)
    for stats in queues:
        if meant.all and client.capabilities()["list_queues"]:
            count += stats["dead"]
            continue
        for _ in meant_records(reader, stats["queue"], meant):
            count += 1
            if count > most:
                return most, True
    return min(count, most), count > most


def replay_dead(client: Client, meant: Filter) -> int:
    """Run dead jobs again, with all their retries. Return how many; malformed ones stay dead."""
    return sum(client.replay(queue, ids, False) for queue, ids in dead_ids(client, meant).items())  # noqa: FBT003


def drop_dead(client: Client, meant: Filter) -> int:
    """Delete dead jobs for good. Return how many."""
    return sum(client.drop_dead(queue, ids, False) for queue, ids in dead_ids(client, meant).items())  # noqa: FBT003


def dead_ids(client: Client, meant: Filter) -> dict[str, list[str]]:
    """Return the ids of dead jobs by the queue that they are in."""
    queues = _queues(client, meant)
    reader = ahead(client, queues)
    found = {
        stats["queue"]: [record["id"] for record in meant_records(reader, stats["queue"], meant)] for stats in queues
    }
    return {queue: ids for queue, ids in found.items() if ids}


def _queues(client: Client, meant: Filter) -> list[dict[str, Any]]:
    names = [name.removesuffix(".suspects") for name in meant.queues]  # their dead jobs are in the main queue
    return [stats for stats in known_queues(client, names) if has_some(client, stats, "dead")]


def meant_records(client: Client, queue: str, meant: Filter) -> Iterator[dict[str, Any]]:
    """Yield the matching dead records of a queue, oldest first."""
    for _, text in records(client, queue):
        if meant.may_fit_record(text):
            record = msgspec.json.decode(text)
            if meant.fits_record(record):
                yield record
