"""Timeouts around more nested tasks than a result passes within `ROUNDS` of the event loop."""

import asyncio
import threading
from functools import partial

import leveret
import pytest
from leveret._workflows.asyncio_support.postponing import ROUNDS
from leveret._workflows.journal.journal import Journal
from leveret.testing import Engine

LIMIT = 0.2


async def nested(depth, work):
    if not depth:
        return await work()
    async with asyncio.TaskGroup() as group:
        return group.create_task(nested(depth - 1, work))


async def of_asyncio(seconds, work):
    async with asyncio.timeout(seconds):
        await work()


async def of_job(seconds, work):
    with leveret.current_job().timeout("payment", seconds):
        await work()


@pytest.mark.parametrize("limited", [of_asyncio, of_job])
@pytest.mark.parametrize("slow", ["card", "quote"])
@pytest.mark.parametrize("depth", [ROUNDS + 8, 10 * ROUNDS])
def test_an_order_is_paid_once_if_its_deadline_passes_while_a_result_is_stored(limited, slow, depth, monkeypatch):
    paid, loops, put_step = [], [], Journal.put_step

    def put_late(journal, kind, name, members):
        if name == slow:
            is_over = threading.Event()
            loops[-1].call_soon_threadsafe(loops[-1].call_later, LIMIT, is_over.set)  # after the timeout's timer
            assert is_over.wait(60)
        return put_step(journal, kind, name, members)

    async def pay(way):
        paid.append(way)

    async def by_card():
        await leveret.current_job().step_async("quote", asyncio.sleep, 0)
        await leveret.current_job().step_async("card", pay, "card")

    async def order():
        job = leveret.current_job()
        loops.append(asyncio.get_running_loop())
        await job.step_async("order", int)
        try:
            # On a busy machine, making the tasks alone may take longer than LIMIT in every replay.
            await limited(60 if paid == ["card"] else LIMIT, partial(nested, depth, by_card))
        except* TimeoutError:
            await job.step_async("invoice", pay, "invoice")
        await job.sleep_async("pause", 1)

    monkeypatch.setattr(Journal, "put_step", put_late)
    with leveret.App("memory://") as app:
        task = app.task(name="order")(order)
        with Engine(app) as engine:
            job = task.send()
            engine.advance(3600)
            job.result(0)
    assert len(paid) == 1
