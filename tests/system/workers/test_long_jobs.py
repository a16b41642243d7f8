"""RabbitMQ takes a message back after its consumer_timeout."""

import os
import threading
import uuid

import leveret
import pytest
from support.amqp_proxy import AmqpProxy
from support.processes import PATIENCE, Worker
from support.rabbitmq_node import RabbitNode

pytestmark = pytest.mark.long("waits for timeouts")


def test_a_job_that_outlasts_the_servers_timeout_is_not_taken_back_from_3_12_on():
    with RabbitNode("consumer_timeout = 500") as node, leveret.App(node.url) as app:
        node.ctl("eval", "application:set_env(rabbit, channel_tick_interval, 100)")  # how often it looks

        @app.task
        def export():
            threading.Event().wait(2)

        with app.worker(threads=1):
            export.send().result(PATIENCE)
        assert ("delivery acknowledgement on channel" in node.errors()) != node.has_queue_timeouts()


def test_a_worker_warns_at_its_start_of_a_task_that_may_outlast_the_timeout(node, tmp_path):
    (tmp_path / "tasks.py").write_text(
        "import leveret\napp = leveret.App()\n"
        "app.task(name='export', hard_limit=7200)(lambda: None)\napp.task(name='mail', hard_limit=60)(lambda: None)"
    )
    environment = os.environ | {"LEVERET_URL": node.add_vhost(uuid.uuid4().hex)}
    with Worker("tasks:app", "--processes", "1", cwd=tmp_path, environment=environment) as worker:
        worker.stop()
    warned = [line for line in worker.log if "may run for over 30 minutes" in line]
    assert ["export" in line and "consumer_timeout" in line for line in warned] == [True] * (
        not node.has_queue_timeouts()
    )


def test_an_ordered_queue_without_the_timeout_is_used_by_a_server_that_compares_it(node):
    """RabbitMQ does so from 4.3 on. The proxy gives the timeout the name of an argument that each version compares."""
    vhost = uuid.uuid4().hex

    def run_a_job(url):
        with leveret.App(url) as app:
            book = app.task(name="book", ordered=True, key="account")(lambda account: account)
            with app.worker(threads=1):
                return book.send(7).result(PATIENCE)

    node.add_vhost(vhost)
    with AmqpProxy(node, lambda frame, send: send(frame)) as proxy:
        for name in (b"x-has-no-meaning--", b"x-max-length-bytes"):
            proxy.renames = b"x-consumer-timeout", name
            assert run_a_job(proxy.url + vhost) == 7
