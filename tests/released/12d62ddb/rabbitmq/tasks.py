"""Tasks of a program that used RabbitMQ with this release. It must go on working, unchanged."""

import os
import time

import leveret
from leveret import cron

RAN = []
"""A label, a value and the headers for each job that has run."""
ENDS = {}
BROKEN = set()
"""The labels of jobs that fail."""


class Ends(leveret.Middleware):
    def ended(self, job):
        ENDS[job.id] = job.state


def table():
    """So many that they are stored compressed, and their states in one fact."""
    return [(f"row-{n}", cron("0 4 29 2 *", tz="Asia/Tokyo"), leap.args("long " * 30)) for n in range(201)]


app = leveret.App(os.environ["RELEASED_URL"], middleware=[Ends()], schedules=table)


@app.task(max_retries=1, backoff=0.01)
def note(label: str, value=None) -> None:
    job = leveret.current_job()
    if label in BROKEN:
        raise ValueError(f"{label} is broken ü")
    RAN.append((label, value, dict(job.headers)))


@app.task(queue="retries")
def again(text: str) -> None:
    job = leveret.current_job()
    if job.retry_count == 0:
        RAN.append(("asked-for-retry", text, {}))
        raise leveret.RetryAfter(1)
    RAN.append(("retried", (text, job.retry_count), dict(job.headers)))


@app.task(ordered=True, key="account", queue="books")
def book(account: str, amount: int) -> None:
    RAN.append((account, amount, {}))


@app.task(schedule=cron("0 3 29 2 *", tz="Europe/Berlin"))
def leap(remark: str = "") -> None: ...


def values(label):
    return [value for each, value, _ in RAN if each == label]


def until(condition, what):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"not within 120 s: {what}; ran: {sorted({each[0] for each in RAN})}"
        time.sleep(0.01)


def schedules():
    """Return a text for each schedule."""
    names = ("task", "queue", "when", "source", "paused", "next", "last", "last_job", "left_out")
    return {each.name: " | ".join(str(getattr(each, name)) for name in names) for each in app.schedules.list()}
