"""Prevents a job from taking another way when code outside its steps is slow in one run, and fast in another.

- A timeout scope that has ended before its first call may or may not have calls. Its call site is stored with the next
  new call. Until a later run has met that call, no new call is the first in such a scope: it times out again.
- A run fails if a timeout has taken it past a stored outcome: see leveret._workflows.replay.hidden_outcomes.

So a scope without calls binds no run. `Timeouts` repeats the timeouts that have followed a call.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import TYPE_CHECKING

from leveret._base.blocking import new_lock
from leveret._workflows.asyncio_support.branches import here
from leveret._workflows.asyncio_support.replay_order import LAST
from leveret._workflows.asyncio_support.timeout_scopes import Scope, Scopes, run_scopes, scopes_around
from leveret._workflows.asyncio_support.timers import EARLY
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.replay.call_sites import ANY_SITE, may_be_same
from leveret._workflows.replay.calls import inside_step, is_older_sibling, is_within
from leveret._workflows.replay.hidden_outcomes import EndedTimeout, StoredOutcomes
from leveret._workflows.waiting import leaves

if TYPE_CHECKING:
    from leveret._workflows.asyncio_support.replay_order import ReplayOrder
    from leveret._workflows.asyncio_support.timeouts import Timeouts
    from leveret._workflows.replay.calls import Branch, Call
    from leveret._workflows.replay.decision import Replay

__all__ = ["Divergence"]


def _follows(call: Call, scope: Scope) -> bool:
    if scope.step != inside_step.get() or is_older_sibling(here(), scope.branch, scope.ended):
        return False
    if is_within(call.branch, scope.branch):
        return True
    task = scope.branch[-1].task and scope.branch[-1].task()
    return task is None or task.done()


class Divergence:
    """The two rules in one run."""

    def __init__(self, replay: Replay, timeouts: Timeouts) -> None:
        self._run, self._journal, self._failures = replay.run, replay.journal, replay.failures
        self._lock = new_lock()
        self._timeouts, self._early = timeouts, replay.early_timeouts
        self._scopes: set[Scopes] = set()
        """Each event loop that a plain handler makes has its own."""
        self._ended: dict[Scope, set[str]] = {}
        """Those from which the run has not gone on yet, each with the calls that have followed it."""
        self._unhandled: set[Branch] = set()
        """Where scopes have ended whose TimeoutError no call has seen yet."""
        self._unseen_ends: list[Scope] = []
        self._entered: dict[str, list[Scope]] = {}
        """The scopes in which each call has begun. They may have ended when its outcome is stored."""
        self._repeats: Counter[tuple[Branch, str]] = Counter()

    @lazy_property
    def _outcomes(self) -> StoredOutcomes:
        self._journal.entries.read_all(self._run.client)
        return StoredOutcomes(self._journal.entries)

    def _is_new(self, call: Call) -> bool:
        return call.name not in self._journal.entries.failed and self._journal.read(call.key) is None

    # Going on from a timeout

    def is_due(self, call: Call) -> bool:
        """Return whether `go_on` must come before a call."""
        if call.method not in {"step", "end"}:
            self._early.handled.clear()
        if (scopes := run_scopes.get()) is not None:
            self._scopes.add(scopes)
        if call.handled is not None:
            self._add_unseen(call)
        return bool((self._ended or (scopes.ended if scopes else self._scopes)) and self._before(call))

    @property
    def has_ended(self) -> bool:
        """Whether the cancellation of a timeout may be on its way."""
        return bool(self._ended)

    def _before(self, call: Call) -> list[Scope]:
        with self._lock:
            for scopes in self._scopes.copy():
                while scopes.ended:
                    self._unhandled.add((scope := scopes.ended.popleft()).branch)
                    if scope.step in {None, inside_step.get()}:
                        self._ended[scope] = set()
            self._ended = {scope: later for scope, later in self._ended.items() if not scope.may_end}
            return [each for each in self._ended if _follows(call, each)]

    def _add_unseen(self, call: Call) -> None:
        """Add a scope if the handler is handling a timeout of which no hook has seen the end."""
        for error in leaves(call.handled):
            is_timeout = type(error) is TimeoutError and isinstance(error.__context__, asyncio.CancelledError)
            if not is_timeout or vars(error.__context__).setdefault("_first_call", call.began) != call.began:
                continue
            self._before(call)
            seen = {each for each in self._unhandled.copy() if is_within(each, call.branch)}
            self._unhandled -= seen
            if not seen and ((unseen := self._timeouts.unseen) or self._failures.is_from_outside(error)):
                scope = Scope((), ANY_SITE)
                scope.made, scope.ended = (unseen or scope).made, call.began
                with self._lock:
                    self._ended[scope] = set()
                self._unseen_ends.append(scope)
            return

    def go_on(self, call: Call) -> None:
        """Store the timeouts from which a call or the handler's end goes on. Raise if one hides an outcome. Blocks."""
        scopes = self._before(call)
        self._failures.check_timeouts(call, [(each.made, each.branch) for each in scopes])
        is_new, unused, new = self._is_new(call), [*self._early.ahead.get(call.name, ())], list[str]()
        for scope in scopes:
            (later := self._ended.get(scope, set[str]())).add(call.name)
            if not scope.first and (same := next((each for each in unused if may_be_same(each, scope.site)), None)):
                unused.remove(same)
            elif is_new or (len(later) == 1 and self._outcomes.was_unfinished(self._described(scope, later))):
                timeout = self._described(scope, later)
                if hidden := self._outcomes.hidden_by(timeout, self._run.names | self._run.waits, is_new=is_new):
                    raise self._failures.pass_over(call, hidden, had_no_time=timeout.had_no_time)
                new += [scope.site] if call.name and not scope.first and scope.site != ANY_SITE else []
            else:  # the run may still meet all steps of that call site
                continue
            scope.may_end = True
        self._early.store(call, new)

    def _described(self, scope: Scope, later: set[str]) -> EndedTimeout:
        inside = {
            name: at
            for at, branch, name in self._timeouts.calls_since(scope.made)
            if is_within(branch, scope.branch)
            and (at < scope.ended or is_older_sibling(branch, scope.branch, scope.ended))
        }
        if inside:
            self._run.advise_job_timeout()
        had_no_time = scope.has_no_time or max(inside.values(), default=0) > scope.ended
        return EndedTimeout(scope.site, scope.first, inside.keys() - later, later, had_no_time, bool(scope.branch))

    # Calls in a scope

    def _owed(self, scope: Scope) -> str | None:
        """Return the unmet call to which the timeout of a scope has led."""
        if scope.first:
            return None
        calls = [name for name, sites in self._early.ahead.items() for each in sites if may_be_same(each, scope.site)]
        if not scope.is_repeated and self._repeats[scope.branch, scope.site] >= len(calls):
            return None  # a deployment has removed that call
        return next((each for each in calls if each not in self._run.names), None)

    async def repeat(self, call: Call, order: ReplayOrder) -> None:
        """Let the scopes around a new call time out, if an earlier run has not come to any call in them."""
        if self._early.ahead.keys() <= self._run.names:
            return
        call.is_dropped = True  # if it is cancelled here
        await order.take(LAST)
        await asyncio.sleep(0)  # anyio puts off the cancellation of a task whose future has just got its result
        for scope in filter(self._owed, reversed(scopes_around())):
            self._repeats[scope.branch, scope.site] += not scope.is_repeated
            scope.is_repeated = True
            for timer in call.timers:
                if timer.scope is scope and timer.is_set:
                    timer.fire()
            with order.away():
                while scope.is_open and time.monotonic() < scope.when + EARLY:  # noqa: ASYNC110 - a timer has no event
                    await asyncio.sleep(EARLY)
                await asyncio.sleep(2 * EARLY)
            await order.take(LAST)
        self._failures.check_store()
        call.is_dropped = False

    def enter(self, call: Call) -> None:
        """Record a call in its scopes. Raise if it is in a thread, where `repeat` cannot help. Read its entry first."""
        scopes, unseen = scopes_around(), self._timeouts.unseen
        if unseen is not None and unseen.step == inside_step.get():
            has_left = any(each.made == unseen.made and _follows(call, each) for each in self._unseen_ends)
            scopes += [] if has_left else [unseen]
        for scope in scopes:
            self._entered[call.name] = scopes
            if self._is_new(call) and not scope.is_repeated and (then := self._owed(scope)):
                raise self._failures.diverge(call, then)
            scope.first = scope.first or call.name
            scope.may_end |= bool(call.earlier and call.earlier.cancelled_after) and not scope.has_no_time
            scope.has_stored |= call.earlier is None and not self._is_new(call)

    def blocks(self, name: str) -> list[tuple[str, str]]:
        """Return the scopes of the caller's call, as they are stored with its outcome."""
        scopes = [*self._entered.get(name, ()), *scopes_around()]
        return [(each.site, each.first) for each in dict.fromkeys(scopes)] if scopes else []
