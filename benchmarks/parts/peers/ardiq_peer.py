"""ArdiQ with uvloop. It stores results in its Redis. As a program, this file is its worker."""

import asyncio

import ardiq
import uvloop
from effects import QUEUE, URL, ran

runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
app: ardiq.Ardiq
task: ardiq.Task


async def work(number: int, value: int) -> int:  # noqa: ARG001 - the quickstart's signature
    """Count a job."""
    return ran(number)


def open() -> None:  # noqa: A001 - what site_senders.py calls
    """Make the app."""
    global app, task  # noqa: PLW0603 - made here, because its threads do not survive a fork
    app = ardiq.Ardiq(URL, QUEUE, concurrency=100, result_ttl_ms=86_400_000)
    task = app.task(work)


def send(number: int) -> ardiq.Job:
    """Send a job, and run the loop until it is sent."""
    return runner.get_loop().run_until_complete(task.enqueue(number, number % 25))


def results(sent: list[ardiq.Job], seconds: float) -> list[int]:
    """Wait for the results."""
    return [runner.run(job.result(seconds)).value for job in sent]


if __name__ == "__main__":
    open()
    runner.run(app.run())
