"""The job that a handler is running: its id, its deadline, its progress, its steps."""

# ruff: noqa: ASYNC109 - a timeout here outlasts the coroutine

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Protocol, overload

from leveret._base.job_ids import shown_id
from leveret._types.batches import batching_of
from leveret._workflows.children import MONTH, Children

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable
    from contextlib import AbstractContextManager
    from datetime import datetime, timedelta
    from typing import TypeForm

    from leveret._core import JobProbe, RunningBatch
    from leveret._workflows.steps import Steps

_LONGEST_TEXT = 1000
_ZONE = "leveret-zone"
"""`ZONE` of leveret._base.tick_ids, which would slow down `import leveret`."""

_RAISE: Any = object()

if TYPE_CHECKING:

    class _Call[C](Protocol):
        """What `task.args(…)` returns, with the type that the task's function returns."""

        def _returned(self) -> C: ...

    class _AnyCall(Protocol):
        """An `Args`, which does not have that type."""

        @property
        def positional(self) -> tuple[Any, ...]: ...


class CurrentJob:
    """The job that a handler is running.

    After a wait, a retry or a kill, the handler runs again from its start. What `step`, `sleep`, `receive`, `start` and
    `call` have kept under their names then returns immediately. All other code runs each time. A name has at most 255
    bytes, and a run may use it once. These methods need memory, SQLite or PostgreSQL as the broker or as `results=`.

    In a batch task it stands for the whole call: it has the list as its argument, and the headers that all jobs share.

    Attributes:
        task: The name of its task.
        queue: The queue that it came from.
        retry_count: How many attempts failed before this one.
        last_attempt: Whether a failure of this attempt ends the job, because no retries are left.
        args: The positional arguments, as the handler gets them.
        kwargs: The keyword arguments, as the handler gets them.
        result: What the handler returned. For middleware, after its `yield`; None before.
    """

    __slots__ = (
        "_batch",
        "_deadline_ms",
        "_has_seen_cancellation",
        "_headers",
        "_headers_json",
        "_id",
        "_probe",
        "_spec",
        "_zone",
        "args",
        "kwargs",
        "last_attempt",
        "queue",
        "result",
        "retry_count",
        "task",
    )

    def __init__(  # noqa: PLR0913, PLR0917 - what the extension module knows of a job
        self,
        id: str,  # noqa: A002 - the word for it everywhere else
        task: str,
        queue: str,
        retry_count: int,
        deadline_ms: int | None,
        probe: JobProbe,
        args: tuple[Any, ...] = (),
        kwargs: dict[str, Any] | None = None,
        headers: bytes | None = None,
        last_attempt: bool = False,  # noqa: FBT001, FBT002 - the extension module calls it
        spec: Any = None,
    ) -> None:
        """Called by `current_job`. Do not call it directly."""
        self._id = id
        self.task = task
        self.queue = queue
        self.retry_count = retry_count
        self._batch: RunningBatch | None = None
        self._deadline_ms = deadline_ms
        self._probe = probe
        self._has_seen_cancellation = False
        self._spec = spec
        self.args = args
        self.kwargs = {} if kwargs is None else kwargs
        self._headers_json = headers
        self._headers: dict[str, Any] | None = None
        self._zone: str | None = None
        self.last_attempt = last_attempt
        self.result: Any = None

    @property
    def id(self) -> str:
        """The job's id."""
        return shown_id(self._id)

    @property
    def headers(self) -> dict[str, Any]:
        """The values that the sender attached to the job, by name. See `Middleware.sending`."""
        if self._headers is None:
            from msgspec import json

            self._headers = json.decode(self._headers_json or b"{}", type=dict[str, Any])
            self._zone = self._headers.pop(_ZONE, None)
        return self._headers

    @property
    def tick(self) -> datetime | None:
        """The time for which the job was scheduled, in UTC, even if it runs late. None if no schedule sent it."""
        from leveret._base.tick_ids import TICK, tick_of

        tick = tick_of(self.id) or self.headers.get(TICK)
        if not isinstance(tick, int):
            return None
        from datetime import UTC, datetime

        return datetime.fromtimestamp(tick / 1000, UTC)

    @property
    def local_tick(self) -> datetime | None:
        """`tick` in the time zone of the job's schedule."""
        tick, _ = self.tick, self.headers  # reading the headers finds the zone
        if tick is None or self._zone is None:
            return tick
        from zoneinfo import ZoneInfo

        return tick.astimezone(ZoneInfo(self._zone))

    @property
    def deadline(self) -> datetime | None:
        """When this attempt should be finished, in UTC. None if the job has no deadline."""
        if self._deadline_ms is None:
            return None
        from datetime import UTC, datetime

        return datetime.fromtimestamp(self._deadline_ms / 1000, UTC)

    @property
    def stopping(self) -> bool:
        """Whether the worker is stopping. A long handler should then end soon, for example by raising `RetryAfter`."""
        return self._probe.stopping()

    @property
    def cancelled(self) -> bool:
        """Whether `job.cancel()` was called. A long handler should then stop, for example by raising an exception.

        Leveret does not interrupt the handler. If it returns normally, the job succeeds. But it ends before its next
        new step, unless it has seen True here: then it may have steps that clean up.
        """
        self._has_seen_cancellation = self._probe.cancelled()
        return self._has_seen_cancellation

    def set_progress(self, fraction: float | None = None, text: str = "") -> None:
        """Report how far the job is. The program that sent it reads this with `job.progress()`.

        Calls are cheap: the worker sends at most one report every 100 ms. The latest may be lost if the worker crashes.

        Args:
            fraction: From 0 to 1, or None if it is not known.
            text: A text for people. It is cut after 1,000 characters.

        Raises:
            ValueError: If `fraction` is not from 0 to 1.
        """
        if fraction is not None and not 0 <= fraction <= 1:
            raise ValueError(f"cannot set the progress: fraction must be from 0 to 1, or None, not {fraction!r}")
        from msgspec import json

        text = text[:_LONGEST_TEXT].encode(errors="replace").decode()  # a file name may have lone surrogates
        told = json.encode({"progress": None if fraction is None else float(fraction), "text": text})
        ((self._spec and self._probe.steps()) or self._probe).set_progress(told.decode())

    # Steps

    @property
    def waiting(self) -> bool:
        """Whether this run ends because the job has to wait. For middleware, which gets no exception then."""
        steps = self._spec and self._probe.steps()
        return bool(steps and steps.run.wait)

    @property
    def version(self) -> int:
        """The `version` that the task had when this job stored its first step, child or wait. Until then, today's.

        Write `if job.version >= 2:` around steps that older jobs must leave out. It needs a broker that keeps steps.
        """
        steps = self._steps
        with steps.recording_outage():
            _ = steps.journal.entries
        return steps.journal.version.number

    @property
    def _steps(self) -> Steps:
        """The steps of this run. The worker keeps them, because threads may have different objects for one job."""
        if self._spec is None or not self._probe.running():
            raise RuntimeError(f"cannot use the steps of {self!r}: only its Python handler can, while it runs")
        steps: Steps | None = self._probe.steps()
        if steps is None:
            if batching_of(self._spec.function) is not None:
                raise RuntimeError(f'cannot use steps in "{self.task}": a batch task has none; do that in a parent job')
            from leveret._workflows.steps import Steps

            self._probe.set_steps(Steps(self, self._id, self._probe, self._spec))
            return self._steps
        return steps

    def step[**P, R](self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call a function and keep its result. Later runs of the job get that result, and do not call the function.

        The result is stored as that of a job is, by the function's return annotation. The first run gets the stored
        value too. If the function raises, a retry runs it again. But once the handler has gone on from the exception,
        later runs get it too, unless the handler has raised it again after plain steps: see `undo`. If the worker is
        killed before the result is stored, the function runs again. It may have steps itself, but must not wait.

        It may return what `task.send` returns. Without an annotation, a kept object that no longer fits its class
        comes back as a dict. To try a failed step again after a sleep, use a new name.

        Raises:
            TypeError, ValueError: If the name is invalid or was used in this run, the result cannot be stored exactly,
                or a limit is reached: 10,000 steps of 64 MiB, 256 MiB together. The job is then dead without retries.
            ResultMismatch: If the kept result does not fit the annotation any more. The job is dead too.
            Unsupported: If the broker cannot keep steps, or the job is one of `--default-task`.
                The function has not run.
        """
        from leveret._workflows.step_functions import step

        result: R = self._steps.blocking("step", step, name, function, args, kwargs)
        return result

    @overload
    async def step_async[**P, R](
        self, name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def step_async[**P, R](
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    async def step_async(self, name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Do what `step` does, without blocking the event loop. A function that is not async runs in a thread.

        Several steps may run at the same time. If one coroutine waits or fails, the steps that others have begun finish
        before the run ends, unless a `TaskGroup` cancels them after a failure.
        """
        from leveret._workflows.step_functions import step_async

        return await self._steps.awaiting("step", step_async, name, function, args, kwargs)

    def undo[**P, R](self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a step that takes earlier work back. No failure before it is retried, even if the handler raises it.

        A run that ends with such a failure makes the job dead. If the function itself raises, a retry runs it again.
        While a `Waiting` or a `RetryAfter` passes, it does not run, because the job will come back. Raises as `step`.

        If it follows an exception from outside the steps, later runs get that exception from their next new call, until
        they reach this undo. In a branch of a `gather`, that needs an earlier call in the same branch.
        """
        from leveret._workflows.step_functions import step

        result: R = self._steps.blocking("undo", step, name, function, args, kwargs)
        return result

    @overload
    async def undo_async[**P, R](
        self, name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def undo_async[**P, R](
        self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    async def undo_async(self, name: str, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        """Do what `undo` does, in the way of `step_async`.

        It first waits for the threads of steps that have timed out, and for the steps that a failed `gather` has left
        running. Those branches begin no further step.
        """
        from leveret._workflows.step_functions import step_async

        return await self._steps.awaiting("undo", step_async, name, function, args, kwargs)

    def timeout(self, name: str, time: float | timedelta | datetime, /) -> AbstractContextManager[None, None]:
        """Give the steps, waits and children in a `with` block a stored deadline. Coroutines use a plain `with` too.

        A call that has finished returns its outcome, however late the job goes on. After the deadline, new calls and
        unfinished waits raise `TimedOut`, and so does a step whose coroutine the deadline has cancelled. If the handler
        does not catch it, the job is dead. Nothing else is interrupted: not a plain function, a child or an undo.

        Args:
            name: A name that no step of this run has.
            time: Seconds, a timedelta, or a datetime with a time zone. The first run decides. It may be in the past.

        Raises:
            TypeError, ValueError: If the name or the time is invalid. The job is then dead without retries.
        """
        return self._steps.timeout(name, time)

    def sleep(self, name: str, time: float | timedelta | datetime, /) -> None:
        """Wait without a thread: for seconds or a timedelta, or until a datetime with a time zone.

        The first run decides when the sleep ends. Like each wait, it ends the run by raising `Waiting`.

        Raises:
            Unsupported: If the job's queue is ordered. Such jobs cannot wait.
        """
        from leveret._workflows.waits import sleep

        self._steps.blocking("sleep", sleep, name, time)

    async def sleep_async(self, name: str, time: float | timedelta | datetime, /) -> None:
        """Do what `sleep` does, without blocking the event loop."""
        from leveret._workflows.waits import sleep

        await self._steps.awaiting("sleep", sleep, name, time)

    @overload
    def receive[R](self, name: str, /, *, type: type[R], timeout: float | timedelta | None = ...) -> R: ...
    @overload
    def receive[R, D](
        self, name: str, /, *, type: type[R], timeout: float | timedelta | None = ..., default: D
    ) -> R | D: ...
    @overload
    def receive[R](self, name: str, /, *, type: TypeForm[R], timeout: float | timedelta | None = ...) -> R: ...
    @overload
    def receive[R, D](
        self, name: str, /, *, type: TypeForm[R], timeout: float | timedelta | None = ..., default: D
    ) -> R | D: ...
    @overload
    def receive(
        self, name: str, /, *, type: Any = ..., timeout: float | timedelta | None = ..., default: Any = ...
    ) -> Any: ...
    def receive(
        self,
        name: str,
        /,
        *,
        type: Any = Any,  # noqa: A002 - as in msgspec
        timeout: float | timedelta | None = MONTH,
        default: Any = _RAISE,
    ) -> Any:
        """Wait without a thread until some program calls `job.tell(name, value)`, and return the value.

        Args:
            name: The name of the value, which is also that of the step.
            type: An annotation to which the value is converted. Without it the value keeps its own type.
            timeout: Seconds or a timedelta, counted from when the job first had to wait here. By default 30 days.
                None waits without one.
            default: What to return after the timeout. Later runs return it too, even if the value has come since.

        Raises:
            TimedOut: After the timeout, if there is no default. If the handler does not catch it, the job is dead.
            ResultMismatch: If no told value fits `type`. The job is dead too: tell one that fits, and replay it.
        """
        from leveret._workflows.waits import receive

        return self._steps.blocking("receive", receive, name, type, timeout, () if default is _RAISE else (default,))

    @overload
    async def receive_async[R](self, name: str, /, *, type: type[R], timeout: float | timedelta | None = ...) -> R: ...
    @overload
    async def receive_async[R, D](
        self, name: str, /, *, type: type[R], timeout: float | timedelta | None = ..., default: D
    ) -> R | D: ...
    @overload
    async def receive_async[R](
        self, name: str, /, *, type: TypeForm[R], timeout: float | timedelta | None = ...
    ) -> R: ...
    @overload
    async def receive_async[R, D](
        self, name: str, /, *, type: TypeForm[R], timeout: float | timedelta | None = ..., default: D
    ) -> R | D: ...
    @overload
    async def receive_async(
        self, name: str, /, *, type: Any = ..., timeout: float | timedelta | None = ..., default: Any = ...
    ) -> Any: ...
    async def receive_async(
        self,
        name: str,
        /,
        *,
        type: Any = Any,  # noqa: A002 - as in msgspec
        timeout: float | timedelta | None = MONTH,
        default: Any = _RAISE,
    ) -> Any:
        """Do what `receive` does, without blocking the event loop."""
        from leveret._workflows.waits import receive

        given = () if default is _RAISE else (default,)
        return await self._steps.awaiting("receive", receive, name, type, timeout, given)

    @overload
    def start[R](self, name: str, jobs: Iterable[_Call[Coroutine[Any, Any, R]]], /) -> Children[R]: ...
    @overload
    def start[R](self, name: str, jobs: Iterable[_Call[R]], /) -> Children[R]: ...
    @overload
    def start(self, name: str, jobs: Iterable[_AnyCall], /) -> Children[Any]: ...
    def start(self, name: str, jobs: Iterable[Any], /) -> Children[Any]:
        """Send jobs as children of this one: all or none, and once. It does not wait; `ends` and `results` do.

        Cancelling this job cancels its children. If it finishes in another way, they go on. Their results are kept for
        this job even with `ignore_result`, and they are never sent in a transaction. Purged ones end as cancelled.

        Args:
            name: The name of the step.
            jobs: What `task.args(…)` or `task.options(…).args(…)` returns, of any tasks. The iterable may be longer
                than memory. Later runs do not read it.

        Raises:
            TypeError, ValueError: As in `send`. Also if a task is ordered or has an idempotency key, or an unfinished
                job has the id that was chosen for a child. No child was sent.
        """
        from leveret._workflows.children.groups import start

        return Children(self._steps.blocking("start", start, name, jobs))

    @overload
    async def start_async[R](self, name: str, jobs: Iterable[_Call[Coroutine[Any, Any, R]]], /) -> Children[R]: ...
    @overload
    async def start_async[R](self, name: str, jobs: Iterable[_Call[R]], /) -> Children[R]: ...
    @overload
    async def start_async(self, name: str, jobs: Iterable[_AnyCall], /) -> Children[Any]: ...
    async def start_async(self, name: str, jobs: Iterable[Any], /) -> Children[Any]:
        """Do what `start` does, without blocking the event loop. Another thread reads `jobs`."""
        from leveret._workflows.children.groups import start

        return Children(await self._steps.awaiting("start", start, name, jobs))

    @overload
    def call[R](
        self, name: str, job: _Call[Coroutine[Any, Any, R]], /, *, timeout: float | timedelta | None = ...
    ) -> R: ...
    @overload
    def call[R](self, name: str, job: _Call[R], /, *, timeout: float | timedelta | None = ...) -> R: ...
    @overload
    def call(self, name: str, job: _AnyCall, /, *, timeout: float | timedelta | None = ...) -> Any: ...
    def call(self, name: str, job: Any, /, *, timeout: float | timedelta | None = MONTH) -> Any:
        """Start one child, wait for it without a thread, and return its result. Raises as `Children.results`."""
        steps = self._steps
        if parse := steps.replay.shortcut(name, steps.loop):
            return parse().result
        from leveret._workflows.children.groups import call

        return steps.blocking("call", call, name, job, timeout)

    @overload
    async def call_async[R](
        self, name: str, job: _Call[Coroutine[Any, Any, R]], /, *, timeout: float | timedelta | None = ...
    ) -> R: ...
    @overload
    async def call_async[R](self, name: str, job: _Call[R], /, *, timeout: float | timedelta | None = ...) -> R: ...
    @overload
    async def call_async(self, name: str, job: _AnyCall, /, *, timeout: float | timedelta | None = ...) -> Any: ...
    async def call_async(self, name: str, job: Any, /, *, timeout: float | timedelta | None = MONTH) -> Any:
        """Do what `call` does, without blocking the event loop."""
        steps = self._steps
        if parse := steps.replay.shortcut(name, steps.loop, is_async=True):
            return parse().result
        from leveret._workflows.children.groups import call

        return await steps.awaiting("call", call, name, job, timeout)

    def __repr__(self) -> str:
        """Return the task and the id."""
        return f"<CurrentJob {self.task} {self.id}>"


current: ContextVar[CurrentJob] = ContextVar("leveret.current_job")
"""Each attempt runs in a context of its own, so the next one does not see this value."""


@overload
def current_job() -> CurrentJob: ...
@overload
def current_job[D](default: D, /) -> CurrentJob | D: ...
def current_job(default: Any = _RAISE, /) -> Any:
    """Return the job that this handler is running. Also works in functions that it runs by `asyncio.to_thread`.

    Args:
        default: What to return if no job is running here: `current_job(None)` for code that also runs outside of jobs.

    Raises:
        RuntimeError: If no job is running here, for example because the function was called directly, and there is no
            default.
    """
    job = current.get(None)
    if job is not None:
        return job
    from leveret import _core

    job = _core.running_job()
    if job is None:
        if default is not _RAISE:
            return default
        raise RuntimeError(
            "cannot get the current job: this code was not called by a worker; pass what it needs as arguments, or "
            "write current_job(None) to get None here; to test a task with steps, send it in a leveret.testing.Engine"
        )
    current.set(job)
    return job
