"""A Python task's backoff applies after its process has died."""

import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import leveret
import pytest
from leveret._admin.jobs.lookup import look_up
from leveret._tasks.publishing import connection_of
from support.processes import LEVERET, PATIENCE

pytestmark = pytest.mark.more

HOUR, YEAR = 3600, 365 * 86_400
TASKS = f"""
import os, threading, time, leveret
from leveret.celery import Celery
if os.path.exists("broken"): threading.Event().wait()
celery = Celery("shop", broker="sqlite:///jobs.db")

@celery.task(name="of_celery", acks_late=True, retry_backoff={HOUR}, retry_backoff_max={HOUR}, retry_jitter=False)
def of_celery(): os._exit(1)

app = celery.leveret

def later(failures):
    print(failures, file=open("asked", "a"), flush=True)
    return (failures - 1) * {HOUR}

def crash(): os._exit(1)
async def crash_async(): os._exit(1)
def crash_once(): leveret.current_job().retry_count or os._exit(1)
def break_app(): open("broken", "w"); os._exit(1)

app.task(name="pair", backoff=({YEAR}, {YEAR}))(crash)
app.task(name="function", backoff=later)(crash)
app.task(name="coroutine", backoff=later)(crash_async)
app.task(name="limit", backoff=later, hard_limit=0.1)(lambda: threading.Event().wait())
app.task(name="raises", backoff=lambda _: 1 / 0)(crash_once)
app.task(name="exits", backoff=lambda _: os._exit(1))(crash_once)
app.task(name="hangs", backoff=lambda _: threading.Event().wait())(crash_once)
app.task(name="breaks", backoff=later)(break_app)

@app.batch_task(name="batch", size=2, backoff=later)
def batch(numbers: list[int]) -> None: os._exit(1)
"""


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("tasks.py").write_text(TASKS)
    with leveret.App("sqlite:///jobs.db") as app:
        yield app


@contextmanager
def worker(*options, **variables):
    command = [LEVERET, "worker", "tasks:app", "--queue", "default", "--threads", "1", *options]
    with Path("log").open("w") as log, subprocess.Popen(command, stderr=log, env=os.environ | variables) as process:
        try:
            yield
        finally:
            process.terminate()
            sys.stderr.write(Path("log").read_text())


def after_failures(app, job, count, patience=PATIENCE):
    end = time.monotonic() + patience
    while (found := app.find_job(job.id)) is None or len(found.attempts) < count:
        assert time.monotonic() < end
        time.sleep(0.05)
    return found


def seconds_to_wait(app, job, failures):
    assert after_failures(app, job, failures).state == "scheduled"
    return look_up(connection_of(app).client(), job.id).job.due / 1000 - time.time()


def test_the_backoff_applies_after_a_crash_and_after_a_hard_limit(app):
    # One job at a time: if another one crashes the process that calls the function, the worker asks again.
    with worker("--preload"):
        assert 1 < seconds_to_wait(app, app.send_task("pair", queue="default"), 1) <= YEAR
        for name, failures in ("function", 2), ("limit", 2), ("of_celery", 1):
            assert HOUR / 2 < seconds_to_wait(app, app.send_task(name, queue="default"), failures) <= HOUR + 1
    assert sorted(Path("asked").read_text().split()) == ["1", "1", "2", "2"]


@pytest.mark.parametrize(("task", "args"), [("batch", [1]), ("coroutine", [])])
def test_it_applies_to_jobs_that_crash_together(app, task, args):
    jobs = [app.send_task(task, args, queue="default") for _ in range(2)]
    with worker("--preload", "--processes", "2"):
        for job in jobs:
            assert HOUR / 2 < seconds_to_wait(app, job, 2) <= HOUR + 1


@pytest.mark.parametrize("task", ["raises", "exits", pytest.param("hangs", marks=pytest.mark.nightly("waits 15 s"))])
def test_the_workers_backoff_applies_if_the_function_gives_no_answer(app, task):
    with worker("--preload"):
        app.send_task(task, queue="default").result(PATIENCE)
    assert f'cannot use the backoff of "{task}"' in Path("log").read_text().replace("\\", "")


@pytest.mark.nightly("waits five minutes")
def test_a_job_does_not_wait_forever_for_a_process_that_cannot_start(app):
    with worker("--grace", "1", "--no-schedules"):
        after_failures(app, app.send_task("breaks", queue="default"), 1, 300 + PATIENCE)
    assert "backoff_unanswered" in Path("log").read_text()
