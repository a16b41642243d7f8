"""Everything stored has an end. The tests let time pass by moving the stored times back."""

# ruff: noqa: S608 - the statements have only names and numbers of this file

from __future__ import annotations

import fcntl
import json
import os
import re
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.parse import quote

import leveret
import pytest
from leveret import at_most, every
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of
from support.paths import ROOT
from support.postgresql_schema import connect, query, schema_of
from support.processes import LEVERET, PATIENCE, until

pytestmark = pytest.mark.more

DAY = 86_400_000
LOCK_OF_FIRST_SLOT, FIELD_TOP = 1 << 21, 136
"""Places in the sidecar of a SQLite file."""
BOTH = {
    **dict.fromkeys(["body", "ready", "delayed", "leased", "dead", "owner", "leader", "fact", "entry"], ()),
    "result": ("expires",),
    "once": ("expires",),
    "report": ("time", "expires"),
    "gate": ("expires",),
    "permit": ("rests_until",),
    "staged": ("expires",),
}
TIMES = {
    "sqlite": {
        **BOTH,
        **dict.fromkeys(["state", "queue", "consumer", "parked", "parked_count", "job_index", "migration"], ()),
        "cancelled": ("expires",),
    },
    "postgresql": {
        **BOTH,
        **dict.fromkeys(["schema_version", "leveret_migration", "counter"], ()),
        "queue": ("idle_since",),
        "receipt": ("expires",),
        "rest": ("until",),
        "cancelled": ("time", "needed"),
        "cleaning": ("time", "queues_at"),
    },
}
"""Each table, with the columns that decide when its rows go. `use_everything` must fill a new one."""
SINGLE_FACTS = re.compile(r"|erased|schedules-(call|seed|witness)|(declared|purged)/default(\.ordered\.\*)?(/.*)?")
"""Facts of which there is one for the broker, or for a queue that the code declares."""


class Database:
    def __init__(self, url):
        self.url = url
        self.kind = "sqlite" if url.startswith("sqlite") else "postgresql"

    def sql(self, statement):
        if self.kind == "postgresql":
            return query(self.url, statement)
        with closing(sqlite3.connect(self.url.removeprefix("sqlite:///"), timeout=PATIENCE)) as db, db:
            return db.execute(statement.replace("leveret.", "")).fetchall()

    def tables(self):
        of_postgresql = f"SELECT tablename FROM pg_tables WHERE schemaname = '{schema_of(self.url)}'"
        of_sqlite = "SELECT name FROM sqlite_schema WHERE type = 'table'"
        return {name for (name,) in self.sql(of_sqlite if self.kind == "sqlite" else of_postgresql)}

    def texts(self, statement):
        return {each if isinstance(each, str) else bytes(each).decode() for (each,) in self.sql(statement)}

    def queues(self):
        return self.texts("SELECT name FROM leveret.queue")

    def facts(self):
        there = "removed = 0" if self.kind == "sqlite" else "value IS NOT NULL"
        return self.texts(f"SELECT name FROM leveret.fact WHERE {there}")

    def age(self, days):
        for table in self.tables():
            for column in TIMES[self.kind][table]:
                self.sql(f"UPDATE leveret.{table} SET {column} = {column} - {days * DAY} WHERE {column} > {1000 * DAY}")

    def idle_queues(self):
        if self.kind == "sqlite":
            return self.texts("SELECT id FROM report WHERE kind = 'idle queue'")
        return self.texts("SELECT name FROM leveret.queue WHERE idle_since IS NOT NULL")


@pytest.fixture(params=["sqlite", "postgresql"])
def db(request, url_on):
    return Database(url_on(request.param))


