"""How a job of a task with `catch_cancel=True` undoes its work: see docs/adr/0070-caught-cancellations.md.

The core lets a cancelled or expired job run again, with a mark in its line. Such a run first waits for the job's
descendants. Then the first call that had not finished raises the cancellation, once in each branch.

Children that are started while an exception is handled may be an undo, also that of a failure. They are *spared*: no
cancellation reaches them, or ends the wait for them.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING

from leveret._base.clock import now
from leveret._base.errors import JobCancelled, JobExpired, JobFailed, RetryAfter, TimedOut
from leveret._jobs.steps_format import BEFORE_UNDO, CATCHES, CAUGHT, PASSED, SPARED, STEP, UNDOES
from leveret._workflows.replay.calls import current_branch, inside_step, is_older_sibling, tick
from leveret._workflows.run import Mistake, Run
from leveret._workflows.waiting import final, leaves

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._core import JobProbe
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.replay.calls import Branch, Call

__all__ = ["Catch", "pending_end"]


def pending_end(probe: JobProbe) -> str:
    """Return `cancelled` or `expired` if the job is, and its line does not say so yet. Otherwise an empty text."""
    return "cancelled" if probe.cancelled() else "expired" if 0 < probe.expires_at() <= now() else ""


class Catch:
    """The cancellation of a job in one run. It does nothing unless the task catches it."""

    def __init__(self, run: Run, journal: Journal) -> None:
        self.is_on: bool = run.spec.policy.catches_cancel
        self.state = run.probe.caught()
        """`cancelled` or `expired` if this run is to undo the job's work."""
        if self.state and not self.is_on:
            why = f"it is {self.state} and has begun its undo, but its task no longer has catch_cancel=True"
            remedy = "restore that setting, then replay the job"
            raise final(RuntimeError(f'cannot go on with this job of "{run.job.task}": {why}; {remedy}'))
        self.must_announce = self.is_on
        self._run = run
        self._journal = journal
        self.raised: list[tuple[Branch, int]] = []
        """Where and at which tick this run has raised the cancellation."""
        self.began = tick()
        self.met: set[str] = set()
        """The keys of this run's calls."""
        self._spared: set[str] = set()
        """The names of its calls that start spared children."""
        self._protected: set[str] = set()
        """The groups of those children."""

    def prepare(self) -> bool:
        """Raise unless the handler of a cancelled or expired job may run. Return whether `begin_undo` is due first."""
        pending = pending_end(self._run.probe)
        if not self._journal.entries.values:
            self.state = self.state or pending
            raise self._error()
        if pending:
            raise RetryAfter(0, charged=False)  # the core marks the line
        self.must_announce = False
        return self._journal.read(UNDOES) is None

    def begin_undo(self) -> None:
        """Store that the job undoes its work. Its cancelled descendants must have ended."""
        self._journal.write(BEFORE_UNDO, b"%d" % self._journal.entries.totals[STEP])
        self._run.client.keep_catch_gate(self._run.gate, self._run.id, UNDOES, undoes=True)

    def announce(self) -> None:
        """Store that the job catches its cancellation, before its first call has any effect."""
        if self.must_announce and self._journal.read(CATCHES) is None:
            self._journal.version.store()
            self._run.client.keep_catch_gate(self._run.gate, self._run.id, CATCHES, undoes=False)
        self.must_announce = False

    def record(self, call: Call) -> None:
        """Record a call of the handler."""
        if self.is_on:
            self.met.add(call.key)
            if call.method in {"call", "start"} and (call.handled is not None or self._has_raised_here()):
                self._spared.add(call.name)

    def protect(self, name: str, group: str) -> None:
        """Store that a group of children is spared, if it is. Call it before they are sent."""
        if name in self._spared:
            self._protected.add(group)
            self._run.client.keep_catch_gate(self._run.gate, self._run.id, SPARED + group, undoes=True)

    def meet(self, call: Call) -> None:
        """Raise the cancellation if a call has nothing stored. Waits that have begun use `waiting`."""
        if self.state and not call.is_undo and call.method not in {"results", "ends"}:
            self._raise_unless(call.name, call.key)

    @contextmanager
    def waiting(self, name: str, group: str = "") -> Generator[None]:
        """Record when the job gets past the wait in a `with` block. If it has not, raise the cancellation instead."""
        if self.state and not (group in self._protected or (group and self._journal.read(SPARED + group) is not None)):
            self._raise_unless(name, PASSED + name)
        try:
            yield
        except TimedOut:
            self._pass(name)
            raise
        self._pass(name)

    def _pass(self, name: str) -> None:
        if self.is_on and self._journal.read(PASSED + name) is None:
            self._journal.write(PASSED + name, b"{}")

    def _has_raised_here(self) -> bool:
        return not all(is_older_sibling(current_branch.get(), *each) for each in self.raised.copy())

    def _raise_unless(self, name: str, finished: str) -> None:
        if inside_step.get() is not None or self._has_raised_here():
            return
        if self._journal.read(CAUGHT + name) is None:
            if name in self._spared or self._journal.read(finished) is not None:
                return
            self._journal.write(CAUGHT + name, b"{}")  # the handler may use the name again
            if not current_branch.get() and not self._has_met_newest_step():
                self._run.mistakes.add(Mistake.cancelled_before_steps)
        self.raised.append((current_branch.get(), tick()))
        raise self._error()

    def _has_met_newest_step(self) -> bool:
        times = self._journal.entries.times
        newest = max(times.values(), default=0)
        return not times or any(times.get(name) == newest for name in self._run.names.copy())

    def _error(self) -> JobFailed:
        job = self._run.job
        kind, verb = (JobExpired, "has expired") if self.state == "expired" else (JobCancelled, "was cancelled")
        return kind(f'job "{job.id}" ("{job.task}") {verb}', job.id, job.task)

    def is_own(self, error: BaseException) -> bool:
        """Return whether an exception is the job's cancellation."""
        return bool(self.state) and isinstance(error, JobCancelled | JobExpired) and error.id == self._run.job.id

    def follows(self, call: Call) -> bool:
        """Return whether a call is in the handler of the cancellation, and so after each branch's finished calls."""
        return any(map(self.is_own, leaves(call.handled)))

    def is_end(self, error: BaseException) -> bool:
        """Return whether a run that raises this has dealt with the cancellation."""
        # A child that was cancelled just before its parent may have led the handler to its undo.
        is_early = bool(self.state) and not self.raised
        return all(self.is_own(each) or (is_early and isinstance(each, JobCancelled)) for each in leaves(error))

    def swallowed(self) -> JobFailed | None:
        """Return the error for a handler that has caught the cancellation and returned."""
        return self._error() if self.raised else None
