"""`Middleware.sending` for the jobs of schedules. It runs in the worker that keeps them, before each job is sent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.tick_ids import TICK
from leveret._tasks.registry import AnyApp, sender_of
from leveret._tasks.spec import spec_of
from leveret._types.arguments import JobLine, arguments, parameters_of

if TYPE_CHECKING:
    from leveret._tasks.schedule import Definition


def line_of(app: AnyApp, definition: Definition, tick: int) -> tuple[str, str]:
    """Return a schedule's job for a tick as an application's middleware wants it sent, and the id that it chose, or "".

    Raises:
        Exception: Whatever the middleware raises.
    """
    known = msgspec.json.decode(definition.line, type=JobLine)
    spec = spec_of(sender_of(app, definition.task))
    parameters = parameters_of(spec.function, spec.name, typed=spec.typed) if spec.name in app.tasks else ()
    args, kwargs = arguments(known, parameters)
    job = spec.outgoing(args, kwargs, known.headers or {}, definition.queue)
    if job is None:
        return definition.line, ""
    fields = msgspec.json.decode(definition.line, type=dict[str, msgspec.Raw])
    changes: dict[str, Any] = {"headers": job.headers}
    if job.id:
        changes = {"headers": {**job.headers, TICK: tick}, "id": _core.chosen_job_id(job.id)}  # an id without the time
    fields |= {name: msgspec.Raw(msgspec.json.encode(value)) for name, value in changes.items() if value}
    return msgspec.json.encode(fields).decode(), job.id or ""
