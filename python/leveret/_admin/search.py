"""Finds waiting, running and dead jobs at a broker by a filter.

A search among many jobs ends soon and says what it left out. The command line and the dashboard share it.
"""

from __future__ import annotations

import heapq
import json
import re
import time
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from leveret._admin.brokers import abilities
from leveret._admin.jobs import NEWEST, STATES, DeadJob, messages, page_for_all, records, sent
from leveret._admin.queues import has_some, known_queues
from leveret._admin.read_ahead import ahead

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._admin.jobs import Job, Message
    from leveret._admin.queues import QueueStats
    from leveret._core import Client

__all__ = ["Filter", "LeftOut", "Page", "Search", "dead_records", "find_jobs", "list_jobs"]

T = TypeVar("T")

_PAGE = 100
_MANY = 1000
"""Messages of a page that is only searched."""
_AT_LEAST = 20_000
"""The fewest jobs to examine before giving up, so that a small broker is searched fully even on a busy machine."""
_FRAME = re.compile(r'^(  File ".*)(?:\n    .*)+', re.MULTILINE)
"""A frame of a Python traceback, and the source lines below it."""


class Filter(NamedTuple):
    """Selects the jobs that match all given fields."""

    queues: Sequence[str] = ()
    states: Sequence[str] = ()
    """Keys of `STATES`."""
    tasks: Sequence[str] = ()
    reasons: Sequence[str] = ()
    """Why they are dead."""
    error: str = ""
    """A part of their last error, in upper or lower case. The source lines of a traceback do not count."""
    ids: Sequence[str] = ()
    newer: int | None = None
    """Milliseconds since 1970. Dead jobs count from when they died, others from when they were sent."""
    older: int | None = None
    """Like `newer`, but later jobs do not match."""

    @property
    def all(self) -> bool:
        """Whether every job in the selected queues and states matches."""
        return not (self.tasks or self.reasons or self.error or self.ids or self.newer or self.older is not None)

    @property
    def spelled(self) -> frozenset[str]:
        """The ids, and how the broker writes those that applications chose: order-17/1."""
        return frozenset(self.ids) | {f"{each}/1" for each in self.ids if "/" not in each}

    def fits(self, job: Job | DeadJob) -> bool:
        """Tell whether a job matches. A job with an unknown time is neither newer nor older than any time."""
        if (self.tasks and job.task not in self.tasks) or (self.ids and job.id not in self.spelled):
            return False
        if self.reasons and job.reason not in self.reasons:
            return False
        if self.error and self.error.lower() not in _last_error(job).lower():
            return False
        if self.newer is None and self.older is None:
            return True
        at = job.time
        return at is not None and (self.newer or 0) <= at and (self.older is None or at <= self.older)

    def match_record(self, text: str) -> DeadJob | None:
        """Return the job of a dead record if it matches."""
        return job if self._may_fit_record(text) and self.fits(job := DeadJob.read(text)) else None

    def _may_fit_record(self, text: str) -> bool:
        """Tell from its text alone whether a dead record may match. Parsing it costs much more."""
        return all(
            any(_member(name, value) in text for value in values)
            for name, values in (("id", self.spelled), ("task", self.tasks), ("reason", self.reasons))
            if values
        ) and (_member("", self.error)[4:-1].lower() in text.lower() if self.error else True)

    def may_fit_message(self, message: Message) -> bool:
        """Tell whether a message may contain a matching job. Its sender may have escaped any character."""
        data = message.data
        if self.reasons or (self.error and b'"errors"' not in data):
            return False
        at = sent(message.id)
        if self.newer is not None and at is not None and at < self.newer:
            return False  # its jobs are as old, or older
        return not self.tasks or b"\\" in data or any(task.encode() in data for task in self.tasks)


class Page(NamedTuple):
    """What a search has found."""

    jobs: list[Job]
    next: str | None
    """Pass it as `after` to go on. None: that was all."""
    searched: str
    """What was searched, and what the broker cannot show."""


class LeftOut(NamedTuple):
    """The jobs of a queue in a state that were not all searched."""

    queue: str
    state: str
    reason: str
    """`limit` or `time`. The counts are known only for `time`."""
    looked_at: int | None = None
    of: int | None = None

    @property
    def searched(self) -> str:
        """How far the search got, for people: 20,000 of 50,000 dead jobs."""
        of = "" if self.of is None else f" of {self.of:,}"
        return f"{self.looked_at:,}{of} {'dead jobs' if self.state == 'dead' else f'{self.state} messages'}"


