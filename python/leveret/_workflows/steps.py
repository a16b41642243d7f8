"""Leads each call of a handler through the decision to its operation, and ends the run. `CurrentJob` calls it."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._base.awaiting import callers_loop
from leveret._base.blocking import warn_of_blocking
from leveret._base.clock import now
from leveret._base.errors import Error, Outage, Reject, RetryAfter, TimedOut, Waiting
from leveret._base.step_threads import store_outcome, to_store_thread
from leveret._base.worker_failures import is_worker_failure, returning
from leveret._jobs.steps_format import STEP
from leveret._workflows.async_deadlines import Block, await_siblings
from leveret._workflows.asyncio_support.interface import AsyncioSupport
from leveret._workflows.journal.journal import Journal
from leveret._workflows.replay.call_sites import stack_of
from leveret._workflows.replay.calls import Call, current_branch, inside_step
from leveret._workflows.replay.deadlines import Deadline, innermost, within
from leveret._workflows.replay.decision import Replay
from leveret._workflows.replay.other_ways import check_end
from leveret._workflows.run import Run
from leveret._workflows.waiting import deadline_of, leaves

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Generator
    from datetime import datetime, timedelta

    from leveret._core import JobProbe
    from leveret._jobs.steps_format import Kind, Step

__all__ = ["Steps"]


def _run_now[T](coroutine: Coroutine[Any, None, T]) -> T:
    """Return the result of a coroutine that never suspends, and so needs no event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    raise AssertionError("the decision on a plain call has suspended")


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:  # no event loop runs
        return None


