"""What jobs do that are sent in a transaction of the application, on a real PostgreSQL."""

from __future__ import annotations

import asyncio
import os
import queue
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import leveret
import psycopg
import pytest
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret.testing import Engine
from support.pages import blocks, write_file
from support.paths import ROOT
from support.processes import until

PATIENCE = 120


def ship(order: int, note: str = "") -> int:  # noqa: ARG001 - it makes jobs larger
    return order


@pytest.fixture
def url(postgres):
    return postgres.new_url()


@pytest.fixture
def app(url):
    with leveret.App(url) as opened:
        yield opened


@pytest.fixture
def db(postgres):
    with psycopg.connect(postgres.url) as connection:
        yield connection


def ready(app):
    """Return how many messages wait in each queue that has any."""
    return {each["queue"]: each["ready"] for each in connection_of(app).client().stats("") if each["ready"]}


def test_a_rollback_to_a_savepoint_takes_only_its_jobs_away(app, db):
    sender = app.task(ship).options(transaction=db)
    with db.transaction():
        with db.transaction():
            kept = sender.send(1)
        with db.transaction(force_rollback=True):
            lost = sender.send(2)
        with pytest.raises(RuntimeError, match="still open"):
            kept.result()
    with pytest.raises(leveret.NotFound, match="rolled back"):
        lost.result()
    with app.worker():
        assert kept.result(PATIENCE) == 1
    assert (kept.queue, lost.state()) == ("default", "unknown")


def test_every_way_to_wait_raises_until_the_commit(app, db):
    jobs = app.task(ship).options(transaction=db).send_many([(1,), (2,)])

    async def listed(results):
        return [each async for each in results]

    ways = [
        lambda: list(jobs.results(PATIENCE)),
        lambda: list(app.results(jobs, PATIENCE)),
        lambda: list(app.as_completed(jobs, PATIENCE)),
        lambda: asyncio.run(listed(jobs.results_async(PATIENCE))),
        lambda: asyncio.run(listed(app.results_async(jobs, PATIENCE))),
    ]
    for wait in ways:
        with pytest.raises(RuntimeError, match="commit first"):
            wait()
    db.commit()
    with app.worker():
        assert [len(wait()) for wait in ways] == [2] * len(ways)


def test_options_place_jobs_as_without_a_transaction(app, db):
    sender = app.task(ship).options(transaction=db)
    late = sender.options(delay=3600).send(1)
    assert sender.options(priority="high").send(2).queue == app.tasks["ship"].options(priority="high").send(2).queue
    for order in range(6):
        sender.options(queue="wide", shards=3).send(order)
    app.send_task("other", [1], queue="named", transaction=db)
    assert sum(ready(app).values()) == 1
    db.commit()
    assert late.state() == "scheduled"
    waiting = ready(app)
    assert [waiting.pop(name) for name in ("wide", "wide.shard.1", "wide.shard.2", "named")] == [2, 2, 2, 1]
    assert list(waiting.values()) == [2]


def test_jobs_of_an_ordering_key_run_in_order(app, db):
    ran = {key: [] for key in range(5)}

    @app.task(ordered=True, key="key")
    def step(key: int, number: int) -> int:
        ran[key].append(number)
        return number

    sender = step.options(transaction=db)
    jobs = sender.send_many((number % 5, number) for number in range(100))
    last = sender.send(0, 100)
    db.commit()
    with app.worker(threads=2):
        assert [*jobs.results(PATIENCE), last.result(PATIENCE)] == list(range(101))
    assert ran == {key: list(range(key, 101, 5)) for key in range(5)}


@pytest.mark.parametrize("option", ["idempotency_key", "id"])
def test_a_key_is_taken_with_the_commit_and_free_after_a_rollback(app, db, option):
    plain = app.task(ship).options(**{option: "order-1"})
    inside = plain.options(transaction=db)
    first, second = inside.send(1), inside.send(2)
    assert first.id == second.id
    db.rollback()
    with pytest.raises(leveret.NotFound):
        second.result()
    kept = inside.send(3)
    db.commit()
    duplicate = inside.send(4)
    db.rollback()
    assert duplicate.id == plain.send(5).id == kept.id
    with app.worker():
        assert duplicate.result(PATIENCE) == kept.result(PATIENCE) == 3


