"""Tasks with limits, which return when they ran."""

from __future__ import annotations

import os
import time

import leveret
from leveret import at_most

app = leveret.App(defaults={"queue": os.environ.get("LIMITED_QUEUE", "default")})


@app.task(limit=at_most(2, key="customer"))
def export(customer: str) -> tuple[float, float]:
    """Run for 20 ms."""
    del customer
    begin = time.time()
    time.sleep(0.02)
    return begin, time.time()


@app.task(limit=at_most(10, per=0.5))
def ask() -> float:
    """Return the time."""
    return time.time()


@app.task
def listen() -> object:
    """Return what it is told."""
    return leveret.current_job().receive("pages")
