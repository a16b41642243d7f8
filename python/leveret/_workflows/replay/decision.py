"""Decides what a call of the handler does. Each run begins at the top, and knows a step by its name alone.

Plain and async calls go through `admit`, `decide` and `begin`, in that order. The first row that applies counts:

| if | the call | in |
| --- | --- | --- |
| the run is over, or has used the name for a call that has not failed | raises | `admit` |
| it is new, and a substitute for a missing class may have led to it | ends the run | `decide` |
| it is new, and a timeout has taken only one of two runs another way | raises RuntimeError; is retried | `decide` |
| it is new, and an exception outside the steps has led an earlier run to an undo | raises that exception | `decide` |
| it has failed in an earlier run, which went on to another call | raises the stored error | `decide` |
| it is new, and the job has also run elsewhere during this run | ends the run | `decide` |
| it is new, and the job is cancelled and catches that | raises the cancellation | `decide` |
| its name is stored for another kind of call | raises ValueError: dead unless it is caught | `begin` |
| its result is stored | returns the stored value | `begin` |
| it is new, and the job is cancelled or the worker is about to stop | ends the run | `begin` |
| it is new, and its `job.timeout` has passed | raises TimedOut: dead unless it is caught | `begin` |
| it is new | runs | `begin` |

So a failure is stored only by the next call, and a step that has ended its run by failing is new in the retry.
A stored failure is taken back if the run ends with it and only steps have followed: see `Failures.judge`.
"""

from __future__ import annotations

import asyncio
import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from leveret._base.clock import now
from leveret._base.errors import RetryAfter
from leveret._jobs.steps_format import STEP, check_name
from leveret._workflows.journal.step_errors import read_error
from leveret._workflows.replay.calls import inside_step
from leveret._workflows.replay.catching import Catch
from leveret._workflows.replay.catching_up import CatchingUp
from leveret._workflows.replay.deadlines import check_deadline
from leveret._workflows.replay.early_timeouts import EarlyTimeouts
from leveret._workflows.replay.failures import Failures
from leveret._workflows.replay.other_ways import check_call
from leveret._workflows.replay.undos import Undos
from leveret._workflows.replay.unseen_timers import UnseenTimers
from leveret._workflows.run import DOING
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._jobs.steps_format import Kind, Step
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.journal.step_errors import StoredError
    from leveret._workflows.replay.calls import Call
    from leveret._workflows.run import Run

_KINDS: dict[str, Any] = {"undo": "step", "call": "start"}
"""For the methods that store steps of another kind than their name."""


class _EventLoop(Protocol):
    """All that the decision needs of asyncio. Only `at_store` does anything for a job without coroutines."""

    async def at_store(self, call: Call, function: Callable[..., object], *args: Any) -> None:
        """Call a function that waits for the store: for an async call in a thread, and otherwise immediately."""

    async def go_on_from_timeouts(self, call: Call) -> None:
        """Store the timeouts that have led to a call. Raise if one has taken the run past a stored step."""

    def meet(self, call: Call) -> None:
        """Expect the timeouts that have followed a call in an earlier run."""

    async def await_turn(self, call: Call) -> None:
        """Wait until branches and timeouts are where they were in the earlier run. Raise if a timeout stays away."""

    def pass_by(self, name: str, *, is_async: bool) -> bool:
        """Record a call that takes the shortcut. Return False if it must not, because timeouts are stored."""
        ...


