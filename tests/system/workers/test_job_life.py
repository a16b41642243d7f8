"""What stops, pauses and kills do to jobs on RabbitMQ, which cannot change a message and counts each return."""

from __future__ import annotations

import json
import os
import runpy
import signal
import sqlite3
import uuid
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pika
import psycopg
import pytest
from leveret._base.job_ids import Label
from leveret.cli._redis import RIGHTS
from support.amqp_proxy import ACK, AmqpProxy
from support.paths import ROOT
from support.processes import PATIENCE, Worker, leveret, until
from support.redis_server import RedisServer
from support.store_site import create_without_owner

pytestmark = pytest.mark.long("starts several workers, or kills them")

APP = """
import os, time
import leveret

app = leveret.App(os.environ.get("OTHER_URL", {url!r}), name=os.environ.get("HEARS"))

def work(name):
    with open({begun!r}, "a") as file:
        file.write(name + "\\n")
    while name.startswith("held") and not os.path.exists({gate!r}):
        time.sleep(0.005)

@app.task(name="plain", queue={queue!r})
def plain(name: str) -> None:
    work(name)

@app.task(name="fails_once", queue={queue!r}, backoff=(0.01, 0.01))
def fails_once() -> None:
    work(str(attempt := leveret.current_job().retry_count))
    assert attempt > 0

class Hears(leveret.Middleware):
    def ended(self, job):
        work("ended")

@app.task(name="heard", queue={queue!r}, middleware=[Hears()] if "HEARS" in os.environ else [], ignore_result=True)
def heard() -> None:
    work("heard")

@app.task(name="ordered", queue={queue!r}, key="key", ordered=True, backoff=(0.01, 0.01))
def ordered(key: str, name: str) -> None:
    work(name)
    assert name != "fails"
"""


class Site:
    """The application above. A job whose name starts with "held" runs until `gate` exists."""

    def __init__(self, url, folder) -> None:
        self.url, self.folder, self.queue = url, folder, f"jobs-{uuid.uuid4().hex[:12]}"
        self.gate, self._begun = folder / "gate", folder / "begun"
        self._begun.touch()
        text = APP.format(url=url, queue=self.queue, begun=str(self._begun), gate=str(self.gate))
        (folder / "life.py").write_text(text)
        self.tasks = SimpleNamespace(**runpy.run_path(str(folder / "life.py")))

    def begun(self) -> list[str]:
        return self._begun.read_text().splitlines()

    def in_the_broker(self) -> int:
        return next(queue.ready for queue in self.tasks.app.queues() if queue.name == self.queue)

    def count(self, name) -> int:
        return sum(getattr(each, name) or 0 for each in self.tasks.app.queues() if each.name.startswith(self.queue))

    def worker(self, *words, **options) -> Worker:
        return Worker("life:app", "--threads", "1", *words, cwd=self.folder, **options)

    def ends(self, jobs) -> list[str]:
        return [job.state for job in self.tasks.app.results(jobs, PATIENCE)]


@pytest.fixture
def site(node, tmp_path):
    made = Site(node.url, tmp_path)
    with made.tasks.app:
        yield made


@pytest.fixture
def with_store(node, tmp_path):
    made = Site(f"{node.url}?results=sqlite:///{tmp_path}/store.db", tmp_path)
    with made.tasks.app:
        yield made


@pytest.fixture(params=["no owner", "redis"])
def retrying_in_broker(request, node, tmp_path):
    """With a store that keeps no retries."""
    with ExitStack() as stack:
        if request.param == "redis":
            store = stack.enter_context(RedisServer()).url
        else:
            create_without_owner(store := f"sqlite:///{tmp_path}/store.db")
        made = Site(f"{node.url}?results={store}", tmp_path)
        with made.tasks.app:
            yield made


@pytest.fixture
def with_redis(node, tmp_path):
    with RedisServer() as store:
        made = Site(f"{node.url}?results={store.url}", tmp_path)
        made.redis = store
        with made.tasks.app:
            yield made


