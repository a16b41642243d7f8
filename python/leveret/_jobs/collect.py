"""Waiting for many jobs of any sends: `App.results` and `App.as_completed`."""

from __future__ import annotations

import math
import time
from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Any

from leveret._base.clock import monotonic
from leveret._base.errors import ResultMismatch, ResultTimeout
from leveret._jobs.job import Ended, Job, place_of
from leveret._jobs.receiver import LOOK_AGAIN, Arrivals, Kept, fetch
from leveret._jobs.result_chunks import REPLAYED
from leveret._jobs.watch import Watch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Iterator

    from leveret._core import Client
    from leveret._jobs.outcomes import Outcomes

    Place = tuple[Outcomes, int]
    """A send, and the position of one of its messages, counted from 0."""

_SLICE = 0.25
"""Seconds after which outcomes that other threads received are noticed."""
_AT_ONCE = 10_000
"""How many messages are requested together."""
_AHEAD = 65_536
"""How many jobs `in_order` waits for at the same time, which limits its memory."""


def _by_client(places: Iterable[Place]) -> list[tuple[Client, bool, list[Place]]]:
    """Group messages by connection, and by whether they must be looked up in its store."""
    groups: dict[tuple[int, bool], tuple[Client, bool, list[Place]]] = {}
    for place in places:
        client, stored = place[0].source(place[1])
        groups.setdefault((id(client), stored), (client, stored, []))[2].append(place)
    return list(groups.values())


class _Collector:
    """The jobs that have not finished yet."""

    def __init__(self) -> None:
        self.waiting: dict[Place, dict[int, list[Job[Any]]]] = {}
        self.readers: dict[Kept, Outcomes] = {}
        """One `Outcomes` for all that share the same `Kept`."""
        self.dead: list[Place] = []
        """Messages with dead jobs. The broker must be asked whether these were replayed."""
        self._count = 0
        self._watch: Watch[Outcomes] | None = None

    def __len__(self) -> int:
        return self._count

    def add(self, job: Job[Any]) -> None:
        """Add a job. Raises Unsupported if it was sent with `ignore_result=True`."""
        outcomes, message, line = place_of(job)
        outcomes.check_wanted(message, line)
        outcomes = self.readers.setdefault(outcomes.kept, outcomes)
        self.waiting.setdefault((outcomes, message), {}).setdefault(line, []).append(job)
        self._count += 1

    def known(self, places: Iterable[Place] | None = None, *, ask: bool = True) -> list[Ended[Any]]:
        """Remove and return the jobs whose outcomes have arrived, of the given messages or of all.

        If a job is dead, the broker is asked whether it was replayed. In an event loop `ask` is false, because that
        would block it.
        """
        found: list[Ended[Any]] = []
        for place in list(self.waiting) if places is None else places:
            outcomes, message = place
            lines = self.waiting.get(place)
            if lines is None:
                continue
            rows = dict(outcomes.known(message, lines))
            if ask:
                rows = outcomes.latest(message, rows)
            elif any(outcomes.may_pass(message, row) for row in rows.values()):
                self.dead.append(place)
                continue
            for line, row in rows.items():
                if row.state != REPLAYED:
                    found += [_ended(job, row) for job in lines.pop(line)]
            if not lines:
                del self.waiting[place]
        self._count -= len(found)
        return found

    async def known_async(self, places: Iterable[Place] | None = None) -> list[Ended[Any]]:
        """Do what `known` does, without blocking the event loop."""
        import asyncio

        found = self.known(places, ask=False)
        if self.dead:
            dead, self.dead = self.dead, []
            found += await asyncio.to_thread(self.known, dead)
        return found

    def wait(self, seconds: float) -> list[Ended[Any]]:
        """Wait up to `seconds` for outcomes, and remove and return the jobs that have finished."""
        asked = list(islice(self.waiting, _AT_ONCE))
        groups = _by_client(asked)
        alone = len(groups) == 1 and len(asked) == len(self.waiting)
        limit = seconds if alone and not groups[0][1] else min(seconds, LOOK_AGAIN)
        touched = [
            place for client, stored, places in groups for place in fetch(client, places, None if stored else limit)
        ]
        found = self.known(touched) or self.known()  # another thread may have received them
        if found:
            return found
        if all(stored for _, stored, _ in groups):
            time.sleep(limit)
        if len(asked) < len(self.waiting):  # next time the others come first
            for place in asked:
                self.waiting[place] = self.waiting.pop(place)
        return found

    def watch(self) -> Watch[Outcomes]:
        """Return the watch of the first job. A job without a result to come is noticed after those before it."""
        if self._watch is not None:
            outcomes, message, line = self._watch.place
            if line in self.waiting.get((outcomes, message), ()):
                return self._watch
        (outcomes, message), lines = next(iter(self.waiting.items()))
        self._watch = Watch(outcomes, message, next(iter(lines)))
        return self._watch

    def look_at_watched(self) -> list[Ended[Any]]:
        """Remove and return the watched job if it has finished. Raises NotFound if its result can never come."""
        watch = self.watch()
        row = watch.look()
        if row is None:
            return []
        outcomes, message, line = watch.place
        lines = self.waiting[outcomes, message]
        found = [_ended(job, row) for job in lines.pop(line)]
        if not lines:
            del self.waiting[outcomes, message]
        self._count -= len(found)
        return found

    def last_look(self) -> list[Ended[Any]]:
        """Ask all connections and stores once more, and remove and return the jobs that have finished."""
        places = iter(list(self.waiting))
        while asked := list(islice(places, _AT_ONCE)):
            for client, _, group in _by_client(asked):
                fetch(client, group, None if client.abilities().keeps_results else 0)
        return self.known()

    def missing(self, seconds: float) -> ResultTimeout:
        """Return the error for the jobs that did not finish in time."""
        outcomes, message, line = place_of(next(iter(next(iter(self.waiting.values())).values()))[0])
        text = outcomes.timeout_text(message, line, seconds)
        return ResultTimeout(
            text if self._count == 1 else f"{self._count} jobs have not finished, the first of them: {text}"
        )


