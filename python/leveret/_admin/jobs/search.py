"""Finds waiting, running, dead and finished jobs at a broker by a filter.

A search among many jobs ends soon and says what it left out. The command line and the dashboard share it.
"""

from __future__ import annotations

import heapq
import json
import math
import sys
import time
from itertools import dropwhile, islice, takewhile
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.jobs.calls import contains, part_of
from leveret._admin.jobs.finished import Record, jobs_of, record_pages
from leveret._admin.jobs.job_filter import Filter as Filter  # noqa: PLC0414 - others import it from here
from leveret._admin.jobs.lookup import has_place
from leveret._admin.jobs.read_ahead import ahead
from leveret._admin.jobs.stored import NEWEST, STATES, Job, Message, job_of, messages, page_for_all, records
from leveret._admin.jobs.versions import of_version
from leveret._admin.queues.listing import QueueStats, has_some, known_queues
from leveret._admin.wording import joined
from leveret._base.errors import Unsupported
from leveret._base.queue_names import main_queue
from leveret._jobs.states import FINAL

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._core import Client


_PAGE = 100
_MANY = 1000
"""Messages of a page that is only searched."""
_AT_LEAST = 20_000
"""The fewest jobs to examine before giving up, so that a small broker is searched fully even on a busy machine."""
_HELD = "held"
"""The state of a place among the queued jobs that workers have received."""
_DUE = "due"
"""The state of a place among the queued jobs that were delayed, and that no worker has moved to their queue yet."""
_STORED_AS = {_HELD: "running", _DUE: "scheduled"}
_RECORDS = "finished"
"""The state of a place among the records of finished jobs."""
_RECORDS_OF_PAGE = 5000
"""About so many jobs count as examined for a page of records."""
_NO_STORE = (
    "RabbitMQ keeps finished jobs only in a store: add ?results=sqlite:///path or ?results=postgresql://… to its URL"
)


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
        if self.state == _RECORDS:
            return "the newest finished jobs"
        of = "" if self.of is None else f" of {self.of:,}"
        return f"{self.looked_at:,}{of} {'dead jobs' if self.state == 'dead' else f'{self.state} messages'}"


class Search:
    """Ends a search that finds nothing for a while, and notes what was left out."""

    def __init__(self, patience: float, *, renews: bool = True) -> None:
        """Start the search. Unless it `renews`, its patience ends also while it finds jobs."""
        self._renews = renews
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

    def through[T](self, queue: str, state: str, of: int | None, items: Iterator[T]) -> Iterator[T]:
        """Yield the messages or dead jobs of a queue until the search is over. `of` is how many there are."""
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
        if self._renews:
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
    """Return the matching jobs queue by queue, at most `limit` of each. `finished_jobs` has those with records.

    Raises:
        NotFound: For a named queue that is not there.
        Unsupported: For a named state that the broker cannot show.
    """
    states = [state for state in STATES if state in (meant.states or _shown_states(client, meant))]
    queues = known_queues(client, meant.queues, likely=meant.likely_queues)
    reader = ahead(client, queues)
    found: list[Job] = []
    for stats in queues:
        room = limit
        search.place = None  # a place among dead jobs names no queue
        for state in _places(states):
            for job in _search(reader, state, [stats], meant, search, limit):
                if room == 0:
                    search.full(stats.name, "queued" if state in _STORED_AS else state)
                    break
                room -= 1
                found.append(job)
                search.found()
            if room == 0 and search.left_out and search.left_out[-1].queue == stats.name:
                break
    return found


def all_jobs(client: Client, meant: Filter) -> Iterator[Job]:
    """Yield every matching job in the order of `find_jobs`, while the search goes on. Raises as `list_jobs` does."""
    states = [state for state in STATES if state in (meant.states or _shown_states(client, meant))]
    search = Search(math.inf)
    stats = known_queues(client, meant.queues, likely=meant.likely_queues)
    reader = ahead(client, stats)
    for state, queues in _sources(client, stats, states, None):
        yield from _search(reader, state, queues, meant, search, sys.maxsize - 1)
    finished = finished_jobs(client, meant if meant.states else meant._replace(states=[*STATES, *FINAL]), search)
    yield from (job for job in finished if job is not None)


def finished_jobs(client: Client, meant: Filter, search: Search) -> Iterator[Job | None]:
    """Yield the matching jobs that have records, newest first, from `search.place` until the search is over.

    It yields None after each page of records, so that the caller can show what it has.

    Raises:
        Unsupported: If only such jobs are meant, and the broker keeps none.
    """
    states = meant.finished_states
    if not states or not client.abilities().keeps_results:
        if states and set(meant.states) == set(states):
            raise Unsupported(f"cannot list {' or '.join(states)} jobs: {_NO_STORE}")
        return
    at = search.place if search.place is not None and search.place.state == _RECORDS else _Place(_RECORDS, "")
    queues = {main_queue(name) for name in meant.queues}
    part = part_of(meant.contains) or (part_of(meant.tasks[0]) if len(meant.tasks) == 1 else "")
    for page, after in record_pages(client, part, at.cursor):
        for record, ended in jobs_of(client, [each for each in page if _may_have(each, meant)], states):
            is_begun = (record.cursor, record.message) == (at.cursor, at.message)
            for each in islice(dropwhile(lambda job: job.number != at.line, ended), 1, None) if is_begun else ended:
                if (not queues or main_queue(each.view.queue) in queues) and meant.may_fit_lines(each.view.line):
                    job = each.job()
                    search.place = _Place(_RECORDS, "", record.cursor, record.message, each.number)
                    if meant.fits(job) and of_version(client, [job], meant.version):
                        yield job
        if after is None:
            return
        search.place = _Place(_RECORDS, "", after)
        search.count(_RECORDS_OF_PAGE)
        yield None
        if search.over:
            search.left_out.append(LeftOut("", _RECORDS, "time"))
            return


