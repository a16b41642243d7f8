"""Guards the calls in a timeout that was set before the first call, in an event loop that the handler has made.

In a later run, such a timeout may end before any call, and so without a trace. These calls are therefore marked in the
journal. A run may leave one out only if it has seen that timer, with time left.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Protocol

from leveret._jobs.steps_format import STEP, UNSEEN_TIMER
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import StoredError
from leveret._workflows.replay.deadlines import innermost

if TYPE_CHECKING:
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.replay.failures import Failures
    from leveret._workflows.run import Run

__all__ = ["Due", "UnseenTimers"]


class Due(Protocol):
    """An `asyncio.TimerHandle`, or what stands for one."""

    def when(self) -> float: ...
    def cancelled(self) -> bool: ...


class UnseenTimers:
    """Those of one run. An event loop is known by its first call."""

    def __init__(self, run: Run, journal: Journal, failures: Failures) -> None:
        self._run, self._journal, self._failures = run, journal, failures
        self._timers: list[Due] = []
        self._is_cancelling = False
        self._first = ""
        """Like the two above, of the newest loop."""
        self._in_time: set[str] = set()
        """The loops in which this run has left the timeouts in time."""
        self._lost: set[str] = set()
        """The loops whose first call has found a task being cancelled, which may not get its outcome."""

    def begin(self, timers: list[Due], *, is_cancelling: bool) -> None:
        """Record what a loop has at its first call."""
        self._timers, self._is_cancelling, self._first = timers, is_cancelling, ""

    def add(self, timers: list[Due]) -> None:
        """Record further timers of the newest loop."""
        self._timers = self._timers + timers

    @lazy_property
    def _marked(self) -> dict[str, str]:
        """The loop of each call that earlier runs have marked."""
        names = {each for each in self._journal.entries.failed if each.endswith(UNSEEN_TIMER)}
        self._failures.unmet.difference_update(names)
        earlier = self._failures.earlier
        return {each.removesuffix(UNSEEN_TIMER): entry.first for each in names if (entry := earlier(each))}

    def meet(self, call: Call) -> bool:
        """Record a call whose entry was read, or the handler's end. Return whether `guard` must follow if it is new."""
        if not (self._timers or (self._journal.entries.failed and self._marked)):
            return False
        first = self._first = self._first or self._marked.get(call.name, call.name)
        if self._is_cancelling:
            self._lost.add(first)
        has_left = not call.name or all(each.cancelled() for each in self._timers)
        if self._timers and has_left and all(time.monotonic() < each.when() for each in self._timers):
            self._in_time.add(first)
            self._timers = []
        return True

    def guard(self, call: Call) -> None:
        """Mark a new call in such a timeout. Raise if one may have taken the run past a stored outcome. Blocks."""
        if call.name and any(not each.cancelled() and time.monotonic() < each.when() for each in self._timers):
            if call.name not in self._marked:
                self._failures.store(call.name + UNSEEN_TIMER, StoredError(first=self._first))
        elif innermost.get() is None:
            timed_out = {loop for name, loop in self._marked.items() if self._failures.earlier(name)}
            for name, loop in sorted(self._marked.items()):
                is_missed = name not in self._run.names or loop in self._lost - timed_out
                if is_missed and loop not in self._in_time and self._journal.read(STEP + name) is not None:
                    raise self._failures.diverge(call, name)
