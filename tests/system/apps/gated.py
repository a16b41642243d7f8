"""Jobs that wait, for the tests of RabbitMQ with a store. Each notes its runs in a file."""

from __future__ import annotations

import os
import time
from pathlib import Path

import leveret
from leveret import at_most

app = leveret.App(defaults={"max_crashes": 10})


def note(text: str) -> str:
    """Append a line in one write."""
    file = os.open("notes", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.write(file, f"{text}\n".encode())
    os.close(file)
    return text


@app.task(max_retries=1, backoff=0.01)
def child(n: int) -> int:
    """Fail once for 1, and for a negative number until the file `repaired` exists."""
    job = leveret.current_job()
    note(f"child {n} {job.id}")
    job.set_progress(0.5)
    if (n == 1 and job.retry_count == 0) or (n < 0 and not Path("repaired").exists()):
        raise ArithmeticError(n)
    return n


@app.task(queue="wide", shards=3)
def spread(n: int) -> int:
    """Return its argument."""
    return n


@app.task(max_retries=0)
def parent(numbers: list[int]) -> int:
    """Add up the results of children."""
    job = leveret.current_job()
    job.step("begin", note, "begun")
    return sum(job.start("parts", map(child.args, numbers)).results())


@app.task
def scatter(count: int) -> int:
    """Send children to shards and to the queue of a priority."""
    jobs = [*(spread.options(id=f"part-{n}").args(n) for n in range(count)), child.options(priority="high").args(100)]
    return sum(leveret.current_job().start("parts", jobs).results())


@app.task
def approve() -> str:
    """Wait to be told."""
    job = leveret.current_job()
    note("asked")
    job.step("begin", note, "begun")
    return str(job.receive("answer", timeout=600))


@app.task(limit=at_most(3))
def export(n: int, *, held: bool = False) -> int:
    """With `held`, run until the file `go` exists."""
    note(f"export {n}")
    while held and not Path("go").exists():
        time.sleep(0.01)
    return n


@app.task(limit=[at_most(3, name="disk"), at_most(3, name="network")])
def upload() -> None:
    """Hold two permits until the file `go` exists."""
    export(0, held=True)


@app.task
def nap(n: int) -> None:
    """Sleep without a thread."""
    leveret.current_job().sleep("nap", 1)
    note(f"nap {n}")


@app.task
def halfway() -> None:
    """Report progress until the file `go` exists."""
    while not Path("go").exists():
        leveret.current_job().set_progress(0.5)
        time.sleep(0.05)
