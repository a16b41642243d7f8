"""Python tasks in workers. Each is compiled once per process, and then called by the extension module for each job.

`bindings/handlers.cpp` reads arguments whose annotation is int, float, str, bool or None, calls the function and writes
the result. What is here runs once per task, or for values that need msgspec, for failures, and for coroutines.
"""

from __future__ import annotations

import inspect
import json
import logging
import os
import sys
import threading
import traceback
import typing
from contextlib import ExitStack, suppress
from contextvars import Context, copy_context
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Self

import msgspec

from leveret import _core
from leveret._base.blocking import is_green
from leveret._base.django_care import cared_for
from leveret._base.durations import milliseconds
from leveret._base.errors import Reject, RetryAfter, Unsupported
from leveret._base.worker_failures import is_worker_failure, returning
from leveret._base.worker_loops import worker_loops
from leveret._handlers.batches import checking, described_batch, for_call, parameters_of_call
from leveret._handlers.coroutines import Coroutines
from leveret._handlers.middleware_chain import StepHooks, surrounded
from leveret._handlers.observers import native_watchers, watchers
from leveret._handlers.tracebacks import LONGEST_MESSAGE, LONGEST_TEXT, because, cut, headline, text_of
from leveret._options.limits import described_limits
from leveret._options.settings import Policy
from leveret._tasks.current_job import CurrentJob, current
from leveret._tasks.middleware import ended_queue
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, registry_of
from leveret._tasks.spec import spec_of
from leveret._tasks.task import Task
from leveret._types.annotations import hints_of, import_error_of, signature_of
from leveret._types.arguments import parameters_of, readable_or_any
from leveret._types.batches import batching_of
from leveret._types.decoding import mismatch
from leveret._types.describing import describer_of
from leveret._types.encoding import to_builtins
from leveret._types.names import type_words
from leveret._workflows.waiting import Wait, is_final, is_wait, leaves

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from leveret._workflows.run import Mistake
    from leveret._workflows.steps import Steps

# leveret_outcome of leveret/abi.h.
FAILED = 1
REJECTED = 2
RETRY_AFTER = 3

_log = logging.getLogger("leveret.worker")

_STARTING = frozenset({"call", "call_async", "start", "start_async"})
_ASYNC_CALLS = frozenset(f"{each}_async" for each in ("call", "receive", "sleep", "start", "step"))
_WORKERS_BACKOFF = Policy(backoff=(1.0, 300.0))
"""As `retry_policy` of src/handlers/retry.hpp."""


class _NextArguments(NamedTuple):
    """Each is JSON."""

    args: str
    kwargs: str
    value_types: str


class NextAttempt(NamedTuple):
    """`next_attempt` of src/handlers/call_frame.hpp, as `bindings/handlers.cpp` reads it."""

    charged: bool = True
    """Whether the attempt before it is counted."""
    limited: bool = True
    """Whether `max_retries` applies."""
    asked: bool = True
    """False after a failure, which counts also while the worker stops."""
    arguments: _NextArguments | None = None
    wait: Wait | None = None
    ends: str = ""
    """`cancelled` or `expired` if the job has dealt with that, and has no next attempt."""
    holds_rates: bool = False
    held_name: str | None = None


class Verdict(NamedTuple):
    """What an exception means for its job."""

    outcome: int
    text: str
    delay_ms: int = 0
    following: NextAttempt | None = None


Told = typing.Callable[["Handler", BaseException, Verdict, bool], Verdict]


