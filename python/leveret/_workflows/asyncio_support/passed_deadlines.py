"""Gives a replay its stored outcomes although the timeout around them has no time left, as after a fixed deadline.

Such a timeout is *held* until the run comes to a call in it that has no outcome, or to where it has ended before. A run
that leaves it first goes on as the earlier one did. A held timeout only ends later, so all other rules still apply.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections import defaultdict
from typing import TYPE_CHECKING, Any

from leveret._jobs.steps_format import FAILED, STEP, UNTIL, WAIT
from leveret._workflows.asyncio_support.branches import here
from leveret._workflows.asyncio_support.postponing import await_cancellations
from leveret._workflows.asyncio_support.timeout_scopes import scopes_around
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import read_entry
from leveret._workflows.replay.call_sites import function_of, has_names, may_be_same, sleeping_stack
from leveret._workflows.replay.calls import inside_step

if TYPE_CHECKING:
    from leveret._workflows.asyncio_support.replay_order import ReplayOrder
    from leveret._workflows.asyncio_support.timeout_scopes import Scope
    from leveret._workflows.asyncio_support.timeouts import Timeouts
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.replay.decision import Replay

__all__ = ["PassedDeadlines"]

_PATIENCE = 10
"""Seconds after which a timeout is released, unless the run has met one of its outcomes in that time."""


class PassedDeadlines:
    """Those of one run. It knows only the entries that the run has read already."""

    def __init__(self, replay: Replay, timeouts: Timeouts) -> None:
        self._run, self._journal, self._timeouts = replay.run, replay.journal, timeouts
        self._catching_up = replay.catching_up
        self._yielded: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self._given_up: set[str] = set()
        """The calls for which a timeout has waited in vain. A deployment may have dropped them."""
        self.has_held = False

    @lazy_property
    def _stored(self) -> tuple[dict[str, set[str]], set[int]]:
        """The calls with outcomes by the call sites around them, and the functions that have slept beside them."""
        calls, functions = defaultdict[str, set[str]](set), set[int]()
        for key, value in self._journal.entries.values.copy().items():
            if key.startswith((STEP, FAILED, UNTIL)) and not (entry := read_entry(value)).cancelled_after:
                name = key.partition(" ")[2]
                if key.startswith(UNTIL):
                    number, _, name = name.partition(" ")
                    name += WAIT + number
                functions.update(entry.beside)
                for site, _ in entry.blocks:
                    calls[site].add(name)
        return calls, functions

    def _unmet(self, names: set[str]) -> set[str]:
        return names - self._run.names - self._run.waits - self._given_up

    def hold(self, scope: Scope, since: int) -> bool:
        """Hold a timeout without time, and return True, if it has stored outcomes. Its work has begun at a tick."""
        if (entries := self._journal.loaded) is None or not self._run.probe.running():
            return False
        if has_names(scope.stack, "cancel_called"):  # anyio has set that already
            return False
        stored = {name for site, names in self._stored[0].items() if may_be_same(site, scope.site) for name in names}
        begun = {name for _, _, name in self._timeouts.calls_since(since)}  # by an eager task, for example
        if begun - stored - entries.times.keys() or not (stored & begun or self._unmet(stored)):
            return False
        self._run.advise_job_timeout()
        scope.is_held = self.has_held = True
        loop, names, waits, given_up = asyncio.get_running_loop(), self._run.names, self._run.waits, self._given_up

        def check(before: set[str] | None) -> None:
            if not (scope.is_held and scope.is_open):
                scope.release()
            elif (unmet := stored - names - waits) == before:
                given_up.update(unmet)
                scope.release()
            else:
                loop.call_later(_PATIENCE, check, unmet)

        loop.call_soon(check, None)  # the hooks would take a timer that a task sets for one of the handler's
        return True

    def turn_of(self, task: asyncio.Task[Any]) -> float | None:
        """Return the rank at which the caller's task goes on, if it is a watchdog that has slept for no time."""
        if not (here() and self._journal.loaded) or inside_step.get() is not None or task in self._yielded:
            return None
        if not (stack := sleeping_stack(task)):
            return None
        self._yielded.add(task)
        # A quick step may have been stored before its watchdog began to sleep.
        may_cancel = self._journal.entries.times and has_names(stack, "cancel")
        if not (may_cancel or function_of(stack) in self._stored[1]):
            return None
        return 0 if self._timeouts.ahead else sys.float_info.max  # after stored failures, and before new calls

    async def before(self, call: Call, order: ReplayOrder) -> None:
        """Release the timeouts around a call that has no outcome, unless `Timeouts.repeat` ends the right one."""
        if (earlier := call.earlier) is None:
            is_over = self._journal.read(call.key) is None
        else:
            is_over = bool(earlier.cancelled_after) and not call.timers[earlier.timeout - 1 : earlier.timeout]
            if is_over and _held() and not self._timeouts.ahead:
                await order.take(earlier.at)  # the failure of another branch may have cancelled it
        for scope in _held() if is_over else ():
            await self._release(scope, call, order)
            with order.away():
                await await_cancellations()

    async def after(self, call: Call, order: ReplayOrder) -> None:
        """Release the innermost timeout around a call that has returned, if a cut has followed that call before."""
        if self._timeouts.is_owed_after(call) and (held := _held()):
            with order.calling(call):
                await self._release(held[0], call, order)

    async def _release(self, scope: Scope, call: Call, order: ReplayOrder) -> None:
        """Release a timeout when its other branches have their outcomes, because the fallback may need them."""
        block = scope.site, scope.first or call.name
        if unmet := await self._catching_up.unmet(block, is_in_branch=call.branch != scope.branch):
            with order.away():
                await self._catching_up.wait(unmet)
        await order.take(0)
        scope.release()


def _held() -> list[Scope]:
    """Return the held timeouts around the caller, the innermost first."""
    return sorted((each for each in scopes_around() if each.is_held), key=lambda each: -each.made)
