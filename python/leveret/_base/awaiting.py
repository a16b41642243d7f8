"""Lets plain code use async middleware and lifespans: they run on an event loop of another thread, while it waits.

Context variables pass in both directions, as if the code had used `await` or `async with` itself.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import AbstractAsyncContextManager, suppress
from contextvars import Context, ContextVar, Token, copy_context
from typing import TYPE_CHECKING, Any

from leveret._base.blocking import new_lock, start_thread
from leveret._base.worker_loops import worker_loops

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

type GetLoop = Callable[[], asyncio.AbstractEventLoop]
"""Returns an event loop, and starts it first if necessary."""

_LOOK_AGAIN = 0.5
"""Seconds after which a waiting thread checks that the loop is still open."""
_UNSET = object()


def _adopt(context: Context) -> list[Token[Any]]:
    """Give the current context the values of another one."""
    return [variable.set(value) for variable, value in context.items() if variable.get(_UNSET) is not value]


class _Call:
    """An asyncio task for which a thread waits. It starts with a copy of that thread's context."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.context = copy_context()
        self.done = False
        self.error: BaseException | None = None
        self._result: Any = None
        self._task: asyncio.Task[None] | None = None
        self._news = new_lock()
        self._news.acquire()

    def start(self, function: Callable[[], Awaitable[Any]]) -> None:
        """Start the task."""
        self.loop.call_soon_threadsafe(self._begin, function)

    def _begin(self, function: Callable[[], Awaitable[Any]]) -> None:
        self._task = self.loop.create_task(self._run(function), context=self.context)

    async def _run(self, function: Callable[[], Awaitable[Any]]) -> None:
        try:
            self._result = await function()
        except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
            self.error = error
        self.done = True
        self.wake()

    def wake(self) -> None:
        """Let the waiting thread check its condition. Called in the loop."""
        with suppress(RuntimeError):  # it is released already
            self._news.release()

    def wait(self, until: Callable[[], bool] = bool) -> None:
        """Wait until the task is done or the condition is true. Cancels the task if this thread is interrupted."""
        try:
            while not (self.done or until() or self.loop.is_closed()):
                self._news.acquire(timeout=_LOOK_AGAIN)
        except BaseException:
            self.soon(self._cancel)
            raise

    def _cancel(self) -> None:
        if self._task is not None:
            self.loop.call_soon(self._task.cancel)  # after its first step, so that it can clean up

    def soon(self, function: Callable[..., object], *args: object) -> None:
        """Call a function in the loop, unless the loop is closed."""
        with suppress(RuntimeError):
            self.loop.call_soon_threadsafe(function, *args)

    def result(self) -> Any:
        """Return what the task returned, or raise what it raised. Call it after `wait`."""
        if not self.done:
            raise RuntimeError("cannot finish async middleware or an async lifespan: its event loop has been closed")
        _adopt(self.context)
        if self.error is not None:
            raise self.error
        return self._result


def awaited(pending: Awaitable[Any], loop: asyncio.AbstractEventLoop) -> Any:
    """Await something on a loop that another thread runs, and return its result."""
    call = _Call(loop)
    call.start(lambda: pending)
    call.wait()
    return call.result()


class _NotCancellable(asyncio.Future[Any]):
    """A task that is cancelled while it awaits this future gets its `CancelledError` when the future is done."""

    def cancel(self, msg: Any = None) -> bool:  # noqa: ARG002 - as in the base
        return False


class Entered:
    """An async context manager for a plain `with`. One asyncio task enters and leaves it, as anyio requires."""

    def __init__(
        self,
        manager: AbstractAsyncContextManager[Any],
        loop: asyncio.AbstractEventLoop,
        ended_early: Callable[[BaseException | None], None] | None = None,
    ) -> None:
        """Take a loop that another thread runs.

        If the manager cancels its own block, as a timeout or a task group does, it is left immediately, and
        `ended_early` gets its exception. Without that function the cancellation waits for the end of the `with` block,
        because a thread cannot be cancelled.
        """
        self._manager = manager
        self._ended_early = ended_early
        self._call = _Call(loop)
        self._left: asyncio.Future[Any] = (asyncio.Future if ended_early else _NotCancellable)(loop=loop)
        self._inside = False
        self._tokens: list[Token[Any]] = []

    def __enter__(self) -> None:
        self._call.start(self._hold)
        try:
            self._call.wait(lambda: self._inside)
        except BaseException as error:
            self._call.soon(self._leave, error, Context())
            raise
        if not self._inside:
            self._call.result()  # raises
        self._tokens = _adopt(self._call.context)

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object, /) -> bool:
        """Leave the manager. Return whether it suppresses the exception."""
        self._call.soon(self._leave, error, copy_context())
        self._call.wait()
        for token in self._tokens:
            if token.var not in self._call.context:  # the manager has reset it
                token.var.reset(token)
        return bool(self._call.result())

    def _leave(self, error: BaseException | None, context: Context) -> None:
        if not self._left.done():
            self._left.set_result((error, context))

    async def _hold(self) -> bool | None:
        await self._manager.__aenter__()
        self._inside = True
        self._call.wake()
        error: BaseException | None = None
        try:
            await self._left
        except asyncio.CancelledError as cancelled:
            error = cancelled
        if self._ended_early is not None and self._left.cancelled():
            try:
                await self._exit(error)
            except BaseException as raised:
                self._ended_early(raised)
                raise
            self._ended_early(None)
            return False
        raised_in_block, context = self._left.result()
        _adopt(context)
        return await self._exit(error if raised_in_block is None else raised_in_block)

    def _exit(self, error: BaseException | None) -> Awaitable[bool | None]:
        if error is None:
            return self._manager.__aexit__(None, None, None)
        return self._manager.__aexit__(type(error), error, error.__traceback__)


callers_loop: ContextVar[asyncio.AbstractEventLoop] = ContextVar("leveret.callers_loop")
"""In a thread that sends for a coroutine: the loop of that coroutine."""
_spare: dict[int, asyncio.AbstractEventLoop] = {}
"""By process id: the loop for programs that have no other. It stays open, so connections made on it stay usable."""


def loop_for_sending(app: object) -> asyncio.AbstractEventLoop | None:
    """Return the loop for an app's async `sending`, for a caller that cannot await. None if the caller blocks it."""
    loop = callers_loop.get(None) or next((get() for each, get in reversed(worker_loops) if each is app), None)
    blocked = asyncio._get_running_loop()  # noqa: SLF001 - documented
    if loop is None or loop is blocked:
        loop = _spare.get(os.getpid()) or _start_spare()
    return None if loop is blocked else loop


def _start_spare() -> asyncio.AbstractEventLoop:
    made = asyncio.new_event_loop()
    loop = _spare.setdefault(os.getpid(), made)  # atomic, so it needs no lock
    if loop is made:
        try:
            start_thread(loop.run_forever, "leveret-sending")
        except RuntimeError:  # the next caller tries again
            _spare.pop(os.getpid()).close()
            raise
    else:
        made.close()
    return loop