def _may_have(record: Record, meant: Filter) -> bool:
    """Tell from a record alone whether it may have a matching job. Its results take a question to the store."""
    if record.data is None:
        return True
    lines = record.data.partition(b"\n")[2]
    if not lines or not meant.may_fit_lines(lines):
        return False
    return not meant.contains or any(
        meant.may_fit_lines(line) and contains(job_of(line, "", "", ""), meant.contains, meant.known)
        for line in lines.split(b"\n")
    )


def _shown_states(client: Client, meant: Filter) -> list[str]:
    can = client.abilities()
    # A SQL store has only some queued and running jobs. A list of one of these states would seem to be complete.
    if can.keeps_gates and not meant.states:
        return [*STATES]
    shown = {"dead": True, "scheduled": can.keeps_gates, "parked": can.keeps_gates}
    return [state for state in STATES if shown.get(state, can.shows_waiting_jobs)]


def find_jobs(client: Client, meant: Filter, limit: int = 100, after: str = "", patience: float = 1.0) -> Page:
    """Return the matching jobs: waiting and running ones in the order they run, then dead, then finished ones.

    Dead and finished jobs come newest first.

    The search ends when it has found nothing for `patience` seconds. With `contains` it ends after that time in any
    case, so that the first matches can be shown.

    Raises:
        NotFound: For a named queue that is not there.
        ValueError: If `after` is not what an earlier page gave.
    """
    states = [state for state in _shown_states(client, meant) if state in (meant.states or STATES)]
    search = Search(patience, renews=not meant.contains)
    search.place = _read_place(after) if after else None
    jobs: list[Job] = []
    place = search.place
    if place is not None and place.state == _RECORDS:
        states = []
    stats = known_queues(client, meant.queues, likely=meant.likely_queues) if states or meant.queues else []
    reader = ahead(client, stats)
    sources: list[Iterator[Job | None]] = [
        _search(reader, *each, meant, search, limit) for each in _sources(client, stats, states, place)
    ]
    if client.abilities().keeps_results:
        sources.append(finished_jobs(client, meant, search))
    for source in sources:
        for job in filter(None, source):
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
    if place.state not in {*STATES, *_STORED_AS, _RECORDS}:
        raise ValueError(f'cannot go on after "{text}": there are no jobs that are "{place.state}"')
    return place


def _sources(
    client: Client, stats: list[QueueStats], states: Sequence[str], at: _Place | None
) -> Iterator[tuple[str, list[QueueStats]]]:
    """Yield each state with its queues in search order, starting with those of `at`."""
    merged = client.abilities().numbers_dead_jobs
    found = [
        (state, queues)
        for state in _places(states)
        for queues in ([stats] if merged and state == "dead" else [[one] for one in stats])
    ]
    names = [(state, "" if merged and state == "dead" else queues[0].name) for state, queues in found]
    first = names.index((at.state, at.queue)) if at is not None and (at.state, at.queue) in names else 0
    yield from found[first:]


def _places(states: Sequence[str]) -> Sequence[str]:
    """Return where the jobs of some states are. The first queued jobs are in the messages that workers have."""
    return [place for state in states for place in ((_HELD, state, _DUE) if state == "queued" else (state,))]


def _search(  # noqa: PLR0913, PLR0917 - two callers
    client: Client, state: str, queues: list[QueueStats], meant: Filter, search: Search, limit: int
) -> Iterator[Job]:
    """Yield the matching jobs of queues in one state, from `search.place` until the search is over.

    Args:
        client: The connection.
        state: One of `STATES`, or of `_STORED_AS`.
        queues: Their statistics. Several only for dead jobs, if the broker numbers them.
        meant: Which jobs; its queues and states are not looked at.
        search: Decides when to stop, and records what was left out.
        limit: The most jobs that the caller wants.
    """
    stored = _STORED_AS.get(state, state)
    queues = [stats for stats in queues if has_some(client, stats, stored)]
    if not queues:
        return
    can = client.abilities()
    name = queues[0].name if len(queues) == 1 else ""
    of = sum(stats.count(stored) or 0 for stats in queues) if can.has_true_counts else None
    here = _Place(state, "" if can.numbers_dead_jobs and state == "dead" else name)
    if search.place is None or search.place[:2] != here[:2]:
        search.place = here
    cursor = search.place.cursor
    if state != "dead":
        page = _PAGE if meant.all else _MANY
        found = search.through(
            name, stored, of, messages(client, name, stored, cursor, page, in_store=not meant.states)
        )
        if stored == "scheduled":  # they come by their due times
            now = time.time() * 1000
            found = (takewhile if state == _DUE else dropwhile)(lambda message: message.due <= now, found)
        yield from _meant_in(client, found, meant, search, search.place)
        return
    first = cursor or (NEWEST if can.numbers_dead_jobs else "")
    streams = [dead_records(client, stats.name, first, meant, limit) for stats in queues]
    texts = search.through(name, state, of, heapq.merge(*streams, key=_number)) if can.numbers_dead_jobs else streams[0]
    for cursor, text in texts:
        search.place = here._replace(cursor=cursor)
        if (dead := meant.match_record(text)) and of_version(client, [job := dead.job()], meant.version):
            yield job


