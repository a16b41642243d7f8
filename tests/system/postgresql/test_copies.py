"""Copies and moves of the database: they work, or `leveret doctor` names the fault and `leveret setup` mends it."""

from __future__ import annotations

import subprocess
import threading

import leveret
import pytest
from leveret._admin.postgresql import Database
from leveret.cli import doctor
from support.postgresql_schema import connect, do_the_main_job, query, shop
from support.postgresql_server import PostgresServer, _program, new_schema
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

KEYS = """SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid) FROM pg_constraint
WHERE connamespace = 'leveret'::regnamespace AND contype IN ('p', 'u') ORDER BY 1, 2"""


def new_database(server):
    return server.add_database(new_schema())


def restore(source, target, *options):
    dump = subprocess.run([_program("pg_dump"), *options, source], check=True, capture_output=True).stdout
    subprocess.run([_program("psql"), "-Xq1", "-vON_ERROR_STOP=1", target], input=dump, check=True, capture_output=True)


def damage(url):
    """Return what `leveret doctor` says of a damaged schema, or None."""
    checks = doctor.Checks()
    doctor.examine_postgresql(checks, Database(url))
    [found] = [each for each in checks.found if each["check"] == "copies"]
    return None if found["status"] == "ok" else found["detail"]


def mend(url, *faults):
    for _ in range(2):  # doctor itself changes nothing
        said = damage(url)
        assert [fault for fault in (*faults, "run leveret setup as the role app") if fault not in said] == []
    Database(url).set_up([], {})
    assert damage(url) is None


def test_a_copy_without_rows_and_rights(postgres):
    original, copy = new_database(postgres), new_database(postgres)
    Database(original).set_up(["default"], {})
    assert damage(original) is None
    restore(original, copy, "--schema-only", "--no-privileges")
    mend(copy, "lacks its first rows", "its id is not set", "may call all its functions")
    with shop(copy) as app:
        echo = app.tasks["echo"]
        assert echo.options(delay=3600).send().cancel()
        with app.worker():
            assert echo.options(priority="high").send(1).result(PATIENCE) == [[1], {}]
        app.pause("default")
        assert query(copy, "SELECT paused FROM leveret.queues WHERE name = 'default'") == [(True,)]


def test_each_key_comes_back_and_no_job_goes(postgres):
    url = new_database(postgres)
    with shop(url) as app:
        do_the_main_job(app)
        waits = app.tasks["echo"].send(7).id
    keys = query(url, KEYS)
    query(url, ";".join(f"ALTER TABLE {table} DROP CONSTRAINT {name}" for table, name, _ in keys))
    for table in {table for table, _, _ in keys}:
        query(url, f"INSERT INTO {table} SELECT * FROM {table}")  # noqa: S608
    query(url, "INSERT INTO leveret.dead SELECT n, queue, 'other/1', record FROM leveret.dead LIMIT 1")
    mend(url, "the table queue lacks its key (name)")
    assert query(url, KEYS) == keys
    assert query(url, "SELECT count(*) FROM leveret.dead_jobs") == [(2,)]
    assert query(url, "SELECT id FROM leveret.jobs") == [(waits,)]
    with shop(url) as app, app.worker():
        assert app.job(waits).result(PATIENCE) == [[7], {}]


@pytest.mark.long("starts two servers")
def test_a_move_by_logical_replication():
    with PostgresServer("wal_level = logical") as old, PostgresServer() as new:
        with shop(old.url) as app:
            do_the_main_job(app)
            waiting = [app.tasks["echo"].send(n).id for n in range(3)]
        restore(old.url, new.url, "--schema-only")
        old.sql("CREATE PUBLICATION everything FOR ALL TABLES")
        new.sql(f"CREATE SUBSCRIPTION everything CONNECTION '{old.superuser_url}' PUBLICATION everything")
        new.sql("ALTER SYSTEM SET wal_retrieve_retry_interval = 20; SELECT pg_reload_conf()")
        until(lambda: new.sql("SELECT bool_and(srsubstate IN ('r', 's')) FROM pg_subscription_rel") == "t", "copied")
        new.sql("DROP SUBSCRIPTION everything")
        mend(new.url, "its sequence is behind its rows")
        with shop(new.url) as app:
            waiting += [app.tasks["echo"].send(n).id for n in range(3, 100)]
            with app.worker():
                assert [app.job(each).result(PATIENCE)[0][0] for each in waiting] == list(range(100))


