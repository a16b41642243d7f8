"""Workflows that must not start twice, and many coroutines that wait for the store."""

import asyncio
import os

import leveret
import pytest
from support.processes import PATIENCE, Worker, until

pytestmark = pytest.mark.more

TASKS = """
import time, leveret
app = leveret.App()

@app.task
def pay(file: str) -> None:
    leveret.current_job().step("reserve", int)
    with open(file, "a") as charges:
        charges.write("x")
    raise ConnectionError

@app.task(max_crashes=1)
def charge(file: str) -> None:
    open(file, "w").close()
    time.sleep(600)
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


def test_a_payment_that_is_cancelled_before_its_worker_is_killed_has_one_end(tmp_path):
    (tmp_path / "tasks.py").write_text(TASKS)
    url, began = f"sqlite:///{tmp_path}/jobs.db", tmp_path / "began"
    place = {"cwd": tmp_path, "environment": {**os.environ, "LEVERET_URL": url}}
    with leveret.App(url) as app:
        with Worker("tasks:app", **place) as first:
            job = app.send_task("charge", [str(began)], queue="default", max_crashes=1)
            until(began.exists, "it has begun")
            job.cancel()
            first.process.kill()
        with Worker("tasks:app", "--queue", "other", **place):
            until(lambda: any(queue.ready for queue in app.queues()), "its message has returned")
        assert job.state() == "queued"
        with Worker("tasks:app", **place), pytest.raises(leveret.JobDead):
            job.result(PATIENCE)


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
