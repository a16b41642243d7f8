"""The deadlines of `job.timeout`: see docs/adr/0089-stored-deadlines.md.

A deadline only makes calls fail. Their failures are stored like any other, so no later run depends on its clock.
"""

from __future__ import annotations

from contextlib import contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime
from typing import TYPE_CHECKING

from leveret._base.blocking import new_lock
from leveret._base.clock import now
from leveret._base.durations import moment, signed_milliseconds
from leveret._base.errors import TimedOut
from leveret._jobs.steps_format import DEADLINE, UNTIL, Step
from leveret._workflows.replay.calls import inside_step
from leveret._workflows.waiting import deadline_of, of_deadline

if TYPE_CHECKING:
    from collections.abc import Generator
    from datetime import timedelta

    from leveret._jobs.steps_format import Kind
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.replay.call_sites import Stack
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.run import Run

__all__ = ["Deadline", "check_deadline", "earliest", "innermost", "past_deadline", "within"]

innermost: ContextVar[Deadline | None] = ContextVar("leveret.deadline", default=None)


class Deadline:
    """That of one `with job.timeout(…)`, in one run. Thread-safe."""

    def __init__(self, run: Run, name: str, time: float | timedelta | datetime, stack: Stack) -> None:
        """Create it inside the caller's deadlines. Raises TypeError or ValueError for an invalid time."""
        try:
            until = moment(time, "time") if isinstance(time, datetime) else now() + signed_milliseconds(time, "time")
        except (TypeError, ValueError) as error:
            raise run.refusal("timeout", name, str(error), type(error)) from None
        self.name, self.stack = name, stack
        self.until = until
        """In milliseconds since 1970. The stored time replaces it."""
        self.step = inside_step.get()
        self.entered = now()
        """When this run came to it."""
        self.is_stored = False
        self.calls: dict[Call, str | None] = {}
        """Those that are going on in its block, each with the step in whose function it was made."""
        self._outer = innermost.get()
        self._storing = new_lock()

    @property
    def with_outer(self) -> list[Deadline]:
        """The deadlines around it, the outermost first, and then itself."""
        return [*self._outer.with_outer, self] if self._outer else [self]

    @property
    def has_passed(self) -> bool:
        """Whether no call may begin any more."""
        return self.until <= now()

    def end(self) -> None:
        """Let it have passed for the rest of this run."""
        self.until = min(self.until, now())

    def must_ask_store(self, journal: Journal) -> bool:
        """Return whether `store` would block."""
        keys = (DEADLINE + each.name for each in self.with_outer if not each.is_stored)
        return not all(journal.knows(key) and journal.read(key) for key in keys)

    def store(self, journal: Journal) -> None:
        """Store it and those around it, or take the times that an earlier run has stored."""
        if self.is_stored:
            return
        if self._outer is not None:
            self._outer.store(journal)
        stored = journal.find(key := DEADLINE + self.name)
        with self._storing:
            if stored is None and not self.is_stored:
                journal.reserve(UNTIL, "timeout", self.name)
                stored = journal.put(key, Step("timeout", until=self.until))
            self.until, self.is_stored = (stored or self).until, True

    @contextmanager
    def around(self, call: Call) -> Generator[None]:
        """Record that a call goes on during a `with` block. An undo has no deadline, nor have the steps in it."""
        deadlines = self.with_outer
        for each in deadlines:
            each.calls[call] = inside_step.get()
        try:
            with within(None if call.is_undo else self):
                yield
        except TimedOut as error:
            for each in deadlines:
                if each.name == deadline_of(error):
                    each.end()  # this clock may be behind that of an earlier run, or be a test engine's
            raise
        finally:
            for each in deadlines:
                del each.calls[call]


@contextmanager
def within(deadline: Deadline | None) -> Generator[None]:
    """Make a deadline the caller's innermost during a `with` block."""
    token = innermost.set(deadline)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            innermost.reset(token)


def earliest() -> Deadline | None:
    """Return the deadline that applies to the caller's call."""
    deadline = innermost.get()
    return deadline and min(deadline.with_outer, key=lambda each: each.until)


def past_deadline(run: Run, kind: Kind, name: str, deadline: str, *, has_begun: bool = True) -> Exception:
    """Return the error of a call that a deadline has ended."""
    remedy = "catch TimeoutError around its job.timeout (with except* for a task group), or give new jobs more time"
    why = f'the deadline "{deadline}" has passed; {remedy}'
    return of_deadline(run.refusal(kind, name, why, TimedOut), deadline, has_begun=has_begun)


def check_deadline(run: Run, kind: Kind, name: str) -> None:
    """Raise TimedOut if it is too late for a new call to begin."""
    if (deadline := earliest()) and deadline.has_passed:
        raise past_deadline(run, kind, name, deadline.name, has_begun=False)
