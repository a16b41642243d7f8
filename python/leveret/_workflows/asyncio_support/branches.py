"""Which asyncio task has made which. Code in a thread counts as part of the task that has started it."""

from __future__ import annotations

import asyncio
import itertools
import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.internals import gatherer_of, gathers_of, is_in_race

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "Branch",
    "adopt",
    "are_others_alive",
    "here",
    "is_older_sibling",
    "is_raced",
    "is_within",
    "left_behind",
    "make_task",
    "tick",
    "watched",
]

_DEEPEST = 64
"""A task below so many others counts as part of its parent, so that a chain of tasks does not fill the memory."""

tick = itertools.count(1).__next__
"""Orders the events of this process."""


class Fork:
    """A task, and the tick at which it was made or first seen."""

    is_early = False
    """Whether it has run before the loop has returned it. Then its siblings may be unknown yet."""

    def __init__(self) -> None:
        self.made = tick()
        self.task: Callable[[], asyncio.Task[Any] | None] | None = None


Branch = tuple[Fork, ...]
"""The tasks on the way from the handler to some code."""
watched: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()
_inherited: ContextVar[Branch] = ContextVar("leveret.branch", default=())
_branches: weakref.WeakKeyDictionary[object, Branch] = weakref.WeakKeyDictionary()
"""By task. A loop has that of the task which it is making, because an eager task runs before it is returned."""


def here() -> Branch:
    """Return the caller's branch."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # in a thread
        task = None
    if task is None or task.get_loop() not in watched:
        return _inherited.get()
    if (branch := _branch_of(task)) != _inherited.get():
        _inherited.set(branch)
    return branch


def _branch_of(task: asyncio.Task[Any]) -> Branch:
    if (branch := _branches.get(task)) is not None:
        return branch
    if (branch := _branches.pop(task.get_loop(), None)) is None:  # by `asyncio.Task`, perhaps its parent too
        parent = gatherer_of(task)
        branch = _below(_inherited.get() if parent is None else _branch_of(parent))
    if branch:
        branch[-1].is_early = True
    return _register(task, branch)


def _below(above: Branch) -> Branch:
    return (*above, Fork())[:_DEEPEST]


def _register(task: asyncio.Task[Any], branch: Branch) -> Branch:
    if branch and branch[-1].task is None:
        branch[-1].task = weakref.ref(task)
    return _branches.setdefault(task, branch)


def adopt(task: asyncio.Task[Any]) -> Branch:
    """Return the branch of a task that was made before its loop was watched."""
    return _register(task, _below(_inherited.get()) if gathers_of(task) else _inherited.get())


def make_task(loop: asyncio.AbstractEventLoop, create: Callable[[], asyncio.Task[Any]], context: Any) -> Any:
    """Record the task that `create` returns. One that a callback starts in a given context continues that context."""
    goes_on = None if asyncio.current_task(loop) else context
    branch: Branch = _below(here()) if goes_on is None else goes_on.get(_inherited, ())
    if not branch and loop.get_task_factory() is None:  # the short way for the task of each job
        _branches[task := create()] = branch
        return task
    _branches[loop] = branch
    token = _inherited.set(branch)
    try:
        _register(task := create(), branch)
        return task
    finally:
        _inherited.reset(token)
        _branches.pop(loop, None)


def is_older_sibling(of: Branch, at: int) -> bool:
    """Return whether the caller is in a task that ran next to a branch at some tick, and is not above it."""
    return next((mine.made < at for mine, its in zip(here(), (*of, None), strict=False) if mine != its), False)


def are_others_alive(since: int, known: list[Branch]) -> bool:
    """Return whether the loop has a task that was made after some tick, and is above none of the `known` branches."""
    alive = (_branches.get(task) for task in asyncio.all_tasks())
    return any(each and each[0].made > since and not any(is_within(its, each) for its in known) for each in alive)


def is_within(inner: Branch, outer: Branch) -> bool:
    """Return whether a branch is another one, or below it."""
    return inner[: len(outer)] == outer


def left_behind(of: Branch) -> int:
    """Return the tick of a task for which nothing waits, because its `gather` has failed. 0 if a branch has none."""
    for fork in of:
        gathers = gathers_of(fork.task and fork.task())
        if gathers and all(each.done() for each in gathers):
            return fork.made
    return 0


def is_raced(of: Branch) -> bool:
    """Return whether the handler waits for the first of several tasks, and one of them is in a branch."""
    return any(is_in_race(fork.task and fork.task()) for fork in of)
