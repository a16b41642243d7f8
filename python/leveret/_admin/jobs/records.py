"""Records the start of a job. `contracts/README.md` describes records, and `src/jobs/job_history.hpp` reads them."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._base.job_ids import split_id
from leveret._tasks.publishing import Connected, connection_of

if TYPE_CHECKING:
    from leveret._tasks.current_job import CurrentJob

_log = logging.getLogger("leveret.worker")


def note_start(app: Connected, job: CurrentJob) -> str:
    """Record that a handler of the app has begun a job, so that `find_job` has all of it while it runs.

    This waits for one write to the store. If that fails, it logs a warning. Any thread may call it.

    Returns:
        The worker's name, also if records are not kept. Empty if the attempt is over.
    """
    running = job._probe.to_record()  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for applications
    id_, line, worker = running or ("", b"", "")
    if not line:
        return worker
    connection = connection_of(app)
    head = msgspec.json.encode({"time": now(), "queue": job.queue, "worker": worker, "running": True})
    try:
        client = (connection.of_worker or connection).client()
        if client.abilities().keeps_records:
            client.keep_record(*split_id(id_), b"%b\n%b" % (head, _core.shortened_line(line)))
    except Exception as error:  # noqa: BLE001 - the job can run without its record
        _log.warning("cannot record the start of a job, so it may be shown as waiting: %s", error)
    return worker