def test_ordered_jobs_go_on_after_a_pause(site) -> None:
    with site.worker() as worker:
        site.tasks.ordered.send("k", "before").result(PATIENCE)
        leveret("pause", site.queue, "--url", site.url)
        worker.wait_log("queue_paused")
        jobs = [site.tasks.ordered.send("k", name) for name in "abc"]
        leveret("resume", site.queue, "--url", site.url)
        assert site.ends(jobs) == ["succeeded"] * 3
    assert site.begun() == ["before", *"abc"]


def test_ordered_jobs_that_a_long_pause_has_returned_go_on_in_order(site) -> None:
    with site.worker():
        site.tasks.plain.send("held")
        until(lambda: site.begun() == ["held"], "its thread is busy")
        jobs = [site.tasks.ordered.send("k", name) for name in "abc"]
        until(lambda: site.count("prefetched_jobs") == 1, "the first one waits in the worker")
        site.tasks.app.pause(site.queue)
        until(lambda: site.count("ready") == 3, "the broker has all of them again")
        site.gate.touch()
        site.tasks.app.resume(site.queue)
        assert site.ends(jobs) == ["succeeded"] * 3
    assert site.begun() == ["held", *"abc"]


def test_ordered_jobs_do_not_wait_for_the_long_job_of_a_stopping_worker(site) -> None:
    with site.worker("--grace", "600") as stopping:
        site.tasks.plain.send("held")
        until(lambda: site.begun() == ["held"], "its thread is busy")
        jobs = [site.tasks.ordered.send("k", name) for name in "abc"]
        until(lambda: site.count("prefetched_jobs") == 1, "the first one waits in the worker")
        stopping.signal(signal.SIGTERM)
        stopping.wait_log("stopping")
        with site.worker():
            assert site.ends(jobs) == ["succeeded"] * 3
        site.gate.touch()
        stopping.wait()
    assert site.begun() == ["held", *"abc"]


@pytest.mark.each_broker_in_ci
@pytest.mark.parametrize("broker", ["sqlite", "postgresql"], indirect=True)
def test_jobs_that_are_cancelled_in_a_busy_worker_are_not_counted(broker, tmp_path) -> None:
    site = Site(broker.url, tmp_path)

    def counts() -> list[tuple[int, int]]:
        return [(each.ready_jobs, each.running_jobs) for each in site.tasks.app.queues() if each.name == site.queue]

    with site.tasks.app, site.worker():
        jobs = site.tasks.plain.send_many([("held",), ("a",), ("b",), ("c",)])
        until(lambda: site.begun() == ["held"] and counts() == [(3, 1)], "the worker has all jobs")
        jobs[1].cancel()
        jobs[2].cancel()
        until(lambda: counts() == [(1, 1)], "one job is queued")
        if not broker.url.startswith("amqp"):
            until(lambda: jobs[1].state() == "cancelled", "the worker's report tells that the job will not start")
        if broker.url.startswith("postgresql"):
            url, _, schema = broker.url.partition("?schema=")
            with psycopg.connect(url, options=f"-c search_path={schema}") as database:
                view = database.execute("SELECT queued, running FROM queues WHERE name = %s", [site.queue])
                assert view.fetchall() == [(1, 1)]


def test_clean_restarts_make_no_job_a_suspect(site) -> None:
    held = site.tasks.plain.options(priority="high")
    jobs, log = [], []
    for restart in range(6):
        site.gate.unlink(missing_ok=True)
        held.send(f"held {restart}")
        with site.worker() as worker:
            until(lambda restart=restart: f"held {restart}" in site.begun(), "the thread is busy")
            jobs = jobs or [site.tasks.plain.send(f"waits {n}") for n in range(5)]
            until(lambda: site.in_the_broker() == 0, "the worker has the others")
            worker.process.terminate()
            worker.wait_log("stop", after=len(worker.log))
            site.gate.touch()
            worker.summary()
            log += worker.log
    with site.worker() as worker:
        assert site.ends(jobs) == ["succeeded"] * 5
    assert not [line for line in [*log, *worker.log] if "suspect" in line]


