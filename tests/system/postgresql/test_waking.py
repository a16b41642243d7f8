"""A send wakes one worker of its queue, and idle workers are quiet."""

from __future__ import annotations

import contextlib
import gzip
import re
import time

import pytest
from support.postgresql_server import PostgresServer
from support.postgresql_site import QUEUE, TESTS, make_app, new_site
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

STOPPED_CLOCK = "CREATE OR REPLACE FUNCTION now_ms() RETURNS bigint LANGUAGE sql AS 'SELECT 1000000::bigint'"
AS_IF_FULL = """
ALTER FUNCTION pg_catalog.pg_notification_queue_usage RENAME TO real_usage;
CREATE FUNCTION pg_catalog.pg_notification_queue_usage() RETURNS float8 LANGUAGE sql AS 'SELECT 1';
ALTER FUNCTION pg_catalog.pg_notify RENAME TO real_notify;
CREATE FUNCTION pg_catalog.pg_notify(text, text) RETURNS void LANGUAGE plpgsql
AS $$ BEGIN RAISE 'too many notifications'; END $$"""


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        yield made


@pytest.fixture
def woken(site):
    """A function that returns the notifications since its last call."""
    listener = site.connect(autocommit=True)
    listener.execute(f"LISTEN {site.schema}")

    def since_last_call():
        site.sql(f"NOTIFY {site.schema}, 'the end'")
        names = []
        while "the end" not in names:
            names += [each.payload for each in listener.notifies(timeout=PATIENCE, stop_after=1)]
        site.sql("SELECT setval('last_notify', 1)")
        return names[:-1]

    return since_last_call


def logged_role(site):
    """Return the URL of a role whose statements the server logs."""
    url = site.server.add_role(site.schema, "canary-8", "IN ROLE app")
    site.server.sql(f"ALTER ROLE {site.schema} SET log_statement = 'all'")
    return f"{url}?schema={site.schema}"


def looks(site, function="v1_news"):
    return site.server.log().count(f'"{site.schema}".{function}(')


def quiet_workers(stack, site, count):
    """Start workers with one thread each, which ask for nothing by themselves for 5 s."""
    url = logged_role(site) + "&poll_ms=5000"
    for _ in range(count):
        stack.enter_context(stack.enter_context(make_app(url)).worker(threads=1))
    stack.callback(site.gate.touch)
    parts = 18  # the queue, its suspects and its ordered queues
    until(lambda: site.count(f"owner WHERE cardinality(queues) = {parts}") == count, "senders can name all")


def heard(listener, text):
    """Wait for a notification that ends with `text`, and return all up to it."""
    texts = []
    while not any(each.endswith(text) for each in texts):
        new = [each.payload for each in listener.notifies(timeout=PATIENCE, stop_after=1)]
        assert new, texts
        texts += new
    return texts


def test_each_way_to_send_names_the_queue(site, woken):
    note, connection = site.app.tasks["note"], site.connect()
    note.send(site.file, 0)
    assert woken() == [f"{QUEUE} 0 0"]
    note.options(delay=60, transaction=connection).send(site.file, 1)
    assert woken() == []
    connection.commit()
    assert woken() == [f"{QUEUE} 0 0", "!due 0 0"]
    site.sql("SELECT send('note', queue => %s, priority => 'low')", QUEUE)
    assert woken() == [f"{QUEUE}.priority.low 0 0"]


def test_no_queue_is_left_out_when_many_get_jobs_at_the_same_time(site, woken):
    site.sql(STOPPED_CLOCK)
    for queue in "aaababcadea":
        site.app.send_task("ship", queue=queue)
    assert woken() == ["a 0 0", "a 0 0", "a 0 0 a", "b 0 0 b", "c 0 0 c", ""]


def test_a_job_costs_one_look_however_many_workers_wait(site):
    with contextlib.ExitStack() as stack:
        quiet_workers(stack, site, 6)
        before, facts, began = looks(site), looks(site, "v1_facts"), time.monotonic()
        for n in range(20):
            site.sql("SELECT setval('last_notify', 1)")
            site.app.send_task("ship", queue="other")
            site.app.tasks["note"].send(site.file, n).result(PATIENCE)
        beats = 6 * (1 + (time.monotonic() - began) / 5)
        assert 20 <= looks(site) - before <= 30 + beats
        assert looks(site, "v1_facts") - facts <= beats


def test_workers_that_cannot_take_a_job_pass_it_on_and_then_wake_all(site):
    with contextlib.ExitStack() as stack:
        quiet_workers(stack, site, 4)
        listener = site.connect(autocommit=True)
        listener.execute(f"LISTEN {site.schema}")
        site.sql("UPDATE owner SET queues = queues || '{left}'")  # as if they had just stopped reading it
        site.app.send_task("ship", queue="left")
        named = [text.split()[1:] for text in heard(listener, " 3")]
        assert [(owner != "0", passes) for owner, passes in named] == [(n < 3, str(n)) for n in range(4)]


def test_a_sender_names_no_worker_that_has_lost_its_connection(site):
    site.sql(
        "INSERT INTO owner SELECT n, n, server_id(), true, 1e9, now_ms(), NULL, 0, '', '{a}' "
        "FROM generate_series(1, 9) n"
    )
    site.connect(autocommit=True).execute("SELECT pg_advisory_lock(n) FROM generate_series(1, 3) n")
    assert site.sql("SELECT DISTINCT owner_to_wake('a', 0) FROM generate_series(1, 200) ORDER BY 1") == [
        (1,),
        (2,),
        (3,),
    ]


