"""Sends in a transaction that holds the last place of a pool or a server, and leaves the app none."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import leveret
import psycopg
import pytest
from leveret._tasks.publishing import connection_of
from support.processes import until

pytestmark = pytest.mark.long("waits for a connection that does not come")

PATIENCE = 120


def ship(order: int) -> int:
    return order


@pytest.fixture
def url(postgres):
    """The direct URL of a schema that exists and has no queues."""
    made = postgres.new_url()
    with leveret.App(made) as app:
        connection_of(app).client()
    return made


@pytest.fixture(scope="module")
def pooler(postgres):
    return postgres.pooler("default_pool_size = 1")


def through(address, url):
    return f"{address}?{url.partition('?')[2]}"


def results_of(url, jobs):
    with leveret.App(url) as app:
        app.task(ship)
        with app.worker():
            return [app.job(job.id).result(PATIENCE) for job in jobs]


def test_a_fresh_app_sends_while_its_transaction_holds_the_pool(pooler, url):
    with leveret.App(through(pooler, url)) as app, psycopg.connect(pooler, prepare_threshold=None) as db:
        db.execute("SELECT 1")
        sender = app.task(ship).options(transaction=db)
        jobs = [sender.send(0), *sender.send_many([(1,), (2,)])]
        db.commit()
        with app.worker():
            assert [job.result(PATIENCE) for job in jobs] == [0, 1, 2]


def test_so_does_a_coroutine(pooler, url):
    async def main(task):
        db = await asyncpg.connect(pooler, statement_cache_size=0)
        async with db.transaction():
            sender = task.options(transaction=db)
            jobs = [await sender.send_async(0), *await sender.send_many_async([(1,), (2,)])]
        await db.close()
        return jobs

    with leveret.App(through(pooler, url)) as app:
        assert results_of(url, asyncio.run(main(app.task(ship)))) == [0, 1, 2]


def test_a_warm_app_sends_with_a_new_priority(pooler, url):
    with leveret.App(through(pooler, url)) as app, psycopg.connect(pooler, prepare_threshold=None) as db:
        task = app.task(ship)
        jobs = [task.send(0)]
        db.execute("SELECT 1")
        jobs += [task.options(transaction=db, priority="high").send(order) for order in range(1, 200)]
        db.commit()
        assert results_of(url, jobs) == list(range(200))


@pytest.mark.nightly("takes up to a minute, and CI has no time for it")
def test_jobs_run_although_their_sender_never_got_a_connection(postgres, url):
    limited = postgres.add_role("one_place", "secret", "CONNECTION LIMIT 1")
    postgres.sql(f"SELECT {url.rpartition('=')[2]}.allow('one_place', 'sender')", role="app")
    with psycopg.connect(limited) as db:
        db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        app = leveret.App(through(limited, url))
        sender = app.task(ship).options(transaction=db)
        jobs = [sender.options(priority="high").send(0), *(sender.options(shards=3).send(order) for order in (1, 2, 3))]
        db.commit()
        app.close(0)
    assert results_of(url, jobs) == [0, 1, 2, 3]


def test_a_send_waits_for_the_connection_that_creates_the_schema(postgres):
    postgres.add_role("late_creator", "secret", "CONNECTION LIMIT 0 IN ROLE app")
    url = through(postgres.url_of("late_creator"), postgres.new_url())
    postgres.sql("ALTER ROLE late_creator SET role = app")
    with leveret.App(url) as app, psycopg.connect(postgres.url) as db, ThreadPoolExecutor(1) as thread:
        query = f"SELECT query FROM pg_stat_activity WHERE pid = {db.info.backend_pid}"  # noqa: S608 - a number
        sent = thread.submit(app.task(ship).options(transaction=db).send, 1)
        until(lambda: sent.done() or "pg_proc" in postgres.sql(query), "the sender has looked for the schema")
        postgres.sql("ALTER ROLE late_creator CONNECTION LIMIT 1")
        job = sent.result(PATIENCE)
        db.commit()
        assert job.state() == "queued"


def test_another_database_is_refused_once_the_app_has_got_a_place(postgres, pooler, url):
    other = postgres.add_database("beside_the_pool")
    with leveret.App(through(other, url)) as there:
        connection_of(there).client()
    with leveret.App(through(pooler, url)) as app, psycopg.connect(other) as wrong:
        with psycopg.connect(pooler) as db:
            db.execute("SELECT 1")
            client = connection_of(app).client()
        client.stats("")
        with pytest.raises(ValueError, match="another database"):
            app.task(ship).options(transaction=wrong).send(1)
