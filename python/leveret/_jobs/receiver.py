"""How results get from the broker to the code that waits for them."""

from __future__ import annotations

import math
import os
import threading
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

from leveret._base.blocking import wait
from leveret._base.clock import monotonic
from leveret._jobs.result_chunks import ChunkReader, Row

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Iterable

    from leveret._core import Client

    type Waiter = asyncio.Future[Row[Any]] | Arrivals
    type _Awaited = dict[tuple[Kept, int], tuple[Client | None, _Outcomes]]

LOOK_AGAIN = 0.05
"""Seconds between two requests to a store, which does not push results."""

_DECODED = 16
"""How many messages have their outcomes parsed at first: one for each ordered queue. The others keep their bytes."""


class _Outcomes(Protocol):
    """What this module needs of `results.Outcomes`."""

    messages: list[tuple[str, int]]

    @property
    def kept(self) -> Kept: ...
    def source(self, message: int) -> tuple[Client, bool]: ...


class _Part:
    """The outcomes of one message that have arrived."""

    __slots__ = ("chunks", "decoded", "dropped", "jobs", "rows", "taking", "waiters")

    def __init__(self, jobs: int) -> None:
        self.jobs = jobs
        """The number of jobs. Outcomes of later lines are ignored."""
        self.chunks: list[bytes] = []
        self.decoded = 0
        """How many of the chunks were parsed into `rows`."""
        self.rows: dict[int, Row[Any]] = {}
        self.dropped = 0
        """How often `rows` was emptied to save memory."""
        self.taking = False
        """Whether a thread is requesting this message from the broker."""
        self.waiters: list[tuple[int, asyncio.AbstractEventLoop, Waiter]] = []


class Kept:
    """The outcomes of a send that have arrived, and the event loops that wait for more.

    Only the messages that were read last are kept as objects, the others as bytes.
    """

    __slots__ = (
        "__weakref__",
        "changed",
        "given",
        "lock",
        "made",
        "messages",
        "parts",
        "pid",
        "reader",
        "recent",
        "returns",
        "room",
    )

    def __init__(self, messages: list[tuple[str, int]], returns: Any) -> None:
        """Create it for messages, each with its id and its number of jobs, and for the type of a result."""
        self.messages = messages
        self.returns = returns
        self.made = monotonic()
        self.pid = os.getpid()
        self.reader: ChunkReader | None = None
        self.parts: dict[int, _Part] = {}
        self.recent: deque[_Part] = deque()
        self.room = _DECODED
        """How many messages `recent` may have."""
        self.given: set[int] = set()
        """Messages whose outcomes were all returned."""
        self.lock = threading.RLock()
        """Protects all attributes. `with changed` would run Python code, in which an interrupt leaves it locked."""
        self.changed = threading.Condition(self.lock)
        """Notified when outcomes arrive."""

    def notice_fork(self) -> None:
        """After a fork, replace the lock, which another thread of the parent process may have held."""
        if self.pid == os.getpid():
            return
        self.pid = os.getpid()
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        for part in self.parts.values():
            part.taking = False
            part.waiters = []

    def part(self, message: int) -> _Part:
        """Return the outcomes of a message. Needs the lock."""
        part = self.parts.get(message)
        if part is None:
            part = self.parts[message] = _Part(self.messages[message][1])
        return part

    def find(self, message: int, line: int) -> Row[Any] | None:
        """Return a job's outcome if it has arrived. Needs the lock."""
        part = self.part(message)
        if line > part.jobs:  # a job's id does not say how many jobs its message has
            part.jobs = 2 * line
            part.decoded = 0
        if part.decoded < len(part.chunks):
            if part.decoded == 0 and part not in self.recent:
                self.recent.append(part)
                if part.dropped > 1:  # the caller alternates between more messages, and would parse one for each job
                    self.room += 1
                if len(self.recent) > self.room:
                    old = self.recent.popleft()
                    old.dropped += 1
                    old.decoded = 0
                    old.rows = {}
            if self.reader is None:
                self.reader = ChunkReader(self.returns)
            for chunk in part.chunks[part.decoded :]:
                # A job can finish twice on RabbitMQ. Its first outcome counts.
                self.reader.read(chunk, part.jobs, part.rows)
            part.decoded = len(part.chunks)
        return part.rows.get(line)

    def refresh(self, message: int, chunks: list[bytes]) -> None:
        """Add what is new in `chunks`, all that the store has of a message. Any thread may call this."""
        self.store(message, self.unknown(message, chunks))

    def unknown(self, message: int, chunks: list[bytes]) -> list[bytes]:
        """Return the chunks of a message that have not arrived before."""
        with self.lock:
            known = self.part(message).chunks
            if chunks[: len(known)] == known:  # a replayed job may finish twice with equal chunks
                return chunks[len(known) :]
            seen = set(known)
        return [chunk for chunk in chunks if chunk not in seen]

    def store(self, message: int, chunks: list[bytes]) -> None:
        """Add chunks that arrived, and wake the threads and event loops that wait. Any thread may call this."""
        if not chunks:
            return
        with self.lock:
            self.part(message).chunks += chunks
            self.changed.notify_all()
            self._wake_waiters(message)

    def _wake_waiters(self, message: int) -> None:
        """Wake the event loops whose outcomes have arrived. Needs the lock."""
        part = self.part(message)
        if not part.waiters:
            return
        waiting: list[tuple[int, asyncio.AbstractEventLoop, Waiter]] = []
        for line, loop, waiter in part.waiters:
            if isinstance(waiter, Arrivals):
                waiter.put((self, message))
                continue
            row = self.find(message, line)
            if row is None:
                waiting.append((line, loop, waiter))
            else:
                _tell(loop, waiter, row)
        part.waiters = waiting

    def fail_waiters(self, message: int, error: Exception) -> None:
        """Raise an error in all coroutines that await outcomes of this message."""
        with self.lock:
            part = self.part(message)
            for _, loop, future in part.waiters:
                _tell(loop, future, error)
            part.waiters = []

    def awaited(self, message: int) -> bool:
        """Return whether a coroutine still awaits outcomes of this message."""
        with self.lock:
            part = self.part(message)
            part.waiters = [waiter for waiter in part.waiters if not waiter[2].done()]
            return bool(part.waiters)


