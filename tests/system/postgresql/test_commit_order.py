"""Transactions that stay open hide no rows when they commit late, and delay no other jobs."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from support.postgresql_site import RESULTS, new_site
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

# Less than the minute after which a worker reads its queues from the start anyway.
SOON = 40

HOLD_COMMITS = """
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  IF nextval(TG_TABLE_SCHEMA || '.held') = 1 THEN
    PERFORM pg_advisory_xact_lock(0, TG_RELID::int);
  END IF;
  RETURN NULL;
END $$;
CREATE SEQUENCE held;
CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON result INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hold();
SELECT pg_advisory_lock(0, 'result'::regclass::int)
"""


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        yield made


def switch_off(site, function):
    about = "SELECT pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc WHERE oid = %s::regproc"
    [(arguments, result)] = site.sql(about, function)
    site.sql(f"CREATE OR REPLACE FUNCTION {function}({arguments}) RETURNS {result} LANGUAGE plpgsql AS 'BEGIN END'")


@pytest.mark.parametrize(
    ("task", "options"),
    [("note", {}), ("note", {"delay": 0.2}), ("in_order", {"key": "k"})],
    ids=["ready", "delayed", "ordered"],
)
def test_jobs_run_when_they_commit_after_later_ones_have_run(site, task, options):
    sender = site.app.tasks[task].options(**options)
    with site.app.worker():
        connections = [site.connect() for _ in range(4)]
        jobs = [sender.options(transaction=each).send(site.file, n) for n, each in enumerate(connections)]
        assert sender.send(site.file, 4).result(SOON) == 4
        connections[3].rollback()
        for n in (1, 2, 0):
            connections[n].commit()
            assert jobs[n].result(SOON) == n
    assert site.runs() == [4, 1, 2, 0]


def test_a_job_is_not_overtaken_by_one_that_was_sent_after_its_commit(site):
    in_order, connection = site.app.tasks["in_order"].options(key="k"), site.connect()
    switch_off(site, "wake_queue")  # without notifications, the worker rarely looks for news
    in_order.options(transaction=connection).send(site.file, 2)
    in_order.send(site.file, 0, str(site.gate))
    in_order.send(site.file, 1)
    with site.new_app().worker():
        until(lambda: site.runs() == [0], "the first job runs")
        connection.commit()
        in_order.send(site.file, 3)
        site.gate.touch()
        until(lambda: len(site.runs()) == 4, "all jobs have run")
    assert site.runs().index(2) < site.runs().index(3)


def test_a_result_arrives_when_it_commits_after_a_later_one(site):
    note = site.app.tasks["note"]
    site.sql(HOLD_COMMITS)
    switch_off(site, "v1_fetch")  # a sender would also look the result up by its id
    with site.new_app().worker():
        first = note.send(site.file, 0)
        until(lambda: site.count("held WHERE is_called") == 1, "the first result waits for its commit")
        with pytest.raises(TimeoutError):
            first.result(0.1)  # the sender has asked for all its results, so it watches its address
        with site.new_app().worker():
            assert note.send(site.file, 1).result(PATIENCE) == 1
            assert site.count(RESULTS) == 1
            site.sql("SELECT pg_advisory_unlock_all()")
            assert first.result(PATIENCE) == 0
    site.check_each_ended_once(range(2))


@pytest.mark.parametrize("commits", [True, False])
def test_an_open_transaction_with_a_key_delays_only_the_send_of_that_key(site, commits):
    note, connection = site.app.tasks["note"], site.connect()
    keyed = note.options(idempotency_key="k")
    with site.app.worker(), ThreadPoolExecutor() as threads:
        keyed.options(transaction=connection).send(site.file, 100)
        blocked = threads.submit(keyed.send, site.file, 101)
        until(lambda: site.count("pg_locks WHERE locktype = 'transactionid' AND NOT granted") > 0, "the send waits")
        others = [note if n % 2 else note.options(idempotency_key=n) for n in range(10)]
        jobs = threads.map(lambda n: others[n].send(site.file, n), range(10))
        assert [job.result(PATIENCE) for job in jobs] == list(range(10))
        assert not blocked.done()
        connection.commit() if commits else connection.rollback()
        assert blocked.result(PATIENCE).result(PATIENCE) == (100 if commits else 101)
    assert len(site.runs()) == 11


@pytest.mark.parametrize("threads", [1, 2])
def test_an_open_transaction_that_keeps_a_job_from_starting_delays_no_other_settlement(site, threads):
    note, connection = site.app.tasks["note"], site.connect()
    unique = note.options(idempotency_key="k", unique_until="start")
    waiting = unique.send(site.file, 100)
    unique.options(transaction=connection).send(site.file, 101)
    with site.app.worker(threads=threads):
        assert [note.send(site.file, n).result(PATIENCE) for n in range(5)] == list(range(5))
        assert site.runs() == list(range(5))
        connection.commit()
        assert waiting.result(PATIENCE) == 100


def test_jobs_of_one_key_keep_their_order_when_their_sends_wait_for_a_lock(site):
    in_order = site.new_app(batch_bytes=1024).tasks["in_order"].options(key="k")
    in_order.send(site.file, 0)
    connection = site.connect()
    connection.execute("LOCK ready IN SHARE MODE")  # as a vacuum does that shortens the table
    with ThreadPoolExecutor() as threads:
        sending = threads.submit(in_order.send_many, [(site.file, n) for n in range(1, 300)])
        attempts = set()

        def has_tried_again():
            attempts.update(site.sql("SELECT virtualtransaction FROM pg_locks WHERE NOT granted"))
            return len(attempts) >= 3

        until(has_tried_again, "the send has timed out twice")
        connection.rollback()
        sending.result(PATIENCE)
    with site.app.worker():
        until(lambda: len(site.runs()) == 300, "all jobs have run")
    assert site.runs() == list(range(300))
