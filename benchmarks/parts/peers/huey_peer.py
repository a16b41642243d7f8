"""Huey on SQLite: a sync for each commit, its processes."""

from effects import RESULTS, SENDERS, URL, ran
from huey import SqliteHuey
lazy from huey.api import Result

# SQLite does not serve waiting writers in order, so some of them wait a long time.
huey = SqliteHuey(filename=URL, fsync=True, results=bool(RESULTS), timeout=5 if SENDERS == 1 else 60)


@huey.task()
def work(number: int, value: int) -> int:  # noqa: ARG001 - the quickstart's signature
    """Count a job."""
    return ran(number)


def send(number: int) -> Result | None:
    """Send a job."""
    return work(number, number % 25)


def results(sent: list[Result], seconds: float) -> list[int]:
    """Wait for the results."""
    return [each.get(blocking=True, timeout=seconds) for each in sent]
