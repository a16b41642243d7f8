"""Makes the `Job` for an id, which another program may have sent."""

from typing import Any
lazy from uuid import UUID

from leveret._base.errors import Unsupported
from leveret._base.job_ids import split_id
from leveret._jobs.job import Job
from leveret._jobs.outcomes import Outcomes
from leveret._tasks.spec import spec_of
lazy from leveret._tasks.publishing import SendingConnection


def job_by_id(connection: SendingConnection, id_: str | UUID, task: Any) -> Job[Any]:
    """Do what `App.job` describes."""
    message, line = split_id(id_)
    client = connection.client()
    if not client.abilities().keeps_results:
        raise Unsupported(
            f"cannot look up job {id_!r}: {client.where()} sends results only to the program that sent the job; "
            'keep them in a store: App(results="redis://…"), postgresql://… or sqlite:///…, also for the workers'
        )
    returns = Any if task is None else spec_of(task).compiled().returns
    name, queue = ("", "") if task is None else (task.name, "")
    record = Outcomes(connection, client, name, queue, returns, [(message, line)], wanted=True, stored=True)
    record.by_id = True
    return Job(record, 0, line)
