"""Batch tasks: jobs are sent one by one, and reach the function together."""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from types import CodeType, FunctionType
from typing import TYPE_CHECKING, Any, Protocol, Unpack, overload

from leveret._base.durations import milliseconds
from leveret._tasks.declare import TaskSettings, share
from leveret._tasks.registry import registry_of
from leveret._tasks.task import Task
from leveret._types.batches import Batching, with_batching

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from datetime import timedelta


# As in src/handlers/task_batch.hpp.
_MOST_JOBS = 10_000
_LONGEST_WAIT_MS = 600_000
_OF_STEPS = frozenset(
    name + ending for name in ("step", "undo", "sleep", "receive", "start", "call") for ending in ("", "_async")
)


class BatchTask[T, R](Task[[T], R]):
    """A task whose function gets the arguments of many jobs as a list. Each job has one argument and one result.

    `App.batch_task` and `leveret.batch_task` make it. It sends jobs with the methods of `Sender`.
    """

    def __call__(self, items: list[T], /) -> Any:  # type: ignore[override]
        """Run the function in this process, without jobs."""
        return self._spec.function(items)


class BatchDecorator(Protocol):
    """What `app.batch_task(…)` returns: a decorator that makes a function a `BatchTask`."""

    @overload
    def __call__[T](self, function: Callable[[list[T]], Coroutine[Any, Any, None]], /) -> BatchTask[T, None]: ...
    @overload
    def __call__[T, R](
        self, function: Callable[[list[T]], Coroutine[Any, Any, Sequence[R | BaseException]]], /
    ) -> BatchTask[T, R]: ...
    @overload
    def __call__[T](self, function: Callable[[list[T]], None], /) -> BatchTask[T, None]: ...
    @overload
    def __call__[T, R](self, function: Callable[[list[T]], Sequence[R | BaseException]], /) -> BatchTask[T, R]: ...
    @overload
    def __call__[T](self, function: Callable[[list[T]], object], /) -> BatchTask[T, Any]: ...


def batch_task_of_app(
    self: Any,
    /,
    *,
    size: int,
    wait: float | timedelta = 0.05,
    group_by: str | None = None,
    name: str | None = None,
    **settings: Unpack[TaskSettings],
) -> BatchDecorator:
    """Make a function a task that gets many jobs in one call: `@app.batch_task(size=64, wait=0.05)`.

    The function takes a list with the argument of each job. It returns a list with the result of each, or nothing. An
    exception in a job's place fails only that job. If the call itself fails, each of its jobs has failed once, and one
    that would be dead runs once more alone.

    Args:
        self: The app.
        size: The most jobs in a call, from 1 to 10,000.
        wait: Seconds or a timedelta that a job waits for others, at most 10 minutes.
        group_by: The name of a field of the argument. The jobs of a call have the same value there.
        name: The task's name. By default the function's name.
        **settings: As for `App.task`, but neither `ordered`, `version` nor `max_crashes=1`.

    Raises:
        TypeError: If the function does not have exactly one parameter, or uses steps. Also as `App.task`.
        ValueError: As `App.task`.
    """
    return partial(_declare, partial(registry_of(self).declare, self), (size, wait, group_by), name, settings)


def batch_task(
    *,
    size: int,
    wait: float | timedelta = 0.05,
    group_by: str | None = None,
    name: str | None = None,
    **settings: Unpack[TaskSettings],
) -> BatchDecorator:
    """Make a function a batch task, like `App.batch_task`, in a module that does not import the app."""
    return partial(_declare, share, (size, wait, group_by), name, settings)


def _declare(
    declare: Callable[..., Any], calls: tuple[Any, ...], name: str | None, settings: Any, function: Any
) -> Any:
    if isinstance(function, FunctionType):  # `declare` refuses everything else
        try:
            _check_function(function)
            function = with_batching(function, _checked(*calls))
        except (TypeError, ValueError) as error:
            raise type(error)(f'cannot make "{name or function.__name__}" a batch task: {error}') from None
    elif hasattr(function, "__code__") and not hasattr(function, "__self__") and not isinstance(function, Task):
        raise TypeError(f"cannot make a batch task of {function!r}: it is not a Python function; call it from one")
    return declare(BatchTask, name, settings, function)


def _checked(size: Any, wait: Any, group_by: Any) -> Batching:
    if type(size) is not int:
        raise TypeError(f"size must be an int, not {size!r}")
    if not 1 <= size <= _MOST_JOBS:
        raise ValueError(f"size must be from 1 to {_MOST_JOBS:,}, not {size}")
    if (wait_ms := milliseconds(wait, "wait")) > _LONGEST_WAIT_MS:
        raise ValueError(f"wait must be at most 10 minutes, not {wait!r}; to run jobs later, send them with delay=")
    if group_by is not None and not (isinstance(group_by, str) and group_by):
        raise TypeError(f"group_by must be the name of a field of the argument, not {group_by!r}")
    return Batching(size, wait_ms, group_by)


def _check_function(function: Any) -> None:
    from inspect import unwrap

    from leveret._types.annotations import signature_of

    parameters = list(signature_of(function).parameters.values())
    if len(parameters) != 1 or parameters[0].kind > parameters[0].POSITIONAL_OR_KEYWORD:
        raise TypeError(
            "its function must have one parameter, the list of the jobs' arguments; put several values into a dataclass"
        )
    if method := _first_step(getattr(unwrap(function), "__code__", function.__code__)):
        raise TypeError(
            f"it uses current_job().{method}, and a call of many jobs has no steps; do that in a parent job"
        )


def _first_step(code: CodeType) -> str | None:
    """Return a method for steps that the code uses on `current_job()`, or on a variable that has got it."""
    if "current_job" not in code.co_names or _OF_STEPS.isdisjoint(code.co_names):
        return None
    from dis import get_instructions

    # Calls have no names, so what follows `current_job` here is done with its result.
    named = [each for each in get_instructions(code) if isinstance(each.argval, str)]
    jobs = {"current_job"}
    for before, each in pairwise(named):
        if before.argval == "current_job" and each.opname.startswith("STORE_"):
            jobs.add(each.argval)
        elif before.argval in jobs and each.opname in {"LOAD_ATTR", "LOAD_METHOD"} and each.argval in _OF_STEPS:
            return str(each.argval)
    return None
