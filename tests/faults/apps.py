"""The Python side of the fault runs' handlers; effects.cpp of the system tests is the native one."""

from __future__ import annotations

import os
import time

import leveret
from leveret import every

from faults.history import TICKS, TICKS_EVERY, append

app = leveret.App()
SLOW = 3_000
"""One in this many jobs is slow, so that workers return the jobs that wait behind it."""


@app.task(name="note")
def note(path: str, n: int) -> None:
    """Append a line as effects.cpp does: `n id retry_count pid` between newlines, by one write."""
    if n % SLOW == 0:
        time.sleep(0.3)
    job = leveret.current_job()
    append(path, f"{n} {job.id} {job.retry_count} {os.getpid()}")


@app.task(name="tick", queue="jobs-python", schedule=every(seconds=TICKS_EVERY / 1000, overlap=True))
def tick() -> None:
    """Append a line to a file in the run's folder, where workers are started: `job_id tick time`, in milliseconds."""
    job = leveret.current_job()
    assert job.tick is not None
    append(TICKS, f"{job.id} {job.tick.timestamp() * 1000:.0f} {time.time() * 1000:.0f}")
