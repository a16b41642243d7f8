"""What `App.queues` and `App.workers` return: the same as `leveret queues` and `leveret inspect workers` print."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from leveret._admin.queues import known_queues, with_pauses
from leveret._base.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

__all__ = ["QueueInfo", "RunningJob", "WorkerInfo", "queues", "workers"]


class QueueInfo(NamedTuple):
    """A queue at the broker. A number is None if the broker cannot tell."""

    name: str
    ready: int | None
    """Messages that wait. A message has one job or many."""
    ready_jobs: int | None
    """Jobs that wait."""
    delayed: int | None
    """Messages that are not due yet."""
    running: int | None
    """Messages that workers have."""
    dead: int | None
    """Jobs that failed for good."""
    consumers: int | None
    """Workers that take from it."""
    paused: bool
    paused_until: datetime | None
    """When it resumes automatically, in UTC."""


class RunningJob(NamedTuple):
    """A job that a worker runs."""

    id: str
    task: str
    since: datetime


class WorkerInfo(NamedTuple):
    """A worker, as it described itself a few seconds ago."""

    name: str
    host: str
    pid: int
    version: str
    state: str
    """`running` or `stopping`."""
    queues: tuple[str, ...]
    threads: int
    started: datetime
    reported: datetime
    succeeded: int
    retried: int
    dead: int
    cancelled: int
    running: tuple[RunningJob, ...]


def _time(milliseconds: int) -> datetime:
    return datetime.fromtimestamp(milliseconds / 1000, UTC)


def queues(client: Client, names: Iterable[str]) -> list[QueueInfo]:
    """Return the queues of a broker, or those of `names` where it cannot list them."""
    found: list[dict[str, Any]] = []
    if client.capabilities()["list_queues"]:
        found = known_queues(client)
    else:
        for name in names:
            with suppress(NotFound):
                found += client.stats(name)
    made: list[QueueInfo] = []
    for stats in with_pauses(client, found):
        until = stats["paused_until"]
        stats["paused_until"] = None if until is None else _time(until)
        made.append(QueueInfo(name=stats["queue"], **{name: stats[name] for name in QueueInfo._fields[1:]}))
    return made


def workers(client: Client) -> list[WorkerInfo]:
    """Return the workers that reported lately, by name."""
    from msgspec import json

    made: list[WorkerInfo] = []
    for _, reported, text in client.known("worker", ""):
        told: dict[str, Any] = json.decode(text)
        if told["state"] == "stopped":  # its last report
            continue
        told["queues"] = tuple(told["queues"])
        told["running"] = tuple(RunningJob(job["id"], job["task"], _time(job["since"])) for job in told["running"])
        told["started"], told["reported"] = _time(told["started"]), _time(reported)
        made.append(WorkerInfo(**{name: told[name] for name in WorkerInfo._fields}))
    return sorted(made, key=lambda worker: worker.name)
