"""What waits for one connection shares round trips and commits, and one request's trouble stays its own."""

from __future__ import annotations

import asyncio
import contextlib
import os
import queue
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery
from support.postgresql_site import make_app, new_site
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess

THREADS, STEPS = 32, 8
ALL = THREADS * STEPS

LOG_COMMITS = """
CREATE TABLE commits (n serial, waits boolean);
CREATE FUNCTION log_commit() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$ BEGIN
  INSERT INTO commits (waits) VALUES (current_setting('synchronous_commit') = 'on');
  RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER log AFTER INSERT ON entry INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION log_commit();
CREATE CONSTRAINT TRIGGER log AFTER INSERT ON receipt INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION log_commit()
"""
LOG_MOVES = """
CREATE TABLE moves (is_own boolean);
CREATE FUNCTION log_move() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  INSERT INTO moves VALUES (OLD.xid = pg_current_xact_id());
  RETURN NULL;
END $$;
CREATE TRIGGER log AFTER DELETE ON ready FOR EACH ROW EXECUTE FUNCTION log_move()
"""
REFUSE = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'not this one'; END $$;
CREATE CONSTRAINT TRIGGER refuse AFTER INSERT ON {} FOR EACH ROW WHEN ({}) EXECUTE FUNCTION refuse()
"""


class Relay:
    """Delays a server's answers by 20 ms, and records what clients send in each round trip."""

    def __init__(self, port):
        self._server = socket.create_server(("127.0.0.1", 0))
        self._sockets = [self._server]
        self.port = self._server.getsockname()[1]
        self.trips = []
        self.received = 0
        self.forgotten = threading.Event()
        self._start(self._accept, port)

    def forget(self):
        """Drop all that the open connections send from now on, as a router does that has forgotten them."""
        self.forgotten.set()
        self.forgotten = threading.Event()

    def count(self, function):
        return sum(function.encode() in trip for trip in self.trips)

    def close(self):
        for each in self._sockets:
            with contextlib.suppress(OSError), each:
                each.shutdown(socket.SHUT_RDWR)

    def _start(self, *call):
        def run():
            with contextlib.suppress(OSError):
                call[0](*call[1:])

        threading.Thread(target=run, daemon=True).start()

    def _accept(self, port):
        while True:
            near, far = self._server.accept()[0], socket.create_connection(("127.0.0.1", port))
            for each in (near, far):
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._sockets.append(each)
            held, answered = queue.SimpleQueue(), threading.Event()
            self._start(self._up, near, far, answered, self.forgotten)
            self._start(self._hold, far, held)
            self._start(self._down, held, near, answered)

    def _up(self, near, far, answered, forgotten):
        trip = bytearray()
        while data := near.recv(1 << 20):
            if answered.is_set():
                answered.clear()
                self.trips.append(trip := bytearray())
            trip += data
            if not forgotten.is_set():
                far.sendall(data)

    def _hold(self, far, held):
        try:
            while data := far.recv(1 << 20):
                held.put((time.monotonic() + 0.02, data))
        finally:
            held.put(None)

    def _down(self, held, near, answered):
        for due, data in iter(held.get, None):
            time.sleep(max(0, due - time.monotonic()))
            self.received += len(data)
            answered.set()
            near.sendall(data)


@pytest.fixture
def site(postgres, tmp_path):
    with new_site(postgres, tmp_path) as made:
        yield made


@pytest.fixture(scope="module")
def pooler(postgres):
    return urlsplit(postgres.pooler()).port


@pytest.fixture
def way():
    return "direct"


@pytest.fixture
def relay(postgres, pooler, way):
    with contextlib.closing(Relay(postgres.port if way == "direct" else pooler)) as made:
        yield made


@pytest.fixture
def app(site, relay, way):
    with make_app(site.url(relay.port) + ("&role=app" if way == "pooled with a role" else "")) as made:
        made.queues()
        yield made


each_way = pytest.mark.parametrize("way", ["direct", "pooled", "pooled with a role"])


def store_steps(app, thread, steps=STEPS):
    client = connection_of(app).client()
    for step in range(steps):
        value = b"%d %d" % (thread, step)
        assert client.keep_entry(f"job {thread}", "a/1", str(step), value, False) in {None, value}  # noqa: FBT003
    return [value for _, value, _, _ in client.read_entries(f"job {thread}")[0]]


