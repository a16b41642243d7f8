"""A cancelled job never starts, and a cancellation does not reach a later job with the same id."""

import json
import os
import threading
import uuid
from datetime import UTC, datetime, timedelta

import leveret
import pytest
from leveret._base.job_ids import Label
from leveret.testing import Engine
from support.database import run_sql
from support.paths import APPS
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.long("each test starts workers")

WITH_STATES = ["sqlite", "postgresql", "rabbitmq with sqlite", "rabbitmq with postgresql"]


class Site:
    """An app, and workers for the tasks of apps/reminders.py."""

    def __init__(self, url, store, folder):
        self.url = url
        self.store = store
        self.folder = folder
        self.queue = f"jobs-{uuid.uuid4().hex[:12]}"
        self.id = Label(f"order-{self.queue}")  # as Celery's ids, which need no store
        self.app = leveret.App(url)

        @self.app.task(name="remind", queue=self.queue)
        def remind(text): ...

        self.remind = remind

    def send(self, task, *args, **options):
        return self.app.send_task(task, args, queue=self.queue, **options)

    def worker(self, *words, threads=2):
        environment = {**os.environ, "LEVERET_URL": self.url, "PYTHONPATH": str(APPS), "REMINDERS_QUEUE": self.queue}
        words = ("--processes", "1", "--threads", str(threads), *words)
        return Worker("reminders:app", *words, environment=environment, cwd=self.folder)

    def began(self):
        file = self.folder / "began"
        return file.read_text().split() if file.exists() else []

    def sql(self, text):
        return run_sql(self.store, text)


@pytest.fixture(params=WITH_STATES)
def site(request, url_on, tmp_path):
    urls = [url_on(name) for name in request.param.split(" with ")]
    made = Site("?results=".join(urls), urls[-1], tmp_path)
    with made.app:
        yield made


everywhere = pytest.mark.parametrize("site", [*WITH_STATES, "rabbitmq"], indirect=True)


@everywhere
@pytest.mark.each_broker_in_ci
def test_a_job_that_is_cancelled_and_sent_again_runs_once(site):
    old = site.send("remind", "old", id=site.id)
    old.cancel()
    new = site.send("remind", "new", id=site.id)
    del old
    with site.worker() as worker:
        assert new.result(PATIENCE) == "new"
        worker.stop()
    assert site.began() == ["new"]


@everywhere
def test_a_job_that_is_sent_again_can_be_cancelled_again(site):
    for number in range(20):
        site.send("remind", f"old{number}", id=site.id).cancel()
    last = site.send("remind", "other")
    with site.worker(threads=1):
        last.result(PATIENCE)
    assert site.began() == ["other"]


@pytest.mark.long("starts commands and a worker")
@pytest.mark.parametrize(
    ("site", "end"),
    [("rabbitmq with sqlite", ""), ("rabbitmq with postgresql", ""), ("rabbitmq", "/1")],
    indirect=["site"],
)
def test_the_command_cancels_a_job_by_its_chosen_id(site, end):
    site.send("remind", "cancelled", id=site.id)
    refused = command("jobs", "cancel", site.id if end else "never-sent", "--url", site.url, expect=2)
    assert "/1" in refused.stderr
    command("jobs", "cancel", site.id + end, "--url", site.url)
    last = site.send("remind", "other")
    with site.worker(threads=1):
        last.result(PATIENCE)
    assert site.began() == ["other"]


@pytest.mark.parametrize("site", ["rabbitmq with sqlite", "rabbitmq with postgresql"], indirect=True)
def test_a_waiting_job_with_a_chosen_id_is_not_shown_as_replayed(site):
    job = site.send("remind", "waits", id=site.id)
    shown = json.loads(command("jobs", "show", job.id, "--json", "--url", site.url).stdout)
    assert shown["job"]["state"] == job.state() == "pending"
    assert "no worker reads it" in command("jobs", "why", job.id, "--queue", site.queue, "--url", site.url).stdout


@pytest.mark.parametrize("site", ["rabbitmq"], indirect=True)
def test_without_a_store_only_the_job_that_send_returned_can_be_used(site):
    with pytest.raises(leveret.Unsupported, match="keep them in a store"):
        site.app.job(site.send("remind", "waits").id)


@pytest.mark.parametrize("terminate", [False, True])
def test_cancelling_an_id_without_a_job_spares_the_next_job(site, terminate):
    (site.folder / "first").touch()
    with site.worker():
        site.app.job(site.id).cancel(terminate=terminate)
        first = site.send("hold", "first", id=site.id)
        assert first.result(PATIENCE) == "first"
        first.cancel(terminate=terminate)
        second = site.send("hold", "second", id=site.id)
        until(lambda: "second" in site.began(), "the second job runs")
        assert site.send("remind", "beside").result(PATIENCE) == "beside"
        (site.folder / "second").touch()
        assert second.result(PATIENCE) == "second"


