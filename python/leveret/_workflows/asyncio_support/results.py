"""Follows results on their way to the handler, for the timeouts that cannot wait: watchdogs, and unseen timers."""

from __future__ import annotations

import asyncio
import math
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.postponing import rounds_from_here
from leveret._workflows.asyncio_support.timeout_scopes import run_scopes
from leveret._workflows.replay.call_sites import has_names, sleeping_stack
from leveret._workflows.replay.calls import NO_TIME, is_within

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._workflows.replay.calls import Branch, Call
    from leveret._workflows.replay.unseen_timers import Due

__all__ = ["Results", "older_watchdogs"]


class Results:
    """Those of one run."""

    def __init__(self) -> None:
        self._awaited: set[Call] = set()
        self._returned: dict[tuple[asyncio.AbstractEventLoop, Branch], tuple[str, float, int]] = {}
        """The last call of each branch: its name, when it began, and the rounds that its result may still need."""

    @contextmanager
    def awaited(self, call: Call, *, is_watched: bool) -> Generator[None]:
        """Record a call during a `with` block, and then its result if it `is_watched` or a task has slept."""
        self._awaited.add(call)
        try:
            yield
        finally:
            self._awaited.remove(call)
        if is_watched or ((scopes := run_scopes.get()) and scopes.sleepers):
            loop = asyncio.get_running_loop()
            if (loop, call.branch) not in self._returned:
                loop.call_soon(self._count, loop, call.branch)
            self._returned[loop, call.branch] = call.name, call.began_at, rounds_from_here()

    def _count(self, loop: asyncio.AbstractEventLoop, branch: Branch) -> None:
        name, began, rounds = self._returned.pop((loop, branch))
        if rounds:
            self._returned[loop, branch] = name, began, rounds - 1
            loop.call_soon(self._count, loop, branch)

    def on_its_way(self, branch: Branch, due: float) -> str:
        """Return such a call in a branch, or nothing. A timer that was `due` long before it has not raced with it."""
        calls = [(each.branch, each.name, each.began_at) for each in self._awaited.copy()]
        calls += [(its, *each[:2]) for (loop, its), each in self._returned.copy().items() if loop.is_running()]
        return next((name for its, name, began in calls if is_within(its, branch) and began < due + NO_TIME), "")


class _Sleeper:
    """Stands for the unseen timer of a watchdog."""

    def __init__(self, task: asyncio.Task[Any]) -> None:
        self._task = task

    def when(self) -> float:
        task = self._task
        is_awake = task.done() or getattr(task.get_coro(), "cr_running", False)
        return 0 if is_awake and not self.cancelled() else math.inf

    def cancelled(self) -> bool:
        return self._task.cancelling() > 0


def older_watchdogs() -> list[Due]:
    """Return those in a loop that has just got its hooks. They are known by their code, which sleeps and cancels."""
    return [_Sleeper(task) for task in asyncio.all_tasks() if has_names(sleeping_stack(task), "sleep", "cancel")]
