"""The event loop on which a worker process runs its coroutines.

asyncio is imported at its first use. With ssl it takes a quarter of the memory of a process that runs no coroutines.
"""

from __future__ import annotations

from _queue import SimpleQueue  # the one in `queue` may be for green threads
from collections import deque
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from leveret._base.blocking import new_lock, start_thread
from leveret._base.worker_failures import returning

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Coroutine, Iterable
    from contextvars import Context

    from leveret._core import PendingJob

_PATIENCE = 1.0
"""Seconds that cancelled coroutines get to finish."""


class Coroutines:
    """The event loop for all coroutine tasks of a process. It runs on its own thread, which starts at the first use."""

    def __init__(self, concurrency: int) -> None:
        """Create it. At most `concurrency` coroutines of jobs run at the same time."""
        self._room: SimpleQueue[None] = SimpleQueue()
        """One entry for each coroutine that may start: a semaphore that costs a tenth of `threading.Semaphore`."""
        for _ in range(concurrency):
            self._room.put(None)
        self._lock = new_lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: Any = None
        self._waiting: deque[tuple[Coroutine[Any, Any, Any], Context, PendingJob]] = deque()
        self._woken = False
        self._running: dict[Coroutine[Any, Any, Any], tuple[asyncio.Task[None], Context]] = {}
        self._stopped = False
        self._ended = False
        _loops.add(self)

    def spawn(self, coroutine: Coroutine[Any, Any, Any], context: Context, pending: PendingJob) -> None:
        """Run a job's coroutine, and wait for room first. Pool threads call this, many at the same time.

        The event loop is woken once for all coroutines that were added before it runs. After `stop` no coroutine starts
        any more, and another worker runs the job.
        """
        self._room.get()
        if self._stopped:
            coroutine.close()
            self._room.put(None)  # for the next thread that waits
            return
        try:
            loop = self.loop()
        except (RuntimeError, OSError) as error:  # no thread, or no file descriptor
            coroutine.close()
            context.run(pending.failed, returning(error))
            self._room.put(None)
            return
        self._waiting.append((coroutine, context, pending))
        with self._lock:
            wake, self._woken = not self._woken, True
        if wake:
            loop.call_soon_threadsafe(self._begin, loop)

    def _begin(self, loop: asyncio.AbstractEventLoop) -> None:
        """Start the waiting coroutines. Called in the event loop."""
        with self._lock:
            self._woken = False
        while self._waiting:
            coroutine, context, pending = self._waiting.popleft()
            finishing = self._finish(coroutine, context, pending)
            try:
                task = loop.create_task(finishing, context=context)
            except Exception as error:  # noqa: BLE001 - of the program's task factory
                finishing.close()
                coroutine.close()
                pending.failed(error)
                self._room.put(None)
                continue
            if not task.done():  # an eager task may be
                self._running[coroutine] = task, context

    async def _finish(self, coroutine: Coroutine[Any, Any, Any], context: Context, pending: PendingJob) -> None:
        """Run a coroutine, and report its result or its exception."""
        if coroutine not in self._running:  # an eager task, which may block the loop
            self._running[coroutine] = import_module("asyncio").current_task(), context
        try:
            try:
                # It may have waited long for room, or for a handler that blocks the loop.
                while pending.must_wait():  # the news is in memory that another process writes
                    import asyncio

                    await asyncio.sleep(0.01)
                if pending.end_if_cancelled():
                    coroutine.close()
                    return
                result = await coroutine
            except BaseException as error:  # noqa: BLE001 - SystemExit and its like end the job, not the worker
                coroutine.close()  # if it has not started
                pending.failed(error)
            else:
                pending.succeeded(result)
        finally:
            # A callback of the task would need one more turn of the loop for each job.
            self._running.pop(coroutine, None)
            self._room.put(None)

    def cancel(self, which: Callable[[Context], bool]) -> None:
        """Cancel the coroutines whose contexts `which` returns True for, once each. Called by other threads."""

        def begin() -> None:
            for task, context in self._running.values():
                if not task.cancelling() and which(context):
                    task.get_loop().call_soon(task.cancel)  # after its first step, so that it can clean up

        loop = self._loop
        if loop is not None:
            with suppress(RuntimeError):  # it was closed
                loop.call_soon_threadsafe(begin)

    def running(self) -> Iterable[tuple[asyncio.Task[None], Context]]:
        """Return the tasks of jobs with their contexts. Other threads may call it, also while the loop is blocked."""
        return self._running.copy().values()

    def loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, and start it first if necessary."""
        loop = self._loop
        if loop is not None:
            return loop
        import asyncio

        from leveret._workflows.asyncio_support.timers import watch

        with self._lock:
            if self._loop is None:
                loop = asyncio.new_event_loop()
                try:
                    watch(loop)
                    self._thread = start_thread(partial(self._serve, loop), "leveret-coroutines")
                except RuntimeError:
                    loop.close()
                    raise
                self._loop = loop
            return self._loop

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        import asyncio

        asyncio.set_event_loop(loop)
        while not self._ended:
            # SystemExit and KeyboardInterrupt in a task also arrive here, after the code that awaits the task has got
            # them. A handler may also stop the loop. Neither affects the other jobs.
            with suppress(BaseException):
                loop.run_forever()
        loop.close()

    def stop(self) -> None:
        """Cancel the remaining coroutines and stop the loop. Idempotent. Do not call it in the loop.

        A coroutine that does not finish within a second, or blocks the loop with a call, is abandoned together with the
        loop, in the same way as a thread that runs a function.
        """
        self._stopped = True
        with self._lock:
            loop, self._loop = self._loop, None
            thread, self._thread = self._thread, None
        if loop is None or thread is None:
            return
        import asyncio

        asyncio.run_coroutine_threadsafe(self._cancel(), loop)
        thread.join(_PATIENCE)

    async def _cancel(self) -> None:
        """Cancel the coroutines, wait until they have finished, and stop the loop."""
        import asyncio

        while self._waiting:
            self._waiting.popleft()[0].close()  # deleting its PendingJob reports the failure
        tasks = [task for task, _ in self._running.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        loop = asyncio.get_running_loop()
        await loop.shutdown_asyncgens()
        self._ended = True
        loop.stop()


_loops: WeakSet[Coroutines] = WeakSet()


def cancel_coroutines(which: Callable[[Context], bool]) -> None:
    """Cancel the coroutines of jobs whose contexts `which` returns True for, in all event loops of this process."""
    for each in list(_loops):
        each.cancel(which)


def running_coroutines() -> list[tuple[asyncio.Task[None], Context]]:
    """Return the tasks of jobs with their contexts, in all event loops of this process."""
    return [pair for each in list(_loops) for pair in each.running()]
