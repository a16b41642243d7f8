"""The views `jobs`, `dead_jobs`, `queues` and `workers`."""

# ruff: noqa: S608 - the names in these statements are the tests' own

from __future__ import annotations

import json
import os
import threading
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import leveret
import psycopg
import pytest
from support.postgresql_schema import connect, in_schema, query, shop
from support.postgresql_site import new_site
from support.processes import PATIENCE, until

COUNTS = "SELECT queued, scheduled, running, dead, workers, paused FROM leveret.queues WHERE name = 'default'"


@pytest.fixture
def url(postgres):
    return postgres.new_url()


@pytest.fixture
def app(url):
    with shop(url) as app:
        yield app


def test_jobs_has_a_row_for_each_job_that_waits(url, app):
    echo = app.tasks["echo"]
    moment = datetime(2100, 1, 2, 3, 4, 5, 678_000, UTC)
    many = echo.options(priority="low").send_many([("é\\",), (2,)])
    echo.options(at=moment, id="order-17", headers={"tenant": "ann"}, retry_count=2, queue="mail").send(to="bob")
    columns = "id, task, queue, priority, state, args, kwargs, headers, retry_count, worker"
    assert query(url, f"SELECT {columns} FROM leveret.jobs ORDER BY run_at, id") == [
        (many[0].id, "echo", "default", "low", "queued", ["é\\"], {}, {}, 0, None),
        (many[1].id, "echo", "default", "low", "queued", [2], {}, {}, 0, None),
        ("order-17", "echo", "mail", "normal", "scheduled", [], {"to": "bob"}, {"tenant": "ann"}, 2, None),
    ]
    assert query(url, "SELECT run_at FROM leveret.jobs WHERE id = 'order-17'") == [(moment,)]
    assert query(url, "SELECT name, queued, scheduled FROM leveret.queues ORDER BY name") == [
        ("default", 2, 0),
        ("mail", 0, 1),
    ]


def test_running_and_dead_jobs_and_their_worker_are_shown(url, app):
    may_end = threading.Event()
    wait = app.task(name="wait")(lambda: may_end.wait(PATIENCE))
    with app.worker(), ExitStack() as at_end:
        at_end.callback(may_end.set)
        dead = app.tasks["fail"].options(priority="high").send(1, "\0")
        list(app.results([dead], timeout=PATIENCE))
        running = wait.send()
        until(lambda: query(url, COUNTS) == [(0, 0, 1, 1, 1, False)], "the job runs")
        (worker,) = app.workers()
        assert query(url, "SELECT id, state, worker FROM leveret.jobs") == [(running.id, "running", worker.name)]
        assert query(url, "SELECT name, host, pid, version, state, threads, started_at FROM leveret.workers") == [
            (worker.name, worker.host, os.getpid(), leveret.__version__, "running", 1, worker.started)
        ]
    assert query(url, "SELECT * FROM leveret.workers") == []
    ((*values, error, attempts, died),) = query(
        url, "SELECT id, task, queue, reason, args, kwargs, error, attempts, died_at FROM leveret.dead_jobs"
    )
    assert values == [dead.id, "fail", "default", "exception", [1, "?"], {}]
    assert "the disk is full" in error
    assert [attempt["worker"] for attempt in attempts] == [worker.name.partition("#")[0]]
    assert worker.started <= died <= datetime.now(UTC)


def test_a_pause_is_shown_while_it_lasts(url, app):
    app.tasks["echo"].send()
    app.pause("default")
    assert query(url, COUNTS) == [(1, 0, 0, 0, 0, True)]
    app.resume("default")
    assert query(url, COUNTS) == [(1, 0, 0, 0, 0, False)]
    app.pause("default", until=datetime.now(UTC) + timedelta(hours=1))
    assert query(url, COUNTS) == [(1, 0, 0, 0, 0, True)]
    query(url, """UPDATE leveret.fact SET value = '{"since":1,"until":2}'""")
    assert query(url, COUNTS) == [(1, 0, 0, 0, 0, False)]


def test_cancelled_jobs_do_not_wait(url, app):
    echo = app.tasks["echo"]
    now, later = (echo.options(delay=delay).send_many([(1,), (2,), (3,)]) for delay in (None, 3600))
    for job in (now[0], now[2], later[1], echo.send(), echo.options(id="order-17").send()):
        job.cancel()
    app.job("order-18").cancel()
    again = [echo.options(id=chosen).send().id for chosen in ("order-17", "order-18")]
    assert {id_ for (id_,) in query(url, "SELECT id FROM leveret.jobs")} == {
        now[1].id,
        later[0].id,
        later[2].id,
        *again,
    }
    assert query(url, COUNTS) == [(3, 2, 0, 0, 0, False)]


