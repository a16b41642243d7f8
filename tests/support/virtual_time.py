"""A clock for event loops that stands still while there is work, and then jumps to the next timer."""

from __future__ import annotations

import asyncio
import itertools
import selectors
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

ROUNDS = 100
"""Of an event loop: enough for a timer's cancellation to reach each task."""


class VirtualTime:
    """Replaces `time.monotonic` and new event loops. So no timeout depends on the speed of the machine."""

    def __init__(self, monkeypatch):
        """Start at 0."""
        self.seconds, self._readings = 0.0, itertools.count()
        self._threads = threads = []
        clock, submit = self, ThreadPoolExecutor.submit

        def counted(*args, **kwargs):
            threads.append(future := submit(*args, **kwargs))
            asyncio.get_running_loop().call_soon(follow, future)  # so that the caller hears of its end first
            return future

        def follow(future):
            asyncio.wrap_future(future).add_done_callback(lambda done: finished(future, done))

        def finished(future, done):
            _ = done.cancelled() or done.exception()  # or asyncio would log it
            with suppress(ValueError):
                threads.remove(future)

        class Selector(selectors.DefaultSelector):
            def select(self, timeout=None):
                if timeout and threads:
                    return super().select(0.01)
                clock.seconds += timeout or 0
                return super().select(timeout and 0)

        def new_loop():
            return asyncio.SelectorEventLoop(Selector())

        monkeypatch.setattr(time, "monotonic", self._read)
        monkeypatch.setattr(ThreadPoolExecutor, "submit", counted)
        monkeypatch.setattr(asyncio, "new_event_loop", new_loop)
        monkeypatch.setattr(asyncio.events, "new_event_loop", new_loop)

    def _read(self):
        return self.seconds + next(self._readings) * 1e-9  # nothing takes no time at all

    def block(self, seconds, loop):
        """Let time pass in a thread, and wait until an event loop, if there is one, has dealt with its timers."""
        done = threading.Event()

        def count(left):
            self.seconds += seconds if left == ROUNDS else 0
            loop.call_soon(count, left - 1) if left else done.set()

        if loop is None:
            self.seconds += seconds
            return
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(count, ROUNDS)
        while loop.is_running() and not done.wait(0.01):
            pass

    async def join(self):
        """Wait for the threads that have outlived their callers."""
        if self._threads:
            await asyncio.gather(*map(asyncio.wrap_future, self._threads), return_exceptions=True)
        self._threads.clear()
