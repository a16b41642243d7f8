"""An application that is notified when each of its jobs finishes, with one task that must never start twice."""

from __future__ import annotations

import os
import signal
import time
from pathlib import Path

import leveret
from leveret._tasks.publishing import connection_of

QUEUE = "ends"
HEARD, STARTED = "heard", "started"
"""Files in the worker's folder: `job state` for each call of `ended`, `job` for each start."""


def note(name: str, text: str) -> None:
    """Append a line in one write. An incomplete line from a killed process stays a separate line."""
    file = os.open(name, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        os.write(file, f"\n{text}\n".encode())
    finally:
        os.close(file)


class Hears(leveret.Middleware):
    """Records each end. Replays a job the first time it is dead, which works only if its dead record is stored."""

    def ended(self, job: leveret.EndedJob) -> None:
        """Note it."""
        first = Path(f"replayed-{job.id.replace('/', '-')}")
        if job.task == "fails" and not first.exists():
            if connection_of(app).client().replay(QUEUE, [job.id], False) == 0:  # noqa: FBT003 - by position alone
                # RabbitMQ shows dead jobs to one program at a time. Without a record, the end is never noted.
                raise LookupError(job.id)
            first.touch()
        note(HEARD, f"{job.id} {job.state}")


app = leveret.App(middleware=[Hears()])


@app.task(queue=QUEUE)
def works(n: int) -> int:
    """Succeed."""
    time.sleep(0.002)
    return n


@app.task(queue=QUEUE, max_retries=0)
def fails(n: int) -> None:
    """Raise."""
    raise ValueError(n)


@app.task(queue=QUEUE, max_retries=0)
def crashes(_n: int) -> None:
    """Take the process down."""
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(queue=QUEUE, max_retries=0, hard_limit=0.3)
def hangs(_n: int) -> None:
    """Exceed the limit."""
    time.sleep(3600)


@app.task(queue=QUEUE, expires=0.001)
def expires(_n: int) -> None:
    """Usually expire before starting."""


@app.task(queue=QUEUE, max_crashes=1)
def once(_n: int) -> None:
    """Note the start, which must be the only one."""
    note(STARTED, leveret.current_job().id)
    time.sleep(0.01)
