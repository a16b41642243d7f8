"""What a run's timers have enclosed and cancelled, from the handler's start. Later runs know each by its call site."""

from __future__ import annotations

import time
import weakref
from collections import deque
from contextvars import ContextVar
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from leveret._workflows.asyncio_support.branches import here
from leveret._workflows.replay.call_sites import Stack, site_of
from leveret._workflows.replay.calls import NO_TIME, inside_step, tick

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable
    from concurrent.futures import Future

    from leveret._workflows.replay.calls import Branch

__all__ = ["Alarm", "Scope", "Scopes", "run_scopes", "scopes_around"]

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
    """Whether it is known to hide no stored outcome."""
    is_repeated = False
    """Whether a call waits for its end, because an earlier run has not come to any call in it."""
    has_stored = False
    """Whether the result of a step may still be on its way out of it."""
    rounds = 0
    """Of the event loop, that the result of its deepest step needs for that way."""
    overdue: Future[None] | None = None
    """Made when its timer is postponed, and set after that has had its turn."""
    is_held = False
    """Whether it waits for a replay: see leveret._workflows.asyncio_support.passed_deadlines."""
    resume: Callable[[], object] | None = None
    """Set if its timer was due while it was held."""
    late_timer: Any = None
    """While a `wait_for` is held: its timer, which the context of its older task lacks."""

    def __init__(self, stack: Stack, site: str = "") -> None:
        self.storing: set[object] = set()
        """Has a member for each result that is being stored in it."""
        self.made, self.began = tick(), time.monotonic()
        self.stack, self._site = stack, site
        self.branch = here()
        self.step = inside_step.get()

    @cached_property
    def site(self) -> str:
        """What later runs know it by."""
        return self._site or site_of(self.stack)

    @property
    def is_open(self) -> bool:
        """Whether the task is still in it."""
        handle = self.handle and self.handle()
        return not (self.ended or handle is None or handle.cancelled())

    @property
    def has_no_time(self) -> bool:
        """Whether it was over, or nearly so, when it began."""
        return self.when - self.began < NO_TIME

    def release(self) -> None:
        """Hold it no longer."""
        resume, self.resume, self.late_timer, self.is_held = self.resume, None, None, False
        if resume is not None:
            self.has_stored = False
            resume()

    def end(self) -> None:
        """Record that it has timed out."""
        if not self.ended and (scopes := run_scopes.get()) is not None:
            self.ended = tick()
            scopes.ended.append(self)
            scopes.has_timed_out = True
            scopes.had_no_time |= self.has_no_time


class Alarm(NamedTuple):
    """A task has cancelled one that is not below it: see leveret._workflows.asyncio_support.watchdogs."""

    function: int
    by: Branch
    around: Branch
    """The nearest branch that has both tasks."""
    since: int
    """The tick at which that has made the first of them."""
    at: int
    had_no_time: bool


class Scopes:
    """Those of a handler's task, and of the tasks below it."""

    has_timed_out = had_no_time = False

    def __init__(self, task: asyncio.Task[Any] | None) -> None:
        """Begin without any. A task that the handler has made by `asyncio.Task` may not know the handler's."""
        self.task: Callable[[], asyncio.Task[Any] | None] = weakref.ref(task) if task else lambda: None
        self.ended = deque[Scope](maxlen=_MOST_ENDED)
        self.newest: weakref.WeakKeyDictionary[object, dict[tuple[Stack, bool], Scope]] = weakref.WeakKeyDictionary()
        """By task and call site. A line may set a second timer inside its first."""
        self.sleepers: dict[int, set[Branch]] = {}
        """The unfinished tasks below the handler's that have set a timer outside steps, by `function_of`."""
        self.alarms: set[Alarm] = set()

    def add_alarm(self, alarm: Alarm) -> None:
        """Record that a watchdog may have timed out."""
        self.has_timed_out = True
        if len(self.alarms) < _MOST_ENDED:
            self.alarms.add(alarm)


def scopes_around() -> list[Scope]:
    """Return the open scopes of the caller's task and those above it, without those around the caller's step."""
    if (scopes := run_scopes.get()) is None:
        return []
    tasks = (scopes.task(), *(each.task and each.task() for each in here()))
    found = (each for task in tasks if task for each in list(scopes.newest.get(task, {}).values()))
    return [each for each in found if each.is_open and each.step == inside_step.get()]