def test_send_many_finds_duplicates_among_its_jobs_and_earlier_ones(app, db):
    task = app.task(idempotency_key="order")(ship)
    earlier = task.send(2)
    jobs = task.options(transaction=db).send_many([(3,), (2,), (1,), (3,)])
    db.commit()
    assert (jobs[1].id, jobs[3].id, ready(app)) == (earlier.id, jobs[0].id, {"default": 3})
    with app.worker():
        assert list(jobs.results(PATIENCE)) == [3, 2, 1, 3]


@pytest.mark.parametrize(("end", "result"), [("commit", 1), ("rollback", 2)])
def test_a_second_sender_of_a_key_waits_for_the_first_transaction(postgres, app, db, end, result):
    task = app.task(ship).options(idempotency_key="k")
    task.options(transaction=db).send(1)
    with psycopg.connect(postgres.url) as other, ThreadPoolExecutor(1) as thread:
        second = thread.submit(task.options(transaction=other).send, 2)
        blocked = f"SELECT cardinality(pg_blocking_pids({other.info.backend_pid}))"
        until(lambda: db.execute(blocked).fetchone() == (1,), "the second sender waits")
        getattr(db, end)()
        job = second.result(PATIENCE)
    with app.worker():
        assert job.result(PATIENCE) == result


def test_middleware_gives_headers_and_ids_and_hears_of_the_end(url, db):
    ended = queue.Queue()

    class Notes(leveret.Middleware):
        def sending(self, job):
            job.headers["tenant"] = "ann"
            job.id = "order-2" if job.args == (2,) else None

        def ended(self, job):
            ended.put((job.args[0], job.headers["tenant"], job.id == "order-2"))

    with leveret.App(url, middleware=[Notes()]) as app:
        jobs = app.task(ship).options(transaction=db).send_many([(1,), (2,), (3,)])
        db.commit()
        with app.worker():
            assert list(jobs.results(PATIENCE)) == [1, 2, 3]
            heard = sorted(ended.get(timeout=PATIENCE) for _ in jobs)
    assert heard == [(1, "ann", False), (2, "ann", True), (3, "ann", False)]


def test_jobs_are_signed(url, db, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "one:" + "s" * 32)
    with leveret.App(url) as app:
        sender = app.task(ship).options(transaction=db)
        jobs = [sender.send(1), sender.options(idempotency_key="k").send(2)]
        db.commit()
        with app.worker():
            assert [job.result(PATIENCE) for job in jobs] == [1, 2]


def test_a_job_that_is_cancelled_before_the_commit_does_not_run(app, db):
    job = app.task(ship).options(transaction=db).send(1)
    job.cancel()
    db.commit()
    with app.worker(), pytest.raises(leveret.JobCancelled):
        job.result(PATIENCE)


@pytest.mark.parametrize("ordered", [False, True])
def test_send_many_goes_on_beyond_one_query(app, db, ordered):
    task = app.task(**({"ordered": True, "key": "order"} if ordered else {}))(ship)
    jobs = task.options(transaction=db).send_many((order, "x" * 10_000) for order in range(500))
    assert ready(app) == {}
    db.commit()
    assert len(jobs.messages) == sum(ready(app).values()) < 150
    with app.worker():
        assert list(jobs.results(PATIENCE)) == list(range(500))


def test_the_jobs_before_a_wrong_one_are_in_the_transaction(app, db):
    sender = app.task(ship).options(transaction=db)
    assert len(sender.send_many([])) == 0
    with pytest.raises(leveret.SendManyError, match="2 jobs before it are in the transaction") as caught:
        sender.send_many([(1,), (2,), ("three",), (4,)])
    assert isinstance(caught.value.__cause__, TypeError)
    db.commit()
    assert [job.state() for job in caught.value.accepted] == ["queued"] * 2


