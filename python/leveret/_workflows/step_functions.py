"""Calls the functions of steps, and stores their results. `CurrentJob` describes it for users."""

from __future__ import annotations

import inspect
import logging
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import cache
from typing import TYPE_CHECKING, Any, cast

from leveret._base.clock import now
from leveret._jobs.job import Job, Jobs
from leveret._jobs.step_values import codec_of, returned_by
from leveret._jobs.steps_format import Step, read_step
from leveret._workflows.children import MONTH
from leveret._workflows.children.groups import Group
from leveret._workflows.journal.sent_jobs import read_sent, write_sent
from leveret._workflows.store_threads import to_store_thread

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._jobs.step_values import Codec
    from leveret._workflows.steps import Steps

__all__ = ["step", "step_async"]

_log = logging.getLogger("leveret.worker")


@cache
def _threads(_process: int) -> ThreadPoolExecutor:
    """Return the threads for plain functions of coroutines. Each job has a limit, so that none waits for another."""
    return ThreadPoolExecutor(sys.maxsize, "leveret-step")


def _codec(steps: Steps, name: str, function: Any) -> Codec:
    if not callable(function):
        why = f'it needs a function, not {type(function).__name__}; write job.step("{name}", function, argument)'
        raise steps.refusal("step", name, why, TypeError)
    return codec_of(returned_by(function) if steps.is_typed else Any)


def _value(steps: Steps, name: str, stored: Step, codec: Codec) -> Any:
    def returns(task: str) -> Any:
        known = steps.spec.app.tasks.get(task)
        return Any if known is None else known._spec.compiled().returns  # noqa: SLF001 - `spec_of` would close a circle of imports

    if stored.children:  # earlier code has given the work to a child, and has stored the deadline of its wait
        return Group(steps, name, stored, is_new=False).as_step(codec, MONTH)
    return (
        read_sent(stored.result, steps.connection, returns) if stored.sent else steps.value("step", name, stored, codec)
    )


def _finish(steps: Steps, name: str, value: Any, codec: Codec, began: int) -> Any:
    took = b'{"ms":%d,' % max(0, now() - began)  # for the timeline: see leveret._admin.steps
    if steps.running.are_cut_off:  # the function may have caught the interruption, and done only half of its work
        raise steps.waiting("for another worker, because this one stops", now())
    if isinstance(value, Job | Jobs):
        data = write_sent(value)
        return _value(steps, name, steps.put_step("step", name, took + data[1:]) or read_step(data), codec)
    try:
        data, back = codec.write(value)
    except (TypeError, ValueError) as error:
        kind = TypeError if isinstance(error, TypeError) else ValueError
        refusal = steps.refusal("step", name, f"its result cannot be kept: {error}", kind)
        # An `except Exception` would take it for a failure of the function.
        _log.warning("%s; the function has run", refusal, extra={"event": "step_not_kept"})
        raise refusal from None
    earlier = steps.put_step("step", name, took + data[1:])
    return back if earlier is None else _value(steps, name, earlier, codec)


def step(steps: Steps, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Do what `CurrentJob.step` describes."""
    stored = steps.begin("step", name, for_result=True)
    codec = _codec(steps, name, function)
    if stored is not None:
        return _value(steps, name, stored, codec)
    began = now()
    with steps.begun():
        with steps.inside(name):
            value = function(*args, **kwargs)
        if inspect.iscoroutine(value):
            value.close()
            raise steps.refusal("step", name, "its function is async; write: await job.step_async(…)", TypeError)
        return _finish(steps, name, value, codec, began)


async def step_async(
    steps: Steps, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Do what `CurrentJob.step_async` describes."""
    if steps.caught:
        stored = await to_store_thread(steps.begin, "step", name, for_result=True)
    else:
        stored = steps.begin("step", name, for_result=True)
    codec = _codec(steps, name, function)
    if stored is not None and stored.children:
        return await to_store_thread(_value, steps, name, stored, codec)
    if stored is not None:
        return _value(steps, name, stored, codec)
    began = now()

    def in_thread() -> tuple[bool, Any]:
        """Store the result here, because the function goes on if its coroutine is cancelled."""
        with steps.inside(name):
            value = function(*args, **kwargs)
        is_result = isinstance(value, Job | Jobs) or not inspect.isawaitable(value)  # awaiting a job waits for its end
        return (True, _finish(steps, name, value, codec, began)) if is_result else (False, cast("Any", value))

    with steps.begun(), steps.order.away():
        value = None
        if not inspect.iscoroutinefunction(function):
            async with steps.running.threads:
                submit = _threads(os.getpid()).submit
                is_stored, value = await steps.running.result_of(submit(copy_context().run, in_thread))
            if is_stored:
                return value
        with steps.inside(name):
            value = await (function(*args, **kwargs) if value is None else value)
        return await to_store_thread(_finish, steps, name, value, codec, began)