@pytest.mark.parametrize(("task", "end"), [("hold", "cancelled"), ("go_on", "succeeded")])
def test_the_late_end_of_a_cancelled_job_leaves_the_next_job_its_id_and_its_state(site, task, end):
    with site.worker() as worker:
        site.send(task, "old", id=site.id)
        until(lambda: site.began() == ["old"], "the old job runs")
        site.app.job(site.id).cancel()
        site.send("remind", "new", id=site.id, delay=3600)
        assert site.send("remind", "beside").result(PATIENCE) == "beside"  # the worker has heard of it by then
        (site.folder / "old").touch()
        assert worker.stop()["cancelled"] == (end == "cancelled")
    assert site.app.job(site.id).state() != end
    text = "CAST(data AS TEXT)" if site.store.startswith("sqlite") else "data"
    site.sql(f"DELETE FROM result WHERE {text} LIKE '%replayed%'")  # noqa: S608 - a day later
    with leveret.App(site.url) as other:
        assert other.job(site.id).state() != "cancelled"
    site.send("remind", "twice", id=site.id)
    with site.worker(threads=1):
        site.send("remind", "last").result(PATIENCE)
    assert site.began() == ["old", "beside", "last"]


def test_a_job_that_waits_for_its_next_attempt_frees_its_id_when_it_is_cancelled(site):
    with site.worker() as worker:
        old = site.send("postpone", "old", 3600, id=site.id)
        until(lambda: site.began() == ["old"], "the old job runs")
        worker.stop()
    old.cancel()
    with site.worker():
        assert site.send("remind", "new", id=site.id).result(PATIENCE) == "new"


@everywhere
def test_a_cancelled_job_stays_cancelled_when_it_expires_in_a_worker(site):
    with site.worker(threads=1):
        site.send("go_on", "first")
        job = site.send("remind", "late", expires=3)
        expires = datetime.now(UTC) + timedelta(seconds=3)
        until(lambda: site.began() == ["first"], "the first job runs")
        job.cancel()
        until(lambda: datetime.now(UTC) > expires, "the job expires")
        (site.folder / "first").touch()
        site.send("remind", "last").result(PATIENCE)
        with pytest.raises(leveret.JobCancelled):
            job.result(PATIENCE)


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_a_cancelled_job_stays_cancelled_when_it_expires_before_its_call(site):
    calls, may_end = [], threading.Event()

    @site.app.batch_task(name="remind_all", queue=site.queue, size=1)
    def remind_all(texts: list[str]) -> list[str]:
        calls.append(texts)
        may_end.wait(PATIENCE)
        return texts

    with site.app.worker(threads=1):
        remind_all.send("first")
        until(lambda: calls, "the first call runs")
        job = remind_all.options(expires=1).send("late")
        expires = datetime.now(UTC) + timedelta(seconds=1)
        until(lambda: datetime.now(UTC) > expires, "the job expires")
        job.cancel()
        until(lambda: job.state() == "cancelled", "a look-up calls it cancelled")
        may_end.set()
        remind_all.send("last").result(PATIENCE)
    assert site.app.job(job.id).state() == "cancelled"


@pytest.mark.parametrize("site", ["postgresql"], indirect=True)
@pytest.mark.parametrize("count", [1, 120])  # a report names only 100
def test_a_job_that_has_succeeded_is_not_called_cancelled_while_its_result_is_delayed(site, count):
    with site.worker(threads=count):
        jobs = [site.send("go_on", "slow") for _ in range(count)]
        until(lambda: len(site.began()) == count, "the jobs run")
        for job in jobs:
            job.cancel()
        site.sql("ALTER TABLE result ADD CONSTRAINT refuse CHECK (false) NOT VALID")
        (site.folder / "slow").touch()
        later = datetime.now(UTC) + timedelta(seconds=3)
        until(lambda: any(each.reported > later for each in site.app.workers()), "the worker reports again")
        states = {job.state() for job in jobs}
        site.sql("ALTER TABLE result DROP CONSTRAINT refuse")
        assert states == {"running"}
        assert {job.result(PATIENCE) for job in jobs} == {"slow"}


@pytest.mark.parametrize("site", ["postgresql"], indirect=True)
def test_a_running_job_is_not_called_cancelled_because_of_a_report_from_before_its_start(site):
    with site.worker():
        job = site.send("go_on", "chosen", id=site.id, delay=3600)
        later = datetime.now(UTC) + timedelta(seconds=3)
        until(lambda: any(each.reported > later for each in site.app.workers()), "the worker reports again")
        site.sql("ALTER TABLE report ADD CONSTRAINT refuse CHECK (false) NOT VALID")
        command("jobs", "run-now", site.id, "--url", site.url)
        until(lambda: site.began() == ["chosen"], "the job runs")
        command("jobs", "cancel-all", "--queue", site.queue, "--yes", "--url", site.url)
        state = job.state()
        (site.folder / "chosen").touch()
        assert state == "running"
        assert job.result(PATIENCE) == "chosen"


