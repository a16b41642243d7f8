"""Jobs with ordered="strict", on each store."""

from __future__ import annotations

import asyncio
import json
import secrets
import subprocess
import threading
import uuid
from collections import defaultdict

import leveret
import psycopg
import pytest
from leveret import at_most
from support.compiled import compiled
from support.paths import PLUGINS
from support.postgresql_schema import connect, query, schema_of
from support.processes import LEVERET, PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.more


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq+sqlite", "rabbitmq+postgresql"])
def url(request, url_on):
    broker, _, store = request.param.rpartition("+")
    if not broker:
        return url_on(store)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on(store)}"


def ledger(url, **settings):
    """Return an app, its strict task, and the numbers that it has booked by account."""
    app, booked, failed = leveret.App(url), defaultdict(list), set()

    @app.task(name="child")
    def child():
        pass

    @app.task(name="book", **{"ordered": "strict", "key": "account", "backoff": 0.02, **settings})
    def book(account, number, how=""):
        job = leveret.current_job()
        if how in {"retry", "die"} and job.id not in failed:
            failed.add(job.id)
            raise (OSError if how == "retry" else leveret.Reject)("not now")
        if how == "sleep":
            job.sleep("think", 0.05)
        if how == "child":
            job.call("child", child.args())
        if how == "ask":
            job.receive("answer")
        booked[account].append(number)

    return app, book, booked


