"""A single send is a prepared statement on the sender's own thread, wherever that is safe."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from leveret._admin.postgresql import Database
from support.postgresql_site import make_app, new_site
from support.processes import PATIENCE, until

NOTE_USES = """
CREATE TABLE uses (n serial, pid int DEFAULT pg_backend_pid(), count bigint);
CREATE FUNCTION note_uses() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO uses (count)
  SELECT sum(generic_plans + custom_plans) FROM pg_prepared_statements WHERE statement LIKE '%v1_publish%';
  RETURN NULL;
END $$;
CREATE TRIGGER note_uses AFTER INSERT ON body FOR EACH ROW EXECUTE FUNCTION note_uses()
"""
DEALLOCATE = """
CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN EXECUTE 'DEALLOCATE ALL'; RETURN NULL; END $$;
CREATE TRIGGER forget AFTER INSERT OR DELETE ON body FOR EACH ROW EXECUTE FUNCTION forget()
"""
HOLD = """
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0 AS $$ BEGIN
  LOCK uses;
  RETURN NULL;
END $$;
CREATE TRIGGER hold AFTER INSERT ON body FOR EACH ROW EXECUTE FUNCTION hold()
"""
POOLERS = {
    "plain": ("default_pool_size = 1",),
    "discards": ("server_reset_query = DISCARD ALL", "server_reset_query_always = 1"),
}


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        made.sql(NOTE_USES)
        yield made


def send(site, numbers, app=None):
    return [(app or site.app).tasks["note"].send(site.file, n) for n in numbers]


def uses(site):
    return [count for (count,) in site.sql("SELECT count FROM uses ORDER BY n")]


def test_each_connection_prepares_its_send_once(site):
    send(site, range(3))
    site.sql("SELECT pg_terminate_backend(max(pid), 60000) FROM uses")
    send(site, range(3))
    assert uses(site) == [1, 2, 3] * 2


def test_prepared_statements_outlast_a_migration(site):
    with site.new_app().worker():
        send(site, range(8))[-1].result(PATIENCE)
        site.sql("COMMENT ON TABLE schema_version IS NULL")
        db = Database(site.url())
        db.set_up([], {})
        db.close()
        send(site, range(8, 16))
        site.check_each_ended_once(range(16))
    assert uses(site) == list(range(1, 17))


def test_a_sender_goes_on_in_a_schema_that_was_created_again(site):
    send(site, range(8))
    site.sql(f"DROP SCHEMA {site.schema} CASCADE")
    send(site, [0], site.new_app())
    send(site, [1])
    with site.connect() as connection:
        site.app.tasks["note"].options(transaction=connection).send(site.file, 2)
    assert site.count("body") == 3


def test_jobs_run_once_if_the_server_forgets_its_statements(site):
    site.sql(DEALLOCATE)
    with site.new_app().worker():
        for n in range(5):
            send(site, [n])[0].result(PATIENCE)
        site.check_each_ended_once(range(5))


@pytest.mark.parametrize("pooler", POOLERS)
@pytest.mark.parametrize("claim", ["", "&pooler=session"], ids=["no setting", "a wrong setting"])
def test_sends_through_a_pooler_are_stored_once(site, pooler, claim):
    url = f"{site.server.pooler(*POOLERS[pooler])}?schema={site.schema}{claim}"
    with make_app(url) as first, make_app(url) as second:
        for n in range(6):
            send(site, [n], (first, second)[n % 2])
    assert any(uses(site)) == bool(claim)
    with site.app.worker():
        site.check_each_ended_once(range(6))


def test_a_send_wakes_no_other_thread(site):
    def threads():
        return set(Path("/proc/self/task").iterdir())

    def sleeps():
        texts = [(each / "status").read_text() for each in own if each.exists()]
        return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in texts)

    def sleeps_of_sends():
        before = sleeps()
        send(site, range(50), app)
        return sleeps() - before

    others, app = threads(), site.new_app()
    send(site, range(5), app)
    own = threads() - others
    assert own
    assert any(sleeps_of_sends() < 10 for _ in range(10))  # a thread that has not fallen asleep yet does the work


def test_signals_do_not_shorten_the_patience_of_a_send(site):
    def interrupt(holder):
        with holder:
            until(lambda: site.count("pg_locks WHERE relation = 'uses'::regclass AND NOT granted"), "the send waits")
            for _ in range(2000):
                signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)
                holder.execute("SELECT")

    site.sql(HOLD)
    send(site, range(3))
    holder = site.connect()
    holder.execute("LOCK uses")
    usual = signal.signal(signal.SIGURG, lambda *_: None)
    try:
        with ThreadPoolExecutor() as pool:
            interrupted = pool.submit(interrupt, holder)
            send(site, [3])
        interrupted.result()
    finally:
        signal.signal(signal.SIGURG, usual)
    assert uses(site) == [1, 2, 3, 4]


@pytest.mark.parametrize("sent_before", [0, 3], ids=["it prepares", "it is prepared"])
@pytest.mark.parametrize("fails", [False, True], ids=["stored", "cancelled by the server"])
def test_a_signal_handler_runs_during_a_slow_send_which_keeps_its_connection(site, sent_before, fails):
    waiting = "pg_locks WHERE relation = 'uses'::regclass AND NOT granted"

    def interrupt():
        until(lambda: site.count(waiting), "the send waits")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)

    def release(*_):
        with holder:
            holder.execute(f"SELECT pg_cancel_backend(pid) FROM {waiting} AND {fails}")  # noqa: S608 - constants

    site.sql(HOLD)
    with site.connect() as connection:  # declares the queue
        site.app.tasks["note"].options(transaction=connection).send(site.file, 9)
    send(site, range(sent_before))
    holder = site.connect()
    holder.execute("LOCK uses")
    usual = signal.signal(signal.SIGURG, release)
    try:
        with ThreadPoolExecutor() as pool:
            pool.submit(interrupt)
            send(site, [3, 4])
    finally:
        signal.signal(signal.SIGURG, usual)
    assert site.count("body") == sent_before + 3
    assert uses(site)[-1] == sent_before + 2 + fails


@pytest.mark.parametrize(
    ("function", "options"),
    [
        ("v1_has_queue", {"queue": "other"}),
        ("v1_orders_keys", {"queue": "jobs", "ordered": "strict", "key": "customer"}),
        ("v1_set_facts", {"queue": "jobs", "priority": "high"}),
    ],
)
def test_a_signal_handler_runs_while_a_new_connection_makes_a_look_up_for_a_send(site, function, options):
    def interrupt():
        until(lambda: site.count("pg_locks WHERE relation = 'uses'::regclass AND NOT granted"), "the look-up waits")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGURG)

    other = site.app.task(name="other", **options)(lambda customer: customer)
    other.send(1)
    site.sql("SELECT pg_terminate_backend(max(pid), 60000) FROM uses")
    send(site, range(3))
    [(source,)] = site.sql("SELECT pg_get_functiondef(%s::regproc)", function)
    site.sql(source.replace("BEGIN", "BEGIN SET LOCAL lock_timeout = 0; LOCK uses;", 1))
    holder = site.connect()
    holder.execute("LOCK uses")
    usual = signal.signal(signal.SIGURG, lambda *_: holder.close())
    try:
        with ThreadPoolExecutor() as pool:
            pool.submit(interrupt)
            other.send(2)
    finally:
        signal.signal(signal.SIGURG, usual)
    assert site.sql("SELECT count(DISTINCT pid), count(*) FROM uses") == [(2, 5)]


def test_only_a_caller_who_waits_tells_the_workers(site):
    def next_text():
        return [each.payload for each in listener.notifies(timeout=PATIENCE, stop_after=1)]

    listener = site.connect(autocommit=True)
    listener.execute(f'LISTEN "{site.schema} news"')
    job = send(site, range(20))[0]
    site.sql("SELECT wake_about('sent')")
    assert next_text() == ["!sent"]
    with pytest.raises(TimeoutError):
        job.result(0.01)
    assert next_text()[0] == "!waits 0 0"
