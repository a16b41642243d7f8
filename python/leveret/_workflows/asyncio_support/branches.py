"""Which asyncio task has made which. Code in a thread counts as part of the task that has started it."""

from __future__ import annotations

import asyncio
import weakref
from typing import TYPE_CHECKING, Any

from leveret._workflows.asyncio_support.internals import gatherer_of, gathers_of, is_in_race
from leveret._workflows.replay.calls import Branch, Fork, current_branch, is_within

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = [
    "adopt",
    "are_others_alive",
    "branch_of",
    "depth_of",
    "here",
    "is_raced",
    "left_behind",
    "make_task",
    "watched",
]

_DEEPEST = 64
"""A task below so many others counts as part of its parent, so that a chain of tasks does not fill the memory."""

watched: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()
_branches: weakref.WeakKeyDictionary[object, Branch] = weakref.WeakKeyDictionary()
"""By task. A loop has that of the task which it is making, because an eager task runs before it is returned."""


def here() -> Branch:
    """Return the caller's branch."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # in a thread
        task = None
    if task is None or task.get_loop() not in watched:
        return current_branch.get()
    if (branch := branch_of(task)) != current_branch.get():
        current_branch.set(branch)
    return branch


def depth_of(branch: Branch) -> int:
    """Return through how many tasks, at most, the handler waits for a branch. Call it in the event loop."""
    return len(branch) if len(branch) < _DEEPEST else len(asyncio.all_tasks())


def branch_of(task: asyncio.Task[Any]) -> Branch:
    """Return the branch of a task in a loop that is watched."""
    if (branch := _branches.get(task)) is not None:
        return branch
    if (branch := _branches.pop(task.get_loop(), None)) is None:  # by `asyncio.Task`, perhaps its parent too
        parent = gatherer_of(task)
        branch = _below(current_branch.get() if parent is None else branch_of(parent))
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
    return _register(task, _below(current_branch.get()) if gathers_of(task) else current_branch.get())


def make_task(loop: asyncio.AbstractEventLoop, create: Callable[[], asyncio.Task[Any]], context: Any) -> Any:
    """Record the task that `create` returns. One that a callback starts in a given context continues that context."""
    goes_on = None if asyncio.current_task(loop) else context
    branch: Branch = _below(here()) if goes_on is None else goes_on.get(current_branch, ())
    if not branch and loop.get_task_factory() is None:  # the short way for the task of each job
        _branches[task := create()] = branch
        return task
    _branches[loop] = branch
    token = current_branch.set(branch)
    try:
        _register(task := create(), branch)
        return task
    finally:
        current_branch.reset(token)
        _branches.pop(loop, None)


def are_others_alive(since: int, known: list[Branch]) -> bool:
    """Return whether the loop has a task that was made after some tick, and is above none of the `known` branches."""
    alive = (_branches.get(task) for task in asyncio.all_tasks())
    return any(each and each[0].made > since and not any(is_within(its, each) for its in known) for each in alive)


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
