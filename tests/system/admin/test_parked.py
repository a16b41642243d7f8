"""Parked jobs and permits on the brokers that need a server. tests/python/cli/test_waiting_jobs.py has the details."""

from __future__ import annotations

import threading
import uuid

import leveret
import pika
import pytest
from leveret._admin.actions.purge import purge
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.search import Filter, find_jobs
from leveret._admin.jobs.steps import children_of, steps_of
from leveret._admin.limits import permits
from leveret._tasks.publishing import connection_of
from leveret.cli import _gates_check
from support.processes import Worker, until
from support.processes import leveret as run
from support.store_site import create_without_owner

HOUR = 3600


@pytest.fixture
def app(request, url_on):
    with leveret.App("?results=".join(map(url_on, request.param.split(" with ")))) as made:
        yield made


@pytest.fixture
def queue():
    return f"jobs-{uuid.uuid4().hex[:12]}"


@pytest.mark.parametrize("app", ["postgresql", "rabbitmq with sqlite"], indirect=True)
def test_parked_jobs_are_counted_listed_explained_and_purged(app, queue):
    @app.task(queue=queue, limit=leveret.at_most(1, per=HOUR, key="user"))
    def ask(user: str) -> None: ...

    @app.task(queue=queue)
    def approve() -> None:
        leveret.current_job().receive("approved")

    @app.task(queue=queue)
    def parent() -> None:
        leveret.current_job().call("check", approve.args())

    client = connection_of(app).client()
    asked, job = ask.send_many([("ann",)] * 4), parent.send()
    with app.worker(threads=1):
        until(lambda: sum(each.parked or 0 for each in app.queues() if queue in each.name) == 5, "five are parked")
        asked[0].result(60)
        until(
            lambda: [(key.running, key.waiting) for key in app.limits()] == [(0, 3)],
            "the first has returned its permit",
        )
        assert [asked[3].state(), job.state()] == ["parked"] * 2
        assert why(client, asked[3].id).startswith("It waits behind 1 job for its limit: at most 1 of ask starts in")
    (step,) = steps_of(client, find_job(client, job.id).gate, 10).steps
    (child,) = children_of(client, step.group.id, 10).children
    assert child.state == "parked"
    assert find_job(client, child.id).parent == job.id
    assert why(client, job.id).startswith(f'It waits for its child "check". That is {child.id}: it waits to be told')
    listed = find_jobs(client, Filter(queues=[queue], states=["parked"])).jobs
    assert {each.id for each in listed} == {*asked.ids[1:], job.id, child.id}
    assert purge(client, queue).jobs == 5
    assert list(app.limits()) == []


_EXPORT = """
import pathlib
import time
import leveret

app = leveret.App()

@app.task(limit=leveret.at_most(1))
def export(name: str, seconds: float) -> None:
    pathlib.Path(name).touch()
    time.sleep(seconds)
"""


@pytest.mark.nightly("waits until a report has expired; tests/python/cli/test_waiting_jobs.py has a smaller twin")
@pytest.mark.parametrize("app", ["rabbitmq with sqlite"], indirect=True)
def test_the_permit_of_a_job_in_a_deleted_queue_is_named_and_freed(app, queue, node, tmp_path, monkeypatch):
    (tmp_path / "tasks.py").write_text(_EXPORT)
    url = connection_of(app).broker_url()
    create_without_owner(url.partition("?results=")[2])  # otherwise the store keeps the job with the permit
    words = ["tasks:app", "--url", url, "--queue", queue, "--processes", "1", "--threads", "2"]
    lost = app.send_task("export", ["lost", HOUR], queue=queue)
    behind = app.send_task("export", ["behind", 0], queue=queue)
    monkeypatch.setattr(permits, "_REPORTED", 0)
    with Worker(*words, cwd=tmp_path) as killed:
        until(lambda: any(worker.running for worker in app.workers()), "the worker reports the first job")
        assert _gates_check.status(url)[0] == "ok"
        killed.kill()
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.port)) as other:
        other.channel().queue_delete(f"{queue}.with-permit")
    with Worker(*words, cwd=tmp_path):
        until(lambda: f"{lost.id} (export)" in _gates_check.status(url)[1], "doctor names the permit")
        assert behind.state() == "parked"
        assert run("limits", "release", "--lost", "--yes", "--url", url).stdout == "freed 1 permit\n"
        behind.result(60)


@pytest.mark.parametrize("app", ["postgresql", "rabbitmq with sqlite"], indirect=True)
def test_the_place_of_a_job_that_has_become_due_is_explained(app, queue):
    began, may_end = threading.Event(), threading.Event()

    @app.task(queue=queue)
    def hold() -> None:
        began.set()
        may_end.wait(60)

    client = connection_of(app).client()
    with app.worker(threads=1):
        try:
            hold.send()
            assert began.wait(60)
            jobs = [hold.options(delay=0.2).send() for _ in range(40)]
            until(lambda: any("It waits behind" in why(client, job.id) for job in jobs), "one is behind others")
        finally:
            may_end.set()
