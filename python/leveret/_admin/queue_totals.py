"""The queues of a broker as users know them: with their shards, priorities and ordered parts in one row."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from leveret._admin.queues import PART, beside, known_queues, prioritized, with_pauses
from leveret._admin.search import sent
from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

__all__ = ["Queues"]

_COUNTS = ("ready", "ready_jobs", "delayed", "running", "dead")
_DEAD_ELSEWHERE = (".priority.high", ".priority.low", ".suspects")
"""The suffixes of the parts whose dead jobs are stored with the main queue."""
_SOON, _AGAIN = 2.0, 60.0
"""Seconds after which RabbitMQ is asked again for a queue that was not there: first soon, since a new user sends the
first job in these minutes, then ever later, since RabbitMQ logs each such question."""


class Queues:
    """Reads the queues again and again. One thread at a time may use it."""

    def __init__(self) -> None:
        """Start without any known queue."""
        self._asked: dict[str, tuple[float, float]] = {}
        """When to ask a broker that cannot list its queues for a queue and its parts, and how long to wait then."""
        self._parts: dict[str, list[str]] = {}

    def rows(self, client: Client, names: Iterable[str]) -> list[dict[str, Any]]:
        """Return a row for each queue, by name.

        Args:
            client: The connection.
            names: The queues to look for where the broker cannot list its own.
        """
        lists = client.capabilities()["list_queues"]
        found = known_queues(client) if lists else self._named(client, names)
        rows: dict[str, dict[str, Any]] = {}
        for stats in with_pauses(client, found):
            name = PART.sub("", stats["queue"])
            row = rows.setdefault(
                name,
                {
                    "queue": name,
                    **dict.fromkeys((*_COUNTS, "consumers", "oldest_s", "in_per_s", "out_per_s")),
                    "paused": stats["paused"],
                    "paused_until": stats["paused_until"],
                },
            )
            for count in _COUNTS:
                if stats[count] is not None and not (count == "dead" and stats["queue"].endswith(_DEAD_ELSEWHERE)):
                    row[count] = (row[count] or 0) + stats[count]
            for most, value in (("consumers", stats["consumers"]), ("oldest_s", _oldest(client, stats))):
                if value is not None:
                    row[most] = max(row[most] or 0, value)
        return [rows[name] for name in sorted(rows)]

    def _named(self, client: Client, names: Iterable[str]) -> list[dict[str, Any]]:
        now = time.monotonic()
        for name in names:
            when, wait = self._asked.get(name, (now, _SOON))
            if now >= when:
                self._parts[name] = _parts(client, name)
                wait = _AGAIN if self._parts[name] else wait
                self._asked[name] = now + wait, min(2 * wait, _AGAIN)
        found: list[dict[str, Any]] = []
        for part in [part for parts in self._parts.values() for part in parts]:
            with suppress(NotFound):
                found += client.stats(part)
        return found


def _parts(client: Client, name: str) -> list[str]:
    """Return the broker's queues that belong to one of a user's; none if it is not there."""
    found = prioritized(client, name)
    with suppress(NotFound):
        client.stats(name)
        found += [name, *(stats["queue"] for stats in beside(client, name))]
    return found


def _oldest(client: Client, stats: dict[str, Any]) -> float | None:
    """Return how long the oldest message has waited since it was due; None if the broker cannot tell."""
    if not stats["ready"] or not client.capabilities()["browse_live"]:
        return None
    messages, _ = client.browse(stats["queue"], "ready", "", "", 1)
    at = sent(messages[0]["id"]) if messages else None
    return None if at is None else round(max(0.0, time.time() - max(at, messages[0]["due"]) / 1000), 1)
