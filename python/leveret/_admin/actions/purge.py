"""Deletes the jobs of queues."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._admin.actions.pauses import note_purged
from leveret._admin.queues.listing import family, maybe, side_queues
from leveret._admin.wording import counted
from leveret._base.errors import NotFound
from leveret._base.long_action import LongAction
from leveret._base.queue_names import dead_queue, is_suspects, suspects_queue

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

_DELAY_LEVEL = "leveret.delay.32ms.v2."


class Purged(NamedTuple):
    """How much a purge has deleted."""

    messages: int
    jobs: int


def purge(client: Client, name: str, action: LongAction | None = None) -> Purged:
    """Delete what waits in a queue and in all of its parts. Call it within `action.change`."""
    progress = (action or LongAction()).progress
    parts = [name] if is_suspects(name) else [*side_queues(client, name), *family(client, name)]
    parts += [stats.name for part in parts if not is_suspects(part) for stats in maybe(client, suspects_queue(part))]
    before, messages = progress.jobs, 0
    with suppress(NotFound):
        messages = client.purge_parts([*dict.fromkeys(parts)], progress)
    note_purged(client, [name])
    return Purged(messages, progress.jobs - before)


def stays_scheduled(client: Client) -> str:
    """Say which scheduled jobs a purge cannot reach; nothing if there are none. Call it before the purge.

    They wait in RabbitMQ's delay levels, which all queues share: see `src/transports/rabbitmq/operations/topology.hpp`.
    """
    if client.abilities().lists_queues:
        return ""
    levels: list[int] = []
    with suppress(NotFound):
        while True:
            levels.append(client.stats(f"{_DELAY_LEVEL}{len(levels)}")[0]["ready"])
    # Messages move down, so one may have passed the first count.
    waiting = sum(levels) or sum(client.stats(f"{_DELAY_LEVEL}{at}")[0]["ready"] for at in reversed(range(len(levels))))
    if not waiting:
        return ""
    return (
        f"scheduled jobs and retries stay, and will run: RabbitMQ's delay queues have {counted(waiting, 'message')}, "
        "and cannot tell for which queues; cancel those jobs by their ids, or pause the queue and purge it again when "
        "they are due"
    )


def purge_dead(client: Client, name: str, action: LongAction) -> Purged:
    """Do the same to its dead jobs."""
    count = _purge(client, map(dead_queue, family(client, name)), action.progress)
    return Purged(count, count)


def reset(client: Client, name: str, shard_count: int = 1) -> None:
    """Make the queue of a demo or a benchmark exist, without waiting or dead jobs."""
    client.declare(name)
    every = [_core.shard_queue(name, shard) for shard in range(shard_count)]
    _purge(client, [*every, *map(dead_queue, every)], _core.ActionProgress())


def _purge(client: Client, names: Iterable[str], progress: _core.ActionProgress) -> int:
    count = 0
    for name in names:
        with suppress(NotFound):
            count += 0 if progress.stopped else client.purge(name, progress)
    return count
