"""Deletes the jobs of queues."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from leveret import _core
from leveret._admin.names import dead_queue
from leveret._admin.pauses import note_purged
from leveret._admin.queues import shards, side_queues
from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

__all__ = ["purge", "purge_dead", "reset"]


def purge(client: Client, name: str) -> int:
    """Delete what waits in a queue, its shards and its side queues. Return how many messages that were."""
    spread = shards(client, name)
    # Limited jobs go first. Otherwise the permits of deleted jobs would let them out, and workers would start them.
    count = _purge(client, [*side_queues(client, name), *spread])
    note_purged(client, [name])
    return count


def purge_dead(client: Client, name: str) -> int:
    """Delete the dead jobs of a queue and its shards. Return how many."""
    return sum(client.purge(dead_queue(shard)) for shard in shards(client, name))


def reset(client: Client, name: str, shard_count: int = 1) -> None:
    """Make the queue of a demo or a benchmark exist, without waiting or dead jobs."""
    client.declare(name)
    every = [_core.shard_queue(name, shard) for shard in range(shard_count)]
    _purge(client, [*every, *map(dead_queue, every)])


def _purge(client: Client, names: Iterable[str]) -> int:
    count = 0
    for name in names:
        with suppress(NotFound):
            count += client.purge(name)
    return count
