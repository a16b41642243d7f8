"""The steps of a run whose functions are running. A retry or an undo must not overtake them."""

from __future__ import annotations

import asyncio
import time
from concurrent import futures
from concurrent.futures import Future
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.timers import seconds_left, timers_around

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from leveret._workflows.asyncio_support.timers import Timer

__all__ = ["RunningSteps"]

_MOST_THREADS = 32
_CLOCK_TICK = 10
"""Milliseconds by which the clock of the grace period may be behind."""


class RunningSteps:
    """Those of one run. Thread-safe."""

    def __init__(self, grace_left: Callable[[], int | None]) -> None:
        """Create it. `grace_left` gives the milliseconds until a stopping worker interrupts them."""
        self._grace_left = grace_left
        self.longest = 0.0
        """Seconds of the slowest step."""
        self._begun: dict[Future[Any], list[Timer]] = {}
        """Each with the timeouts around it."""
        self.given_up: list[Future[Any]] = []
        """The threads whose callers were cancelled."""
        self._threads: dict[asyncio.AbstractEventLoop, asyncio.Semaphore] = {}

    @property
    def threads(self) -> asyncio.Semaphore:
        """For the plain functions of steps in the caller's event loop."""
        return self._threads.setdefault(asyncio.get_running_loop(), asyncio.Semaphore(_MOST_THREADS))

    @property
    def are_cut_off(self) -> bool:
        """Whether the grace period has ended."""
        return (left := self._grace_left()) is not None and left <= _CLOCK_TICK

    @contextmanager
    def one(self) -> Generator[None]:
        """Record that a step runs during a `with` block."""
        done: Future[None] = Future()
        self._begun[done] = timers_around()
        began = time.monotonic()
        try:
            yield
        finally:
            self.longest = max(self.longest, time.monotonic() - began)
            del self._begun[done]
            done.set_result(None)

    async def result_of(self, thread: Future[Any]) -> Any:
        """Wait for the thread of the caller's step, which goes on if the caller is cancelled."""
        self._begun[thread] = timers_around()
        thread.add_done_callback(self._begun.pop)
        try:
            return await asyncio.wrap_future(thread)
        except asyncio.CancelledError:
            self.given_up.append(thread)
            thread.add_done_callback(self.given_up.remove)
            raise
        finally:
            del thread  # its exception would keep this frame in a circle

    def _each(self) -> Iterator[tuple[Future[Any], float | None]]:
        seen: set[Future[Any]] = set()
        while new := [each for each in self._begun.copy().items() if each[0] not in seen]:
            for step, timers in new:
                seen.add(step)
                yield step, seconds_left(timers)

    def finish(self) -> None:
        """Wait for each step, for as long as its timeouts leave it."""
        for step, seconds in self._each():
            futures.wait([step], seconds)

    async def finish_async(self) -> None:
        """Do what `finish` does, without blocking the event loop."""
        for step, seconds in self._each():
            await _wait(step, seconds)

    async def finish_given_up(self) -> None:
        """Wait for the threads whose callers were cancelled."""
        for thread in self.given_up.copy():
            await _wait(thread, None)


async def _wait(step: Future[Any], seconds: float | None) -> None:
    done = asyncio.wrap_future(step)
    done.add_done_callback(lambda each: each.cancelled() or each.exception())  # or asyncio would log it
    await asyncio.wait([done], timeout=seconds)
