"""Leveret's tasks for part `fleet`, with default settings and stored results. As a program, this file is the sender."""

import time
import uuid

import leveret
import sleeping

PATIENCE = 300

app = leveret.App(sleeping.URL)
plain = app.task(name="plain")(sleeping.sleep)
limited = app.task(name="limited", limit=leveret.at_most(100_000, per=1))(sleeping.sleep)
ordered = app.task(name="ordered", ordered=True, key=lambda number, seconds: number % 1000)(sleeping.sleep)  # noqa: ARG005 - the task's parameters
strict = app.task(name="strict", ordered="strict", key=lambda number, seconds: number % 1000)(sleeping.sleep)  # noqa: ARG005 - the same


@app.batch_task(name="batch", size=4, wait=0.05)
def batch(jobs: list[tuple[int, float]]) -> None:
    """Take as long for a call that is not full as for a full one."""
    time.sleep(sleeping.length(4 * jobs[0][1]))
    sleeping.record(*(number for number, _ in jobs))


@app.task(name="parent")
def parent(jobs: sleeping.Jobs) -> None:
    """Start all children together, and wait for them."""
    list(leveret.current_job().start("all", [plain.args(*job) for job in jobs]).results())


@app.task(name="chain")
def chain(jobs: sleeping.Jobs) -> None:
    """Call one child after another."""
    for job in jobs:
        leveret.current_job().call(f"child {job[0]}", plain.args(*job))


@app.task(name="steps")
def steps(number: int, _seconds: float) -> None:
    """Do three steps that take no time."""
    for name in ("reserve", "charge", "ship"):
        leveret.current_job().step(name, int)
    sleeping.record(number)


def send(kind: str, jobs: sleeping.Jobs) -> None:
    """Send the jobs of a run."""
    match kind:
        case "single" | "warm-up":
            for job in jobs:
                plain.send(*job)
        case "id":
            for job in jobs:
                plain.options(id=str(uuid.uuid4()), queue="unread").send(*job)
        case "result":
            for job in jobs:
                plain.send(*job).result(timeout=PATIENCE)
        case "children" | "child":
            (parent if kind == "children" else chain).send(jobs).result(timeout=PATIENCE)
        case "batch":
            batch.send_many((job,) for job in jobs)
        case _:
            {"limit": limited, "ordered": ordered, "strict": strict, "steps": steps}.get(kind, plain).send_many(jobs)


if __name__ == "__main__":
    with app:
        sleeping.serve(send)
