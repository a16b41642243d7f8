"""All that steps read of asyncio's private names, and the check that this Python has them."""

from __future__ import annotations

import asyncio
import sys
from functools import cache
from typing import Any

from leveret._base.errors import Unsupported
from leveret._workflows.waiting import final

__all__ = ["EXPIRING", "check_internals", "gatherer_of", "gathers_of", "is_in_race", "timers_of"]

EXPIRING = ("_on_timeout", "_release_waiter")
"""The callbacks of `asyncio.timeout`, and of the timeout of `asyncio.wait`."""


def _callbacks(task: object) -> list[Any]:
    return [each for each, _ in getattr(task, "_callbacks", None) or ()]


def _variable(callback: Any, of: str, name: str) -> Any:
    """Return a variable of the function of asyncio that has made a callback. None for other callbacks."""
    if not getattr(callback, "__qualname__", "").startswith(f"{of}.<locals>"):
        return None
    cells = zip(callback.__code__.co_freevars, callback.__closure__ or (), strict=True)
    return next((cell.cell_contents for each, cell in cells if each == name), None)


def _is_waiter(callback: Any) -> bool:
    """Tell a callback by which asyncio waits for a task from one that a task factory has added, for example."""
    of_asyncio = str(getattr(callback, "__module__", "")).startswith("asyncio.")
    return of_asyncio or asyncio.isfuture(getattr(callback, "__self__", None))


def gathers_of(task: object) -> list[asyncio.Future[Any]]:
    """Return the futures of the `gather`s that have a task, unless something else waits for it too."""
    found = [_variable(each, "gather", "outer") for each in _callbacks(task) if _is_waiter(each)]
    return [] if None in found else found


def gatherer_of(task: object) -> asyncio.Task[Any] | None:
    """Return the task that awaits a `gather` of this one."""
    waiters: list[Any] = [getattr(each, "__self__", None) for outer in gathers_of(task) for each in _callbacks(outer)]
    return next((each for each in waiters if issubclass(type(each), asyncio.Task)), None)


def is_in_race(task: object) -> bool:
    """Return whether something waits for the first of several tasks, and this is one of them."""
    return any(
        getattr(each, "__qualname__", "").startswith(("as_completed.", "_AsCompletedIterator."))
        or _variable(each, "_wait", "return_when") == asyncio.FIRST_COMPLETED
        for each in _callbacks(task)
    )


def timers_of(loop: object) -> list[asyncio.TimerHandle]:
    """Return the timers of one of asyncio's own event loops, without those of `asyncio.sleep`."""
    timers: list[Any] = [each for each in getattr(loop, "_scheduled", ()) if not each.cancelled()]
    return [each for each in timers if "_set_result_unless_cancelled" not in repr(each)]


@cache
def check_internals() -> None:
    """Raise Unsupported unless this module finds what it looks for. Call it in an event loop."""
    gathered, waited, completed = futures = [asyncio.Future[None]() for _ in range(3)]
    waiting = asyncio.wait([waited], return_when=asyncio.FIRST_COMPLETED)
    waiting.send(None)
    first: Any = next(iter(asyncio.as_completed([completed])))
    found = {
        "gather": bool(asyncio.gather(gathered) and gathers_of(gathered)),
        "wait": is_in_race(waited),
        "as_completed": is_in_race(completed),
        "timeout": hasattr(asyncio.Timeout, EXPIRING[0]),
    }
    waiting.close()
    first.close()
    for each in futures:
        each.set_result(None)
    if missing := [f"asyncio.{name}" for name, is_found in found.items() if not is_found]:
        why = f"Leveret cannot follow {', '.join(missing)} in this Python {sys.version.split()[0]}"
        remedy = "upgrade Leveret or use an older Python, and replay the job"
        raise final(Unsupported(f"cannot use steps in a coroutine: {why}; {remedy}"))
