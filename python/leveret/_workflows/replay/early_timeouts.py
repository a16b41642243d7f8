"""Stores the timeouts that have ended before their first call. Their call sites go with the call that has followed."""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING

from leveret._jobs.steps_format import AFTER_TIMEOUTS
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import StoredError, with_error
from leveret._workflows.replay.call_sites import may_be_same, site_of
from leveret._workflows.waiting import leaves

if TYPE_CHECKING:
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.replay.deadlines import Deadline
    from leveret._workflows.replay.failures import Failures

__all__ = ["EarlyTimeouts"]


class EarlyTimeouts:
    """Those of a job, for one run."""

    def __init__(self, journal: Journal, failures: Failures) -> None:
        self._journal, self._failures = journal, failures
        self.handled: dict[str, BaseException] = {}
        """By the calls with stored call sites that only plain steps have followed: what the handler was handling."""

    @lazy_property
    def ahead(self) -> dict[str, list[str]]:
        """The call sites that have timed out in earlier runs, by the call after them. Read the entries first."""
        names = {each for each in self._journal.entries.failed if each.endswith(AFTER_TIMEOUTS)}
        self._failures.unmet.difference_update(names)
        earlier = self._failures.earlier
        return {each.removesuffix(AFTER_TIMEOUTS): entry.places for each in names if (entry := earlier(each))}

    def store(self, call: Call, new: list[str]) -> None:
        """Add call sites to those that have led to a call. Blocks."""
        sites = self.ahead.get(call.name, []) + new
        if new:
            self._failures.store(call.name + AFTER_TIMEOUTS, with_error(StoredError(places=sites), TimeoutError()))
        if sites and call.method == "step" and call.handled is not None:
            self.handled[call.name] = call.handled

    def was_replaced_by(self, deadline: Deadline, met: set[str]) -> bool:
        """Return whether a `job.timeout` stands where one of them has led to a call that the run has yet to meet."""
        if not (unmet := self.ahead.keys() - met):
            return False
        times, site = self._journal.entries.times, site_of(deadline.stack)
        passed = max((times.get(name, 0) for name in met.copy()), default=0)
        ahead = (each for name in unmet if times.get(name, math.inf) >= passed for each in self.ahead[name])
        return any(may_be_same(each, site) for each in ahead)

    def take_back(self, error: BaseException) -> None:
        """Forget the timeout with which the run has ended, as `Failures.judge` does. Blocks."""
        for name, handled in self.handled.copy().items():
            is_cancellation = isinstance(handled, asyncio.CancelledError)
            ends = leaves(error)
            if any(each in leaves(handled) or (is_cancellation and each.__context__ is handled) for each in ends):
                self._failures.store(name + AFTER_TIMEOUTS, StoredError())
