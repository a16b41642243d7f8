"""awa with uvloop, on either of its storage engines. As a program, this file is its worker."""

import asyncio
import json
import os
from dataclasses import dataclass

import awa
import uvloop
from effects import QUEUE, URL, effects, ran

ENGINE = "canonical" if os.environ["BENCH_VARIANT"] == "canonical" else "queue_storage"
client: awa.Client


@dataclass
class Work:
    """The arguments of a job."""

    number: int
    value: int


def open() -> None:  # noqa: A001 - what site_senders.py calls
    """Connect. The first sender creates the tables."""
    global client  # noqa: PLW0603 - made here, because its threads do not survive a fork
    client = awa.Client(URL, max_connections=1)
    if effects.read()[0] == 0:
        client.migrate()
        if ENGINE != "canonical":
            client.install_queue_storage()
    if (active := json.loads(client.storage_status())["active_engine"]) != ENGINE:
        raise SystemExit(f"awa uses the engine {active}, not {ENGINE}")


def send(number: int) -> None:
    """Send a job."""
    client.insert(Work(number, number % 25), queue=QUEUE)


async def serve() -> None:
    """Run jobs until this process is ended."""
    worker = awa.AsyncClient(URL)

    @worker.task(Work, queue=QUEUE)
    async def work(job: awa.Job) -> None:
        ran(job.args.number)

    role = "canonical_drain" if ENGINE == "canonical" else "auto"
    await worker.start([(QUEUE, 100)], poll_interval_ms=50, storage_transition_role=role)
    await asyncio.Event().wait()


if __name__ == "__main__":
    os.environ.update(AWA_COMPLETION_FLUSH_MS="20", AWA_COMPLETION_SHARDS="1")
    uvloop.run(serve())
