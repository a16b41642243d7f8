"""A worker that stops makes no ordered payment dead, although RabbitMQ without a store counts each return."""

import os
import signal
import uuid
from contextlib import ExitStack

import leveret
import pytest
from support.processes import PATIENCE, Worker, until
from support.proxy import ProxyProcess

pytestmark = pytest.mark.long("starts workers and a proxy")

TASKS = """
import os, pathlib, time, leveret
app = leveret.App()

@app.task(name="pay", ordered=True, key="account", max_crashes=1, max_retries=0)
def pay(account):
    return os.environ["NAME"]

@app.task(name="slow")
def slow():
    pathlib.Path("begun").touch()
    time.sleep(600)
"""


@pytest.fixture
def site(node, tmp_path):
    """Give the sender's app, its task `pay`, a proxy, and a function that starts a worker."""
    url = node.add_vhost(uuid.uuid4().hex)
    (tmp_path / "tasks.py").write_text(TASKS)
    with ExitStack() as stack:
        app, proxy = stack.enter_context(leveret.App(url)), stack.enter_context(ProxyProcess(node.port))

        def start(name, port):
            environment = os.environ | {"NAME": name, "LEVERET_URL": url.replace(f":{node.port}", f":{port}")}
            words = "tasks:app", "--processes", "1", "--threads", "2", "--unlimited-grace"
            return stack.enter_context(Worker(*words, cwd=tmp_path, environment=environment))

        pay = app.task(name="pay", ordered=True, key="account", max_crashes=1, max_retries=0)(lambda account: account)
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


def test_a_payment_that_is_on_its_way_to_a_worker_that_stops_runs_in_another(site, node):
    _, pay, proxy, start = site
    first = start("first", proxy.port)
    assert pay.send(1).result(PATIENCE) == "first"
    proxy.tell("blackhole down")
    job = pay.send(1)
    first.signal(signal.SIGTERM)
    first.wait_log("stopping")
    proxy.tell("pass")
    first.wait()
    start("second", node.port)
    assert job.result(PATIENCE) == "second"
