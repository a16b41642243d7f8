"""Leads later runs to the timeouts from which an earlier run has gone on, although stored steps take no time.

A timeout of asyncio is ended early, at the call where it has ended before. Of any other, a run sees only a *cut*: a
timer has led to the cancellation of a task that had made calls since. A cut is stored as a failure. A run that has come
to the last call before it *owes* it: nothing new begins until the cut happens again, or until the run has met all
stored steps without it. If neither happens in time, the job is dead.
"""

from __future__ import annotations

import asyncio
import re
import time
import weakref
from bisect import bisect
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any

from leveret._jobs.steps_format import CUT, TIMEOUT
from leveret._workflows.asyncio_support.branches import adopt, here
from leveret._workflows.asyncio_support.internals import check_internals, timers_of
from leveret._workflows.asyncio_support.results import Results, older_watchdogs
from leveret._workflows.asyncio_support.timeout_scopes import Scope, run_scopes, scopes_around
from leveret._workflows.asyncio_support.timers import EARLY, Timer, drop_timer, observe, timer_or, timers_around, watch
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.replay.call_sites import ANY_SITE
from leveret._workflows.replay.calls import Call, is_within, tick
from leveret._workflows.replay.deadlines import innermost
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._workflows.asyncio_support.replay_order import ReplayOrder
    from leveret._workflows.journal.step_errors import StoredError
    from leveret._workflows.replay.calls import Branch
    from leveret._workflows.replay.decision import Replay
    from leveret._workflows.replay.unseen_timers import Due

__all__ = ["Timeouts"]

_NAME = re.compile(rf"(.*)(?:{CUT}|{TIMEOUT})\d+")


def _patience(entry: StoredError) -> float:
    """Return the seconds for which a run waits for a cancellation to happen again."""
    return 2 * entry.cancelled_after + 1


