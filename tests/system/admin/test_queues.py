"""`App.queues` shows what `leveret queues` shows, on each broker."""

from __future__ import annotations

import struct
import threading
import time
import uuid

import leveret
import pytest
from leveret import _core
from leveret._admin.jobs.lookup import look_up
from leveret._admin.queues.listing import AT_ONCE, known_queues
from leveret._base.queue_names import is_ordered
from leveret._tasks.publishing import connection_of
from support.amqp_proxy import AmqpProxy
from support.processes import PATIENCE, until

TUNE, CHANNEL_OPENED = (10, 30), (20, 11)


def test_an_app_sees_jobs_of_high_priority_and_the_queues_that_workers_read(broker):
    other = f"{broker.queue}-other"
    with leveret.App(broker.url) as app, leveret.App(broker.url) as elsewhere:
        task = app.task(name="ours", queue=broker.queue)(lambda: None)
        elsewhere.task(name="theirs", queue=other)(lambda: None)
        assert broker.queue not in [queue.name for queue in app.queues()]
        task.send()
        task.options(priority="high").send()
        with elsewhere.worker():
            until(lambda: other in [queue.name for queue in app.queues()], "the worker has reported")
            ready = {queue.name: queue.ready for queue in app.queues()}
    assert (ready[broker.queue], ready[f"{broker.queue}.priority.high"]) == (1, 1)


class Watched:
    """A client that notes its questions. It counts an ordered queue only together with others."""

    def __init__(self, client):
        self._client = client
        self._together = threading.Barrier(AT_ONCE)
        self.counted = []

    def __getattr__(self, name):
        return getattr(self._client, name)

    def stats(self, queue):
        self.counted.append(queue)
        if is_ordered(queue):
            self._together.wait(PATIENCE)
        return self._client.stats(queue)


@pytest.mark.parametrize(
    "ask",
    [
        known_queues,
        lambda client: known_queues(client, ["default"]),
        lambda client: look_up(client, "never-sent"),
    ],
    ids=["all queues", "a named queue", "a job"],
)
def test_rabbitmq_is_asked_once_for_each_part_of_a_queue_and_for_the_ordered_ones_together(node, ask):
    with leveret.App(node.add_vhost(uuid.uuid4().hex)) as app:
        app.task(name="plain")(lambda: None).options(priority="high").send()
        app.task(name="ordered", ordered=True, key="key")(lambda key: key)
        with app.worker():
            until(lambda: sum(is_ordered(queue.name) for queue in app.queues()) == _core.ordered_shards, "all parts")
            watched = Watched(connection_of(app).client())
            ask(watched)
    assert {"default", "default.priority.high"} < {*watched.counted}
    assert sum(map(is_ordered, watched.counted)) == _core.ordered_shards
    assert len(watched.counted) == len({*watched.counted})


def test_queues_are_counted_on_a_rabbitmq_that_allows_fewer_channels_than_they_have_parts(node):
    def offer_few_channels(frame, send):
        if frame.method == TUNE:
            frame = frame._replace(payload=frame.payload[:4] + struct.pack(">H", 12) + frame.payload[6:])
        if frame.method == CHANNEL_OPENED:
            time.sleep(0.01)  # a slow network, so that the questions overlap
        send(frame)

    vhost = uuid.uuid4().hex
    with leveret.App(node.add_vhost(vhost)) as app, AmqpProxy(node, offer_few_channels) as proxy:
        app.task(name="ordered", ordered=True, key="key")(lambda key: key)
        with app.worker(), leveret.App(proxy.url + vhost) as other:
            until(lambda: len(other.queues()) == 1 + _core.ordered_shards, "all parts are counted")
            assert list(other.jobs(state="dead")) == []