class Search:
    """Ends a search that finds nothing for a while, and notes what was left out."""

    def __init__(self, patience: float) -> None:
        """Start the search."""
        self.left_out: list[LeftOut] = []
        self.place: _Place | None = None
        """Where a later search can go on."""
        self.patience = patience
        self._found = time.monotonic()
        self._looked_at = 0

    @property
    def over(self) -> bool:
        """Whether nothing was found for too long."""
        return self._looked_at >= _AT_LEAST and time.monotonic() - self._found > self.patience

    def through(self, queue: str, state: str, of: int | None, items: Iterator[T]) -> Iterator[T]:
        """Yield the items until the search is over.

        Args:
            queue: The queue that is searched.
            state: The state of its jobs.
            of: How many items there are.
            items: Messages, or dead jobs.
        """
        for looked_at, item in enumerate(items):
            if self.over:
                self.left_out.append(LeftOut(queue, state, "time", looked_at, of))
                return
            self.count(1)
            yield item

    def count(self, jobs: int) -> None:
        """Note that jobs were looked at."""
        self._looked_at += jobs

    def found(self) -> None:
        """Note that something was found, so that the search continues."""
        self._found = time.monotonic()
        self._looked_at = 0

    def full(self, queue: str, state: str) -> None:
        """Note that a queue has more jobs than were asked for."""
        self.left_out.append(LeftOut(queue, state, "limit"))


class _Place(NamedTuple):
    """Where a search goes on."""

    state: str
    queue: str
    cursor: str = ""
    message: str = ""
    """The message after the cursor whose first `line` lines were already returned, if it still exists."""
    line: int = 0


def list_jobs(client: Client, meant: Filter, limit: int, search: Search) -> list[Job]:
    """Return the matching jobs queue by queue, at most `limit` of each.

    Raises:
        NotFound: For a named queue that is not there.
        Unsupported: For a named state that the broker cannot show.
    """
    states = [state for state in STATES if state in (meant.states or _shown_states(client))]
    queues = known_queues(client, meant.queues)
    reader = ahead(client, queues)
    found: list[Job] = []
    for stats in queues:
        room = limit
        for state in states:
            for job in _search(reader, state, [stats], meant, search, limit):
                if room == 0:
                    search.full(stats.name, state)
                    break
                room -= 1
                found.append(job)
                search.found()
            if room == 0 and search.left_out and search.left_out[-1].queue == stats.name:
                break
    return found


def _shown_states(client: Client) -> list[str]:
    can = abilities(client)
    shown = {"dead": True, "parked": can.keeps_gates}
    return [state for state in STATES if shown.get(state, can.shows_waiting_jobs)]


def find_jobs(client: Client, meant: Filter, limit: int = 100, after: str = "", patience: float = 1.0) -> Page:
    """Return the matching jobs: waiting and running ones in the order they run, then dead ones, newest first.

    Args:
        client: The connection.
        meant: Which jobs.
        limit: How many, at most.
        after: `next` of an earlier page.
        patience: The search ends when it has found nothing for so many seconds.

    Raises:
        NotFound: For a named queue that is not there.
        ValueError: If `after` is not what an earlier page gave.
    """
    states = [state for state in _shown_states(client) if state in (meant.states or STATES)]
    search = Search(patience)
    search.place = _read_place(after) if after else None
    jobs: list[Job] = []
    place = search.place
    stats = known_queues(client, meant.queues)
    reader = ahead(client, stats)
    for state, queues in _sources(client, stats, states, place):
        for job in _search(reader, state, queues, meant, search, limit):
            if len(jobs) == limit:
                return _page(client, jobs, place, meant, search)
            jobs.append(job)
            search.found()
            place = search.place
        if search.left_out:
            return _page(client, jobs, search.place, meant, search)
    return _page(client, jobs, None, meant, search)


def _read_place(text: str) -> _Place:
    try:
        state, queue, cursor, message, line = json.loads(text)
        place = _Place(str(state), str(queue), str(cursor), str(message), int(line))
    except (ValueError, TypeError) as error:
        raise ValueError(f'cannot go on after "{text}": pass what an earlier page gave as `next`') from error
    if place.state not in STATES:
        raise ValueError(f'cannot go on after "{text}": there are no jobs that are "{place.state}"')
    return place


