"""Databases as people have them: shared, behind a pooler, with TLS, with unusual settings, or not there."""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote, urlsplit

import leveret
import pytest
from support.paths import APPS
from support.ports import free_port
from support.postgresql_schema import do_the_main_job, query, schema_of, send, shop
from support.postgresql_server import PostgresServer, new_schema
from support.processes import LEVERET, PATIENCE, Broker, Worker, until

PASSWORD = "p@ss:w/rd%zz#?s3cr3t"  # noqa: S105 - of a private server


def refusal(url):
    """Return the error of a send."""
    with shop(url, publish_deadline=5) as app, pytest.raises(leveret.Error) as caught:
        app.tasks["echo"].send()
    assert "s3cr3t" not in str(caught.value)
    return str(caught.value)


@pytest.fixture(scope="module")
def pooled(postgres):
    """The URL of a PgBouncer in transaction mode, whose clients share two connections."""
    return postgres.pooler("default_pool_size = 2")


def test_programs_that_start_at_the_same_time_create_the_schema_once(postgres):
    url = postgres.new_url()
    together = threading.Barrier(6)

    def start(n):
        with shop(url) as app:
            together.wait(PATIENCE)
            return app.tasks["echo"].send(n).id

    with ThreadPoolExecutor(6) as threads:
        sent = set(threads.map(start, range(6)))
    assert {id_ for (id_,) in query(url, "SELECT id FROM leveret.jobs")} == sent


def test_two_applications_in_one_database_share_nothing(postgres):
    # One name is a keyword of SQL.
    with shop(f"{postgres.url}?schema=order") as first, shop(postgres.new_url()) as second:
        first.pause("default")
        waits, runs = (app.tasks["echo"].options(idempotency_key="k").send(n) for n, app in enumerate((first, second)))
        with second.worker():
            assert runs.result(timeout=PATIENCE) == [[1], {}]
            assert first.workers() == []
        assert (waits.state(), second.job(waits.id).state()) == ("queued", "unknown")


def test_the_schema_of_another_program_is_left_alone(postgres):
    url = postgres.new_url()
    query(url, f"CREATE SCHEMA {schema_of(url)}; CREATE TABLE leveret.queue (n int)")
    assert "names that Leveret needs (queue); choose another one with ?schema=" in refusal(url)
    assert query(url, "SELECT table_name FROM information_schema.tables WHERE table_schema = %s", schema_of(url)) == [
        ("queue",)
    ]


def test_the_schema_of_a_newer_release_is_used_while_it_has_the_functions_of_this_one(postgres):
    url = postgres.new_url()
    with shop(url) as app:
        app.queues()
    query(url, "UPDATE leveret.schema_version SET version = 2")
    with shop(url) as app:
        app.tasks["echo"].send()
    query(url, "ALTER FUNCTION leveret.v1_hello RENAME TO v2_hello")
    assert "a newer release of Leveret has set up the schema" in refusal(url)
    assert query(url, "SELECT count(*) FROM leveret.jobs") == [(1,)]


def test_all_works_through_a_pooler_and_leaves_nothing_in_its_connections(postgres, pooled):
    url = f"{pooled}?schema={new_schema()}"
    locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"
    with shop(url) as app, shop(url) as other:
        do_the_main_job(app)
        with app.worker():
            assert other.tasks["echo"].send(1).result(timeout=PATIENCE) == [[1], {}]
            assert other.job(send(url, "'echo'")).result(timeout=PATIENCE) == [[], {}]
    assert query(url, f"{locks} AND pid = pg_backend_pid()") == [(0,)]
    assert query(url, "SELECT pg_listening_channels()") == []
    changed = query(url, "SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val")
    assert set(changed) <= {("application_name",), ("client_encoding",)}  # PgBouncer sets these for each client
    until(lambda: postgres.sql(f"{locks} AND mode = 'ExclusiveLock'") == "0", "no connection has an owner's lock")


