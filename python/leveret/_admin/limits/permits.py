"""Finds permits whose job is nowhere, and frees permits. A permit has no lease, so a lost one stays until then."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret import _core
from leveret._admin.actions.pauses import paused_queues
from leveret._admin.jobs.stored import DeadJob
from leveret._admin.limits.listing import LimitInfo, Permit, key_at, keys
from leveret._admin.queues.listing import maybe
from leveret._admin.queues.workers import workers
from leveret._base.job_ids import shown_id
from leveret._base.queue_names import main_queue, suspects_queue

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from leveret._core import Client

_ALL = 1_000_000_000
"""No limit has more permits."""
_REPORTED = 15_000
"""Milliseconds after which a worker has reported a job that it runs."""
_BY_BROKER = "the broker dead-lettered it"
_MOST_REPORTED = 100
"""Running jobs in a worker's report."""


def uses_gates(client: Client) -> bool:
    """Tell whether some job is under a limit, or has steps or children."""
    kinds = (_core.GateKind.LIMIT, _core.GateKind.TURN, _core.GateKind.STEPS) if client.abilities().keeps_gates else ()
    return any(client.read_gates(prefix=_core.gates_of_kind(kind), limit=1) for kind in kinds)


def permits(client: Client, name: str | None = None, key: str | None = None) -> Iterator[tuple[LimitInfo, Permit]]:
    """Yield the permits that jobs have: of all limits, or only of those with a name or of one key."""
    return ((info, permit) for info, held, *_ in keys(client, name, key, _ALL) for permit in held)


def is_lost(client: Client, permit: Permit) -> bool:
    """Tell whether the job of a permit is nowhere. False if that cannot be known."""
    # A permit belongs to a message. The result may be that of a later job with the same id.
    view = client.look_up(permit.job, starts=False, results=False)
    if view.message is not None or view.cut_short:
        return False
    if not client.abilities().shows_waiting_jobs and not _is_missed(client, permit):
        return False
    now = key_at(client, permit.gate, _ALL)  # the job may have finished during the search
    return now is not None and permit in now.permits


def _is_missed(client: Client, permit: Permit) -> bool:
    """Tell whether workers would have reported a job by now, or the broker has made it dead without a worker."""
    name = main_queue(permit.queue)
    if time.time() * 1000 - permit.since < _REPORTED:
        return False
    readers = [worker for worker in workers(client) if name in worker.main_queues]
    if any(job.id == shown_id(permit.job) for worker in readers for job in worker.running):
        return False
    # A busy worker may have prefetched it.
    idle = readers and all(len(worker.running) < min(worker.threads, _MOST_REPORTED) for worker in readers)
    waits = any(stats.ready for queue in (permit.queue, suspects_queue(name)) for stats in maybe(client, queue))
    if idle and not waits and name not in paused_queues(client):
        return True
    dead = client.find_dead(name, [permit.job], 1) if any(stats.dead for stats in maybe(client, name)) else []
    return any(DeadJob.read(text).error.startswith(_BY_BROKER) for _, text in dead)


def release(client: Client, held: Iterable[Permit]) -> None:
    """Take permits from their jobs, so that waiting jobs get them."""
    for permit in held:
        client.return_permit(permit.gate, permit.ticket)
