"""Failures for Sentry: if a worker process has loaded Sentry's SDK, it gets the last failure of each job."""

from __future__ import annotations

from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import sentry_sdk

from leveret import _core
from leveret._base.errors import JobCancelled, JobExpired, Reject, RetryAfter
from leveret._tasks.middleware import Middleware
from leveret._workflows.waiting import is_final, leaves

if TYPE_CHECKING:
    from collections.abc import Generator

    from leveret._options.settings import Policy
    from leveret._tasks.current_job import CurrentJob

_FLUSH = 4.0
"""Seconds. A worker that stops waits 5 s for its processes."""


def flush_events() -> None:
    """Send the events that the SDK has buffered."""
    sentry_sdk.flush(_FLUSH)


def capture_refused(task: str, job: str, error: BaseException) -> None:
    """Capture the error of a job that is dead although no exception has passed through middleware."""
    with sentry_sdk.isolation_scope() as scope:
        _name(scope, task, job)
        scope.set_context("leveret", {"task": task, "id": job})
        scope.fingerprint = [type(error).__name__, task]  # there is no stack trace to group by
        _capture(scope, error)


def _name(scope: sentry_sdk.Scope, task: str, job: str) -> None:
    """Make a new scope that of a job."""
    scope.clear_breadcrumbs()
    scope.set_transaction_name(task, source="task")
    scope.set_tag("leveret.task", task)
    scope.set_tag("leveret.job", job)


def _capture(scope: sentry_sdk.Scope, error: BaseException) -> None:
    scope.add_event_processor(_unhandled)
    sentry_sdk.capture_exception(error)


def _unhandled(event: Any, _hint: object) -> Any:
    """Mark the exceptions of an event as not handled by the application. Sentry's alerts often ask for that."""
    for each in event.get("exception", {}).get("values", ()):
        mechanism = each.setdefault("mechanism", {})
        mechanism["handled"] = False
        if mechanism.get("type", "generic") == "generic":
            mechanism["type"] = "leveret"
    return event


class Failures(Middleware):
    """Captures the exception that ends a job. What a handler sets in Sentry's scope does not reach the next job."""

    def __init__(self, policy: Policy) -> None:
        """Create it for a policy, which decides which exceptions are retried."""
        self._policy = policy

    @contextmanager
    def running(self, job: CurrentJob) -> Generator[None]:
        """Run an attempt in a scope of its own."""
        if not sentry_sdk.get_client().is_active():
            yield
            return
        with sentry_sdk.isolation_scope() as scope:
            _name(scope, job.task, job.id)
            try:
                yield
            except BaseException as error:
                if self._ends(job, error):
                    scope.set_context("leveret", _about(job))
                    _capture(scope, error)
                raise

    def _ends(self, job: CurrentJob, error: BaseException) -> bool:
        """Tell whether the job is dead after this exception."""
        is_caught = all(isinstance(each, JobCancelled | JobExpired) and each.id == job.id for each in leaves(error))
        if job.cancelled or is_caught or _core.is_cut_off():
            return False
        if isinstance(error, Reject):
            return True
        if isinstance(error, RetryAfter):
            return error.charged and error.limited and job.last_attempt and not job.stopping
        return job.last_attempt or self._policy.rejects(error) or is_final(error)


def _about(job: CurrentJob) -> dict[str, Any]:
    """Return the job's details for an event. Arguments may be personal data, so the user must have allowed them."""
    about = {"task": job.task, "id": job.id, "queue": job.queue, "failed_attempts": job.retry_count + 1}
    if sentry_sdk.get_client().options.get("send_default_pii"):
        about |= {"args": job.args, "kwargs": job.kwargs}
    return about