def dead_records(client: Client, queue: str, cursor: str, meant: Filter, limit: int) -> Iterator[tuple[str, str]]:
    """Yield the dead records among which to look for `limit` jobs, and for one that shows that there are more."""
    page = page_for_all(client)
    return records(client, queue, cursor, min(limit + 1, page) if meant.all else page)


def _number(record: tuple[str, str]) -> int:
    return int(record[0])


def _meant_in(client: Client, found: Iterator[Message], meant: Filter, search: Search, at: _Place) -> Iterator[Job]:
    """Yield the matching jobs of the messages after a place, if a look-up would give them the place's state."""
    is_held = at.state in {_HELD, "running"}
    wanted = "queued" if at.state in _STORED_AS else at.state
    while group := list(islice(found, _PAGE) if is_held else _page_of_jobs(found)):
        read = [(message, _fitting(message, meant, search, at, wanted)) for message in group]
        ids = of_version(client, [job for _, jobs in read for _, job in jobs], meant.version)
        read = [(message, [each for each in jobs if each[1].id in ids]) for message, jobs in read]
        # A job that was cancelled while a worker had it may still be in a message.
        states = _states_of(client, [job for _, jobs in read for _, job in jobs])
        for message, jobs in read:
            for number, job in jobs:
                search.place = at._replace(message=message.id, line=number)
                state = states.get(job.id)
                if state == "cancelled" or (state in FINAL and (is_held or message.jobs > 1)):
                    if not is_held and state in meant.finished_states:  # else it has a record
                        yield job._replace(state=state, due=None)
                elif not is_held or (state or "running") == wanted:
                    yield job
            at = _Place(at.state, at.queue, message.cursor)
            search.place = at


def _page_of_jobs(found: Iterator[Message]) -> Iterator[Message]:
    """Yield messages until they have a page of jobs."""
    jobs = 0
    while jobs < _PAGE and (message := next(found, None)):
        jobs += message.jobs or 1
        yield message


def _fitting(message: Message, meant: Filter, search: Search, at: _Place, state: str) -> list[tuple[int, Job]]:
    """Return the matching jobs of a message that are behind a place, with the numbers of their lines."""
    search.count(message.jobs - 1)
    done = at.line if message.id == at.message else 0
    jobs = message.read(at.queue, state) if meant.may_fit_message(message) else ()
    return [(number, job) for number, job in jobs if number > done and meant.fits(job)]


def _states_of(client: Client, jobs: Sequence[Job]) -> dict[str, str]:
    """Return the present states of listed jobs by their ids, as far as a look-up can tell them."""
    ids = [job.id for job in jobs if has_place(job.id)]
    states = client.job_states(ids, list({job.message for job in jobs})) if ids else []
    return {id_: state for id_, state in zip(ids, states, strict=True) if state != "pending"}


def unseen(client: Client, meant: Filter) -> list[str]:
    """Return sentences about the jobs that a search cannot find at this broker."""
    can = client.abilities()
    said: list[str] = []
    finished = meant.finished_states
    in_queues = not meant.states or set(meant.states) != set(finished)
    if not can.shows_waiting_jobs and in_queues:
        shown = _shown_states(client, Filter(states=[*STATES])) + (
            ["finished"] if finished and can.keeps_results else []
        )
        stored = ", and the retries, children and replays in its store" if can.keeps_gates and not meant.states else ""
        said.append(f"RabbitMQ can show only {joined(shown)} jobs{stored}.")
    if finished and not can.keeps_results:
        said.append(f"{_NO_STORE}.")
    elif finished and not client.abilities().keeps_records:
        said.append("Workers keep finished jobs here only if their app sets keep_finished above 0.")
    if not can.lists_queues and not meant.queues and in_queues:
        of_tasks = " or tasks use" if meant.known else ""
        said.append(f"Searched default, native and the queues that workers read{of_tasks}.")
    return said


def _page(client: Client, jobs: list[Job], place: _Place | None, meant: Filter, search: Search) -> Page:
    said = unseen(client, meant)
    for left in search.left_out:
        where = f" in {left.queue}" if left.queue else ""
        said.append(f"Looked at {left.searched}{where}, and stopped there to answer soon.")
    if not said:
        said.append("Searched everything." if place is None else "There are more.")
    return Page(jobs, None if place is None else json.dumps(place), " ".join(said))
