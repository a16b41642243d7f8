"""`Engine(transactions=True)`, and chosen ids for many jobs in a transaction."""

import asyncio
import subprocess
import sys
from contextlib import closing, suppress

import leveret
import psycopg
import psycopg2
import pytest
from leveret.testing import Engine
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session


@pytest.fixture
def confirm(app):
    return app.task(name="confirm")(lambda order: order)


@pytest.fixture
def session(tmp_path):
    with Session(create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=NullPool)) as made:
        yield made


@pytest.fixture
def connection(postgres):
    with psycopg.connect(postgres.url) as made:
        yield made


@pytest.mark.parametrize(("kind", "savepoint"), [("session", "begin_nested"), ("connection", "transaction")])
def test_only_committed_jobs_exist(app, confirm, request, kind, savepoint):
    given = request.getfixturevalue(kind)
    inside, nested = confirm.options(transaction=given), getattr(given, savepoint)
    with Engine(app, transactions=True) as engine:
        lost = inside.send("rolled back")
        given.rollback()
        order = [1]
        jobs = [inside.send(order)]
        order.clear()
        with suppress(KeyError), nested():
            with nested():
                inside.send("in a savepoint of a savepoint")
            raise KeyError
        with nested():
            jobs += inside.send_many(confirm.options(id=f"order-{n}").args(n) for n in (2, 2, 3))
        ids = [job.id for job in jobs]
        assert (engine.sent(), engine.run_until_idle().succeeded) == ([], 0)
        with pytest.raises(RuntimeError, match="still open"):
            jobs[0].result()
        given.commit()
        assert engine.run_until_idle().succeeded == 3
        assert [job.result() for job in jobs] == [app.job(each).result() for each in ids] == [[1], 2, 2, 3]
        assert ([job.duplicate for job in jobs], lost.state()) == ([False, False, True, False], "unknown")
        inside.send("committed after the test")
    with Engine(app, transactions=True) as engine:
        given.commit()
        assert engine.sent() == []


def test_an_eager_job_sees_the_committed_rows_and_the_commit_raises_its_error(app, session):
    @app.task(ordered=True, key="order", unique_until="end")
    def share(order: int) -> float:
        with session.get_bind().connect() as other:
            return other.scalar(text("SELECT count(*) FROM orders")) / order

    with Engine(app, transactions=True, eager=True):
        session.execute(text("CREATE TABLE orders (n)"))
        first, again = share.options(transaction=session).send_many([(2,), (2,)])
        session.execute(text("INSERT INTO orders VALUES (1)"))
        session.commit()
        assert (first.result(), again.id) == (0.5, first.id)
        share.options(transaction=session).send(0)
        with pytest.raises(ZeroDivisionError):
            session.commit()


@pytest.mark.parametrize("eager", [False, True])
def test_coroutines_send_with_their_commits(app, confirm, postgres, eager):
    async def send():
        database = create_async_engine(postgres.url.replace(":", "+asyncpg:", 1), poolclass=NullPool)
        async with AsyncSession(database) if eager else await psycopg.AsyncConnection.connect(postgres.url) as given:
            inside = confirm.options(transaction=given)
            await inside.send_async(1)
            await given.rollback()
            jobs = [await inside.send_async(2), *await inside.send_many_async([(3,)])]
            assert engine.sent() == []
            await given.commit()
        return jobs

    with Engine(app, transactions=True, eager=eager) as engine:
        jobs = asyncio.run(send())
        assert engine.run_until_idle().succeeded == (0 if eager else 2)
        assert [job.result() for job in jobs] == [job.args[0] for job in engine.sent()] == [2, 3]


def test_a_connection_that_cannot_be_followed_is_refused(app, confirm, postgres, connection):
    with Engine(app, transactions=True, eager=True), closing(psycopg2.connect(postgres.url)) as old:
        for given in (old, connection):
            with pytest.raises(leveret.Unsupported, match="cannot follow its commit"):
                confirm.options(transaction=given).send(1)
        connection.autocommit = True
        with pytest.raises(ValueError, match="autocommit mode"):
            confirm.options(transaction=connection).send(1)


_DJANGO = """
import django, leveret
from asgiref.sync import async_to_sync
from django.conf import settings
from django.db import connection, transaction
from leveret.testing import Engine

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
app = leveret.App("memory://")
say = app.task(name="say", transaction=connection)(lambda word: print(word))
with Engine(app, transactions=True, eager=True):
    say.send("outside")
    with transaction.atomic():
        say.send("plain")
        async_to_sync(say.send_async)("async")
        with transaction.atomic():
            say.send("rolled-back")
            transaction.set_rollback(True)
        print("commit")
"""


def test_djangos_atomic_blocks_count_on_any_database():
    said = subprocess.check_output([sys.executable, "-c", _DJANGO], text=True)
    assert said.split() == ["outside", "commit", "plain", "async"]


def test_many_jobs_have_their_ids_in_a_real_transaction(postgres, connection):
    with leveret.App(postgres.new_url()) as app:
        confirm = app.task(name="confirm")(lambda order: order)
        jobs = confirm.options(transaction=connection).send_many(confirm.options(id=f"o{n}").args(n) for n in (1, 2))
        assert list(app.jobs()) == []
        connection.commit()
        assert list(jobs.ids) == [job.id for job in app.jobs()] == ["o1", "o2"]