def test_pauses_and_cancellations_are_announced(site):
    listener = site.connect(autocommit=True)
    listener.execute(f'LISTEN "{site.schema} news"')
    job = site.app.tasks["note"].send(site.file, 0, str(site.gate))
    with contextlib.ExitStack() as stack:
        quiet_workers(stack, site, 1)
        until(lambda: site.runs() == [0], "it runs")
        for counter, change in (("cancelled", job.cancel), ("fact", lambda: site.app.pause(QUEUE))):
            change()
            [(number,)] = site.sql("SELECT n FROM counter WHERE name = %s", counter)
            heard(listener, f"!{counter} {number}")


@pytest.mark.long("waits for a worker's second report")
@pytest.mark.each_broker_in_ci
def test_the_heartbeat_of_an_idle_worker_renews_its_report(site):
    with site.new_app().worker():
        until(lambda: site.count("report WHERE kind = 'reporter'") == 1, "its report has stayed the same")
        site.sql("UPDATE report SET time = time - 3600000, expires = expires - 3600000; SELECT v1_clean(1000, true)")
        assert site.count("workers WHERE reported_at > now() - '1 min'::interval") == 1
        assert site.count("v1_reports('worker', '')") == 1
        site.app.tasks["note"].send(site.file, 0)
        until(lambda: site.count("workers WHERE succeeded = 1") == 1, "it reports a change")
    assert site.count("workers") == 0


@pytest.mark.parametrize("newer", ["v1_full_round", "v1_full_round, v1_news, v1_pass_on, v1_keep_report"])
def test_a_worker_that_may_not_upgrade_an_older_schema_runs_jobs(site, newer):
    url = f"{site.server.add_role(site.schema, 'canary-8')}?schema={site.schema}"
    site.sql(f"SELECT allow('{site.schema}', 'worker'); DROP FUNCTION {newer}")
    with make_app(url) as app, app.worker():
        assert site.app.tasks["note"].options(delay=0.1).send(site.file, 7).result(PATIENCE) == 7


@pytest.mark.long("a server of its own")
@pytest.mark.each_broker_in_ci
def test_jobs_are_sent_and_run_while_the_queue_of_notifications_is_full(tmp_path):
    with PostgresServer() as server:
        if int(server.sql("SHOW server_version_num")) >= 170000:
            server.sql("ALTER SYSTEM SET max_notify_queue_pages = 64")
            server.restart()
        else:  # there the queue has 8 GB
            server.sql(AS_IF_FULL)
        with new_site(server, tmp_path) as site:
            site.connect(autocommit=True).execute("LISTEN stuck; COMMIT; BEGIN")
            with pytest.raises(RuntimeError, match="too many notifications"):
                server.sql("SELECT pg_notify('stuck', repeat('x', 7900));" * 100)
            with site.new_app().worker(), site.connect() as connection:
                note = site.app.tasks["note"]
                jobs = [
                    note.options(**how).send(site.file, 1) for how in ({}, {"delay": 0.1}, {"transaction": connection})
                ]
                connection.commit()
                assert [job.result(PATIENCE) for job in jobs] == [1, 1, 1]
                site.app.pause(QUEUE)


def test_a_direct_address_of_neon_is_not_taken_for_a_pooler(site):
    proxy = site.server.pooler("pool_mode = session")
    for name, is_direct in (("ep-a.neon.tech", True), ("ep-a-pooler.neon.tech", False)):
        url = f"{proxy.replace('127.0.0.1', name)}?hostaddr=127.0.0.1&schema={site.schema}"  # no name is looked up
        with make_app(url) as app, app.worker():
            until(lambda: site.count("owner") == 1, "it has joined")
            assert site.sql("SELECT has_lock FROM owner") == [(is_direct,)]


@pytest.mark.long("counts statements for some seconds")
def test_the_url_says_how_often_a_worker_looks_through_a_pooler(site):
    logged_role(site)
    pooled = site.server.pooler().replace("app@", f"{site.schema}@")
    with make_app(f"{pooled}?schema={site.schema}&poll_ms=1000") as app, app.worker():
        until(lambda: looks(site) > 0, "it has started")
        before, began = looks(site), time.monotonic()
        until(lambda: looks(site) >= before + 5, "it goes on looking")
        assert time.monotonic() - began > 1.5


@pytest.mark.nightly("waits for a worker that asks every 3 s")
def test_a_worker_that_asks_rarely_reads_a_pause_before_it_takes_jobs(site):
    with make_app(f"{site.server.pooler()}?schema={site.schema}&poll_ms=3000") as app, app.worker():
        site.app.tasks["note"].send(site.file, 0).result(PATIENCE)
        until(lambda: site.count("report WHERE kind = 'reporter'") == 1, "it rests")
        site.app.pause(QUEUE)
        site.app.tasks["note"].send(site.file, 1)
        [(paused,)] = site.sql("SELECT now_ms()")
        until(lambda: site.count(f"owner WHERE beat > {paused} + 4000") == 1, "it has asked twice")
        assert site.runs() == [0]


def test_workers_stop_resting_when_an_older_release_puts_its_functions_back(site):
    may_rest = "SELECT may_rest FROM v1_news(0, 0, database_id(), server_id(), '', 0, true, false)"
    assert site.sql(may_rest) == [(True,)]
    dump = gzip.decompress((TESTS / "released/eaf83f5/jobs.sql.gz").read_bytes()).decode()
    for function in re.findall(r"^CREATE (FUNCTION .*?;)\n\n\n", dump, re.MULTILINE | re.DOTALL):
        moved = re.sub(r"(?<!')leveret(?=\.)|(?<=TO ')leveret", site.schema, function)
        site.sql(f"CREATE OR REPLACE {moved}")
    assert site.sql(may_rest) == [(False,)]
    with site.new_app().worker():
        assert site.app.tasks["note"].options(delay=0.1).send(site.file, 7).result(PATIENCE) == 7
