"""The decision that plain and async calls share, and the cost of the hooks in the event loop."""

from __future__ import annotations

import asyncio
import sys

import leveret
import pytest
from leveret import current_job
from leveret.testing import Engine


@pytest.fixture
def app():
    return leveret.App("memory://")


@pytest.mark.parametrize("is_in_step", [True, False])
def test_a_stored_stop_iteration_stays_one(app, is_in_step):
    # The decision is a coroutine, also for a plain handler. Raised there, it would become a RuntimeError.
    caught = []

    @app.task
    def flow() -> None:
        job = current_job()
        try:
            if is_in_step:
                job.step("first", next, iter(()))
            elif not caught:
                next(iter(()))
            job.step("second", int)
        except Exception as error:  # noqa: BLE001 - its class is the subject
            caught.append(type(error))
            job.undo("release", int)
            job.sleep("pause", 1)

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(2)
        assert (job.state(), caught) == ("succeeded", [StopIteration] * 2)


async def computing():
    pass


async def yielding():
    await asyncio.sleep(0)


async def sleeping():
    await asyncio.sleep(0.001)


async def with_timeout():
    async with asyncio.timeout(3600):  # noqa: ASYNC100 - only the timeout is to be counted
        pass


async def with_task():
    await asyncio.create_task(computing())


@pytest.mark.parametrize(
    ("work", "usual"), [(computing, 0), (yielding, 1), (sleeping, 11), (with_task, 13), (with_timeout, 16)]
)
def test_the_hooks_cost_a_job_without_steps_few_calls(app, work, usual):
    # docs/adr/0087-hooks-in-the-event-loop.md has the exact numbers.
    calls = []

    def count(frame, event, _argument):
        if event == "call" and "/_workflows/" in frame.f_code.co_filename:
            calls.append(frame.f_code.co_name)

    @app.task
    async def plain() -> None:
        await work()  # the first timer or task of a job costs a little more
        before = sys.getprofile()
        sys.setprofile(count)
        try:
            for _ in range(10):
                await work()
        finally:
            sys.setprofile(before)

    with app:
        job = plain.send()
        app.worker().run_until_idle()
        job.result(60)
    assert usual / 2 <= len(calls) / 10 <= usual * 1.5  # they depend on the version of Python
