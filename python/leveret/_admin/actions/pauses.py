"""Paused queues: workers take nothing from them. The fact `pause/QUEUE` says so, and workers follow it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from leveret._base.clock import now as now_ms
from leveret._base.durations import moment

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import datetime

    from leveret._core import Client

PAUSED = "pause/"
PURGED = "purged/"


class PausedQueue(msgspec.Struct):
    """Since when a queue is paused, and until when, in milliseconds since 1970."""

    since: int
    until: int | None = None


def pause(client: Client, queue: str, until: datetime | None = None) -> None:
    """Pause a queue. Raises TypeError or ValueError for an invalid queue or time."""
    from leveret import _core

    _core.check_queue_name(queue)
    now = now_ms()
    end = None if until is None else moment(until, "until")
    if end is not None and end <= now:
        raise ValueError(f'cannot pause "{queue}" until {until}: that has passed')
    client.set_facts([(PAUSED + queue, msgspec.json.encode(PausedQueue(now, end)))])


def resume(client: Client, queue: str) -> None:
    """Resume a paused queue. Does nothing if the queue is not paused."""
    from leveret import _core

    _core.check_queue_name(queue)
    client.set_facts([(PAUSED + queue, None)])


def note_purged(client: Client, queues: Iterable[str]) -> None:
    """Note that the waiting jobs of queues were deleted, so that no schedule waits for one of them."""
    now = str(now_ms()).encode()
    client.set_facts([(PURGED + queue, now) for queue in queues])


def paused_queues(client: Client) -> dict[str, PausedQueue]:
    """Return the queues that are paused now."""
    now = now_ms()
    found = {
        name.removeprefix(PAUSED): msgspec.json.decode(value, type=PausedQueue)
        for name, value, _ in client.facts(0)[2]
        if value is not None and name.startswith(PAUSED)
    }
    return {queue: paused for queue, paused in found.items() if paused.until is None or now < paused.until}
