"""What a run's timers have enclosed and cancelled. It is recorded from the handler's start, before it uses any step."""

from __future__ import annotations

import weakref
from collections import deque
from contextvars import ContextVar
from functools import cached_property
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.branches import here, tick
from leveret._workflows.asyncio_support.call_sites import site_of

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from leveret._workflows.asyncio_support.call_sites import Stack

__all__ = ["Scope", "Scopes", "inside_step", "run_scopes", "scopes_around"]

inside_step: ContextVar[str | None] = ContextVar("leveret.step", default=None)
"""The name of the step whose function runs."""
run_scopes: ContextVar[Scopes | None] = ContextVar("leveret.scopes", default=None)
"""Set once the handler's task has made a timer or another task."""
_MOST_ENDED = 10_000
"""As many as a job may have steps. In a job without steps, nothing takes them out."""


class Scope:
    """What a task, and the tasks below it, do while one of its timers is set."""

    handle: Callable[[], asyncio.Handle | None] | None = None
    when = 0.0
    """Like `handle`, that of its timer."""
    ended = 0
    """The tick at which its timer has led to a cancellation."""
    first = ""
    """The name of its first call."""
    may_end = False
    """Whether it is known that no earlier run has got through it."""
    is_repeated = False
    """Whether a call waits for its end, because an earlier run has not come to any call in it."""

    def __init__(self, stack: Stack) -> None:
        """Create it in its task."""
        self.stack = stack
        self.branch = here()
        self.step = inside_step.get()

    @cached_property
    def site(self) -> str:
        """What later runs know it by."""
        return site_of(self.stack)

    @property
    def is_open(self) -> bool:
        """Whether the task is still in it."""
        handle = self.handle and self.handle()
        return not (self.ended or handle is None or handle.cancelled())

    def end(self) -> None:
        """Record that it has timed out."""
        if not self.ended and (scopes := run_scopes.get()) is not None:
            self.ended = tick()
            scopes.ended.append(self)
            scopes.has_timed_out = True


class Scopes:
    """Those of a handler's task, and of the tasks below it."""

    has_timed_out = False

    def __init__(self, task: asyncio.Task[Any] | None) -> None:
        """Begin without any. A task that the handler has made by `asyncio.Task` may not know the handler's."""
        self.task: Callable[[], asyncio.Task[Any] | None] = weakref.ref(task) if task else lambda: None
        self.ended = deque[Scope](maxlen=_MOST_ENDED)
        self.newest: weakref.WeakKeyDictionary[object, dict[Stack, Scope]] = weakref.WeakKeyDictionary()
        """By task and call site."""


def scopes_around() -> list[Scope]:
    """Return the open scopes of the caller's task and those above it, without those around the caller's step."""
    if (scopes := run_scopes.get()) is None:
        return []
    tasks = (scopes.task(), *(each.task and each.task() for each in here()))
    found = (each for task in tasks if task for each in list(scopes.newest.get(task, {}).values()))
    return [each for each in found if each.is_open and each.step == inside_step.get()]
