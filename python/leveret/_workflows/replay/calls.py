"""A call of the handler, such as `job.step`, and where it is made. Without asyncio, it has no branch and no timers."""

from __future__ import annotations

import itertools
import sys
import time
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from leveret._base.errors import JobFailed, TimedOut
from leveret._jobs.steps_format import STEP
from leveret._workflows.waiting import has_begun

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Sequence

    from leveret._workflows.journal.step_errors import StoredError

NO_TIME = 0.05
"""Seconds. If a timeout gives its calls less, it is not they or the store that are too slow."""

tick = itertools.count(1).__next__
"""Orders the events of this process."""


class Fork:
    """An asyncio task, and the tick at which it was made or first seen."""

    is_early = False
    """Whether it has run before the loop has returned it. Then its siblings may be unknown yet."""

    def __init__(self) -> None:
        self.made = tick()
        self.task: Callable[[], asyncio.Task[Any] | None] | None = None


Branch = tuple[Fork, ...]
"""The tasks on the way from the handler to some code."""
current_branch: ContextVar[Branch] = ContextVar("leveret.branch", default=())
"""During a call, its branch."""
inside_step: ContextVar[str | None] = ContextVar("leveret.step", default=None)
"""The name of the step whose function runs."""


def is_within(inner: Branch, outer: Branch) -> bool:
    """Return whether a branch is another one, or below it."""
    return inner[: len(outer)] == outer


def is_older_sibling(branch: Branch, of: Branch, at: int) -> bool:
    """Return whether a branch ran next to another one at some tick, and is not above it."""
    return next((mine.made < at for mine, its in zip(branch, (*of, None), strict=False) if mine != its), False)


class Call:
    """One call, of the method of `CurrentJob` or `Children` without `_async`."""

    earlier: StoredError | None = None
    """Set if it has failed in an earlier run."""
    has_begun = False
    """Whether the decision has let it go on to its operation."""
    has_waited = False
    """Whether it has found that the job has to wait."""
    is_dropped = False
    """Whether it leaves no trace: it has raised `RetryAfter`, or must not follow an undo."""

    def __init__(
        self, method: str, name: str, branch: Branch, timers: Sequence[Any], *, is_async: bool = False
    ) -> None:
        """Create it in the caller's thread. `timers` has a `Timer` for each timeout around it, the innermost first."""
        self.method = method
        self.name = name
        self.branch = branch
        self.timers = timers
        self.is_async = is_async
        self.key = STEP + name.partition("\t")[0]
        self.is_undo = method == "undo"
        self.handled = sys.exception()
        self.began = tick()
        self.began_at = time.monotonic()

    @property
    def stored_error(self) -> StoredError | None:
        """What it raises again. A wait does not need that for what it finds in the store."""
        return None if self.earlier is None or self.earlier.is_found else self.earlier

    def has_found(self, error: BaseException) -> bool:
        """Return whether an exception is what a wait has found in the store, where later runs find it too."""
        is_wait = self.method in {"call", "receive", "results"}
        return is_wait and isinstance(error, JobFailed | TimedOut) and has_begun(error)