def _sources(
    client: Client, stats: list[QueueStats], states: Sequence[str], at: _Place | None
) -> Iterator[tuple[str, list[QueueStats]]]:
    """Yield each state with its queues in search order, starting with those of `at`."""
    joined = abilities(client).numbers_dead_jobs
    found = [
        (state, queues)
        for state in states
        for queues in ([stats] if joined and state == "dead" else [[one] for one in stats])
    ]
    names = [(state, "" if joined and state == "dead" else queues[0].name) for state, queues in found]
    first = names.index((at.state, at.queue)) if at is not None and (at.state, at.queue) in names else 0
    yield from found[first:]


def _search(  # noqa: PLR0913, PLR0917 - two callers
    client: Client, state: str, queues: list[QueueStats], meant: Filter, search: Search, limit: int
) -> Iterator[Job]:
    """Yield the matching jobs of queues in one state, from `search.place` until the search is over.

    Args:
        client: The connection.
        state: One of `STATES`.
        queues: Their statistics. Several only for dead jobs, if the broker numbers them.
        meant: Which jobs; its queues and states are not looked at.
        search: Decides when to stop, and records what was left out.
        limit: The most jobs that the caller wants.
    """
    queues = [stats for stats in queues if has_some(client, stats, state)]
    if not queues:
        return
    can = abilities(client)
    name = queues[0].name if len(queues) == 1 else ""
    of = sum(stats.count(state) or 0 for stats in queues) if can.has_true_counts else None
    here = _Place(state, "" if can.numbers_dead_jobs and state == "dead" else name)
    if search.place is None or search.place[:2] != here[:2]:
        search.place = here
    cursor = search.place.cursor
    if state != "dead":
        page = _PAGE if meant.all else _MANY
        found = search.through(name, state, of, messages(client, name, state, cursor, page))
        yield from _meant_in(found, meant, search, search.place)
        return
    first = cursor or (NEWEST if can.numbers_dead_jobs else "")
    streams = [dead_records(client, stats.name, first, meant, limit) for stats in queues]
    texts = search.through(name, state, of, heapq.merge(*streams, key=_number)) if can.numbers_dead_jobs else streams[0]
    for cursor, text in texts:
        search.place = here._replace(cursor=cursor)
        if dead := meant.match_record(text):
            yield dead.job()


def dead_records(client: Client, queue: str, cursor: str, meant: Filter, limit: int) -> Iterator[tuple[str, str]]:
    """Yield the dead records among which to look for `limit` jobs, and for one that shows that there are more."""
    page = page_for_all(client)
    return records(client, queue, cursor, min(limit + 1, page) if meant.all else page)


def _number(record: tuple[str, str]) -> int:
    return int(record[0])


def _meant_in(found: Iterator[Message], meant: Filter, search: Search, at: _Place) -> Iterator[Job]:
    """Yield the matching jobs of the messages after a place."""
    for message in found:
        search.count(message.jobs - 1)
        done = at.line if message.id == at.message else 0
        if meant.may_fit_message(message):
            for number, job in message.read(at.queue, at.state):
                search.place = at._replace(message=message.id, line=number)
                if number > done and meant.fits(job):
                    yield job
        at = _Place(at.state, at.queue, message.cursor)
        search.place = at


def _page(client: Client, jobs: list[Job], place: _Place | None, meant: Filter, search: Search) -> Page:
    can = abilities(client)
    said: list[str] = []
    if not can.shows_waiting_jobs:
        said.append(f"RabbitMQ can show only {' and '.join(_shown_states(client))} jobs.")
    if not can.lists_queues and not meant.queues:
        said.append("Searched default, native and the queues that workers read.")
    for left in search.left_out:
        where = f" in {left.queue}" if left.queue else ""
        said.append(f"Looked at {left.searched}{where}, and stopped there to answer soon.")
    if not said:
        said.append("Searched everything." if place is None else "There are more.")
    return Page(jobs, None if place is None else json.dumps(place), " ".join(said))


def _member(name: str, value: str) -> str:
    """Return a member of a JSON object as Leveret writes it. A text without it does not have the member.

    Return "", which every text contains, for a value that may be written in several ways.
    """
    return f'"{name}":{json.dumps(value, ensure_ascii=False)}' if value.isprintable() else ""


def _last_error(job: Job | DeadJob) -> str:
    return _FRAME.sub(r"\1", job.error or next((attempt.error for attempt in reversed(job.attempts)), ""))
