"""Finds waiting, running and dead jobs at a broker by a filter.

A search among many jobs ends soon and says what it left out. The command line and the dashboard share it.
"""

from __future__ import annotations

import heapq
import json
import time
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from leveret._admin.queues import has_some, known_queues
from leveret._admin.read_ahead import ahead
from leveret._base.job_ids import is_made

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from leveret._core import Client

__all__ = [
    "STATES",
    "Filter",
    "Page",
    "Search",
    "died",
    "find_jobs",
    "job_of_record",
    "jobs_in",
    "member",
    "messages",
    "records",
    "search_jobs",
    "sent",
]

STATES = {"queued": "ready", "scheduled": "delayed", "running": "running", "dead": "dead"}
"""The states of jobs, each with its name in the statistics of queues."""

_PAGE = 100
_MANY = 1000
"""Messages of a page that is only searched."""
_RECORDS = 2000
_AT_LEAST = 20_000
"""The fewest jobs to examine before giving up, so that a small broker is searched fully even on a busy machine."""

Found = dict[str, Any]


class Filter(NamedTuple):
    """Selects the jobs that match all given fields."""

    queues: Sequence[str] = ()
    states: Sequence[str] = ()
    """Keys of `STATES`."""
    tasks: Sequence[str] = ()
    reasons: Sequence[str] = ()
    """Why they are dead."""
    error: str = ""
    """A part of their last error, in upper or lower case."""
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

    def fits(self, job: Found) -> bool:
        """Tell whether a job matches. A job with an unknown time is neither newer nor older than any time."""
        if (self.tasks and job["task"] not in self.tasks) or (self.ids and job["id"] not in self.spelled):
            return False
        if self.reasons and job.get("reason") not in self.reasons:
            return False
        if self.error and self.error.lower() not in _last_error(job).lower():
            return False
        if self.newer is None and self.older is None:
            return True
        at = job["time"]
        return at is not None and (self.newer or 0) <= at and (self.older is None or at <= self.older)

    def fits_record(self, record: Found) -> bool:
        """Tell whether a dead record matches."""
        return self.fits({**record, "errors": record["attempts"], "time": died(record)})

    def may_fit_record(self, text: str) -> bool:
        """Tell from its text alone whether a dead record may match. Parsing it costs much more."""
        return all(
            any(member(name, value) in text for value in values)
            for name, values in (("id", self.spelled), ("task", self.tasks), ("reason", self.reasons))
            if values
        ) and (member("", self.error)[4:-1].lower() in text.lower() if self.error else True)

    def may_fit_message(self, message: Found) -> bool:
        """Tell whether a message may contain a matching job. Its sender may have escaped any character."""
        data = message["data"]
        if self.reasons or (self.error and b'"errors"' not in data):
            return False
        at = sent(message["id"])
        if self.newer is not None and at is not None and at < self.newer:
            return False  # its jobs are as old, or older
        return not self.tasks or b"\\" in data or any(task.encode() in data for task in self.tasks)


class Page(NamedTuple):
    """What a search has found."""

    jobs: list[Found]
    next: str | None
    """Pass it as `after` to go on. None: that was all."""
    searched: str
    """What was searched, and what the broker cannot show."""


class Search:
    """Ends a search that finds nothing for a while, and notes what was left out."""

    def __init__(self, patience: float) -> None:
        """Start the search."""
        self.left_out: list[dict[str, Any]] = []
        """The queues and states that were not fully searched, why (`limit` or `time`), and how far the search got."""
        self.place: _Place | None = None
        """Where a later search can go on."""
        self.patience = patience
        self._found = time.monotonic()
        self._looked_at = 0

    @property
    def over(self) -> bool:
        """Whether nothing was found for too long."""
        return self._looked_at >= _AT_LEAST and time.monotonic() - self._found > self.patience

    def through(self, queue: str, state: str, of: int | None, items: Iterator[Any]) -> Iterator[Any]:
        """Yield the items until the search is over.

        Args:
            queue: The queue that is searched.
            state: The state of its jobs.
            of: How many items there are.
            items: Messages, or dead jobs.
        """
        for looked_at, item in enumerate(items):
            if self.over:
                self.left_out.append(
                    {"queue": queue, "state": state, "reason": "time", "looked_at": looked_at, "of": of}
                )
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
        self.left_out.append({"queue": queue, "state": state, "reason": "limit", "looked_at": None, "of": None})


