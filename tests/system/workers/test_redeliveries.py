"""Which jobs come back from RabbitMQ after a worker has ended, and what the next worker makes of them."""

from __future__ import annotations

import threading
import uuid
from typing import TYPE_CHECKING

import leveret
import pika
import pytest
from leveret._tasks.publishing import connection_of
from support.amqp_proxy import DELIVER, HEADER, AmqpProxy
from support.processes import PATIENCE, Broker, until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from support.amqp_proxy import Frame
    from support.rabbitmq_node import RabbitNode

pytestmark = pytest.mark.long("starts many workers or senders, or kills them again and again")

SOON = 9
"""Seconds. After 10, a worker returns all kinds of jobs that wait in it."""


@pytest.fixture
def queue() -> str:
    """A queue of the test's own."""
    return f"jobs-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def other(node: RabbitNode) -> Iterator[pika.BlockingConnection]:
    """The connection of another program."""
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.port, heartbeat=0)) as connection:
        yield connection


def counted_as(name: bytes) -> Callable[[Frame, Callable[[Frame], None]], None]:
    """Rename the header x-delivery-count. After a consumer timeout, RabbitMQ 4.3 sends only x-acquired-count."""

    def on_frame(frame: Frame, send: Callable[[Frame], None]) -> None:
        if frame.kind == HEADER:
            payload = frame.payload.replace(b"x-acquired-count", name).replace(b"x-delivery-count", name)
            frame = frame._replace(payload=payload)
        send(frame)

    return on_frame


def take_and_return(other: pika.BlockingConnection, queue: str) -> None:
    channel = other.channel()
    until(lambda: channel.basic_get(queue)[0] is not None, "the message is in the queue")
    channel.close()
    with other.channel() as asking:
        until(lambda: asking.queue_declare(queue, passive=True).method.message_count == 1, "the message is back")


@pytest.mark.parametrize("header", [b"x-acquired-count", b"x-not-any-number"])
def test_a_redelivered_payment_is_dead_whichever_header_counts_it(node, other, queue, header) -> None:
    ran = []
    with AmqpProxy(node, counted_as(header)) as proxy, leveret.App(proxy.url) as app:

        @app.task(queue=queue, max_crashes=1)
        def pay(order: int) -> None:
            ran.append(order)

        returned = pay.send(1)
        take_and_return(other, queue)
        jobs = [returned, pay.send(2)]
        with app.worker(queues=[queue]):
            assert [job.state for job in app.results(jobs, PATIENCE)] == ["dead", "succeeded"]
    assert ran == [2]


def test_a_job_that_only_the_acquired_count_shows_as_returned_becomes_a_suspect(node, other, queue) -> None:
    suspects = threading.Event()

    def on_frame(frame: Frame, send: Callable[[Frame], None]) -> None:
        if frame.method == DELIVER and frame.payload.endswith(b".suspects"):
            suspects.set()
        counted_as(b"x-acquired-count")(frame, send)

    with AmqpProxy(node, on_frame) as proxy, leveret.App(proxy.url) as app:

        @app.task(queue=queue)
        def slow() -> None: ...

        job = slow.send()
        for _ in range(5):
            take_and_return(other, queue)
        with app.worker(queues=[queue]):
            job.result(PATIENCE)
    assert suspects.is_set()


@pytest.mark.parametrize("quick", [{}, {"max_crashes": 1}], ids=["after a quick job", "after a quick payment"])
def test_a_worker_keeps_few_payments_that_options_made_such(node, queue, quick) -> None:
    began, go_on = [], threading.Event()
    with AmqpProxy(node, lambda frame, send: send(frame)) as proxy, leveret.App(proxy.url) as app:

        @app.task(queue=queue, ignore_result=True)
        def pay(order: int) -> None:
            began.append(order)
            assert order < 0 or go_on.wait(PATIENCE)

        client = connection_of(app).client()
        with app.worker(queues=[queue], threads=2):
            try:
                pay.options(**quick).send(-1)
                until(lambda: began, "the quick job has run")
                pay.options(max_crashes=1).send_many((order,) for order in range(80))
                until(lambda: len(began) == 3, "two payments have begun")
                until(lambda: client.stats(queue)[0]["ready"] >= 76 and proxy.held(queue) <= 4, "it keeps few", SOON)
            finally:
                go_on.set()
            until(lambda: len(began) == 81, "the others have run")
        assert sorted(began) == list(range(-1, 80))
        assert client.dead(queue, "", 100)[0] == []


def test_a_worker_of_cpp_tasks_keeps_few_payments(node: RabbitNode, queue: str, effects: Path, tmp_path: Path) -> None:
    broker = Broker(node.url, queue, tmp_path)
    with leveret.App(node.url) as app:
        for order in range(40):
            app.send_task(
                "gated", (str(broker.effects_file), order, str(tmp_path / "gate")), queue=queue, max_crashes=1
            )
        client = connection_of(app).client()
        with broker.worker(effects) as worker:
            until(lambda: len(broker.times_run()) == 2, "two payments have begun")
            until(lambda: client.stats(queue)[0]["ready"] >= 36, "the worker has two payments for each thread", SOON)
            worker.kill()


def test_a_worker_that_stops_waits_for_the_rest_of_a_message_that_it_has_split(node, other, queue) -> None:
    running: list[str] = []
    late: list[tuple[Frame, Callable[[Frame], None]]] = []

    def on_frame(frame: Frame, send: Callable[[Frame], None]) -> None:
        if frame.method == DELIVER and b"leveret.running." in frame.payload:
            running.append(frame.payload[frame.payload.rindex(b"leveret.running.") :].decode())
            late.append((frame, send))
        elif 0 < len(late) < 3 and (frame.channel, send) == (late[0][0].channel, late[0][1]):
            late.append((frame, send))  # its header and its body
        else:
            send(frame)

    began = threading.Event()
    # The rest comes when the worker closes its connections. No event tells that, because the worker only waits.
    arrives = threading.Timer(1.5, lambda: [send(frame) for frame, send in late])
    with AmqpProxy(node, on_frame) as proxy, leveret.App(proxy.url) as app:

        @app.task(queue=queue, ignore_result=True)
        def wait(_n: int) -> None:
            began.set()
            until(lambda: leveret.current_job().stopping, "the worker stops")

        wait.send_many((n,) for n in range(3))
        with app.worker(queues=[queue]):
            assert began.wait(PATIENCE)
            other.channel().basic_consume(queue, lambda *_: None)  # a worker with room
            until(lambda: len(late) == 3, "the broker has sent the rest")
            arrives.start()
        arrives.join()
        client = connection_of(app).client()
        until(lambda: client.stats(running[0])[0]["consumers"] == 0, "the worker is gone")
        assert client.stats(running[0])[0]["ready"] == 0, "the job that has finished would run again"
