"""Stops a run that a substitute for a missing class has led another way, without the substitute's noticing."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._base.clock import now
from leveret._base.errors import RetryAfter
from leveret._jobs.steps_format import AGAIN, STEP, read_step
from leveret._workflows.replay.calls import inside_step

if TYPE_CHECKING:
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.journal.missing_classes import MissingClass
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.replay.failures import Failures

__all__ = ["check_call", "check_end"]

_MOST_RESTARTS = 20
"""Without a new step. Each restart may reach another process that has not loaded the class yet."""


def check_call(failures: Failures, journal: Journal, call: Call) -> None:
    """Raise if a run with substitutes must not make a new call. Blocks."""
    run = journal.classes.run
    is_stored = journal.read(call.key) is not None or call.name in journal.entries.failed
    if is_stored or not call.name or inside_step.get() is not None:
        return
    gaps = list(journal.classes.found.values())
    if not run.is_ordered and (gap := next((each for each in gaps if each.has_identity and each.find()), None)):
        raise _refuse_restart(journal, gap) or run.waiting("to run again with a class that it has loaded", now())
    if error := _skipped(failures, journal, f'go on to "{call.name}"', has_branches=bool(call.branch)):
        raise error
    if isinstance(call.handled, TypeError) and failures.is_from_outside(call.handled):
        raise gaps[0].halt(f'it would go on to "{call.name}" after {call.handled!r}')  # as from a function in C


def check_end(failures: Failures, journal: Journal) -> BaseException | None:
    """Return the error for a handler that must not return, because of its substitutes. Blocks."""
    for gap in list(journal.classes.found.values()):
        if gap.has_identity and not gap.is_loaded_by_step and gap.find():
            return _refuse_restart(journal, gap) or RetryAfter(0, charged=False)
    return _skipped(failures, journal, "end", is_end=True)


def _refuse_restart(journal: Journal, gap: MissingClass) -> BaseException | None:
    """Count a restart, and return an error if there were too many.

    Code that has imported the class late may have tested the substitute with `is` or `except`.
    """
    if gap.restarts:  # another branch has counted it
        return None
    gap.restarts = True
    key = f"{AGAIN}{journal.classes.run.since} {journal.entries.totals[STEP]}"
    if any(journal.write(f"{key} {number}", b"{}") is None for number in range(_MOST_RESTARTS)):
        return None
    return gap.halt(f"it has begun again {_MOST_RESTARTS} times after a late import")


def _skipped(
    failures: Failures, journal: Journal, doing: str, *, has_branches: bool = False, is_end: bool = False
) -> BaseException | None:
    """Return an error if the run has left out a call that an earlier run has made."""
    names = journal.classes.run.names
    for name, then in failures.substituted(only_followed=not is_end):
        if then not in names and (gap := journal.classes.found.get(name)):
            return gap.halt(f'it would {doing} without "{then}", to which an exception has led an earlier run')
    gap = next((each for each in list(journal.classes.found.values()) if each.is_doubted), None)
    if gap is None or has_branches:
        return None
    journal.entries.read_all(journal.classes.run.client)
    for name in journal.entries.times.keys() - names:  # other kinds than waits may be inside a step that is stored
        stored = read_step(journal.entries.values[STEP + name])
        if stored.kind in {"sleep", "receive"} or (stored.kind == "start" and stored.until):
            return gap.halt(f'it would {doing} before "{name}", which an earlier run did not')
    return None
