"""A job is parked at one gate, but none of its branches stalls behind a `receive`."""

import asyncio

import leveret
import pytest
from leveret.testing import Engine


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("first", ["child", "answer"])
def test_each_branch_goes_on_while_the_other_still_waits(order, first):
    app, done, runs = leveret.App(), [], []

    @app.task
    def render():
        leveret.current_job().receive("ready", timeout=30 * 86_400)

    @app.task
    async def publish():
        job = leveret.current_job()
        runs.append(1)

        async def approve():
            await job.receive_async("ok", timeout=30 * 86_400)
            await job.step_async("thank", done.append, "answer")

        async def prepare():
            await job.call_async("render", render.options(id="render").args(), timeout=30 * 86_400)
            await job.step_async("ask", done.append, "child")

        await asyncio.gather(*[approve(), prepare()][::order])

    with Engine(app) as engine:
        job = publish.send()
        engine.advance(2 * 86_400)
        assert len(runs) < 100
        events = {"child": lambda: app.job("render").tell("ready"), "answer": lambda: job.tell("ok")}
        events.pop(first)()
        engine.advance(3600)
        assert (job.state(), done) == ("parked", [first])
        events.popitem()[1]()
        engine.run_until_idle()
        assert (job.state(), len(done)) == ("succeeded", 2)
