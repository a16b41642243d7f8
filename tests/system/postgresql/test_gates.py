"""Jobs that wait: roles, views, a pooler, open transactions, lost answers and cleaning."""

from __future__ import annotations

import secrets
import threading
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit

import leveret
import psycopg
import pytest
from support.postgresql_schema import connect, query, schema_of, send, shop
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess


def flows(url, go_on=None):
    """Return an application of `shop` with the tasks `approve`, `parent`, `alone` and `named`."""
    app = shop(url)

    @app.task(name="approve")
    def approve():
        return leveret.current_job().receive("answer", timeout=3600)

    @app.task(name="alone", limit=leveret.at_most(1))
    def alone(n):
        assert go_on is None or go_on.wait(PATIENCE)
        return n

    @app.task(name="parent")
    def parent(task, arguments):
        job = leveret.current_job()
        children = job.start("children", [app.tasks[task].args(*each) for each in arguments])
        return job.step("sum", sum, list(children.results()))

    @app.task(name="named", max_retries=0)
    def named(child_id):
        return leveret.current_job().call("child", app.tasks["echo"].options(id=child_id).args(1))

    return app


@pytest.fixture
def url(postgres):
    return postgres.new_url()


def parked(url):
    return query(url, "SELECT coalesce(sum(parked), 0) FROM leveret.queues")[0][0]


@pytest.mark.long("three roles, and a worker that runs eight jobs")
def test_a_sender_tells_and_cancels_with_children_and_a_reader_only_looks(postgres, url):
    with flows(url) as app:
        app.queues()
    urls = {}
    for part in ("reader", "sender", "worker"):
        role = f"role_{secrets.token_hex(4)}"
        urls[part] = f"{postgres.add_role(role, 'word')}?schema={schema_of(url)}"
        query(url, "SELECT leveret.allow(%s, %s)", role, part)
    logged = len(postgres.log())
    with flows(urls["worker"]) as workers, flows(urls["sender"]) as app, flows(urls["reader"]) as reader:
        with workers.worker():
            asked = app.tasks["approve"].send()
            family = app.tasks["parent"].send("approve", [[], []])
            assert app.tasks["parent"].send("alone", [[1], [2]]).result(PATIENCE) == 3
            until(lambda: parked(urls["reader"]) == 4, "the jobs are parked")
            assert reader.job(family.id).state() == "parked"
            assert reader.job(family.id).progress() is not None
            asked.tell("answer", "yes")
            assert asked.result(PATIENCE) == "yes"
            assert family.cancel()
            assert parked(urls["reader"]) == 0
        assert "permission denied" not in postgres.log()[logged:]
        with pytest.raises(leveret.Error, match=r"permission denied.*\.allow\("):
            reader.job(app.tasks["approve"].send().id).tell("answer", "no")


def test_the_views_show_parked_jobs_in_the_queues_of_their_tasks(url):
    go_on = threading.Event()
    with flows(url, go_on) as app, app.worker():
        try:
            app.tasks["approve"].send()
            until(lambda: parked(url) == 1, "the only thread is free again")
            app.tasks["alone"].send_many([(1,), (2,)])
            counts = "SELECT name, queued, scheduled, parked, running FROM leveret.queues"
            until(lambda: query(url, counts) == [("default", 0, 0, 2, 1)], "two jobs are parked")
            jobs = query(url, "SELECT task, args, queue, state, run_at FROM leveret.jobs ORDER BY task, args")
        finally:
            go_on.set()
    assert [job[:4] for job in jobs] == [
        ("alone", [1], "default", "running"),
        ("alone", [2], "default", "parked"),
        ("approve", [], "default", "parked"),
    ]
    assert jobs[1][4] is None
    assert jobs[0][4] <= datetime.now(UTC) < jobs[2][4] <= datetime.now(UTC) + timedelta(hours=1)
    with pytest.raises(psycopg.errors.InvalidParameterValue, match='is a part of "default"'):
        send(url, "'alone', queue => 'default.with-permit'")


