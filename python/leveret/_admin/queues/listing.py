"""The queues of a broker, and how much is in each."""

from __future__ import annotations

import time
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import partial
from itertools import chain, count, takewhile
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._admin.actions.pauses import paused_queues
from leveret._admin.at_once import at_once
from leveret._admin.jobs.stored import browse, sent
from leveret._admin.queues.notes import notes_of
from leveret._admin.queues.stats import QueueStats as QueueStats  # noqa: PLC0414 - others import it from here
from leveret._admin.queues.stats import with_held_jobs
from leveret._admin.queues.workers import workers
from leveret._base.errors import NotFound
from leveret._base.queue_names import (
    STRICT,
    is_notice,
    is_side_queue,
    large_queue,
    main_queue,
    ordered_queue,
    permit_queue,
    priority_queue,
    suspects_queue,
    without_suspects,
)

if TYPE_CHECKING:
    from collections.abc import Container, Iterable, Mapping

    from leveret._core import Client
    from leveret._structs import QueueCounts

_NAMED = 10
"""Queues named in an error."""

AT_ONCE = 4
"""Queues that RabbitMQ counts at the same time. Each takes a channel while the one before may still be closing."""

_HELD = 100
"""Messages of workers that are read to tell how long their jobs have waited."""

_SOON, _AGAIN = 5.0, 60.0
"""Seconds after which a broker that cannot list its queues is asked again for a missing queue, and a missing part."""
_UNLESS_NOTED = 600.0
"""The same where programs note their queues. Only older versions and other programs create one without a note."""
_missing: dict[tuple[str, str], tuple[float, int]] = {}
"""By broker and queue: when the queue was last found missing, and the revision of its note at that time."""


