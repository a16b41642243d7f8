"""A worker that was suspended starts no job that was cancelled in the meantime."""

import asyncio
import contextlib
import json
import os
import signal
import sqlite3
import time
from pathlib import Path

import leveret
import pytest
from support.processes import PATIENCE, Worker, python, until

pytestmark = pytest.mark.long("each test starts a worker")

APP = """
import asyncio, os, time
from pathlib import Path
import leveret

app = leveret.App()

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@app.task(name="plain")
def plain(text):
    note(text)
    if text == "first":
        Path("pid").write_text(str(os.getpid()))
        while not Path("go").exists():
            time.sleep(0.001)
        note("done")

@app.task(name="coroutine")
async def coroutine(text):
    await asyncio.to_thread(plain, text)
"""
THREADS = """
import json, os, signal, sys
os.chdir(sys.argv[1])
os.environ.update(json.loads(sys.argv[3]))
from shop import app
with app.worker(threads=1, queues=[sys.argv[2]]):
    while True:
        signal.pause()
"""
LONG_ENOUGH = 0.3
"""Seconds of a suspension that a worker notices."""


def is_stopped(pid):
    states = [(task / "stat").read_text().rpartition(") ")[2][0] for task in Path(f"/proc/{pid}/task").iterdir()]
    return set(states) == {"T"}


def suspend(pid, broker):
    """Stop a process, at a moment at which it does not keep others from writing."""

    def stop():
        os.kill(pid, signal.SIGCONT)
        time.sleep(0.01)
        os.kill(pid, signal.SIGSTOP)
        until(lambda: is_stopped(pid), "it is stopped")
        if not broker.url.startswith("sqlite"):
            return True
        with (
            contextlib.closing(sqlite3.connect(broker.folder / "queue.db", timeout=0.1)) as file,
            contextlib.suppress(sqlite3.OperationalError),
        ):
            file.execute("BEGIN IMMEDIATE")
            return True
        return False

    until(stop, "it is stopped outside a transaction")


@contextlib.contextmanager
def working(broker, pool):
    """Run a worker with one thread, and yield the id of its process."""
    (broker.folder / "shop.py").write_text(APP)
    # SQLite's news takes 50 ms, and RabbitMQ's needs a round trip after 500 messages. So jobs would be first.
    environment = {"LEVERET_URL": broker.url, "LEVERET_FAULT_POINT": "round:PAUSE"}
    if pool == "threads":
        with python(THREADS, str(broker.folder), broker.queue, json.dumps(environment)) as program:
            yield program.pid
        return
    words = ["--queue", broker.queue, "--processes", "1", "--threads", "1", "--concurrency", "1"]
    with Worker("shop:app", *words, environment=os.environ | environment, cwd=broker.folder) as worker:
        yield worker.pid
        worker.stop()
    assert not any("cancelled_jobs_unknown" in line for line in worker.log)


def cancel_while_suspended(broker, *, pool, task="plain", children=True, count=1):
    """Suspend a worker in the first job of a message, cancel `count` jobs behind it, and return what has run."""
    notes, pid = broker.folder / "notes", broker.folder / "pid"
    with leveret.App(broker.url) as app, working(broker, pool) as worker:

        @app.task(name=task, queue=broker.queue)
        def send(text): ...

        jobs = send.send_many([("first",), *[("cancelled",)] * count, ("last",)])
        until(lambda: pid.exists() and pid.read_text() != "", "the first job runs")
        stopped = {worker, int(pid.read_text())} if children else {worker}
        for each in stopped:
            suspend(each, broker)
        for number in range(count, 0, -1):
            jobs[number].cancel()
        time.sleep(LONG_ENOUGH)
        (broker.folder / "go").touch()
        if not children:
            until(lambda: "done" in notes.read_text(), "the child has finished its job")
        for each in sorted(stopped, key=lambda each: each == worker):
            os.kill(each, signal.SIGCONT)
        jobs[-1].result(PATIENCE)
        with pytest.raises(leveret.JobCancelled):
            jobs[1].result(PATIENCE)
    return notes.read_text().split()


@pytest.mark.parametrize(
    ("broker", "pool", "count"),
    [
        ("sqlite", "threads", 1),
        ("sqlite", "processes", 1),
        ("postgresql", "threads", 600),
        ("rabbitmq", "threads", 600),
    ],
    indirect=["broker"],
)
def test_a_suspended_worker_reads_the_cancellations_before_it_goes_on(broker, pool, count):
    assert cancel_while_suspended(broker, pool=pool, count=count) == ["first", "done", "last"]


def test_children_wait_for_their_suspended_worker_process(broker):
    assert cancel_while_suspended(broker, pool="processes", children=False) == ["first", "done", "last"]


@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
def test_a_coroutine_that_waited_for_room_waits_for_the_cancellations_too(broker):
    ran = cancel_while_suspended(broker, pool="processes", task="coroutine", children=False)
    assert ran == ["first", "done", "last"]


def test_a_coroutine_that_is_cancelled_while_it_waits_for_room_does_not_start(tmp_path):
    app = leveret.App(f"sqlite:///{tmp_path}/jobs.db")
    began = []

    @app.task
    async def wait(number):
        began.append(number)
        while not leveret.current_job().cancelled:  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(0.005)

    with app, app.worker(threads=1, concurrency=1):
        first, second = wait.send_many([(1,), (2,)])
        until(lambda: began == [1], "the first job runs")
        second.cancel()
        first.cancel()
        with pytest.raises(leveret.JobCancelled):
            second.result(PATIENCE)
    assert began == [1]