def test_a_transaction_with_an_old_snapshot_sends_to_a_new_queue(app, db):
    db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    db.execute("SELECT 1")
    job = app.task(ship).options(transaction=db).send(1)
    db.commit()
    assert job.state() == "queued"


def test_other_errors_of_the_database_stay_those_of_the_driver(app, db):
    db.read_only = True
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        app.task(ship).options(transaction=db).send(1)


def test_a_database_with_a_schema_of_the_same_name_is_another_one(postgres, url, app):
    other = postgres.add_database("with_leveret")
    with leveret.App(f"{other}?{url.partition('?')[2]}") as there, psycopg.connect(other) as connection:
        there.task(ship).send(1)
        with pytest.raises(ValueError, match="another database"):
            app.task(ship).options(transaction=connection).send(2)
        connection.execute("SELECT 1")  # the transaction has not failed
        connection.commit()
        assert ready(there) == {"default": 1}


def test_a_schema_that_was_created_again_is_still_the_brokers(postgres, url, app, db):
    task = app.task(ship)
    task.send(1)
    postgres.sql(f"DROP SCHEMA {url.rpartition('=')[2]} CASCADE")
    with leveret.App(url) as again:
        again.task(ship).send(2)
    task.options(transaction=db).send(3)
    db.commit()
    assert ready(app) == {"default": 2}


def test_the_role_of_the_connection_needs_the_right_to_send(postgres, url, app):
    task = app.task(ship)
    with psycopg.connect(postgres.add_role("shop_in_transaction", "secret")) as connection:
        with pytest.raises(leveret.PublishRefused, match=r"allow\('ROLE', 'sender'\)"):
            task.options(transaction=connection).send(1)
        connection.rollback()
        postgres.sql(f"SELECT {url.rpartition('=')[2]}.allow('shop_in_transaction', 'sender')", role="app")
        job = task.options(transaction=connection).send(1)
    assert job.state() == "queued"


def test_other_brokers_refuse(db, tmp_path):
    for url in (f"sqlite:///{tmp_path}/jobs.db", "memory://"):
        with leveret.App(url) as app:
            sender = app.task(ship).options(transaction=db)
            with pytest.raises(leveret.Unsupported, match="is not PostgreSQL"):
                sender.send(1)
            with pytest.raises(leveret.Unsupported, match="is not PostgreSQL"):
                asyncio.run(sender.send_many_async([(1,)]))


def test_a_schedule_cannot_have_a_transaction(app, db):
    with pytest.raises(ValueError, match="leave out transaction="):
        app.schedules.add("often", leveret.every(seconds=60), app.task(ship).options(transaction=db).args(1))


@pytest.mark.parametrize("eager", [False, True])
def test_a_test_engine_sends_immediately(eager):
    app = leveret.App("memory://")
    sender = app.task(ship).options(transaction=object())
    with Engine(app, eager=eager) as engine:
        jobs = [sender.send(1), asyncio.run(sender.send_async(2)), *sender.send_many([(3,)])]
        jobs += asyncio.run(sender.send_many_async([(4,)]))
        assert engine.run_until_idle().succeeded == (0 if eager else 4)
        assert [job.result() for job in jobs] == [1, 2, 3, 4]


@pytest.mark.long("starts Python with each driver")
def test_each_program_of_the_manual_ships_its_order(postgres, url, tmp_path):
    postgres.sql("CREATE TABLE orders (id serial, item text)", role="app")
    environment = {**os.environ, "LEVERET_URL": url, "DATABASE_URL": postgres.url}
    programs = [block for block in blocks((ROOT / "docs/frameworks/transactions.md").read_text()) if block.title]
    for block in programs:
        write_file(block, tmp_path)
    for block in programs[1:]:
        subprocess.run([sys.executable, block.title], cwd=tmp_path, env=environment, check=True)
    with ExitStack() as stack:
        stack.callback(postgres.sql, "DROP TABLE orders")
        app = stack.enter_context(leveret.App(url))
        assert int(postgres.sql("SELECT count(*) FROM orders")) == ready(app)["default"] == len(programs) - 1