def start_threads(pool, app, threads=THREADS, steps=STEPS):
    return {thread: pool.submit(store_steps, app, thread, steps) for thread in range(threads)}


def check_steps(futures, steps=STEPS):
    for thread, future in futures.items():
        assert future.result(PATIENCE) == [b"%d %d" % (thread, step) for step in range(steps)]


@each_way
def test_the_steps_of_threads_share_round_trips_and_waits_for_the_disk(site, relay, app):
    site.sql(LOG_COMMITS)
    with ThreadPoolExecutor(THREADS) as pool:
        check_steps(start_threads(pool, app))
    waits = [each for (each,) in site.sql("SELECT waits FROM commits ORDER BY n")]
    assert relay.count("v1_change_gates") < ALL / 4
    assert STEPS <= sum(waits) < ALL / 4
    assert waits[-1]


def test_the_workflows_of_a_worker_read_their_steps_together(relay, app):
    together = threading.Barrier(THREADS)

    @app.task(name="flow")
    def flow():
        together.wait(PATIENCE)
        return leveret.current_job().step("one", int)

    with app.worker(threads=THREADS):
        assert list(flow.send_many([()] * 2 * THREADS).results(PATIENCE)) == [0] * 2 * THREADS
    assert relay.count("v1_entries") < THREADS


def test_more_threads_than_a_round_trip_holds_get_their_answers(app):
    with ThreadPoolExecutor(300) as pool:
        check_steps(start_threads(pool, app, 300, 3), 3)


def test_the_steps_of_coroutines_do_not_wait_for_the_threads_of_the_event_loop(app):
    @app.task(name="flow")
    async def flow():
        free = threading.Event()
        busy = [asyncio.get_running_loop().run_in_executor(None, free.wait, PATIENCE / 4) for _ in range(32)]
        try:
            await asyncio.gather(*(leveret.current_job().step_async(str(n), asyncio.sleep, 0) for n in range(100)))
        finally:
            free.set()
        return await asyncio.gather(*busy)

    with app.worker():
        assert all(flow.send().result(PATIENCE))


def test_the_states_of_jobs_share_round_trips(site, relay, app):
    ids = [site.app.tasks["nap"].send().id for _ in range(THREADS)]
    relay.trips.clear()
    with ThreadPoolExecutor(THREADS) as pool:
        assert set(pool.map(lambda each: app.job(each).state(), ids * STEPS)) == {"queued"}
    assert len(relay.trips) < ALL / 2


@each_way
@pytest.mark.parametrize("when", ["", "INITIALLY DEFERRED"], ids=["statement", "commit"])
def test_a_refused_step_fails_no_other(site, app, when):
    site.sql(REFUSE.format(f"entry {when}", "NEW.value IN ('7 3', '9 3')"))
    with ThreadPoolExecutor(THREADS) as pool:
        futures = start_threads(pool, app)
    for thread in (7, 9):
        with pytest.raises(leveret.StorageFailed, match="not this one"):
            futures.pop(thread).result()
    check_steps(futures)


def test_steps_fail_if_their_wait_for_the_disk_fails(site, app):
    site.sql(REFUSE.format("receipt", "true"))
    with ThreadPoolExecutor(THREADS) as pool, pytest.raises(leveret.StorageFailed, match="not this one"):
        check_steps(start_threads(pool, app))


@each_way
def test_other_steps_go_on_while_one_waits_for_a_lock(site, app):
    holder = site.connect()
    holder.execute("INSERT INTO entry (time, failed, gate, key, value) VALUES (0, false, 'job 7', '3', '')")
    with ThreadPoolExecutor(THREADS) as pool:
        futures = start_threads(pool, app)
        blocked = futures.pop(7)
        check_steps(futures)
        assert not blocked.done()
        holder.rollback()
        check_steps({7: blocked})


@pytest.mark.parametrize("pooled", [False, True])
@pytest.mark.parametrize("cut", ["up 700", "down 100"])
def test_steps_that_are_cut_in_a_shared_round_trip_are_stored_once(site, pooler, pooled, cut):
    with ProxyProcess(pooler if pooled else site.server.port) as proxy, make_app(site.url(proxy.port)) as app:
        proxy.tell("delay 0.005 1")
        proxy.tell(f"cut-at {cut} 3 v1_receipt(")
        with ThreadPoolExecutor(THREADS) as pool:
            check_steps(start_threads(pool, app))
        assert proxy.tell("cut-size") > 0
    assert site.sql("SELECT sum(entries) FROM gate") == [(ALL,)]