class Steps:
    """The parts of one run. Thread-safe.

    An *operation*, such as `step` or `sleep`, gets this object and the call's name. It goes on with `Replay.begin`.
    """

    has_timed_out = staticmethod(AsyncioSupport.has_timed_out)
    had_no_time = staticmethod(AsyncioSupport.had_no_time)

    def __init__(self, job: Any, full_id: str, probe: JobProbe, spec: Any) -> None:
        """Create it. Takes and raises what `Run` does."""
        self.run = Run(job, full_id, probe, spec)
        self.journal = Journal(self.run)
        self.replay = Replay(self.run, self.journal)
        self.catch = self.replay.catch
        self.loop = AsyncioSupport(self.replay)
        self.outages: list[BaseException] = []
        """The errors that the store has caused. They do not count as attempts."""
        self._of_functions: list[BaseException] = []
        """Such errors that the functions of steps have raised, perhaps because of another broker.

        For a job that must never start twice: all errors of these functions.
        """
        self._going: set[Call] = set()
        self._unstored: list[Deadline] = []
        """Those that an exception has left before their first call."""

    async def read_ahead(self) -> None:
        """Do what `Journal.read_ahead` does, in a thread."""
        self.loop.offer_outcomes()
        if not self.journal.is_read_ahead:
            with self.recording_outage():
                await to_store_thread(self.journal.read_ahead)

    # Calls of the handler

    def blocking[T](self, method: str, operation: Callable[..., T], name: Any, *args: Any) -> T:
        """Make a call for the method of `CurrentJob` or `Children`. `name` is that of its step."""
        warn_of_blocking(method)
        call = self._admit(method, name, is_async=False)
        try:
            with self._recording(call):
                if (deadline := innermost.get()) is None:
                    return self._perform(call, operation, args)
                with deadline.around(call):
                    deadline.store(self.journal)
                    return self._perform(call, operation, args)
        except Waiting as waiting:
            self.loop.stop(waiting)
            raise

    def _perform[T](self, call: Call, operation: Callable[..., T], args: tuple[Any, ...]) -> T:
        if make_error := _run_now(self.replay.decide(call, self.loop)):
            raise make_error()
        return operation(self, call.name, *args)

    async def awaiting(self, method: str, operation: Callable[..., Any], name: Any, *args: Any) -> Any:
        """Do what `blocking` does, for a coroutine. Operations other than steps are plain, and run in a thread."""
        self.loop.watch()
        call = self._admit(method, name, is_async=True)

        async def work() -> Any:
            if make_error := await self.replay.decide(call, self.loop):
                raise make_error()
            perform = partial(operation, self, name, *args)
            return await (perform() if method in {"step", "undo"} else self._in_thread(call, perform))

        timed = work if (deadline := innermost.get()) is None else partial(self._await_within, deadline, call, work)
        return await self.loop.among_branches(call, timed, self._recording(call))

    async def _in_thread(self, call: Call, operation: Callable[[], Any]) -> Any:
        """Call an operation that blocks. Async middleware that it needs runs in the caller's event loop."""

        def run(loop: asyncio.AbstractEventLoop) -> Any:
            callers_loop.set(loop)
            return operation()

        # A new start reads the program's iterable, which may need the timers. It postpones them only for its commit.
        reads_jobs = call.method == "start" and self.journal.read(call.key) is None
        with nullcontext() if reads_jobs else self.loop.postponing_timeouts():
            return await store_outcome(partial(run, asyncio.get_running_loop()), self.run.abandoned, must_run=False)

    async def _await_within(self, deadline: Deadline, call: Call, work: Callable[[], Awaitable[Any]]) -> Any:
        try:
            with deadline.around(call):
                if deadline.must_ask_store(self.journal):
                    await to_store_thread(deadline.store, self.journal)
                deadline.store(self.journal)
                return await work()
        except TimedOut as error:
            for each in deadline.with_outer:
                if each.name == deadline_of(error):
                    await self._await_others(each, call)
            raise

    async def _await_others(self, deadline: Deadline, call: Call) -> None:
        """Wait until the other branches in a deadline have their outcomes, before a call raises its TimedOut."""
        is_own = deadline.step == inside_step.get()  # otherwise the step around the call does this
        unmet = await self.replay.catching_up.unmet(deadline.name, is_in_branch=bool(call.branch)) if is_own else {}
        with self.loop.order.away():
            if unmet:
                await self.replay.catching_up.wait(unmet)
            if unmet or call.earlier is None:  # a stored failure has had its turn
                await await_siblings(deadline, self.loop.order.wait)

    def timeout(self, name: str, time: float | timedelta | datetime) -> Block:
        """Do what `CurrentJob.timeout` describes."""
        return Block(self._timeout(name, time))

    @contextmanager
    def _timeout(self, name: str, time: float | timedelta | datetime) -> Generator[None]:
        self.replay.admit("timeout", name)
        deadline = Deadline(self.run, name, time, stack_of(task) if (task := _current_task()) else ())
        if task is not None:  # its first call stores it, in a thread
            self.loop.watch()  # so that the tasks of the block are known as branches
        else:
            with self.recording_outage():
                deadline.store(self.journal)
        try:
            with within(deadline):
                yield
        except BaseException:
            if not deadline.is_stored:
                self._unstored.append(deadline)
            raise

    def _admit(self, method: str, name: Any, *, is_async: bool) -> Call:
        self.replay.admit(method, name)
        call = self.loop.new_call(method, name, is_async=is_async)
        self.catch.record(call)
        return call

    @contextmanager
    def _recording(self, call: Call) -> Generator[None]:
        """Record how a call fails, in memory. The next call stores that."""
        self._going.add(call)
        try:
            try:
                yield
            except Exception:
                with self.recording_outage(call.name):  # only now, because each call would pay for it
                    raise
        except Waiting, GeneratorExit:
            raise
        except BaseException as error:
            call.is_dropped |= isinstance(error, RetryAfter) or self.catch.is_own(error) or bool(self.run.halted)
            if call.is_dropped:
                self.run.names.discard(call.name)
            elif call.name and error not in self.outages:
                around = {"blocks": self.loop.blocks(call.name)} if deadline_of(error) else self.around(call.name)
                self.replay.failures.record(call, error, **around)
            raise
        finally:
            self._going.discard(call)

    @contextmanager
    def recording_outage(self, name: str = "") -> Generator[None]:
        """Record the error if the store cannot be reached inside a `with` block, or if the worker fails."""
        try:
            yield
        except Outage as error:
            if error not in self._of_functions:
                self.outages.append(error)
                self.replay.failures.record_outage(name, error)
                self.run.job.last_attempt = self.run.never_twice and not self.catch.state
            raise
        except (RuntimeError, ExceptionGroup) as error:
            if self._is_of_worker(error):
                raise self.run.halt(returning(error)) from error
            raise

    def _is_of_worker(self, error: BaseException) -> bool:
        """Return whether the worker has failed, and the call may begin again in another run."""
        return all(map(is_worker_failure, leaves(error))) and error not in self._of_functions

    @contextmanager
    def parking(self) -> Generator[None]:
        """Stop the run if a `with` block finds that the job has to wait."""
        try:
            yield
        except Waiting as waiting:
            self.loop.stop(waiting)
            raise

    def set_progress(self, report: str) -> None:
        """Report progress for `CurrentJob`."""
        entries = self.journal.loaded
        self.run.report_progress(report, entries.totals[STEP] + len(entries.failed) if entries else 0)

    # For operations

    @contextmanager
    def inside(self, name: str) -> Generator[None]:
        """Record that the function of a step runs during a `with` block."""
        token = inside_step.set(name)
        try:
            yield
        except BaseException as error:
            self.journal.add_steps(-1)
            self.journal.classes.check_failure(name, error)
            if (isinstance(error, Outage) or self.run.never_twice) and error not in self.outages:
                self._of_functions.append(error)
            raise
        finally:
            with suppress(ValueError):  # the garbage collector closes a coroutine in another context
                inside_step.reset(token)

    def around(self, name: str) -> dict[str, Any]:
        """Return the members of a `Step` that describe the timeouts around the caller's call."""
        found: dict[str, Any] = {"blocks": blocks} if (blocks := self.loop.blocks(name)) else {}
        if (deadline := innermost.get()) is not None:
            own = (each for each in deadline.with_outer if each.step == inside_step.get())
            found["within"] = {each.name: max(0, now() - each.entered) for each in own}
        if found and current_branch.get():
            found["is_in_branch"] = True
        return found | {"beside": beside} if (beside := self.loop.sleepers_beside()) else found

    def put_step(self, kind: Kind, name: str, members: bytes) -> Step | None:
        """Do what `Journal.put_step` does, and add the timeouts around the caller."""
        if around := self.around(name):
            members = b"%s,%s" % (members[:-1], msgspec.json.encode(around)[1:])
        return self.journal.put_step(kind, name, members)

    # The end of the run

    async def finish(self, error: BaseException | None) -> None:
        """End a coroutine. Raises if it has returned or timed out, and that timeout hides a stored outcome."""
        await self.loop.finish(error)
        if self.has_timed_out() and (error is None or type(error) is TimeoutError):
            call = Call("end", "", (), (), is_async=True)
            with self.recording_outage(), self.loop.order.calling(call):
                await self.loop.go_on_from_timeouts(call)

    def swallowed(self) -> BaseException | None:
        """Return the error for a handler that has returned although its job has to wait, or past an undo."""
        if self.run.wait is not None:
            return self.run.swallowed_wait()
        error = self.run.halted or self.replay.undos.skipped() or self.catch.swallowed()
        has_failures = self.journal.loaded is not None and self.journal.loaded.failed
        if error is None and (self.journal.classes.found or self.loop.has_own_loop or has_failures):
            try:
                with self.recording_outage():
                    error = self._other_way()
            except (Error, RuntimeError) as failed:
                error = failed
        if (error := error or self.loop.missed_timeout()) is None:
            self.close()
        return error

    def _other_way(self) -> BaseException | None:
        """Return or raise the error for a handler that a timeout or a missing class has led to its end."""
        end = Call("end", "", (), ())
        if self.loop.has_own_loop:
            self.replay.failures.check_timeouts(end)
            _run_now(self.loop.go_on_from_timeouts(end))
        if self.replay.unseen_timers.meet(end):
            self.replay.unseen_timers.guard(end)
        return check_end(self.replay.failures, self.journal) if self.journal.classes.found else None

    def fail(self, error: BaseException) -> str:
        """End a run that has failed. Return why no retry can help, or nothing."""
        with suppress(Error, ValueError, Reject, RetryAfter):  # the retry's first call meets these too
            for deadline in self._unstored:
                deadline.store(self.journal)
        with suppress(Outage):  # then the next run raises the failure again, and takes it back
            self.replay.early_timeouts.take_back(error)
            return self.replay.failures.judge(error)
        return ""

    def close(self) -> None:
        """Drop the exceptions of a run that has ended. Their tracebacks have the handler's variables."""
        if not self._going:
            self.replay.failures.close()
            self.replay.undos.close()
            self.replay.early_timeouts.handled.clear()
            self.loop.close()
            self.run.abandoned.clear()
            self.outages.clear()
            self._of_functions.clear()
