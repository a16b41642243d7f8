"""What programs and operators learn of a job that has ended between two runs, and of an `ended` that fails."""

import json
import uuid
from datetime import UTC, datetime, timedelta

import leveret
import pytest
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.lookup import find_job
from leveret._jobs.last_start import last_start
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.processes import leveret as run
from support.processes import until
from support.redis_server import RedisServer

SQL = ["sqlite", "postgresql", "rabbitmq with sqlite"]


class Site(leveret.Middleware):
    def __init__(self, url, results=None):
        self.queue = f"jobs-{uuid.uuid4().hex[:12]}"
        self.app = leveret.App(url, results=results, middleware=[self], keep_finished=3600, name=self.queue)
        self.ran, self.ends, self.error = {}, {}, None

        @self.app.task(name="work", queue=self.queue, backoff=lambda _: 3600)
        def work(how: str) -> None:
            job = leveret.current_job()
            self.ran[job.id] = datetime.now(UTC)
            if how == "receive":
                job.step("charge", int)
                job.receive("decision")
            elif how == "sleep":
                job.sleep("delivery", 3600)
            elif how == "fail":
                raise OSError(how)
            elif how == "poll":
                raise leveret.RetryAfter(3600, charged=False)

        self.work = work

    def ended(self, job):
        if self.error is not None:
            raise self.error
        self.ends[job.id] = job

    @property
    def client(self):
        return connection_of(self.app).client()


@pytest.fixture
def site(request, url_on):
    broker, _, store = request.param.partition(" with ")
    if store == "redis":
        server = RedisServer().__enter__()
        request.addfinalizer(lambda: server.__exit__(None, None, None))  # noqa: PT021 - only this case has a server
    made = Site(url_on(broker), server.url if store == "redis" else url_on(store) if store else None)
    with made.app:
        yield made


@pytest.mark.parametrize("site", SQL, indirect=True)
def test_a_job_that_is_cancelled_between_runs_has_the_start_of_its_last_run(site):
    before = datetime.now(UTC) - timedelta(seconds=0.01)
    jobs = [site.work.send(how) for how in ("receive", "sleep", "fail", "poll")]
    never = site.work.options(delay=3600).send("receive")
    with site.app.worker():
        until(lambda: all(job.state() in {"parked", "scheduled"} for job in jobs), "they wait")
        for job in [*jobs, never]:
            job.cancel()
        until(lambda: len(site.ends) == 5, "all have ended")
    listed = {job.id: job.started for job in site.app.jobs(state="cancelled", queue=site.queue)}
    for job in jobs:
        assert before <= site.ends[job.id].started <= site.ran[job.id] + timedelta(seconds=0.01)
        assert site.app.find_job(job.id).started == listed[job.id] == site.ends[job.id].started
    assert (site.ends[never.id].started, site.app.find_job(never.id).started) == (None, None)


def test_a_workflow_that_expires_in_a_wait_has_started():
    site = Site("memory://")
    with Engine(site.app) as engine:
        job = site.work.options(expires=60).send("receive")
        engine.advance(120)
        ended = site.ends[job.id]
        assert (ended.state, round((ended.ended - ended.started).total_seconds())) == ("expired", 60)
        assert site.app.find_job(job.id).started == ended.started


def test_lines_of_earlier_releases_tell_that_their_jobs_have_run():
    failed = b'{"errors":[{"time":"1970-01-01T00:00:07.000Z","error":""}]}'
    lines = [b'{"has_steps":true,"id_since":5}', failed, b'{"id_since":5}', b'{"errors":3}', b""]
    assert [last_start("order-17/1", "cancelled", line) for line in lines] == [5, 7000, None, None, None]


@pytest.mark.parametrize(
    "site", [*SQL, pytest.param("rabbitmq with redis", marks=pytest.mark.long("starts Redis"))], indirect=True
)
def test_a_failing_ended_is_shown_with_its_job_until_it_succeeds(site):
    site.error = ConnectionError("the index is down")
    job, other = site.work.send_many([("return",)] * 2)
    with site.app.worker():
        for each in (job, other):
            until(lambda each=each: why(site.client, each.id) and each.state() == "succeeded", "it is shown")
        said = why(site.client, job.id)
        assert said.startswith("It has succeeded. Its Middleware.ended has failed ")
        assert said.endswith(": ConnectionError: the index is down. It is tried again.")
        assert find_job(site.client, job.id).as_json()["ended_error"] == "ConnectionError: the index is down"
        site.error = None
        until(lambda: why(site.client, job.id) is None, "it has succeeded")
    assert "ended_error" not in find_job(site.client, job.id).as_json()


@pytest.mark.parametrize("site", ["sqlite"], indirect=True)
def test_an_ended_that_is_dead_names_its_replay_and_is_erased_with_its_job(site):
    site.error = leveret.Reject("no row of ann")
    job, erased = (site.work.options(id=name).send("receive") for name in ("doc-7", "doc-8"))
    site.app.worker().run_until_idle(60)
    job.cancel()
    erased.cancel()
    site.app.worker().run_until_idle(60)
    shown = json.loads(run("jobs", "show", job.id, "--json", "--url", site.app.url).stdout)["job"]
    assert shown["ended_error"].endswith("Reject: no row of ann")
    assert b"ann" in b"".join(each[3] for each in site.client.fetch_results(["record\tdoc-8"]))
    site.app.erase(erased.id)
    assert b"ann" not in b"".join(each[3] for each in site.client.fetch_results(["record\tdoc-8"]))
    site.error = None
    run(*why(site.client, job.id).partition("run it again: leveret ")[2].split(), "--yes", "--url", site.app.url)
    site.app.worker().run_until_idle(60)
    assert (list(site.ends), why(site.client, job.id)) == (["doc-7"], "It was cancelled.")
