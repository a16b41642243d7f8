"""The queues of a broker as users know them: with their shards, priorities and ordered parts in one row."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from leveret._admin.queues.listing import (
    Queue,
    QueueStats,
    beside,
    known_queues,
    maybe,
    maybe_each,
    oldest_wait,
    side_queues,
    with_pauses,
)
from leveret._admin.queues.notes import notes_of
from leveret._admin.queues.stats import with_held_jobs
from leveret._admin.queues.workers import WorkerReport, busy_readers
from leveret._base.queue_names import as_reported, is_side_queue, is_suspects, main_queue

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from leveret._core import Client

_SOON, _AGAIN = 2.0, 60.0
"""Seconds after which RabbitMQ is asked again for a queue that was not there: first soon, since a new user sends the
first job in these minutes, then ever later, since RabbitMQ logs each such question."""


@dataclass(frozen=True)
class QueueTotal(Queue):
    """A main queue whose counts include those of its parts."""

    oldest_s: float | None = None
    """Seconds for which its oldest queued job has been due; None if none is, or the broker cannot tell."""
    unread: tuple[str, ...] = ()
    """What `unread_queues` returns for its parts. Workers may read a queue without its ordered jobs, or only these."""


class Queues:
    """Reads the queues again and again. One thread at a time may use it."""

    def __init__(self) -> None:
        self._asked: dict[str, tuple[float, float, int]] = {}
        """When to ask a broker that cannot list its queues for a queue and its parts, and how long to wait then.

        It is asked sooner if the queue's note has another revision than the last number.
        """
        self._parts: dict[str, list[str]] = {}

    def rows(self, client: Client, names: Iterable[str], live: Sequence[WorkerReport] = ()) -> list[QueueTotal]:
        """Return a row for each queue, by name. It looks for `names` where the broker cannot list its queues."""
        found = known_queues(client) if client.abilities().lists_queues else self._named(client, names)
        parts: dict[str, list[Queue]] = {}
        for queue in with_pauses(client, with_held_jobs(found, live)):
            parts.setdefault(main_queue(queue.name), []).append(queue)
        return [_total(client, name, parts[name], live) for name in sorted(parts)]

    def _named(self, client: Client, names: Iterable[str]) -> list[QueueStats]:
        now, notes = time.monotonic(), notes_of(client)
        for name in set(map(main_queue, names)):
            when, wait, noted = self._asked.get(name, (now, _SOON, 0))
            revision = notes.revision_of(name)
            if now >= when or revision != noted:
                self._parts[name] = _parts(client, name)
                wait = _AGAIN if self._parts[name] else wait
                self._asked[name] = now + wait, min(2 * wait, _AGAIN), revision
        return maybe_each(client, {part: _SOON for parts in self._parts.values() for part in parts})


def _parts(client: Client, name: str) -> list[str]:
    """Return the broker's queues that belong to one of a user's; none if it is not there."""
    found = side_queues(client, name)
    if maybe(client, name, _SOON):
        found += [name, *(stats.name for stats in beside(client, name))]
    return found


def unread_queues(queues: Iterable[Queue], live: Iterable[WorkerReport]) -> list[str]:
    """Return where jobs wait that no worker reads, by the names under which workers report queues."""
    idle = {as_reported(each.name) for each in queues if each.waiting and each.consumers == 0 and not each.paused}
    # A busy worker may have stopped consuming for a moment.
    return sorted(idle and idle.difference(as_reported(name) for worker in live for name in worker.queues))


def _total(client: Client, name: str, parts: list[Queue], live: Sequence[WorkerReport]) -> QueueTotal:
    waits = (oldest_wait(client, part) for part in parts)
    with_dead = [part for part in parts if not is_side_queue(part.name) and not is_suspects(part.name)]
    return QueueTotal(
        name,
        ready=sum(part.ready for part in parts),
        ready_jobs=_sum(part.ready_jobs for part in parts),
        delayed=_sum(part.delayed for part in parts),
        delayed_jobs=_sum(part.delayed_jobs for part in parts),
        running_jobs=_sum(part.running_jobs for part in parts),
        prefetched_jobs=sum(part.prefetched_jobs for part in parts),
        parked=_sum(part.parked for part in parts),
        running=_sum(part.running for part in parts),
        dead=_sum(part.dead for part in with_dead),
        dead_at_least=any(part.dead_at_least for part in with_dead),
        consumers=max((part.consumers for part in parts if part.consumers is not None), default=None),
        approximate=any(part.approximate for part in parts),
        paused=parts[0].paused,
        paused_until=parts[0].paused_until,
        oldest_s=max((round(wait, 1) for wait in waits if wait is not None), default=None),
        unread=tuple(unread_queues(parts, live)),
    )


def _sum(counts: Iterable[int | None]) -> int | None:
    """Add the counts that are known; None if none is."""
    known = [count for count in counts if count is not None]
    return sum(known) if known else None


def with_busy_readers(client: Client, rows: list[QueueTotal], live: list[WorkerReport]) -> list[QueueTotal]:
    """Count a worker as a consumer also while it is too busy to be one, as SQLite and PostgreSQL do."""
    if client.abilities().shows_waiting_jobs:
        return rows
    return [
        replace(row, consumers=busy_readers(live, row.name)) if row.consumers == 0 and not row.paused else row
        for row in rows
    ]
