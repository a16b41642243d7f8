"""Workers that need more shared memory, or more channels, than there are."""

import os
import struct
import uuid

import leveret
import pytest
from support.amqp_proxy import AmqpProxy
from support.paths import APPS
from support.processes import PATIENCE, Worker

pytestmark = pytest.mark.long("each test starts a worker")

TUNE = (10, 30)


def test_messages_wait_in_order_while_the_memory_of_the_children_is_full(tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    environment = os.environ | {"LEVERET_URL": url, "PYTHONPATH": str(APPS), "LEVERET_ARENA_BYTES": "4096"}
    texts = [f"{number}-{'x' * 500}" for number in range(40)]
    with leveret.App(url) as app:
        jobs = [app.send_task("remind", [text], queue="reminders") for text in texts]
        with Worker("reminders:app", "--processes", "1", "--threads", "1", environment=environment, cwd=tmp_path):
            assert [job.result(PATIENCE) for job in jobs] == texts
    assert (tmp_path / "began").read_text().split() == texts


def offer_few_channels(frame, send):
    if frame.method == TUNE:
        frame = frame._replace(payload=frame.payload[:4] + struct.pack(">H", 12) + frame.payload[6:])
    send(frame)


def test_a_worker_with_more_queues_than_channels_runs_them_all_also_after_a_lost_connection(node, effects, tmp_path):
    names = [f"queue-{number}" for number in range(20)]
    vhost = uuid.uuid4().hex
    queues = [word for name in names for word in ("--queue", name)]
    with (
        leveret.App(node.add_vhost(vhost)) as app,
        AmqpProxy(node, offer_few_channels) as proxy,
        Worker(effects, "--url", proxy.url + vhost, *queues) as worker,
    ):
        for cut in (proxy.cut_last, proxy.cut, worker.stop):
            jobs = [app.send_task("effect", [str(tmp_path / "effects"), 1], queue=name) for name in names]
            assert [job.result(PATIENCE) for job in jobs] == [1] * 20
            cut()


def test_a_worker_that_gets_no_further_connection_says_so(node, effects):
    vhost = uuid.uuid4().hex
    node.add_vhost(vhost)
    node.ctl("set_vhost_limits", "-p", vhost, '{"max-connections": 2}')
    queues = [word for number in range(6) for word in ("--queue", f"queue-{number}")]
    with (
        AmqpProxy(node, offer_few_channels) as proxy,
        Worker(effects, "--url", proxy.url + vhost, *queues, banner=False) as worker,
    ):
        worker.wait_log("all channels of the connection are in use, and a further connection has failed")
        worker.wait_log("max-connections")
