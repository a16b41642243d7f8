"""Cancelling, purging, marking as done and erasing act on jobs, whichever message they share, on every set-up."""

import json
import subprocess
import sys
import uuid
from decimal import Decimal

import leveret
import pytest
from leveret._admin.actions.purge import purge
from leveret._admin.queues.listing import known_queues
from leveret._tasks.publishing import connection_of
from support.database import run_sql
from support.processes import PATIENCE, until
from support.redis_server import RedisServer

pytestmark = pytest.mark.more

SQL = ["memory", "sqlite", "postgresql"]
GATES = [*SQL, "rabbitmq with sqlite", "rabbitmq with postgresql"]
STORED = [*GATES, "rabbitmq with redis"]
ALL = [*STORED, "rabbitmq"]
KEYS = "one:geheim-0123456789abcdef-0123456789"


class Shop(leveret.Middleware):
    """An application that notes what has run and what has ended."""

    def __init__(self, url, results=None):
        self.url, self.results, self.ran, self.ends, self.broken = url, results, [], {}, True
        self.queue, self.flows = (f"{name}-{uuid.uuid4().hex[:12]}" for name in ("jobs", "flows"))
        self.app = leveret.App(url, results=results, middleware=[self], keep_finished=3600)
        self.client = connection_of(self.app).client()

        @self.app.task(name="echo", queue=self.queue, max_retries=0)
        def echo(text: str) -> str:
            self.ran.append(text)
            if text.startswith("bad") and self.broken:
                raise leveret.Reject("broken")
            return text

        @self.app.task(name="later", queue=self.queue)
        def later(_text: str) -> None:
            raise leveret.RetryAfter(3600)

        @self.app.task(name="parent", queue=self.flows, max_retries=0)
        def parent(text: str) -> str:
            job = leveret.current_job()
            job.step("note", lambda: f"step of {text}")
            return next(iter(job.start("child", [echo.args(text)]).ends())).state

        self.echo, self.later, self.parent = echo, later, parent

    def ended(self, job):
        self.ends[job.id] = job

    def counts(self):
        (stats,) = self.client.stats(self.queue)
        return stats["ready_jobs"], stats["delayed_jobs"], stats["parked"]

    def stored(self, job):
        """Return the results and records of a job's first message."""
        message = job.id.rpartition("/")[0] or job.id
        return b"".join(chunk[3] for chunk in self.client.fetch_results([message, f"record\t{message}"]))

    def dead(self):
        return [json.loads(record)["id"] for _, record in self.client.dead(self.queue, "", 100)[0]]

    def kill(self, job):
        with self.app.worker():
            with pytest.raises(leveret.JobFailed):
                job.result(PATIENCE)
            until(lambda: job.id in self.ends, "its end is heard of")

    def park_parent(self):
        """Return a parent whose child waits in the queue."""
        parent = self.parent.send("secret")
        with self.app.worker(queues=[self.flows]):
            until(lambda: parent.state() == "parked", "the parent waits")
        return parent


@pytest.fixture(scope="module")
def redis():
    with RedisServer() as server:
        yield server.url


@pytest.fixture(params=[False])
def keys(request, monkeypatch):
    if request.param:
        monkeypatch.setenv("LEVERET_SIGNING_KEYS", KEYS)


@pytest.fixture
def shop(request, setup, url_on, keys):  # noqa: ARG001 - the keys must be set first
    broker, _, store = setup.partition(" with ")
    results = request.getfixturevalue("redis") if store == "redis" else url_on(store) if store else None
    made = Shop(url_on(broker), results)
    with made.app:
        yield made


signed_or_not = pytest.mark.parametrize("keys", [False, True], ids=["unsigned", "signed"], indirect=True)


