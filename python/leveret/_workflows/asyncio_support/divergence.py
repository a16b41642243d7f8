"""Prevents a job from taking another way when code outside its steps is slow in one run, and fast in another.

- A timeout scope that has ended before its first call may or may not have calls. Its call site is stored with the next
  new call. Until a later run has met that call, no new call is the first in such a scope: it times out again.
- Each step is stored with the scopes around it. A run fails if a new timeout has taken it past such a step.

So a scope without calls binds no run. `Timeouts` repeats the timeouts that have followed a call.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import TYPE_CHECKING

import msgspec

from leveret._base.blocking import new_lock
from leveret._jobs.steps_format import AFTER_TIMEOUTS, STEP
from leveret._workflows.asyncio_support.branches import here
from leveret._workflows.asyncio_support.replay_order import LAST
from leveret._workflows.asyncio_support.timeout_scopes import may_be_same, run_scopes, scopes_around
from leveret._workflows.asyncio_support.timers import EARLY
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import StoredError, with_error
from leveret._workflows.replay.calls import inside_step, is_older_sibling, is_within
from leveret._workflows.waiting import leaves

if TYPE_CHECKING:
    from leveret._workflows.asyncio_support.replay_order import ReplayOrder
    from leveret._workflows.asyncio_support.timeout_scopes import Scope
    from leveret._workflows.replay.calls import Branch, Call
    from leveret._workflows.replay.decision import Replay

__all__ = ["Divergence", "with_scopes"]


class _Enclosed(msgspec.Struct):
    """The member of a stored step that has its scopes."""

    blocks: list[tuple[str, str]] = []
    """The call site and the first call of each."""


def with_scopes(members: bytes) -> bytes:
    """Add the caller's scopes to the JSON object of a step."""
    found = [(each.site, each.first) for each in scopes_around()]
    return b'%s,"blocks":%s}' % (members[:-1], msgspec.json.encode(found)) if found else members


def _follows(call: Call, scope: Scope) -> bool:
    if scope.step != inside_step.get() or is_older_sibling(here(), scope.branch, scope.ended):
        return False
    if is_within(call.branch, scope.branch):
        return True
    task = scope.branch[-1].task and scope.branch[-1].task()
    return task is None or task.done()


