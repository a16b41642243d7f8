"""What `App.workflow` returns."""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple, cast

from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.steps import KeptStep, children_of, steps_of
from leveret._base.job_ids import shown_id, split_id
from leveret._jobs.states import JobState  # noqa: TC001 - pydantic reads the annotations

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

_PAGE = 1000


class ChildInfo(NamedTuple):
    """A child, as `StepInfo.children` lists it."""

    id: str
    """The id of the job."""
    task: str
    """The name of its task."""
    state: JobState
    """As `Job.state` returns it."""
    ended: datetime | None
    """When it finished, in UTC."""


class StepInfo(NamedTuple):
    """A step, as `WorkflowInfo.steps` lists it."""

    name: str
    """The name that the handler has given it."""
    kind: str
    """`step`, `receive`, `sleep`, or `start` for children, also those of `call`."""
    began: datetime | None
    """In UTC. None for a function's step that an earlier release has stored."""
    ended: datetime | None
    """In UTC. None while a sleep or children go on."""
    children: tuple[ChildInfo, ...]
    """In the order sent."""


class WorkflowInfo(NamedTuple):
    """A job with its steps and children, as `App.workflow` returns it."""

    state: JobState
    """As `Job.state` returns it."""
    parent: str | None
    """The id of the job whose child it is."""
    waits_for: str | None
    """If it is parked: `answer:NAME`, `children`, `sleep:NAME` or `limit:NAME`."""
    parked_since: datetime | None
    """When that wait began, in UTC."""
    steps: tuple[StepInfo, ...]
    """In the order in which they were stored. A function's step and a `receive` are stored at their end."""


def workflow_info(client: Client, id_: object) -> WorkflowInfo:
    """Do what `App.workflow` describes."""
    message, line = split_id(id_)
    details = find_job(client, f"{message}/{line}")
    kept = [] if details.gate is None else steps_of(client, details.gate, sys.maxsize).steps
    kept = [step for step in kept if not (step.timed_out and step.kind == "step")]  # it would look like a success
    steps, job = tuple(_step(client, step) for step in kept), details.as_json()
    return WorkflowInfo(job["state"], details.parent, job.get("waits_for"), _time(job.get("parked_since")), steps)


def _step(client: Client, step: KeptStep) -> StepInfo:
    children = tuple(_children(client, step.group.id)) if step.group else ()
    ends = [child.ended for child in children if child.ended]
    ended = max(ends, default=_time(step.ended)) if len(ends) == len(children) else None
    return StepInfo(step.name, step.kind, _time(step.began), ended, children)


def _children(client: Client, group: str) -> Iterator[ChildInfo]:
    after: str | None = ""
    while after is not None:
        children, after = children_of(client, group, _PAGE, after)
        for child in children:
            yield ChildInfo(shown_id(child.id), child.task, cast("JobState", child.state), _time(child.ended))


def _time(milliseconds: int | None) -> datetime | None:
    return None if milliseconds is None else datetime.fromtimestamp(milliseconds / 1000, UTC)
