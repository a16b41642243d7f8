"""Calling a handler inside the context managers of its middleware."""

from __future__ import annotations

import inspect
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from leveret._base.errors import Reject, RetryAfter, make_ordinary
from leveret._tasks.current_job import current_job
from leveret._tasks.middleware import Middleware, that_define

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leveret._tasks.current_job import CurrentJob

__all__ = ["surrounded"]


class _AsExceptions:
    """Lets `except Exception` in middleware catch `Reject` and `RetryAfter`, but not in the handler itself."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object, /) -> None:
        if isinstance(error, (Reject, RetryAfter)):
            make_ordinary(error)


_as_exceptions = _AsExceptions()


def _enter(stack: ExitStack, around: Callable[[CurrentJob], Any], job: CurrentJob) -> None:
    """Enter the context manager that a middleware returns for a job."""
    manager: Any = around(job)
    if not hasattr(manager, "__exit__"):
        raise TypeError(
            f"cannot run {job.task} inside {getattr(around, '__qualname__', around)}: it returned "
            f"{type(manager).__name__}, not a context manager; decorate it with contextlib.contextmanager"
        )
    stack.enter_context(manager)


def surrounded(
    function: Callable[..., Any], middleware: Iterable[Middleware | Callable[..., Any]]
) -> Callable[..., Any]:
    """Return a function that calls `function` inside the context manager of each middleware, the first outermost.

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

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            result = None  # the result if a middleware suppresses the exception
            job = current_job()
            with ExitStack() as stack:
                for each in around:
                    _enter(stack, each, job)
                with _as_exceptions:
                    job.result = result = await function(*args, **kwargs)
            return result

        return call_async

    def call(*args: Any, **kwargs: Any) -> Any:
        result = None
        job = current_job()
        with ExitStack() as stack:
            for each in around:
                _enter(stack, each, job)
            with _as_exceptions:
                job.result = result = function(*args, **kwargs)
        return result

    return call
