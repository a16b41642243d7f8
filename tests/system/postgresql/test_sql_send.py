"""`leveret.send` in SQL: its jobs are like those of Python, and it refuses what a worker would refuse."""

from __future__ import annotations

import json
import time
import uuid

import leveret
import psycopg
import pytest
from support.postgresql_schema import connect, in_schema, query, send, shop
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more


def started(url):
    """Return an application whose queue `default` exists and is empty."""
    app = shop(url)
    app.tasks["echo"].send().cancel()
    return app


@pytest.fixture
def url(postgres):
    return postgres.new_url()


@pytest.fixture
def app(url):
    with started(url) as app:
        yield app


@pytest.fixture(scope="module")
def empty(postgres):
    """The URL of a schema for the sends that are refused."""
    url = postgres.new_url()
    started(url).close()
    return url


def test_a_job_gets_its_values_and_its_result_is_found_by_its_id(url, app):
    values = ["é€😀", "\"\\\n'); --", 1.0, 2**64 - 1, -(2**63), None, {"a": [True]}]
    echo = send(url, "'echo', %s, kwargs => '{\"n\": 1}'", json.dumps(values))
    about = send(url, "'about', headers => '{\"tenant\": \"ann\"}'")
    message = uuid.UUID(echo.removesuffix("/1"))
    assert (message.version, message.variant, f"{message}/1") == (7, uuid.RFC_4122, echo)
    assert abs((message.int >> 80) / 1000 - time.time()) < PATIENCE
    assert app.job(echo).state() == "queued"
    with app.worker():
        assert repr(app.job(echo).result(timeout=PATIENCE)) == repr([values, {"n": 1}])
        assert app.job(about).result(timeout=PATIENCE) == {"id": about, "headers": {"tenant": "ann"}}


def test_a_trigger_sends_its_job_if_the_transaction_commits(url, app):
    query(
        url,
        """CREATE TABLE leveret.orders (id int, job text);
        CREATE FUNCTION leveret.ship() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
          NEW.job := leveret.send('echo', jsonb_build_array(NEW.id)); RETURN NEW;
        END $$;
        CREATE TRIGGER ship BEFORE INSERT ON leveret.orders FOR EACH ROW EXECUTE FUNCTION leveret.ship()""",
    )
    insert = in_schema(url, "INSERT INTO leveret.orders VALUES (%s) RETURNING job")
    with connect(url) as connection, app.worker():
        (lost,) = connection.execute(insert, [1]).fetchone()
        connection.rollback()
        (kept,) = connection.execute(insert, [2]).fetchone()
        app.tasks["echo"].send().result(timeout=PATIENCE)
        assert app.job(kept).state() == "unknown"
        connection.commit()
        assert app.job(kept).result(timeout=PATIENCE) == [[2], {}]
        assert app.job(lost).state() == "unknown"


def test_options_have_their_effect(url, app):
    later = send(url, "'echo', run_at => now() + '1 hour'")
    soon = send(url, "'echo', run_at => now() + '50 ms', expires_at => now() + '1 hour'")
    past = send(url, "'echo', run_at => '-infinity'")
    expired = send(url, "'echo', expires_at => '1960-01-01'")
    unread = send(url, "'echo', ignore_result => true")
    failed = send(url, "'fail', max_retries => 2, max_crashes => 7")
    with app.worker():
        ends = app.results([app.job(each) for each in (soon, past, expired, failed)], timeout=PATIENCE)
        assert [end.state for end in ends] == ["succeeded", "succeeded", "expired", "dead"]
        until(lambda: query(url, "SELECT id FROM leveret.jobs") == [(later,)], "only the later job is left")
    assert (app.job(later).state(), app.job(unread).state()) == ("scheduled", "unknown")
    record = json.loads(query(url, "SELECT record FROM leveret.dead")[0][0])
    assert (len(record["attempts"]), int(record["max_crashes"])) == (3, 7)


def test_workers_find_the_first_job_of_a_priority_and_its_transaction_blocks_nobody(url, app):
    with app.worker(), connect(url) as connection:
        (low,) = connection.execute(in_schema(url, "SELECT leveret.send('echo', priority => 'low')")).fetchone()
        app.pause("other")
        high = send(url, "'echo', priority => 'high'")
        assert app.job(high).result(timeout=PATIENCE) == [[], {}]
        connection.commit()
        assert app.job(low).result(timeout=PATIENCE) == [[], {}]
    assert {"default.priority.high", "default.priority.low"} <= {queue.name for queue in app.queues()}


