"""What the transport costs the server, by counts of pages, statements and rows. `pytest -s` prints them."""
# ruff: noqa: S608, T201 - the queries are the tests' own text, and the counts are of interest

from __future__ import annotations

import contextlib
import time
from urllib.parse import urlsplit

import pytest
from support.postgresql_server import PostgresServer
from support.postgresql_site import QUEUE, Site, make_limited_app
from support.processes import PATIENCE, until
from support.processes import leveret as command

CLAIM = ("v1_news", "v1_full_round")
BUSY_TABLES = ("body", "ready", "leased")
DAY = 86_400_000

COPY = """
WITH added AS (
  INSERT INTO body
  SELECT n, stored, due, jobs, priority, queue, overlay(id PLACING lpad(to_hex(n), 12, '0')::bytea FROM 25),
         reply, key, job, headers, data
  FROM model, (SELECT nextval('numbers') AS n FROM generate_series(1, %s)) numbers RETURNING *)
INSERT INTO ready (queue, seq, msg, jobs, bytes) SELECT queue, msg, msg, jobs, octet_length(data) FROM added
"""
END_ALL = """
WITH taken AS (DELETE FROM ready RETURNING *)
INSERT INTO leased SELECT msg, 1, seq, jobs, bytes, 0, 0, queue LIKE '%.ordered.%', queue FROM taken;
DELETE FROM leased;
DELETE FROM body
"""


@pytest.fixture(scope="module")
def server():
    with PostgresServer("shared_preload_libraries = pg_stat_statements", "autovacuum = off") as running:
        running.sql("CREATE EXTENSION pg_stat_statements")
        yield running