class _Place(NamedTuple):
    """Where a search goes on."""

    state: str
    queue: str
    cursor: str = ""
    message: str = ""
    """The message after the cursor whose first `line` lines were already returned, if it still exists."""
    line: int = 0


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
    live = client.capabilities()["browse_live"]
    states = [state for state in STATES if state in (meant.states or STATES) and (live or state == "dead")]
    search = Search(patience)
    search.place = _read_place(after) if after else None
    jobs: list[Found] = []
    place = search.place
    stats = known_queues(client, meant.queues)
    reader = ahead(client, stats)
    for state, queues in _sources(client, stats, states, place):
        for job in search_jobs(reader, state, queues, meant, search):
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
    client: Client, stats: list[dict[str, Any]], states: Sequence[str], at: _Place | None
) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """Yield each state with its queues in search order, starting with those of `at`."""
    joined = client.capabilities()["list_queues"]  # such brokers number dead jobs across all queues
    found = [
        (state, queues)
        for state in states
        for queues in ([stats] if joined and state == "dead" else [[one] for one in stats])
    ]
    names = [(state, "" if joined and state == "dead" else queues[0]["queue"]) for state, queues in found]
    first = names.index((at.state, at.queue)) if at is not None and (at.state, at.queue) in names else 0
    yield from found[first:]


def search_jobs(
    client: Client, state: str, queues: list[dict[str, Any]], meant: Filter, search: Search
) -> Iterator[Found]:
    """Yield the matching jobs of queues in one state, from `search.place` until the search is over.

    Args:
        client: The connection.
        state: One of `STATES`.
        queues: Their statistics. Several only for dead jobs, of brokers that list their queues.
        meant: Which jobs; its queues and states are not looked at.
        search: Decides when to stop, and records what was left out.
    """
    queues = [stats for stats in queues if has_some(client, stats, STATES[state])]
    if not queues:
        return
    lists = client.capabilities()["list_queues"]
    name = queues[0]["queue"] if len(queues) == 1 else ""
    of = sum(stats[STATES[state]] for stats in queues) if lists else None
    here = _Place(state, "" if lists and state == "dead" else name)
    if search.place is None or search.place[:2] != here[:2]:
        search.place = here
    cursor = search.place.cursor
    if state != "dead":
        page = _PAGE if meant.all else _MANY
        found = search.through(name, state, of, messages(client, name, state, cursor, page))
        yield from _meant_in(found, meant, search, search.place)
        return
    streams = (records(client, stats["queue"], cursor or ("-" if lists else "")) for stats in queues)
    for cursor, text in search.through(name, state, of, heapq.merge(*streams, key=_number)):
        search.place = here._replace(cursor=cursor)
        if meant.may_fit_record(text) and meant.fits(job := job_of_record(json.loads(text))):
            yield job


def _number(record: tuple[str, str]) -> int:
    return int(record[0])


def _meant_in(found: Iterator[Found], meant: Filter, search: Search, at: _Place) -> Iterator[Found]:
    """Yield the matching jobs of the messages after a place."""
    for message in found:
        search.count(message["jobs"] - 1)
        done = at.line if message["id"] == at.message else 0
        if meant.may_fit_message(message):
            for number, job in jobs_in(message, at.queue, at.state):
                search.place = at._replace(message=message["id"], line=number)
                if number > done and meant.fits(job):
                    yield job
        at = _Place(at.state, at.queue, message["cursor"])
        search.place = at


