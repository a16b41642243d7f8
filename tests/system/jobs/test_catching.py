"""Workflows that catch their cancellation, with real workers on each store."""

from __future__ import annotations

import threading
import time
import uuid
from urllib.parse import urlsplit

import leveret
import psycopg
import pytest
from leveret._admin.actions.waiting_jobs import cancel_matching
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.search import Filter
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, until
from support.proxy import ProxyProcess


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def url(request, url_on):
    if request.param != "rabbitmq":
        return url_on(request.param)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on('sqlite')}"


class Site:
    """`ingest` has a step, a grandchild and an answer. A test holds the step or the grandchild, by its name."""

    def __init__(self, url, holds=""):
        self.app = app = leveret.App(url)
        self.done, self.go = [], threading.Event()

        def work(what, doc):
            self.done.append((f"begin {what}", doc))
            assert what != holds or self.go.wait(PATIENCE)
            self.done.append((what, doc))

        write = app.task(name="write")(work)

        @app.task(name="middle")
        def middle(doc):
            leveret.current_job().call("write", write.args("write", doc))

        @app.task(name="ingest", catch_cancel=True)
        def ingest(doc):
            job = leveret.current_job()
            try:
                job.step("index", work, "index", doc)
                job.call("middle", middle.args(doc))
                job.receive("decision")
            except leveret.JobCancelled:
                job.call("remove", write.args("remove", doc))
                raise

        self.ingest = ingest

    def effects(self, doc=1):
        return [what for what, of in self.done.copy() if of == doc and not what.startswith("begin")]


@pytest.mark.parametrize("holds", ["index", "write"])
def test_the_undo_follows_a_step_or_a_grandchild_that_was_running(url, holds):
    site = Site(url, holds)
    with site.app, site.app.worker(threads=4, log_level="error"):
        job, client = site.ingest.options(id="doc-1").send(1), connection_of(site.app).client()
        until(lambda: (f"begin {holds}", 1) in site.done, "it runs")
        assert not job.cancel()
        until(lambda: holds == "index" or "then undoes" in why(client, job.id, "default"), "it waits for that")
        assert site.ingest.options(id="doc-1").send(1).duplicate
        site.go.set()
        with pytest.raises(leveret.JobCancelled):
            job.result(PATIENCE)
        assert site.effects()[-1] == "remove"
        assert holds in site.effects()
        assert not site.ingest.options(id="doc-1", delay=3600).send(1).duplicate


def test_without_a_worker_the_job_is_queued_until_it_is_terminated(url):
    site = Site(url)
    with site.app:
        job = site.ingest.send(1)
        site.app.worker().run_until_idle(PATIENCE)
        assert (job.cancel(), job.state()) == (False, "queued")
        assert [each.id for each in site.app.jobs(task="ingest") if each.state == "queued"] == [job.id]
        if url.startswith("postgresql"):
            server, _, schema = url.partition("?schema=")
            with psycopg.connect(server, options=f"-csearch_path={schema}") as connection:
                assert connection.execute("SELECT id, state FROM jobs").fetchall() == [(job.id, "queued")]
        assert (job.cancel(terminate=True), job.state()) == (True, "cancelled")
        site.app.worker().run_until_idle(PATIENCE)
    assert site.effects() == ["index", "write"]


@pytest.mark.long("runs 200 workflows")
@pytest.mark.each_broker_in_ci
def test_all_workflows_that_have_begun_undo_their_work_however_a_cancellation_meets_them(url):
    site = Site(url)
    with site.app, site.app.worker(threads=4, log_level="error"):
        jobs = [site.ingest.options(delay=0.001 + doc / 200).send(doc) for doc in range(200)]
        until(lambda: site.effects(20), "some have begun")
        meant = Filter(queues=["default"], in_store=True)
        cancel_matching(connection_of(site.app).client(), meant, int(time.time() * 1000))
        assert {end.state for end in site.app.results(jobs, timeout=PATIENCE)} == {"cancelled"}
    for doc in range(200):
        assert site.effects(doc) in ([], ["remove"], ["index", "remove"], ["index", "write", "remove"])


def test_a_worker_without_a_sql_store_refuses_such_a_task(node):
    site = Site(node.add_vhost(uuid.uuid4().hex))
    with site.app, pytest.raises(leveret.Unsupported, match='catch_cancel of "ingest"'), site.app.worker():
        pass


@pytest.mark.parametrize("url", ["rabbitmq"], indirect=True)
def test_a_cancellation_that_comes_from_the_store_and_later_from_rabbitmq_is_caught_once(url):
    undos, go, port = [], threading.Event(), urlsplit(url).port

    def book():
        try:
            leveret.current_job().receive("decision")
        except leveret.JobCancelled:
            undos.append("begins")
            go.wait(PATIENCE)
            raise OSError from None

    with ProxyProcess(port) as proxy, leveret.App(url) as app:
        far = leveret.App(url.replace(f":{port}", f":{proxy.port}"))
        far.task(name="book", catch_cancel=True, max_retries=0)(book)
        far.task(name="later")(lambda: None)
        with far, far.worker(threads=2, log_level="error"):
            job = app.send_task("book", queue="default")
            until(lambda: any(app.jobs(state="parked")), "it waits")
            proxy.tell("delay 0.5 1")
            job.cancel()
            until(lambda: bool(undos), "the undo begins")
            app.send_task("later", queue="default").result(PATIENCE)
            proxy.tell("delay 0 0")
            go.set()
            with pytest.raises(leveret.JobDead):
                job.result(PATIENCE)
    assert undos == ["begins"]
