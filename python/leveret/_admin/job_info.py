"""What `App.find_job` and `App.jobs` return: a job with the arguments that were sent."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec

from leveret._admin.actions.dead_jobs import dead_with_id
from leveret._admin.jobs.job_filter import filter_of_arguments
from leveret._admin.jobs.lookup import look_up
from leveret._admin.jobs.search import all_jobs
from leveret._admin.jobs.stored import Attempt, Job, Outcome, sent
from leveret._base.job_ids import shown_id
from leveret._base.queue_names import main_queue
from leveret._jobs.states import JobState  # noqa: TC001 - pydantic reads the annotations
from leveret._options.options import checked
from leveret._tasks.spec import spec_of
from leveret._types.arguments import JobLine, Parameter, arguments, parameters_of
from leveret._types.objects import MOST_CLASSES

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from leveret._core import Client


class FailedAttempt(NamedTuple):
    """An attempt that failed, as `JobInfo.attempts` lists it."""

    time: datetime | None
    """When it failed, in UTC."""
    worker: str | None
    """The name of the worker that ran it."""
    error: str
    """The type and the message of its error, then the traceback. It is cut at 1 KiB unless the job died of it."""


class JobInfo(NamedTuple):
    """A job, as `App.find_job` and `App.jobs` return it. What the broker does not know is None or empty."""

    id: str
    """The id of the job."""
    task: str | None
    """The name of its task."""
    queue: str | None
    """The name of its queue."""
    state: JobState
    """As `Job.state` returns it, but never `unknown`."""
    args: tuple[Any, ...]
    """Its positional arguments. The record of a job over 1 MiB has only the start of long ones, and their sizes."""
    kwargs: dict[str, Any]
    """Its keyword arguments."""
    headers: dict[str, Any]
    """The headers with which it was sent."""
    retry_count: int
    """How many attempts had failed before its current or last one."""
    sent: datetime | None
    """When it was sent, in UTC."""
    started: datetime | None
    """When its current or last attempt began, in UTC. Usually known only once it has finished."""
    finished: datetime | None
    """When it finished, in UTC."""
    worker: str | None
    """The name of the worker that runs it, or on which it finished."""
    attempts: tuple[FailedAttempt, ...]
    """Its failed attempts, oldest first: the last 16 that were retried, and the one of which it died."""


def job_info(client: Client, id_: str, tasks: Mapping[str, Any]) -> JobInfo | None:
    """Return the job with the id `<message>/<line>`. The annotations of its task count if that is among `tasks`."""
    found = look_up(client, id_, effort="quick").job
    return None if found is None else _info(client, found, id_, tasks)


def job_infos(
    client: Client, tasks: Mapping[str, Any], version: int | None = None, **given: str | None
) -> Iterator[JobInfo]:
    """Return what `App.jobs` yields. `given` has its `task`, `state`, `queue` and `contains`."""
    meant = filter_of_arguments("list", tasks, given)._replace(**checked({"version": version}))
    return (_info(client, job, job.id, tasks) for job in all_jobs(client, meant))


def _whole_line(client: Client, job: Job) -> bytes:
    """Return all of a large job if the broker still has it, because a program may send its arguments again."""
    if job.state == "dead" and (dead := next(dead_with_id(client, job.id, main_queue(job.queue)), None)):
        return dead.body
    return client.look_up(job.id, lines=True, results=False).line or job.line


def _info(client: Client, found: Job | Outcome, id_: str, tasks: Mapping[str, Any]) -> JobInfo:
    state = cast("JobState", found.state)
    job = found.recorded if isinstance(found, Outcome) else found
    if job is None:
        return JobInfo(shown_id(id_), None, None, state, (), {}, {}, 0, _time(sent(id_)), None, None, None, ())
    line = JobLine()
    with suppress(msgspec.DecodeError):  # another program may have sent anything
        line = msgspec.json.decode(_whole_line(client, job) if job.is_cut else job.line, type=JobLine)
    spec = spec_of(tasks[job.task]) if isinstance(job.task, str) and job.task in tasks else None
    taken = _ANY if spec is None else _parameters(spec.function, spec.name, typed=spec.typed)
    args, kwargs = arguments(line, taken)
    attempts = tuple(map(_failed, job.attempts))
    if isinstance(found, Outcome) and found.error and found.attempt_count > (job.retry_count or 0):
        attempts += (FailedAttempt(_time(job.finished), job.worker, found.error),)
    return JobInfo(
        id=shown_id(id_),
        task=job.task,
        queue=main_queue(job.queue) or None,
        state=state,
        args=args,
        kwargs=kwargs,
        headers=line.headers or {},
        retry_count=job.retry_count or 0,
        sent=_time(job.sent),
        started=_time(job.started),
        finished=_time(job.finished),
        worker=job.worker,
        attempts=attempts,
    )


_parameters = lru_cache(MOST_CLASSES)(parameters_of)
_ANY: list[Parameter] = parameters_of(lambda *_args, **_kwargs: None, "")
"""For a task that the app does not have. Only the types that travel with the arguments count."""


def _time(milliseconds: int | None) -> datetime | None:
    with suppress(ValueError, OverflowError, OSError):  # another program may have written any number
        return None if milliseconds is None else datetime.fromtimestamp(milliseconds / 1000, UTC)
    return None


def _failed(attempt: Attempt) -> FailedAttempt:
    time = None
    with suppress(ValueError):
        time = datetime.fromisoformat(str(attempt.time))
    return FailedAttempt(time, attempt.worker, attempt.error)
