"""A full broker changes no answer, and no number of queries."""

from __future__ import annotations

import json
import sqlite3
import threading
import time
from contextlib import closing, contextmanager
from urllib.parse import quote

import leveret
import pytest
from leveret import _core
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.lookup import look_up
from leveret._admin.limits.listing import find_limits, longest_waits
from leveret._tasks.publishing import connection_of
from leveret.dashboard.broker import Broker
from leveret.dashboard.cache import Shared
from leveret.dashboard.errors import Refused
from support import full_broker
from support.full_broker import Size, asker, counted_calls, fill, questions, send_samples
from support.postgresql_schema import query, schema_of
from support.processes import PATIENCE, until
from support.processes import leveret as command

pytestmark = pytest.mark.more

HOUR = 3600
NEVER_SENT = "01936c7a-0000-7000-8000-000000000000/1"
BEYOND_A_SEARCH = Size(queued=10_100, scheduled=0, dead=0, parked=0)
DATABASES = pytest.mark.parametrize("kind", ["sqlite", "postgresql"])


def client(app):
    return connection_of(app).client()


def work(app):
    app.worker(threads=1, queues=["default"]).run_until_idle(PATIENCE)


@contextmanager
def opened(url):
    """Give a connection to a SQLite file. No app may have it open."""
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as file, file:
        yield file


def move_jobs(app):
    """Return the ids of jobs that are not in the messages that their ids name, and that wait behind no delay."""

    @app.task(name="later", ignore_result=True)
    def later(*_):
        raise leveret.RetryAfter(HOUR)

    @app.task(name="fail", ignore_result=True, max_retries=0)
    def fail():
        raise OSError("the disk is full")

    many = later.send_many([({"id": f"user-{n}"},) for n in range(20)])
    retried = [later.send().id, *(job.id for job in many), later.options(id="grüße-17").send().id]
    replayed = fail.send().id
    work(app)
    for message in {look_up(client(app), id_).message.id for id_ in retried}:
        client(app).end_delay("default", message)
    assert client(app).replay("default", [replayed], all=False) == 1
    large = later.options(id="large", queue="large").send("é" * 600_000, {"id": "x" * 5000}).id
    line = json.dumps({"task": "later", "id": 'own "0"', "retry_count": 0})
    client(app).send_line(f"{line}\n".encode(), _core.Envelope("default", want_results=False))
    return [*retried, replayed, large, later.options(id="chosen").send().id]


@DATABASES
def test_jobs_have_their_states_behind_more_messages_than_a_search_reads(url_on, kind):
    url = url_on(kind)
    with leveret.App(url, keep_finished=0) as app:
        finished = app.task(name="mail", ignore_result=True)(lambda: None).send().id
        waiting = move_jobs(app)
        fill(url, BEYOND_A_SEARCH)
        assert {app.job(id_).state() for id_ in waiting} == {"queued"}
        assert look_up(client(app), 'own "0"').job.state == "queued"
        assert {app.job(id_).state() for id_ in (finished, NEVER_SENT, "export-17", "user-3")} == {"unknown"}
        with pytest.raises(leveret.NotFound):
            app.job(finished).result(timeout=PATIENCE)


def test_sqlite_finds_jobs_behind_more_bytes_than_a_search_reads(url_on):
    with leveret.App(url_on("sqlite"), keep_finished=0) as app:
        waiting = move_jobs(app)
        app.task(name="large")(lambda _: None).send_many(("x" * 1_000_000,) for _ in range(75))
        assert [app.job(id_).state() for id_ in (waiting[0], NEVER_SENT)] == ["queued", "unknown"]


def test_sqlite_indexes_what_an_earlier_release_has_written_and_forgets_what_it_has_removed(url_on):
    url = url_on("sqlite")
    with leveret.App(url, keep_finished=0) as app:
        waiting = move_jobs(app)
    fill(url, BEYOND_A_SEARCH)
    with opened(url) as file:
        file.execute("DROP TABLE job_index")
    with leveret.App(url) as app:
        assert app.job(waiting[0]).state() in {"pending", "queued"}
        until(lambda: app.job(NEVER_SENT).state() == "unknown", "all messages are indexed")
        assert {app.job(id_).state() for id_ in waiting} == {"queued"}
    with opened(url) as file:
        assert file.execute("SELECT count(*) FROM job_index WHERE id <> x''").fetchone()[0] == len(waiting) + 1
    command("purge", "default", "large", "--yes", "--url", url)

    def rows_after_a_start():
        with leveret.App(url) as app:
            app.send_task("mail")
        with opened(url) as file:
            return file.execute("SELECT count(*) FROM job_index WHERE id <> x''").fetchone()[0]

    until(lambda: rows_after_a_start() == 0, "the rows of the purged jobs are gone")


def test_without_its_index_postgresql_calls_a_job_pending_until_leveret_setup(postgres):
    url = postgres.new_url()
    with leveret.App(url, keep_finished=0) as app:
        app.queues()
        query(url, "DROP INDEX leveret.body_by_job_id")
        waiting = move_jobs(app)
        fill(url, BEYOND_A_SEARCH)
        assert app.job(waiting[0]).state() == "pending"
        assert "leveret setup" in why(client(app), waiting[0])
        command("setup", url)
        assert {app.job(id_).state() for id_ in waiting} == {"queued"}