def shop(url):
    app = leveret.App(url, name="shop", keep_dead=1)
    app.began, app.may_end = threading.Event(), threading.Event()

    @app.task(name="echo")
    def echo(value=None):
        leveret.current_job().set_progress(0.5, "half")
        return value

    @app.task(name="fail", max_retries=1, backoff=0.001)
    def fail():
        leveret.current_job().step("first", int, "1")
        raise ValueError("no")

    @app.task(name="long")
    def long():
        app.began.set()
        app.may_end.wait(PATIENCE)

    @app.task(name="limited", limit=[at_most(2, per=0.05, key="tenant"), at_most(1, key="tenant")])
    def limited(tenant):
        if leveret.current_job().step("first", time.time) > time.time() - 0.05:
            raise leveret.RetryAfter(0.06, hold_limit=True)
        return tenant

    @app.task(name="in_order", ordered=True, key="key")
    def in_order(key):
        return key

    @app.task(name="flow")
    def flow():
        job = leveret.current_job()
        job.sleep("nap", 0.01)
        return [*job.start("parts", [echo.args(1), echo.args(2)]).results(), job.receive("answer", type=int)]

    return app


def worker_of(url):
    """A worker of an application that stores nothing."""
    app = leveret.App(url, name="other")
    app.task(name="nothing", queue="other")(lambda: None)
    return app, app.worker()


def work_until(url, condition, what):
    app, worker = worker_of(url)
    with app, worker:
        until(condition, what)


def use_everything(url, db):
    with shop(url) as app:
        echo, flow = app.tasks["echo"], app.tasks["flow"]
        for tenant in range(3):
            echo.options(queue=f"tenant-{tenant}", priority="high").send()
            echo.options(queue=f"tenant-{tenant}", delay=3600).send()
            app.pause(f"tenant-{tenant}", until=datetime.now(UTC) + timedelta(seconds=1))
        for number in range(100):  # enough for SQLite to index their ids
            echo.options(queue="tenant-0", delay=3600, id=f"far-{number}").send()
        until(lambda: db.kind != "sqlite" or "job_index" in db.tables(), "the ids are indexed")
        subprocess.run([LEVERET, "purge", "tenant-0", "tenant-1", "tenant-2", "--yes", "--url", url], check=True)
        app.schedules.add("extra", every(hours=1), echo.args())
        with app.worker():
            running = app.tasks["long"].send()
            assert app.began.wait(PATIENCE)
            running.cancel()
            app.may_end.set()
            answered, cancelled = flow.options(id="flow-1").send(), flow.send()
            answered.tell("answer", 3)
            jobs = [
                echo.send(),
                echo.options(idempotency_key="key", delay=0.01).send(),
                echo.options(id="chosen").send(),
                app.tasks["in_order"].send("key"),
                *(app.tasks["limited"].send(tenant) for tenant in (1, 1, 1, 2)),
                app.schedules.run("extra"),
                answered,
            ]
            app.schedules.pause("extra")
            app.schedules.remove("extra")
            assert list(echo.send_many((n,) for n in range(5)).results(PATIENCE)) == [*range(5)]
            assert {end.state for end in app.results(jobs, PATIENCE)} == {"succeeded"}
            until(lambda: cancelled.state() == "parked", "the workflow waits")
            cancelled.cancel()
            assert [end.state for end in app.results([app.tasks["fail"].send()], PATIENCE)] == ["dead"]
            app.erase(jobs[0].id)
            until(lambda: not any(queue.dead for queue in app.queues()), "the dead job is deleted")


@pytest.mark.parametrize(
    "carrier", ["alone", pytest.param("rabbitmq", marks=pytest.mark.nightly("CI has the same tables without RabbitMQ"))]
)
def test_after_all_retentions_every_table_is_back_at_its_size(db, carrier, request):
    url = db.url
    if carrier == "rabbitmq":
        url = f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={quote(db.url, safe='')}"
    use_everything(url, db)
    assert db.tables() == TIMES[db.kind].keys(), "say when the rows of a new table go"

    def left():
        rows = {table: db.sql(f"SELECT * FROM leveret.{table}") for table in db.tables()}
        rows["queue"] = [name for name in db.queues() if not name.startswith(("default", "leveret.ended.leveret."))]
        rows["fact"] = [name for name in db.facts() if not SINGLE_FACTS.fullmatch(name)]
        rows["fact"] = [name for name in rows["fact"] if not re.match(r"priority/default|schedules.*/shop", name)]
        rows["parked_count"] = rows.get("parked_count", [])[2:]  # one for each queue of the code
        # One for the store's owner; the worker's own.
        sizes = {"state": 1, "schema_version": 1, "cleaning": 1, "counter": 3, "once": 1, "report": 2, "leader": 2}
        sizes["job_index"] = 1  # how far it has read
        sizes |= {"migration": 6, "leveret_migration": 7}
        return {table: found for table, found in rows.items() if len(found) > sizes.get(table, 0)}

    def is_clean_but_for_the_worker():
        return not left().keys() - {"owner", "consumer", "fact"} and not [
            *filter(re.compile("tenant").search, db.facts())
        ]

    db.age(40)
    with shop(url) as app, app.worker():
        until(lambda: {name for name in db.queues() if re.fullmatch(r"tenant-\d", name)} <= db.idle_queues(), "marks")
    db.age(40)
    with shop(url) as app, app.worker():
        try:
            until(is_clean_but_for_the_worker, "all has expired")
        except AssertionError as error:
            error.add_note(str(left()))
            raise
    assert left() == {}