def _ended(job: Job[Any], row: Any) -> Ended[Any]:
    outcomes, message, line = place_of(job)
    state: Any = row.state  # a JobState
    if row.state != "succeeded":
        return Ended(job, state, None, outcomes.failure(message, line, row))
    try:
        return Ended(job, state, outcomes.value(message, line, row), None)
    except ResultMismatch as error:
        return Ended(job, state, None, error)


def as_completed(jobs: Iterable[Job[Any]], timeout: float | None) -> Iterator[Ended[Any]]:
    """Yield jobs as they finish."""
    collector = _Collector()
    for job in jobs:
        collector.add(job)
        outcomes, message, line = place_of(job)
        outcomes.check_committed(message, line)
    yield from collector.known()
    deadline = None if timeout is None else monotonic() + timeout
    while len(collector):
        left = _SLICE if deadline is None else min(_SLICE, deadline - monotonic())
        if left <= 0:
            yield from collector.last_look()
            if len(collector):
                raise collector.missing(timeout or 0)
            return
        yield from collector.look_at_watched() if collector.watch().is_due() else collector.wait(left)


async def as_completed_async(jobs: Iterable[Job[Any]], timeout: float | None) -> AsyncIterator[Ended[Any]]:  # noqa: ASYNC109 - the API's word
    """Yield jobs as they finish, without blocking the event loop."""
    import asyncio

    collector = _Collector()
    for job in jobs:
        collector.add(job)
        outcomes, message, line = place_of(job)
        await outcomes.check_committed_async(message, line)
    loop = asyncio.get_running_loop()
    deadline = loop.time() + (math.inf if timeout is None else timeout)
    found = await collector.known_async()
    places = list(collector.waiting)
    arrivals = Arrivals()
    try:
        while True:
            for outcomes, message in places:
                outcomes.expect(message, 0, arrivals)
            for ended in found + await collector.known_async(places):  # some may have arrived since
                yield ended
            if not len(collector):
                return
            if deadline <= loop.time():
                break
            if collector.watch().is_due():
                found, places = await asyncio.to_thread(collector.look_at_watched), []
                continue
            taken = await arrivals.take(min(deadline - loop.time(), collector.watch().seconds_left()))
            came = [(collector.readers[kept], message) for kept, message in taken]
            found = await collector.known_async(came)
            places = [place for place in came if place in collector.waiting]
    finally:
        arrivals.close()
    for ended in await asyncio.to_thread(collector.last_look):
        yield ended
    if len(collector):
        raise await asyncio.to_thread(collector.missing, timeout or 0)


class _InOrder:
    """Restores the given order of jobs."""

    def __init__(self, jobs: list[Job[Any]]) -> None:
        self._jobs = deque(jobs)
        self._ended: dict[int, list[Ended[Any]]] = {}
        """By the job's `id()`. A job that was given twice has two entries."""

    def put(self, one: Ended[Any]) -> Iterator[Ended[Any]]:
        """Add a finished job, and yield those that are next in order."""
        self._ended.setdefault(id(one.job), []).append(one)
        while self._jobs and (ended := self._ended.get(id(self._jobs[0]))):
            self._jobs.popleft()
            yield ended.pop()


def in_order(jobs: Iterable[Job[Any]], timeout: float | None) -> Iterator[Ended[Any]]:
    """Yield jobs in the given order, each when it has finished."""
    deadline = None if timeout is None else monotonic() + timeout
    rest = iter(jobs)
    while part := list(islice(rest, _AHEAD)):
        order = _InOrder(part)
        left = None if deadline is None else max(0.0, deadline - monotonic())
        for one in as_completed(part, left):
            yield from order.put(one)


async def in_order_async(jobs: Iterable[Job[Any]], timeout: float | None) -> AsyncIterator[Ended[Any]]:  # noqa: ASYNC109 - the API's word
    """Yield jobs in the given order, without blocking the event loop."""
    deadline = None if timeout is None else monotonic() + timeout
    rest = iter(jobs)
    while part := list(islice(rest, _AHEAD)):
        order = _InOrder(part)
        left = None if deadline is None else max(0.0, deadline - monotonic())
        async for one in as_completed_async(part, left):
            for ended in order.put(one):
                yield ended