def _page(client: Client, jobs: list[Found], place: _Place | None, meant: Filter, search: Search) -> Page:
    said: list[str] = []
    if not client.capabilities()["browse_live"]:
        said.append("RabbitMQ can show only dead jobs.")
        if not meant.queues:
            said.append("Searched default, native and the queues that workers read.")
    for left in search.left_out:
        of = "" if left["of"] is None else f" of {left['of']:,}"
        what = "dead jobs" if left["state"] == "dead" else f"{left['state']} messages"
        where = f" in {left['queue']}" if left["queue"] else ""
        said.append(f"Looked at {left['looked_at']:,}{of} {what}{where}, and stopped there to answer soon.")
    if not said:
        said.append("Searched everything." if place is None else "There are more.")
    return Page(jobs, None if place is None else json.dumps(place), " ".join(said))


def messages(client: Client, queue: str, state: str, cursor: str = "", page: int = _PAGE) -> Iterator[Found]:
    """Yield the messages of a queue in a state, page by page."""
    more = True
    while more:
        entries, more = client.browse(queue, STATES[state], "", cursor, page)
        if not entries:
            return
        yield from entries
        cursor = entries[-1]["cursor"]


def records(client: Client, queue: str, cursor: str = "", page: int = _RECORDS) -> Iterator[tuple[str, str]]:
    """Yield the dead records of a queue after a cursor, page by page, each with its own cursor.

    The oldest come first. After "-" and its cursors, which RabbitMQ does not support, the newest come first.
    """
    more = True
    while more:
        entries, more = client.dead(queue, cursor, page)
        if not entries:
            return
        yield from entries
        cursor = entries[-1][0]


def jobs_in(message: Found, queue: str, state: str) -> Iterator[tuple[int, Found]]:
    """Yield the jobs of a message with the numbers of their lines."""
    for number, line in enumerate(message["data"].split(b"\n"), 1):
        if not line.strip():
            continue
        job = _fields(line)
        id_ = str(job["id"]) if "task" in job and "id" in job else f"{message['id']}/{number}"
        yield (
            number,
            {
                "id": id_,
                "task": job.get("task"),
                "queue": queue,
                "state": state,
                "retry_count": job.get("retry_count"),
                "arguments": _arguments(job),
                "headers": job.get("headers") or {},
                "due": message["due"] or None,
                "time": sent(id_) or sent(message["id"]),
                "errors": job.get("errors", []),
            },
        )


def job_of_record(record: Found) -> Found:
    """Return a dead job as `leveret jobs list` shows it."""
    fields = _fields(record.get("body", ""))
    return {
        "id": record["id"],
        "task": record["task"],
        "queue": record["queue"],
        "state": "dead",
        "retry_count": fields.get("retry_count"),
        "arguments": _arguments(fields),
        "headers": fields.get("headers") or {},
        "due": None,
        "time": died(record),
        "errors": record["attempts"],
        "reason": record["reason"],
        "error": record["error"],
    }


def died(record: Found) -> int | None:
    """Return when a job died, in milliseconds since 1970; None if its record does not say it."""
    if "died" in record:
        return int(record["died"])
    if not record["attempts"]:
        return None
    return round(datetime.fromisoformat(record["attempts"][-1]["time"]).timestamp() * 1000)


def member(name: str, value: str) -> str:
    """Return a member of a JSON object as Leveret writes it. A text without it does not have the member.

    Return "", which every text contains, for a value that may be written in several ways.
    """
    return f'"{name}":{json.dumps(value, ensure_ascii=False)}' if value.isprintable() else ""


def sent(id_: str) -> int | None:
    """Return when a job was sent, by the time in its id; None if another program or the application chose that."""
    return int(id_.replace("-", "")[:12], 16) if is_made(id_) else None


def _last_error(job: Found) -> str:
    return str(job.get("error") or (job["errors"][-1].get("error", "") if job["errors"] else ""))


def _fields(line: str | bytes) -> Found:
    """Return a job's fields. They are empty if the line is not an object."""
    try:
        found: Any = json.loads(line)
    except ValueError:
        return {}
    return cast("Found", found) if isinstance(found, dict) else {}


def _arguments(job: Found) -> Any:
    """Return a job's arguments: an array, an object, or both in an array."""
    args: Any = job.get("args") or []
    kwargs: Any = job.get("kwargs") or {}
    if args and kwargs:
        return [*args, kwargs]
    return kwargs or args