@dataclass(frozen=True)
class Queue(QueueStats):
    """A queue with its pause."""

    paused: bool = False
    paused_until: int | None = None
    """Milliseconds since 1970."""
    dead_at_least: bool = False
    """Whether `dead` counts messages, of which some may have many jobs."""

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret queues --json` prints it."""
        values = dict(vars(self))
        return {"queue": values.pop("name"), **values}


def stats_of(client: Client, name: str) -> list[QueueStats]:
    """Return the statistics of one queue, or of all for an empty name. Raises NotFound."""
    return _read(client.stats(name))


def _read(found: list[QueueCounts]) -> list[QueueStats]:
    return [
        QueueStats(
            each["queue"],
            ready=each["ready"],
            ready_jobs=each["ready_jobs"],
            delayed=each["delayed"],
            delayed_jobs=each["delayed_jobs"],
            parked=each["parked"],
            running=each["running"],
            running_jobs=each["held_jobs"],
            dead=each["dead"],
            consumers=each["consumers"],
            approximate=each["approximate"],
        )
        for each in found
    ]


def queues_to_search(client: Client) -> list[QueueStats]:
    """Return the queues of `known_queues`, for a caller that needs no counts: they tell only where nothing is."""
    if not client.abilities().lists_queues:
        return known_queues(client)
    return [stats for stats in _read(client.stats("", counts=False)) if stats.dead != 0 or not is_notice(stats.name)]


def list_queues(client: Client, named: Iterable[str] = (), *, likely: Iterable[str] = ()) -> list[Queue]:
    """Return what `known_queues` finds, with the pauses and with what workers report of their jobs."""
    return with_pauses(client, with_held_jobs(known_queues(client, named, likely=likely), workers(client)))


def known_queues(client: Client, named: Iterable[str] = (), *, likely: Iterable[str] = ()) -> list[QueueStats]:
    """Return the statistics of the named queues and their parts, or of all queues.

    A broker that cannot list its queues is also asked for the `likely` ones, even if they were missing a moment ago.

    Raises:
        NotFound: For a named queue that is not there.
    """
    names = dict.fromkeys(named)
    if names:
        return [stats for name in names for stats in (*check_exists(client, name), *_all_beside(client, name))]
    if client.abilities().lists_queues:
        return [stats for stats in stats_of(client, "") if stats.dead or not is_notice(stats.name)]
    # Show the queues that tasks have by default, and those that workers take from.
    read = dict.fromkeys(queue for worker in workers(client) for queue in worker.main_queues)
    asked = dict.fromkeys(["default", "native", *read], _SOON) | dict.fromkeys(likely, 0.0)
    notes = notes_of(client)
    # Also those that still have jobs although their workers have stopped, or have other tasks by now.
    earlier = {name: _AGAIN for name in notes.declared() if name not in asked and not is_notice(name)}
    there = {stats.name: [stats] for stats in maybe_each(client, asked | earlier, read)}
    strict = {main_queue(part) for part in notes.existing() if STRICT in part}  # their senders create no main queue
    found: list[QueueStats] = []
    for name in asked | earlier:
        if name in there or (name in asked and name in strict):
            parts = [*there.get(name, []), *_all_beside(client, name)]
            found += parts if name in asked or not all(stats.is_empty for stats in parts) else []
    return found


def maybe(client: Client, name: str, again: float = _AGAIN, *, is_read: bool = False) -> list[QueueStats]:
    """Return the statistics of a queue, or an empty list if it does not exist. See `maybe_each`."""
    return maybe_each(client, {name: again}, [name] if is_read else [])


def maybe_each(client: Client, queues: Mapping[str, float], read: Container[str] = ()) -> list[QueueStats]:
    """Return the statistics of those queues that exist.

    RabbitMQ logs an error for each request for a missing queue, so there is none if the notes rule the queue out.

    Args:
        client: The connection.
        queues: By queue, the seconds after which to ask for it again if it is missing.
        read: Those that workers say they read, which counts for more than the notes.
    """
    if client.abilities().lists_queues:
        return [stats for name in queues for stats in _if_there(client, name)]
    notes, where, now = notes_of(client), client.where(), time.monotonic()
    revisions = {name: notes.revision_of(name) for name in queues}

    def is_due(name: str) -> bool:
        again = queues[name]
        if notes and name not in read:
            if notes.rule_out(name):
                return False
            again = again and _UNLESS_NOTED
        missed, noted = _missing.get((where, name), (now, -1))
        return noted != revisions[name] or now - missed >= again

    found: list[QueueStats] = []
    for name, answer in at_once(partial(_if_there, client), filter(is_due, queues), AT_ONCE):
        if isinstance(answer, Exception):
            raise answer
        if not answer:
            _missing[where, name] = now, revisions[name]
        found += answer
    return found


def _if_there(client: Client, name: str) -> list[QueueStats]:
    try:
        return stats_of(client, name)
    except NotFound:
        return []


def has_some(client: Client, stats: QueueStats, state: str) -> bool:
    """Tell by a queue's statistics whether it may have jobs in a state."""
    if state == "dead" and is_side_queue(stats.name):
        return False
    if state == "parked":
        return stats.parked != 0
    if stats.count(state) != 0:
        return True
    # Checking a count of 0 takes a few tenths of a second on RabbitMQ: too long for 16 ordered queues.
    return not client.abilities().has_true_counts and not stats.is_part


def with_pauses(client: Client, queues: Iterable[QueueStats]) -> list[Queue]:
    """Add to the statistics of queues whether each is paused, and whether its dead jobs are counted exactly."""
    paused = paused_queues(client)
    found = [(stats, paused.get(main_queue(stats.name))) for stats in queues]
    notes = None if client.abilities().has_true_counts else notes_of(client)
    return [
        Queue(
            **vars(stats),
            paused=bool(pause),
            paused_until=pause.until if pause else None,
            dead_at_least=bool(stats.dead) and notes is not None and not notes.counts_dead_jobs(stats.name),
        )
        for stats, pause in found
    ]


def oldest_wait(client: Client, stats: QueueStats) -> float | None:
    """Return the seconds for which a queue's first job has been due; None if none is queued, or that is unknown."""
    if not stats.waiting or not client.abilities().shows_waiting_jobs:
        return None
    # If workers have all queued jobs, the newest message counts: the jobs of an older one may all be running.
    first = browse(client, stats.name, "queued", 1) if stats.ready else browse(client, stats.name, "running", _HELD)
    due = max((max(at, each.due) for each in first if (at := sent(each.id)) is not None), default=None)
    return None if due is None else max(0.0, time.time() - due / 1000)


def check_name(name: str) -> None:
    """Raise ValueError unless the name is valid for a queue or its suspects queue."""
    _core.check_queue_name(without_suspects(name))


def declare(client: Client, name: str) -> None:
    """Create a queue and its suspects queue, unless they exist."""
    client.declare(name)
    client.declare(suspects_queue(name))


def check_exists(client: Client, name: str) -> list[QueueStats]:
    """Return the statistics of a queue that a person has named. They are empty if only its parts exist yet.

    Raises:
        NotFound: If there is no such queue. The text names those that are there.
    """
    try:
        return stats_of(client, name)
    except NotFound:
        if side_queues(client, name) or _ordered(client, name):
            return []
        there = list(dict.fromkeys(main_queue(stats.name) for stats in known_queues(client)))
    near = get_close_matches(name, there, 1)
    if near:
        remedy = f"did you mean {near[0]}?"
    elif there:
        more = f" and {len(there) - _NAMED:,} more (leveret queues)" if len(there) > _NAMED else ""
        remedy = f"there {'are' if len(there) > 1 else 'is'} {', '.join(there[:_NAMED])}{more}"
    else:
        remedy = "send a job to create it"
    raise NotFound(f'there is no queue "{name}" at {client.where()}; {remedy}')


def side_queues(client: Client, name: str) -> list[str]:
    """Return the queues in which the limited, urgent, unimportant and large jobs of a queue wait, if there are any."""
    return [stats.name for stats in _side(client, name)]


def _side(client: Client, name: str) -> list[QueueStats]:
    at_gates = [permit_queue(name), permit_queue(priority_queue(name, "high")), name + STRICT]
    names = at_gates if client.abilities().keeps_gates else []
    names += [priority_queue(name, priority) for priority in ("high", "low")]
    names += [large_queue(each) for each in (name, *names)]
    found = maybe_each(client, dict.fromkeys(names, _AGAIN))
    suspects = maybe(client, suspects_queue(name + STRICT)) if any(STRICT in stats.name for stats in found) else []
    return [*found, *suspects]


def _all_beside(client: Client, name: str) -> list[QueueStats]:
    """Return the statistics of all other queues that belong to a queue."""
    # Their dead jobs are in the main queue.
    return [*(replace(stats, dead=0) for stats in _side(client, name)), *beside(client, name)]


def family(client: Client, name: str) -> list[str]:
    """Return the queues that have a queue's dead jobs: itself, its shards and its ordered queues.

    Raises NotFound if there is no such queue.
    """
    name = without_suspects(name)
    check_exists(client, name)
    return [name, *(stats.name for stats in beside(client, name))]


def beside(client: Client, name: str) -> list[QueueStats]:
    """Return the statistics of a queue's other shards, which are numbered without gaps, and of its ordered queues."""
    shards = takewhile(bool, (maybe(client, _core.shard_queue(name, shard)) for shard in count(1)))
    return [*chain.from_iterable(shards), *_ordered(client, name)]


def _ordered(client: Client, name: str) -> list[QueueStats]:
    """Return the statistics of a queue's ordered queues. A worker creates them all, a sender only those it needs."""
    names = [ordered_queue(name, shard) for shard in range(_core.ordered_shards)]
    if client.abilities().lists_queues:
        there = {each["queue"] for each in client.stats("", counts=False)}
        names = [one for one in names if one in there]
    elif not (any(map(notes_of(client).revision_of, names)) or maybe(client, names[0])):
        return []
    return maybe_each(client, dict.fromkeys(names, _AGAIN))