@pytest.mark.long("starts two servers")
def test_finished_jobs_keep_their_order_after_a_restore_on_a_younger_server():
    def finish(url, numbers):
        with shop(url) as app, app.worker():
            for n in numbers:
                app.tasks["echo"].send(n).result(PATIENCE)

    def listed(url):
        with shop(url) as app:
            return [job.args[0] for job in app.jobs(state="succeeded")]

    with PostgresServer() as old, PostgresServer() as new:
        old.sql("DO $$ BEGIN FOR n IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$")
        finish(old.url, [1, 2])
        restore(old.url, new.url)
        finish(new.url, [3])
        mend(new.url, "listed as the newest")
        finish(new.url, [4])
        assert listed(new.url) == [4, 3, 2, 1]


def test_a_restore_under_a_running_batch_loses_none_of_its_jobs(postgres):
    names = new_schema(), new_schema()
    url, backup = map(postgres.add_database, names)
    begun, may_end = threading.Event(), [threading.Event(), threading.Event()]
    with shop(url) as app:

        @app.task
        def held(n: int) -> bool:
            begun.set()
            return may_end[n].wait(PATIENCE)

        jobs = held.send_many([(0,), (1,)])
        with app.worker(threads=1):
            assert begun.wait(PATIENCE)
            restore(url, backup)
            may_end[0].set()
            assert jobs[0].result(PATIENCE)
            postgres.sql("DROP DATABASE {0} WITH (FORCE); ALTER DATABASE {1} RENAME TO {0}".format(*names))
            may_end[1].set()
            assert [app.job(job.id).result(PATIENCE) for job in jobs] == [True, True]


@pytest.mark.parametrize("way", ["call", "start"])
def test_a_parent_sends_its_children_again_if_a_restore_has_lost_them(postgres, way):
    names = new_schema(), new_schema()
    url, backup = map(postgres.add_database, names)
    runs = []

    def lose_children():
        if len(runs) == 1:
            postgres.sql("DROP DATABASE {0} WITH (FORCE); ALTER DATABASE {1} RENAME TO {0}".format(*names))

    with shop(url) as app:

        @app.task
        def parent():
            runs.append(job := leveret.current_job())
            if len(runs) == 1:
                restore(url, backup)
            child = app.tasks["echo"].args(7)
            if way == "call":
                try:
                    return job.call("child", child)
                finally:
                    lose_children()
            children = job.start("children", [child])
            lose_children()
            return next(children.results())

        sent = parent.send()
        with app.worker(threads=1):
            until(lambda: len(runs) > 1, "the parent runs again")
            assert app.job(sent.id).result(PATIENCE) == [[7], {}]


def test_a_transaction_in_a_copy_next_to_the_original_is_refused(postgres):
    original, copy = new_database(postgres), new_database(postgres)
    with shop(original) as app:
        app.tasks["echo"].send()
        restore(original, copy)
        assert damage(copy) is None
        with connect(copy) as connection, pytest.raises(ValueError, match="another database"):
            app.tasks["echo"].options(transaction=connection).send()


@pytest.mark.long("starts two servers and a pooler")
def test_a_transaction_is_refused_on_another_server_but_not_after_a_restart():
    with PostgresServer() as server, shop(server.url) as direct, shop(server.pooler()) as pooled:
        tasks = [app.tasks["echo"] for app in (direct, pooled)]
        for echo in tasks:
            echo.send()
        copy = server.replica(synchronous=False)
        copy.promote()
        for echo in tasks:
            with connect(copy.url) as connection, pytest.raises(ValueError, match="another database"):
                echo.options(transaction=connection).send()
        server.restart()
        for echo in tasks:
            with connect(server.url) as connection:
                echo.options(transaction=connection).send()
        assert [each.sql("SELECT count(*) FROM leveret.jobs") for each in (server, copy)] == ["4", "2"]
