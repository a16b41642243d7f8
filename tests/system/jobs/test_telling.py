"""Answers that race with each other and with their deadline, and answers in a transaction of the application."""

from __future__ import annotations

import asyncio
import secrets
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import leveret
import psycopg
import pytest
from support.postgresql_schema import connect, query, schema_of
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more


def reviews(url):
    app = leveret.App(url)

    @app.task(name="review")
    def review(timeout=None):
        return leveret.current_job().receive("answer", type=int, timeout=timeout, default="timed out")

    return app


def parked(app, chosen=None):
    job = app.tasks["review"].options(id=chosen).send()
    until(lambda: job.state() == "parked", "the job waits")
    return job


def wait_for_lock(url, function):
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'transactionid' AND query LIKE %s"
    until(lambda: query(url, waiting, f"%{schema_of(url)}%{function}%"), f"{function} waits for the transaction")


@pytest.fixture
def url(postgres):
    return postgres.new_url()


@pytest.fixture
def app(url):
    with reviews(url) as app, app.worker():
        yield app


@pytest.mark.parametrize("kind", ["memory", "sqlite", "postgresql", "rabbitmq"])
def test_of_answers_at_the_same_time_exactly_the_one_that_the_job_gets_is_true(kind, url_on, request):
    url = url_on("sqlite" if kind == "rabbitmq" else kind)
    if kind == "rabbitmq":
        url = f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url}"
    together = threading.Barrier(6)

    def answer(job, value):
        together.wait(PATIENCE)
        return app.job(job.id).tell("answer", value)

    with reviews(url) as app, app.worker(), ThreadPoolExecutor(6) as pool:
        for chosen in (None, "a", None, "b"):
            job = parked(app, chosen)
            assert list(pool.map(answer, [job] * 6, range(6))) == [n == job.result(PATIENCE) for n in range(6)]


@pytest.mark.parametrize("chosen", [None, "review-1"])
def test_an_answer_exists_only_after_its_commit_which_lets_the_job_out(url, chosen):
    with reviews(url) as app, connect(url) as connection:
        with app.worker():
            job = parked(app, chosen)
        assert job.tell("answer", 1, transaction=connection)
        connection.rollback()
        said = [job.tell("answer", each, transaction=connection) for each in ("é\0%s", 2, 3, 2)]
        assert said == [True, True, False, True]
        assert job.state() == "parked"
        connection.commit()
        assert job.state() == "queued"
        with app.worker():
            assert job.result(PATIENCE) == 2
        assert not job.tell("answer", 4, transaction=connection)


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("in_transaction", [True, False])
def test_a_second_answer_waits_for_the_open_transaction_and_other_jobs_do_not(app, url, commits, in_transaction):
    job = parked(app)
    with ThreadPoolExecutor() as pool, connect(url) as second, connect(url) as first:
        assert job.tell("answer", 1, transaction=first)
        later = pool.submit(lambda: job.tell("answer", 2, transaction=second if in_transaction else None))
        wait_for_lock(url, "v1_tell_in_transaction" if in_transaction else "v1_change_gates")
        assert app.tasks["review"].send(0).result(PATIENCE) == "timed out"
        (first.commit if commits else first.rollback)()
        assert later.result(PATIENCE) is not commits
    assert job.result(PATIENCE) == (1 if commits else 2)


@pytest.mark.parametrize("commits", [True, False])
def test_a_timeout_waits_for_an_answer_that_came_in_time(url, commits):
    with reviews(url) as app, connect(url) as connection:
        job = app.tasks["review"].send(0)
        assert job.tell("answer", 1, transaction=connection)
        with app.worker():
            wait_for_lock(url, "v1_change_gates")
            (connection.commit if commits else connection.rollback)()
            assert job.result(PATIENCE) == (1 if commits else "timed out")


def test_cleaning_lets_out_a_job_that_the_commit_could_not_see(url):
    with reviews(url) as app, connect(url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        job = app.tasks["review"].send()
        assert job.tell("answer", 1, transaction=connection)
        with app.worker():
            until(lambda: job.state() == "parked", "the job waits")
            connection.commit()
            query(url, "SELECT leveret.v1_clean(1e9::bigint, true)")  # as workers do every 5 s
            assert job.result(PATIENCE) == 1
    assert query(url, "SELECT entries FROM leveret.gate WHERE name LIKE 'told %'") == [(1,)]
    assert not query(url, "SELECT 1 FROM leveret.receipt WHERE expires = 1")


def test_a_coroutine_tells_with_the_role_of_a_sender(app, url, postgres):
    job, role = parked(app), f"role_{secrets.token_hex(4)}"
    address = postgres.add_role(role, "word")

    async def answer():
        connection = await asyncpg.connect(address)
        try:
            async with connection.transaction():
                with pytest.raises(TypeError, match="tell_async"):
                    job.tell("answer", 1, transaction=connection)
                return await job.tell_async("answer", 1, transaction=connection)
        finally:
            await connection.close()

    with pytest.raises(leveret.PublishRefused, match="allow"):
        asyncio.run(answer())
    query(url, "SELECT leveret.allow(%s, 'sender')", role)
    assert asyncio.run(answer())
    assert job.result(PATIENCE) == 1


def test_a_transaction_that_cannot_be_used_is_refused(app, url, url_on):
    job = parked(app)
    with pytest.raises(TypeError, match="transaction must be a connection"):
        job.tell("answer", 1, transaction="default")
    with connect(url, autocommit=True) as connection, pytest.raises(ValueError, match="autocommit"):
        job.tell("answer", 1, transaction=connection)
    query(url, "DROP FUNCTION leveret.v1_tell_in_transaction")
    with connect(url) as connection, pytest.raises(leveret.Unsupported, match="leveret setup"):
        job.tell("answer", 1, transaction=connection)
    with reviews(url_on("sqlite")) as other, connect(url) as connection:
        job = other.tasks["review"].send()
        with pytest.raises(leveret.Unsupported, match="is not PostgreSQL"):
            job.tell("answer", 1, transaction=connection)