def test_only_idle_queues_go_and_a_sender_that_knew_them_goes_on(db):
    with shop(db.url) as app:
        echo = app.tasks["echo"]
        echo.send().cancel()
        connection_of(app).client().set_facts([("declared/default/shop", b'["echo"]')])  # as `leveret worker` does
        for queue in ("idle", "used-again", "paused", "waiting"):
            echo.options(queue=queue).send().cancel()
            echo.options(queue=queue, priority="low").send().cancel()
        echo.options(queue="waiting", delay=1000 * 86_400).send()
        app.pause("paused")
        db.age(1)
        work_until(db.url, lambda: {"idle", "used-again"} <= db.idle_queues(), "the idle queues are marked")
        with shop(db.url) as other:
            other.tasks["echo"].options(queue="used-again").send().cancel()
        db.age(31)
        work_until(db.url, lambda: "idle" not in db.queues(), "the idle queue is removed")
        assert {"default", "used-again", "paused", "waiting", "waiting.priority.low"} <= db.queues()
        assert not [name for name in db.queues() | db.facts() if "idle" in name]
        job = echo.options(queue="idle", priority="low").send(7)
        assert "idle.priority.low" in {queue.name for queue in app.queues()}
        app.worker(queues=["idle"]).run_until_idle(PATIENCE)
        assert job.result(PATIENCE) == 7


def test_on_sqlite_no_queue_goes_while_a_program_of_an_earlier_release_has_the_file_open(url_on, tmp_path):
    db = Database(url_on("sqlite"))
    with shop(db.url) as app:
        app.tasks["echo"].options(queue="idle").send().cancel()
    work_until(db.url, lambda: "idle" in db.idle_queues(), "the queue is marked")
    db.age(31)
    db.sql("INSERT INTO cancelled VALUES (1, 'old/1', 1, 0)")  # goes in the same transaction as the queue would
    with (tmp_path / "jobs.db-bell").open("r+b") as bell:
        # What such a program leaves in the sidecar: a lock on its slot, and no time (bell_layout.hpp).
        fcntl.lockf(bell, fcntl.LOCK_EX, 1, LOCK_OF_FIRST_SLOT)
        bell.seek(FIELD_TOP)
        bell.write((1).to_bytes(4, sys.byteorder))
        bell.flush()
        script = "import sys, test_expiry as t; d = t.Database(sys.argv[1]); "
        script += "t.work_until(d.url, lambda: not d.sql('SELECT * FROM cancelled'), 'the step is made')"
        path = os.pathsep.join([str(ROOT / "tests"), str(Path(__file__).parent)])
        subprocess.run([sys.executable, "-c", script, db.url], check=True, env={**os.environ, "PYTHONPATH": path})
        assert "idle" in db.queues()
    work_until(db.url, lambda: "idle" not in db.queues(), "the queue is removed")


