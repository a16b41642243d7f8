"""What Sentry's CeleryIntegration would do, if the program has loaded its SDK: spans, and traces that jobs go on with.

`leveret._handlers.sentry` gives each attempt a scope, and captures its failure.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from functools import cache, partial
from importlib import import_module
from typing import Any, cast

from leveret.celery._failures import NOTE

_NOTHING = nullcontext()


def _sdk() -> Any:
    """Return the SDK, or None if it is not in use."""
    sdk: Any = sys.modules.get("sentry_sdk")
    return sdk if sdk is not None and hasattr(sdk, "isolation_scope") and sdk.get_client().is_active() else None


def _option(sdk: Any, name: str, *, default: bool) -> bool:
    return bool(getattr(sdk.get_client().integrations.get("celery"), name, default))


def monitors_beat() -> bool:
    """Tell whether the program wants Sentry to watch the schedules of Celery's beat."""
    return (sdk := _sdk()) is not None and _option(sdk, "monitor_beat_tasks", default=False)


def trace_headers(given: dict[str, Any]) -> dict[str, Any]:
    """Return a job's headers with those that make it a part of the current trace."""
    if (sdk := _sdk()) is None:
        return given
    if not given.get("sentry-propagate-traces", _option(sdk, "propagate_traces", default=True)):
        return given
    found = {"sentry-trace": sdk.get_traceparent(), "baggage": sdk.get_baggage()}
    return {name: value for name, value in found.items() if value} | given


def continue_trace(headers: dict[str, Any]) -> None:
    """Make the jobs that this attempt sends a part of its sender's trace."""
    if (sdk := _sdk()) is not None:
        sdk.continue_trace(headers)


def publishing(task: str) -> AbstractContextManager[Any]:
    """Return the span of a send, if it is part of one."""
    if (sdk := _sdk()) is None or sdk.get_current_span() is None:
        return _NOTHING
    is_version_2 = hasattr(sdk, "start_transaction")
    about = {"op": "queue.publish"} if is_version_2 else {"attributes": {"sentry.op": "queue.publish"}}
    span: AbstractContextManager[Any] = sdk.start_span(name=task, **about)
    return span


@cache
def _ignore_log() -> None:
    """Keep the log line of a failure from becoming a second event."""
    module = import_module("sentry_sdk.integrations.logging")
    (getattr(module, "ignore_logger_for_events", None) or module.ignore_logger)("celery.app.trace")


def processing(request: Any) -> AbstractContextManager[Any]:
    """Return the span of an attempt."""
    if (sdk := _sdk()) is None:
        return _NOTHING
    _ignore_log()
    sdk.get_isolation_scope().set_tag("celery_task_id", request.id)
    if hasattr(sdk, "start_transaction"):  # version 2
        found = sdk.continue_trace(request.headers, op="queue.task.celery", name=request.task, source="task")
        span = sdk.start_transaction(found)
    else:
        sdk.continue_trace(request.headers)
        attributes = {"sentry.op": "queue.process", "sentry.segment.name.source": "task"}
        span = sdk.start_span(name=request.task, parent_span=None, attributes=attributes)
    return cast("AbstractContextManager[Any]", span)


def _event(error: BaseException, event: Any, hint: Any, *, is_expected: bool) -> Any:
    if is_expected and hint.get("exc_info", (None, None))[1] is error:
        return None
    for each in event.get("exception", {}).get("values", ()):
        each["value"] = str(each.get("value") or "").partition(f"\n{NOTE}")[0]  # Sentry adds the notes
    return event


def failing(error: BaseException, *, is_expected: bool) -> None:
    """Prepare the event of the exception that ends this job. An expected one has none."""
    if (sdk := _sdk()) is not None:
        sdk.get_isolation_scope().add_event_processor(partial(_event, error, is_expected=is_expected))