def test_a_dead_job_that_was_cancelled_in_vain_runs_when_it_is_replayed(site):
    with site.worker():
        job = site.send("need", "input")
        with pytest.raises(leveret.JobDead):
            job.result(PATIENCE)
        job.cancel()
        (site.folder / "input").write_text("there")
        command("dead", "replay", "--queue", site.queue, "--all", "--yes", "--url", site.url)
        until(lambda: job.state() in {"succeeded", "cancelled"}, "the replayed job has ended")
        assert job.result(PATIENCE) == "there"


def test_a_dead_job_is_not_replayed_while_a_later_job_with_its_id_runs(site):
    with site.worker() as worker:
        with pytest.raises(leveret.JobDead):
            site.send("need", "input", id=site.id).result(PATIENCE)
        later = site.send("hold", "later", id=site.id)
        until(lambda: site.began() == ["later"], "the later job runs")
        (site.folder / "input").write_text("replayed")
        command("dead", "replay", "--queue", site.queue, "--all", "--yes", "--url", site.url)
        (site.folder / "later").touch()
        assert later.result(PATIENCE) == "later"
        assert worker.stop()["succeeded"] == 1
    assert [job.task for job in site.app.jobs(state="dead", queue=site.queue)] == ["need"]


def test_a_job_is_cancelled_although_the_clock_of_its_sender_is_ahead(site):
    clock = leveret.App()  # an engine sets the clock of the whole process
    clock.task(name="nothing")(lambda: None)
    with leveret.App(site.url) as sender, Engine(clock, now=datetime.now(UTC) + timedelta(hours=1)):
        sender.send_task("remind", ("early",), queue=site.queue, id=site.id)
    site.app.job(site.id).cancel()
    site.send("remind", "new", id=site.id)
    with site.worker(threads=1):
        assert site.app.job(site.id).result(PATIENCE) == "new"
    assert site.began() == ["new"]


def test_a_job_of_the_largest_size_runs_with_a_chosen_id(site):
    size = 2**20
    while True:
        try:
            job = site.send("measure", "x" * size, id=site.id)
            break
        except ValueError, leveret.PublishRefused:
            size -= 8
    with site.worker():
        assert job.result(PATIENCE) == size


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_old_cancellations_are_forgotten_only_when_their_jobs_are_gone(site):
    with site.worker() as worker:
        gone = site.send("remind", "gone")
        gone.result(PATIENCE)
        retried = site.send("postpone", "retried", 3600)
        until(lambda: "retried" in site.began(), "the job runs")
        worker.stop()
    waiting = site.remind.send_many([("cancelled",), ("wanted",)])
    for number, job in enumerate((retried, waiting[0]), 1):  # as if a worker had held them at that moment
        site.sql(f"INSERT INTO cancelled VALUES ({number}, '{job.id}', unixepoch() * 1000, 0)")  # noqa: S608
    gone.cancel()
    site.sql("UPDATE cancelled SET expires = expires - 365 * 86400000")
    with site.worker("--queue", "another"):
        until(lambda: (gone.id,) not in site.sql("SELECT id FROM cancelled"), "the worker tidies up")
    assert set(site.sql("SELECT id FROM cancelled")) == {(retried.id,), (waiting[0].id,)}
    with site.worker():
        assert waiting[1].result(PATIENCE) == "wanted"
    assert "cancelled" not in site.began()


@pytest.mark.parametrize("site", ["postgresql"], indirect=True)
def test_old_cancellations_are_forgotten_only_when_their_messages_are_gone(site):
    def tidy_up():
        site.sql("UPDATE cleaning SET time = 0")
        with site.worker("--queue", "another"):
            until(lambda: site.sql("SELECT time FROM cleaning") != [(0,)], "the worker tidies up")

    waiting = site.remind.send_many([("cancelled",), ("wanted",)])
    site.sql(f"INSERT INTO cancelled VALUES ('{waiting[0].id}', 1, now_ms(), false)")  # noqa: S608 - as above
    site.sql("UPDATE counter SET n = n + 1 WHERE name = 'cancelled'")
    site.sql("UPDATE cancelled SET time = time - 365 * 86400000::bigint")
    tidy_up()
    with site.worker("--burst") as worker:
        assert worker.summary()["cancelled"] == 1
    assert site.began() == ["wanted"]
    site.sql("UPDATE cancelled SET needed = needed - 365 * 86400000::bigint")
    tidy_up()
    assert site.sql("SELECT id FROM cancelled") == []


@pytest.mark.parametrize("site", ["sqlite", "postgresql", "rabbitmq"], indirect=True)
def test_none_of_200_000_cancelled_jobs_starts(site):
    site.remind.send_many((number,) for number in range(200_000)).cancel()
    site.remind.send("wanted")
    with site.worker("--burst") as worker:
        assert worker.summary()["succeeded"] == 1
    assert site.began() == ["wanted"]


def test_a_job_can_be_cancelled_and_sent_again_while_the_test_clock_stands_still():
    app = leveret.App()
    ran = []

    @app.task
    def remind(text):
        ran.append(text)

    with Engine(app) as engine:
        app.job("order").cancel()
        remind.options(id="order").send("new")
        engine.run_until_idle()
    assert ran == ["new"]