@signed_or_not
@pytest.mark.parametrize("setup", SQL)
def test_cancelled_jobs_leave_the_message_that_they_share(shop):
    now = shop.echo.send_many((f"now {n}",) for n in range(10))
    delayed = shop.echo.options(delay=3600).send_many((f"later {n}",) for n in range(5))
    assert shop.counts() == (10, 5, 0)
    gone = [now[0], now[4], now[5], delayed[2]]
    assert shop.client.cancel([job.id for job in gone]) == [True] * 4
    assert now[9].cancel()
    assert shop.counts() == (6, 4, 0)
    assert shop.app.find_job(now[4].id)[3:5] == ("cancelled", ("now 4",))
    with shop.app.worker():
        assert [now[n].result(PATIENCE) for n in (1, 3, 6, 8)] == ["now 1", "now 3", "now 6", "now 8"]
        until(lambda: len(shop.ends) == 11, "all ends are heard of")
    assert sorted(shop.ran) == [f"now {n}" for n in (1, 2, 3, 6, 7, 8)]
    assert {id_ for id_, end in shop.ends.items() if end.state == "cancelled"} == {job.id for job in [*gone, now[9]]}


@pytest.mark.parametrize("setup", ["sqlite"])
def test_cancelling_gives_no_signature_to_a_message_that_had_none(shop, monkeypatch):
    jobs = shop.echo.send_many([("one",), ("two",)])
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", KEYS)
    with leveret.App(shop.url) as signing:
        signing.task(name="echo", queue=shop.queue)(lambda text: shop.ran.append(text))  # noqa: PLW0108
        assert signing.job(jobs[0].id).cancel()
        assert signing.worker().run_until_idle(PATIENCE).dead == 1
    assert shop.ran == []


@pytest.mark.parametrize("keys", [True], indirect=True)
@pytest.mark.parametrize("setup", ["sqlite"])
def test_a_program_without_the_key_leaves_a_signed_message_whole(shop, monkeypatch):
    jobs = shop.echo.send_many([("one",), ("two",)])
    monkeypatch.delenv("LEVERET_SIGNING_KEYS")
    with leveret.App(shop.url) as keyless:
        assert keyless.job(jobs[0].id).cancel()
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", KEYS)
    with shop.app.worker():
        assert jobs[1].result(PATIENCE) == "two"
    assert shop.ran == ["two"]


@pytest.mark.parametrize("setup", SQL)
@pytest.mark.parametrize("ignore_result", [False, True])
def test_a_cancelled_job_leaves_the_message_of_its_retry(shop, ignore_result):
    jobs = shop.later.options(ignore_result=ignore_result).send_many((str(n),) for n in range(3))
    with shop.app.worker():
        until(lambda: shop.counts() == (0, 3, 0), "all wait for a retry")
    listed = [each["id"] for each in shop.client.browse(shop.queue, "delayed", "", "", 10)[0]]
    assert shop.client.cancel([jobs[1].id], messages=listed if ignore_result else []) == [True]
    assert shop.counts() == (0, 2, 0)


@pytest.mark.parametrize("setup", SQL)
def test_a_delayed_job_counts_as_ready_when_its_time_has_come(shop):
    shop.echo.options(delay=0.05).send_many([("one",), ("two",)])
    until(lambda: shop.counts() == (2, 0, 0), "they are due")


@pytest.mark.parametrize("setup", SQL)
def test_the_others_of_an_ordered_queue_keep_their_order(shop):
    task = shop.app.task(name="in_order", queue=shop.queue, ordered=True)(lambda n: shop.ran.append(n))  # noqa: PLW0108
    jobs = [*task.options(key="k").send_many((n,) for n in range(4)), task.options(key="k").send(4)]
    assert jobs[1].cancel()
    with shop.app.worker():
        jobs[4].result(PATIENCE)
    assert shop.ran == [0, 2, 3, 4]


@signed_or_not
@pytest.mark.parametrize("setup", ALL)
def test_the_sender_and_the_application_learn_of_a_purge(shop):
    jobs = [*shop.echo.send_many((str(n),) for n in range(3)), shop.echo.send("alone")]
    until(lambda: shop.client.stats(shop.queue)[0]["ready"] == 2, "the broker counts both messages")
    assert shop.client.purge(shop.queue) == 2
    for job in jobs:
        with pytest.raises(leveret.JobCancelled):
            job.result(PATIENCE)
    with shop.app.worker():
        until(lambda: all(job.id in shop.ends for job in jobs), "their ends are heard of")
    assert ({shop.ends[job.id].state for job in jobs}, shop.ran) == ({"cancelled"}, [])


