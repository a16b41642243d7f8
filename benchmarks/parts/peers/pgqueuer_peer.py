"""PgQueuer with asyncpg and uvloop, its fastest driver and loop. As a program, this file is its worker."""

import asyncio
import contextlib
import json
import time
lazy from collections.abc import AsyncIterator

import asyncpg
import pgqueuer
import uvloop
from effects import SENDERS, TUNED, URL, ran

runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
pool: asyncpg.Pool
queries: pgqueuer.Queries


@contextlib.asynccontextmanager
async def worker() -> AsyncIterator[pgqueuer.PgQueuer]:
    """Make the worker."""
    made = pgqueuer.PgQueuer.from_asyncpg_connection(await asyncpg.connect(URL))

    @made.entrypoint("work")
    async def work(job: pgqueuer.Job) -> None:
        ran(json.loads(job.payload)[0])

    yield made


def payload(number: int) -> bytes:
    """Return a job's arguments. PgQueuer leaves their format to the application."""
    return json.dumps([number, number % 25]).encode()


def open() -> None:  # noqa: A001 - what steps.py calls
    """Connect, and create the tables if they are missing."""
    global pool, queries  # noqa: PLW0603 - made here, because a loop does not survive a fork
    sizes = {"min_size": SENDERS, "max_size": SENDERS} if TUNED else {}
    pool = runner.get_loop().run_until_complete(asyncpg.create_pool(URL, loop=runner.get_loop(), **sizes))
    queries = pgqueuer.Queries.from_asyncpg_pool(pool)
    if SENDERS == 1:  # a pool costs a statement for each send
        queries = pgqueuer.Queries.from_asyncpg_connection(runner.run(asyncpg.connect(URL)))
    if not runner.run(queries.schema_is_installed()):
        runner.run(queries.install())


async def send_async(number: int) -> None:
    """Send a job from an event loop."""
    await queries.enqueue("work", payload(number))


def send(number: int) -> None:
    """Send a job, and run the loop until it is sent."""
    runner.get_loop().run_until_complete(send_async(number))


def send_many(numbers: range) -> None:
    """Send jobs as a batch."""
    runner.run(queries.enqueue(["work"] * len(numbers), [*map(payload, numbers)], [0] * len(numbers)))


def send_in_transaction(number: int) -> float:
    """Send a job in a transaction of the application."""

    async def committed() -> float:
        async with pool.acquire() as connection, connection.transaction():
            await pgqueuer.Queries.from_asyncpg_connection(connection).enqueue("work", payload(number))
            return time.perf_counter()

    return runner.run(committed())


def close() -> None:
    """Disconnect."""
    runner.run(pool.close())
    runner.close()


if __name__ == "__main__":
    runner.run(pgqueuer.run(worker, batch_size=200 if TUNED else 10))
