"""The steps of one run of a job. `CurrentJob` describes them for users."""

from __future__ import annotations

import asyncio
import sys
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from leveret._base.blocking import new_lock, warn_of_blocking
from leveret._base.clock import now
from leveret._base.errors import (
    BrokerUnavailable,
    JobCancelled,
    PublishUnknown,
    ResultMismatch,
    RetryAfter,
    SoftTimeLimit,
    Unsupported,
    Waiting,
)
from leveret._jobs.steps_format import STEP, Step, check_name, read_step
from leveret._workflows.asyncio_support.branches import is_raced, left_behind
from leveret._workflows.asyncio_support.divergence import Divergence, with_scopes
from leveret._workflows.asyncio_support.replay_order import LAST, ReplayOrder
from leveret._workflows.asyncio_support.running_steps import RunningSteps
from leveret._workflows.asyncio_support.timeout_scopes import inside_step
from leveret._workflows.asyncio_support.timeouts import Timeouts
from leveret._workflows.asyncio_support.timers import timers_around
from leveret._workflows.journal.entries import Entries
from leveret._workflows.journal.quota import Quota
from leveret._workflows.journal.step_errors import StoredError, read_error
from leveret._workflows.journal.versions import Version
from leveret._workflows.mistakes import Mistake
from leveret._workflows.progress import HeldProgress
from leveret._workflows.replay.catching import Catch
from leveret._workflows.replay.failures import Call, Failures
from leveret._workflows.replay.undos import Undos
from leveret._workflows.store_threads import to_store_thread
from leveret._workflows.waiting import Wait, among, final, is_wait, wait_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator, Sequence

    from leveret._core import Client, JobProbe
    from leveret._jobs.connection import Connection
    from leveret._jobs.step_values import Codec
    from leveret._jobs.steps_format import Kind
    from leveret._workflows.asyncio_support.timers import Timer

__all__ = ["Steps"]

T = TypeVar("T")

_OUTAGES = (BrokerUnavailable, PublishUnknown)
_INTERRUPTIONS = (asyncio.CancelledError, SoftTimeLimit, JobCancelled, GeneratorExit)
_DOING = {"step": "run the step", "sleep": "sleep", "receive": "receive", "start": "start the children"}
_KINDS: dict[str, Any] = {"undo": "step", "call": "start"}
"""For the methods that store steps of another kind than their name."""
_SPARE = 0.25
"""Seconds of a worker's grace in which no step begins."""

_stopped: ContextVar[object] = ContextVar("leveret.stopped", default=None)
"""Marks the threads and asyncio tasks in which a run has raised `Waiting`."""


