"""Postpones a timeout while a step's result is being stored. Otherwise a job would pay, and then take its fallback."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

from leveret._workflows.asyncio_support.branches import depth_of, here
from leveret._workflows.asyncio_support.timeout_scopes import Scope, scopes_around

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

_POLL_INTERVAL = 0.01
ROUNDS = 32
"""Of the event loop, for a result or a cancellation to pass through a few nested tasks."""


def rounds_from_here() -> int:
    """Return `ROUNDS`, or more for a deeply nested caller. Each `gather` or `TaskGroup` takes up to four."""
    return max(ROUNDS, 4 * (depth_of(here()) + 2))


@contextmanager
def postponing_timeouts() -> Generator[None]:
    """Keep the timers around the caller from firing during a `with` block. Any thread."""
    scopes, mine = scopes_around(), object()
    for scope in scopes:
        scope.storing.add(mine)
    try:
        yield
    finally:
        for scope in scopes:
            scope.has_stored = True
            scope.storing.remove(mine)


def _after(rounds: int, function: Callable[[], object]) -> None:
    asyncio.get_running_loop().call_soon(partial(_after, rounds - 1, function) if rounds else function)


def postpone(scope: Scope, handle: asyncio.Handle, fire: Callable[[], object]) -> None:
    """Call the function of a timer that is due when the results in its scope have arrived, unless it is cancelled."""
    overdue = scope.overdue = Future[None]()
    overdue.set_running_or_notify_cancel()  # so that a cancelled call does not cancel it

    def check() -> None:
        if scope.storing:
            asyncio.get_running_loop().call_later(_POLL_INTERVAL, check)
        elif scope.has_stored:
            scope.has_stored = False
            _after(max(ROUNDS, scope.rounds), check)
        else:
            _after(ROUNDS, partial(overdue.set_result, None))
            if not handle.cancelled():
                fire()

    check()


async def await_due_timeouts(*, one_has_ended: bool) -> None:
    """Let the timers around the caller fire if they are due, so that no step begins after its deadline."""
    scopes = scopes_around()
    if one_has_ended or (scopes and min(each.when for each in scopes) <= time.monotonic()):
        await await_cancellations()
    for scope in scopes:
        scope.rounds = max(scope.rounds, rounds_from_here())
        if scope.overdue is not None:
            await asyncio.wrap_future(scope.overdue)
            # At least one: anyio puts off the cancellation of a task whose future has just got its result.
            for _ in range(1 + rounds_from_here() - ROUNDS):
                await asyncio.sleep(0)


async def await_cancellations() -> None:
    """Let the cancellation of a timer that has just fired reach the caller."""
    for _ in range(rounds_from_here()):
        await asyncio.sleep(0)