def fetch[R: _Outcomes](client: Client, places: Iterable[tuple[R, int]], seconds: float | None) -> list[tuple[R, int]]:
    """Request the outcomes of many messages together, and keep them.

    Args:
        client: The connection to ask.
        places: The messages: each the `Outcomes` of a send, and the message's position there, counted from 0.
        seconds: How long to wait for outcomes that are pushed. None looks them up in the store.

    Returns:
        The messages for which outcomes arrived.
    """
    wanted: dict[str, list[tuple[R, int]]] = {}
    for place in places:
        wanted.setdefault(place[0].messages[place[1]][0], []).append(place)
    ids = list(wanted)
    chunks: dict[str, list[bytes]] = {}
    for id_, _, _, chunk in (
        client.fetch_results(ids) if seconds is None else wait(lambda limit: client.take_results(ids, limit), seconds)
    ):
        chunks.setdefault(id_, []).append(chunk)
    found = [(place, of_message) for id_, of_message in chunks.items() for place in wanted[id_]]
    for (outcomes, message), of_message in found:
        if seconds is None:
            outcomes.kept.refresh(message, of_message)
        else:
            outcomes.kept.store(message, of_message)
    return [place for place, _ in found]


class Arrivals:
    """The messages that have new outcomes, for a coroutine that waits for many messages."""

    def __init__(self) -> None:
        """Create it in the coroutine's event loop."""
        import asyncio

        self._loop = asyncio.get_running_loop()
        self._some = asyncio.Event()
        self._came: deque[tuple[Kept, int]] = deque()
        self._error: Exception | None = None
        self._closed = False
        self._woken = False

    def put(self, place: tuple[Kept, int]) -> None:
        """Add a message. Any thread may call this."""
        self._came.append(place)
        if not self._woken:
            self._woken = True
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._some.set)

    async def take(self, seconds: float = math.inf) -> list[tuple[Kept, int]]:
        """Wait up to `seconds` for messages with new outcomes. Raises the broker's error if a request failed."""
        timer = self._loop.call_later(seconds, self._some.set)
        try:
            await self._some.wait()
        finally:
            timer.cancel()
        self._some.clear()
        self._woken = False
        if self._error is not None:
            raise self._error
        return [self._came.popleft() for _ in range(len(self._came))]

    def done(self) -> bool:
        """Return whether the coroutine has stopped waiting. Named like a future's method, as `set_exception`."""
        return self._closed

    def set_exception(self, error: Exception) -> None:
        """Make `take` raise an error. Called in the event loop."""
        self._error = error
        self._some.set()

    def close(self) -> None:
        """Stop waiting."""
        self._closed = True


