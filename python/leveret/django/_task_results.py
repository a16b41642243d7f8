"""How a job looks to `django.tasks`: its id, its task's options, and its `TaskResult`."""

from __future__ import annotations

import dataclasses
import hashlib
import json
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.utils import timezone

from leveret._admin.job_info import JobInfo
from leveret._admin.jobs.stored import sent
from leveret._base.errors import JobDead
from leveret._base.job_ids import in_url
from leveret._jobs.states import FINISHED
from leveret.django._framework import TaskError, TaskResult, TaskResultStatus, normalize_json

if TYPE_CHECKING:
    from leveret.django._framework import Task

_HEADER = "django.tasks"
_OPTIONS = ("backend", "priority", "queue_name")
_STATUSES: dict[str, TaskResultStatus] = {
    **dict.fromkeys(FINISHED, TaskResultStatus.FAILED),
    "running": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
}
_NEVER_FINISHED = {
    "dead": TaskError(exception_class_path="leveret.JobDead", traceback="the job is dead; see: leveret dead list"),
    "expired": TaskError(exception_class_path="leveret.JobExpired", traceback="the job expired before it started"),
    "cancelled": TaskError(exception_class_path="leveret.JobCancelled", traceback="the job was cancelled"),
}


def plain(value: Any) -> Any:
    """Return a value as it comes back from JSON. Raises TypeError or ValueError if Django would not store it."""
    return json.loads(json.dumps(normalize_json(value)))


def mark_of(name: str) -> str:
    """Return what stands for a task's name at the end of a result's id, which has at most 63 characters.

    Each result needs its task, and the broker may not know it: of a cancelled job, or of one that waits on RabbitMQ.
    """
    return hashlib.blake2b(name.encode(), digest_size=8).hexdigest()


def header_of(task: Task[..., Any]) -> dict[str, Any]:
    """Return the headers that carry what `task.using` can change."""
    options = {name: getattr(task, name) for name in _OPTIONS}
    return {_HEADER: plain({**options, "run_after": task.run_after and task.run_after.isoformat()})}


def _as_enqueued(task: Task[..., Any], headers: dict[str, Any]) -> Task[..., Any]:
    """Return a task with the options of a job. `using` would refuse a queue that has left the settings since."""
    options = headers.get(_HEADER)
    if not options:  # it was sent by a schedule or a command
        return task
    fields = {each.name: getattr(task, each.name) for each in dataclasses.fields(task)}
    fields |= {name: options[name] for name in _OPTIONS}
    fields["run_after"] = options["run_after"] and datetime.fromisoformat(options["run_after"])
    made = object.__new__(type(task))
    for name, value in fields.items():
        object.__setattr__(made, name, value)
    return made


def waiting_job(job_id: str) -> JobInfo:
    """Return a job of which only the id is known."""
    milliseconds = sent(job_id)
    time = None if milliseconds is None else datetime.fromtimestamp(milliseconds / 1000, UTC)
    return JobInfo(job_id, None, None, "pending", (), {}, {}, 0, time, None, None, None, ())


def result_of(task: Task[..., Any], job: JobInfo, value: Any = None) -> TaskResult[..., Any]:
    """Return what Django tells of a job. `value` is what the task has returned."""
    task = _as_enqueued(task, job.headers)
    errors = [_error(each.error) for each in job.attempts]
    workers = [each.worker or "" for each in job.attempts]
    if job.state in {"running", "succeeded"}:
        workers.append(job.worker or "")
    elif job.state in _NEVER_FINISHED and not (job.state == "dead" and errors):
        errors.append(_NEVER_FINISHED[job.state])
    # Django counts attempts by their workers, and a job keeps only its last attempts.
    forgotten = job.retry_count + (job.state in {"running", "succeeded", "dead"} and bool(workers)) - len(workers)
    attempted = job.started or (job.attempts[-1].time if job.attempts else None)
    result: TaskResult[..., Any] = TaskResult(
        task=task,
        id=f"{in_url(job.id)}.{mark_of(task.module_path)}",
        status=_STATUSES.get(job.state, TaskResultStatus.READY),
        enqueued_at=_local(job.sent),
        started_at=_local(attempted),
        last_attempted_at=_local(attempted),
        finished_at=_local(job.finished),
        args=list(job.args),
        kwargs=job.kwargs,
        backend=task.backend,
        errors=errors,
        worker_ids=[""] * forgotten + workers,
    )
    object.__setattr__(result, "_return_value", value)
    return result


def _local(time: datetime | None) -> datetime | None:
    """Return a time that can be compared with `timezone.now()`."""
    return time if time is None or settings.USE_TZ else timezone.make_naive(time, timezone.get_default_timezone())


def _error(text: str) -> TaskError:
    """Return the error of a failed attempt. As in Python's own tracebacks, the exception follows its frames."""
    failure = JobDead("", "", "", "", text, 0)
    if failure.type is None:  # a crash or a limit
        return TaskError(exception_class_path="leveret.JobDead", traceback=text)
    last = [f"{failure.type}: {failure.message}".removesuffix(": "), *failure.notes]
    frames, title, causes = (failure.traceback or "").partition("\n\nCaused by ")
    return TaskError(
        exception_class_path=failure.type if "." in failure.type else f"builtins.{failure.type}",
        traceback="\n".join([frames, *last]) + f"{title}{causes}\n",
    )
