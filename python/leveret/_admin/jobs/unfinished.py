"""Finds each unfinished job that matches a filter once, also while workers move the jobs.

A list reads state after state, so it misses a job that moves to a state which it has read already. A snapshot of the
broker cannot miss a job, but has only some 10,000 messages: the running ones, the next due ones and the newest. These
are where moving jobs are. So both are read.
"""

from __future__ import annotations

import time
from itertools import chain, islice
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._admin.jobs.lookup import has_place
from leveret._admin.jobs.stored import Job, Message, messages, read_messages
from leveret._admin.jobs.versions import of_version
from leveret._admin.queues.listing import has_some, known_queues
from leveret._base.job_ids import is_made
from leveret._base.queue_names import is_notice, main_queue
from leveret._jobs.states import UNFINISHED

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from leveret._admin.jobs.search import Filter
    from leveret._base.long_action import LongAction
    from leveret._core import Client

_PAGE = 1000
"""Messages that are read, and jobs that are looked up, in one step."""
_JOINS = "x-leveret-joins"
"""See `kHeaderJoins` in `src/transports/stored_jobs.hpp`."""
_STORED_AS = {"queued": ("scheduled", "queued", "running")}
"""A job is also queued when its delay is over, and while it waits in a worker."""


class Unfinished(NamedTuple):
    """A job that matched."""

    id: str
    since: int
    """Tells apart the jobs that have had a chosen id. 0 for other ids."""
    message: str
    """The one in which it was seen."""
    state: str
    is_decided: bool
    """False if it only may match: see `Filter.means`."""
    reply: str = ""
    """Its message's reply address."""
    waits_for: str = ""
    place: int = 0
    """Among the jobs that wait for their turn in strict order, a later one has a higher number. 0 for others."""


def unfinished_jobs(client: Client, meant: Filter, until: int, action: LongAction | None = None) -> list[Unfinished]:
    """Return the matching jobs that were sent until a time. On RabbitMQ only those in its SQL store."""
    states = [state for state in UNFINISHED if state in (meant.states or UNFINISHED)]
    found: dict[tuple[str, int], Unfinished] = {}
    read: dict[int, tuple[str, str]] = {}
    places: dict[str, int] = {}

    def add(seen: Iterable[tuple[str, Message]]) -> None:
        jobs = (job for job in _fitting(seen, meant, states, read) if (job.time or 0) <= until)
        while page := list(islice(jobs, _PAGE)):
            found.update(((each.id, each.since), each) for each in _confirmed(client, page, meant, states))
            if action is not None:
                action.progress.jobs = len(found)

    if not states or not client.abilities().keeps_gates:
        return []
    snapshot, is_part = _snapshot(client, meant)
    add(chain(snapshot, _listed(client, meant, states, places)))
    # Jobs keep arriving in a chosen state, so a search for one state would never be complete.
    while is_part and len(states) == len(UNFINISHED):
        before = len(found)
        snapshot, is_part = _snapshot(client, meant)
        add(chain(snapshot, _listed(client, meant, states, places)))
        is_part = is_part and len(found) > before
    replies = dict(read.values())
    return [
        each._replace(reply=replies.get(each.message, ""), place=places.get(each.message, 0)) for each in found.values()
    ]


def _snapshot(client: Client, meant: Filter) -> tuple[list[tuple[str, Message]], bool]:
    """Return messages of the filter's queues with their states, and whether the broker has more."""

    def is_meant(queue: str) -> bool:
        return queue in meant.queues or main_queue(queue) in meant.queues if meant.queues else not is_notice(queue)

    seen, is_part = client.snapshot()
    found = zip(seen, read_messages(client, [each for _, each in seen]), strict=True)
    return [(state, message) for (state, _), message in found if is_meant(message.queue)], is_part


def _listed(client: Client, meant: Filter, states: list[str], places: dict[str, int]) -> Iterator[tuple[str, Message]]:
    """Yield the messages that may have jobs in some states, in the order in which jobs move. Add to `places`."""
    for state in dict.fromkeys(stored for each in states for stored in _STORED_AS.get(each, (each,))):
        for stats in known_queues(client, meant.queues, likely=meant.likely_queues):
            if has_some(client, stats, state):
                for message in messages(client, stats.name, state, page=_PAGE, in_store=True):
                    if _core.kind_of_gate(message.gate) is _core.GateKind.TURN or _JOINS in message.headers:
                        places[message.id] = int(message.cursor.rpartition("/")[2])
                    yield "queued" if state == "scheduled" and message.due <= time.time() * 1000 else state, message


def _fitting(
    seen: Iterable[tuple[str, Message]], meant: Filter, states: list[str], read: dict[int, tuple[str, str]]
) -> Iterator[Job]:
    """Yield the matching jobs of the messages that are not among those `read`. Add their ids and reply addresses."""
    for state, message in seen:
        mark = hash((message.id, message.data))
        if (state in states or (state == "running" and "queued" in states)) and mark not in read:
            read[mark] = message.id, message.reply
            if meant.may_fit_message(message):
                yield from (job for _, job in message.read(message.queue, state) if meant.fits(job))


def _confirmed(client: Client, jobs: list[Job], meant: Filter, states: list[str]) -> Iterator[Unfinished]:
    """Yield the jobs that have the version and have not finished. A message may still have finished jobs."""
    versioned = of_version(client, jobs, meant.version)
    ids = [job.id for job in jobs if job.id in versioned and has_place(job.id)]
    states_now = dict(zip(ids, client.job_states(ids, list({job.message for job in jobs})), strict=True))
    for job in jobs:
        now = states_now.get(job.id, "pending")
        # Only a look-up tells whether a worker has started a job that it holds.
        seen_as = "queued" if (job.state, now) == ("running", "queued") else job.state
        is_meant = job.id in versioned and meant.means(job)
        if is_meant is not False and seen_as in states and now in {*UNFINISHED, "pending"}:
            since = 0 if is_made(job.id) else job.since
            state = seen_as if now == "pending" else now
            yield Unfinished(job.id, since, job.message, state, bool(is_meant), waits_for=job.waits_for)
