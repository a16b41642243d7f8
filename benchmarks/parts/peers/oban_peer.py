"""Oban with uvloop, and results that are recorded with their jobs. As a program, this file is its worker."""

import asyncio
import base64

import erlpack
import oban
import oban.schema
import uvloop
from effects import QUEUE, URL, effects, ran

runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
client: oban.Oban


@oban.worker(queue=QUEUE)
class Work:
    """The task."""

    async def process(self, job: oban.Job) -> oban.Record:
        """Count a job."""
        return oban.Record(ran(job.args["number"]))


def open() -> None:  # noqa: A001 - what site_senders.py calls
    """Connect. The first sender creates the tables."""
    global client  # noqa: PLW0603 - made here, because a loop does not survive a fork
    pool = runner.run(oban.Oban.create_pool(URL, min_size=1, max_size=1))
    if effects.read()[0] == 0:
        runner.run(oban.schema.install(pool))
    client = oban.Oban(pool=pool)


def send(number: int) -> oban.Job:
    """Send a job, and run the loop until it is sent."""
    return runner.get_loop().run_until_complete(client.enqueue(Work.new({"number": number, "value": number % 25})))


def results(sent: list[oban.Job], seconds: float) -> list[int]:
    """Wait for the results."""

    async def read(job: oban.Job) -> int:
        while "return" not in job.meta:
            await asyncio.sleep(0.01)
            job = await client.get_job(job.id)
        return erlpack.unpack(base64.b64decode(job.meta["return"] + "=="))

    return [runner.run(asyncio.wait_for(read(job), seconds)) for job in sent]


async def serve() -> None:
    """Run jobs until this process is ended."""
    queues = {QUEUE: {"limit": 100, "debounce_interval": 0.02}}
    async with oban.Oban(pool=await oban.Oban.create_pool(URL), queues=queues):
        await asyncio.Event().wait()


if __name__ == "__main__":
    runner.run(serve())