def kill_behind_a_payment(site, after_kill=lambda: None, waiting=("a",), **options):
    """Kill a worker in which one payment runs and others wait. Return how they end."""
    pay = site.tasks.plain.options(max_crashes=1)
    with site.worker(**options) as worker:
        until(site.tasks.app.workers, "the worker has reported")
        jobs = [pay.send(name) for name in ("held", *waiting)]
        until(lambda: site.begun() == ["held"], "the first payment runs")
        until(lambda: site.in_the_broker() == 0, "the worker has the other one")
        worker.kill()
    after_kill()
    with site.worker():
        return site.ends(jobs)


def test_with_a_store_a_kill_costs_only_the_payment_that_had_begun(with_store) -> None:
    assert kill_behind_a_payment(with_store) == ["dead", "succeeded"]
    assert with_store.begun() == ["held", "a"]


def test_with_redis_too(with_redis) -> None:
    assert kill_behind_a_payment(with_redis) == ["dead", "succeeded"]
    assert with_redis.begun() == ["held", "a"]


@pytest.mark.parametrize("restarts", [False, True])
def test_payments_that_are_older_than_what_redis_knows_survive_a_kill(with_redis, restarts) -> None:
    site = with_redis
    jobs = [site.tasks.plain.options(max_crashes=1).send(name) for name in ("held", "a")]
    if restarts:
        site.redis.kill()
        site.redis.start()
    with site.worker() as worker:
        until(lambda: site.begun() == ["held"] and site.tasks.app.workers(), "the first payment runs")
        until(lambda: len(site.redis.cli("KEYS", "leveret:once:fresh*").splitlines()) == 2, "the worker has both")
        worker.kill()
    with site.worker():
        assert site.ends(jobs) == ["dead", "succeeded"]
    assert site.begun() == ["held", "a"]


@pytest.mark.parametrize("loss", ["restart", "flush", "eviction", "no INFO"])
def test_a_payment_does_not_start_twice_if_redis_may_have_lost_its_begin(with_redis, loss) -> None:
    redis = with_redis.redis

    def lose():
        redis.cli("DEL", *redis.cli("KEYS", "leveret:once:begun*").splitlines())
        if loss == "restart":
            redis.kill()
            redis.start()
        elif loss == "flush":
            redis.cli("FLUSHALL")
        elif loss == "eviction":
            redis.cli("SET", "other", "value", "EX", "600")
            redis.cli("CONFIG", "SET", "maxmemory-policy", "volatile-lru", "maxmemory", "1")
            redis.cli("CONFIG", "SET", "maxmemory", "0")
        else:
            redis.cli("ACL", "SETUSER", "default", "-info")

    assert kill_behind_a_payment(with_redis, lose) == ["dead", "dead"]
    assert with_redis.begun() == ["held"]


def test_a_payment_does_not_start_twice_after_a_worker_that_notes_no_begins(with_store, node) -> None:
    environment = {**os.environ, "OTHER_URL": node.url}
    assert kill_behind_a_payment(with_store, waiting=(), environment=environment) == ["dead"]
    assert with_store.begun() == ["held"]


@contextmanager
def killed_after_a_retry(site, node, max_crashes=1):
    """Let a worker publish a job's retry, without the confirmation that it needs to acknowledge the job."""
    with AmqpProxy(node, lambda frame, send: (frame.method == ACK and site.begun()) or send(frame)) as proxy:
        environment = {**os.environ, "OTHER_URL": site.url.replace(node.url, proxy.url)}
        with site.worker("--prefetch", "1", environment=environment) as worker:
            site.tasks.fails_once.options(max_crashes=max_crashes, ignore_result=True).send()
            until(lambda: site.begun() and site.in_the_broker() == 1, "the broker has the retry")
            yield
            worker.kill()