def test_children_limits_and_waits_work_through_a_pooler(postgres, url):
    pooled = url.replace(f":{postgres.port}/", f":{urlsplit(postgres.pooler()).port}/")
    with flows(pooled) as app, app.worker():
        asked = app.tasks["approve"].send()
        assert app.tasks["parent"].send("alone", [[n] for n in range(5)]).result(PATIENCE) == 10
        asked.tell("answer", "yes")
        assert asked.result(PATIENCE) == "yes"


@pytest.mark.parametrize("nth", [1, 2], ids=["opening", "step"])
def test_a_change_whose_answer_is_lost_is_made_once(postgres, url, nth):
    with ProxyProcess(postgres.port) as proxy, flows(url) as app:
        with flows(url.replace(f":{postgres.port}/", f":{proxy.port}/")) as workers, workers.worker():
            proxy.tell(f"cut-at down 1000000 {nth} v1_change_gates(")
            assert app.tasks["parent"].send("alone", [[1], [2]]).result(PATIENCE) == 3
            assert proxy.tell("cut-size") > 0
        assert query(url, "SELECT count(*) FROM leveret.result WHERE substr(reply, 1, 5) = 'gate:'") == [(2,)]
        assert query(url, "SELECT (SELECT count(*) FROM leveret.staged), count(*) FROM leveret.body") == [(0, 0)]


@pytest.mark.parametrize("commits", [False, True])
def test_other_jobs_go_on_while_an_open_transaction_has_the_id_of_a_child(postgres, url, commits):
    with flows(url) as app, app.worker(threads=2), connect(url) as connection:
        app.tasks["echo"].options(id="part-1", transaction=connection, delay=3600).send()
        logged = len(postgres.log())
        named = app.tasks["named"].send("part-1")
        until(lambda: "open_group" in postgres.log()[logged:], "the opening has stepped aside")
        assert app.tasks["parent"].send("alone", [[1], [2]]).result(PATIENCE) == 3
        if commits:
            connection.commit()
            with pytest.raises(leveret.Error, match="part-1"):
                named.result(PATIENCE)
        else:
            connection.rollback()
            assert named.result(PATIENCE) == [[1], {}]
    assert query(url, "SELECT count(*) FROM leveret.staged") == [(0,)]


def test_expired_gates_are_removed_in_steps_with_all_that_belongs_to_them(url):
    with flows(url) as app:
        app.queues()
    with connect(url, autocommit=True) as db:
        db.execute("SELECT set_config('search_path', %s, false)", [schema_of(url)])
        # More of each than one step removes.
        db.execute("""
            INSERT INTO gate (name, job, owner, expires, entries, resting) VALUES
              ('job old', 'old', '', now_ms(), 0, 0), ('ends old', 'old', 'job old', NULL, 6000, 0),
              ('job new', 'new', '', now_ms() * 2, 0, 0), ('ends new', 'new', 'job new', NULL, 6000, 0),
              ('limit old', '', '', now_ms(), 0, 1), ('limit held', '', '', NULL, 0, 1);
            INSERT INTO gate (name, job, expires) SELECT n::text::bytea, 'many', 0 FROM generate_series(1, 5001) n;
            INSERT INTO entry SELECT 0, false, name, n::text::bytea, '' FROM gate, generate_series(1, entries) n;
            INSERT INTO rest SELECT 0, name FROM gate WHERE resting > 0;
            INSERT INTO staged (expires, of_group, number)
            SELECT now_ms() * (1 + (n = 1)::int), 'group', n FROM generate_series(1, 600) n""")
        steps = 1
        while db.execute("SELECT v1_clean(100000, true)").fetchone()[0]:
            steps += 1
        assert steps > 3
        assert db.execute("SELECT name FROM gate ORDER BY 1").fetchall() == [
            (b"ends new",),
            (b"job new",),
            (b"limit held",),
        ]
        assert db.execute("SELECT gate, count(*) FROM entry GROUP BY 1").fetchall() == [(b"ends new", 6000)]
        assert db.execute("SELECT gate FROM rest").fetchall() == [(b"limit held",)]
        assert db.execute("SELECT number FROM staged").fetchall() == [(1,)]
