"""Marks dead jobs as done: their work was finished in another way, so they count as succeeded."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.actions.dead_jobs import Selection
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.search import Filter
from leveret._base.errors import NotFound
from leveret._base.job_ids import shown_id, split_id, uuid_as_text, with_slash
from leveret._jobs.step_values import codec_of, returned_by
from leveret._jobs.steps_format import Step, read_step
from leveret._tasks.spec import spec_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from leveret._core import Client


def mark_done(client: Client, id_: object, result: object, tasks: Mapping[str, Any]) -> None:
    """Do what `App.mark_done` describes, with the app's tasks."""
    split_id(id_)
    job = with_slash(uuid_as_text(id_))
    cannot = f"cannot mark the job {shown_id(job)} as done"
    found = Selection(client, Filter(ids=[job], known=tasks))
    for task in found.tasks:
        try:
            written, _ = codec_of(_returns(tasks, task)).write(result)
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{cannot}: {_misfit(task, error)}") from None
        if not found.mark_done(read_step(written)):
            raise ValueError(f"{cannot}: it is malformed, or was changed just now; see leveret jobs show {job}")
        return
    try:
        state = find_job(client, job).job.state
    except NotFound:
        state = "dead"
    if state == "dead":  # after a drop, only its result says so
        raise NotFound(f"{cannot}: it is not among the dead jobs at {client.where()}; see leveret dead list")
    raise ValueError(f"{cannot}: it is not dead, but {state}; see leveret jobs show {shown_id(job)}")


def result_from_json(text: str, of: Iterable[str], tasks: Mapping[str, Any]) -> Step:
    """Return a result that a person has typed, for jobs of the tasks in `of`. It is checked only for the app's `tasks`.

    Raises:
        ValueError: If it is not JSON, or does not fit the return type of a task.
    """
    try:
        codec_of(Any).write(msgspec.json.decode(text))  # refuses what is too large or too deep
        result = Step(result=msgspec.Raw(msgspec.json.format(text.encode(), indent=-1)))
    except (msgspec.DecodeError, TypeError, ValueError, RecursionError) as error:
        raise ValueError(f'cannot read the result as JSON: {error}; write a text with its quotes: "paid"') from None
    for task in sorted(of):
        try:
            codec_of(_returns(tasks, task)).read(result)
        except TypeError as error:
            raise ValueError(f"cannot mark jobs as done: {_misfit(task, error)}") from None
    return result


def _returns(tasks: Mapping[str, Any], task: str) -> Any:
    spec = spec_of(tasks[task]) if task in tasks else None
    return returned_by(spec.function) if spec is not None and spec.typed else Any


def _misfit(task: str, error: Exception) -> str:
    return f'the result does not fit the task "{task}": {str(error).rpartition("; ")[0] or error}; give one that fits'
