"""All that the other folders use of this one: see docs/adr/0087-hooks-in-the-event-loop.md."""

from __future__ import annotations

import asyncio
import sys
import time
import weakref
from typing import TYPE_CHECKING, Any

from leveret._base.errors import Waiting
from leveret._base.step_threads import to_store_thread
from leveret._jobs.steps_format import BEFORE_UNDO, STEP
from leveret._workflows.asyncio_support.branches import are_others_alive, here, is_raced, left_behind
from leveret._workflows.asyncio_support.divergence import Divergence
from leveret._workflows.asyncio_support.passed_deadlines import PassedDeadlines
from leveret._workflows.asyncio_support.postponing import await_cancellations, await_due_timeouts, postponing_timeouts
from leveret._workflows.asyncio_support.replay_order import LAST, ReplayOrder
from leveret._workflows.asyncio_support.running_steps import INTERRUPTIONS, RunningSteps
from leveret._workflows.asyncio_support.timeout_scopes import run_scopes, scopes_around
from leveret._workflows.asyncio_support.timeouts import Timeouts
from leveret._workflows.asyncio_support.timers import run_holder, timers_around
from leveret._workflows.asyncio_support.watchdogs import Watchdogs, sleepers_beside
from leveret._workflows.replay.calls import Call, inside_step
from leveret._workflows.replay.deadlines import innermost
from leveret._workflows.run import Mistake
from leveret._workflows.waiting import wait_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from leveret._workflows.replay.decision import Replay

_PATIENCE = 10
"""Seconds for which a cancellation waits for other branches to get to their next stored step."""


