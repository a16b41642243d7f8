"""How a job of a task with `catch_cancel=True` undoes its work: see docs/adr/0070-caught-cancellations.md.

The core lets a cancelled or expired job run again, with a mark in its line. Such a run first waits for the job's
descendants. Then the first call that had not finished raises the cancellation, once in each branch.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Protocol

from leveret._base.clock import now
from leveret._base.errors import JobCancelled, JobExpired, JobFailed, RetryAfter, TimedOut
from leveret._jobs.steps_format import CATCHES, CAUGHT, PASSED, UNDOES
from leveret._workflows.blocks import inside_step
from leveret._workflows.branches import here, is_older_sibling, tick
from leveret._workflows.descendants import unfinished_groups
from leveret._workflows.waiting import leaves

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._base.errors import Waiting
    from leveret._core import Client, JobProbe
    from leveret._workflows.branches import Branch
    from leveret._workflows.failures import Call
    from leveret._workflows.kept import Kept
    from leveret._workflows.versions import Version

__all__ = ["Catch", "pending_end"]

_LOOK_AGAIN = 3_600_000
"""Milliseconds after which a job looks for its descendants again, even if no gate lets it out."""


class _Steps(Protocol):
    """What is needed of `Steps`."""

    id: str
    gate: str
    first_since: int
    job: Any
    version: Version

    @property
    def client(self) -> Client: ...
    @property
    def kept(self) -> Kept: ...
    def read(self, key: str) -> bytes | None: ...
    def write(self, key: str, value: bytes, *, failed: bool = ...) -> bytes | None: ...
    def waiting(self, why: str, due: int, gate: str = ..., count: int = ...) -> Waiting: ...


def pending_end(probe: JobProbe) -> str:
    """Return `cancelled` or `expired` if the job is, and its line does not say so yet. Otherwise an empty text."""
    return "cancelled" if probe.cancelled() else "expired" if 0 < probe.expires_at() <= now() else ""


class Catch:
    """The cancellation of a job in one run. It does nothing unless the task catches it."""

    def __init__(self, steps: _Steps, probe: JobProbe, *, is_on: bool) -> None:
        """Create it."""
        self.is_on = is_on
        self.state = probe.caught() if is_on else ""
        """`cancelled` or `expired` if this run is to undo the job's work."""
        self.must_announce = is_on
        self._steps = steps
        self._probe = probe
        self._raised: list[tuple[Branch, int]] = []
        """Where and at which tick this run has raised the cancellation."""

    def prepare(self) -> None:
        """Raise unless the handler of a cancelled or expired job may run now."""
        steps, pending = self._steps, pending_end(self._probe)
        if not steps.kept.values:
            self.state = self.state or pending
            raise self._error()
        if pending:
            raise RetryAfter(0, charged=False)  # the core marks the line
        if steps.read(UNDOES) is None:
            steps.client.cancel_children([steps.id])  # after an expiry, or if the canceller has not come that far
            for _, group in unfinished_groups(steps.client, {steps.id: steps.first_since}):
                raise steps.waiting("for its cancelled children", now() + _LOOK_AGAIN, group.name, group.most)
            steps.client.keep_catch_gate(steps.gate, steps.id, UNDOES, undoes=True)
        self.must_announce = False

    def announce(self) -> None:
        """Store that the job catches its cancellation, before its first call has any effect."""
        if self.must_announce and self._steps.read(CATCHES) is None:
            self._steps.version.store()
            self._steps.client.keep_catch_gate(self._steps.gate, self._steps.id, CATCHES, undoes=False)
        self.must_announce = False

    def meet(self, call: Call) -> None:
        """Raise the cancellation if a call has nothing stored. Waits that have begun use `waiting`."""
        if self.state and not call.is_undo and call.method not in {"results", "ends"}:
            self._raise_unless(call.name, call.key)

    @contextmanager
    def waiting(self, name: str) -> Generator[None]:
        """Note when the job gets past the wait in a `with` block. If it has not, raise the cancellation instead."""
        if self.state:
            self._raise_unless(name, PASSED + name)
        try:
            yield
        except TimedOut:
            self._pass(name)
            raise
        self._pass(name)

    def _pass(self, name: str) -> None:
        if self.is_on and self._steps.read(PASSED + name) is None:
            self._steps.write(PASSED + name, b"{}")

    def _raise_unless(self, name: str, finished: str) -> None:
        steps = self._steps
        if inside_step.get() is not None or not all(is_older_sibling(*each) for each in self._raised.copy()):
            return
        if steps.read(CAUGHT + name) is None:
            if steps.read(finished) is not None:
                return
            steps.write(CAUGHT + name, b"{}")  # the handler may use the name again
        self._raised.append((here(), tick()))
        raise self._error()

    def _error(self) -> JobFailed:
        job = self._steps.job
        kind, verb = (JobExpired, "has expired") if self.state == "expired" else (JobCancelled, "was cancelled")
        return kind(f'job "{job.id}" ("{job.task}") {verb}', job.id, job.task)

    def is_own(self, error: BaseException) -> bool:
        """Tell whether an exception is the job's cancellation."""
        return bool(self.state) and isinstance(error, JobCancelled | JobExpired) and error.id == self._steps.job.id

    def follows(self, call: Call) -> bool:
        """Tell whether a call is in the handler of the cancellation, and so after each branch's finished calls."""
        return any(map(self.is_own, leaves(call.handled)))

    def is_end(self, error: BaseException) -> bool:
        """Tell whether a run that raises this has dealt with the cancellation."""
        # A child that was cancelled just before its parent may have led the handler to its undo.
        is_early = bool(self.state) and not self._raised
        return all(self.is_own(each) or (is_early and isinstance(each, JobCancelled)) for each in leaves(error))

    def swallowed(self) -> JobFailed | None:
        """Return the error for a handler that has caught the cancellation and returned."""
        return self._error() if self._raised else None
