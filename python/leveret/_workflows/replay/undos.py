"""Leads later runs to an undo that has followed an exception from outside the steps, such as a soft time limit.

Nothing raises such an exception again by itself. So it is stored, with the name of the call before it. A run that has
passed that call *owes* the undo: until it gets there, each call that no run has finished raises the exception.
"""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from leveret._jobs.steps_format import CAUSE
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import StoredError, lost_class, read_error, with_error
from leveret._workflows.replay.calls import is_within
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from leveret._workflows.journal.missing_classes import MissingClasses
    from leveret._workflows.replay.calls import Branch, Call
    from leveret._workflows.replay.failures import Failures

__all__ = ["Undos"]


class Undos:
    """Those of one run. It must see the calls in the handler's own threads, after the entries have been read."""

    def __init__(self, failures: Failures, classes: MissingClasses) -> None:
        self._classes = classes
        self._failures = failures
        self._calls: dict[tuple[int, Branch], list[Call]] = {}
        """Those of each thread and task."""
        self._owed: dict[str, tuple[int, Branch, StoredError]] = {}
        self._raised: list[BaseException] = []

    @lazy_property
    def ahead(self) -> dict[str, list[StoredError]]:
        """The stored exceptions that are not owed yet, by the call before them. No name is the handler's start."""
        found: dict[str, list[StoredError]] = {}
        for name in self._failures.unmet.copy():
            if name.endswith(CAUSE) and (entry := self._failures.earlier(name)) is not None:
                found.setdefault(entry.after, []).append(entry)
                self._failures.unmet.discard(name)
        return found

    def meet(self, call: Call, *, is_new: bool) -> StoredError | None:
        """Record that the run has come to a call. Return the exception that it must raise, or it would skip an undo."""
        thread, handled = threading.get_ident(), call.handled
        self._owed.update({each.then: (thread, (), each) for each in self.ahead.pop("", ())})
        self._owed.pop(call.name, None)
        for undo, (its_thread, its_branch, entry) in self._owed.copy().items():
            if thread != its_thread or not is_within(call.branch, its_branch):
                continue
            if handled is not None and self._is_like(handled, entry):
                del self._owed[undo]  # it was raised again by itself, and a deployment may have changed what follows
            elif is_new:
                call.is_dropped = True
                return entry
        self._owed.update({each.then: (thread, call.branch, each) for each in self.ahead.pop(call.name, ())})
        self._calls.setdefault((thread, call.branch), []).append(call)
        return None

    def cause_of(self, call: Call) -> tuple[str, StoredError] | None:
        """Return the exception to store before a new call that the run has met, with its name."""
        calls, handled = self._calls[threading.get_ident(), call.branch], call.handled
        if not (call.is_undo and handled is not None and self._failures.is_from_outside(handled)):
            return None
        before = next((each.name for each in reversed(calls) if not (each.handled is handled or each.is_dropped)), "")
        if call.branch and not before:  # nothing tells this task from its siblings
            return None
        return call.name + CAUSE, with_error(StoredError(is_final=True, then=call.name, after=before), handled)

    def close(self) -> None:
        """Drop the exceptions."""
        self._calls.clear()
        self._raised.clear()

    def _is_like(self, error: BaseException, entry: StoredError) -> bool:
        is_own = any(error is each for each in self._raised)
        return not (is_own or lost_class(error, entry)) and self._failures.is_from_outside(error)

    def skipped(self) -> BaseException | None:
        """Return the error of a handler that returns while it owes an undo."""
        entry = next((entry for _, branch, entry in self._owed.values() if not branch), None)
        if entry is None:  # a branch may have been cancelled on its way
            return None
        why = f'it has skipped the undo "{entry.then}", which an earlier run has begun after an exception'
        return final(RuntimeError(f"the handler must not succeed: {why}; put the code that raised it into a step"))

    def error(self, entry: StoredError) -> BaseException:
        """Return the exception for what `meet` has returned."""
        error = final(read_error(entry, entry.then, self._classes))
        why = f'An earlier run has raised this outside a step, and has begun the undo "{entry.then}".'
        error.add_note(entry.origin() + why)
        self._raised.append(error)
        return error