def _tell(loop: asyncio.AbstractEventLoop, waiter: Waiter, outcome: Row[Any] | Exception) -> None:
    """Complete a future from any thread. Do nothing if its event loop is closed."""
    with suppress(RuntimeError):
        loop.call_soon_threadsafe(_end, waiter, outcome)


def _end(waiter: Waiter, outcome: Row[Any] | Exception) -> None:
    """Complete a future in its event loop, unless it was cancelled."""
    if waiter.done():
        return
    if isinstance(outcome, Exception):
        waiter.set_exception(outcome)
    elif not isinstance(waiter, Arrivals):
        waiter.set_result(outcome)


class Pump:
    """Fetches results for coroutines. One thread receives pushed results, and another one asks the store.

    So a slow store does not delay pushed results. Each thread runs only while coroutines wait.
    """

    _SLICE = 0.02
    """The longest wait in seconds, after which newly awaited messages are requested too."""

    def __init__(self) -> None:
        """Create it. The threads start at the first `add`."""
        self._lock = threading.Lock()
        self._pushed: _Awaited = {}
        self._looked_up: _Awaited = {}
        self._added = threading.Event()
        """Set when there are more messages to look up."""

    def add(self, client: Client | None, outcomes: _Outcomes, message: int) -> None:
        """Fetch results of a message while coroutines await them: from `client`, or from the store if it is None."""
        awaited = self._looked_up if client is None else self._pushed
        with self._lock:
            runs = bool(awaited)
            awaited[outcomes.kept, message] = (client, outcomes)
        if client is None:
            self._added.set()
        if not runs:
            seconds = None if client is None else self._SLICE
            threading.Thread(target=self._run, args=(awaited, seconds), name="leveret-results", daemon=True).start()

    def _run(self, awaited: _Awaited, seconds: float | None) -> None:
        while True:
            with self._lock:
                now = dict(awaited)
            gone = [place for place, (_, outcomes) in now.items() if not outcomes.kept.awaited(place[1])]
            with self._lock:
                for place in gone:
                    # A coroutine may have begun to await it since. It registers itself before it calls `add`.
                    if not awaited[place][1].kept.awaited(place[1]):
                        del awaited[place]
                if not awaited:
                    return
                now = dict(awaited)
            self._fetch(now, seconds)
            if seconds is None:
                self._added.wait(LOOK_AGAIN)
                self._added.clear()

    @staticmethod
    def _fetch(awaited: _Awaited, seconds: float | None) -> None:
        clients: dict[int, tuple[Client, list[tuple[_Outcomes, int]]]] = {}
        for (_, message), (client, outcomes) in awaited.items():
            try:
                asked = outcomes.source(message)[0] if client is None else client
            except Exception as error:  # noqa: BLE001 - passed to the waiting callers
                outcomes.kept.fail_waiters(message, error)
                continue
            clients.setdefault(id(asked), (asked, []))[1].append((outcomes, message))
        for client, places in clients.values():
            try:
                fetch(client, places, seconds)
            except Exception as error:  # noqa: BLE001 - as above
                for outcomes, message in places:
                    outcomes.kept.fail_waiters(message, error)
