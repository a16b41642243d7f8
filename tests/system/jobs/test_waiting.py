"""Steps, waits and children with real workers and brokers."""

from __future__ import annotations

import os
import uuid

import leveret
import psycopg
import pytest
from leveret import _core
from leveret._admin.actions.waiting_jobs import run_now
from leveret._tasks.publishing import connection_of
from support.paths import APPS
from support.processes import PATIENCE, Worker, until


@pytest.fixture
def queue():
    return f"waiting-{uuid.uuid4().hex[:12]}"


def worker(queue, *words, **environment):
    words = ("waiting:app", *words, "--queue", queue, "--processes", "1", "--threads", "1")
    return Worker(*words, cwd=APPS, environment=os.environ | {"WAITING_QUEUE": queue} | environment)


def wait_parked(*jobs):
    until(lambda: all(job.state() == "parked" for job in jobs), "the jobs are parked")


@pytest.mark.long("starts a worker")
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "rabbitmq"])
def test_jobs_wait_and_are_cancelled_at_the_broker_of_their_worker(kind, url_on, queue):
    url = url_on(kind) + (f"?results={url_on('sqlite')}" if kind == "rabbitmq" else "")
    with leveret.App(url) as app, worker(queue, "--url", url):
        flow = app.send_task("flow", [[1, -1, 3]], queue=queue)
        tree = app.send_task("tree", [queue, 2], queue=queue, id=queue)
        silent = app.send_task("approval", queue=queue, ignore_result=True)
        until(lambda: flow.progress() == (1.0, "4 of 4 children have ended"), "the children have ended")
        assert flow.tell("word", "done")
        assert flow.result(PATIENCE) == [[2, None, 6, 20], "DONE"]
        assert not flow.tell("word")

        assert silent.tell("word", "x")
        if kind != "rabbitmq":  # which cannot tell whether a job without a result has finished
            until(lambda: not silent.tell("word"), "the job without a result has finished")

        family = [tree, app.job(f"{queue}x"), app.job(f"{queue}xx")]
        wait_parked(*family)
        tree.cancel()
        for job in family:
            with pytest.raises(leveret.JobCancelled):
                job.result(PATIENCE)


@pytest.mark.long("starts a worker")
def test_a_worker_of_apps_with_different_brokers_keeps_steps_at_its_own(url_on, queue):
    url = url_on("sqlite")
    with leveret.App(url) as app, worker(queue, "waiting:other", LEVERET_URL=url):
        job = app.send_task("approval", queue=queue)
        wait_parked(job)
        job.tell("word", "here")
        assert job.result(PATIENCE) == "kept here"


def test_a_broker_without_gates_names_the_remedy_before_a_step_runs(node, queue):
    app, ran = leveret.App(node.url), []
    task = app.task(name="flow", queue=queue)(lambda: leveret.current_job().step("x", ran.append, 1))
    with app, app.worker():
        job = task.send()
        with pytest.raises(leveret.JobDead, match=r"Unsupported.*results=") as dead:
            job.result(PATIENCE)
        with pytest.raises(leveret.Unsupported, match="results="):
            job.tell("x")
        assert (dead.value.attempts, ran, job.progress()) == (1, [], None)


@pytest.mark.long("starts a worker")
def test_an_object_of_another_program_has_no_steps(url_on, queue):
    url = url_on("sqlite")
    with leveret.App(url) as app, worker(queue, "--url", url, "--default-task", "approval"):
        message, line, _ = app.client().send_line(b'{"a":1}\n', _core.Envelope(queue))
        with pytest.raises(leveret.JobDead, match="it was not sent as a job of a task"):
            app.job(f"{message}/{line}").result(PATIENCE)


def test_children_are_sent_outside_the_default_transaction(url_on):
    url = url_on("postgresql")
    with psycopg.connect(url.partition("?")[0]) as connection:
        app = leveret.App(url, defaults={"transaction": connection})
        child = app.task(name="child")(lambda: 7)
        flow = app.task(name="flow")(lambda: leveret.current_job().call("child", child.args()))
        with app, app.worker():
            connection.execute("SELECT 1")  # opens a transaction
            assert flow.options(transaction=False).send().result(PATIENCE) == 7