@pytest.mark.parametrize("setup", ["postgresql", "rabbitmq", "rabbitmq with sqlite"])
def test_a_purge_includes_ordered_jobs_and_counts_jobs(shop, setup):
    task = shop.app.task(name="in_order", queue=shop.queue, ordered=True)(lambda: None)
    jobs = [*task.options(key="k").send_many([()] * 3), *shop.echo.send_many([("a",), ("b",)])]
    messages = 2 if setup == "postgresql" else 3  # on RabbitMQ, the first ordered message has one job
    until(lambda: sum(each.ready for each in known_queues(shop.client, [shop.queue])) == messages, "all are counted")
    assert purge(shop.client, shop.queue) == (messages, 5)
    assert {end.state for end in shop.app.results(jobs, PATIENCE)} == {"cancelled"}


KILLED_WORKER = """
import leveret, sys, threading
app = leveret.App(sys.argv[1], results=sys.argv[2])
app.task(name="echo", queue=sys.argv[3])(lambda text: text if text == "quick" else threading.Event().wait())
with app.worker(threads=1):
    threading.Event().wait()
"""


@pytest.mark.parametrize("setup", ["rabbitmq with sqlite"])
def test_a_purge_leaves_the_ends_of_jobs_whose_message_has_come_back(shop):
    quick, slow = shop.echo.send_many([("quick",), ("slow",)])
    with subprocess.Popen([sys.executable, "-c", KILLED_WORKER, shop.url, shop.results, shop.queue]) as worker:
        try:
            assert quick.result(PATIENCE) == "quick"
        finally:
            worker.kill()
    until(lambda: shop.client.stats(shop.queue)[0]["ready"] == 1, "the message is back")
    assert shop.client.purge(shop.queue) == 1
    with shop.app.worker():
        until(lambda: slow.id in shop.ends, "the purge is heard of")
    assert [job for job in (quick, slow) if job.id in shop.ends and shop.ends[job.id].state == "cancelled"] == [slow]


@pytest.mark.parametrize("setup", STORED)
def test_a_purge_frees_a_chosen_id(shop):
    chosen = f"order-{uuid.uuid4().hex}"
    shop.echo.options(id=chosen).send("first")
    until(lambda: shop.client.stats(shop.queue)[0]["ready"] == 1, "the broker counts it")
    assert shop.client.purge(shop.queue) == 1
    assert shop.app.job(chosen).state() == "cancelled"
    with shop.app.worker():
        assert shop.echo.options(id=chosen).send("second").result(PATIENCE) == "second"


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_a_purge_goes_through_many_pages(shop):
    single = shop.echo.options(max_crashes=1)
    jobs = [*single.send_many(("a",) for _ in range(1100)), *single.options(delay=60).send_many([("b",)] * 1100)]
    assert shop.client.purge(shop.queue) == 2200
    assert (shop.counts(), jobs[1099].state(), jobs[-1].state()) == ((0, 0, 0), "cancelled", "cancelled")


@pytest.mark.parametrize("setup", GATES)
def test_the_parent_of_a_purged_child_goes_on(shop):
    parent = shop.park_parent()
    assert shop.client.purge(shop.queue) == 1
    with shop.app.worker():
        assert parent.result(PATIENCE) == "cancelled"


@pytest.mark.parametrize("setup", GATES)
def test_the_sender_of_a_parked_job_learns_of_its_purge(shop):
    parent = shop.park_parent()
    assert shop.client.purge(shop.flows) == 1
    with pytest.raises(leveret.JobCancelled):
        parent.result(PATIENCE)


@pytest.mark.parametrize("setup", ["sqlite", "postgresql"])
def test_cancelling_a_child_whose_message_is_gone_lets_its_parent_go_on(shop):
    parent = shop.park_parent()
    ((message,), _) = shop.client.browse(shop.queue, "ready", "", "", 1)
    run_sql(shop.url, "DELETE FROM body WHERE msg IN (SELECT msg FROM ready)")
    run_sql(shop.url, "DELETE FROM ready")
    assert shop.client.cancel([f"{message['id']}/1"]) == [True]
    with shop.app.worker():
        assert parent.result(PATIENCE) == "cancelled"


