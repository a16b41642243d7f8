"""What asyncio does not tell: which task has made which, what waits for it, and which timeouts are around it.

Steps need this to repeat a handler's way. Only the event loop of a worker notes them. In other loops, and in threads,
code counts as part of the task that has started it, and has no timeouts.
"""

from __future__ import annotations

import asyncio
import itertools
import time
import traceback
import weakref
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

__all__ = [
    "Branch",
    "Timer",
    "branch",
    "is_older_sibling",
    "is_raced",
    "is_within",
    "left_behind",
    "seconds_left",
    "tick",
    "timers_around",
    "watch",
]

_DEEPEST = 64
"""A task below so many others counts as part of its parent, so that a chain of tasks does not fill the memory."""
_EXPIRING = {"_on_timeout", "_release_waiter"}
"""The callbacks of `asyncio.timeout`, and of `asyncio.wait_for` in Python 3.11."""

tick = itertools.count(1).__next__
"""Orders the events of this process."""
Branch = tuple[tuple[int, "weakref.ref[asyncio.Task[Any]]"], ...]
"""The tasks on the way from the handler to some code, each with the tick at which it was made."""
branch: ContextVar[Branch] = ContextVar("leveret.branch", default=())
_timers: ContextVar[tuple[Timer, ...]] = ContextVar("leveret.timers", default=())


class Timer:
    """Ends a timeout."""

    handle: asyncio.TimerHandle
    calls = 0
    """How many calls of the job are going on in its block."""
    between_calls: Callable[[], None] | None = None
    """Called if it fires while there are none."""

    def __init__(self, owner: object, callback: Callable[..., object], args: tuple[Any, ...]) -> None:
        """Create it for the object that stands for the timeout in asyncio."""
        self.owner = owner
        self.has_fired = False
        self._callback = callback
        self._args = args

    @property
    def is_set(self) -> bool:
        """Whether it may still fire."""
        return not (self.has_fired or self.handle.cancelled())

    def fire(self) -> None:
        """End the timeout now."""
        self.has_fired = True
        self.handle.cancel()
        if self.between_calls is not None and not self.calls:
            self.between_calls()
        self._callback(*self._args)

    def has_raised(self, error: BaseException) -> bool:
        """Tell whether an exception is the TimeoutError of this timeout."""
        innermost = [frame for frame, _ in traceback.walk_tb(error.__traceback__)][-1:]
        return any(each is self.owner for frame in innermost for each in frame.f_locals.values())


def timers_around() -> list[Timer]:
    """Return the timers of the timeouts around the caller, the innermost first."""
    return [each for each in reversed(_timers.get()) if each.is_set]


def seconds_left(timers: Iterable[Timer]) -> float | None:
    """Return when the first timer fires, or would have if its block had not been left."""
    return min(
        (0 if each.has_fired else max(0, each.handle.when() - time.monotonic()) for each in timers), default=None
    )


def is_older_sibling(of: Branch, at: int) -> bool:
    """Tell whether the caller is in a task that ran next to a branch at some tick, and is not above it."""
    return next((mine[0] < at for mine, its in zip(branch.get(), (*of, None), strict=False) if mine != its), False)


def is_within(inner: Branch, outer: Branch) -> bool:
    """Tell whether a branch is another one, or below it."""
    return inner[: len(outer)] == outer


def _callbacks(task: object) -> list[Any]:
    return [each for each, _ in getattr(task, "_callbacks", None) or ()]


def _variable(callback: Any, of: str, name: str) -> Any:
    """Return a variable of the function of asyncio that has made a callback. None for other callbacks."""
    if not getattr(callback, "__qualname__", "").startswith(f"{of}.<locals>"):
        return None
    cells = zip(callback.__code__.co_freevars, callback.__closure__ or (), strict=True)
    return next((cell.cell_contents for each, cell in cells if each == name), None)


def left_behind(of: Branch) -> int:
    """Return the tick of a task for which nothing waits, because its `gather` has failed. 0 if a branch has none."""
    for made, task in of:
        gathers = [_variable(each, "gather", "outer") for each in _callbacks(task())]
        if gathers and all(asyncio.isfuture(each) and each.done() for each in gathers):
            return made
    return 0


def is_raced(of: Branch) -> bool:
    """Tell whether the handler waits for the first of several tasks, and one of them is in a branch."""
    return any(
        getattr(each, "__qualname__", "").startswith(("as_completed.", "_AsCompletedIterator."))
        or _variable(each, "_wait", "return_when") == asyncio.FIRST_COMPLETED
        for _, task in of
        for each in _callbacks(task())
    )


def watch(loop: Any) -> None:
    """Note the tasks and timeouts of an event loop from now on."""
    call_at = loop.call_at

    def create_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        if options.get("context") is not None or len(above := branch.get()) >= _DEEPEST:
            return asyncio.Task(coroutine, loop=loop, **options)
        options["context"] = context = copy_context()
        task = asyncio.Task(coroutine, loop=loop, **options)
        context.run(branch.set, (*above, (tick(), weakref.ref(task))))
        return task

    def set_timer(when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        if getattr(callback, "__name__", "") not in _EXPIRING:
            return call_at(when, callback, *args, context=context)
        owner = args[0] if args else getattr(callback, "__self__", callback)
        timer = next((each for each in _timers.get() if each.owner is owner), None)  # it may be rescheduled
        if timer is None:
            timer = Timer(owner, callback, args)
            _timers.set((*reversed(timers_around()), timer))
        timer.handle = call_at(when, timer.fire, context=context)
        return timer.handle

    loop.set_task_factory(create_task)
    loop.call_at = set_timer
