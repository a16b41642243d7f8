"""A worker that stops makes no ordered payment dead, although RabbitMQ without a store counts each return."""

import os
import signal
import time
import uuid
from contextlib import ExitStack

import leveret
import pytest
from support.processes import PATIENCE, Worker, until
from support.proxy import ProxyProcess
from support.redis_server import RedisServer

pytestmark = pytest.mark.long("starts workers and a proxy")

TASKS = """
import os, pathlib, time, leveret
app = leveret.App()

@app.task(name="pay", ordered=True, key="account", max_crashes=1, max_retries=0)
def pay(account, number=0):
    with open("paid", "a") as paid:
        paid.write(f"{number} ")
    return os.environ["NAME"]

@app.task(name="hang", ordered=True, key="account", max_crashes=1)
def hang(account):
    with open("hangs", "a") as hangs:
        hangs.write(os.environ["NAME"] + " ")
    time.sleep(600)

@app.task(name="slow")
def slow():
    pathlib.Path("begun").touch()
    time.sleep(600)
"""


@pytest.fixture
def site(request, node, tmp_path):
    """Give the sender's app, its task `pay`, a proxy, and a function that starts a worker."""
    url = node.add_vhost(uuid.uuid4().hex)
    (tmp_path / "tasks.py").write_text(TASKS)
    with ExitStack() as stack:
        if store := getattr(request, "param", None):
            url += "?results=" + (
                stack.enter_context(RedisServer()).url if store == "redis" else f"sqlite:///{tmp_path}/db"
            )
        app, proxy = stack.enter_context(leveret.App(url)), stack.enter_context(ProxyProcess(node.port))

        def start(name, port):
            environment = os.environ | {"NAME": name, "LEVERET_URL": url.replace(f":{node.port}", f":{port}")}
            words = "tasks:app", "--processes", "1", "--threads", "2", "--unlimited-grace"
            return stack.enter_context(Worker(*words, cwd=tmp_path, environment=environment))

        pay = app.task(name="pay", ordered=True, key="account", max_crashes=1, max_retries=0)(
            lambda account, number=0: (account, number)
        )
        yield app, pay, proxy, start


def test_another_worker_runs_ordered_payments_while_one_waits_for_its_last_job(site, node, tmp_path):
    app, pay, _, start = site
    first = start("first", node.port)
    assert pay.send(1).result(PATIENCE) == "first"
    app.send_task("slow", queue="default")
    until((tmp_path / "begun").exists, "the long job")
    first.signal(signal.SIGTERM)
    first.wait_log("stopping")
    start("second", node.port)
    assert [job.result(PATIENCE) for job in [pay.send(account) for account in range(20)]] == ["second"] * 20


@pytest.mark.parametrize("site", [None, "redis", "sql"], indirect=True)
def test_a_payment_that_is_on_its_way_to_a_worker_that_stops_runs_in_another(site, node, tmp_path):
    _, pay, proxy, start = site
    first = start("first", proxy.port)
    assert pay.send(2).result(PATIENCE) == "first"  # in another part of the queue, where it may still be unsettled
    proxy.tell("blackhole down")
    jobs = [pay.send(1, number) for number in (1, 2)]
    first.signal(signal.SIGTERM)
    first.wait_log("stopping")
    proxy.tell("pass")
    first.wait()
    start("second", node.port)
    assert [job.result(PATIENCE) for job in jobs] == ["second"] * 2
    assert (tmp_path / "paid").read_text() == "0 1 2 "


def test_payments_keep_their_order_while_workers_come_and_go(site, node, tmp_path):
    _, pay, _, start = site
    worker, jobs = start("0", node.port), []
    for name in range(1, 5):
        worker.signal(signal.SIGTERM)
        while worker.process.poll() is None:
            jobs.append(pay.send(1, len(jobs)))
            time.sleep(0.01)  # so that the queue is often empty
        worker = start(str(name), node.port)
        jobs[-1].result(PATIENCE)
    assert (tmp_path / "paid").read_text().split() == [str(number) for number in range(len(jobs))]


def test_a_payment_that_was_returned_unbegun_is_dead_after_a_kill_in_the_next_worker(site, node, tmp_path):
    app, _, _, start = site
    first = start("first", node.port)
    for _ in range(2):
        app.send_task("slow", queue="default")
    until(lambda: len(app.workers()[0].running) == 2, "both threads are busy")
    job = app.task(name="hang", ordered=True, key="account", max_crashes=1)(lambda account: account).send(1)
    until(lambda: sum(queue.prefetched_jobs for queue in app.queues()) == 1, "the payment waits in the worker")
    first.signal(signal.SIGTERM)
    second = start("second", node.port)
    until((tmp_path / "hangs").exists, "the payment begins")
    second.kill()
    start("third", node.port)
    with pytest.raises(leveret.JobDead, match="crashed"):
        job.result(PATIENCE)
    assert (tmp_path / "hangs").read_text() == "second "


@pytest.mark.parametrize("site", ["redis", "sql"], indirect=True)
def test_a_payment_keeps_its_place_if_its_worker_stops_while_it_marks_the_begin(site, node, tmp_path):
    _, pay, _, start = site
    (paid := tmp_path / "paid").touch()
    jobs = list(pay.send_many([(1, number) for number in range(600)]))
    for name in range(5):
        before = len(paid.read_text().split())
        worker = start(str(name), node.port)
        until(lambda before=before: len(paid.read_text().split()) >= min(before + 3, len(jobs)), "it is busy")
        worker.stop()
    start("last", node.port)
    until(lambda: len(paid.read_text().split()) >= len(jobs), "all are paid")
    assert paid.read_text().split() == [str(number) for number in range(len(jobs))]