def test_on_postgresql_queues_of_setup_stay_and_a_removed_one_returns_with_any_job(postgres):
    db = Database(postgres.new_url())
    subprocess.run([LEVERET, "setup", "--queue", "monthly", "--url", db.url], check=True)
    with shop(db.url) as app, connect(db.url) as connection:
        echo = app.tasks["echo"].options(queue="idle")
        echo.send().cancel()
        db.age(1)
        work_until(db.url, lambda: "idle" in db.idle_queues(), "the queue is marked")
        job = echo.options(transaction=connection).send()
        db.age(31)
        work_until(db.url, lambda: "idle" not in db.queues(), "the queue is removed during the transaction")
        connection.commit()
        db.age(1)
        work_until(db.url, lambda: "idle" in db.queues(), "the queue is back")
        assert job.state() == "queued"
    assert db.sql("SELECT leveret.send('echo', queue => 'monthly')")


def test_old_cancellations_go_unless_a_message_has_their_job(db):
    with shop(db.url) as app:
        far = app.tasks["echo"].options(delay=1000 * 86_400, queue="far")
        for _ in range(6):  # more than one step of the search reads
            far.send("x" * 900_000)
        first = far.send().id
        far.send({"id": "moved"})
    moved = 'é"\\/7'
    line = json.dumps({"task": "echo", "id": moved, "retry_count": 1}).encode() + b"\n"
    as_bytes = (lambda data: f"x'{data.hex()}'") if db.kind == "sqlite" else (lambda data: f"'\\x{data.hex()}'")
    db.sql(f"UPDATE leveret.body SET data = {as_bytes(line)} WHERE msg = (SELECT max(msg) FROM leveret.body)")
    now = time.time_ns() // 1_000_000
    ages = {first: 32, moved: 32, "young/1": 29, **{f"gone/{n}": 32 for n in range(6000)}}
    if db.kind == "sqlite":
        columns, rows = "expires", [(f"'{id_}'", now + (30 - age) * DAY) for id_, age in ages.items()]
    else:
        columns, rows = "time", [(as_bytes(id_.encode()), now - age * DAY) for id_, age in ages.items()]
    values = ", ".join(f"({n}, {id_}, {at}, false)" for n, (id_, at) in enumerate(rows, 1))
    db.sql(f"INSERT INTO leveret.cancelled (n, id, {columns}, terminate) VALUES {values}")
    work_until(db.url, lambda: db.sql("SELECT count(*) FROM leveret.cancelled")[0][0] <= 3, "the old ones are gone")
    assert db.texts("SELECT id FROM leveret.cancelled") == {first, moved, "young/1"}


def test_old_keys_go_from_a_file_to_which_nobody_writes(url_on):
    db = Database(url_on("sqlite"))
    with shop(db.url) as app:
        for key in range(5):
            app.tasks["echo"].options(idempotency_key=str(key)).send()
    db.age(2)
    with shop(db.url) as app:
        app.queues()
        until(lambda: db.texts("SELECT key FROM once") == {"owner of the store"}, "the keys are gone")


@pytest.mark.parametrize("kind", ["command", "program"])
def test_a_worker_without_schedules_deletes_old_dead_jobs(kind, url_on, tmp_path, monkeypatch):
    monkeypatch.setenv("LEVERET_SCHEDULES", "false")
    url = url_on("sqlite")
    with shop(url) as app, ExitStack() as stack:
        app.tasks["fail"].send()
        assert app.worker().run_until_idle(PATIENCE).dead == 1
        if kind == "program":
            stack.enter_context(app.worker())
        else:
            code = f"import leveret\napp = leveret.App({url!r}, keep_dead=1)\n@app.task\ndef fail(): ...\n"
            (tmp_path / "tasks.py").write_text(code)
            worker = stack.enter_context(subprocess.Popen([LEVERET, "worker", "tasks:app"], cwd=tmp_path))
            stack.callback(worker.terminate)
        until(lambda: not any(queue.dead for queue in app.queues()), "the dead job is deleted")


@pytest.mark.parametrize(("idle", "with_series"), [(100, 102), (102, 2)])
def test_many_idle_queues_get_no_series(idle, with_series, url_on):
    with shop(url_on("memory")) as app:
        client = connection_of(app).client()
        for name in ("named", *map(str, range(idle))):
            client.declare(name)
        app.tasks["echo"].send()
        paused = next(samples for name, _, _, samples in Reader(client).read(["named"]) if name.endswith("_paused"))
        assert len(paused) == with_series