class Handler:
    """A compiled task. `bindings/handlers.cpp` reads its attributes."""

    current = current
    describe = CurrentJob
    to_builtins = staticmethod(to_builtins)

    @staticmethod
    def end_child(error: BaseException | None) -> NoReturn:
        """Exit this process: a child that a handler forked, and that returned from the handler."""
        code: Any = 0
        if isinstance(error, SystemExit):
            code = error.code if isinstance(error.code, int) else int(error.code is not None)
        elif error is not None:
            code = 1
            with suppress(Exception):  # the stream is closed
                traceback.print_exception(error)
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):  # the stream is closed
                stream.flush()
        os._exit(code)

    def __init__(
        self,
        task: Task[..., Any],
        *,
        context: Context,
        coroutines: Coroutines,
        told: Told | None = None,
    ) -> None:
        """Compile a task.

        Args:
            task: The task.
            context: The context variables at the start of each attempt.
            coroutines: Runs the task's coroutines, and its async middleware.
            told: Called with the handler, each exception that an attempt raises, the verdict on it, and whether no
                retries are left. It returns the verdict that counts.
        """
        self._told = told
        self._warned: set[Mistake] = set()
        self._reads_ahead = False
        """Whether journals are read before middleware and handler begin, because a timeout has ended that reading."""
        self.spec = spec = spec_of(task)
        code = getattr(inspect.unwrap(spec.function), "__code__", None)
        self._has_steps = code is not None and not _ASYNC_CALLS.isdisjoint(code.co_names)
        """Whether the function names an async call of a workflow, or a job of this process has made one."""
        self.name = task.name
        self.queue = task.queue
        self.place = spec.place
        self.max_retries = -1 if spec.settings.max_retries is None else spec.settings.max_retries
        self.hard_limit_ms = spec.policy.hard_limit_ms or 0
        self.context = context
        self.spawn = coroutines.spawn if inspect.iscoroutinefunction(spec.function) else None
        if self.spawn is not None:
            import_module("asyncio")  # now, so that it does not count as the time of the first job
        self._loop = coroutines.loop
        self.function = self._around(spec.function, spec.policy.soft_limit_ms)
        self._policy = spec.policy
        self.parameters, self.result_types, self.signature = _prepared.get(task) or _types_of(task)
        self._warn_of_children(inspect.unwrap(spec.function))

    def _warn_of_children(self, function: Any) -> None:
        if inspect.isfunction(function) and not _STARTING.isdisjoint(function.__code__.co_names):
            from leveret._handlers.unfit_children import unfit_children

            for child, kind in unfit_children(function, _STARTING).items():
                text = f'"{self.name}" cannot start "{child}" as a child, because that task is {kind}'
                self.warn(f"{text}, so a job that tries is dead; send it in a step", "unfit_child")

    def _around(self, function: Callable[..., Any], soft_limit_ms: int | None) -> Callable[..., Any]:
        """Return the function wrapped in its time limit, the app's and the task's middleware, and the job observers."""
        is_batch = batching_of(function) is not None
        if is_batch:
            function = checking(function, self.name)
        elif self.spawn is not None:
            function = self._with_steps(function)
        if soft_limit_ms is not None:
            from leveret._handlers.interrupts import limited

            function = limited(function, soft_limit_ms / 1000)
        middleware = [*watchers(self.spec.policy), *self.spec.all_middleware()]
        function = surrounded(function, middleware, self._loop, StepHooks(self._read_ahead, self._check_timeout))
        if self.spec.policy.catches_cancel:
            from leveret._handlers.catching import catching

            function = catching(function, is_async=self.spawn is not None)
        if self.spawn is None and "gevent.hub" in sys.modules and is_green():
            from leveret._handlers.green_locks import waiting_for_threads

            function = waiting_for_threads(function)
        # Only a test engine is told of failures. There the care would end the transaction of the test.
        function = cared_for(function) if self._told is None else function
        return for_call(function, is_async=self.spawn is not None) if is_batch else function

    def _with_steps(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a coroutine function that ends only after the steps that have begun are finished."""
        has_versions = self.spec.policy.version > 1

        async def call(*args: Any, **kwargs: Any) -> Any:
            raised = None
            try:
                if has_versions:  # so that `job.version` does not block the event loop
                    with suppress(Unsupported):
                        await import_module("asyncio").to_thread(lambda: current.get().version)
                if self._reads_ahead:
                    await self._read_ahead()
                return await function(*args, **kwargs)
            except BaseException as error:
                raised = error
                error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next  # without this frame
                raise
            finally:
                job: Any = current.get(None)
                if job is not None and (self._has_steps or job._probe.steps() is not None):  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users
                    await self._finish(job, raised)
                del raised  # its traceback would keep this frame in a circle

        return call

    async def _finish(self, job: Any, raised: BaseException | None) -> None:
        self._has_steps = True
        # A timeout may have kept the handler from all its calls.
        if job._probe.steps() or import_module("leveret._workflows.steps").Steps.has_timed_out():  # noqa: SLF001 - not for users
            with suppress(Unsupported):
                await (steps := job._steps).finish(raised)  # noqa: SLF001 - as above
                self._warn_of_mistakes(steps)

    async def _check_timeout(self, error: TimeoutError) -> None:
        """Raise if a passed deadline of middleware has hidden a stored step."""
        may_have_steps = self.spec.all_middleware() and batching_of(self.spec.function) is None
        if may_have_steps and import_module("leveret._workflows.steps").Steps.had_no_time():
            with suppress(Unsupported):
                steps = current.get()._steps  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users
                steps.journal.can_read_ahead = True
                await steps.finish(error)

    async def _read_ahead(self) -> None:
        if self._reads_ahead:
            with suppress(Unsupported):
                await current.get()._steps.read_ahead()  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users

    def with_soft_limit(self, soft_limit_ms: int) -> Callable[..., Any]:
        """Return what to call for a job that has a soft limit of its own."""
        return self._around(self.spec.function, soft_limit_ms)

    @staticmethod
    def mismatch(error: BaseException) -> tuple[str, str]:
        """Return why a value could not be converted, as (path inside the value, text)."""
        if isinstance(error, msgspec.ValidationError):
            return mismatch(error)
        return "", cut(f"{type(error).__name__}: {error}", LONGEST_MESSAGE)

    def failed(self, error: BaseException, retry_count: int, last_attempt: bool, steps: Steps | None = None) -> Verdict:  # noqa: FBT001 - the extension module calls it
        """Return the verdict on an attempt that raised `error`. `steps` is None if it has used none."""
        error = (steps and steps.run.halted) or self._or_returned(error, steps, last_attempt=last_attempt)
        if steps is not None and self.spawn is None:
            steps.loop.running.finish(error)
        if steps is not None and steps.run.wait is not None and is_wait(error):
            verdict = Verdict(RETRY_AFTER, "", 0, NextAttempt(charged=False, wait=steps.run.wait))
        elif steps is not None and steps.catch.is_end(error):
            verdict = Verdict(FAILED, "", 0, NextAttempt(ends=steps.catch.state))
        elif steps is not None and all(each in steps.outages for each in leaves(error)):
            verdict = Verdict(FAILED, text_of(error))
            if not steps.run.never_twice or steps.catch.state:
                verdict = _not_counted(verdict, retry_count)
        elif steps is not None:
            verdict = self._judged_with_steps(error, retry_count, steps)
        else:
            verdict = self._judged(error, retry_count)
        verdict = verdict if self._told is None else self._told(self, error, verdict, last_attempt)
        if steps is not None:
            if steps.journal.was_read_late:
                self._reads_ahead = True
            if steps.catch.state:
                self._warn_of_mistakes(steps)
            steps.close()
        return verdict

    def _or_returned(self, error: BaseException, steps: Steps | None, *, last_attempt: bool) -> BaseException:
        """Return an exception, or what returns the job if the worker has failed and the job may start again."""
        if not all(map(is_worker_failure, leaves(error))):
            return error
        never_twice = steps.run.never_twice if steps else last_attempt and self.spec.settings.max_crashes == 1
        return error if never_twice else returning(error)

    def _judged_with_steps(self, error: BaseException, retry_count: int, steps: Steps) -> Verdict:
        retry_count = 0 if steps.run.advanced else retry_count  # a new step starts the backoff again
        verdict = self._judged(error, retry_count)
        why = steps.fail(error)
        if why and verdict.outcome != REJECTED:
            return Verdict(REJECTED, text_of(error, why))
        self._warn_of_mistakes(steps)
        return _not_counted(verdict, retry_count) if steps.run.advanced else verdict

    def _warn_of_mistakes(self, steps: Steps) -> None:
        for each in steps.run.mistakes - self._warned:
            self._warned.add(each)
            self.warn(f'"{self.name}" {each.value}', each.name)

    @staticmethod
    def warn(text: str, event: str) -> None:
        """Warn of a likely mistake in the task. A test engine replaces it."""
        _log.warning("%s", text, extra={"event": event})

    def _judged(self, error: BaseException, retry_count: int) -> Verdict:
        policy = self._policy
        if isinstance(error, Reject):
            return Verdict(REJECTED, cut(str(error) or "rejected", LONGEST_TEXT))
        if isinstance(error, RetryAfter):
            try:
                return self._again(error)
            except (TypeError, ValueError) as wrong:
                error = wrong.with_traceback(error.__traceback__)  # where the handler asked for it
        text = text_of(error)
        if policy.rejects(error) or is_final(error):
            return Verdict(REJECTED, text)
        delay = self.backoff_ms(retry_count + 1)
        return Verdict(FAILED, text) if delay < 0 else Verdict(RETRY_AFTER, text, delay, NextAttempt(asked=False))

    def backoff_ms(self, failures: int) -> int:
        """Return the delay after this many failures, or -1 if the worker's backoff applies."""
        try:
            return -1 if self._policy.backoff is None else delay_of(self._policy, failures)
        except Exception as wrong:  # noqa: BLE001 - the task's own function
            _log.warning(
                'cannot use the backoff of "%s" after failure %d, so the worker\'s applies: %s; correct the function',
                self.name,
                failures,
                headline(wrong),
            )
            return -1

    def _again(self, asked: RetryAfter) -> Verdict:
        """Return the verdict on a handler that asks for another attempt. Raises as `send` for its arguments."""
        delay = milliseconds(asked.delay, "delay")
        given: Any = asked.job
        arguments = None
        if given is not None:
            if given.sender is None or given.sender.name != self.name:
                other = "an unknown task" if given.sender is None else f'"{given.sender.name}"'
                raise ValueError(
                    f'cannot retry "{self.name}" with arguments of {other}: pass {self.name}.args(...), or send the '
                    "other task's job and return"
                )
            if spec_of(given.sender).has_options:
                raise ValueError(
                    f'cannot retry "{self.name}" with other options, since a job keeps its queue, headers and limits: '
                    f"pass {self.name}.args(...), or send a new job by {self.name}.options(...).send(...) and return"
                )
            writer = _core.LineWriter(spec_of(given.sender).compiled().native)
            line = msgspec.json.decode(writer.line(given.positional, given.keywords), type=_Arguments)
            arguments = _NextArguments(*(bytes(each).decode() for each in (line.args, line.kwargs, line.value_types)))
        limited = bool(asked.limited) or not asked.charged
        again = NextAttempt(asked.charged, limited, arguments=arguments, holds_rates=bool(asked.hold_limit))
        if isinstance(asked.hold_limit, str):
            again = again._replace(held_name=asked.hold_limit.encode(errors="replace").decode())
        return Verdict(RETRY_AFTER, cut(because(asked), LONGEST_TEXT), delay, None if again == NextAttempt() else again)


class _Arguments(msgspec.Struct):
    """The arguments in a job's line."""

    args: msgspec.Raw = msgspec.Raw(b"[]")
    kwargs: msgspec.Raw = msgspec.Raw(b"{}")
    value_types: msgspec.Raw = msgspec.Raw()


_prepared: dict[Task[..., Any], tuple[Any, Any, str]] = {}


def prepare(app: AnyApp) -> None:
    """Read the annotations of an app's tasks once, for all processes that are forked from this one."""
    for task in list(app.load().values()):
        # A lifespan may still define a name that is missing.
        if isinstance(task, Task) and str not in map(type, hints_of(spec_of(task).function).values()):
            _prepared[task] = _types_of(task)


def _types_of(task: Task[..., Any]) -> tuple[Any, Any, str]:
    """Return a task's parameters, what describes its results, and its signature as JSON."""
    spec = spec_of(task)
    parameters = parameters_of(spec.function, task.name, typed=spec.policy.typed)
    if batching_of(spec.function) is not None:
        parameters = parameters_of_call(parameters)
    returns = hints_of(spec.function).get("return", Any) if spec.policy.typed else Any
    result_types = describer_of(returns, result=True)
    if returns is not typing.NoReturn and returns is not typing.Never:
        cause = import_error_of(spec.function, "return") if isinstance(returns, str) else None
        readable_or_any(returns, "the result", task.name, cause)
    for_worker = _backoff_of(spec.policy) | ({"starts_once": True} if spec.settings.max_crashes == 1 else {})
    if inspect.iscoroutinefunction(spec.function):
        for_worker["defers"] = True
    return parameters, result_types, json.dumps(_signature(task) | for_worker, ensure_ascii=False)


def _backoff_of(policy: Policy) -> dict[str, Any]:
    """Return what the worker must know of a backoff after the job's process has died."""
    if callable(policy.backoff):
        return {"backoff_function": True}
    names = "backoff_ms", "longest_backoff_ms"
    return {name: max(1, round(each * 1000)) for name, each in zip(names, policy.backoff or (), strict=False)}


def _signature(task: Task[..., Any]) -> dict[str, Any]:
    """Return a task's signature in the same form as for C++ tasks."""
    hints = hints_of(spec_of(task).function)
    arguments = [
        {
            "name": name,
            "type": type_words(hints.get(name, Any)),
            "required": parameter.default is inspect.Parameter.empty
            and parameter.kind not in {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD},
        }
        for name, parameter in signature_of(spec_of(task).function).parameters.items()
    ]
    limits = described_limits(spec_of(task).policy.limits, spec_of(task).function)
    catches = {"catch_cancel": True} if spec_of(task).policy.catches_cancel else {}
    batch = described_batch(spec_of(task).function)
    return {"args": arguments, "returns": type_words(hints.get("return", Any)), **limits, **batch, **catches}


def described(app: AnyApp) -> list[dict[str, Any]]:
    """Return an app's Python tasks as `leveret worker --describe` prints them."""
    return [
        {
            "task": task.name,
            "queue": task.queue,
            "max_retries": spec_of(task).settings.max_retries,
            "signature": _signature(task),
        }
        for task in app.load().values()
        if isinstance(task, Task)
    ]


def _not_counted(verdict: Verdict, retry_count: int) -> Verdict:
    """Return the verdict on a run that does not count as an attempt if it is retried."""
    outcome, text, delay, following = verdict
    if outcome == REJECTED or (following and not following.limited):  # the handler counts its retries itself
        return verdict
    if outcome == FAILED:
        delay = delay_of(_WORKERS_BACKOFF, retry_count + 1)
    return Verdict(RETRY_AFTER, text, delay, (following or NextAttempt())._replace(charged=False, asked=True))


seeded: list[Callable[[float, float], float]] = []
"""What a running test engine has in place of `random.uniform`."""


def delay_of(policy: Policy, failures: int) -> int:
    """Return the delay in milliseconds that a task's own backoff gives after this many failures."""
    import random

    backoff = policy.backoff
    if callable(backoff):
        return milliseconds(backoff(failures), "what backoff returned")
    base, cap = typing.cast("tuple[float, float]", backoff)
    longest = min(cap, base * 2.0 ** min(failures - 1, 64))
    # A random delay, as in the workers' own backoff, so that jobs that failed together are not retried together.
    return round((seeded[0] if seeded else random.uniform)(0, longest) * 1000)


def _end_early(app: AnyApp, stop: Callable[[], None] | None, error: BaseException | None) -> None:
    if stop is not None:
        stop()
    _log.error(
        "the lifespan of %r has ended before its worker, so %s; catch the exceptions of the tasks that it starts, and "
        "restart the worker",
        app,
        "the program goes on without it" if stop is None else "the worker takes no more jobs",
        exc_info=error,
        extra={"event": "lifespan_ended"},
    )


class Handlers:
    """The compiled Python tasks of all apps in one worker process.

    Use it in a `with` block, which enters the apps' lifespans and leaves them at its end. Iterating yields the
    handlers, for the extension module.
    """

    def __init__(self, apps: Iterable[AnyApp], *, concurrency: int = 100, told: Told | None = None) -> None:
        """Create it. Nothing is compiled yet.

        Args:
            apps: The apps whose tasks are run.
            concurrency: How many coroutines may run at the same time.
            told: As for `Handler`. Called in the attempt's thread.
        """
        self._told = told
        self._apps = list(apps)
        self._coroutines = Coroutines(concurrency)
        self._stack = ExitStack()
        self._handlers: list[Handler] = []
        self.context = copy_context()
        """The context variables with which each job starts, including those that lifespans have set."""
        self.stop_worker: Callable[[], None] | None = None
        """Called in the event loop if an async lifespan ends early. Set it before the `with` block."""
        self.ended_queues: list[str] = []
        """The queues that carry the apps' notices of finished jobs, those of whole apps first."""

    def __enter__(self) -> Self:
        """Enter the lifespans and compile the tasks. Each job starts with the context variables that lifespans set."""
        # Coroutines and steps run in Python's own threads, whose stacks are small in Alpine's images.
        if chosen := threading.stack_size(_core.enlarge_stacks()):
            threading.stack_size(chosen)
        self.context = copy_context()
        with ExitStack() as stack:
            for app in self._apps:
                connection_of(app).hold()
                stack.callback(connection_of(app).hold, -1)
            stack.callback(self._coroutines.stop)
            for app in self._apps:
                served = (app, self._coroutines.loop)
                worker_loops.append(served)
                stack.callback(worker_loops.remove, served)
                self._enter(app, self.context, stack)
            self.compile()
            self._stack = stack.pop_all()
        return self

    def compile(self) -> None:
        """Compile the tasks that the apps have now, in place of the earlier ones. The lifespans stay as they are."""
        self._handlers = []
        for app in self._apps:
            for task in list(app.load().values()):  # a copy, because another thread may declare a task
                if isinstance(task, Task):
                    self._add(task)
        _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
        self._add_notice_handlers()

    def _add(self, task: Task[..., Any]) -> None:
        self._handlers.append(Handler(task, context=self.context, coroutines=self._coroutines, told=self._told))

    def _add_notice_handlers(self) -> None:
        """Add the task that notifies middleware of finished jobs, if any middleware needs these notices."""
        found = [ended_queue(connection_of(app).middleware, app) for app in self._apps]
        for app in self._apps:
            found += [ended_queue(spec_of(task).all_middleware(), app) for task in list(app.tasks.values())]
        queues = dict.fromkeys(filter(None, found))
        if queues:
            from leveret._handlers.ended_hooks import ended_task

            self.ended_queues = list(queues)
            parameters = {handler.name: handler.parameters for handler in self._handlers}
            self._add(ended_task(self._apps, parameters, self.ended_queues[0], self._coroutines.loop))

    def _enter(self, app: AnyApp, context: Context, stack: ExitStack) -> None:
        """Enter one app's lifespan, if it has one. An asynchronous one runs in the event loop of the coroutines."""
        function = registry_of(app).lifespan
        if function is None:
            return
        made: Any = context.run(function, app)
        if hasattr(made, "__aenter__"):
            from leveret._base.awaiting import Entered

            made = context.run(Entered, made, self._coroutines.loop(), partial(_end_early, app, self.stop_worker))
        elif not hasattr(made, "__enter__"):
            raise TypeError(
                f"cannot start a worker: the lifespan of {app!r} returned {type(made).__name__}, not a context "
                "manager; decorate it with contextlib.contextmanager or contextlib.asynccontextmanager"
            )
        context.run(made.__enter__)
        stack.callback(context.run, made.__exit__, None, None, None)

    def __exit__(self, *_error: object) -> None:
        """Leave the lifespans and stop the event loop."""
        self._stack.close()
        self._handlers.clear()

    def __iter__(self) -> Iterator[Handler]:
        return iter(self._handlers)

    def __len__(self) -> int:
        return len(self._handlers)

    def backoff_ms(self, task: str, failures: int) -> int:
        """As `Handler.backoff_ms`, for a job whose process has died. `bindings/pool_child.cpp` calls it."""
        return next((self.context.copy().run(each.backoff_ms, failures) for each in self if each.name == task), -1)

    @property
    def begin_native(self) -> Callable[..., Any] | None:
        """What watches the C++ tasks of this process. `bindings/handlers.cpp` reads it."""
        return native_watchers()

    @property
    def has_coroutines(self) -> bool:
        """Whether a handler is a coroutine function."""
        return any(handler.spawn is not None for handler in self._handlers)