@signed_or_not
@pytest.mark.parametrize("setup", ALL)
def test_a_dead_job_is_marked_as_done(shop):
    job = shop.echo.send("bad")
    shop.kill(job)
    with pytest.raises(ValueError, match="not JSON"):
        shop.client.mark_done(shop.queue, [job.id], '1,"state":"dead"')
    assert shop.client.mark_done(shop.queue, [job.id], '"by\\u0020hand"') == 1
    assert shop.dead() == []
    with shop.app.worker():
        until(lambda: shop.ends[job.id].state == "succeeded", "the application hears of it")
    assert (shop.ends[job.id].result, shop.ran) == ("by hand", ["bad"])
    until(lambda: job.state() == "succeeded", "the sender learns of it")
    assert job.result(PATIENCE) == "by hand"


@pytest.mark.parametrize("setup", ["sqlite"])
def test_a_result_that_is_given_keeps_its_type(shop):
    job = shop.echo.send("bad")
    shop.kill(job)
    shop.client.mark_done(shop.queue, [job.id], '"1.50"', value_type='"decimal"')
    assert shop.app.job(job.id).result(PATIENCE) == Decimal("1.50")


@pytest.mark.parametrize("setup", STORED)
def test_marking_an_earlier_job_as_done_does_not_end_the_next_one_with_its_id(shop):
    chosen = f"order-{uuid.uuid4().hex}"
    shop.kill(shop.echo.options(id=chosen).send("bad"))
    again = shop.echo.options(id=chosen).send("good")
    assert shop.client.mark_done(shop.queue, [f"{chosen}/1"], '"by hand"') == 1
    assert again.state() != "succeeded"
    with shop.app.worker():
        assert again.result(PATIENCE) == "good"


@pytest.mark.parametrize("setup", STORED)
def test_a_replay_is_noted_and_keeps_the_results_of_the_others(shop):
    good, bad = shop.echo.send_many([("good",), ("bad",)])
    shop.kill(bad)
    for runs in (2, 3):  # the second death has the same text as the first
        assert shop.client.replay(shop.queue, [bad.id], all=False) == 1
        assert shop.app.job(bad.id).state() in {"queued", "pending"}
        with shop.app.worker():
            until(lambda: shop.app.job(bad.id).state() == "dead", "it is dead again")
        assert shop.ran.count("bad") == runs
    assert shop.app.job(good.id).result(PATIENCE) == "good"


@pytest.mark.parametrize("setup", ["sqlite", "postgresql", "rabbitmq with sqlite"])
def test_a_job_whose_success_is_stored_is_not_replayed(shop, tmp_path):
    paid, unpaid = shop.echo.send("bad paid"), shop.echo.send("bad")
    shop.kill(paid)
    until(lambda: len(shop.dead()) == 2, "both are dead")
    store = f"sqlite:///{tmp_path}/jobs.db" if shop.url.startswith("amqp") else shop.url
    message = paid.id.rpartition("/")[0]
    success = b'{"line":1,"result":"paid"}\n'
    key = message if store.startswith("sqlite") else message.encode()
    run_sql(store, "UPDATE result SET data = ? WHERE id = ?", success, key)
    left_out = []
    assert shop.client.replay(shop.queue, [], all=True, had_succeeded=left_out) == 1
    assert (left_out, shop.dead()) == ([paid.id], [])
    shop.broken = False
    with shop.app.worker():
        until(lambda: shop.app.job(unpaid.id).state() == "succeeded", "the other one has run")
    assert (shop.ran.count("bad paid"), shop.app.job(paid.id).result(PATIENCE)) == (1, "paid")


