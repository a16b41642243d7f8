"""Calling a handler inside the context managers of its middleware."""

from __future__ import annotations

import inspect
from contextlib import AsyncExitStack, ExitStack
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn

from leveret._base.errors import Reject, RetryAfter, make_ordinary
from leveret._tasks.current_job import CurrentJob, current_job
from leveret._tasks.middleware import Middleware, that_define
from leveret._workflows.waiting import is_wait

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable

    from leveret._base.awaiting import GetLoop


class StepHooks(NamedTuple):
    """What is awaited before async middleware, and after its timeout, because it may have steps."""

    prepare: Callable[[], Awaitable[None]]
    timed_out: Callable[[TimeoutError], Awaitable[None]]


class _Hooked:
    """Async middleware around a plain function, with these hooks."""

    def __init__(self, manager: Any, hooks: StepHooks) -> None:
        self._manager, self._hooks = manager, hooks

    async def __aenter__(self) -> None:
        await self._hooks.prepare()
        await self._checked(self._manager.__aenter__())

    async def __aexit__(self, *error: object) -> Any:
        return await self._checked(self._manager.__aexit__(*error))

    async def _checked(self, work: Awaitable[Any]) -> Any:
        try:
            return await work
        except TimeoutError as timeout:
            await self._hooks.timed_out(timeout)
            raise


class _AsExceptions:
    """Lets `except Exception` in middleware catch `Reject` and `RetryAfter`, but not in the handler itself."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object, /) -> None:
        if isinstance(error, (Reject, RetryAfter)):
            make_ordinary(error)


_as_exceptions = _AsExceptions()


def _check_not_swallowed(job: Any) -> None:
    """Raise the error of a handler that has returned although its job has to wait, so that middleware sees it."""
    if job.waiting:
        raise job._steps.swallowed()  # noqa: SLF001 - not for users


def _refuse_manager(manager: object, around: Callable[[CurrentJob], Any], job: CurrentJob) -> NoReturn:
    """Raise TypeError for middleware that returned something else than a context manager."""
    raise TypeError(
        f"cannot run {job.task} inside {getattr(around, '__qualname__', around)}: it returned "
        f"{type(manager).__name__}, not a context manager; decorate it with contextlib.contextmanager or "
        "contextlib.asynccontextmanager"
    )


def surrounded(
    function: Callable[..., Any],
    middleware: Iterable[Middleware | Callable[..., Any]],
    loop: GetLoop,
    hooks: StepHooks,
) -> Callable[..., Any]:
    """Return a function that calls `function` inside the context manager of each middleware, the first outermost.

    Async context managers around a plain function run on `loop`. If the job has to wait, they are left without an
    exception.

    Returns:
        `function` itself if no middleware runs around it.
    """
    middleware = tuple(middleware)
    running = that_define("running", middleware)
    around = tuple(
        each.running if isinstance(each, Middleware) else each
        for each in middleware
        if each in running or not isinstance(each, Middleware)
    )
    if not around:
        return function
    if inspect.iscoroutinefunction(function):
        return _around_coroutine(function, around, hooks)

    def call(*args: Any, **kwargs: Any) -> Any:
        result = waiting = None
        job = current_job()
        with ExitStack() as stack:
            try:
                for each in around:
                    manager: Any = each(job)
                    if hasattr(manager, "__exit__"):
                        stack.enter_context(manager)
                    elif hasattr(manager, "__aexit__"):
                        from leveret._base.awaiting import Entered

                        stack.enter_context(Entered(_Hooked(manager, hooks), loop()))
                    else:
                        _refuse_manager(manager, each, job)
                with _as_exceptions:
                    job.result = result = function(*args, **kwargs)
                _check_not_swallowed(job)
            except BaseException as error:
                if not (job.waiting and is_wait(error)):
                    raise
                waiting = error
        if waiting is not None:
            try:
                raise waiting
            finally:
                del waiting  # its traceback would keep this frame in a circle
        return result

    return call


def _around_coroutine(
    function: Callable[..., Any], around: Iterable[Callable[..., Any]], hooks: StepHooks
) -> Callable[..., Any]:
    async def call_async(*args: Any, **kwargs: Any) -> Any:
        result = None  # the result if a middleware suppresses the exception
        waiting = None
        job = current_job()
        await hooks.prepare()
        try:
            async with AsyncExitStack() as stack:
                try:
                    for each in around:
                        manager: Any = each(job)
                        if hasattr(manager, "__aexit__"):
                            await stack.enter_async_context(manager)
                        elif hasattr(manager, "__exit__"):
                            stack.enter_context(manager)
                        else:
                            _refuse_manager(manager, each, job)
                    with _as_exceptions:
                        job.result = result = await function(*args, **kwargs)
                    _check_not_swallowed(job)
                except BaseException as error:
                    if not (job.waiting and is_wait(error)):
                        raise
                    waiting = error
        except TimeoutError as timeout:
            await hooks.timed_out(timeout)
            raise
        if waiting is not None:
            try:
                raise waiting
            finally:
                del waiting  # its traceback would keep this frame in a circle
        return result

    return call_async
