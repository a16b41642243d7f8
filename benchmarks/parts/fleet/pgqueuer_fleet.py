"""PgQueuer, which stores no results. As a program, this file is the sender, or with the argument `worker` a worker."""

import asyncio
import contextlib
import json
import sys
lazy from collections.abc import AsyncIterator

import asyncpg
import pgqueuer
import sleeping
import uvloop


@contextlib.asynccontextmanager
async def worker() -> AsyncIterator[pgqueuer.PgQueuer]:
    """Make a worker that runs as many jobs at a time as the other task queues have threads."""
    made = pgqueuer.PgQueuer.from_asyncpg_connection(await asyncpg.connect(sleeping.URL))
    threads = asyncio.Semaphore(sleeping.THREADS)

    @made.entrypoint("plain")
    async def plain(job: pgqueuer.Job) -> None:
        number, seconds = json.loads(job.payload)
        async with threads:
            await asyncio.sleep(sleeping.length(seconds))
        sleeping.record(number)

    yield made


with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
    if sys.argv[1:]:
        runner.run(pgqueuer.run(worker, batch_size=sleeping.THREADS, max_concurrent_tasks=2 * sleeping.THREADS))
    else:
        queries = pgqueuer.Queries.from_asyncpg_connection(runner.run(asyncpg.connect(sleeping.URL)))
        runner.run(queries.install())
        sleeping.serve(lambda _, jobs: [runner.run(queries.enqueue("plain", json.dumps(job).encode())) for job in jobs])