@pytest.mark.long("starts two servers and two poolers")
def test_the_primary_is_found_behind_poolers_that_remember_what_their_servers_were():
    with PostgresServer() as old:
        new = old.replica(synchronous=False)
        poolers = old.pooler(), new.pooler()
        both = f"postgresql://app@{','.join(urlsplit(url).netloc.partition('@')[2] for url in poolers)}/app"
        new.promote()
        old.sql("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
        until(lambda: old.sql("SHOW transaction_read_only") == "on", "the former primary takes no writes")
        with shop(both) as app:
            first = app.tasks["echo"].send(1).id
        old.kill()
        with shop(poolers[1]) as app:
            second = app.tasks["echo"].send(2).id
        assert {id_ for (id_,) in query(new.url, "SELECT id FROM leveret.jobs")} == {first, second}


@pytest.mark.nightly("waits 30 s for the heartbeat of the killed worker")
def test_the_job_of_a_worker_that_is_killed_behind_a_pooler_runs_again(pooled, tmp_path):
    broker = Broker(f"{pooled}?schema={new_schema()}", "default", tmp_path)
    broker.send({"task": "until_stopped", "args": [str(broker.effects_file), 1]})
    for runs in (1, 2):
        with Worker("chores:app", "--url", broker.url, "--threads", "1", cwd=APPS):
            until(lambda runs=runs: broker.times_run()[1] == runs, "the job has started")


@pytest.mark.long("starts a server")
def test_tls_checks_the_certificate_and_the_name_of_the_host():
    with PostgresServer(tls=True) as server:
        checked = f"?sslmode=verify-full&sslrootcert={server.certificate}"
        with shop(server.url + checked) as app:
            do_the_main_job(app)
            ours = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'app'"
            assert server.sql(ours) == "t"
        other_name = f"{server.url}{checked}&host=db.invalid&hostaddr=127.0.0.1"
        assert "does not match host name" in refusal(other_name)
        assert "check sslmode and sslrootcert" in refusal(f"{server.url}{checked}.missing")


def test_a_server_without_tls_is_refused_if_the_url_requires_it(postgres):
    assert "check sslmode and sslrootcert" in refusal(postgres.url + "?sslmode=require")


def test_a_latin1_database_stores_any_text(postgres):
    url = postgres.add_database("latin", "ENCODING 'LATIN1' TEMPLATE template0")
    with shop(url) as app:
        do_the_main_job(app)
        assert query(url, "SELECT args FROM leveret.dead_jobs") == [(["?"],)]
        job = send(url, "'echo', '[\"é\"]', idempotency_key => 'é'")
        assert app.tasks["echo"].options(idempotency_key="é").send().id == job
        assert query(url, "SELECT args FROM leveret.jobs") == [(["é"],)]
        with app.worker():
            assert app.job(job).result(timeout=PATIENCE) == [["é"], {}]


def test_serializable_as_the_default_of_the_database_fails_nothing(postgres):
    url = postgres.add_database("strict")
    postgres.sql("ALTER DATABASE strict SET default_transaction_isolation = 'serializable'")
    logged = len(postgres.log())
    with shop(url) as app, shop(url) as other, other.worker():
        do_the_main_job(app)
        jobs = [each.tasks["echo"].options(idempotency_key=n).send(n) for n in range(30) for each in (app, other)]
        assert [job.result(timeout=PATIENCE)[0][0] for job in jobs] == sorted([*range(30)] * 2)
    assert "could not serialize" not in postgres.log()[logged:]


@pytest.mark.parametrize("awaits", [False, True])
def test_the_results_of_many_jobs_with_keys_are_fetched_together(postgres, awaits):
    async def awaited(jobs):
        return [each async for each in jobs.results_async(PATIENCE)]

    url = postgres.new_url()
    with shop(f"{url}&role=app&options=-c%20log_statement%3Dall".replace("app@", "postgres@")) as app:
        keyed = app.task(name="keyed", idempotency_key="n")(lambda n: n)
        jobs = keyed.send_many((n,) for n in range(250))
        with app.worker():
            until(lambda: query(url, "SELECT count(*) FROM leveret.jobs") == [(0,)], "all jobs have finished")
        logged = len(postgres.log())
        assert (asyncio.run(awaited(jobs)) if awaits else list(jobs.results(PATIENCE))) == list(range(250))
        assert postgres.log()[logged:].count(".v1_fetch(") == 3


def test_a_publication_of_all_tables_fails_nothing(postgres):
    url = postgres.add_database("published")
    postgres.sql("CREATE PUBLICATION everything FOR ALL TABLES", database="published")
    with shop(url) as app:
        do_the_main_job(app)
    # A published table without a primary key refuses DELETE and UPDATE.
    without_key = """SELECT relname FROM pg_class c WHERE relnamespace = 'leveret'::regnamespace AND relkind = 'r'
        AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)"""
    assert query(url, without_key) == []


@pytest.mark.long("needs both servers")
def test_it_keeps_results_and_keys_next_to_rabbitmq(postgres, node):
    store = postgres.new_url()
    settings = {"results": f"{store}&sslmode=disable", "defaults": {"queue": f"jobs-{uuid.uuid4().hex}"}}
    with shop(node.url, **settings) as app, shop(f"{node.url}?results={quote(store, safe='')}") as other:
        do_the_main_job(app)
        job = app.tasks["echo"].options(idempotency_key="k").send(1)
        assert other.tasks["echo"].options(idempotency_key="k", **settings["defaults"]).send(2).id == job.id
        assert query(store, "SELECT * FROM leveret.jobs") == []
        with app.worker():
            assert other.job(job.id).result(timeout=PATIENCE) == [[1], {}]


def test_a_password_works_as_it_is_pasted_and_each_mistake_has_its_remedy(postgres):
    postgres.add_role("pasted", PASSWORD, "IN ROLE app")
    login, server = f"pasted:{PASSWORD}@", f"127.0.0.1:{postgres.port}"
    with shop(f"postgres://{login}127.0.0.1:{free_port()},{server}/app?schema={new_schema()}") as app:
        app.tasks["echo"].send()
    for rest, remedy in {
        f"{login}127.0.0.1:{free_port()}/app?connect_timeout=1": "check that PostgreSQL runs there",
        f"{login}{server}/missing": "create the database",
        f"pasted:s3cr3t@{server}/app": "check the user and the password",
        f"pasted@{server}/app?password=s3cr3t": "check the user and the password",
        f"pasted@{server}/app": "check the user and the password",
        f"missing:s3cr3t@{server}/app": "check the user and the password",
        f"{login}{server}/app?ssl_mode=require": "correct the URL's parameters",
        f"{login}{server}/app?sslmode=yes": "correct the URL's parameters",
    }.items():
        assert remedy in refusal(f"postgresql://{rest}")


@pytest.mark.parametrize(
    ("library", "remedy"), [("missing.so", "apt-get install libpq5"), ("libm.so.6", "set LEVERET_LIBPQ to the path")]
)
def test_a_missing_library_is_named(postgres, library, remedy):
    done = subprocess.run(
        [LEVERET, "queues", "--url", postgres.url.replace("@", ":s3cr3t@")],
        env={**os.environ, "LEVERET_LIBPQ": library},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode != 0
    assert remedy in " ".join(done.stderr.split())
    assert "s3cr3t" not in done.stderr
    assert "Traceback" not in done.stderr