class Divergence:
    """The two rules in one run."""

    def __init__(self, replay: Replay) -> None:
        self._run, self._journal, self._failures = replay.run, replay.journal, replay.failures
        self._lock = new_lock()
        self._ended: list[Scope] = []
        """Those from which the run has not gone on yet."""
        self._repeats: Counter[tuple[Branch, str]] = Counter()
        self._handled: dict[str, BaseException] = {}
        """By the calls with stored call sites that only plain steps have followed: what the handler was handling."""

    @lazy_property
    def ahead(self) -> dict[str, list[str]]:
        """The call sites that have timed out in earlier runs, by the call after them. Read the entries first."""
        names = {each for each in self._journal.entries.failed if each.endswith(AFTER_TIMEOUTS)}
        self._failures.unmet.difference_update(names)
        earlier = self._failures.earlier
        return {each.removesuffix(AFTER_TIMEOUTS): entry.places for each in names if (entry := earlier(each))}

    @lazy_property
    def _enclosed(self) -> dict[str, list[tuple[str, str]]]:
        """The scopes of the stored steps."""
        entries, read = self._journal.entries, msgspec.json.Decoder(_Enclosed).decode
        entries.read_all(self._run.client)
        return {name: read(entries.values[STEP + name]).blocks for name in entries.times}

    def _is_new(self, call: Call) -> bool:
        return call.name not in self._journal.entries.failed and self._journal.read(call.key) is None

    # Going on from a timeout

    def is_due(self, call: Call) -> bool:
        """Return whether `go_on` must come before a call."""
        if call.method != "step":
            self._handled.clear()
        return bool(call.name and (self._before(call) or self._had_no_timer(call)))

    def _before(self, call: Call) -> list[Scope]:
        with self._lock:
            while (scopes := run_scopes.get()) and scopes.ended:
                if (scope := scopes.ended.popleft()).step in {None, inside_step.get()}:
                    self._ended.append(scope)
            self._ended = [each for each in self._ended if not each.may_end]
            return [each for each in self._ended if _follows(call, each)]

    def _had_no_timer(self, call: Call) -> bool:
        """Return whether the handler is handling a timeout that was over at its start. It may have any call site."""
        error, scopes = call.handled, run_scopes.get()
        if not (isinstance(error, TimeoutError) and isinstance(error.__context__, asyncio.CancelledError)):
            return False
        return not (scopes and scopes.has_timed_out) and self._failures.is_from_outside(error)

    def go_on(self, call: Call) -> None:
        """Store the timeouts from which a call goes on. Raise if one has hidden a stored step. Blocks."""
        self._failures.check_timeouts(call)
        is_new, known = self._is_new(call), self.ahead.get(call.name, [])
        unused, new = known.copy(), list[str]()
        if is_new and self._had_no_timer(call):
            self._check_hidden(call, None)
        for scope in self._before(call):
            if not scope.first and (same := next((each for each in unused if may_be_same(each, scope.site)), None)):
                unused.remove(same)
            elif is_new:
                self._check_hidden(call, scope)
                new += [] if scope.first else [scope.site]
            else:  # the run may still meet all steps of that call site
                continue
            scope.may_end = True
        if new:
            entry = with_error(StoredError(places=known + new), TimeoutError())
            self._failures.store(call.name + AFTER_TIMEOUTS, entry)
        if (known or new) and call.method == "step" and call.handled is not None:
            self._handled[call.name] = call.handled

    def _check_hidden(self, call: Call, scope: Scope | None) -> None:
        """Raise if a timeout has taken the run past a stored step. None stands for any scope."""
        for name, scopes in self._enclosed.items():
            for site, first in () if name in self._run.names else scopes:
                if scope is None or (scope.first in {"", first} and may_be_same(site, scope.site)):
                    raise self._failures.diverge(call, name)
        # An earlier run may have left it in time, and gone on. A call just after the timer is not its `first`.
        sites = (site for scopes in self._enclosed.values() for site, _ in scopes)
        if scope is not None and (scope.first or scope.site in sites):
            times = self._journal.entries.times
            newest = max(times.values(), default=0)
            if name := next((each for each, at in times.items() if at == newest and each not in self._run.names), ""):
                raise self._failures.diverge(call, name)

    def take_back(self, error: BaseException) -> None:
        """Forget the timeout with which the run has ended, as `Failures.judge` does. Blocks."""
        for name, handled in self._handled.copy().items():
            is_cancellation = isinstance(handled, asyncio.CancelledError)
            ends = leaves(error)
            if any(each in leaves(handled) or (is_cancellation and each.__context__ is handled) for each in ends):
                self._failures.store(name + AFTER_TIMEOUTS, StoredError())

    def close(self) -> None:
        """Drop the exceptions."""
        self._handled.clear()

    # Calls in a scope

    def _owed(self, scope: Scope) -> str | None:
        """Return the unmet call to which the timeout of a scope has led."""
        if scope.first:
            return None
        calls = [name for name, sites in self.ahead.items() for each in sites if may_be_same(each, scope.site)]
        if not scope.is_repeated and self._repeats[scope.branch, scope.site] >= len(calls):
            return None  # a deployment has removed that call
        return next((each for each in calls if each not in self._run.names), None)

    async def repeat(self, call: Call, order: ReplayOrder) -> None:
        """Let the scopes around a new call time out, if an earlier run has not come to any call in them."""
        if self.ahead.keys() <= self._run.names:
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
        for scope in scopes_around():
            is_new = self._is_new(call)
            if is_new and not scope.is_repeated and (then := self._owed(scope)):
                raise self._failures.diverge(call, then)
            scope.first = scope.first or call.name
            scope.may_end |= is_new or bool(call.earlier and call.earlier.cancelled_after)