@pytest.mark.parametrize("setup", STORED)
@pytest.mark.parametrize("count", [10, 700])  # SQLite packs the record of so many, which fill one message
def test_erasing_jobs_leaves_the_others_of_their_message_whole(shop, count):
    jobs = shop.echo.send_many((f"bad {n}." if n == 7 else f"text {n}.",) for n in range(count))
    shop.kill(jobs[7])
    with shop.app.worker():
        until(lambda: len(shop.ends) >= count, "all have ended")
    waiting = shop.echo.options(id=f"order-{uuid.uuid4().hex}").send("waits")
    ids = [jobs[0].id, jobs[4].id, jobs[7].id, f"{waiting.id}/1", f"{uuid.uuid4()}/1"]
    assert shop.client.erase(ids, [shop.queue]) == ["erased", "erased", "erased", "unfinished", "unknown"]
    stored = shop.stored(jobs[0])
    assert [n for n in range(count) if f" {n}.".encode() not in stored] == [0, 4, 7]
    assert shop.dead() == []
    for n in (1, 3, 5, 8, count - 1):
        found = shop.app.find_job(jobs[n].id)
        assert (found.args, shop.app.job(jobs[n].id).result(PATIENCE)) == ((f"text {n}.",), f"text {n}.")


@pytest.mark.parametrize("setup", ["sqlite", "postgresql", "rabbitmq with sqlite"])
@pytest.mark.parametrize(("later", "erased"), [("waits", "ann"), ("ends", "ann"), ("dies", "ann"), ("dies", "bob")])
def test_erasing_by_arguments_leaves_another_job_with_the_same_id(shop, later, erased):
    chosen = f"order-{uuid.uuid4().hex}"

    @shop.app.task(name="pay", queue=shop.queue, max_retries=0)
    def pay(who: str, *, fails: bool) -> str:
        leveret.current_job().step("note", lambda: f"step of {who}")
        if fails:
            raise leveret.Reject(f"no money from {who}")
        return who

    shop.kill(pay.options(id=chosen).send("ann", fails=True))
    bob = pay.options(id=chosen).send("bob", fails=later == "dies")
    assert not bob.duplicate
    if later != "waits":
        with shop.app.worker():
            (end,) = shop.app.results([bob], PATIENCE)
        assert end.state == ("dead" if later == "dies" else "succeeded")
    assert shop.app.erase(queue=shop.queue, contains=erased) == 1
    assert erased.encode() not in shop.stored(bob)
    if later == "waits":
        with shop.app.worker():
            assert shop.app.job(chosen).result(PATIENCE) == "bob"
    (left,) = shop.app.jobs(queue=shop.queue)
    assert (left.args[0], left.state) == (
        ("ann", "dead") if erased == "bob" else ("bob", "dead" if later == "dies" else "succeeded")
    )
    assert erased == "bob" or shop.app.job(chosen).state() == left.state
    gates = [gate[0] for gate in shop.client.read_gates(jobs=[f"{chosen}/1"])]
    assert len(gates) == 1, "the steps of the other job stay"


@pytest.mark.parametrize("setup", GATES)
def test_steps_are_erased_only_when_their_job_has_finished(shop):
    parent = shop.park_parent()
    assert shop.client.erase([parent.id], [shop.flows]) == ["unfinished"]
    with shop.app.worker():
        assert parent.result(PATIENCE) == "succeeded"
    assert len(shop.client.read_gates(jobs=[parent.id])) == 4
    assert shop.client.erase([parent.id], [shop.flows]) == ["erased"]
    assert (shop.client.read_gates(jobs=[parent.id]), b"secret" in shop.stored(parent)) == ([], False)


@pytest.mark.parametrize("setup", STORED)
@pytest.mark.parametrize("how", ["drop", "purge"])
def test_the_arguments_of_a_dropped_job_go_with_it(shop, how):
    good, bad = shop.echo.send_many([("good",), ("bad address",)])
    shop.kill(bad)
    assert b"bad address" in shop.stored(bad)
    client = shop.client
    assert (
        client.drop_dead(shop.queue, [bad.id], all=False) if how == "drop" else client.purge(f"{shop.queue}.dead")
    ) == 1
    assert b"bad address" not in shop.stored(bad)
    assert (shop.app.job(bad.id).state(), shop.app.find_job(good.id).args) == ("dead", ("good",))
