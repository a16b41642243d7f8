"""DBOS. As a program, this file is the sender, or with the argument `worker` a worker."""

import os
import signal
import sys

import sleeping
from dbos import DBOS

plain = DBOS.workflow(name="plain")(sleeping.sleep)


@DBOS.workflow()
def parent(jobs: sleeping.Jobs) -> None:
    """Start all children. It runs in the sender, and does not wait for them."""
    for job in jobs:
        queue.enqueue(plain, *job)


@DBOS.step()
def step() -> int:
    """Do nothing."""
    return 0


@DBOS.workflow()
def steps(number: int, _seconds: float) -> None:
    """Do three steps that take no time."""
    for _ in range(3):
        step()
    sleeping.record(number)


def send(kind: str, jobs: sleeping.Jobs) -> None:
    """Send the jobs of a run."""
    if kind == "children":
        parent(jobs)
    else:
        for job in jobs:
            queue.enqueue(steps if kind == "steps" else plain, *job)


names = {"name": "bench", "executor_id": str(os.getpid()), "application_version": "1"}
DBOS(config={**names, "system_database_url": sleeping.URL, "log_level": "ERROR"})
DBOS.listen_queues(["jobs"] if sys.argv[1:] else [])
DBOS.launch()
if sys.argv[1:]:
    signal.pause()
queue = DBOS.register_queue("jobs", worker_concurrency=sleeping.THREADS, polling_interval_sec=0.1)
sleeping.serve(send)
