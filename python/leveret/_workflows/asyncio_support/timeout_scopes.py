"""What a run's timers have enclosed and cancelled. It is noted from the handler's start, before it uses any step."""

from __future__ import annotations

import weakref
from collections import deque
from contextvars import ContextVar
from functools import cached_property
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.branches import here, tick
from leveret._workflows.asyncio_support.call_sites import place_of

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from leveret._workflows.asyncio_support.call_sites import Stack

__all__ = ["Block", "Blocks", "blocks_around", "inside_step", "run_blocks"]

inside_step: ContextVar[str | None] = ContextVar("leveret.step", default=None)
"""The name of the step whose function runs."""
run_blocks: ContextVar[Blocks | None] = ContextVar("leveret.blocks", default=None)
"""Set once the handler's task has made a timer or another task."""
_MOST_ENDED = 10_000
"""As many as a job may have steps. In a job without steps, nothing takes them out."""


class Block:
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
    def place(self) -> str:
        """What later runs know it by."""
        return place_of(self.stack)

    @property
    def is_open(self) -> bool:
        """Whether the task is still in it."""
        handle = self.handle and self.handle()
        return not (self.ended or handle is None or handle.cancelled())

    def end(self) -> None:
        """Note that it has timed out."""
        if not self.ended and (blocks := run_blocks.get()) is not None:
            self.ended = tick()
            blocks.ended.append(self)
            blocks.has_timed_out = True


class Blocks:
    """Those of a handler's task, and of the tasks below it."""

    has_timed_out = False

    def __init__(self, task: asyncio.Task[Any] | None) -> None:
        """Begin without any. A task that the handler has made by `asyncio.Task` may not know the handler's."""
        self.task: Callable[[], asyncio.Task[Any] | None] = weakref.ref(task) if task else lambda: None
        self.ended = deque[Block](maxlen=_MOST_ENDED)
        self.newest: weakref.WeakKeyDictionary[object, dict[Stack, Block]] = weakref.WeakKeyDictionary()
        """By task and place."""


def blocks_around() -> list[Block]:
    """Return the open blocks of the caller's task and those above it, without those around the caller's step."""
    if (blocks := run_blocks.get()) is None:
        return []
    tasks = (blocks.task(), *(each.task and each.task() for each in here()))
    found = (each for task in tasks if task for each in list(blocks.newest.get(task, {}).values()))
    return [each for each in found if each.is_open and each.step == inside_step.get()]
