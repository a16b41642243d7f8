"""`Task.replace`, and a retry with other options: the job starts a child, waits, and ends as the child has ended."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

import leveret
from leveret._jobs.steps_format import STEP
from leveret.celery import _flows, _sending
from leveret.celery._failures import end_of, marker
from leveret.celery._state import successor_id
from leveret.celery._trees import lasts, named, pass_on, tasks, tree
from leveret.celery.exceptions import ImproperlyConfigured

_NAME = "leveret.celery.replace"
started: ContextVar[list[leveret.Children[Any]]] = ContextVar("leveret.celery.started")
"""Gets the replacement that this attempt starts."""


def _start(call: leveret.Args[Any]) -> None:
    started.get().append(leveret.current_job().start(_NAME, [call]))


def replace(app: Any, request: Any, signature: Any) -> None:
    """Start a signature in the place of the running job."""
    job, node = leveret.current_job(), tree(signature)
    if "chain" in node and not any(tasks(node)):
        raise ImproperlyConfigured("Cannot replace with an empty chain; return from the task instead")
    app.broker.check_steps()
    if not request.ignore_result or job.headers.get(_sending.HEADER, {}).get("passes"):
        pass_on(node)
    node = named(node)
    for task in lasts(node):
        task["options"] = {"group_id": request.group, "group_index": request.group_index, **task["options"]}
    if _flows.is_plain(node):
        replace_by_job(app, *_flows.prepare(app, node | {"id": request.id}, (), {}))
    else:
        _flows.Launch(app, node, _start).run(())


def replace_by_job(app: Any, prepared: _sending.Prepared) -> None:
    """Start a job that was prepared with the id of the running one. Its request has that id too."""
    job, own = leveret.current_job(), prepared["options"]["headers"][_sending.HEADER]
    own["id"] = prepared["id"]
    if job.headers.get(_sending.HEADER, {}).get("passes"):
        own["passes"] = True
    _start(_sending.call_of(app, prepared | {"id": successor_id(job.id)}))
    _sending.announce(prepared)


def earlier(job: Any) -> leveret.Children[Any] | None:
    """Return the replacement that an earlier run has started. Only a job with steps asks the store."""
    is_replaced = job._probe.has_steps() and job._steps.journal.find(STEP + _NAME) is not None  # noqa: SLF001 - nothing public only asks
    return job.start(_NAME, ()) if is_replaced else None


def result_of(replacement: leveret.Children[Any]) -> Any:
    """Wait for a replacement, without a thread. Return its result, or the marker of another end."""
    [end] = replacement.ends(None)
    return end.result if end.failure is None else marker(end_of(None, end.failure))