@pytest.mark.parametrize("limit", [[], [at_most(2), at_most(3, until="end"), at_most(500, per=1)]])
def test_a_job_keeps_its_turn_through_retries_waits_and_limits(url, limit, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", f"one:{'x' * 32}")
    app, book, booked = ledger(url, limit=limit)
    hows = ["retry", "", "sleep", "x" * 2**20, "child", ""]
    with app, app.worker(threads=3), app.worker(threads=3):
        jobs = book.send_many((key, number, how) for key in "abcd" for number, how in enumerate(hows))
        last = [book.send(key, 6) for key in "abcd"]
        assert [job.result(PATIENCE) for job in [*jobs, *last]] == [None] * 28
        assert list(app.limits()) == []
    assert booked == {key: list(range(7)) for key in "abcd"}


def test_more_keys_than_ordered_queues_run_at_the_same_time(url):
    app, together = leveret.App(url), threading.Barrier(20)

    @app.task(name="meet", ordered="strict", key="key", max_retries=0)
    def meet(key):
        return together.wait(PATIENCE) + 0 * key

    with app, app.worker(threads=20):
        assert sorted(meet.send_many((key,) for key in range(20)).results(PATIENCE)) == list(range(20))


def test_each_kind_of_end_passes_the_turn_on_and_a_replay_goes_last(url):
    app, book, booked = ledger(url)
    with app:
        dead = book.send("a", 0, "die")
        book.options(expires=0.001).send("a", 1)
        asking, waiting, _ = book.send_many([("a", 2, "ask"), ("a", 3), ("a", 4)])
        with app.worker():
            said = f'behind 1 job of its key a. The one in front is {asking.id}: it waits to be told "answer"'
            until(lambda: said in command("jobs", "why", waiting.id, "--url", url).stdout, "it names the job in front")
            (key,) = json.loads(command("limits", "--url", url, "--json").stdout)["limits"]
            assert (key["name"], key["key"], key["running"], key["waiting"]) == ("default.strict-order", "a", 1, 2)
            command("dead", "replay", dead.id, "--yes", "--queue", "default", "--url", url)
            last = book.send("a", 5)
            assert waiting.cancel()
            assert not booked
            asking.cancel()
            last.result(PATIENCE)
    assert booked == {"a": [4, 0, 5]}


def test_duplicates_take_no_place_and_a_purge_frees_the_key(url):
    app, book, booked = ledger(url)

    async def send_together():
        return await asyncio.gather(*(book.send_async("a", number) for number in range(3, 20)))

    with app:
        book.send_many([("a", -1)] * 3)
        command("purge", "default", "--yes", "--url", url)
        book.options(id="n0").send("a", 0)
        jobs = book.send_many(book.options(id=f"n{number}").args("a", number) for number in (1, 0, 2, 1))
        assert [(job.id, job.duplicate) for job in jobs] == [("n1", False), ("n0", True), ("n2", False), ("n1", True)]
        asyncio.run(send_together())
        assert app.worker().run_until_idle(PATIENCE).succeeded == 20
        assert not book.options(id="n0").send("a", 0).duplicate
    assert booked == {"a": list(range(20))}


def test_send_many_stores_the_jobs_before_a_wrong_one_in_order(url):
    app, book, booked = ledger(url)
    with app:
        with pytest.raises(leveret.SendManyError, match=r"must be a str or an int.*the 300 jobs before it are stored"):
            book.send_many((number % 30 if number != 300 else None, number) for number in range(310))
        app.worker(threads=4).run_until_idle(PATIENCE)
    assert booked == {key: list(range(key, 300, 30)) for key in range(30)}


@pytest.mark.parametrize("url", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.parametrize("action", [[], ["jobs", "cancel-all"], ["purge"]], ids=["Jobs.cancel", "cancel-all", "purge"])
def test_no_job_runs_behind_a_gap_while_a_moving_key_is_emptied(url, action):
    app, book, booked = ledger(url)
    with app:
        jobs = book.send_many(("a", number, "sleep" * (number % 10 == 9)) for number in range(2500))
        with app.worker():
            jobs[0].result(PATIENCE)
            _ = command(*action, "default", "--yes", "--url", url) if action else jobs.cancel()
            book.send("a", -1).result(PATIENCE)
    assert booked["a"] == [*range(len(booked["a"]) - 1), -1]


def test_a_worker_carries_the_turn_whatever_its_task_declares(url):
    app, book, _ = ledger(url)
    other, _, booked = ledger(url, ordered=False, key=None)
    with app, other:
        book.send_many(("a", number, "retry" * (number % 2)) for number in range(6))
        other.worker(threads=4).run_until_idle(PATIENCE)
    assert booked == {"a": list(range(6))}


@pytest.mark.parametrize(
    "url", ["sqlite", "rabbitmq+sqlite", pytest.param("postgresql", marks=pytest.mark.nightly)], indirect=True
)
def test_a_job_that_crashes_workers_keeps_its_turn_and_cpp_sends_in_the_same_order(url, tmp_path):
    plugin, log = compiled(PLUGINS / "strict.cpp"), tmp_path / "log"
    with leveret.App(url) as app:

        @app.native(name="append", ordered="strict", key=lambda *_: 17)
        def append(file: str, number: int) -> None: ...

        crashing = append.send(str(log), -1)
        append.send(str(log), 0)
        burst, exits = [LEVERET, "worker", plugin, "--url", url, "--burst", "--pool=threads", "--max-crashes=2"], []

        def has_ended():
            assert not log.exists()
            exits.append(subprocess.run(burst, capture_output=True, check=False, timeout=PATIENCE).returncode)
            return crashing.state() == "dead"

        until(has_ended, "it has crashed enough workers", 4 * PATIENCE)
        assert exits.count(70) > 2  # so it has been in quarantine
        with Worker(plugin, "--url", url, "--processes", "2"):
            refusal = app.send_task("send_four", [url, str(log)]).result(PATIENCE)
            append.send(str(log), 5).result(PATIENCE)
    assert "leave out the delay" in refusal
    assert log.read_text() == "012345"


def test_a_transaction_holds_up_no_key_and_its_jobs_come_before_later_sends(postgres):
    url, role = postgres.new_url(), f"role_{secrets.token_hex(4)}"
    app, _, booked = ledger(url)
    app.queues()
    sender, book, _ = ledger(f"{postgres.add_role(role, 'word')}?schema={schema_of(url)}")
    query(url, "SELECT leveret.allow(%s, 'sender')", role)
    with app, sender, connect(url) as db:
        with app.worker():
            with db.transaction(force_rollback=True):
                book.options(transaction=db).send("a", -1)
            with db.transaction():
                inside = book.options(transaction=db).send_many([("a", 1, "retry"), ("a", 2)])
                book.send("a", 0).result(PATIENCE)
            list(inside.results(PATIENCE))
        with db.transaction():
            cancelled = book.options(transaction=db).send("a", -2)
            book.options(transaction=db).send("a", 3, "retry")
        assert cancelled.cancel()
        book.send("a", 4)
        app.worker(threads=2).run_until_idle(PATIENCE)
    assert booked == {"a": [0, 1, 2, 3, 4]}


def test_a_later_send_stays_behind_a_transaction_that_joins_in_several_steps(postgres):
    url = postgres.new_url()
    app, book, _ = ledger(url)
    with app, connect(url) as db:
        book.send("a", 0, "ask")
        with db.transaction():
            book.options(transaction=db).send_many(("a", number) for number in range(4100))
        last = book.send("a", -1)
        with app.worker():
            until(lambda: last.state() == "parked", "workers have parked all")
        assert "behind 4,101 jobs" in command("jobs", "why", last.id, "--url", url).stdout


@pytest.mark.parametrize(
    "change",
    [
        "DROP FUNCTION leveret.v1_orders_keys",
        (
            "CREATE OR REPLACE FUNCTION leveret.own_functions() RETURNS regprocedure[] "
            "LANGUAGE sql RETURN ARRAY['leveret.v1_hello()'::regprocedure]"
        ),
    ],
    ids=["never upgraded", "set up again"],
)
def test_a_schema_of_an_earlier_release_refuses_until_its_owner_has_upgraded_it(postgres, change):
    url, role = postgres.new_url(), f"role_{secrets.token_hex(4)}"
    app, own, _ = ledger(url)
    app.queues()
    sender, book, _ = ledger(f"{postgres.add_role(role, 'word')}?schema={schema_of(url)}", limit=at_most(1))
    query(url, "SELECT leveret.allow(%s, 'sender')", role)
    with connect(url) as db:
        ask = f"SELECT {schema_of(url)}.v1_orders_keys()"
        db.execute(ask)
        db.commit()
        query(url, change)
        with pytest.raises(psycopg.errors.UndefinedFunction):  # also on a connection that has asked before
            db.execute(ask)
    with app, sender:
        for refused in (lambda: book.send("a", 0), lambda: sender.set_limit("book", 2)):
            with pytest.raises(leveret.Unsupported, match="run leveret setup"):
                refused()
        assert own.send("a", 1).state() == "queued"


def test_rabbitmq_needs_a_sql_store_of_its_own(node, url_on):
    store = url_on("sqlite")
    first, second = (node.add_vhost(uuid.uuid4().hex) for _ in range(2))
    app, book, _ = ledger(f"{first}?results={store}")
    with app:
        book.send("a", 0)
    for url, error, remedy in (
        (second, leveret.Unsupported, "results="),
        (f"{second}?results={store}", leveret.PublishRefused, "run leveret setup"),
    ):
        app, book, _ = ledger(url)
        with app:
            with pytest.raises(error, match=f"strict order.*{remedy}"):
                book.send("a", 0)
            with pytest.raises(leveret.SendManyError, match=f"strict order.*{remedy}"):
                book.send_many([("a", 0)])


@pytest.mark.nightly("parks 100,000 jobs")
@pytest.mark.parametrize("url", ["sqlite", "postgresql"], indirect=True)
def test_a_very_long_key_is_counted_in_part_and_holds_up_no_other(url):
    app, book, booked = ledger(url)
    with app:
        app.task(name="hold", ordered="strict", key="account")(hold_for_a_day).send("ann")
        jobs = book.send_many(("ann", number) for number in range(100_010))
        book.send("bob", 1)
        app.worker().run_until_idle(PATIENCE)
        assert booked == {"bob": [1]}
        for number, said in (99_000, "behind 99,001 jobs"), (100_009, "behind more than 100,001 jobs"):
            assert said in command("jobs", "why", jobs[number].id, "--url", url).stdout


def hold_for_a_day(account):
    leveret.current_job().sleep(account, 86_400)