@pytest.mark.parametrize("task", ["echo", "größe:1"])
def test_its_idempotency_keys_are_those_of_python(url, app, task):
    for key in ["17", "é \\x41 " + "k" * 240]:
        assert send(url, "%s, idempotency_key => %s", task, key) == app.send_task(task, idempotency_key=key).id
    assert app.send_task(task, idempotency_key=18).id == send(url, "%s, idempotency_key => '18'", task)
    chosen = app.send_task(task, idempotency_key=19, id="order-19")
    assert send(url, "%s, idempotency_key => '19'", task) == chosen.id
    assert query(url, "SELECT count(*) FROM leveret.jobs") == [(4,)]


def test_a_key_is_free_after_its_window_or_when_the_job_has_started_or_ended(url, app):
    sends = [
        f"'echo', idempotency_key => '{name * 50}', {option}"
        for name, option in [
            ("start", "unique_until => 'start'"),
            ("end", "unique_until => 'end', max_crashes => 1"),
            ("short", "idempotency_window => '1 ms'"),
            ("day", "idempotency_window => NULL"),
        ]
    ]
    first = [send(url, each) for each in sends]
    assert [send(url, each) for each in sends[:2]] == first[:2]
    with app.worker():
        list(app.results(map(app.job, first), timeout=PATIENCE))
    assert [send(url, each) == job for each, job in zip(sends, first, strict=True)] == [False, False, False, True]


def test_jobs_at_the_limits_run_and_are_retried(url, app):
    filler = (1 << 20) - len('{"task":"fail","args":[""],"retry_count":0,"max_retries":1}')
    large = send(url, "'fail', jsonb_build_array(repeat('x', %s)), max_retries => 1", filler)
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="67108865 bytes"):
        send(url, "'fail', jsonb_build_array(repeat('x', %s)), max_retries => 1", filler + (63 << 20) + 1)
    deepest = send(url, "'fail', %s", "[" * 127 + "1" + "]" * 127)
    widest = send(url, "'fail', jsonb_build_array(1e308 + 0.0, 1e-400)")
    with app.worker():
        for job, attempts in [(large, 2), (deepest, 1), (widest, 1)]:
            with pytest.raises(leveret.JobDead, match="the disk is full") as caught:
                app.job(job).result(timeout=PATIENCE)
            assert caught.value.attempts == attempts


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("NULL", "1 to 255 bytes"),
        ("repeat('é', 128)", "1 to 255 bytes"),
        ("'a', '{}'", "args must be a JSON array; use jsonb_build_array"),
        ("'a', 'null'", "args must be a JSON array"),
        ("'a', kwargs => '[]'", "kwargs must be a JSON object"),
        ("'a', headers => '1'", "headers must be a JSON object"),
        ("'a', queue => 'defualt'", 'there is no queue "defualt"; correct the name'),
        ("'a', queue => ''", 'there is no queue ""'),
        ("'a', queue => 'default.suspects'", 'is a part of "default"'),
        ("'a', priority => '9'", "high, normal or low"),
        ("'a', run_at => 'infinity'", "before the year 10000"),
        ("'a', expires_at => '20000-01-01'", "before the year 10000"),
        ("'a', idempotency_key => ''", "1 to 255 bytes"),
        ("'a', idempotency_key => repeat('é', 128)", "1 to 255 bytes"),
        ("'a', idempotency_key => 'k', idempotency_window => '0'", "more than 0 seconds"),
        ("'a', idempotency_key => 'k', unique_until => 'window'", "start or end"),
        ("'a', unique_until => 'end'", "needs an idempotency_key"),
        ("'a', max_retries => -1", "from 0 to 1000000"),
        ("'a', max_crashes => 0", "from 1 to 1000000"),
        ("'a', (repeat('[', 128) || repeat(']', 128))::jsonb", "more than 128 levels"),
        ("'a', '[18446744073709551616]'", "64 bits"),
        ("'a', kwargs => '{\"a\": [-9223372036854775809]}'", "64 bits"),
        ("'a', jsonb_build_array(1e309 + 0.5)", "64 bits"),
    ],
)
def test_a_wrong_send_raises_with_the_remedy(empty, arguments, said):
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=f"^cannot send a job of the task .*{said}"):
        send(empty, arguments)
    assert query(empty, "SELECT * FROM leveret.jobs") == []


def test_the_callers_search_path_and_isolation_level_do_not_matter(url, app):
    with connect(url) as connection:
        connection.execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SET search_path = ''")
        connection.execute("CREATE TEMPORARY TABLE body (); CREATE TEMPORARY TABLE fact ()")
        job = connection.execute(in_schema(url, "SELECT leveret.send('echo', priority => 'low')")).fetchone()
        assert connection.execute(in_schema(url, "SELECT id FROM leveret.jobs")).fetchall() == [job]
    assert app.job(job[0]).state() == "queued"
