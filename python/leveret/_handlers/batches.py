"""Calls of batch tasks. `bindings/batch.cpp` reads the arguments of their jobs, and writes the outcomes."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from typing import TYPE_CHECKING, Any, TypeGuard

from leveret import _core
from leveret._options.job_values import described_value
from leveret._tasks.current_job import current_job
from leveret._types.annotations import hints_of
from leveret._types.batches import batching_of

if TYPE_CHECKING:
    from leveret._types.arguments import Parameter


def described_batch(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the member of a task's signature that `src/handlers/task_batch.hpp` reads. Empty for other tasks."""
    if (batching := batching_of(function)) is None:
        return {}
    batch = {"size": batching.size, "wait_ms": batching.wait_ms, "defers": inspect.iscoroutinefunction(function)}
    if (name := batching.group_by) is None:
        return {"batch": batch}
    return {"batch": {**batch, "group_by": {"name": name, **described_value(function, name, "group_by")}}}


def parameters_of_call(parameters: list[Parameter]) -> list[Parameter]:
    """Return parameters that fit both a call, which has no argument, and its jobs.

    A job may have any name for its argument, because it may be from the time before its task became a batch task.
    """
    _, name, mask, decode, _ = parameters[0]
    return [("positional", name, mask, decode, False), ("var_keyword", name, mask, decode, False)]


def _is_sequence(value: object) -> TypeGuard[Iterable[Any]]:
    return isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping, AbstractSet))


def checking(function: Callable[..., Any], task: str) -> Callable[..., Any]:
    """Return a function that raises unless `function` returns one value for each job. Middleware sees that error."""
    returns_nothing = hints_of(function).get("return") in (None, type(None))

    def checked(returned: object, jobs: int) -> list[Any] | None:
        if returned is None and returns_nothing:
            return None
        if _is_sequence(returned):
            if len(results := list(returned)) == jobs:
                return results
            what = f"{len(results)} results"
        else:
            what = "None" if returned is None else f"a {type(returned).__name__}"
        raise ValueError(
            f'cannot end the call of "{task}": it got {jobs} jobs, and returned {what}; return a list with a result or '
            "an exception for each job, in their order"
        )

    def call(items: list[Any]) -> Any:
        jobs = len(items)  # the function may change the list
        return checked(function(items), jobs)

    async def call_async(items: list[Any]) -> Any:
        jobs = len(items)
        return checked(await function(items), jobs)

    return call_async if inspect.iscoroutinefunction(function) else call


def for_call(function: Callable[..., Any], *, is_async: bool) -> Callable[..., Any]:
    """Return the handler of a call, which gives each job its outcome. `function` has its middleware around it."""

    def begin(batch: _core.RunningBatch) -> list[Any]:
        job, items = current_job(), batch.take_items()
        job.args, job.kwargs, job._batch = (items,), {}, batch  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users
        return items

    def call(*_args: Any, **_kwargs: Any) -> None:
        batch = _core.RunningBatch()
        items = begin(batch)
        nothing = [None] * len(items)
        try:
            results = function(items) if items else None
        except BaseException as error:  # noqa: BLE001 - as for any handler, it ends the jobs and not the worker
            batch.fail(error)
        else:
            batch.end(results or nothing)

    async def finish(batch: _core.RunningBatch) -> None:
        items = begin(batch)
        nothing = [None] * len(items)
        try:
            results = await function(items) if items else None
        except BaseException as error:  # noqa: BLE001 - as above
            batch.fail(error)
        else:
            batch.end(results or nothing)

    def call_async(*_args: Any, **_kwargs: Any) -> Any:
        return finish(_core.RunningBatch())  # only the pool's thread can ask for the jobs

    return call_async if is_async else call
