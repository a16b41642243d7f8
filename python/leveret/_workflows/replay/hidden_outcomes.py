"""The rule for timeouts other than `job.timeout`: a run that one takes past a stored outcome begins nothing new.

Each outcome is stored with the timeouts around it: with the call site and the first call of each.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from leveret._jobs.steps_format import CUT, FAILED, STEP, TIMEOUT, UNTIL, WAIT
from leveret._workflows.journal.step_errors import read_entry
from leveret._workflows.replay.call_sites import ANY_SITE, may_be_same

if TYPE_CHECKING:
    from leveret._workflows.journal.entries import Entries

__all__ = ["EndedTimeout", "StoredOutcomes"]


class EndedTimeout(NamedTuple):
    """A timeout that has ended in this run. Calls are given by their names."""

    site: str
    first: str
    """Its first call. Empty if it has ended before that."""
    inside: set[str]
    later: set[str]
    """The calls that have followed it."""
    had_no_time: bool
    """Whether it would have ended however quick its calls are, as after a fixed deadline."""
    is_in_branch: bool
    """Whether other tasks may run the same code, and come to their own steps later."""

    def may_be_at(self, site: str) -> bool:
        """Return whether it may be a stored call site."""
        return self.site == ANY_SITE or may_be_same(site, self.site)


class StoredOutcomes:
    """What earlier runs have stored, by the names of the calls."""

    def __init__(self, entries: Entries) -> None:
        """Create it. All entries must have been read."""
        self._times = entries.times
        self._around: dict[str, list[tuple[str, str]]] = {}
        self._cancelled: dict[str, str] = {}
        """The calls in or after which a task was cancelled, each with the call that has followed."""
        newest = max(entries.times.values(), default=0)
        self._last = {name for name, at in entries.times.items() if at == newest}
        """How far the job has come: its newest steps, and the answers for which it waits."""
        for key, value in entries.values.copy().items():
            if key.startswith((STEP, FAILED, UNTIL)) and value != b"{}":
                name, entry = key.partition(" ")[2], read_entry(value)
                if key.startswith(UNTIL):
                    number, _, name = name.partition(" ")
                    if name not in entries.times and name not in entries.failed:
                        self._last.add(name)
                    self._around[f"{name}{WAIT}{number}"] = entry.blocks
                elif entry.cancelled_after:
                    self._cancelled[name.partition(TIMEOUT)[0].partition(CUT)[0]] = entry.then
                else:
                    self._around[name] = entry.blocks
        self._sites = {site for blocks in self._around.values() for site, _ in blocks}

    def was_unfinished(self, timeout: EndedTimeout) -> bool:
        """Return whether no run has got through a timeout. Then the calls that follow it cannot show anything."""
        return any(name not in self._around or name in self._cancelled for name in timeout.inside)

    def hidden_by(self, timeout: EndedTimeout, met: set[str], *, is_new: bool) -> str:
        """Return a call whose outcome a timeout has kept from the handler, or an empty text.

        The run has made the calls `met`. `is_new`: no earlier run has finished the last of them.
        """
        followed = {self._cancelled[name] for name in timeout.inside if name in self._cancelled} - timeout.inside
        if followed and timeout.site == ANY_SITE and timeout.is_in_branch:  # all other branches have that site too
            return ""
        if unmet := self._unmet_inside(timeout, met, only_same_code=bool(followed)):
            return unmet
        replayed = {
            name for name in timeout.inside for site, _ in self._around.get(name, ()) if timeout.may_be_at(site)
        }
        is_known = timeout.site in self._sites
        if followed:  # an earlier run has timed out here too, but perhaps only in an inner timeout
            hidden = followed - met if is_new and is_known and timeout.had_no_time else set[str]()
        elif timeout.inside - self._around.keys() - self._cancelled.keys():  # a deployment may have added that call
            hidden = self._last - (met - timeout.later) if replayed and timeout.had_no_time else set[str]()
        elif replayed and timeout.had_no_time:  # their tasks have got the outcomes, but not the code after the timeout
            hidden = replayed
        elif replayed or timeout.first:  # an earlier run may have left it in time
            hidden = self._last - (met - timeout.later)
        else:
            hidden = self._last - met if is_known else set[str]()
        return min(hidden, default="").partition(WAIT)[0]

    def _unmet_inside(self, timeout: EndedTimeout, met: set[str], *, only_same_code: bool) -> str:
        """Return an outcome in a timeout to which the run has not come."""
        unmet = [(name, *each) for name in sorted(self._around.keys() - met) for each in self._around[name]]
        passed = max((self._times.get(name, 0) for name in met - timeout.later), default=0) if unmet else 0
        for name, site, first in unmet:
            is_its_own = site == timeout.site and (first in timeout.inside or not timeout.inside)
            if is_its_own or (site == timeout.site != ANY_SITE and timeout.is_in_branch):
                is_inside = is_its_own
            else:  # a deployment may have added a first call, or dropped a step that is older than those met
                is_ahead = timeout.first == first or self._times.get(name, math.inf) >= passed
                is_inside = not only_same_code and timeout.may_be_at(site) and is_ahead
            if is_inside:
                return name.partition(WAIT)[0]
        return ""
