"""What stops, pauses and kills do to jobs on RabbitMQ, which cannot change a message and counts each return."""

from __future__ import annotations

import os
import runpy
import sqlite3
import uuid
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pika
import psycopg
import pytest
from support.amqp_proxy import ACK, AmqpProxy
from support.processes import PATIENCE, Worker, leveret, until
from support.redis_server import RedisServer
from support.store_site import create_without_owner

pytestmark = pytest.mark.long("starts several workers, or kills them")

APP = """
import os, time
import leveret

app = leveret.App(os.environ.get("OTHER_URL", {url!r}))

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


def test_ordered_jobs_go_on_after_a_pause(site) -> None:
    with site.worker() as worker:
        site.tasks.ordered.send("k", "before").result(PATIENCE)
        leveret("pause", site.queue, "--url", site.url)
        worker.wait_log("queue_paused")
        jobs = [site.tasks.ordered.send("k", name) for name in "abc"]
        leveret("resume", site.queue, "--url", site.url)
        assert site.ends(jobs) == ["succeeded"] * 3
    assert site.begun() == ["before", *"abc"]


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


def kill_behind_a_payment(site, **options):
    """Kill a worker in which one payment runs and one waits. Return how they end."""
    pay = site.tasks.plain.options(max_crashes=1)
    with site.worker(**options) as worker:
        jobs = [pay.send(name) for name in ("held", "a")]
        until(lambda: site.begun() == ["held"], "the first payment runs")
        until(lambda: site.in_the_broker() == 0, "the worker has the other one")
        until(site.tasks.app.workers, "the worker has reported")
        worker.kill()
    with site.worker():
        return site.ends(jobs)


def test_with_a_store_a_kill_costs_only_the_payment_that_had_begun(with_store) -> None:
    assert kill_behind_a_payment(with_store) == ["dead", "succeeded"]
    assert with_store.begun() == ["held", "a"]


def test_a_payment_does_not_start_twice_after_a_worker_that_notes_no_begins(with_store, node) -> None:
    environment = {**os.environ, "OTHER_URL": node.url}
    assert kill_behind_a_payment(with_store, environment=environment) == ["dead", "dead"]
    assert with_store.begun() == ["held"]


@contextmanager
def killed_after_a_retry(site, node):
    """Let a worker publish a payment's retry, without the confirmation that it needs to acknowledge the payment."""
    with AmqpProxy(node, lambda frame, send: (frame.method == ACK and site.begun()) or send(frame)) as proxy:
        environment = {**os.environ, "OTHER_URL": site.url.replace(node.url, proxy.url)}
        with site.worker("--prefetch", "1", environment=environment) as worker:
            site.tasks.fails_once.options(max_crashes=1, ignore_result=True).send()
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
        until(lambda: "1" in site.begun() or "settle_fenced" in "".join(worker.log), "the retry has come")
    assert site.begun() == ["0"]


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
    jobs = site.tasks.ordered.send_many([("k", "a"), ("k", "held"), ("k", "b")])
    with site.worker() as worker:
        jobs[0].result(PATIENCE)
        until(lambda: "held" in site.begun(), "the second job runs")
        worker.kill()
    with closing(sqlite3.connect(site.folder / "store.db")) as store, store:  # Redis gets the note after the results
        assert store.execute("DELETE FROM result WHERE CAST(id AS TEXT) LIKE 'ended%'").rowcount
    site.gate.touch()
    with site.worker():
        assert site.ends(jobs) == ["succeeded"] * 3
    assert site.begun() == ["a", "held", "held", "b"]