class Timeouts:
    """Those of one run."""

    def __init__(self, replay: Replay) -> None:
        self._journal, self._failures = replay.journal, replay.failures
        self._catching_up, self._old_timers = replay.catching_up, replay.unseen_timers
        self._calls: list[tuple[int, Branch, str]] = []
        self._cuts: set[tuple[Timer, Branch]] = set()
        self.results = Results()
        self._counts = Counter[str]()
        self._tasks: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        self._unseen_timer: Timer | None = None
        """Stands for the timers that were set before their loop was watched."""
        self.unseen: Scope | None = None
        """Their scope."""
        self._older_timers: list[Due] = []
        self._older_watchdogs: list[Due] = []
        self.knows_watchdogs = True
        self._owed: dict[str, tuple[StoredError, float, Branch]] = {}
        """Each with the time until which it is waited for."""
        self._met: set[str] = set()
        self._due: dict[asyncio.Task[Any] | None, tuple[str, Timer, Branch]] = {}
        """The stored timeout that each task ends when it next awaits or makes a call."""

    # Seeing cuts

    def enter(self) -> None:
        """Watch the caller's event loop and task."""
        check_internals()
        if watch(loop := asyncio.get_running_loop()):
            self._unseen_timer = Timer()
            for task in asyncio.all_tasks():
                self._observe(task, adopt(task))
            self.unseen = Scope((), ANY_SITE)
            self._older_timers, self._older_watchdogs = [*timers_of(loop)], []
            self._old_timers.begin(self._older_timers, is_cancelling=any(t.cancelling() for t in asyncio.all_tasks()))
            self._find_watchdogs(is_complete=False)
            loop.call_soon(partial(self._find_watchdogs, is_complete=True))  # some tasks have not begun yet
        self._observe(asyncio.current_task(), here())
        self._end_due(asyncio.current_task())

    def _find_watchdogs(self, *, is_complete: bool) -> None:
        self.knows_watchdogs = is_complete
        self._older_watchdogs += (found := older_watchdogs())
        self._old_timers.add(found)

    def record_begin(self, name: str, timers: Sequence[Timer]) -> None:
        """Record a call, and observe the tasks that lead to it."""
        for timer in timers:
            timer.calls += 1
        branch = here()
        self._calls.append((tick(), branch, name))
        drop_timer()
        scopes = run_scopes.get()
        for depth, task in enumerate((scopes.task if scopes else None, *(each.task for each in branch))):
            self._observe(task() if task else None, branch[:depth])

    def calls_since(self, at: int) -> list[tuple[int, Branch, str]]:
        """Return the tick, the branch and the name of each call after a tick."""
        return self._calls[bisect(self._calls, at, key=lambda each: each[0]) :]

    def _observe(self, task: Any, branch: Branch) -> None:
        if task is None or task in self._tasks:
            return
        self._tasks.add(task)
        record, loop = weakref.WeakMethod(self._record_cancel), task.get_loop()
        observe(task).then = lambda: method(branch, loop) if (method := record()) else None

    def _record_cancel(self, cancelled: Branch, loop: asyncio.AbstractEventLoop) -> None:
        """Record a cut, if that is why the caller has cancelled a task."""
        # At its end, `asyncio.run` cancels the tasks that are left. Only earlier releases have stored that as a cut.
        timer, mine = timer_or(self._unseen_timer if loop.is_running() or self._owed else None), here()
        if timer is None or timer.when > time.monotonic() + EARLY or (timer.scope and timer.scope.is_repeated):
            return
        if timer.owner is not None and (timer.calls or timer.between_calls):  # it is stored by its number
            if timer.fired_in_call and timer.between_calls and not timer.calls:
                timer.between_calls()
            timer.fired_in_call = False
            return
        if is_within(cancelled, mine) and self._cut(timer, mine, timer.made):
            return
        if self._unseen_timer and self._has_older_watchdog_woken():  # it may have begun to sleep after the last call
            self._cut(self._unseen_timer, cancelled, self._unseen_timer.made)
        elif cancelled != mine:  # one task guards another
            self._cut(timer, cancelled, (mine[len(cancelled)] if is_within(mine, cancelled) else cancelled[-1]).made)

    def _cut(self, timer: Timer, branch: Branch, since: int) -> bool:
        """Record a cut, and return True, if a branch or its new tasks have made calls since a tick."""
        if (timer, branch) in self._cuts:
            return True
        names = [
            name
            for _, its, name in self.calls_since(since)
            if its == branch or (is_within(its, branch) and its[len(branch)].made > since)
        ]
        if names:
            self._cuts.add((timer, branch))
            self._counts[names[0]] += 1
            call = self._pause(f"{names[0]}{CUT}{self._counts[names[0]]}", timer)
            call.branch = branch
            self._failures.record_cut(call, after=names[-1], overtaken=self._overtaken(timer, branch, names))
        return bool(names)

    def _has_older_watchdog_woken(self) -> bool:
        return not here() and any(each.when() <= time.monotonic() for each in self._older_watchdogs)

    def _overtaken(self, timer: Timer, branch: Branch, names: list[str]) -> str:
        """Return the call in a cut whose result may be lost, because the cut's timer could not wait for it."""
        entries, now = self._journal.loaded, time.monotonic()
        if self._has_older_watchdog_woken():
            return names[-1] if entries and names[-1] in entries.times else self.results.on_its_way(branch, now)
        if timer is self._unseen_timer:
            ends = (each.when() for each in self._older_timers if not each.cancelled())
            return self.results.on_its_way(branch, max((each for each in ends if each <= now + EARLY), default=0))
        is_beside = timer.scope and timer.scope.overdue is None and not timer.scope.first
        return self.results.on_its_way(branch, timer.when) if is_beside else ""

    def _pause(self, name: str, timer: Timer) -> Call:
        call = Call("timeout", name, here(), [timer])
        call.earlier, call.has_waited = self._failures.earlier(name) if self._journal.loaded else None, True
        if call.earlier is not None and timer.scope is not None:
            timer.scope.may_end = True
        return call

    # Timeouts of asyncio

    def pass_by(self, name: str) -> None:
        """Record a stored call that takes no time, in a job without stored timeouts."""
        self.enter()
        self.record_begin(name, ())
        for scope in scopes_around():
            scope.first = scope.first or name
        self._record_end(name, timers_around())

    def _record_end(self, name: str, timers: Sequence[Timer]) -> list[tuple[str, StoredError, Timer]]:
        """Record the last call in the scopes of timeouts. Return those that an earlier run saw end next."""
        drop_timer()
        over: list[tuple[str, StoredError, Timer]] = []
        for depth, timer in enumerate(timers if self._journal.loaded else (), 1):
            pause = f"{name}{TIMEOUT}{depth}"
            timer.between_calls = partial(self._record_timeout, pause, timer)
            if (earlier := self._failures.earlier(pause)) is not None:
                over.append((pause, earlier, timer))
        return over

    def _record_timeout(self, name: str, timer: Timer) -> None:
        self._failures.record(self._pause(name, timer), asyncio.CancelledError())

    async def leave(self, call: Call, order: ReplayOrder) -> None:
        """End the timeouts around a call that an earlier run saw end before its next call."""
        for timer in call.timers:
            timer.calls -= 1
        for name, earlier, timer in self._record_end(call.name, call.timers):
            with order.calling(call):
                await order.take(earlier.at)
            if timer.is_set and timer.owner is not None:
                branch = timer.scope.branch if timer.scope else ()
                self._owed[name] = earlier, time.monotonic() + _patience(earlier), branch
                self._due[asyncio.current_task()] = name, timer, call.branch
                asyncio.get_running_loop().call_soon(self._end_due, asyncio.current_task())

    def _end_due(self, task: asyncio.Task[Any] | None) -> None:
        """End a task's stored timeout. It stays owed if the task has left it without awaiting anything."""
        if task is None or task not in self._due:
            return
        name, timer, branch = self._due.pop(task)
        # `asyncio.wait` cancels its timer only after the task that it waits for has ended.
        is_waited_for = asyncio.isfuture(timer.owner) and timer.scope and timer.scope.branch == branch[:-1]
        if timer.is_set and not (is_waited_for and task.done()):
            timer.fire()
        if timer.has_fired:
            self._owed.pop(name, None)

    async def repeat(self, call: Call, earlier: StoredError, order: ReplayOrder) -> None:
        """Wait for the turn of a call's stored failure. If it was cancelled, wait until that happens again."""
        for scope in (each.scope for each in call.timers[earlier.timeout - 1 : earlier.timeout] if each.scope):
            key, is_in_branch = (scope.site, scope.first), call.branch != scope.branch
            if unmet := await self._catching_up.unmet(key, is_in_branch=is_in_branch):
                with order.away():
                    await self._catching_up.wait(unmet, earlier.cancelled_after)
        if not earlier.cancelled_after or earlier.timeout:
            await order.take(earlier.at)
        if earlier.cancelled_after and not (earlier.timeout and innermost.get() and not scopes_around()):
            for timer in call.timers[earlier.timeout - 1 : earlier.timeout]:
                if timer.is_set:
                    timer.fire()
            with order.away():
                await asyncio.sleep(_patience(earlier))

    # Owing. The entries must have been read.

    @lazy_property
    def ahead(self) -> dict[str, dict[str, StoredError]]:
        """The stored timeouts, by the last call before them."""
        found: dict[str, dict[str, StoredError]] = {}
        for name in self._failures.unmet.copy():
            if (parts := _NAME.fullmatch(name)) and (entry := self._failures.earlier(name)):
                found.setdefault(entry.after or parts[1], {})[name] = entry
        return found

    @lazy_property
    def _unmet_steps(self) -> set[str]:
        return set(entries.times) if (entries := self._journal.loaded) else set()

    def meet(self, call: Call) -> None:
        """Record that the run has come to a call."""
        if not self.ahead:
            return
        self._met.add(call.name)
        self._unmet_steps.discard(call.name)
        early = {f"{call.name}{TIMEOUT}{n}" for n, timer in enumerate(call.timers, 1) if timer.owner is not None}
        for name, entry in self.ahead.get(call.name, {}).items():
            if name not in early:
                self._owed[name] = entry, time.monotonic() + _patience(entry), call.branch

    def is_owed_after(self, call: Call) -> bool:
        """Return whether a cut is owed because the run has come to a call."""
        return any(name in self._owed and name in self._failures.unmet for name in self.ahead.get(call.name, ()))

    def _still_owed(self) -> list[tuple[StoredError, float, Branch]]:
        for name, (entry, _, _) in self._owed.copy().items():
            if name not in self._failures.unmet or (entry.then in self._met and not self._unmet_steps):
                self._owed.pop(name, None)
        return list(self._owed.values())

    def pass_to_deadline(self, call: Call) -> bool:
        """Return whether an owed timeout was around a call, and owe it no more."""
        owed, met = self._owed.copy().items(), {call.name, *self._met} if self._owed else set[str]()
        names = {name for name, (entry, _, its) in owed if is_within(call.branch, its) and entry.then not in met}
        names &= self._failures.unmet
        self._failures.unmet.difference_update(names)
        return bool(names)

    def holds(self, rank: float) -> bool:
        """Return whether the turn of this rank must wait for a timeout."""
        return any(entry.at < rank and time.monotonic() < until for entry, until, _ in self._still_owed())

    def check_new(self, call: Call) -> None:
        """Raise if a call that no run has finished would begin while a timeout is owed."""
        if (error := self.missed()) is not None:
            call.is_dropped = True
            raise error

    def missed(self, *, at_end: bool = False) -> BaseException | None:
        """Return the error for a run that begins something new, or returns, while it owes a timeout."""
        for entry, _, branch in self._still_owed():
            if not (at_end and branch):  # the handler need not wait for that task
                why = f'a timeout has led an earlier run of the job to "{entry.then}"'
                why += ", and this run would take another way, because kept steps take no time"
                remedy = "use job.timeout for new jobs, and put all that takes time inside it into steps"
                return final(RuntimeError(f"cannot go on: {why}; {remedy}"))
        return None