def test_a_payment_whose_retry_has_begun_is_not_dead_after_a_kill(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    with killed_after_a_retry(site, node), site.worker() as other:
        until(lambda: site.begun() == ["0", "1"], "the retry runs")
        other.process.terminate()
        other.summary()
    with site.worker() as worker:
        worker.wait_log("duplicate_message")
        assert list(site.tasks.app.jobs(state="dead", queue=site.queue)) == []


def test_a_payment_that_is_dead_after_a_kill_is_not_retried(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    with killed_after_a_retry(site, node):
        pass
    until(lambda: site.in_the_broker() == 2, "the payment is back, in front of its retry")
    with site.worker("--prefetch", "1") as worker:
        worker.wait_log("job_dead")
        dropped = "duplicate_message" if "redis" in site.url else "settle_fenced"
        until(lambda: "1" in site.begun() or dropped in "".join(worker.log), "the retry has come")
    assert site.begun() == ["0"]


@pytest.mark.parametrize("retry_is_first", [True, False])
def test_with_redis_a_kill_after_a_retry_leaves_one_copy_of_the_job(with_redis, node, retry_is_first) -> None:
    site = with_redis
    with killed_after_a_retry(site, node, max_crashes=3):
        if retry_is_first:
            with site.worker():
                until(lambda: site.begun() == ["0", "1"], "the retry runs")
    until(lambda: site.in_the_broker() == 2 - retry_is_first, "the first message is back")
    with site.worker("--prefetch", "1") as worker:
        worker.wait_log("duplicate_message")
        until(lambda: "1" in site.begun(), "a retry has run")
        worker.stop()  # a kill would return the retry
    assert (site.begun(), site.in_the_broker()) == (["0", "1"] if retry_is_first else ["0", "0", "1"], 0)


@pytest.mark.parametrize("copy", ["retry", "same message"])
@pytest.mark.parametrize("options", [{}, {"id": Label("order-17")}])
def test_without_a_store_a_worker_runs_two_copies_of_a_job_one_after_the_other(site, node, options, copy) -> None:
    job = site.tasks.plain.options(**options).send("held")
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        _, properties, body = channel.basic_get(site.queue)  # it returns when the connection closes
        if copy == "retry":
            properties.message_id = str(uuid.uuid4())
            body = json.dumps({"id": job.id} | json.loads(body) | {"retry_count": 1})
        channel.basic_publish("", site.queue, body, properties)
    until(lambda: site.in_the_broker() == 2, "the broker has both copies")
    with Worker("life:app", "--threads", "3", "--prefetch", "3", cwd=site.folder):
        site.tasks.plain.send("next").result(PATIENCE)
        until(lambda: "held" in site.begun(), "one copy runs")
        assert sorted(site.begun()) == ["held", "next"]
        site.gate.touch()
        until(lambda: site.begun().count("held") == 2, "the other copy runs")


def test_with_redis_a_payment_starts_once_if_its_worker_is_killed_while_it_passes_it_on(with_redis, node) -> None:
    site = with_redis
    with AmqpProxy(node, lambda frame, send: send(frame)) as proxy:
        environment = {**os.environ, "OTHER_URL": site.url.replace(node.url, proxy.url)}
        with site.worker(environment=environment) as worker:
            until(site.tasks.app.workers, "the worker has reported")
            site.tasks.plain.send("held")
            until(lambda: site.begun() == ["held"], "the thread is busy")
            payment = site.tasks.plain.options(max_crashes=1).send("pay")
            until(lambda: site.in_the_broker() == 0, "the worker has the payment")
            proxy.loses_acks_of = site.queue
            worker.process.terminate()
            until(lambda: not proxy.loses_acks_of, "the acknowledgement is lost")
            worker.kill()
    site.gate.touch()
    until(lambda: site.in_the_broker() >= 3, "the broker has two messages with the payment")
    with site.worker("--burst") as worker:
        assert worker.summary()["dead"] == 0
    assert (payment.state(), site.begun().count("pay")) == ("succeeded", 1)


def test_with_redis_a_job_without_a_result_does_not_run_after_its_notice(node, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HEARS", f"hears-{uuid.uuid4().hex}")
    with RedisServer() as store, AmqpProxy(node, lambda frame, send: send(frame)) as proxy:
        site = Site(f"{node.url}?results={store.url}", tmp_path)
        proxy.loses_acks_of = site.queue
        environment = {**os.environ, "OTHER_URL": site.url.replace(node.url, proxy.url)}
        with site.tasks.app:
            with site.worker("--prefetch", "1", environment=environment) as worker:
                site.tasks.heard.send()
                until(lambda: "ended" in site.begun() and not proxy.loses_acks_of, "its acknowledgement is lost")
                worker.kill()
            with site.worker():
                assert site.ends([site.tasks.plain.send("next")]) == ["succeeded"]
    assert "heard" not in site.begun()[site.begun().index("ended") :]


def test_the_old_message_of_a_replayed_job_has_no_effect(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    job = site.tasks.fails_once.options(max_retries=0, max_crashes=1).send()
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        _, properties, body = channel.basic_get(site.queue)  # it returns when the connection closes
        channel.basic_publish("", site.queue, body, properties)
        with site.worker("--burst") as worker:
            assert worker.summary()["dead"] == 1
        leveret("dead", "replay", job.id, "--yes", "--queue", site.queue, "--url", site.url)
    until(lambda: site.in_the_broker() == 2, "the message is back, in front of the replay")
    with site.worker("--burst", "--prefetch", "1") as worker:
        assert worker.summary()["dead"] == 1
    listed = json.loads(leveret("dead", "list", "--json", "--queue", site.queue, "--url", site.url).stdout)["jobs"]
    assert [each["reason"] for each in listed] == ["exception"]


@pytest.mark.parametrize("action", ["list", "replay"])
def test_a_late_copy_of_a_replayed_dead_record_is_dropped(retrying_in_broker, node, action) -> None:
    site, app = retrying_in_broker, retrying_in_broker.tasks.app
    job = site.tasks.fails_once.options(max_retries=0).send()
    replay = ("dead", "replay", "--all", "--yes", "--queue", site.queue, "--url", site.url)
    with site.worker("--burst") as worker:
        assert worker.summary()["dead"] == 1
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        _, properties, body = connection.channel().basic_get(f"{site.queue}.dead")
    until(lambda: list(app.jobs(state="dead", queue=site.queue)), "the record is back")
    leveret(*replay)
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", f"{site.queue}.dead", body, properties)
    if action == "list":
        assert list(app.jobs(state="dead", queue=site.queue)) == []
    else:
        leveret(*replay)
    assert [(each.ready, each.dead) for each in app.queues() if each.name == site.queue] == [(1, 0)]
    with site.worker("--burst") as worker:
        assert worker.summary()["dead"] == 1
    assert [each.id for each in app.jobs(state="dead", queue=site.queue)] == [job.id], "a new death is no copy"


def test_a_payment_that_was_sent_twice_starts_once_if_one_copy_is_passed_on(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    site.tasks.plain.options(max_crashes=1, ignore_result=True).send("pay")
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        method, properties, body = channel.basic_get(site.queue)
        channel.basic_ack(method.delivery_tag)
        with site.worker() as worker:
            site.tasks.plain.send("held")
            until(lambda: site.begun() == ["held"], "the thread is busy")
            channel.basic_publish("", site.queue, body, properties)
            until(lambda: site.in_the_broker() == 0, "the worker has the payment")
            worker.process.terminate()
            until(lambda: site.in_the_broker() == 1, "it has passed the payment on")
            site.gate.touch()
            worker.summary()
        channel.basic_publish("", site.queue, body, properties)
    with site.worker("--burst") as worker:
        assert worker.summary()["dead"] == 0
    assert site.begun() == ["held", "pay"]


def test_with_redis_a_job_without_a_result_is_not_running_until_the_next_report(with_redis) -> None:
    site = with_redis
    job = site.tasks.plain.options(ignore_result=True).send("held")
    with site.worker():
        until(lambda: site.tasks.app.job(job.id).state() == "running", "a report names the job")
        site.gate.touch()
        for name in "ab":  # the first may end in the same moment
            site.tasks.plain.send(name).result(PATIENCE)
        assert site.tasks.app.job(job.id).state() == "pending"


def test_a_user_of_redis_with_the_documented_rights_replays_and_erases(with_redis) -> None:
    site = with_redis
    assert RIGHTS.replace("~leveret:result:* ~leveret:once:* ", "") in (ROOT / "docs/production/redis.md").read_text()
    site.redis.cli("ACL", "SETUSER", "default", "-@all", "resetkeys", *RIGHTS.split())
    job = site.tasks.fails_once.options(max_retries=0, id="order-17").send()
    for command in (("dead", "replay", "--yes", "--queue", site.queue), ("jobs", "erase", "--yes")):
        with site.worker("--burst") as worker:
            assert worker.summary()["dead"] == 1
        assert leveret(*command, job.id, "--url", site.url).returncode == 0


def test_a_payment_is_retried_although_its_acknowledgement_is_lost(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    with AmqpProxy(node, lambda frame, send: send(frame)) as proxy:
        proxy.loses_acks_of = site.queue
        environment = {**os.environ, "OTHER_URL": site.url.replace(node.url, proxy.url)}
        with site.worker("--prefetch", "1", environment=environment):
            assert site.ends([site.tasks.fails_once.options(max_crashes=1).send()]) == ["succeeded"]
    assert (site.begun(), proxy.loses_acks_of) == (["0", "1"], None)


def test_an_ordered_retry_that_a_purge_could_not_read_is_not_called_queued(with_store) -> None:
    site = with_store
    retried, _ = site.tasks.ordered.send("k", "fails"), site.tasks.ordered.send("k", "held")
    with site.worker():
        until(lambda: "held" in site.begun() and retried.state() == "queued", "the retry waits")
        until(lambda: any(queue.ready for queue in site.tasks.app.queues()), "it is in its queue")
        leveret("purge", site.queue, "--yes", "--url", site.url)
        assert retried.state() == "pending"


def test_a_purge_keeps_a_dead_job_whose_worker_has_stored_only_its_result(retrying_in_broker, node) -> None:
    site = retrying_in_broker
    job = site.tasks.fails_once.options(max_retries=0).send()
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        _, properties, body = channel.basic_get(site.queue)  # it returns when the connection closes
        channel.basic_publish("", site.queue, body, properties)
        with site.worker("--burst") as worker:
            assert worker.summary()["dead"] == 1
        channel.queue_purge(f"{site.queue}.dead")
    until(lambda: site.in_the_broker() == 1, "the message is back")
    leveret("purge", site.queue, "--yes", "--url", site.url)
    assert [each.id for each in site.tasks.app.jobs(state="dead", queue=site.queue)] == [job.id]


@pytest.mark.parametrize("ignore_result", [False, True])
def test_with_a_store_a_kill_repeats_no_finished_job_of_a_batch(with_store, ignore_result) -> None:
    site = with_store
    site.tasks.plain.options(ignore_result=ignore_result).send_many([("a",), ("b",), ("held",), ("c",)])
    with site.worker() as worker:
        until(lambda: site.begun() == ["a", "b", "held"], "the third job runs")
        with closing(sqlite3.connect(site.folder / "store.db")) as store:
            notes = "SELECT count(*) FROM result WHERE CAST(id AS TEXT) LIKE 'ended%'"
            until(lambda: store.execute(notes).fetchone()[0], "the worker has noted the finished jobs")
        worker.kill()
    site.gate.touch()
    with site.worker():
        until(lambda: "c" in site.begun(), "the last job runs")
    assert site.begun() == ["a", "b", "held", "held", "c"]


def test_a_kill_between_results_and_their_note_repeats_no_ordered_job(with_store) -> None:
    site = with_store
    # The first two messages have three jobs, and the third has the others.
    jobs = list(site.tasks.ordered.send_many(("k", name) for name in (*"xyz", "a", "held", "b")))[3:]
    with site.worker() as worker:
        jobs[0].result(PATIENCE)
        until(lambda: "held" in site.begun(), "the second job runs")
        worker.kill()
    with closing(sqlite3.connect(site.folder / "store.db")) as store, store:  # Redis gets the note after the results
        assert store.execute("DELETE FROM result WHERE CAST(id AS TEXT) LIKE 'ended%'").rowcount
    site.gate.touch()
    with site.worker():
        assert site.ends(jobs) == ["succeeded"] * 3
    assert site.begun() == [*"xyz", "a", "held", "held", "b"]
