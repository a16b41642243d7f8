"""Files that the manual gives readers to copy, and does not run itself, do what it says."""

from __future__ import annotations

import pytest
from support.pages import Page, blocks, write_file
from support.paths import ROOT


@pytest.fixture
def printed(tmp_path):
    """Return a function that runs a program next to the files of a page, and returns the lines that it printed."""

    def run(page, program):
        for block in blocks((ROOT / "docs" / page).read_text()):
            write_file(block, tmp_path)
        (tmp_path / "check.md").write_text(f"```python\nfrom leveret.testing import Engine\n{program}\n```\n")
        with Page(tmp_path / "check.md", tmp_path) as reader:
            reader.run()
        return reader.output.splitlines()

    return run


def test_the_workflow_of_the_readme_charges_once_and_waits_a_week(printed):
    program = """
from shop import app, order

with Engine(app) as engine:
    job = order.send(17)
    engine.advance(7 * 86_400 - 1)
    print(job.state())
    engine.advance(1)
    print(job.state())
"""
    assert printed(ROOT / "README.md", program) == ["charging order 17", "parked", "how was order 17", "succeeded"]


def test_a_job_waits_for_the_lock_without_using_up_retries(printed):
    program = """
import fcntl
from locks import app, reindex
with Engine(app) as engine:
    with open("reindex.lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        job = reindex.send()
        engine.advance(62)
        print(job.state())
    engine.advance(5)
    print(job.state())
"""
    assert printed("tasks/middleware.md", program) == ["scheduled", "succeeded"]


def test_an_order_is_shipped_after_its_commit(printed):
    program = """
import sqlite3
import leveret
from orders import app, buy
class Rows(leveret.Middleware):
    def sending(self, job):
        print(sqlite3.connect("orders.db").execute("SELECT id, item FROM orders").fetchall())
import orders
orders.ship = app.task(name="watched", middleware=[Rows()])(lambda order: None)
with Engine(app) as engine:
    buy("hay")
    print(engine.sent()[0].args)
"""
    assert printed("tasks/tasks.md", program) == ["[(1, 'hay')]", "(1,)"]


def test_each_month_is_closed_on_its_last_day(printed):
    program = """
from datetime import UTC, datetime
from months import app
with Engine(app, now=datetime(2027, 1, 20, tzinfo=UTC)) as engine:
    engine.advance(75 * 86_400)
"""
    assert printed("tasks/periodic-tasks.md", program) == [
        "closing 2027-01-31",
        "closing 2027-02-28",
        "closing 2027-03-31",
    ]


def test_enabled_rows_of_the_table_are_sent(printed):
    program = """
import sqlite3
from shop import app
database = sqlite3.connect("shop.db", isolation_level=None)
database.execute("CREATE TABLE reminders (name, cron, people, enabled)")
database.execute("INSERT INTO reminders VALUES ('a', '@daily', 'cooks', 1), ('b', '@daily', 'guests', 0)")
with Engine(app) as engine:
    engine.advance(86_400)
    print([job.args for job in engine.sent()])
"""
    assert printed("tasks/periodic-tasks.md", program) == ["[('cooks',)]"]


def test_an_invalid_expression_in_the_table_stops_no_later_row(printed):
    program = """
import sqlite3
from shop import rows
database = sqlite3.connect("shop.db", isolation_level=None)
database.execute("CREATE TABLE reminders (name, cron, people, enabled)")
database.execute("INSERT INTO reminders VALUES ('a', '61 9 * * *', 'cooks', 1), ('b', '@daily', 'guests', 1)")
try:
    for name, _, _ in rows():
        print(name)
except ValueError as error:
    print(str(error).partition(":")[0])
"""
    assert printed("tasks/periodic-tasks.md", program) == ["b", 'row "a"']


def test_the_code_is_mailed_before_the_newsletter(printed):
    program = """
from mails import app, send_code, send_newsletter
with Engine(app) as engine:
    send_newsletter(["ann", "bob"])
    send_code("eve")
    engine.run_until_idle()
"""
    assert printed("tasks/priorities.md", program) == ["Your code to eve", "News to ann", "News to bob"]


def test_an_interrupted_export_removes_its_file(printed):
    program = """
import os, time
from exports import app, export
with app.worker():
    job = export.send(10**9)
    while not (os.path.exists("rows.part") and os.path.getsize("rows.part")):
        time.sleep(0.01)
    job.cancel(terminate=True)
    print(*(ended.state for ended in app.results([job], timeout=60)), os.path.exists("rows.part"))
"""
    assert printed("tasks/cancellation.md", program) == ["cancelled False"]


def test_a_long_handler_gives_way_to_a_stopping_worker(printed):
    program = """
import threading, types
import crawler
started = threading.Event()
crawler.time = types.SimpleNamespace(sleep=lambda seconds: started.set())
with crawler.app.worker(grace=3600) as worker:
    job = crawler.crawl.send(10**12)
    started.wait()
    counts = worker.stop()
print(counts.retried + counts.returned, counts.dead, job.state())
"""
    assert printed("workers/workers.md", program) == ["1 0 queued"]
