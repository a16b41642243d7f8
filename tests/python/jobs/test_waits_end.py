"""A wait ends when no result can come, and goes on while one can."""

import asyncio
import contextlib
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import leveret
import psycopg
import pytest
from leveret import _core
from leveret._admin.jobs.diagnose import why
from leveret._jobs.watch import Watch
from leveret._tasks.publishing import connection_of
from support.processes import until

pytestmark = pytest.mark.more

GONE = "has no trace of the job: its result was not kept, has expired or was dropped"
PATIENCE = 100


@pytest.fixture
def delete(tmp_path):
    """Deletes rows behind the back of all programs."""

    def run(script):
        with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db", timeout=60)) as file:
            file.executescript(f"BEGIN IMMEDIATE; {script}; COMMIT")

    return run


@pytest.fixture
def looks(monkeypatch):
    """The jobs that waits have looked up."""
    seen, look = [], Watch.look

    def counted(watch):
        row = look(watch)
        seen.append(watch.place)
        return row

    monkeypatch.setattr(Watch, "look", counted)
    return seen


async def listed(results):
    return [each async for each in results]


def test_each_kind_of_wait_ends_when_the_message_is_gone(app, delete):
    jobs = app.task(name="echo")(lambda n: n).send_many([(1,), (2,)])
    delete("DELETE FROM body; DELETE FROM ready")
    waits = [
        lambda: jobs[0].result(PATIENCE),
        lambda: list(jobs.results(PATIENCE)),
        lambda: list(app.as_completed(jobs, PATIENCE)),
        lambda: asyncio.run(jobs[1].result_async(PATIENCE)),
        lambda: asyncio.run(listed(jobs.results_async(PATIENCE))),
        lambda: asyncio.run(listed(app.as_completed_async(jobs, PATIENCE))),
    ]
    with ThreadPoolExecutor(len(waits)) as threads:
        errors = [each.exception() for each in [threads.submit(wait) for wait in waits]]
    assert [(type(error), GONE in str(error)) for error in errors] == [(leveret.NotFound, True)] * len(waits)


def test_a_wait_ends_when_the_result_was_dropped(app, delete):
    task = app.task(name="echo", idempotency_key="n")(lambda n: n)
    first = task.send(1).id
    app.worker().run_until_idle(60)
    delete("DELETE FROM result")
    again = task.send(1)
    assert (again.id, again.duplicate) == (first, True)
    with pytest.raises(leveret.NotFound, match=GONE):
        again.result(PATIENCE)
    with pytest.raises(leveret.NotFound, match="it was never sent there, or its result was not kept"):
        app.job(first).result(PATIENCE)


def test_a_chosen_id_is_waited_for_until_its_job_has_come_and_gone(app, looks, delete):
    task = app.task(name="echo")(lambda n: n)
    with ThreadPoolExecutor(1) as threads:
        waiting = threads.submit(app.job("order-17").result, PATIENCE)
        until(lambda: len(looks) >= 2, "the wait has found nothing twice")
        task.options(id="order-17").send(1)
        sent = len(looks)
        until(lambda: len(looks) > sent, "the wait has seen the job")
        delete("DELETE FROM body; DELETE FROM ready; DELETE FROM result")
        assert GONE in str(waiting.exception())


def test_a_job_in_the_open_transaction_of_another_program_is_waited_for(postgres, looks):
    url = postgres.new_url()
    with leveret.App(url) as app, psycopg.connect(url.partition("?")[0]) as database, ThreadPoolExecutor(2) as threads:
        task = app.task(name="echo")(lambda n: n)
        kept = task.options(transaction=database).send(1)
        with database.transaction(force_rollback=True):
            lost = task.options(transaction=database).send(2)
        waits = [threads.submit(app.job(job.id).result, PATIENCE) for job in (kept, lost)]
        until(lambda: len(looks) >= 4, "both waits have found nothing twice")
        database.commit()
        app.worker().run_until_idle(60)
        assert waits[0].result() == 1
        assert isinstance(waits[1].exception(), leveret.NotFound)


def test_a_short_wait_looks_up_nothing(app, looks, monkeypatch):
    monkeypatch.setattr(_core, "first_look", PATIENCE)  # a busy machine makes any wait long
    task = app.task(name="echo")(lambda n: n)
    with app.worker():
        assert (task.send(1).result(60), asyncio.run(task.send(2).result_async(60))) == (1, 2)
    assert looks == []


def test_many_long_waits_share_a_few_look_ups():
    watches = [_core.ResultWatch(f"order-{n}/1", "", was_sent=True) for n in range(1000)]
    assert sum(watch.take_turn() for watch in watches) < 100
    assert min(watch.seconds_to_look for watch in watches[-10:]) > 0


def test_a_timeout_says_that_no_worker_knows_the_task(app, url):
    app.task(name="known")(lambda: None)
    with leveret.App(url) as notebook, app.worker():
        until(app.workers, "the worker has reported")
        job = notebook.task(name="cell")(lambda: None).send()
        for asked in (job, app.job(job.id)):
            with pytest.raises(leveret.ResultTimeout, match='no worker of queue "default" knows the task "cell"'):
                asked.result(0.01)


def test_why_says_that_the_child_of_a_parent_is_gone(app, delete):
    mail = app.task(name="mail", queue="mail")(lambda: None)
    parent = app.task(name="fulfil")(lambda: [*leveret.current_job().start("mail", [mail.args()]).results()]).send()
    app.worker(queues=["default"]).run_until_idle(60)
    delete("DELETE FROM body WHERE msg IN (SELECT msg FROM ready); DELETE FROM ready")
    assert "its message is gone, so it will never end" in why(connection_of(app).client(), parent.id)


def test_a_wait_for_an_erased_job_ends_also_with_a_chosen_id(app):
    app.task(name="echo")(lambda n: n).options(id="order-17").send(1)
    app.worker().run_until_idle(60)
    assert app.erase("order-17") == 1
    assert (app.job("order-17").state(), app.find_job("order-17")) == ("unknown", None)
    with pytest.raises(leveret.NotFound, match='job "order-17": the job has finished, and was erased'):
        app.job("order-17").result(PATIENCE)