@pytest.fixture
def site(server, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Site(server, tmp_path, stack)
    server.sql("SELECT pg_stat_statements_reset()")


def keep_model(site, task="nap"):
    """Send a job, of whose message `COPY` makes more: sending each would take minutes."""
    site.app.tasks[task].send()
    site.sql("CREATE TABLE model AS SELECT * FROM body")


def statements(site):
    """Return the calls and the pages of each function that programs have called so far."""
    rows = site.sql(
        "SELECT substring(query FROM 'v1_[a-z_]+'), sum(calls), sum(shared_blks_hit + shared_blks_read)"
        " FROM public.pg_stat_statements WHERE strpos(query, %s) > 0 GROUP BY 1",
        f' FROM "{site.schema}".v1_',
    )
    return {name: (int(calls), int(pages)) for name, calls, pages in rows}


def during(site, least):
    """Return `statements` for the time in which each function in `least` is called at least so often."""
    before = statements(site)
    deadline = time.monotonic() + PATIENCE
    while True:
        assert time.monotonic() < deadline, f"fewer calls than {least}"
        time.sleep(0.1)
        now = statements(site)
        since = {name: [a - b for a, b in zip(now[name], before.get(name, (0, 0)), strict=True)] for name in now}
        if all(name in since and since[name][0] >= calls for name, calls in least.items()):
            return since


def pages_of_a_claim(site, when):
    """Return the pages that a busy worker reads to look, to settle and take one message, and to read its body."""
    during(site, {"v1_news": 2, "v1_full_round": 10})  # it sees each new row once
    since = during(site, {"v1_news": 2, "v1_full_round": 30})
    pages = {name: round(since[name][1] / since[name][0]) for name in CLAIM}
    print(f"pages of a claim {when}: {sum(pages.values())} {pages}")
    return sum(pages.values())


@pytest.mark.long("large tables")
@pytest.mark.parametrize("many", [100_000, pytest.param(1_000_000, marks=pytest.mark.nightly("a million rows"))])
def test_a_claim_costs_the_same_in_a_long_queue_with_plans_for_empty_tables(site, many):
    keep_model(site)
    site.sql("TRUNCATE body, ready")
    site.sql("VACUUM ANALYZE body, ready, delayed, leased, receipt, result")
    site.worker("--prefetch", "1")
    for n in range(8):  # the server keeps the plans of these first calls
        site.app.tasks["note"].send(site.file, n).result(PATIENCE)
    site.sql(COPY, 10_000)
    few = pages_of_a_claim(site, "with 10,000 messages")
    site.sql(COPY, many - 10_000)
    assert few < 150
    assert pages_of_a_claim(site, f"with {many:,} messages") <= 2 * few


@pytest.mark.long("large tables")
@pytest.mark.parametrize("dead", [30_000, pytest.param(300_000, marks=pytest.mark.nightly("a million rows"))])
@pytest.mark.parametrize("task", ["nap", "nap_in_order"])
def test_a_claim_costs_the_same_behind_an_open_transaction(site, dead, task):
    keep_model(site, task)
    site.sql(COPY, 3_000)
    with site.worker("--prefetch", "1") as worker:
        without = pages_of_a_claim(site, "without dead rows")
        worker.stop()

    site.connect().execute("SELECT pg_current_xact_id()")
    site.sql(COPY, dead)
    site.sql(END_ALL)
    site.sql(COPY, 3_000)
    site.worker("--prefetch", "1")
    assert pages_of_a_claim(site, f"behind {dead:,} dead messages") <= 2 * without


def park(site, count):
    """Send jobs of the task `alone`, and wait until a worker has parked them behind one that runs."""
    site.gate.touch()
    with make_limited_app(site.url()) as app:
        app.tasks["alone"].send_many((site.file, n, str(site.gate)) for n in range(count))
    until(lambda: site.count(f"body WHERE queue = '{QUEUE}'") == 0, "all are parked")


def pages_after_turns(site, count):
    """Let so many jobs end. The next one keeps the permit. Return the pages that the worker has read so far."""
    ended = site.gate.stat().st_size + count
    site.gate.write_bytes(bytes(ended))
    until(lambda: len(site.runs()) > ended, "they have ended")
    so_far = statements(site)
    return sum(so_far[name][1] for name in CLAIM)


def pages_of_a_turn(site, when):
    """Return the pages that a worker reads to return a permit and start the next job."""
    during(site, {"v1_news": 2})  # it sees each new row once
    # A fixed number of turns, because behind an open transaction each one leaves a version of the gate's row.
    before = pages_after_turns(site, 10)
    pages = round((pages_after_turns(site, 100) - before) / 100)
    print(f"pages of a turn {when}: {pages}")
    return pages


@pytest.mark.long("many parked jobs")
@pytest.mark.parametrize("many", [10_000, pytest.param(100_000, marks=pytest.mark.nightly("parks them twice"))])
def test_parked_jobs_cost_nothing_while_they_wait_and_letting_one_out_costs_the_same(site, many):
    site.sql("VACUUM ANALYZE body, ready, delayed, leased, gate, permit, rest, cancelled")  # plans for empty tables
    site.worker(name="limited")
    park(site, 1_000)
    few = pages_of_a_turn(site, "with 1,000 parked jobs")

    site.connect().execute("SELECT pg_current_xact_id()")
    began = time.monotonic()
    park(site, many)
    print(f"parking {many:,} jobs took {time.monotonic() - began:.1f} s")
    during(site, {"v1_news": 2})  # it sees each new row once
    idle = during(site, {"v1_news": 3})
    assert idle["v1_full_round"][0] == 0
    assert idle["v1_news"][1] / idle["v1_news"][0] < 50
    assert pages_of_a_turn(site, f"with {many:,} parked jobs") <= 2 * few

    command("purge", QUEUE, "--yes", "--url", site.url())
    park(site, 1_000)
    assert pages_of_a_turn(site, f"behind {many:,} dead ones") <= 2 * few


@pytest.mark.long("two runs of a worker")
def test_tables_shrink_after_a_vacuum_and_indexes_do_not_grow_in_a_second_run(site):
    def size(function):
        return sum(site.sql(f"SELECT {function}(%s::regclass)", table)[0][0] for table in BUSY_TABLES)

    def run():
        site.sql(COPY, 3_000)
        full = size("pg_relation_size")
        site.worker("--burst").wait()
        # Free pages of an index are used again after a second vacuum, with a transaction in between.
        for _ in range(2):
            site.sql("SELECT pg_current_xact_id()")
            site.sql(f"VACUUM (INDEX_CLEANUP ON) {', '.join(BUSY_TABLES)}")
        print(f"bytes of tables: {full}, then {size('pg_relation_size')}; of indexes: {size('pg_indexes_size')}")
        assert size("pg_relation_size") <= full / 10
        return size("pg_indexes_size")

    site.app.tasks["note"].options(ignore_result=True).send(site.file, 0)
    site.sql("CREATE TABLE model AS SELECT * FROM body")
    first = run()
    assert run() <= first * 1.1


@pytest.mark.long("counts for some seconds")
@pytest.mark.parametrize(("name", "pooled", "most"), [("app", False, 2.5), ("scheduled", False, 7), ("app", True, 12)])
def test_an_idle_worker_makes_few_queries(site, name, pooled, most):
    site.worker(name=name, port=urlsplit(site.server.pooler()).port if pooled else None)
    during(site, {"v1_lead": 8} if name == "scheduled" else {"v1_report": 1, "v1_news": 4})  # its start is over
    began = time.monotonic()
    since = during(site, {"v1_news": 50 if pooled else 5})
    rate = sum(calls for calls, _ in since.values()) / (time.monotonic() - began)
    print(f"queries a second: {rate:.1f}", {name: calls for name, (calls, _) in since.items() if calls})
    assert rate <= most


@pytest.mark.nightly("twice the idle time; tests/cpp/transports/postgresql_idle_test.cpp shortens it")
def test_an_idle_sender_closes_its_connection_and_sends_again(site, monkeypatch):
    monkeypatch.setenv("PGAPPNAME", site.schema)
    note = site.new_app().tasks["note"]
    jobs = []
    for n in range(2):
        jobs.append(note.send(site.file, n))
        until(lambda: site.count(f"pg_stat_activity WHERE application_name = '{site.schema}'") == 0, "it is closed")
    with site.app.worker():
        assert [job.result(PATIENCE) for job in jobs] == [0, 1]


@pytest.mark.long("a worker cleans every 5 s")
def test_a_worker_removes_what_has_expired_and_nothing_else(site):
    site.sql("DELETE FROM once")  # the mark of a new store, which never expires
    # More of each than one step removes. The last row has not expired.
    rows = f"(SELECT n, n::text::bytea AS id, now_ms() - (n < 6000)::int * 40::bigint * {DAY} + {DAY} AS t"
    rows += " FROM generate_series(1, 6000) n) r"
    for table, values in {
        "result (expires, first_line, last_line, id, reply, data)": "t, 1, 1, id, '', id",
        "once": "id, id, t",
        "receipt": "t, n, ''",
        "cancelled": "id, n, t, false",
    }.items():
        site.sql(f"INSERT INTO {table} SELECT {values} FROM {rows}")
    with site.app.worker():
        for table in ("once", "receipt", "cancelled", "result"):
            while (left := site.count(table)) > 1:
                time.sleep(0.2)
            assert left == 1


def test_the_oldest_results_above_the_cap_are_removed(site):
    def add(count):
        site.sql(
            "INSERT INTO result (expires, first_line, last_line, id, reply, data)"
            " SELECT now_ms() + %s, 1, 1, '', '', repeat('x', 100)::bytea FROM generate_series(1, %s)",
            DAY,
            count,
        )
        newest = site.sql("SELECT max(n) FROM result")[0][0]
        for _ in range(2):  # the first call notes the newest result, and the second one counts up to it
            site.sql("UPDATE cleaning SET time = 0")
            goes_on = False
            while site.sql("SELECT v1_clean(100000, %s)", goes_on)[0][0]:
                goes_on = True
        return site.sql("SELECT count(*), %s - min(n) + 1 FROM result", newest)[0]

    assert add(900) == (900, 900)
    assert add(12_000) == (1_000, 1_000)
    assert add(50) == (1_000, 1_000)


@pytest.mark.long("12,000 messages")
def test_counts_above_ten_thousand_are_exact_at_first_and_never_capped(site):
    def ready():
        return next((queue.ready, queue.ready_jobs) for queue in site.app.queues() if queue.name == QUEUE)

    keep_model(site)
    site.sql(COPY, 11_999)
    assert [ready(), ready()] == [(12_000, 12_000)] * 2
    site.sql(COPY, 500)
    until(lambda: ready() == (12_500, 12_500), "it has counted again")
    site.sql("DELETE FROM ready WHERE seq IN (SELECT seq FROM ready LIMIT 2500)")
    assert ready() == (10_000, 10_000)