class AsyncioSupport:
    """The branches and timeouts of one run. Plain calls come here too: a coroutine may wait for their thread."""

    postponing_timeouts = staticmethod(postponing_timeouts)
    sleepers_beside = staticmethod(sleepers_beside)

    def __init__(self, replay: Replay) -> None:
        self.running = RunningSteps(replay)
        self._timeouts = Timeouts(replay)
        self._divergence = Divergence(replay, self._timeouts)
        self._watchdogs = Watchdogs(replay, self._timeouts)
        self._passed = PassedDeadlines(replay, self._timeouts)
        self.hold = self._passed.hold
        self.blocks = self._divergence.blocks
        self._replay, self._run, self._journal = replay, replay.run, replay.journal
        self._failures, self._catch = replay.failures, replay.catch
        self._orders: dict[asyncio.AbstractEventLoop, ReplayOrder] = {}
        self._raised: dict[Waiting, Call] = {}
        """By coroutines that were not cancelled before they could pass it on."""

    @property
    def order(self) -> ReplayOrder:
        """That of the caller's event loop."""
        loop = asyncio.get_running_loop()
        return self._orders.get(loop) or self._orders.setdefault(loop, ReplayOrder(loop, self._timeouts.holds))

    @property
    def has_own_loop(self) -> bool:
        """Whether the handler has made an event loop, whose first timers no hook has seen."""
        return self._timeouts.unseen is not None

    def offer_outcomes(self) -> None:
        """Let the hooks hold the caller's timeouts for the stored outcomes of this run."""
        run_holder.set(weakref.ref(self))

    def turn_of(self, task: asyncio.Task[Any]) -> asyncio.Future[None] | None:
        """Return what the caller's task waits for, if it is a watchdog that has slept for no time."""
        return None if (rank := self._passed.turn_of(task)) is None else self.order.turn(rank)

    # What the decision needs. leveret._workflows.replay.decision describes it.

    async def at_store(self, call: Call, function: Callable[..., object], *args: Any) -> None:
        if call.is_async:
            await to_store_thread(function, *args)
        else:
            function(*args)

    async def go_on_from_timeouts(self, call: Call) -> None:
        entries = self._journal.loaded
        if call.is_async and not (self._timeouts.knows_watchdogs or (entries and call.key in entries.values)):
            await asyncio.sleep(0)
        if self._watchdogs.before(call) and (call.name or call.method == "end"):
            if call.is_async:
                await self.order.take(0)
            await self.at_store(call, self._watchdogs.check, call)
        if self._divergence.is_due(call) and (call.name or call.method == "end"):
            if call.is_async:
                await self.order.take(0)  # other branches meet their stored steps
            await self.at_store(call, self._divergence.go_on, call)

    def meet(self, call: Call) -> None:
        if (deadline := innermost.get()) and self._journal.read(call.key) is None and not scopes_around():
            # A deployment may have put it in the place of a timeout that has ended.
            is_owed = not self.has_own_loop and self._timeouts.pass_to_deadline(call)
            if is_owed or self._replay.early_timeouts.was_replaced_by(deadline, self._run.names):
                deadline.end()
        self._timeouts.meet(call)

    async def await_turn(self, call: Call) -> None:
        if call.is_async and self._passed.has_held:
            await self._passed.before(call, self.order)
        if call.is_async and call.earlier is None:
            if self._journal.read(call.key) is None:
                await self._divergence.repeat(call, self.order)
                if run_scopes.get() is not None:  # a new watchdog begins to sleep, so that the step is stored with it
                    await asyncio.sleep(0)
                await self._await_new(call, self.order)
                if self._timeouts.ahead or self._replay.early_timeouts.ahead:
                    await await_cancellations()
            elif call.method == "step" and is_raced(call.branch):
                call.is_dropped = True  # if it is cancelled here
                await self.order.take(self._journal.entries.times[call.name] * 1000)  # the winner wins again
                call.is_dropped = False
        self._divergence.enter(call)
        if call.is_async and self._journal.read(call.key) is None:
            await await_due_timeouts(one_has_ended=self._divergence.has_ended or self.has_own_loop)
        if call.is_async and call.earlier is not None:
            await self._timeouts.repeat(call, call.earlier, self.order)
        elif not (call.is_async or call.stored_error) and self._timeouts.ahead and self._journal.read(call.key) is None:
            self._timeouts.check_new(call)

    def pass_by(self, name: str, *, is_async: bool) -> bool:
        if name in self._replay.early_timeouts.ahead or self._timeouts.ahead:
            return False
        if is_async:
            self.offer_outcomes()
            self._timeouts.pass_by(name)
        return True

    def _is_replaying(self, order: ReplayOrder) -> bool:
        """Return whether a stored failure may still be on its way to the handler. What is new comes after it."""
        return bool(self._failures.unmet) or order.is_ordering

    async def _await_new(self, call: Call, order: ReplayOrder) -> None:
        """Wait until a call that no run has finished may begin. No work of a failed `gather` follows an undo."""
        is_among_waits = call.is_undo and any(left_behind(each.branch) for each in self._raised.values())
        if self._is_replaying(order) or any(each.is_early for each in call.branch):
            await order.take(LAST)
            while self._timeouts.holds(LAST):  # a branch with the same turn has come to a timeout
                await order.take(LAST)
            self._replay.check_going()
            self._timeouts.check_new(call)
        if inside_step.get() is not None:
            return
        if call.is_undo:
            with order.away():
                if (await order.finish_left_behind(undos=False) or is_among_waits) and not self._catch.follows(call):
                    self._run.mistakes.add(Mistake.undo_among_branches)
                await self.running.finish_given_up()
        elif 0 < left_behind(call.branch) < self._failures.undone_at and call.handled is None:
            call.is_dropped = True
            raise asyncio.CancelledError
        elif self.running.given_up:
            self._run.mistakes.add(Mistake.thread_goes_on)

    # Around a call

    def watch(self) -> None:
        """Watch the caller's event loop, which the handler may have made itself. Raises Unsupported if it cannot."""
        self._timeouts.enter()
        self.offer_outcomes()

    def new_call(self, method: str, name: str, *, is_async: bool) -> Call:
        """Return a call with the caller's branch and timers."""
        timers = timers_around() if is_async else []
        if is_async and self._passed.has_held:
            timers += [each.late_timer for each in scopes_around() if each.late_timer]
            timers.sort(key=lambda each: -each.made)
        call = Call(method, name, here(), timers, is_async=is_async)
        self._timeouts.record_begin(name, call.timers)
        return call

    async def among_branches(self, call: Call, work: Callable[[], Awaitable[Any]], recording: Any) -> Any:
        """Await the work of a call, and then end the timeouts that an earlier run saw end before the next call."""
        order, was_raced = self.order, is_raced(call.branch)  # nothing waits for an eager task yet
        try:
            with recording, self._timeouts.results.awaited(call, is_watched=self.has_own_loop):
                return await self._await(call, work, order)
        finally:
            if inside_step.get() is None and (was_raced or is_raced(call.branch)):
                self._run.mistakes.add(Mistake.raced_steps)
            try:
                if self._passed.has_held and not isinstance(sys.exception(), asyncio.CancelledError | GeneratorExit):
                    await self._passed.after(call, order)
            finally:
                await self._timeouts.leave(call, order)

    async def _await(self, call: Call, work: Callable[[], Awaitable[Any]], order: ReplayOrder) -> Any:
        """Await the work. If it has to wait, other calls finish first, so that their steps are stored."""
        with order.calling(call):
            try:
                return await work()
            except Waiting as raised:
                waiting, call.has_waited = raised, True
            except Exception as error:
                is_found = call.has_found(error) and call.earlier is None and self._is_replaying(order)
                if call.branch and self._catch.is_own(error):
                    with order.away():
                        await self._let_branches_pass()
                if is_found or self._catch.is_own(error):
                    await order.take(LAST)
                raise
        self._raised[waiting] = call
        if inside_step.get() is None:  # otherwise a step around this call is among them, and cannot finish first
            try:
                await order.let_others_finish()
            except asyncio.CancelledError:
                del self._raised[waiting]
                raise
        if left_behind(call.branch):
            del self._raised[waiting]
        else:
            self.stop(waiting)
        try:
            raise waiting
        finally:
            del waiting  # its traceback would keep this frame in a circle

    async def _let_branches_pass(self) -> None:
        """Wait until the other branches have met their stored steps, because the undo must know of those."""
        journal, catch, met, until = self._journal, self._catch, -1, 0.0
        stored = int(await to_store_thread(journal.read, BEFORE_UNDO) or journal.entries.totals[STEP])
        while (found := len(catch.met & journal.entries.values.keys())) < stored:
            if found > met:
                met, until = found, time.monotonic() + _PATIENCE
            if time.monotonic() > until or not are_others_alive(catch.began, [each for each, _ in catch.raised]):
                return
            await asyncio.sleep(0.01)

    @staticmethod
    def has_timed_out() -> bool:
        """Return whether a timeout has ended in the caller's job."""
        return bool((scopes := run_scopes.get()) and scopes.has_timed_out)

    @staticmethod
    def had_no_time() -> bool:
        """Return whether such a timeout had begun after its deadline."""
        return bool((scopes := run_scopes.get()) and scopes.had_no_time)

    def stop(self, waiting: Waiting) -> None:
        """Do what `Run.stop` does, and add the waits of other branches."""
        run, entries = self._run, self._journal.loaded
        others = [each for each, call in self._raised.copy().items() if not (run.wait or left_behind(call.branch))]
        run.stop(waiting, others, entries.newest[0] if entries else 0)

    # At the end of the run

    async def finish(self, error: BaseException | None) -> None:
        """Wait for the steps that have begun, when a coroutine has ended. Middleware may have steps later."""
        run = self._run
        if error is not None and self._catch.is_own(error):  # the other branches of a `gather` have their undos too
            await self.order.wait(LAST)
            await self.order.let_others_finish()
        run.is_ending = True
        try:
            if (waiting := wait_of(run.gate, error)) is not None:
                self.stop(waiting)
                call = self._raised.get(waiting)
                if call and call.method not in {"step", "undo"} and not all(each.is_set for each in call.timers):
                    run.mistakes.add(Mistake.timeout_around_wait)  # that of a soft limit is still set
            elif error is None:
                await self.order.finish_left_behind(undos=True)
            elif not isinstance(error, INTERRUPTIONS):
                await self.running.finish_async()
                self.order.cancel_overdue()  # or they would run next to their retries
                await self.order.wait(0)  # for calls at the store, so that a retry finds their children
        finally:
            run.is_ending = False

    def missed_timeout(self) -> BaseException | None:
        """Return the error for a handler that returns without a timeout from which an earlier run has gone on."""
        return self._timeouts.missed(at_end=True)

    def close(self) -> None:
        """Drop the exceptions."""
        self._raised.clear()
