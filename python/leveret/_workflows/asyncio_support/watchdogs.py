"""Stops a run that a *watchdog* has taken past a stored step: a task that sleeps beside the steps, and cancels them.

Its timer is around no call, and it needs none after its deadline. So steps are stored with the tasks that sleep beside
them, and a later run looks for these steps when such a task cancels another one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret._jobs.steps_format import FAILED, STEP
from leveret._workflows.asyncio_support.branches import here
from leveret._workflows.asyncio_support.timeout_scopes import run_scopes
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import read_entry
from leveret._workflows.replay.calls import inside_step, is_older_sibling, is_within

if TYPE_CHECKING:
    from leveret._workflows.asyncio_support.timeout_scopes import Alarm, Scopes
    from leveret._workflows.asyncio_support.timeouts import Timeouts
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.replay.decision import Replay

__all__ = ["Watchdogs", "sleepers_beside"]


def sleepers_beside() -> list[int]:
    """Return the functions of the tasks that have set a timer, except the caller's and those above it."""
    if (scopes := run_scopes.get()) is None or not scopes.sleepers or inside_step.get() is not None:
        return []
    mine = here()
    own = {mine[: depth + 1] for depth in range(len(mine))}
    return [function for function, alive in scopes.sleepers.copy().items() if not alive <= own]


class Watchdogs:
    """Those of one run."""

    def __init__(self, replay: Replay, timeouts: Timeouts) -> None:
        self._run, self._journal, self._failures = replay.run, replay.journal, replay.failures
        self._timeouts = timeouts
        self._scopes: Scopes | None = None

    @lazy_property
    def _stored(self) -> tuple[dict[int, set[str]], set[str]]:
        """The steps by the functions beside them, and the calls to which timeouts have led."""
        self._journal.entries.read_all(self._run.client)
        steps, fallbacks = dict[int, set[str]](), set[str]()
        for key, value in self._journal.entries.values.copy().items():
            if key.startswith(STEP):
                for function in read_entry(value).beside:
                    steps.setdefault(function, set()).add(key.removeprefix(STEP))
            elif key.startswith(FAILED) and (entry := read_entry(value)).cancelled_after:
                fallbacks.add(entry.then)
        return steps, fallbacks

    def before(self, call: Call) -> list[Alarm]:
        """Return the unchecked cancellations from which a call or the handler's end goes on."""
        scopes = self._scopes = run_scopes.get() or self._scopes
        if scopes is None or not scopes.alarms:
            return []
        return [each for each in scopes.alarms.copy() if not is_older_sibling(call.branch, each.around, each.at)]

    def check(self, call: Call) -> None:
        """Raise if a call is new, and a watchdog has kept a stored step from the handler. Blocks."""
        if call.name in self._journal.entries.failed or self._journal.read(call.key) is not None:
            return
        for alarm in self.before(call):
            if hidden := self._hidden_by(alarm):
                raise self._failures.pass_over(call, min(hidden), had_no_time=alarm.had_no_time)
            if self._scopes is not None:
                self._scopes.alarms.discard(alarm)

    def _hidden_by(self, alarm: Alarm) -> set[str]:
        steps, fallbacks = self._stored
        if not (watched := steps.get(alarm.function)):
            return set()
        inside, later = set[str](), set[str]()
        for at, branch, name in self._timeouts.calls_since(alarm.since):
            if is_within(branch, alarm.by):  # a race of steps, and no watchdog
                return set()
            if at > alarm.at and not is_older_sibling(branch, alarm.around, alarm.at):
                later.add(name)
            elif is_within(branch, alarm.around):
                inside.add(name)
        if later & fallbacks:  # an earlier run has timed out here too
            return set()
        times, met = self._journal.entries.times, self._run.names.copy()
        if alarm.had_no_time and inside & watched and inside <= times.keys():
            return inside
        unread = inside & watched & self._failures.cancelled_since(alarm.at)  # they have not returned their results
        if unread or (inside and alarm.around):  # other tasks may run the same code, and come to their steps later
            return unread
        passed = max((times.get(name, 0) for name in met - later), default=0)
        may_have_left = inside & watched and inside <= times.keys()  # then any later step shows that it has
        return {name for name in ({*times} if may_have_left else watched) - met if times[name] >= passed}
