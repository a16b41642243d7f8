"""Sleeps, values that a job is told, and the deadlines of waits. `CurrentJob` describes them for users."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._base.durations import duration, milliseconds, moment
from leveret._base.errors import ResultMismatch, TimedOut, Unsupported
from leveret._jobs.step_values import codec_of
from leveret._jobs.steps_format import REFUSED, STEP, UNTIL, WAIT, WAKE_UP, WOKEN, Step, entries, first_told, read_step
from leveret._jobs.wanted import schema_of
from leveret._workflows.replay.calls import inside_step
from leveret._workflows.replay.deadlines import earliest, past_deadline
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from datetime import timedelta

    from leveret._jobs.steps_format import Kind
    from leveret._workflows.steps import Steps

__all__ = ["Timeout", "check_may_wait", "deadline", "due_time", "receive", "sleep", "timeout_of"]

type Timeout = float | timedelta | None
_CENTURY = 100 * 365 * 86_400_000
"""The milliseconds of a wait without a timeout. No duration is longer."""
_TIMED_OUT = b'{"timed_out":true}'


def check_may_wait(steps: Steps, doing: str) -> None:
    """Raise if the job cannot wait here, whether or not it would have to."""
    if steps.run.is_ordered:
        why = 'its queue is ordered, so jobs of other keys would wait behind this one; declare it ordered="strict"'
        raise final(Unsupported(f'cannot {doing} in "{steps.run.job.task}": {why}'))
    if (step := inside_step.get()) is not None:
        why = "its function would run again after the wait; move the wait out of the step"
        raise final(RuntimeError(f'cannot {doing} inside the step "{step}": {why}'))


def due_time(until: int) -> int:
    """Return when a wait ends: at its own time, or at the deadline of its `job.timeout` if that is earlier."""
    block = earliest()
    return until if block is None else min(until, block.until)


def _ended_by(until: int) -> str:
    """Return the name of the caller's `job.timeout` if that ends no later than a time. Otherwise an empty text."""
    block = earliest()
    return block.name if block and block.until <= until else ""


def deadline(steps: Steps, kind: Kind, name: str, number: int, timeout: int, *, wants: Any = None) -> int:  # noqa: PLR0913 - the last is named
    """Return when a wait times out. It is stored when the job first has to wait."""
    key = f"{UNTIL}{number} {name}"
    stored = steps.journal.find(key)
    if stored is None:
        steps.journal.reserve(UNTIL, kind, name)
        # Nothing else is stored of a wait for children.
        blocks = steps.loop.blocks(f"{name}{WAIT}{number}") if kind == "start" else []
        stored = steps.journal.put(key, Step(until=due_time(now() + timeout), wants=wants, blocks=blocks))
    return stored.until


def sleep(steps: Steps, name: str, time: float | timedelta | datetime) -> None:
    """Do what `CurrentJob.sleep` describes."""
    check_may_wait(steps, "sleep")
    stored = steps.replay.begin("sleep", name)
    if stored is None:  # only now, because a later run may compute a negative time
        try:
            until = moment(time, "time") if isinstance(time, datetime) else now() + milliseconds(time, "time")
        except (TypeError, ValueError) as error:
            raise steps.run.refusal("sleep", name, str(error), type(error)) from None
        stored = Step(until=due_time(until) or 1, deadline=_ended_by(until - 1))  # 0 would be left out
        stored = steps.put_step("sleep", name, msgspec.json.encode(stored)) or stored
    with steps.catch.waiting(name):
        is_over = stored.until <= (started := now())
        if (is_over and not stored.deadline) or steps.journal.read(woken := WOKEN + name) is not None:
            return
        if started < (due := due_time(stored.until)):
            raise steps.run.waiting(f'for the end of the sleep "{name}"', due, keys=(woken, woken + "\x01"))
        raise past_deadline(steps.run, "sleep", name, stored.deadline or _ended_by(stored.until))


def timeout_of(steps: Steps, kind: Kind, name: str, number: int, timeout: Timeout) -> int:
    """Return a timeout in milliseconds. 0 if the deadline is stored: a later run may compute a negative one."""
    try:
        return _CENTURY if timeout is None else milliseconds(timeout, "timeout")
    except (TypeError, ValueError) as error:
        start = steps.journal.find(f"{STEP}{name}") if kind == "start" and number == 1 else None
        if (start is not None and start.until) or steps.journal.find(f"{UNTIL}{number} {name}"):
            return 0
        raise steps.run.refusal(kind, name, str(error), type(error)) from None


def receive(steps: Steps, name: str, annotation: Any, timeout: Timeout, default: tuple[Any, ...]) -> Any:
    """Do what `CurrentJob.receive` describes. `default` is empty, or has the one value."""
    check_may_wait(steps, "receive")
    stored = steps.replay.begin("receive", name)
    codec = codec_of(annotation)
    if stored is None:
        members = _told(steps, name, annotation, timeout_of(steps, "receive", name, 1, timeout))
        stored = steps.put_step("receive", name, members) or read_step(members)
    if not stored.timed_out:
        return steps.journal.value("receive", name, stored, codec)
    if stored.deadline:
        raise past_deadline(steps.run, "receive", name, stored.deadline)
    if default:
        return default[0]
    why = "no value arrived in time; pass default=… to go on without it, or give new jobs a longer timeout"
    raise steps.run.refusal("receive", name, why, TimedOut)


def _told(steps: Steps, name: str, annotation: Any, timeout: int) -> bytes:
    """Return what the job was told, or that the time is over, as a JSON object. Otherwise raise `Waiting`."""
    gate = _core.told_gate(steps.run.id)
    first, behind = first_told(name, steps.run.first_since), f"{name}\x0b"
    stored = steps.journal.find(f"{UNTIL}1 {name}")
    latest = stored or earliest()  # `tell` decides by the stored time
    wrong, refused = None, 0
    for key, value, _, told_at in entries(steps.run.client, gate, first, limit=1):
        if key >= name + WAKE_UP:
            behind = min(key, behind)
            break
        is_late = wrong is None and latest is not None and told_at > latest.until  # a correction is never too late
        if is_late or value == _TIMED_OUT:
            return _timed_out(latest.until if latest else 0)
        try:
            codec_of(annotation).read(read_step(value))
        except TypeError as error:
            wrong, refused = str(error), refused + 1
        else:
            return value
    if wrong is not None:
        refusal = msgspec.json.encode(Step(wants=schema_of(annotation), refused=refused))
        steps.journal.write(REFUSED + name, refusal, failed=True)  # so that a later run can replace it
        why = f"what it was told has another type: {wrong}; a replay takes the first told value that fits"
        raise steps.run.refusal("receive", name, why, ResultMismatch)
    until = due_time(deadline(steps, "receive", name, 1, timeout, wants=schema_of(annotation)))
    if now() < until:
        why = f'to be told "{name}", for at most {duration((until - now()) / 1000)}'
        raise steps.run.waiting(why, until, gate, keys=(first, behind))
    # A value may have come just now, or be in an open transaction. Its sender was told that it counts.
    if steps.run.client.keep_entry(gate, steps.run.id, first, _TIMED_OUT) is not None:
        return _told(steps, name, annotation, timeout)
    return _timed_out(until)


def _timed_out(until: int) -> bytes:
    return msgspec.json.encode(Step(timed_out=True, deadline=_ended_by(until)))