def test_next_to_rabbitmq_a_job_that_was_not_sent_cannot_be_told_and_a_sleep_can_be_ended(node, queue, tmp_path):
    app = leveret.App(f"{node.url}?results=sqlite:///{tmp_path}/store.db")

    @app.task(queue=queue)
    def order() -> bool:
        leveret.current_job().sleep("nap", 3600)
        return leveret.current_job().receive("paid")

    with app:
        with pytest.raises(leveret.NotFound, match="send it first"):
            app.job(queue).tell("paid", value=False)
        job = order.options(id=queue).send()
        assert app.job(queue).tell("paid", value=True)
        with app.worker():
            wait_parked(job)
            assert run_now(connection_of(app).client(), queue) == 1
            assert job.result(PATIENCE) is True


def test_next_to_rabbitmq_a_replayed_parent_waits_for_its_replayed_child(node, queue, tmp_path):
    app, fixed = leveret.App(f"{node.url}?results=sqlite:///{tmp_path}/store.db"), []
    pay = app.task(name="pay", queue=f"{queue}-pay", max_retries=0)(lambda: fixed[0])
    order = app.task(name="order", queue=queue)(lambda: leveret.current_job().call("pay", pay.args()))
    with app, app.worker(queues=[queue]):
        job = order.send()
        with app.worker(queues=[pay.queue]), pytest.raises(leveret.JobDead, match="IndexError"):
            job.result(PATIENCE)
        fixed.append("paid")
        for each in (pay.queue, queue):
            until(lambda each=each: connection_of(app).client().replay(each, [], all=True), "the job is replayed")
        until(lambda: job.state() in {"parked", "dead"}, "the parent has run")
        with app.worker(queues=[pay.queue]):
            assert job.result(PATIENCE) == "paid"


@pytest.mark.long("starts a worker, and waits for its limits")
@pytest.mark.parametrize("task", ["crashes", "overruns", "plods"])
def test_a_job_that_keeps_steps_outlives_its_crashes_and_limits(task, url_on, queue):
    url = url_on("sqlite")
    with leveret.App(url) as app, worker(queue, "--url", url):
        assert app.send_task(task, queue=queue).result(PATIENCE) == "done"


@pytest.mark.long("starts a worker")
def test_a_job_that_crashes_without_a_new_step_is_dead(url_on, queue):
    url = url_on("sqlite")
    with leveret.App(url) as app, worker(queue, "--url", url), pytest.raises(leveret.JobDead, match="crashed"):
        app.send_task("crashes", [False], queue=queue).result(PATIENCE)


AT_NIGHT = pytest.mark.nightly("starts up to eight workers")


@pytest.mark.long("starts up to eight workers")
@pytest.mark.parametrize(
    ("kind", "runs", "end"),
    [
        ("sqlite", "ssss", "succeeded"),
        pytest.param("sqlite", "---s-s-", "succeeded", marks=AT_NIGHT),
        pytest.param("sqlite", "s------", "dead", marks=AT_NIGHT),
        pytest.param("postgresql", "ssssss", "succeeded", marks=AT_NIGHT),
        pytest.param("rabbitmq", "ssssss", "succeeded", marks=AT_NIGHT),
    ],
)
def test_kills_of_whole_workers_add_up_only_without_a_new_step(kind, runs, end, url_on, queue):
    url = url_on(kind) + (f"?results={url_on('sqlite')}" if kind == "rabbitmq" else "")
    with leveret.App(url) as app:
        job = app.send_task("kills", [runs], queue=queue)
        for run in range(len(runs)):
            with worker(queue, "--url", url, WAITING_RUN=str(run)) as killed:
                until(lambda: "kill me" in "".join(killed.log) or job.state() == "dead", "the job runs")
                assert job.state() != "dead"
                assert "-" in runs or "moved_to_suspects" not in "".join(killed.log)
        with worker(queue, "--url", url, WAITING_RUN=str(len(runs))):
            until(lambda: job.state() in {"succeeded", "dead"}, "the job has finished")
        assert job.state() == end


@pytest.mark.nightly("makes 1,000 calls")
@pytest.mark.timeout(600)
def test_an_agent_goes_on_through_a_rolling_deployment(url_on, queue):
    url = url_on("postgresql")
    with leveret.App(url) as app, worker(queue, "--url", url, WAITING_VERSION="1") as old:
        job = app.send_task("agent", [1000], queue=queue)
        old.wait_log("deploy now")
        with worker(queue, "--url", url, WAITING_VERSION="2"):
            old.stop()
            job.tell("deployed")
            turns, versions = zip(*job.result(500), strict=True)
    assert (turns, versions[250], versions[-1]) == (tuple(range(1001)), "1", "2")
