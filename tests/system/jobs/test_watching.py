"""`job.watch()`."""

import asyncio
import queue
import re
import subprocess
import sys
import threading
import time
import uuid

import leveret
import pytest
from leveret import JobUpdate, Progress
from leveret._jobs import following
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.postgresql_server import PostgresServer
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

STORES = ["sqlite", "postgresql", "rabbitmq with sqlite"]


@pytest.fixture(params=["sqlite"])
def app(request, url_on):
    with leveret.App("?results=".join(map(url_on, request.param.split(" with ")))) as made:
        yield made


@pytest.fixture
def task(app):
    return app.task(queue=f"jobs-{uuid.uuid4().hex[:12]}", max_retries=0)


def first(updates, fits):
    deadline = time.monotonic() + PATIENCE
    while not fits(update := next(updates)):
        assert time.monotonic() < deadline, update
    return update


@pytest.mark.parametrize(
    ("app", "rows"), [*((each, 2000) for each in (*STORES, "rabbitmq")), ("sqlite", 0)], indirect=["app"]
)
def test_progress_is_followed_to_the_end_also_if_the_broker_has_too_much_of_it(app, task, rows, monkeypatch):
    monkeypatch.setattr(following, "_ROWS", rows)
    pages = queue.Queue()

    @task
    def scan() -> None:
        leveret.current_job().set_progress(0.5, "half")
        raise ValueError(pages.get(timeout=PATIENCE))

    job = scan.send()
    updates, other = job.watch(repeat=1), scan.options(delay=3600).send().watch()
    assert next(updates) == JobUpdate(job.state(), None)
    assert next(other).progress is None
    with app.worker(threads=1):
        assert first(updates, lambda update: update.progress).progress == Progress(0.5, "half")
        pages.put("torn")
        first(updates, lambda update: update.state == "dead")
    assert list(updates) == []


@pytest.mark.parametrize("app", STORES, indirect=True)
def test_the_progress_of_a_parent_is_the_share_of_its_children(app, task):
    @task
    def part(waits: int) -> None:
        if waits:
            leveret.current_job().receive("go")

    @task
    def whole() -> None:
        leveret.current_job().start("parts", [part.args(0), part.args(1)]).results()

    job = app.job(whole.options(id="book-17").send().id)
    updates = job.watch(repeat=1)
    with app.worker(threads=1):
        first(updates, lambda update: update == ("parked", (0.5, "1 of 2 children have ended")))
        job.cancel()
        assert list(updates)[-1].state == asyncio.run(job.state_async()) == "cancelled"


def test_only_repeat_yields_the_same_again_and_the_thread_ends_with_the_last_watcher(app):
    job = app.send_task("mail", queue="default")
    quiet, repeating = job.watch(), job.watch(repeat=0.01)
    assert [next(each).state for each in (quiet, repeating, repeating)] == ["queued"] * 3
    repeating.close()
    job.cancel()
    assert list(quiet) == [("cancelled", None)]
    assert list(app.job("never-sent").watch()) == [("unknown", None)]
    assert next(app.send_task("mail", queue="default").watch()).state == "queued"
    until(lambda: "leveret-watch" not in {each.name for each in threading.enumerate()}, "the thread has ended")


def test_a_watch_that_would_hang_or_spin_raises(app):
    job = app.send_task("mail", queue="default")

    async def block():
        job.watch()

    with pytest.raises(RuntimeError, match="watch_async"):
        asyncio.run(block())
    with pytest.raises(ValueError, match="repeat=0"):
        job.watch(repeat=0)
    updates = job.watch()
    next(updates)
    app.close()
    with pytest.raises(leveret.Closed):
        next(updates)


def test_in_a_test_the_engine_moves_the_job(app):
    mail = app.task(name="mail")(lambda: None)
    with Engine(app) as engine:
        job = mail.send()
        with pytest.raises(leveret.ResultTimeout, match="run_until_idle"):
            list(job.watch())
        updates = job.watch()
        assert next(updates).state == job.state() != "succeeded"
        engine.run_until_idle()
        assert list(updates) == [("succeeded", None)]


def test_a_program_that_watches_can_fork_and_exit(app):
    program = f"""
import os, leveret
job = leveret.App({app.url!r}).send_task("mail", queue="default")
updates = job.watch()
next(updates)
if os.fork() == 0:
    print(next(job.watch()).state)
else:
    os.wait()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, timeout=PATIENCE, check=True)
    assert done.stdout == b"queued\n"


@pytest.mark.long("starts a server that logs each query")
def test_a_thousand_watchers_make_at_most_twenty_queries_a_second_and_outlast_an_outage():
    async def watch(jobs):
        watchers = [job.watch_async() for job in jobs]
        assert {update.state for update in await asyncio.gather(*map(anext, watchers))} == {"queued"}
        began, before = time.monotonic(), len(server.log())
        await asyncio.to_thread(until, lambda: server.log()[before:].count(".v1_find_message") > 6, "some rounds")
        queries = len(re.findall(r"LOG: +(?:execute|statement)", server.log()[before:]))
        assert 6 < queries <= 20 * (time.monotonic() - began)
        server.restart()
        with leveret.App(url) as other:
            connection_of(other).client().cancel([job.id for job in jobs])
        assert {update.state for update in await asyncio.gather(*map(anext, watchers))} == {"cancelled"}

    with PostgresServer("log_statement = all", "log_parameter_max_length = 0") as server:
        url = server.new_url()
        with leveret.App(url) as sender:
            mail = sender.task(name="mail", unique_until="end")(lambda number: number)  # a message for each
            ids = list(mail.send_many((number,) for number in range(1000)).ids)
        with leveret.App(url) as app:
            asyncio.run(watch([app.job(each) for each in ids]))