def test_a_worker_takes_a_small_job_in_the_round_trip_in_which_it_finds_it(site, relay, app):
    with app.worker():
        for n in range(10):
            site.app.tasks["note"].send(site.file, n).result(PATIENCE)
    assert relay.count("v1_bodies") == 0
    assert sum(b"v1_news" in trip and b"v1_full_round" in trip for trip in relay.trips) >= 5


def test_the_round_that_lets_a_parent_out_also_takes_it(site, app):
    @app.task(name="parent")
    def parent():
        for n in range(3):
            leveret.current_job().call(str(n), app.tasks["note"].args(site.file, n))

    site.sql(LOG_MOVES)
    with app.worker():
        parent.send().result(PATIENCE)
    assert site.count("moves WHERE is_own") >= 2


def test_small_and_large_jobs_of_many_queues_get_their_own_arguments(site):
    def length(text):
        return len(text)

    tasks = [site.app.task(name=f"size{n}", queue=f"q{n}")(length) for n in range(20)]
    sizes = [1, 20_000, 2, 40_000, 3]
    with site.app.worker():
        for task in tasks[::3]:
            with site.connect() as connection:
                jobs = [task.options(transaction=connection).send("x" * size) for size in sizes]
            assert [job.result(PATIENCE) for job in jobs] == sizes


@pytest.mark.parametrize("way", ["pooled"])
def test_an_idle_worker_behind_a_pooler_gets_short_answers(site, relay, app):
    with app.worker():
        until(lambda: relay.count("v1_news") > 5, "its start is over")
        received, looks = relay.received, relay.count("v1_news")
        until(lambda: relay.count("v1_news") > looks + 20, "it has asked for a while")
        assert (relay.received - received) / (relay.count("v1_news") - looks) < 250
        assert site.app.tasks["note"].send(site.file, 1).result(PATIENCE) == 1


@pytest.mark.long("a freeze of 4 s")
@pytest.mark.each_broker_in_ci
def test_a_sender_that_was_frozen_checks_its_connection_before_it_sends(site, relay):
    program = "import leveret, sys\napp = leveret.App()\nfor _ in sys.stdin: print(app.send_task('a').id, flush=True)"
    environment = {**os.environ, "LEVERET_URL": site.url(relay.port)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], env=environment, text=True, **pipes) as sender:
        print(file=sender.stdin, flush=True)
        assert sender.stdout.readline()
        sender.send_signal(signal.SIGSTOP)
        time.sleep(4.2)  # the freeze
        relay.forget()
        relay.trips.clear()
        sender.send_signal(signal.SIGCONT)
        sender.communicate("\n", PATIENCE)
    assert (relay.count("v1_publish"), site.count("body")) == (1, 2)


def test_the_state_of_an_unfinished_celery_job_takes_few_round_trips(site, relay):
    celery = Celery("polled", broker=site.url(relay.port), backend="rpc://", set_as_current=False)
    began, may_end = threading.Event(), threading.Event()

    @celery.task(bind=True, shared=False)
    def work(self):
        self.update_state(state="HALF")
        began.set()
        may_end.wait(PATIENCE)

    def trips(result, state):
        until(lambda: result.state == state, state)
        counts = []
        for _ in range(3):  # the connection has work of its own now and then
            before = len(relay.trips)
            assert result.state == state
            counts.append(len(relay.trips) - before)
        return min(counts)

    with celery, celery.leveret:
        sent = work.delay()
        both = sent, celery.AsyncResult(sent.id)
        counts = {"queued": [trips(each, "PENDING") for each in both]}
        counts["unknown"] = [trips(celery.AsyncResult("never-sent"), "PENDING")]
        direct = Celery("polled", broker=site.url(), backend="rpc://", set_as_current=False)
        direct.task(bind=True, shared=False, name=work.name)(work.run.__func__)
        with direct, direct.leveret, direct.leveret.worker():
            assert began.wait(PATIENCE)
            counts["running"] = [trips(each, "HALF") for each in both]
            may_end.set()
    assert counts == {"queued": [2, 2], "running": [3, 3], "unknown": [4]}
