"""Stops a run whose job also runs elsewhere, because a worker was frozen or cut off.

A run cannot tell whether the job is still its own. So the one that finds the other's outcomes returns the job to its
queue, which has no effect if its delivery is lost. It also stores an `OVERTAKEN` entry, for which the other run returns
the job too. Otherwise a lost run that is ahead would stay ahead, and both would run each step.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from leveret._base.blocking import new_lock
from leveret._base.clock import now
from leveret._base.errors import RetryAfter
from leveret._jobs.steps_format import ENDED, FAILED, OVERTAKEN, STEP, entries

if TYPE_CHECKING:
    from leveret._workflows.journal.entries import Entries
    from leveret._workflows.run import Run

__all__ = ["OtherRuns"]

_TRUSTED = 10_000
"""Milliseconds for which a run relies on what it has read. A silent worker keeps its jobs for at least twice that."""
_PAUSE = 2 * _TRUSTED
"""Milliseconds in which the run that is ahead can finish a step and find the `OVERTAKEN` entry."""


class OtherRuns:
    """What one run knows of others at the same time. Thread-safe. Its methods may wait for the store."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._lock = new_lock()
        self._known: Entries | None = None
        self._read_at = 0
        self._own: set[str] = set()
        """The keys that this run has begun to write."""
        self._stored: set[str] = set()
        """Keys that the store is known to have."""
        self._theirs: set[str] = set()
        """The keys of outcomes that other runs have stored since this one has read the journal."""
        self._is_ahead = False
        """Whether another run has ended because of this one."""
        self._has_told = False
        self._got_own_value = False

    def watch(self, known: Entries, read_at: int) -> None:
        """Begin with the entries that the run has read."""
        if not self._run.never_twice:  # it has no other run, and a request that fails would make it dead
            self._read_at, self._known = read_at, known

    @property
    def must_check(self) -> bool:
        """Whether `check` has anything to do. It does not wait."""
        return bool(self._theirs) or self._is_ahead or self._is_outdated()

    def check(self) -> None:
        """Raise what ends the run, if no new call may begin."""
        self.refresh()
        if self._theirs or self._is_ahead:
            raise self._give_way()

    def refresh(self, *, always: bool = False) -> None:
        """Look for the entries of other runs, unless that was done recently. Usually that is one small request."""
        if self._known is None or not (always or self._is_outdated()):
            return
        with self._lock:
            if not (always or self._is_outdated()):
                return
            run, began = self._run, now()
            self._stored.update(self._known.values.copy())
            expected = len(self._stored)
            if any(gate.entries > expected for gate in run.client.read_gates([run.gate])):
                for key, _, _, _ in entries(run.client, run.gate):
                    if self._is_unexpected(key):
                        if key.startswith(OVERTAKEN):
                            self._is_ahead = True
                        else:
                            self._theirs.add(key)
                    self._stored.add(key)
            self._read_at = began

    def allow_failure(self, key: str) -> bool:
        """Return whether a `failed` entry may be written. It would hide the result that another run has stored."""
        self.refresh(always="\t" not in key)  # the others describe waits and timers
        return not self._theirs

    def before_write(self, key: str) -> bool:
        """Return whether only another run can have stored a key. Raises if one has gone on from the step's failure."""
        if key.startswith(STEP):
            self.refresh()
            if FAILED + key.removeprefix(STEP) in self._theirs:
                raise self._give_way()
        is_new = self._is_unexpected(key)
        self._own.add(key)
        return is_new

    def after_write(self, key: str, value: bytes, earlier: bytes | None, *, is_new: bool) -> None:
        """Record the store's answer. `is_new` is that of `before_write`."""
        self._stored.add(key)
        # A request that is repeated after an outage finds its own value. Two in a row suggest a run with equal results.
        if is_new and earlier is not None and (earlier != value or self._got_own_value):
            self._theirs.add(key)
        self._got_own_value = is_new and earlier == value

    def _is_outdated(self) -> bool:
        return self._known is not None and abs(now() - self._read_at) >= _TRUSTED

    def _is_unexpected(self, key: str) -> bool:
        """Return whether a key is that of an outcome which this run takes to be missing."""
        known = self._known
        if known is None or key in self._own or not known.knows(key) or key in known.values:
            return False
        if key.startswith(STEP):  # the thread of a step that has timed out in an earlier run may still store its result
            return key.removeprefix(STEP) not in known.failed
        return key.startswith((FAILED, ENDED))

    def _give_way(self) -> BaseException:
        run, pause = self._run, _PAUSE if self._theirs else 0
        with self._lock:
            if pause and not self._has_told and run.probe.running():
                run.client.keep_entry(run.gate, run.id, OVERTAKEN + os.urandom(8).hex(), b"{}")
                self._has_told = True
        if run.is_ordered:  # it cannot be parked
            return run.halt(RetryAfter(pause / 1000, charged=False))
        return run.waiting("to run again, because it has also run in another worker", now() + pause)
