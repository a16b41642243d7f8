"""Procrastinate with psycopg 3. As a program, this file is its worker."""

import asyncio

import procrastinate
from effects import SENDERS, TUNED, URL, ran
from transactions import committed

app = procrastinate.App(
    connector=procrastinate.PsycopgConnector(conninfo=URL, **({"min_size": SENDERS} if TUNED else {}))
)
runner = asyncio.Runner()


@app.task(name="work")
async def work(number: int, value: int) -> None:  # noqa: ARG001 - the quickstart's signature
    """Count a job."""
    ran(number)


def open() -> None:  # noqa: A001 - what steps.py calls
    """Connect, for coroutines if it is tuned, and create the tables if they are missing."""
    if TUNED:
        runner.run(app.connector.open_async())
        runner.run(app.schema_manager.apply_schema_async())
        return
    app.open()
    if not app.check_connection():
        app.schema_manager.apply_schema()


def send(number: int) -> None:
    """Send a job."""
    work.defer(number=number, value=number % 25)


async def send_async(number: int) -> None:
    """Send a job from an event loop."""
    await work.defer_async(number=number, value=number % 25)


def send_many(numbers: range) -> None:
    """Send jobs as a batch."""
    jobs = ({"number": number, "value": number % 25} for number in numbers)
    if TUNED:
        runner.run(work.batch_defer_async(*jobs))
    else:
        work.batch_defer(*jobs)


def send_in_transaction(number: int) -> float:
    """Send a job in a transaction of the application."""
    return committed(lambda connection: work.configure(connection=connection).defer(number=number, value=number % 25))


def close() -> None:
    """Disconnect."""
    runner.run(app.close_async())
    runner.close()


if __name__ == "__main__":
    app.run_worker(concurrency=30 if TUNED else 1)
