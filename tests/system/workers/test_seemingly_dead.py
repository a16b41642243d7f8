"""A worker is taken for crashed while it finishes jobs that must not start twice."""

import os
import signal
import sqlite3
import time
from collections import Counter
from contextlib import ExitStack, closing
from urllib.parse import quote, urlsplit

import leveret
import psycopg
import pytest
from support.paths import APPS
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command_line
from support.proxy import ProxyProcess
from support.streams import Host

pytestmark = pytest.mark.long("waits until workers have lost their leases")

SLOW = pytest.mark.nightly("waits for timeouts")


class Shop:
    """Has a first worker, which reaches the server `lost` through a proxy."""

    def __init__(self, stack, folder, urls, lost):
        self.stack, self.folder, self.urls = stack, folder, urls
        self.app = stack.enter_context(leveret.App(self._url(urls)))
        (folder / "notes").touch()
        if port := urlsplit(lost).port:
            self.proxy = stack.enter_context(ProxyProcess(port))
            urls = [url.replace(f":{port}", f":{self.proxy.port}") if url == lost else url for url in urls]
        self.first = self.worker(urls)

    @staticmethod
    def _url(urls):
        return urls[0] + "".join(f"?results={quote(store, safe='')}" for store in urls[1:])

    def worker(self, urls=None):
        environment = os.environ | {"PYTHONPATH": str(APPS), "LEVERET_URL": self._url(urls or self.urls)}
        words = ("--processes", "1", "--threads", "6")
        return self.stack.enter_context(Worker("paying:app", *words, environment=environment, cwd=self.folder))

    def begin(self, name, task="pay", **options):
        if task not in self.app.tasks:
            self.app.task(name=task, max_crashes=3 if task == "plain" else 1)(lambda _name: "")
        job = self.app.tasks[task].options(**options).send(name)
        self.wait(name)
        return job

    def notes(self):
        return Counter((self.folder / "notes").read_text().splitlines())

    def wait(self, note, count=1):
        until(lambda: self.notes()[note] >= count, f"{note!r} is noted {count} times")

    def cut(self):
        for command in "refuse", "reset", "pass":
            self.proxy.tell(command)

    def finish(self):
        (self.folder / "go").touch()

    def sql(self, statement):
        server, _, schema = self.urls[-1].partition("?schema=")
        with psycopg.connect(server, options=f"-csearch_path={schema}") as connection:
            return connection.execute(statement).fetchall()

    def check_done(self, job, name):
        self.wait(f"{name} succeeded")
        assert (job.state(), job.result(PATIENCE), self.notes()[name]) == ("succeeded", name, 1)
        until(lambda: job.id in [each.id for each in self.app.jobs(state="succeeded")], "it is listed")
        assert job.id not in [each.id for each in self.app.jobs(state="dead")]


@pytest.fixture
def shop(request, tmp_path):
    """The parameter names what the first worker loses."""
    lost = request.param
    urls = [f"sqlite:///{tmp_path}/jobs.db" if lost == "file" else request.getfixturevalue("postgres").new_url()]
    if lost in {"store", "amqp"}:
        urls.insert(0, Host(request.getfixturevalue("node")).url)
    with ExitStack() as stack:
        yield Shop(stack, tmp_path, urls, urls[lost == "store"])


@pytest.mark.parametrize("is_silent", [False, pytest.param(True, marks=SLOW)])
@pytest.mark.parametrize("shop", ["store"], indirect=True)
def test_a_worker_that_loses_only_its_store_keeps_its_begun_payments(shop, is_silent):
    jobs = {name: shop.begin(name, delay=0.5) for name in ("delayed", "retried")}
    jobs["limited"] = shop.begin("limited", "limited")
    shop.begin("plain", "plain", delay=0.5)
    shop.proxy.tell("blackhole both") if is_silent else shop.cut()
    shop.worker()
    shop.wait("plain", 2)
    shop.finish()
    periods = set()

    def count_periods():
        time.sleep(0.3)  # each look costs a connection
        assert {job.state() for job in jobs.values()} <= {"running", "pending"}
        periods.update(shop.sql("SELECT missed FROM owner WHERE missed IS NOT NULL"))
        return len(periods)

    until(lambda: count_periods() > 3, "the other worker has had to vouch again")
    shop.cut()
    shop.proxy.tell("accept")
    assert [job.result(PATIENCE) for job in jobs.values()] == list(jobs)
    assert [shop.notes()[name] for name in jobs] == [1, 2, 1]
    assert list(shop.app.jobs(state="dead")) == []