def test_jobs_that_wait_in_a_worker_are_queued(url, app):
    jobs = app.tasks["echo"].send_many((n,) for n in range(5))
    held = [{"queue": "default", "waiting": 4, "running": 1}]
    report = {"state": "running", "queues": ["default"], "threads": 1, "running": [{"id": jobs[0].id}], "held": held}
    query(
        url,
        """WITH taken AS (DELETE FROM leveret.ready RETURNING *)
        INSERT INTO leveret.leased SELECT msg, 1, seq, jobs, bytes, 0, 0, false, queue FROM taken;
        INSERT INTO leveret.owner VALUES (1, 1, 1, false, 1, 1, NULL, 1, 'north')""",
    )
    assert query(url, COUNTS) == [(0, 0, 5, 0, 0, False)]  # as long as the worker does not tell
    query(url, "INSERT INTO leveret.report VALUES ('worker', 'north', 9e15, 9e15, %s)", json.dumps(report).encode())
    assert query(url, COUNTS) == [(4, 0, 1, 0, 1, False)]
    states = [(jobs[0].id, "running", "north"), *((job.id, "queued", None) for job in jobs[1:])]
    assert query(url, "SELECT id, state, worker FROM leveret.jobs ORDER BY id") == states


def test_a_bad_line_fails_no_view(url, app):
    app.tasks["echo"].send()
    lines = {
        b'{"task":"echo","args":["a\\u0000\\\\u0000\xc3\xa9"],"retry_count":0}': ("echo", ["a?\\u0000é"], 0),
        b'{"task":"echo","args":["\xff","\\ud800"],"retry_count":1e400,"id_since":"x"}': ("echo", ["?", "?"], None),
        b'{"order":17}': (None, [{"order": 17}], None),
        b"": (None, None, None),
        b"\0{": (None, None, None),
        b"[1e999999999]": (None, None, None),
        b"[" * 100_000: (None, None, None),
        b'{"task":"echo","retry_count":0}\r': ("echo", [], 0),
    }
    query(url, "UPDATE leveret.body SET id = '\\xff', data = %s, jobs = %s", b"\n".join(lines), len(lines))
    assert query(url, "SELECT task, args, retry_count FROM leveret.jobs ORDER BY id") == list(lines.values())
    with app.worker():
        left = "SELECT args FROM leveret.jobs"
        until(lambda: query(url, left) == [([{"order": 17}],)], "only the object waits, for a default task")
    assert app.client().purge("default") == 1
    query(url, "INSERT INTO leveret.dead (queue, id, record) VALUES ('default', '\\xff', '\\x00')")
    query(url, "INSERT INTO leveret.report VALUES ('worker', '', 0, 9e18, '{\"state\":1,\"queues\":2,\"pid\":[]}')")
    assert len(query(url, "SELECT * FROM leveret.dead_jobs")) == 6
    assert len(query(url, "SELECT * FROM leveret.workers")) == 1
    assert query(url, COUNTS) == [(0, 0, 0, 6, 0, False)]


@pytest.mark.parametrize("view", ["jobs", "dead_jobs", "queues", "workers"])
def test_not_even_the_owner_can_write_to_a_view(url, app, view):
    app.queues()
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="cannot delete from view"):
        query(url, f"DELETE FROM leveret.{view}")


@pytest.mark.long("stores 200,000 jobs")
@pytest.mark.nightly("takes up to a minute, and CI has no time for it")
def test_the_first_rows_of_100_000_jobs_cost_no_more_than_those_rows(postgres, url, app):
    app.tasks["echo"].send_many((n,) for n in range(100_000))
    query(
        url,
        """INSERT INTO leveret.body SELECT -n, 0, 0, 1, 0, 'single', n::text::bytea, '', '', '', '', '{"task":"a"}'
        FROM generate_series(1, 100000) n;
        ANALYZE leveret.body""",
    )
    for condition in ("true", "queue = 'single' AND state = 'queued'"):
        with connect(postgres.superuser_url) as connection:
            connection.execute("SET track_functions = 'pl'")
            rows = connection.execute(in_schema(url, f"SELECT * FROM leveret.jobs WHERE {condition} LIMIT 20"))
            assert len(rows.fetchall()) == 20
            calls = dict(connection.execute("SELECT funcname, calls FROM pg_stat_xact_user_functions").fetchall())
            assert calls["as_json"] == 20
            assert calls["lines_of"] <= 20


def test_jobs_that_wait_in_a_real_worker_are_queued(postgres, tmp_path):
    with new_site(postgres, tmp_path) as site:
        site.app.tasks["note"].send_many((site.file, n, str(site.gate)) for n in range(3))
        site.worker("--threads", "1")
        states = [("queued",), ("queued",), ("running",)]
        until(lambda: site.sql("SELECT state FROM jobs ORDER BY 1") == states, "the worker has reported")
