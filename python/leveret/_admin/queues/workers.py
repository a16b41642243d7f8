"""The workers of a broker, as they describe themselves every 5 seconds."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._base.job_ids import shown_id
from leveret._base.queue_names import is_notice, main_queue

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client


class ReportedJob(msgspec.Struct, frozen=True):
    """A job that a worker runs."""

    id: str
    task: str
    since: int


class HeldJobs(msgspec.Struct, frozen=True):
    """The jobs that a worker has received from one of the broker's queues."""

    queue: str
    waiting: int
    running: int
    cancelled: int = 0
    """Cancelled before their start. The broker counts them until a thread of the worker is free."""


class WorkerReport(msgspec.Struct, frozen=True):
    """A worker's last report: see `src/worker/reporting/worker_report.cpp`. Times are milliseconds since 1970."""

    key: str
    """Differs between all workers. Names do not: containers may have hosts and process ids in common."""
    reported: int
    reported_s: float = 0.0
    """The age of the report when it was read."""
    name: str = ""
    host: str = ""
    pid: int = 0
    version: str = ""
    state: str = "running"
    queues: tuple[str, ...] = ()
    """The broker's queues that it reads."""
    pulled_queues: tuple[str, ...] = ()
    """Those whose messages it takes one by one. RabbitMQ counts these messages as consumers, and not the worker."""
    tasks: str = ""
    threads: int = 0
    started: int = 0
    succeeded: int = 0
    retried: int = 0
    dead: int = 0
    cancelled: int = 0
    running: tuple[ReportedJob, ...] = ()
    held: tuple[HeldJobs, ...] | None = None
    """Workers of older versions do not tell."""
    gates: bool = False
    """Whether it applies limits and counts the ends of children. Workers of older versions do not."""
    begins: bool = False
    """Whether it has a SQL store next to RabbitMQ. Workers of older versions do not tell."""
    stacks: bool = False
    """Whether it tells where a handler is. Workers of older versions do not."""
    measures: dict[str, Any] = {}
    """What it has measured of tasks and queues. Workers of older versions measure nothing."""
    written: dict[str, Any] = {}
    """The report as the worker wrote it, with the fields of newer versions."""

    @property
    def stopped(self) -> bool:
        """Whether this is the report that the worker wrote when it exited."""
        return self.state == "stopped"

    @property
    def main_queues(self) -> list[str]:
        """The queues that it reads, as people name them."""
        return list(dict.fromkeys(map(main_queue, self.queues)))

    @property
    def task_queues(self) -> list[str]:
        """The queues of its tasks, whether it reads them or not."""
        return [queue for queue in self.measures.get("task_queues", ()) if not is_notice(queue)]

    @property
    def starts(self) -> dict[str, int]:
        """How many jobs it has started, by queue. A plain handler's job counts when its attempt ends."""
        return {name: sum(queue["wait"]) for name, queue in self.measures.get("queues", {}).items()}

    def has_task(self, task: str) -> bool:
        """Tell whether it can run a task."""
        return task in self.tasks.split(", ")

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret inspect workers --json` prints it."""
        fields = {name: value for name, value in self.written.items() if name != "measures"}
        return {**fields, "reported_s": self.reported_s}


def reports(client: Client) -> list[WorkerReport]:
    """Return the recent reports by the worker's name, including those of workers that have just stopped."""
    known = client.known("worker", "")
    now = time.time()
    found: list[WorkerReport] = []
    for key, reported, text in known:
        written = msgspec.json.decode(text)
        for job in written.get("running", ()):
            job["id"] = shown_id(job["id"])
        age = max(0.0, round(now - reported / 1000, 3))
        fields = {**written, "key": key, "reported": reported, "reported_s": age, "written": written}
        found.append(msgspec.convert(fields, WorkerReport))
    return sorted(found, key=lambda worker: worker.name)


def workers(client: Client) -> list[WorkerReport]:
    """Return the reports of the workers that have not stopped, by name."""
    return [worker for worker in reports(client) if not worker.stopped]


def busy_readers(live: Iterable[WorkerReport], queue: str) -> int:
    """Count the workers of a queue that run jobs. RabbitMQ does not count them as consumers while they have no room."""
    return sum(1 for each in live if each.running and each.state == "running" and queue in each.main_queues)


def pullers(live: Iterable[WorkerReport], queue: str) -> int:
    """Count the workers that take the messages of one of the broker's queues one by one."""
    return sum(queue in each.pulled_queues for each in live)


def reported_job(running: list[WorkerReport], id_: str) -> tuple[WorkerReport, ReportedJob] | None:
    """Return the worker that has reported that it runs a job, and what it says of the job."""
    return next(((worker, job) for worker in running for job in worker.running if job.id == shown_id(id_)), None)
