"""What a deadline of `job.timeout` does to coroutines. It needs no hook in the event loop."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, cast

from leveret._base.clock import now
from leveret._workflows.replay.calls import inside_step
from leveret._workflows.replay.deadlines import past_deadline
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from contextlib import AbstractContextManager

    from leveret._workflows.replay.deadlines import Deadline
    from leveret._workflows.run import Run

__all__ = ["Block", "await_in_time", "await_siblings"]


_POLL_INTERVAL = 0.01


class Block:
    """What `job.timeout` returns. It explains the `async with` that `asyncio.timeout` leaves behind."""

    def __init__(self, manager: AbstractContextManager[None]) -> None:
        self._manager = manager

    def __enter__(self) -> None:
        self._manager.__enter__()

    def __exit__(self, *error: Any) -> None:  # noqa: PYI036 - they are passed on
        self._manager.__exit__(*error)

    async def __aenter__(self) -> None:
        raise final(TypeError('cannot use job.timeout with "async with": it awaits nothing; write a plain "with"'))

    async def __aexit__(self, *_error: object) -> None:
        """Never called."""


class _StepTimer:
    """Cancels the caller's task at a deadline, but not during a call of the step's function: that has its own."""

    def __init__(self, deadline: Deadline, step: str) -> None:
        self._deadline, self._step = deadline, step
        self._task = cast("asyncio.Task[Any]", asyncio.current_task())
        self._cancelling: int = self._task.cancelling()
        self._has_fired = self._has_calls = False
        self._loop = asyncio.get_running_loop()
        when = self._loop.time() + (deadline.until - now()) / 1000
        # The hooks would take a timer that a task sets for one of the handler's timeouts.
        self._handle = self._loop.call_soon(self._set, when)

    def _set(self, when: float) -> None:
        self._handle = self._loop.call_at(when, self._fire)

    def _fire(self) -> None:
        had_calls, self._has_calls = self._has_calls, self._step in self._deadline.calls.copy().values()
        if self._has_calls or had_calls:  # the result of the last one may be on its way
            self._set(self._loop.time() + _POLL_INTERVAL)
        else:
            self._has_fired = self._task.cancel()

    def stop(self) -> bool:
        """Stop it. Return whether it has cancelled the task, and nothing else has."""
        self._handle.cancel()
        has_fired, self._has_fired = self._has_fired, False
        return has_fired and self._task.uncancel() <= self._cancelling


async def await_in_time[T](run: Run, deadline: Deadline, step: str, work: Awaitable[T]) -> T:
    """Await what the function of a step has returned. Raises TimedOut if the deadline has cancelled it."""
    timer = _StepTimer(deadline, step)
    try:
        return await work
    except asyncio.CancelledError as cancellation:
        if timer.stop():
            raise past_deadline(run, "step", step, deadline.name) from cancellation
        raise
    finally:
        timer.stop()


async def await_siblings(deadline: Deadline, stand_still: Callable[[], Awaitable[None]]) -> None:
    """Wait until the other branches in a deadline have their outcomes, so that the fallback knows them.

    `stand_still` waits until no branch is at the store, or on its way to a call.
    """

    def are_running() -> bool:
        return any(call.has_begun and step == inside_step.get() for call, step in deadline.calls.copy().items())

    await stand_still()
    while are_running():
        while are_running():  # noqa: ASYNC110 - they may be in other threads
            await asyncio.sleep(_POLL_INTERVAL)
        await stand_still()
