"""A SQLite file of each release gets the schema of a new one, and that of a later release can be used."""

import shutil
import sqlite3
from contextlib import closing

import leveret
import pytest
from support.database import run_sql
from support.paths import ROOT
from support.processes import PATIENCE
from support.processes import leveret as command

pytestmark = pytest.mark.more

RELEASED = ROOT / "tests/released"
FILES = sorted([*RELEASED.glob("*/jobs.sqlite"), *RELEASED.glob("*/rabbitmq-store/store.sqlite")])


def use(url):
    """Open a file, and change a gate, which makes the tables of gates."""
    with leveret.App(url) as app:
        app.task(name="one", queue="new")(lambda: leveret.current_job().step("step", int)).send()
        app.worker(queues=["new"]).run_until_idle(PATIENCE)


def definitions(url):
    tables = "SELECT name, sql FROM sqlite_schema WHERE name <> 'job_index'"  # only files with many jobs have that
    queries = (tables, "SELECT * FROM migration", "PRAGMA user_version")
    return [set(run_sql(url, query)) for query in queries]


@pytest.mark.parametrize("file", FILES, ids=lambda file: str(file.relative_to(RELEASED)))
def test_a_release_keeps_its_jobs_and_gets_the_schema_of_a_new_file(file, tmp_path):
    old, new = f"sqlite:///{shutil.copy(file, tmp_path / 'old.db')}", f"sqlite:///{tmp_path}/new.db"
    run_sql(old, "UPDATE result SET expires = 9000000000000")
    queries = ("SELECT msg, id, data FROM body", "SELECT * FROM dead", "SELECT * FROM result")
    before = {row for query in queries for row in run_sql(old, query)}
    use(old)
    use(new)
    assert definitions(old) == definitions(new)
    assert definitions(old)[2] == {(5,)}  # earlier releases refuse a higher one
    assert before <= {row for query in queries for row in run_sql(old, query)}


def test_a_locked_file_opens_and_gets_its_additions_from_the_next_program(tmp_path):
    path = shutil.copy(RELEASED / "2fe2a03/jobs.sqlite", tmp_path / "jobs.db")
    with closing(sqlite3.connect(path)) as other:
        other.execute("BEGIN IMMEDIATE")
        command("backup", str(path), str(tmp_path / "copy.db"))
    use(f"sqlite:///{path}")
    assert definitions(f"sqlite:///{path}")[1] == definitions(f"sqlite:///{tmp_path}/copy.db")[1]


def test_further_columns_of_a_later_release_stop_no_job_and_recover_loses_none(tmp_path):
    def opened(url):
        app = leveret.App(url)

        @app.task(name="limited", limit=leveret.at_most(1))
        def limited(n: int) -> int:
            return leveret.current_job().step("step", lambda: n)

        @app.task(name="parent")
        def parent() -> int:
            job = leveret.current_job()
            return sum(job.start("children", map(limited.args, range(4))).results()) + job.receive("more")

        return app

    use(url := f"sqlite:///{tmp_path}/jobs.db")
    run_sql(url, "INSERT INTO migration VALUES (99, 'later')")
    for (table,) in run_sql(url, "SELECT name FROM sqlite_schema WHERE type = 'table'"):
        for n, kind in enumerate(["INTEGER DEFAULT 7", "REAL DEFAULT 0.5", "TEXT DEFAULT 'a'", "BLOB", "INTEGER"]):
            run_sql(url, f"ALTER TABLE {table} ADD COLUMN later_{n} {kind}")
    later = definitions(url)
    with opened(url) as app:
        parked = app.tasks["parent"].send()
        app.worker().run_until_idle(PATIENCE)
        assert parked.state() == "parked"
        waiting = [app.tasks["limited"].options(delay=n / 1000).send(n).id for n in range(3)]
    assert definitions(url) == later
    command("recover", str(tmp_path / "jobs.db"), "--to", str(tmp_path / "saved.db"))
    with opened(f"sqlite:///{tmp_path}/saved.db") as app, app.worker():
        app.job(parked.id).tell("more", 10)
        assert [app.job(each).result(PATIENCE) for each in (parked.id, *waiting)] == [16, 0, 1, 2]