class Steps:
    """The steps of one run. Thread-safe.

    Its methods block. `blocking` and `awaiting` call them for a handler, and know whether the job is waiting already.
    """

    def __init__(self, job: Any, full_id: str, probe: JobProbe, spec: Any) -> None:
        """Create it for a `CurrentJob` and the `Spec` of its task. Raises Unsupported if the job cannot have steps."""
        used = probe.use_steps() if spec.app is not None else None
        if used is None:
            raise final(
                Unsupported(
                    f'cannot keep steps for this job of "{job.task}": it was not sent as a job of a task, so it has no '
                    "lasting id; let the handler send a job that has the steps"
                )
            )
        self.job = job
        self.id = full_id
        self.spec = spec
        self.gate, self.first_since, self.since = used
        self.connection: Connection = spec.worker_connection()
        self.advanced = False
        """Whether this run has stored a new step."""
        self.outages: list[BaseException] = []
        """The errors that the store has caused. They do not count either."""
        self._of_functions: list[BaseException] = []
        """Such errors that the functions of steps have raised, perhaps because of another broker."""
        self.wait: Wait | None = None
        """Of the waits that have reached the handler, the one that is due first."""
        self.caught: set[str] = set()
        """The gates of children whose failure the handler has got as an exception."""
        self.failures = Failures(self)
        self.version = Version(self, spec.policy.version)
        self._names: set[str] = set()
        self.catch = Catch(self, probe, self._names, is_on=spec.policy.catches_cancel)
        self.quota = Quota(self)
        self.is_typed: bool = spec.typed
        self.running = RunningSteps(probe.grace_left)
        self.copies: dict[str, bytes] = {}
        """The newest `result` entry, until it is stored."""
        self.mistakes: set[Mistake] = set()
        self._undos = Undos(self.failures)
        self._timeouts = Timeouts(self.failures, lambda: self._entries)
        self._going: set[Call] = set()
        self._seems_last = False
        """Whether `last_attempt` is set only because it was when a stored failure was first raised."""
        self._raised: dict[Waiting, Call] = {}
        """By coroutines that were not cancelled before they could pass it on."""
        self._probe = probe
        self._lock = new_lock()
        self._reading = new_lock()
        self._entries: Entries | None = None
        self._divergence = Divergence(self, self._names)
        self._why = ""  # the text of `wait`
        self._mark = object()
        """The value of `_stopped` for this run."""
        self._last_attempt: bool = job.last_attempt
        self.never_twice = (probe.starts_once() or spec.settings.max_crashes == 1) and job.last_attempt and job.retry_count == 0
        self._orders: dict[asyncio.AbstractEventLoop, ReplayOrder] = {}
        self._is_ending = False
        self._progress = HeldProgress(probe)

    def prepare_undo(self) -> None:
        """Do what `Catch.prepare` does."""
        try:
            with self.recording_outage():
                self.catch.prepare()
        except Waiting as waiting:
            self._stop(waiting)
            raise

    # Calls of the handler

    def blocking(self, method: str, operation: Callable[..., T], *args: Any, name: Any = "") -> T:
        """Call an operation for the method of `CurrentJob` or `Children`. `name` is that of its step."""
        warn_of_blocking(method)
        call = self._call(method, name)
        self.catch.record(call)
        self._timeouts.record_begin(call.name)  # a coroutine may wait for this thread
        try:
            with self._recording(call):
                self.catch.announce()
                if self._divergence.is_due(call):
                    self._divergence.go_on(call)
                self.failures.store_due(call, self.failures.due(call))
                if cause := self._meet(call):
                    self.failures.store(*cause)
                self._divergence.enter(call)
                self._raise_earlier(call)
                if self._timeouts.ahead and self.read(call.key) is None:
                    self._timeouts.check_new(call)
                self.catch.meet(call)
                return operation(*args)
        except Waiting as waiting:
            self._stop(waiting)
            raise

    async def awaiting(self, operation: Callable[..., Awaitable[T]], *args: Any, method: str, name: Any) -> T:
        """Await an operation, and then end the timeouts around it that an earlier run saw end before its next call."""
        self._timeouts.enter()
        call, order = self._call(method, name, timers_around()), self.order
        self.catch.record(call)
        self._timeouts.record_begin(call.name, call.timers)
        was_raced = is_raced(call.branch)  # nothing waits for an eager task yet
        try:
            with self._recording(call):
                return await self._await(call, order, operation, args)
        finally:
            if inside_step.get() is None and (was_raced or is_raced(call.branch)):
                self.mistakes.add(Mistake.raced_steps)
            await self._timeouts.leave(call, order)

    async def _await(
        self, call: Call, order: ReplayOrder, operation: Callable[..., Awaitable[T]], args: Sequence[Any]
    ) -> T:
        """Await an operation. If it has to wait, other operations finish first, so that their steps are stored."""
        with order.calling(call):
            try:
                await self._prepare(call, order)
                return await operation(*args)
            except Waiting as raised:
                waiting, call.has_waited = raised, True
            except Exception as error:
                is_found = call.has_found(error) and call.earlier is None and self._is_replaying(order)
                if call.branch and self.catch.is_own(error):
                    with order.away():
                        await self.catch.let_branches_pass()
                if is_found or self.catch.is_own(error):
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
            self._stop(waiting)
        try:
            raise waiting
        finally:
            del waiting  # its traceback would keep this frame in a circle

    def _is_replaying(self, order: ReplayOrder) -> bool:
        """Return whether a stored failure may still be on its way to the handler. What is new comes after it."""
        return bool(self.failures.unmet) or order.is_ordering

    async def _prepare(self, call: Call, order: ReplayOrder) -> None:
        """Store the failures on which a call depends, and wait for its turn. Raise what it has raised before."""
        failures = self.failures
        if self.catch.must_announce:
            await to_store_thread(self.catch.announce)
        if self._divergence.is_due(call):
            await order.take(0)  # other branches meet their stored steps
            await to_store_thread(self._divergence.go_on, call)
        if (due := failures.due(call)) is not None:
            await to_store_thread(failures.store_due, call, due)
        if not self.knows(call.key):
            await to_store_thread(self.read, call.key)
        if cause := self._meet(call):
            await to_store_thread(failures.store, *cause)
        if call.earlier is None and self.read(call.key) is None:
            await self._divergence.repeat(call, order)
            await self._prepare_new(call, order)
        elif call.earlier is None and call.method == "step" and is_raced(call.branch):
            call.is_dropped = True  # if it is cancelled here
            await order.take(self.entries.times[call.name] * 1000)  # the winner of the race wins again
            call.is_dropped = False
        self._divergence.enter(call)
        if call.earlier is not None:
            await self._timeouts.repeat(call, call.earlier, order)
            self._raise_earlier(call)
        if self.catch.state:
            await to_store_thread(self.catch.meet, call)

    def _meet(self, call: Call) -> tuple[str, StoredError] | None:
        """Look up how a call has failed before, and do what `Undos.meet` does."""
        call.earlier = self.failures.earlier(call.name)
        self._timeouts.meet(call)
        if not call.name or inside_step.get() is not None:
            return None
        stored = self.read(call.key)
        if call.method in {"step", "undo"} and stored and stored.startswith(b'{"kind":"start"'):
            call.method = "call"  # it waits for the child that earlier code has sent
        return self._undos.meet(call, is_new=call.earlier is None and stored is None)

    def _raise_earlier(self, call: Call) -> None:
        if call.earlier is not None and not call.earlier.is_found:
            if call.earlier.was_last and not self.job.last_attempt:  # the handler may have chosen its way by that
                self._seems_last = self.job.last_attempt = True
            raise read_error(call.earlier, call.name)

    async def _prepare_new(self, call: Call, order: ReplayOrder) -> None:
        """Wait until a call that no run has finished may begin. No work of a failed `gather` follows an undo."""
        is_among_waits = call.is_undo and any(left_behind(each.branch) for each in self._raised.values())
        if self._is_replaying(order) or any(each.is_early for each in call.branch):
            await order.take(LAST)
            while self._timeouts.holds(LAST):  # a branch with the same turn has come to a timeout
                await order.take(LAST)
            self._check_going()
            self._timeouts.check_new(call)
        if inside_step.get() is not None:
            return
        if call.is_undo:
            with order.away():
                if (await order.finish_left_behind(undos=False) or is_among_waits) and not self.catch.follows(call):
                    self.mistakes.add(Mistake.undo_among_branches)
                await self.running.finish_given_up()
        elif 0 < left_behind(call.branch) < self.failures.undone_at and call.handled is None:
            call.is_dropped = True
            raise asyncio.CancelledError
        elif self.running.given_up:
            self.mistakes.add(Mistake.thread_goes_on)

    def _call(self, method: str, name: Any, timers: Sequence[Timer] = ()) -> Call:
        """Return a new call. Raises if the run is over, or the name cannot be used."""
        is_again = isinstance(name, str) and name in self._names and self.failures.release(name)
        self._check_going()
        if self._seems_last:
            self._seems_last = self.job.last_attempt = False
        asked = sys.exception() if method == "undo" else None
        if isinstance(asked, RetryAfter) and not (self.job.last_attempt and asked.charged and asked.limited):
            raise asked  # as for a wait: the job comes back to what this would undo
        if method in {"results", "ends"}:
            return Call(method, name, timers)
        kind = _KINDS.get(method, method)
        try:
            check_name(name, _DOING[kind])
        except (TypeError, ValueError) as error:
            raise final(error) from None
        with self._lock:
            if name in self._names and not is_again:
                raise self.refusal(
                    kind, name, f'this run has used that name already; give each step its own, such as f"{name} {{n}}"'
                )
            self._names.add(name)
        return Call(method, name, timers)

    @contextmanager
    def _recording(self, call: Call) -> Generator[None]:
        """Record how a call fails."""
        self._going.add(call)
        try:
            with self.recording_outage(call.name):
                yield
        except (Waiting, GeneratorExit):
            raise
        except BaseException as error:
            call.is_dropped |= isinstance(error, RetryAfter) or self.catch.is_own(error)
            if call.is_dropped:
                self._names.discard(call.name)
            elif call.name and error not in self.outages:
                self.failures.record(call, error)
            raise
        finally:
            self._going.discard(call)

    @contextmanager
    def recording_outage(self, name: str = "") -> Generator[None]:
        """Record the error if the store cannot be reached inside a `with` block."""
        try:
            yield
        except _OUTAGES as error:
            if error not in self._of_functions:
                self.outages.append(error)
                self.failures.record_outage(name, error)
                self.job.last_attempt = self.never_twice and not self.catch.state
            raise

    @property
    def order(self) -> ReplayOrder:
        """Those of the caller's event loop."""
        loop = asyncio.get_running_loop()
        return self._orders.get(loop) or self._orders.setdefault(loop, ReplayOrder(loop, self._timeouts.holds))

    def _stop(self, waiting: Waiting) -> None:
        _stopped.set(self._mark)
        others = [each for each, call in self._raised.copy().items() if not (self.wait or left_behind(call.branch))]
        with self._lock:
            for why, wait in (each.args for each in (waiting, *others)):
                if self.wait is None or wait.due < self.wait.due:
                    self._why, self.wait = why, wait
            if others and self.wait and self._entries:
                idle = 0 if self.advanced else now() - (self._entries.changed or now())
                self.wait = among(self.wait, [each.args[1] for each in (waiting, *others)], idle, now())

    def _check_going(self) -> None:
        """Raise if the run is over. A step in a `finally` block does not run for a wait, but in a later run."""
        if self.version.refusal is not None:
            raise self.version.refusal
        if self.wait is not None:
            error = self.swallowed() if _stopped.get() is self._mark and not is_wait(sys.exception()) else None
            raise error or Waiting(self._why, self.wait)
        if (passing := wait_of(self.gate, sys.exception())) is not None:  # from a branch that was left behind
            raise passing
        if not self._probe.running():
            raise RuntimeError(f"cannot use the steps of {self.job!r}: its handler has ended; use them before that")
        if self._is_ending and inside_step.get() is None:
            raise asyncio.CancelledError
        self.failures.check_store()

    def swallowed(self) -> BaseException | None:
        """Return the error for a handler that goes on although its job has to wait, or past an undo."""
        if self.wait is None:
            error = self.version.refusal or self._undos.skipped() or self.catch.swallowed()
            if (error := error or self._timeouts.missed(at_end=True)) is None:
                self.close()
            return error
        self.advanced, self.job.last_attempt = False, self._last_attempt  # this mistake counts as an attempt
        return RuntimeError(
            f'the handler of "{self.job.task}" has caught leveret.Waiting and gone on, although {self._why}; raise '
            "it again, catch only Exception, and do not use return_exceptions=True of asyncio.gather"
        )

    # Entries

    @property
    def client(self) -> Client:
        """The connection to the worker's broker."""
        return self.connection.client()

    @property
    def entries(self) -> Entries:
        """The job's entries. The first use reads them. Raises Unsupported if the broker has none, or as `Version`."""
        if self._entries is None:
            with self._reading:
                try:
                    self._entries = self._entries or self.version.accept(
                        Entries(self.connection, self.client, self.gate)
                    )
                except Unsupported as error:
                    raise final(error) from None
        return self._entries

    def knows(self, key: str) -> bool:
        """Return whether `find` returns without asking the store."""
        return self._entries is not None and self._entries.knows(key)

    def read(self, key: str) -> bytes | None:
        """Return the value of an entry."""
        stored = self.entries
        return stored.values.get(key) if stored.knows(key) else stored.get(self.client, key)

    def find(self, key: str) -> Step | None:
        """Return an entry."""
        value = self.read(key)
        return None if value is None else read_step(value)

    def replay_of(self, name: object, *, is_async: bool = False) -> Callable[[], Any] | None:
        """Return what parses the result of a `call` that this process has seen return, and use its name."""
        if self._entries is None or type(name) is not str or (replay := self._entries.calls.get(name)) is None:
            return None
        if name in self._undos.ahead or name in self._divergence.ahead or self._timeouts.ahead:
            return None
        if is_async:
            self._timeouts.pass_by(name)
        return replay if self._replays(name) else None

    def _replays(self, name: str) -> bool:
        """Use the name of a stored step and return True, if `blocking` and `begin` would do nothing else.

        A job with 1,000 calls does this 500,000 times.
        """
        if (
            self.wait
            or self.caught
            or inside_step.get()
            or name in self.entries.failed
            or not self.failures.are_settled
        ):
            return False
        with self._lock:
            if name in self._names:
                return False
            self._names.add(name)
        return True

    def begin(self, kind: Kind, name: str, *, for_result: bool = False) -> Step | None:
        """Return the step of this name if it is stored. Otherwise make sure that there is room for it.

        `for_result`: the caller needs one result, whether a function or a child has given it.
        """
        stored = self.find(STEP + name)
        self._close_caught()
        if stored is None:
            self._progress.catch_up()
            cleans_up = self.job._has_seen_cancellation and not self.catch.is_on  # noqa: SLF001 - its own steps
            if self._probe.cancelled() and not cleans_up:
                raise self.cancellation()
            if kind == "step" and self._grace_is_short() and inside_step.get() is None and not self.is_ordered:
                raise self.waiting("for another worker, because this one stops", now())
            self.quota.reserve(STEP, kind, name)
            self.quota.add_bytes(kind, name, 0)
        return stored if stored is None or (for_result and stored.has_one_result) else self._of_kind(stored, kind, name)

    def set_progress(self, report: str) -> None:
        """Report progress, but not while the run repeats stored steps: it would go backwards."""
        self._progress.report(report, len(self._names), self._entries)

    def _grace_is_short(self) -> bool:
        """Return whether the worker stops, and might cut off a step that is somewhat slower than the slowest so far."""
        left = self._probe.grace_left()
        return left is not None and left / 1000 < 2 * self.running.longest + _SPARE

    def _close_caught(self) -> None:
        """Make failures of children last, because the handler goes on after them. A replay must not change its way."""
        for gate in self.caught.copy():
            self.client.seal_gate(gate)
            self.caught.discard(gate)

    def cancellation(self) -> Waiting:
        """Return what ends the run of a cancelled job. The worker then drops the job, or lets it undo its work."""
        return self.waiting("to end, because it was cancelled", now())

    def refusal(self, kind: Kind, name: str, why: str, error: type[Exception] = ValueError) -> Exception:
        """Return an error that no retry can change."""
        return final(error(f'cannot {_DOING[kind]} "{name}" of "{self.job.task}": {why}'))

    def _of_kind(self, stored: Step, kind: Kind, name: str) -> Step:
        if stored.kind != kind:
            raise self.refusal(kind, name, f"an earlier run has used that name for job.{stored.kind}; choose another")
        return stored

    def write(self, key: str, value: bytes, *, failed: bool = False) -> bytes | None:
        """Store an entry, and return the value that was there first. Only a `failed` one is replaced."""
        self.version.store()
        return self.client.keep_entry(self.gate, self.id, key, value, failed)

    def put(self, key: str, value: Step) -> Step:
        """Store an entry, and return the one that was stored first."""
        data = msgspec.json.encode(value)
        return read_step(self.write(key, data) or data)

    def put_step(self, kind: Kind, name: str, members: bytes) -> Step | None:
        """Store a JSON object as a step. Return the step of another run if that was first."""
        data = b'{"kind":"%s",%s' % (kind.encode(), with_scopes(members)[1:])
        self.quota.add_bytes(kind, name, len(data))
        earlier = self.write(STEP + name, data)
        self.advance()
        return None if earlier is None else self._of_kind(read_step(earlier), kind, name)

    def advance(self) -> None:
        """Record that this run has stored a new step, so that its failure does not count."""
        self._probe.kept_step()
        if not self.never_twice:
            self.advanced, self.job.last_attempt = True, False

    def value(self, kind: Kind, name: str, stored: Step, codec: Codec) -> Any:
        """Return the result of a stored step."""
        try:
            return codec.read(stored)
        except TypeError as error:
            raise self.refusal(kind, name, f"what is kept has another type: {error}", ResultMismatch) from None

    # Steps that are running

    @contextmanager
    def begun(self) -> Generator[None]:
        """Record that a step runs during a `with` block."""
        with self.running.one():
            self._check_going()  # the run may have ended while this call was at the store
            yield

    @contextmanager
    def inside(self, name: str) -> Generator[None]:
        """Record that the function of a step runs during a `with` block."""
        token = inside_step.set(name)
        try:
            yield
        except BaseException as error:
            self.quota.release_step()
            if isinstance(error, _OUTAGES) and error not in self.outages:
                self._of_functions.append(error)
            raise
        finally:
            with suppress(ValueError):  # the garbage collector closes a coroutine in another context
                inside_step.reset(token)

    def finish_steps(self, error: BaseException) -> None:
        """Wait for the steps that other threads have begun, or the retry would run them at the same time."""
        self._is_ending = True
        # With a TimeoutError, the handler may have given up on one, as by `Future.result`.
        if not (isinstance(error, (*_INTERRUPTIONS, TimeoutError)) or is_wait(error)):
            self.running.finish()

    async def finish_steps_async(self, error: BaseException | None) -> None:
        """Do what `finish_steps` does for a coroutine, also one that has returned. Middleware may have steps later."""
        if error is not None and self.catch.is_own(error):  # the other branches of a `gather` have their undos too
            await self.order.wait(LAST)
            await self.order.let_others_finish()
        self._is_ending = True
        try:
            if (waiting := wait_of(self.gate, error)) is not None:
                self._stop(waiting)
                call = self._raised.get(waiting)
                if call and call.method not in {"step", "undo"} and not all(each.is_set for each in call.timers):
                    self.mistakes.add(Mistake.timeout_around_wait)  # that of a soft limit is still set
            elif error is None:
                await self.order.finish_left_behind(undos=True)
            elif not isinstance(error, _INTERRUPTIONS):
                await self.running.finish_async()
                await self.order.wait(0)  # for calls at the store, so that a retry finds their children
        finally:
            self._is_ending = False

    def fail(self, error: BaseException) -> str:
        """End a run that has failed. Return why no retry can help, or nothing."""
        with suppress(*_OUTAGES):  # then the next run raises the failure again, and takes it back
            self._divergence.take_back(error)
            return self.failures.judge(error)
        return ""

    def close(self) -> None:
        """Drop the exceptions of a run that has ended. Their tracebacks have the handler's variables."""
        if not self._going:
            self.failures.close()
            self._undos.close()
            self._divergence.close()
            for each in (self.outages, self._of_functions, self._raised):
                each.clear()

    # Waits

    @property
    def is_ordered(self) -> bool:
        """Whether the job's queue is."""
        _, found, shard = self.job.queue.rpartition(".ordered.")
        return bool(found and shard.isdigit())

    def waiting(self, why: str, due: int, gate: str = "", count: int = 0, keys: tuple[str, str] = ("", "")) -> Waiting:
        """Return the exception that parks the job until `due`, or until a gate has `count` entries or one of `keys`."""
        self._progress.catch_up()
        return Waiting(f"the job waits {why}", Wait(self.gate, gate or self.gate, count, *keys, due))