def test_postgresql_finds_a_job_among_many_ids_of_another_program(postgres):
    with leveret.App(postgres.new_url()) as app:
        lines = "".join(json.dumps({"task": "t", "id": f"own-{n}", "retry_count": 0}) + "\n" for n in range(20))
        app.send_task("t", queue="default")
        query(app.url, "UPDATE leveret.body SET jobs = 20, data = %s", lines.encode())
        assert [look_up(client(app), id_).view.state for id_ in ("own-19", "own-20")] == ["queued", "unknown"]


def calls_of_all_questions(url, samples):
    found = {}
    for name, question in questions(samples).items():
        with asker(url) as new, counted_calls() as calls:
            question(new)
        found[name] = calls
    return found


@DATABASES
def test_more_jobs_and_keys_take_no_further_query(url_on, kind):
    url = url_on(kind)
    samples = send_samples(url)
    fill(url, Size(200, 200, 200, 220))
    few = calls_of_all_questions(url, samples)
    fill(url, Size(200, 200, 200, 2000), first_key=110)
    assert calls_of_all_questions(url, samples) == few
    assert few["a scrape"]["read_gates"] == 5  # one of them looks for keys in strict order, and one for lines


@pytest.mark.nightly("a virtual host for each store")
@DATABASES
def test_more_keys_take_no_further_query_of_rabbitmqs_store(node, url_on, kind):
    url = f"{node.add_vhost(f'full-{kind}')}?results={quote(url_on(kind), safe='')}"
    samples = send_samples(url)

    def gate_reads():
        with asker(url) as new, counted_calls() as calls:
            new.scrape()
            new.page("overview")
            limits = new.page("limits?waiting=1")["limits"]
            assert {(each["running"], each["waiting"]) for each in limits[1:]} == {(0, 2)}
            assert new.page(f"job?id={samples.parked}")["state"] == "parked"
        return calls["read_gates"]

    fill(url, Size(0, 0, 0, 220))
    few = gate_reads()
    fill(url, Size(0, 0, 0, 2000), first_key=110)
    assert gate_reads() == few


@pytest.mark.parametrize("kind", ["memory", "sqlite", "postgresql", "earlier postgresql"])
def test_the_store_chooses_the_keys_and_finds_the_longest_wait(url_on, postgres, kind):
    url = url_on(kind.removeprefix("earlier "))
    with leveret.App(url) as app:

        @app.task(name="rate", limit=leveret.at_most(10, per=HOUR, key="user", cost="tokens"))
        def rate(user, tokens): ...

        @app.task(name="flow", limit=leveret.at_most(1, key="user", until="end"))
        def flow(user):  # noqa: ARG001 - the key
            leveret.current_job().receive("go")

        rate.send_many([("a", 10), ("z", 10)])  # afterwards, the permits of `a` only rest
        flow.send_many([("a",), ("b",)])
        work(app)
        began = time.time()
        rate.send_many([("z", 4), ("z", 4), ("z", 4)])
        work(app)
        parked = time.time()
        rate.send_many([("b", 10), ("b", 10)])
        work(app)
        if kind == "earlier postgresql":
            url = as_reader_of_an_earlier_schema(postgres, url)
        with leveret.App(url) as reader:

            def listed(*, waiting, most=9):
                found, _ = find_limits(client(reader), names=[], key=None, waiting=waiting, most=most, patience=HOUR)
                return [(each.info.name, each.info.key, each.info.running, each.info.waiting) for each in found]

            assert listed(waiting=True) == [("rate", "z", 0, 3), ("rate", "b", 0, 1)]
            assert listed(waiting=True, most=1)[0][1] == ("b" if kind == "earlier postgresql" else "z")
            assert listed(waiting=False) == [*listed(waiting=True), ("flow", "a", 1, 0), ("flow", "b", 1, 0)]
            asked, waits = time.time(), longest_waits(client(reader))
            assert waits.keys() == {"flow", "rate"}
            assert waits["flow"] == 0
            assert asked - parked - 0.002 <= waits["rate"] <= time.time() - began + 0.002


def as_reader_of_an_earlier_schema(postgres, url):
    """Return the URL for a role that lacks the functions for limits, and may not create them."""
    role = f"reader_{schema_of(url)}"
    postgres.add_role(role, "secret")
    query(url, "SELECT leveret.allow(%s, 'reader')", role)
    query(url, "DROP FUNCTION leveret.v1_limit_gates, leveret.v1_longest_waits, leveret.v1_most_parked")
    return f"{postgres.url_of(role)}?schema={schema_of(url)}"


def test_a_request_that_has_timed_out_is_not_repeated_until_the_broker_has_answered():
    answers, asked = threading.Event(), []

    def slow(_):
        asked.append(threading.current_thread())
        return answers.wait(PATIENCE)

    with leveret.App("memory://") as app:
        shared = Shared(lambda: Broker(app, patience=PATIENCE if answers.is_set() else 0.01).ask(slow))
        for _ in range(3):
            shared.forget()
            with pytest.raises(Refused, match="did not answer"):
                shared.get()
        answers.set()
        until(lambda: asked and not any(thread.is_alive() for thread in asked), "the broker has answered")
        assert len(asked) == 1
        shared.forget()
        assert shared.get() is True


def test_the_filling_has_the_size_that_was_asked_for(url_on):
    url, size = url_on("sqlite"), Size(30, 20, 10, 4)
    fill(url, size)
    assert full_broker.counts(url) == size._asdict()
