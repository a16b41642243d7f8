"""Calls the functions of steps, and stores their results. `CurrentJob` describes it for users."""

from __future__ import annotations

import inspect
import logging
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._base.clock import now
from leveret._base.step_threads import store_outcome, to_store_thread
from leveret._jobs.job import Job, Jobs
from leveret._jobs.outcomes import Outcomes
from leveret._jobs.step_values import codec_of, returned_by
from leveret._jobs.steps_format import Step, read_step
from leveret._workflows.async_deadlines import await_in_time
from leveret._workflows.children import MONTH
from leveret._workflows.children.groups import Group
from leveret._workflows.replay.deadlines import check_deadline, earliest

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._jobs.step_values import Codec
    from leveret._workflows.steps import Steps

__all__ = ["step", "step_async"]

_log = logging.getLogger("leveret.worker")


class _Sent(msgspec.Struct, omit_defaults=True):
    """What `send` and `send_many` return, as the result of a step."""

    task: str
    queue: str
    messages: list[tuple[str, int]]
    wanted: bool
    line: int = 0
    """Set for a single job."""
    places: bytes | None = None


def _write_sent(sent: Any) -> bytes:
    """Return a `Job` or `Jobs` as the members of a step."""
    of: Outcomes = sent._outcomes  # noqa: SLF001 - of this package
    stored = _Sent(of.task, of.queue, of.messages, of.wanted)
    if isinstance(sent, Jobs):
        places = sent._places  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - as above
        stored.places = None if places is None else places.tobytes()
    else:
        _, message, stored.line = sent._place  # noqa: SLF001 - as above
        stored.messages = [of.messages[message]]
    return msgspec.json.encode({"sent": True, "result": stored})


def _read_sent(steps: Steps, result: msgspec.Raw) -> Job[Any] | Jobs[Any]:
    sent, connection = msgspec.json.decode(result, type=_Sent), steps.run.connection
    client, task = connection.client(), steps.run.spec.app.tasks.get(sent.task)
    returns = Any if task is None else task._spec.compiled().returns  # noqa: SLF001 - `spec_of` would close a circle of imports
    of = Outcomes(connection, client, sent.task, sent.queue, returns, sent.messages, wanted=sent.wanted, stored=True)
    return Job(of, 0, sent.line) if sent.line else Jobs(of, sent.places)


def _codec(steps: Steps, name: str, function: Any) -> Codec:
    if not callable(function):
        why = f'it needs a function, not {type(function).__name__}; write job.step("{name}", function, argument)'
        raise steps.run.refusal("step", name, why, TypeError)
    return codec_of(returned_by(function) if steps.run.spec.typed else Any)


def _value(steps: Steps, name: str, stored: Step, codec: Codec) -> Any:
    if stored.children:  # earlier code has given the work to a child, and has stored the deadline of its wait
        return Group(steps, name, stored, is_new=False).as_step(codec, MONTH)
    return _read_sent(steps, stored.result) if stored.sent else steps.journal.value("step", name, stored, codec)


def _finish(steps: Steps, name: str, value: Any, codec: Codec, began: int) -> Any:
    took = b'{"ms":%d,' % max(0, now() - began)  # for the timeline: see leveret._admin.jobs.steps
    if steps.run.is_cut_off:  # the function may have caught the interruption, and done only half of its work
        raise steps.run.waiting("for another worker, because this one stops", now())
    if isinstance(value, Job | Jobs):
        data = _write_sent(value)
        return _value(steps, name, steps.put_step("step", name, took + data[1:]) or read_step(data), codec)
    try:
        data, back = steps.journal.classes.write(name, value, codec)
    except (TypeError, ValueError) as error:
        kind = TypeError if isinstance(error, TypeError) else ValueError
        refusal = steps.run.refusal("step", name, f"its result cannot be kept: {error}", kind)
        # An `except Exception` would take it for a failure of the function.
        _log.warning("%s; the function has run", refusal, extra={"event": "step_not_kept"})
        raise refusal from None
    earlier = steps.put_step("step", name, took + data[1:])
    return back if earlier is None else _value(steps, name, earlier, codec)


def step(steps: Steps, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Do what `CurrentJob.step` describes."""
    stored = steps.replay.begin("step", name, for_result=True)
    codec = _codec(steps, name, function)
    if stored is not None:
        return _value(steps, name, stored, codec)
    steps.journal.classes.before_step(name, function, args, kwargs)
    began = now()
    with steps.loop.running.one():
        with steps.inside(name):
            value = function(*args, **kwargs)
        if inspect.iscoroutine(value):
            value.close()
            raise steps.run.refusal("step", name, "its function is async; write: await job.step_async(…)", TypeError)
        return _finish(steps, name, value, codec, began)


async def step_async(
    steps: Steps, name: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Any:
    """Do what `CurrentJob.step_async` describes."""
    begin = partial(steps.replay.begin, "step", name, for_result=True)
    stored = await to_store_thread(begin) if steps.replay.caught else begin()
    codec = _codec(steps, name, function)
    if stored is not None and stored.children:
        return await to_store_thread(_value, steps, name, stored, codec)
    if stored is not None:
        return _value(steps, name, stored, codec)
    steps.journal.classes.before_step(name, function, args, kwargs)
    began = now()

    def in_thread() -> tuple[bool, Any]:
        """Store the result here, because the function goes on if its coroutine is cancelled."""
        steps.journal.other_runs.check()
        with steps.inside(name):
            check_deadline(steps.run, "step", name)  # it may have waited for a thread
            value = function(*args, **kwargs)
        is_result = isinstance(value, Job | Jobs) or not inspect.isawaitable(value)  # awaiting a job waits for its end
        with steps.loop.postponing_timeouts():
            return (True, _finish(steps, name, value, codec, began)) if is_result else (False, cast("Any", value))

    with steps.loop.running.one(), steps.loop.order.away():
        value = None
        if not inspect.iscoroutinefunction(function):
            is_stored, value = await steps.loop.running.in_thread(in_thread)
            if is_stored:
                return value
        with steps.inside(name):
            work, deadline = function(*args, **kwargs) if value is None else value, earliest()
            value = await (work if deadline is None else await_in_time(steps.run, deadline, name, work))
        with steps.loop.postponing_timeouts():
            finish = partial(_finish, steps, name, value, codec, began)
            return await store_outcome(finish, steps.run.abandoned, must_run=True)
