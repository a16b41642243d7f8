"""Queues and workers at a broker, as the command line and the dashboard show them.

People name a queue. At the broker it may be several: its shards, its ordered queues, and those of other priorities.
"""

from __future__ import annotations

import re
import time
from difflib import get_close_matches
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._admin.pauses import paused_queues
from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from leveret._core import Client

__all__ = [
    "NOTICES",
    "PART",
    "beside",
    "family",
    "has_some",
    "known_queues",
    "prioritized",
    "shards",
    "stats_of",
    "with_pauses",
    "workers",
]

PART = re.compile(r"\.(?:shard\.\d+|ordered\.(?:\d+|\*)|priority\.(?:high|low)|suspects)$")
"""The suffixes of queues that belong to another queue and are paused with it."""

NOTICES = "leveret.ended."
"""The prefix of the queues that carry an application's notices of finished jobs. Users send nothing there."""

_NAMED = 10
"""Queues named in an error."""

_SOON, _AGAIN = 5.0, 60.0
"""Seconds after which RabbitMQ is asked again for a queue that was not there, and for a part of one."""
_missing: dict[tuple[str, str], float] = {}
"""When each queue was last found missing, by broker and queue."""


def known_queues(client: Client, named: Iterable[str] = ()) -> list[dict[str, Any]]:
    """Return the statistics of the named queues and of those that belong to them, or of all.

    Raises:
        NotFound: For a named queue that is not there.
    """
    names = dict.fromkeys(named)
    if names:
        return [stats for name in names for stats in (*stats_of(client, name), *_all_beside(client, name))]
    if client.capabilities()["list_queues"]:
        return [stats for stats in client.stats("") if stats["dead"] or not stats["queue"].startswith(NOTICES)]
    # The broker cannot list its queues: show those that tasks have by default, and those that workers take from.
    read = (PART.sub("", queue) for worker in workers(client) for queue in worker["queues"])
    found: list[dict[str, Any]] = []
    for name in dict.fromkeys(["default", "native", *read]):
        if there := _maybe(client, name, _SOON):
            found += [*there, *_all_beside(client, name)]
    return found


def _maybe(client: Client, name: str, again: float = _AGAIN) -> list[dict[str, Any]]:
    """Return the statistics of a queue, or an empty list if it does not exist.

    RabbitMQ logs an error for each request for a missing queue, so the request is repeated only after `again` seconds.
    """
    asked = (client.where(), name)
    now = time.monotonic()
    if now - _missing.get(asked, -again) < again:
        return []
    try:
        return client.stats(name)
    except NotFound:
        if not client.capabilities()["list_queues"]:
            _missing[asked] = now
        return []


def has_some(client: Client, queue: dict[str, Any], count: str) -> bool:
    """Tell by a queue's statistics whether it may have jobs in a state."""
    if count == "dead" and queue["queue"].endswith((".priority.high", ".priority.low")):
        return False  # they are in the main queue
    if queue[count] != 0:
        return True
    # RabbitMQ's count may briefly be zero. Checking takes a few tenths of a second: too long for 16 ordered queues.
    return not client.capabilities()["list_queues"] and not PART.search(queue["queue"])


def with_pauses(client: Client, queues: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Add to the statistics of queues whether each is paused, and until when, in milliseconds since 1970."""
    paused = paused_queues(client)
    found = [(stats, paused.get(PART.sub("", stats["queue"]))) for stats in queues]
    return [{**stats, "paused": pause is not None, "paused_until": pause and pause.until} for stats, pause in found]


def stats_of(client: Client, name: str) -> list[dict[str, Any]]:
    """Return the statistics of one queue. They are empty if it has only jobs of other priorities yet.

    Raises:
        NotFound: If there is no such queue. The text names those that are there.
    """
    try:
        return client.stats(name)
    except NotFound:
        if prioritized(client, name):
            return []
        there = list(dict.fromkeys(PART.sub("", stats["queue"]) for stats in known_queues(client)))
    near = get_close_matches(name, there, 1)
    if near:
        remedy = f"did you mean {near[0]}?"
    elif there:
        more = f" and {len(there) - _NAMED:,} more (leveret queues)" if len(there) > _NAMED else ""
        remedy = f"there {'are' if len(there) > 1 else 'is'} {', '.join(there[:_NAMED])}{more}"
    else:
        remedy = "send a job to create it"
    raise NotFound(f'there is no queue "{name}" at {client.where()}; {remedy}')


def shards(client: Client, name: str) -> list[str]:
    """Return the queues that a queue is spread over, itself first. Raises NotFound if there is no such queue."""
    stats_of(client, name)
    others = (_core.shard_queue(name, shard) for shard in count(1))
    return [name, *takewhile(lambda other: _maybe(client, other), others)]


def prioritized(client: Client, name: str) -> list[str]:
    """Return the queues in which the urgent and the unimportant jobs of a queue wait, if there are any.

    Their dead jobs are in the main queue.
    """
    return [stats["queue"] for priority in ("high", "low") for stats in _maybe(client, f"{name}.priority.{priority}")]


def _all_beside(client: Client, name: str) -> list[dict[str, Any]]:
    """Return the statistics of all other queues that belong to a queue."""
    # Their dead jobs are in the main queue.
    urgent = [{**stats, "dead": 0} for one in prioritized(client, name) for stats in client.stats(one)]
    return [*urgent, *beside(client, name)]


def family(client: Client, name: str) -> list[str]:
    """Return a queue and all that belong to it: its shards and its ordered queues.

    Dead jobs of its suspects queue are its own. Raises NotFound if there is no such queue.
    """
    name = name.removesuffix(".suspects")
    stats_of(client, name)
    return [name, *(stats["queue"] for stats in beside(client, name))]


def beside(client: Client, name: str) -> list[dict[str, Any]]:
    """Return the statistics of the other queues that belong to a queue: its shards and its ordered queues.

    Shards are numbered without gaps. A worker creates either all ordered queues or none.
    """
    found = [stats for one in shards(client, name)[1:] for stats in client.stats(one)]
    for shard in range(_core.ordered_shards):
        there = _maybe(client, f"{name}.ordered.{shard}")
        if not there:
            break
        found += there
    return found


def workers(client: Client, *, full: bool = False) -> list[dict[str, Any]]:
    """Return the workers that reported lately, by name, each with the seconds since its report.

    Args:
        client: The connection.
        full: Also return those that have stopped, for as long as their last report is kept, and what all have measured.
    """
    from msgspec import json

    found: list[dict[str, Any]] = []
    now = time.time()
    for _, reported, text in client.known("worker", ""):
        worker = json.decode(text)
        if not full:
            worker.pop("measures", None)
            if worker["state"] == "stopped":
                continue
        found.append({**worker, "reported_s": max(0.0, round(now - reported / 1000, 3))})
    return sorted(found, key=lambda worker: str(worker["name"]))
