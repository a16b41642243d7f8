"""How a job of a task with `catch_cancel=True` undoes its work: see docs/adr/0070-caught-cancellations.md.

The core lets a cancelled or expired job run again, with a mark in its line. Such a run first waits for the job's
descendants. Then the first call that had not finished raises the cancellation, once in each branch.

Children that are started while an exception is handled may be an undo, also that of a failure. They are *spared*: no
cancellation reaches them, or ends the wait for them.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

from leveret._base.clock import now
from leveret._base.errors import JobCancelled, JobExpired, JobFailed, RetryAfter, TimedOut
from leveret._jobs.steps_format import BEFORE_UNDO, CATCHES, CAUGHT, PASSED, SPARED, STEP, UNDOES
from leveret._workflows.asyncio_support.branches import are_others_alive, here, is_older_sibling, tick
from leveret._workflows.asyncio_support.timeout_scopes import inside_step
from leveret._workflows.children.descendants import cancel_unless_spared, cancelled_children, unfinished_groups
from leveret._workflows.mistakes import Mistake
from leveret._workflows.store_threads import to_store_thread
from leveret._workflows.waiting import final, leaves

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._base.errors import Waiting
    from leveret._core import Client, JobProbe
    from leveret._structs import Gate
    from leveret._workflows.asyncio_support.branches import Branch
    from leveret._workflows.journal.entries import Entries
    from leveret._workflows.journal.versions import Version
    from leveret._workflows.replay.failures import Call

__all__ = ["Catch", "pending_end"]

_POLL_INTERVAL = 3_600_000
"""Milliseconds after which a job looks for its descendants again, even if no gate lets it out."""
_PATIENCE = 10
"""Seconds for which a cancellation waits for other branches to get to their next stored step."""


class _Steps(Protocol):
    """What is needed of `Steps`."""

    id: str
    gate: str
    first_since: int
    job: Any
    version: Version
    mistakes: set[Mistake]

    @property
    def client(self) -> Client: ...
    @property
    def entries(self) -> Entries: ...
    def read(self, key: str) -> bytes | None: ...
    def write(self, key: str, value: bytes, *, failed: bool = ...) -> bytes | None: ...
    def waiting(self, why: str, due: int, gate: str = ..., count: int = ...) -> Waiting: ...


def pending_end(probe: JobProbe) -> str:
    """Return `cancelled` or `expired` if the job is, and its line does not say so yet. Otherwise an empty text."""
    return "cancelled" if probe.cancelled() else "expired" if 0 < probe.expires_at() <= now() else ""


class Catch:
    """The cancellation of a job in one run. It does nothing unless the task catches it."""

    def __init__(self, steps: _Steps, probe: JobProbe, names: set[str], *, is_on: bool) -> None:
        """Create it. `names` always has those of the calls that this run has made."""
        self.is_on = is_on
        self.state = probe.caught()
        """`cancelled` or `expired` if this run is to undo the job's work."""
        if self.state and not is_on:
            raise final(
                RuntimeError(
                    f'cannot go on with this job of "{steps.job.task}": it is {self.state} and has begun its undo, but '
                    "its task no longer has catch_cancel=True; restore that setting, then replay the job"
                )
            )
        self.must_announce = is_on
        self._steps = steps
        self._probe = probe
        self._names = names
        self._raised: list[tuple[Branch, int]] = []
        """Where and at which tick this run has raised the cancellation."""
        self._began = tick()
        self._met: set[str] = set()
        """The keys of this run's calls."""
        self._spared: set[str] = set()
        """The names of its calls that start spared children."""
        self._protected: set[str] = set()
        """The groups of those children."""

    def prepare(self) -> None:
        """Raise unless the handler of a cancelled or expired job may run now."""
        steps, pending = self._steps, pending_end(self._probe)
        if not steps.entries.values:
            self.state = self.state or pending
            raise self._error()
        if pending:
            raise RetryAfter(0, charged=False)  # the core marks the line
        if steps.read(UNDOES) is None:
            cancel_unless_spared(steps.client, steps.id, steps.gate)  # the canceller may not have come that far
            for _, group in unfinished_groups(steps.client, {steps.id: steps.first_since}):
                raise steps.waiting("for its cancelled children", now() + _POLL_INTERVAL, group.name, group.most)
            steps.write(BEFORE_UNDO, b"%d" % steps.entries.totals[STEP])
            steps.client.keep_catch_gate(steps.gate, steps.id, UNDOES, undoes=True)
        self.must_announce = False

    def announce(self) -> None:
        """Store that the job catches its cancellation, before its first call has any effect."""
        if self.must_announce and self._steps.read(CATCHES) is None:
            self._steps.version.store()
            self._steps.client.keep_catch_gate(self._steps.gate, self._steps.id, CATCHES, undoes=False)
        self.must_announce = False

    def record(self, call: Call) -> None:
        """Record a call of the handler."""
        if self.is_on:
            self._met.add(call.key)
            if call.method in {"call", "start"} and (call.handled is not None or self._has_raised_here()):
                self._spared.add(call.name)

    def protect(self, name: str, group: str) -> None:
        """Store that a group of children is spared, if it is. Call it before they are sent."""
        if name in self._spared:
            self._protected.add(group)
            self._steps.client.keep_catch_gate(self._steps.gate, self._steps.id, SPARED + group, undoes=True)

    async def let_branches_pass(self) -> None:
        """Wait until the other branches have met their stored steps, because the undo must know of those."""
        steps, met, until = self._steps, -1, 0.0
        stored = int(await to_store_thread(steps.read, BEFORE_UNDO) or steps.entries.totals[STEP])
        while (found := len(self._met & steps.entries.values.keys())) < stored:
            if found > met:
                met, until = found, time.monotonic() + _PATIENCE
            if time.monotonic() > until or not are_others_alive(self._began, [each for each, _ in self._raised]):
                return
            await asyncio.sleep(0.01)

    def meet(self, call: Call) -> None:
        """Raise the cancellation if a call has nothing stored. Waits that have begun use `waiting`."""
        if self.state and not call.is_undo and call.method not in {"results", "ends"}:
            self._raise_unless(call.name, call.key)

    @contextmanager
    def waiting(self, name: str, group: str = "") -> Generator[None]:
        """Record when the job gets past the wait in a `with` block. If it has not, raise the cancellation instead."""
        if self.state and not (group and self._is_spared(group)):
            self._raise_unless(name, PASSED + name)
        try:
            yield
        except TimedOut:
            self._pass(name)
            raise
        self._pass(name)

    def await_descendants(self, ends: Gate) -> None:
        """Raise `Waiting` while jobs below a cancelled child go on, because the handler may undo their work."""
        if self.is_on:
            for _, group in unfinished_groups(self._steps.client, dict(cancelled_children(self._steps.client, ends))):
                raise self._steps.waiting("for its cancelled children", now() + _POLL_INTERVAL, group.name, group.most)

    def _is_spared(self, group: str) -> bool:
        return group in self._protected or self._steps.read(SPARED + group) is not None

    def _pass(self, name: str) -> None:
        if self.is_on and self._steps.read(PASSED + name) is None:
            self._steps.write(PASSED + name, b"{}")

    def _has_raised_here(self) -> bool:
        return not all(is_older_sibling(*each) for each in self._raised.copy())

    def _raise_unless(self, name: str, finished: str) -> None:
        steps = self._steps
        if inside_step.get() is not None or self._has_raised_here():
            return
        if steps.read(CAUGHT + name) is None:
            if name in self._spared or steps.read(finished) is not None:
                return
            steps.write(CAUGHT + name, b"{}")  # the handler may use the name again
            if not here() and not self._has_met_newest_step():
                steps.mistakes.add(Mistake.cancelled_before_steps)
        self._raised.append((here(), tick()))
        raise self._error()

    def _has_met_newest_step(self) -> bool:
        times = self._steps.entries.times
        newest = max(times.values(), default=0)
        return not times or any(times.get(name) == newest for name in self._names.copy())

    def _error(self) -> JobFailed:
        job = self._steps.job
        kind, verb = (JobExpired, "has expired") if self.state == "expired" else (JobCancelled, "was cancelled")
        return kind(f'job "{job.id}" ("{job.task}") {verb}', job.id, job.task)

    def is_own(self, error: BaseException) -> bool:
        """Return whether an exception is the job's cancellation."""
        return bool(self.state) and isinstance(error, JobCancelled | JobExpired) and error.id == self._steps.job.id

    def follows(self, call: Call) -> bool:
        """Return whether a call is in the handler of the cancellation, and so after each branch's finished calls."""
        return any(map(self.is_own, leaves(call.handled)))

    def is_end(self, error: BaseException) -> bool:
        """Return whether a run that raises this has dealt with the cancellation."""
        # A child that was cancelled just before its parent may have led the handler to its undo.
        is_early = bool(self.state) and not self._raised
        return all(self.is_own(each) or (is_early and isinstance(each, JobCancelled)) for each in leaves(error))

    def swallowed(self) -> JobFailed | None:
        """Return the error for a handler that has caught the cancellation and returned."""
        return self._error() if self._raised else None