class Replay:
    """The decisions of one run. Thread-safe."""

    def __init__(self, run: Run, journal: Journal) -> None:
        self.run = run
        self.journal = journal
        self.catch = Catch(run, journal)
        self.failures = Failures(run, journal, self.catch)
        self.early_timeouts = EarlyTimeouts(journal, self.failures)
        self.catching_up = CatchingUp(run, journal)
        self.unseen_timers = UnseenTimers(run, journal, self.failures)
        self.undos = Undos(self.failures, journal.classes)
        self.caught: set[str] = set()
        """The gates of children whose failure the handler has got as an exception."""
        self._seems_last = False
        """Whether `last_attempt` is set only because it was when a stored failure was first raised."""

    def check_going(self) -> None:
        """Raise if no call may begin any more."""
        if self.run.halted is not None:
            raise self.run.halted
        self.run.check_going()
        if self.run.is_ending and inside_step.get() is None:
            raise asyncio.CancelledError
        self.failures.check_store()

    def admit(self, method: str, name: Any) -> None:
        """Use the name of a call. Raises if the run is over, or the name cannot be used."""
        run = self.run
        is_again = isinstance(name, str) and name in run.names and method != "timeout" and self.failures.release(name)
        self.check_going()
        if self._seems_last and method != "timeout":
            self._seems_last = run.job.last_attempt = False
        asked = sys.exception() if method == "undo" else None
        if isinstance(asked, RetryAfter) and not (run.job.last_attempt and asked.charged and asked.limited):
            raise asked  # as for a wait: the job comes back to what this would undo
        if method in {"results", "ends"}:
            return
        kind = _KINDS.get(method, method)
        try:
            check_name(name, DOING[kind])
        except (TypeError, ValueError) as error:
            raise final(error) from None
        if not (run.use_name(name) or is_again):
            why = f'this run has used that name already; give each step its own, such as f"{name} {{n}}"'
            raise run.refusal(kind, name, why)

    async def decide(self, call: Call, loop: _EventLoop) -> Callable[[], BaseException] | None:  # noqa: C901 - the table
        """Return what makes the stored error that a call raises, or None if the call goes on to `begin`.

        For a plain call, it never suspends. It does not raise that error, because a coroutine cannot raise a
        StopIteration.
        """
        journal, failures = self.journal, self.failures
        if journal.classes.found:
            await loop.at_store(call, check_call, failures, journal, call)
        # Store what has led to the call, before the call has any effect.
        if self.catch.must_announce:
            await loop.at_store(call, self.catch.announce)
        await loop.go_on_from_timeouts(call)
        if (due := failures.due(call)) is not None:
            await loop.at_store(call, failures.store_due, call, due)

        # Find out what earlier runs did here.
        if call.name and not journal.knows(call.key):
            await loop.at_store(call, journal.read, call.key)
        call.earlier = failures.earlier(call.name)
        loop.meet(call)
        if call.name and inside_step.get() is None:
            stored = journal.read(call.key)
            if call.method in {"step", "undo"} and stored and stored.startswith(b'{"kind":"start"'):
                call.method = "call"  # it waits for the child that earlier code has sent
            is_new = call.earlier is None and stored is None
            if self.unseen_timers.meet(call) and is_new:
                await loop.at_store(call, self.unseen_timers.guard, call)
            if (owed := self.undos.meet(call, is_new=is_new)) is not None:
                return partial(self.undos.error, owed)
            if is_new and (cause := self.undos.cause_of(call)) is not None:
                await loop.at_store(call, failures.store, *cause)

        await loop.await_turn(call)
        if (error := call.stored_error) is not None:
            return partial(self._repeat, error, call.name)
        if journal.other_runs.must_check and call.key not in journal.entries.values:
            await loop.at_store(call, journal.other_runs.check)
        if self.catch.state:
            await loop.at_store(call, self.catch.meet, call)
        call.has_begun = True
        return None

    def _repeat(self, error: StoredError, name: str) -> BaseException:
        if error.was_last and not self.run.job.last_attempt:  # the handler may have chosen its way by that
            self._seems_last = self.run.job.last_attempt = True
        return read_error(error, name, self.journal.classes)

    def begin(self, kind: Kind, name: str, *, for_result: bool = False) -> Step | None:
        """Return the step of this name if it is stored. Otherwise reserve its quota: the caller runs and stores it.

        `for_result`: the caller needs one result, whether a function or a child has given it.
        """
        run, journal = self.run, self.journal
        stored = journal.find(STEP + name)
        for gate in self.caught.copy():  # the handler has gone on, so a replay of these children must change nothing
            run.client.seal_gate(gate)
            self.caught.discard(gate)
        if stored is not None:
            return stored if for_result and stored.has_one_result else journal.of_kind(stored, kind, name)
        run.release_progress()
        cleans_up = run.job._has_seen_cancellation and not self.catch.is_on  # noqa: SLF001 - its own steps
        if run.probe.cancelled() and not cleans_up:
            raise run.cancellation()
        if kind == "step" and run.grace_is_short() and inside_step.get() is None and not run.is_ordered:
            raise run.waiting("for another worker, because this one stops", now())
        if kind != "receive":  # its answer may have come in time
            check_deadline(run, kind, name)
        journal.reserve(STEP, kind, name)
        journal.add_bytes(kind, name, 0)
        return None

    def shortcut(self, name: object, loop: _EventLoop, *, is_async: bool = False) -> Callable[[], Any] | None:
        """Return what parses the result of a `call` that this process has seen return, and use its name.

        None unless the three methods would do nothing else. A job with 1,000 calls does this 500,000 times.
        """
        entries = self.journal.loaded
        if entries is None or type(name) is not str or (parse := entries.calls.get(name)) is None:
            return None
        if name in self.undos.ahead or not loop.pass_by(name, is_async=is_async):
            return None
        if self.run.wait or self.caught or inside_step.get() or name in entries.failed or not self.failures.are_settled:
            return None
        return parse if self.run.use_name(name) else None
