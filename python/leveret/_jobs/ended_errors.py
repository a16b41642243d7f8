"""The records that say that `Middleware.ended` fails for a job: see `ended_error` in `contracts/README.md`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from leveret._base.job_ids import made_at

if TYPE_CHECKING:
    from leveret._core import Client, JobView


class EndedError(msgspec.Struct):
    """The head of such a record."""

    time: int
    queue: str
    """That of the notice. Each application has its own."""
    notice: str
    tries: int
    is_last: bool
    ended_error: str = ""
    """Empty once the call has succeeded, or the job was erased."""


def ended_errors(client: Client, job: JobView) -> list[EndedError]:
    """Return the last failure of each application whose `ended` has not succeeded for a finished job."""
    message, _, line = job.id.rpartition("/")
    latest: dict[str, EndedError] = {}
    for _, first, _, data in client.fetch_results([f"record\t{message}"]) if client.abilities().keeps_results else ():
        if str(first) == line and b'"notice":' in (head := data.partition(b"\n")[0]):
            found = msgspec.json.decode(head, type=EndedError)
            latest[found.queue] = found
    return [each for each in latest.values() if each.ended_error and each.time >= made_at(job.sent_in)]
