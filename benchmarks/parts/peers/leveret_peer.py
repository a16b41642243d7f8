"""Leveret with worker processes, on any broker. The URL sets where results are stored."""

lazy from collections.abc import Iterable

import leveret
from effects import QUEUE, RESULTS, URL, ran

app = leveret.App(URL)


@app.task(name="work", queue=QUEUE, ignore_result=not RESULTS)
def work(number: int, value: int) -> int:  # noqa: ARG001 - the quickstart's signature
    """Count a job."""
    return ran(number)


def send(number: int) -> leveret.Job[int]:
    """Send a job."""
    return work.send(number, number % 25)


async def send_async(number: int) -> leveret.Job[int]:
    """Send a job from an event loop."""
    return await work.send_async(number, number % 25)


def send_many(numbers: range) -> leveret.Jobs[int]:
    """Send jobs as a batch."""
    return work.send_many((number, number % 25) for number in numbers)


def results(sent: leveret.Jobs[int] | list[leveret.Job[int]], seconds: float) -> Iterable[int | None]:
    """Wait for the results: of one send, or of many."""
    if isinstance(sent, leveret.Jobs):
        return sent.results(timeout=seconds)
    return (ended.result for ended in app.results(sent, timeout=seconds))


def close() -> None:
    """Disconnect."""
    app.close()
