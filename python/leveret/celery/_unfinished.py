"""The state of a job that has not finished. Pages poll for it, so it asks the broker as little as it can."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret._admin.jobs.stored import job_of
from leveret._base.job_ids import shown_id, split_id
from leveret._jobs.job import place_of
from leveret._jobs.states import FINISHED
from leveret._tasks.publishing import connection_of
from leveret.celery import _progress, states
from leveret.celery._failures import End, end_of, end_of_attempt, revoked
from leveret.celery._state import successor_id

if TYPE_CHECKING:
    import leveret
    from leveret._core import Client, JobView

_PENDING = End(states.PENDING)


def _view(client: Client, job: str) -> JobView:
    """Look a job up without the reports of workers. A job that waits in a worker is then `running`, and not started."""
    return client.look_up("{}/{}".format(*split_id(job)), quick=True, lines=True, starts=False)


def unfinished_state(app: Any, job: leveret.Job[Any], *, exact: bool, was_sent: bool) -> End | None:
    """Return a job's state, or None if it has finished.

    Unless it must be `exact`, it is PENDING or REVOKED. `was_sent`: by this program, so not by a chain.
    """
    client, (outcomes, message, line) = connection_of(app.leveret).client(), place_of(job)
    can = client.abilities()
    if (not can.keeps_results or outcomes.known(message, [line])) and outcomes.look(message, line):
        return None
    view = _view(client, job.id)
    if view.state in FINISHED:
        return None
    if not was_sent and app.broker.was_revoked_unsent(job_of(view.line, view.id, view.queue, view.state)):
        return end_of(revoked(), None)
    if not exact or view.state == "unknown":
        return _PENDING
    if not app.broker.keeps_records():
        return _progress.read(app, job.id, None) or _PENDING
    return _recorded_state(app, client, view) if view.traced else _PENDING


def _recorded_state(app: Any, client: Client, own: JobView) -> End:
    """Return what a job's record and its progress say, or those of the job that has replaced it."""
    view = own
    while view.state == "parked" and (new := _view(client, successor_id(shown_id(view.id)))).traced:
        view = new
    if view.state in FINISHED:  # the replaced job has yet to take over the result
        return _PENDING
    job = job_of(view.line, view.id, view.queue, view.state)
    waits = view.state in {"queued", "scheduled"} and client.abilities().shows_waiting_jobs
    if not waits and (told := _progress.read(app, view.id, job.retry_count or 0)) is not None:
        return told
    if view.state == "running" and view.started:  # only `track_started` records that time
        return End(states.STARTED)
    if job.attempts or (job.retry_count and view is not own):
        return end_of_attempt(job.attempts[-1].error if job.attempts else "Retry with other options")
    return _PENDING
