"""The running steps. A retry or an undo must not overtake them."""

from __future__ import annotations

import asyncio
import time
from concurrent import futures
from concurrent.futures import Future
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._base.errors import JobCancelled, SoftTimeLimit
from leveret._base.step_threads import start_step
from leveret._workflows.asyncio_support.timers import Timer, seconds_left, timers_around
from leveret._workflows.waiting import is_wait

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from leveret._workflows.replay.decision import Replay

__all__ = ["INTERRUPTIONS", "RunningSteps"]


INTERRUPTIONS = (asyncio.CancelledError, SoftTimeLimit, JobCancelled, GeneratorExit)
_MOST_THREADS = 32
"""For the plain functions of one job's steps. No job waits for those of another."""


class RunningSteps:
    """Those of one run. Thread-safe."""

    def __init__(self, replay: Replay) -> None:
        self._replay, self._run = replay, replay.run
        self._begun: dict[Future[Any], list[Timer]] = {}
        """Each with the timeouts around it."""
        self.given_up: list[Future[Any]] = []
        """The threads whose callers were cancelled."""
        self._threads: dict[asyncio.AbstractEventLoop, asyncio.Semaphore] = {}

    @contextmanager
    def one(self) -> Generator[None]:
        """Record that a step runs during a `with` block."""
        done: Future[None] = Future()
        self._begun[done] = timers_around()
        began = time.monotonic()
        try:
            self._replay.check_going()  # the run may have ended while this call was at the store
            yield
        finally:
            self._run.slowest_step = max(self._run.slowest_step, time.monotonic() - began)
            del self._begun[done]
            done.set_result(None)

    async def in_thread[T](self, function: Callable[[], T]) -> T:
        """Call the function of the caller's step in a thread, which goes on if the caller is cancelled."""
        async with self._threads.setdefault(asyncio.get_running_loop(), asyncio.Semaphore(_MOST_THREADS)):
            thread = start_step(function)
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
        yield from ((each, None) for each in self._run.abandoned.copy())

    def finish(self, error: BaseException) -> None:
        """End the run of a plain handler, and wait for the steps of other threads as long as their timeouts allow."""
        self._run.is_ending = True
        # With a TimeoutError, the handler may have given up on one, as by `Future.result`.
        if not (isinstance(error, (*INTERRUPTIONS, TimeoutError)) or is_wait(error)):
            for step, seconds in self._each():
                futures.wait([step], seconds)

    async def finish_async(self) -> None:
        """Wait for each step as long as its timeouts allow."""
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
