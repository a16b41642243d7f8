"""Finds a job that has not finished, and reasons for a missing result. Both ask the broker."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from leveret._core import Client

__all__ = ["REPLAYED", "SEARCHES", "glance", "is_reported", "may_move", "missing", "whereabouts"]

REPLAYED = "replayed"
"""The state of a dead job that was returned to its queue and has not finished since."""

_STATES = {"delayed": "scheduled", "ready": "queued", "running": "running"}
"""The state of a job for each place where its message can be."""

SEARCHES = 4
"""How often a job is searched for that may move. A search misses it if it passes a gate at that moment."""

_FEW_QUEUES = 20


def glance(client: Client) -> list[dict[str, Any]]:
    """Return the statistics of all queues, to search them. A count is None if the broker saved itself the counting."""
    found = client.stats("", counts=False)
    # With many queues, counting costs less than searching the empty ones.
    return client.stats("") if len(found) > _FEW_QUEUES and found[0]["running"] is None else found


def whereabouts(client: Client, queue: str, job: str) -> str:
    """Return `scheduled`, `queued`, `running` or `parked` for a job that has no outcome.

    Return `unknown` if the broker does not have it, and `pending` if the broker cannot tell, or if too many jobs wait
    to search all of them.

    Args:
        client: The connection to ask.
        queue: The queue to which the job was sent, if known.
        job: Its id, `<message id>/<line>`.
    """
    state = _search(client, queue, job)
    if state != "unknown" or not may_move(client, job):
        return state
    before = client.read_gates(jobs=[job])
    for _ in range(SEARCHES):
        state = _search(client, queue, job)
        if state != "unknown":
            return state
    # A job that waits again and again keeps a step each time.
    return "unknown" if client.read_gates(jobs=[job]) == before else "running"


def may_move(client: Client, job: str) -> bool:
    """Return whether a job may be passing a gate: it has steps, or some limit is in use."""
    if not client.capabilities()["gates"]:
        return False
    return bool(client.read_gates(jobs=[job]) or client.read_gates(prefix="limit ", limit=1))


def _search(client: Client, queue: str, job: str) -> str:
    """Look once in each place, and answer as `whereabouts`."""
    can = client.capabilities()
    if can["gates"] and client.browse("", "parked", job, "", 1, counts=False)[0]:
        return "parked"
    if not can["browse_live"]:
        return "pending"
    message = job.rpartition("/")[0]
    # A job whose wait is over may be counted as parked until a worker checks the queue.
    every = [each["queue"] for each in glance(client) if each["parked"] or any(each[where] != 0 for where in _STATES)]
    # In the order in which a message passes through these states, so that a message that moves is not missed.
    for where, state in _STATES.items():
        for name in [queue] if queue else every:
            with suppress(NotFound):
                if client.browse(name, where, message, "", 1, counts=False)[0]:
                    return state
    # After a failed attempt, a wait or a replay, the job is in another message, whose line has the job's id.
    missed = False
    for where, state in _STATES.items():
        for name in every:
            found, more = client.browse(name, where, job, "", 1, counts=False)
            if found:
                return state
            missed = missed or more
    return "pending" if missed else "unknown"


def is_reported(client: Client, job: str) -> bool:
    """Return whether a worker reports that it runs a job, for brokers that cannot tell. Workers report every 5 s."""
    return any(job == running["id"] for report in _reports(client) for running in report["running"])


def missing(client: Client, queue: str, job: str) -> str:
    """Return why a job's result may be missing: where it was looked up, and whether there is a worker."""
    where = f" from {client.where()}"
    try:
        if whereabouts(client, queue, job) == "unknown":
            return (
                f"{where}: the broker has no trace of the job; it was never sent there, or its result was not kept or "
                "has expired"
            )
    except Exception as error:  # noqa: BLE001 - the error goes into the text
        return f"{where}: {error}"
    return where + _workers(client, queue) if queue else where


def _workers(client: Client, queue: str) -> str:
    """Return how many workers take jobs of a queue, if the broker can tell."""
    try:
        stats = client.stats(queue, counts=False)
    except Exception as error:  # noqa: BLE001 - the error goes into the text
        return f'; cannot find out whether a worker takes jobs of queue "{queue}": {error}'
    consumers = stats[0]["consumers"] if stats else None
    if consumers is None:
        return ""
    if consumers == 0:
        return f': no worker takes jobs of queue "{queue}"{_others(client)}; start one: leveret worker'
    workers = "1 worker takes" if consumers == 1 else f"{consumers} workers take"
    return f': {workers} jobs of queue "{queue}"'


def _others(client: Client) -> str:
    """Return which queues the broker's workers take instead, by their reports. Only if that costs a single request."""
    if not client.capabilities()["fetch"]:
        return ""
    with suppress(Exception):
        reports = _reports(client)
        queues = sorted({queue for report in reports for queue in report["queues"]})
        if queues:
            workers = "1 worker takes" if len(reports) == 1 else f"{len(reports)} workers take"
            return f" ({workers} those of {', '.join(queues)})"
    return ""


def _reports(client: Client) -> list[dict[str, Any]]:
    """Return the latest reports of workers that have not stopped."""
    import msgspec  # not at the top: `import leveret` imports this module

    reports = [msgspec.json.decode(text, type=dict[str, Any]) for _, _, text in client.known("worker", "")]
    return [report for report in reports if report["state"] != "stopped"]
