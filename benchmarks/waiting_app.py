"""The tasks that waiting.py measures. Workers run them in a folder of their own."""

from __future__ import annotations

import time
from pathlib import Path

import leveret
from leveret import at_most

RATE = 10
RESULT = "x" * 1000

app = leveret.App(defaults={"max_crashes": 100})


def note(name: str) -> None:
    """Append the job's id and the time to a file."""
    now = time.time()
    with Path(name).open("a") as file:
        file.write(f"{leveret.current_job().id} {now}\n")


@app.task
def part(_n: int) -> str:
    """Return 1 KB."""
    return RESULT


@app.task
def parent(children: int) -> int:
    """Add up the sizes of the children's results."""
    note("runs")
    return sum(map(len, leveret.current_job().start("parts", map(part.args, range(children))).results()))


@app.task
def stepper(steps: int) -> None:
    """Do steps that do nothing."""
    for n in range(steps):
        leveret.current_job().step(f"step {n}", int, n)


@app.task
def echo(n: int) -> int:
    """Return the number."""
    return n


@app.task
def agent(calls: int) -> int:
    """Call one child after the other."""
    job = leveret.current_job()
    return sum(job.call(f"turn {n}", echo.args(n)) for n in range(calls))


@app.task(limit=at_most(2))
def limited(n: int) -> int:
    """Return the number."""
    return n


@app.task
def listener() -> None:
    """Wait for a month."""
    note("runs")
    leveret.current_job().receive("never")


@app.task(limit=at_most(1, per=86_400))
def daily() -> None:
    """Make the next job wait for a day."""
    note("runs")


@app.task(limit=at_most(4, key="customer"))
def export(customer: str) -> None:
    """Take 0.1 s."""
    note(customer)
    time.sleep(0.1)


@app.task(limit=at_most(RATE, per=1))
def ask(seconds: float) -> None:
    """Take so long."""
    note("runs")
    time.sleep(seconds)
