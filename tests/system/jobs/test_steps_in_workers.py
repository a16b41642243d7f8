"""Workflows that must not start twice, and many coroutines that wait for the store."""

import asyncio
import os

import leveret
import pytest
from support.processes import PATIENCE, Worker

pytestmark = pytest.mark.more

TASKS = """
import leveret
app = leveret.App()

@app.task
def pay(file: str) -> None:
    leveret.current_job().step("reserve", int)
    with open(file, "a") as charges:
        charges.write("x")
    raise ConnectionError
"""


def test_a_job_that_was_sent_to_start_only_once_is_not_retried_after_a_step(tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    url, charges = f"sqlite:///{tmp_path}/jobs.db", tmp_path / "charges"
    environment = {**os.environ, "LEVERET_URL": url}
    with leveret.App(url) as app, Worker("tasks:app", cwd=tmp_path, environment=environment):
        job = app.send_task("pay", [str(charges)], queue="default", max_crashes=1, max_retries=0)
        with pytest.raises(leveret.JobDead):
            job.result(PATIENCE)
    assert charges.read_text() == "x"


def test_more_coroutines_than_the_store_has_threads_store_their_steps_at_the_same_time(tmp_path):
    count = 200
    app, all_there = leveret.App(f"sqlite:///{tmp_path}/jobs.db"), asyncio.Barrier(count)

    async def meet(number):
        await all_there.wait()
        return number

    @app.task
    async def flow(number: int) -> int:
        return await leveret.current_job().step_async("meet", meet, number)

    with app, app.worker(threads=1, concurrency=count):
        assert list(flow.send_many((n,) for n in range(count)).results(timeout=PATIENCE)) == [*range(count)]