def test_a_sender_of_a_waiting_duplicate_keeps_it_from_starting_until_the_commit(postgres, app, db):
    postgres.sql("CREATE TABLE changes (number int)", role="app")

    @app.task(unique_until="start")
    def count_changes() -> int:
        return int(postgres.sql("SELECT count(*) FROM changes"))

    waiting = count_changes.send()
    db.execute("INSERT INTO changes VALUES (1)")
    assert count_changes.options(transaction=db).send().id == waiting.id
    later = app.task(ship)
    with app.worker(threads=2):
        until(lambda: waiting.state() != "queued", "the worker has received the job")
        assert later.send(1).result(30) == 1
        db.commit()
        assert waiting.result(PATIENCE) == 1


def test_transactions_that_overlap_do_not_keep_a_unique_job_waiting_forever(postgres, app, db):
    task = app.task(unique_until="start")(ship)
    first = task.send(1)
    assert task.options(transaction=db).send(1).id == first.id
    newest = first
    with app.worker(threads=2), psycopg.connect(postgres.url) as other:

        def gets_a_new_job():
            nonlocal newest
            newest = task.options(transaction=other).send(1)
            other.commit()
            return newest.id != first.id

        until(gets_a_new_job, "the waiting worker has let the key expire")
        assert first.result(PATIENCE) == 1
        # The first transaction is still open, and some job must start after its commit.
        with pytest.raises(leveret.ResultTimeout):
            newest.result(0.5)
        db.commit()
        assert newest.result(PATIENCE) == 1


def test_async_middleware_runs_in_the_senders_loop(postgres, url):
    loops = []

    class Notes(leveret.Middleware):
        async def sending(self, _job):
            loops.append(asyncio.get_running_loop())

    async def main(task):
        async with await psycopg.AsyncConnection.connect(postgres.url) as connection:
            await task.options(transaction=connection).send_async(1)
            await task.options(transaction=connection).send_many_async([(2,), (3,)])
        assert loops == [asyncio.get_running_loop()] * 3

    with leveret.App(url, middleware=[Notes()]) as app:
        asyncio.run(main(app.task(ship)))
        assert ready(app) == {"default": 2}


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
def test_the_encoding_of_the_database_does_not_matter(postgres, encoding):
    url = postgres.add_database(f"transaction_{encoding.lower()}", f"ENCODING '{encoding}' TEMPLATE template0")
    with leveret.App(url) as app:
        with psycopg.connect(url) as connection:
            job = app.task(ship).options(transaction=connection, idempotency_key="兔").send(1, "兔")
        with app.worker():
            assert job.result(PATIENCE) == 1


def test_the_connection_may_go_through_a_pooler(postgres, app):
    with psycopg.connect(postgres.pooler(), prepare_threshold=None) as connection:
        job = app.task(ship).options(transaction=connection).send(1)
    assert job.state() == "queued"


def test_a_job_that_is_too_large_leaves_the_transaction_usable(app, db):
    sender = app.task(ship).options(transaction=db)
    with pytest.raises(leveret.SendManyError, match="64 MiB") as caught:
        sender.send_many([(1,), (2, "x" * (64 << 20)), (3,)])
    assert caught.value.index == 1
    db.commit()
    assert ready(app) == {"default": 1}


def test_the_signature_is_compiled_once_for_all_transactions(app, db):
    task = app.task(ship)
    first, second = (spec_of(task.options(transaction=db)) for _ in range(2))
    assert first.compiled() is second.compiled()


@pytest.mark.parametrize("once", [{"id": "order-1"}, {"idempotency_key": "order-1", "unique_until": "end"}])
def test_a_key_that_only_an_older_snapshot_shows_drops_no_job_silently(app, db, once):
    sender = app.task(ship).options(**once)
    earlier = sender.send(1)
    db.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    db.execute("SELECT 1")
    assert earlier.cancel()
    with pytest.raises(psycopg.errors.SerializationFailure):
        sender.options(transaction=db).send(2)
    db.rollback()
    job = sender.options(transaction=db).send(2)
    db.commit()
    assert job.state() == "queued"
