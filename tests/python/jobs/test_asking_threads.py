"""Coroutines that ask about jobs do not wait for the event loop's own few threads."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import leveret
from support.processes import PATIENCE


def test_many_calls_are_answered_while_the_loops_threads_are_busy(url_on):
    async def ask(job, batch):
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, done.wait)
        try:
            async with asyncio.timeout(PATIENCE):
                assert await asyncio.gather(*(job.state_async() for _ in range(200))) == 200 * ["queued"]
                assert await job.progress_async() is None
                await job.tell_async("paid", 1)
                assert await job.cancel_async()
                assert await batch.cancel_async() == 2
        finally:
            done.set()

    with leveret.App(url_on("sqlite")) as app:
        task = app.task(name="order")(lambda: None)
        asyncio.run(ask(task.send(), task.send_many([(), ()])))
