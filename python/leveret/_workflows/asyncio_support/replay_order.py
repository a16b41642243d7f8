"""Brings the coroutines of a run into the order of an earlier run.

Stored steps take no time. So a stored failure could reach the handler before the branches next to it have passed what
they had done, and a branch could begin a step before the failure has cancelled it. Each therefore waits for its turn.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from contextlib import contextmanager
from typing import TYPE_CHECKING

from leveret._workflows.asyncio_support.branches import here, left_behind
from leveret._workflows.asyncio_support.postponing import ROUNDS, rounds_from_here
from leveret._workflows.asyncio_support.timers import EARLY, seconds_left
from leveret._workflows.replay.calls import tick

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from leveret._workflows.replay.calls import Call

__all__ = ["LAST", "ReplayOrder"]

LAST = math.inf
"""The rank of those that go on together, after all others."""
_POLL_INTERVAL = 0.001
"""Seconds between two polls while a call is at the store, or a timeout is waited for."""


class ReplayOrder:
    """The turns of one run in one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, holds: Callable[[float], bool]) -> None:
        """Create it. `holds` returns whether a rank must wait for a timeout."""
        self.is_ordering = False
        """Whether somebody waits, or the effects of the last turn may still be on their way."""
        self._loop = loop
        self._holds = holds
        self._waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self._calls: dict[asyncio.Future[None], Call] = {}
        self._away = 0
        self._rounds = ROUNDS
        self._quiet = 0

    @contextmanager
    def calling(self, call: Call) -> Generator[None]:
        """Record a call during a `with` block. Nobody gets a turn while it is at the store."""
        done: asyncio.Future[None] = self._loop.create_future()
        self._calls[done] = call
        self._rounds = max(self._rounds, rounds_from_here())
        try:
            yield
        finally:
            del self._calls[done]
            done.set_result(None)
            self._quiet = 0

    @contextmanager
    def away(self) -> Generator[None]:
        """Record that a call is not at the store during a `with` block, so that it may take long."""
        self._away += 1
        self._quiet = 0
        try:
            yield
        finally:
            self._away -= 1

    async def let_others_finish(self) -> None:
        """Wait until no call is at work, and the failures of the last ones have reached the handler."""
        is_among_others = bool(here())
        while self._calls or is_among_others:
            if self._calls:
                await asyncio.wait(list(self._calls))
            await self.wait(LAST)
            is_among_others = False

    async def finish_left_behind(self, *, undos: bool) -> bool:
        """Wait for the calls that a failed `gather` has left behind, and return whether there were some."""
        calls = [each for each in self._calls.items() if left_behind(each[1].branch) and (undos or not each[1].is_undo)]
        for done, call in calls:
            await asyncio.wait([done], timeout=seconds_left(call.timers))
        return bool(calls)

    def cancel_overdue(self) -> None:
        """Cancel the calls that a failed `gather` has taken out of their timeout, if that would have ended."""
        for call in self._calls.values():
            is_overdue = call.timers and (seconds_left(call.timers) or 0) < EARLY and left_behind(call.branch)
            if is_overdue and (task := call.branch[-1].task and call.branch[-1].task()):
                task.cancel()

    async def take(self, rank: float) -> None:
        """Let a call wait until the other branches stand still, and none with a lower rank waits."""
        with self.away():
            await self.wait(rank)

    async def wait(self, rank: float = LAST) -> None:
        """Do what `take` does, outside a call."""
        await self.turn(rank)

    def turn(self, rank: float) -> asyncio.Future[None]:
        """Return the future for which `wait` waits."""
        turn: asyncio.Future[None] = self._loop.create_future()
        heapq.heappush(self._waiting, (rank, tick(), turn))
        self._quiet = 0
        if not self.is_ordering:
            self.is_ordering = True
            self._loop.call_soon(self._poll)
        return turn

    def _poll(self) -> None:
        if len(self._calls) > self._away or (self._waiting and self._holds(self._waiting[0][0])):
            self._quiet = 0
            self._loop.call_later(_POLL_INTERVAL, self._poll)
            return
        self._quiet += 1
        if self._quiet > self._rounds:  # no branch is on its way to a call
            self._quiet, self.is_ordering = 0, False
            while self._waiting and not self.is_ordering:
                rank, _, turn = heapq.heappop(self._waiting)
                if not turn.cancelled():
                    turn.set_result(None)
                self.is_ordering = rank != LAST
        if self.is_ordering:
            self._loop.call_soon(self._poll)