@SLOW
@pytest.mark.parametrize("shop", ["store"], indirect=True)
def test_it_keeps_a_permit_for_five_minutes_and_nothing_after_its_kill(shop):
    delayed = shop.begin("delayed", delay=0.5)
    shop.begin("limited", "limited")
    shop.cut()
    shop.worker()
    until(lambda: shop.sql("UPDATE owner SET beat = beat - 300000 WHERE session = 0 RETURNING 1"), "it is away")
    shop.begin("next", "limited")
    assert delayed.state() == "running"
    shop.first.kill()
    shop.wait("delayed dead")


@pytest.mark.parametrize("shop", ["database", pytest.param("amqp", marks=SLOW)], indirect=True)
def test_a_late_success_replaces_a_death_unless_an_operator_has_decided(shop):
    by_hand, chosen = shop.begin("by hand"), shop.begin("chosen", id="order-1")
    paid = shop.begin("paid")
    shop.cut()
    shop.worker()
    for name in "by hand", "chosen", "paid":
        shop.wait(f"{name} dead")
    with pytest.raises(leveret.JobDead):
        paid.result(PATIENCE)
    shop.app.mark_done(by_hand.id, "in cash")
    shop.proxy.tell("accept")
    shop.first.wait_log("deliveries_lost")
    shop.finish()
    shop.check_done(paid, "paid")
    shop.check_done(chosen, "chosen")
    assert shop.first.stop()["succeeded"] == 2
    assert by_hand.result(PATIENCE) == "in cash"


@SLOW
@pytest.mark.parametrize("shop", ["database"], indirect=True)
def test_a_late_success_leaves_the_death_of_a_replay_alone(shop):
    job = shop.begin("paid")
    shop.cut()
    second = shop.worker()
    shop.wait("paid dead")
    command_line("dead", "replay", job.id, "--yes", "--queue", "default", "--url", shop.urls[0])
    shop.wait("paid", 2)
    second.kill()
    shop.worker()
    until(lambda: job.state() == "dead", "the replay is dead")
    shop.proxy.tell("accept")
    shop.finish()
    shop.first.wait_log("the job has succeeded")
    assert (shop.first.stop()["succeeded"], job.state()) == (0, "dead")


@SLOW
@pytest.mark.parametrize("shop", ["database"], indirect=True)
def test_a_success_that_was_sent_into_a_silent_connection_replaces_a_death(shop):
    job = shop.begin("paid")
    shop.proxy.tell("blackhole both")
    shop.finish()
    shop.worker()
    shop.wait("paid dead")
    shop.cut()
    shop.proxy.tell("accept")
    shop.check_done(job, "paid")


@SLOW
@pytest.mark.parametrize("shop", ["database"], indirect=True)
def test_a_payment_that_comes_back_to_the_worker_that_has_finished_it_is_never_dead(shop):
    job = shop.begin("paid")
    shop.app.pause("default")
    shop.first.wait_log("queue_paused")
    shop.cut()
    other = shop.worker()
    shop.finish()
    until(lambda: job.state() == "queued", "the lease has expired")
    other.stop()
    shop.proxy.tell("accept")
    shop.first.wait_log("the job has succeeded")
    shop.app.resume("default")
    shop.check_done(job, "paid")
    assert shop.notes()["paid dead"] == 0


@SLOW
@pytest.mark.parametrize("shop", ["file"], indirect=True)
def test_the_success_of_a_frozen_worker_replaces_a_death(shop):
    job = shop.begin("paid")
    shop.worker()
    with closing(sqlite3.connect(shop.folder / "jobs.db", timeout=PATIENCE)) as file:
        file.execute("BEGIN IMMEDIATE")  # so that the worker does not freeze with this lock
        shop.first.signal(signal.SIGSTOP)
    shop.wait("paid dead")
    shop.finish()
    shop.first.signal(signal.SIGCONT)
    shop.check_done(job, "paid")
