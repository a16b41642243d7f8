"""While a server of a cluster is silent, RabbitMQ takes up to 14 s to start each channel of a stream.

A proxy adds that delay here. tests/brokers/test_default_settings.py freezes a real server.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.amqp_proxy import AmqpProxy
from support.processes import PATIENCE, until
from support.streams import Host, facts_of

pytestmark = pytest.mark.long("waits for slow channels")

CONSUME_OK, CONFIRM_SELECT_OK = (60, 21), (85, 11)


@contextmanager
def slow_app(host, method, seconds):
    """An app that gets this answer late, with all that follows on its channel."""
    held, lock = {}, threading.Lock()

    def release(send, channel):
        with lock:
            for frame in held.pop((send, channel)):
                send(frame)

    def on_frame(frame, send):
        with lock:
            if (send, frame.channel) in held:
                held[send, frame.channel].append(frame)
            elif frame.method == method:
                held[send, frame.channel] = [frame]
                timer = threading.Timer(seconds, release, (send, frame.channel))
                timer.daemon = True
                timer.start()
            else:
                send(frame)

    with AmqpProxy(host.node, on_frame) as proxy, leveret.App(proxy.url + host.name) as app:
        yield app


def until_it_succeeds(host, method, seconds, call):
    def succeeds():
        with suppress(leveret.Error):
            call(connection_of(app).client())
            return True
        return False

    with slow_app(host, method, seconds) as app:
        until(succeeds, "a channel has started", 2 * PATIENCE)


def test_streams_are_read_and_written_although_their_channels_start_slowly(node):
    host = Host(node)
    with host.client() as client:
        client.set_facts([("old", b"1")])
    with ThreadPoolExecutor() as threads, slow_app(host, CONSUME_OK, 16) as app:
        written = threads.submit(until_it_succeeds, host, CONFIRM_SELECT_OK, 12, lambda c: c.set_facts([("new", b"1")]))
        assert "old" in facts_of(connection_of(app).client())
        written.result()


@pytest.mark.nightly("waits for more than a minute")
def test_a_reader_waits_longer_for_each_channel_that_does_not_start(node):
    until_it_succeeds(Host(node), CONSUME_OK, 27, facts_of)


def test_a_timeout_does_not_wait_long_for_its_explanation(node):
    with slow_app(Host(node), CONSUME_OK, 8) as app:
        job = app.send_task("anything")
        with pytest.raises(leveret.ResultTimeout, match="the broker did not answer within 5 s"):
            job.result(timeout=0)
