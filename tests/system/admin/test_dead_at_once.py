"""Several programs use the dead jobs of one RabbitMQ queue at the same time, as an open dashboard and a replay do."""

from __future__ import annotations

import contextlib
import json
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import leveret
import pika
import pytest
from leveret._tasks.publishing import connection_of
from leveret.dashboard.broker import Broker
from leveret.dashboard.errors import Refused
from support.processes import PATIENCE, until

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client
    from support.rabbitmq_node import RabbitNode


pytestmark = pytest.mark.long("starts many workers or senders, or kills them again and again")

JOBS = 8


def fail(url: str, queue: str) -> list[str]:
    """Let jobs die, each in a message of its own, and return their ids."""
    with leveret.App(url) as app:

        @app.task(queue=queue, max_retries=0)
        def bad(x: int) -> None:
            raise ValueError(x)

        ids: list[str] = []
        with app.worker(queues=[queue]):
            for x in range(JOBS):
                job = bad.send(x)
                with pytest.raises(leveret.JobDead):
                    job.result(PATIENCE)
                ids.append(job.id)
        return ids


def listed(client: Client, queue: str, most: int = 100) -> list[str]:
    return [json.loads(record)["id"] for _, record in client.dead(queue, "", most)[0]]


@contextlib.contextmanager
def watched(url: str, queue: str) -> Iterator[list[list[str]]]:
    """Another program lists the dead jobs again and again. Yields what it has seen."""
    seen: list[list[str]] = []
    begun, enough = threading.Event(), threading.Event()

    def watch() -> None:
        with leveret.App(url) as other:
            while not enough.wait(0.03):
                seen.append(listed(other.client(), queue))
                begun.set()

    with ThreadPoolExecutor(1) as pool:
        watching = pool.submit(watch)
        try:
            assert begun.wait(PATIENCE)
            yield seen
        finally:
            enough.set()
            watching.result()


@contextlib.contextmanager
def kept(node: RabbitNode, queue: str) -> Iterator[None]:
    """Another program has the lock and one message of the dead queue, as during a long replay."""
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.port, heartbeat=0)) as other:
        channel, lock = other.channel(), f"leveret.lock.{queue}"
        channel.queue_declare(lock, durable=True, arguments={"x-queue-type": "classic", "x-expires": 5000})
        channel.basic_consume(lock, lambda *_: None)
        channel.basic_get(f"{queue}.dead")
        yield


def wait_for_a_listing(client: Client, queue: str) -> None:
    """Wait until another program has messages of the dead queue. The broker then counts it as a consumer."""
    until(lambda: client.stats(f"{queue}.dead")[0]["consumers"] > 0, "the other program lists")


@pytest.fixture
def queue() -> str:
    """A queue of the test's own."""
    return f"jobs-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def client(node: RabbitNode) -> Iterator[Client]:
    """A connection to the node."""
    with leveret.App(node.url) as app:
        yield connection_of(app).client()


def test_each_listing_has_all_jobs_in_their_order(node: RabbitNode, client: Client, queue: str) -> None:
    ids = fail(node.url, queue)
    with watched(node.url, queue) as seen, ThreadPoolExecutor(3) as pool:  # the threads share a connection
        sizes = [100, 2, 100] * 4
        assert list(pool.map(lambda most: listed(client, queue, most), sizes)) == [ids[:most] for most in sizes]
    assert seen == [ids] * len(seen)


def test_replay_and_drop_find_jobs_that_another_program_lists(node: RabbitNode, client: Client, queue: str) -> None:
    ids = fail(node.url, queue)
    with watched(node.url, queue) as seen:
        for change, job in zip([client.replay, client.drop_dead] * (JOBS // 2), reversed(ids), strict=True):
            assert change(queue, [job], all=False) == 1
    assert all(some == ids[: len(some)] for some in seen)
    assert listed(client, queue) == []
    assert client.stats(queue)[0]["ready"] == JOBS // 2


def test_purge_deletes_jobs_that_another_program_lists(node: RabbitNode, client: Client, queue: str) -> None:
    for _ in range(4):
        fail(node.url, queue)
        with watched(node.url, queue):
            wait_for_a_listing(client, queue)
            assert client.purge(f"{queue}.dead") > 0
        assert listed(client, queue) == []


def test_jobs_that_another_program_lists_are_counted(node: RabbitNode, client: Client, queue: str) -> None:
    fail(node.url, queue)
    for _ in range(2):  # the second listing publishes them again
        assert len(listed(client, queue)) == JOBS
    counts: list[int | None] = []
    with watched(node.url, queue):
        while len(counts) < 5:
            wait_for_a_listing(client, queue)
            begun = time.monotonic()
            count = client.stats(queue)[0]["dead"]
            if time.monotonic() - begun < 1:  # after a second, it counts without waiting for the other program
                counts.append(count)
    assert counts == [JOBS] * 5


@pytest.mark.nightly("waits until a replay gives up")
def test_a_program_that_keeps_the_jobs_is_named_and_its_end_frees_them(
    node: RabbitNode, client: Client, queue: str
) -> None:
    ids = fail(node.url, queue)
    assert listed(client, queue) == ids
    with kept(node, queue):
        assert client.stats(queue)[0]["dead"] == JOBS - 1
        with pytest.raises(leveret.BrokerUnavailable, match="another program lists or changes these dead jobs; try"):
            client.replay(queue, [], all=True)
    until(lambda: client.stats(queue)[0]["dead"] == JOBS, "the broker has the message back")
    assert client.replay(queue, [], all=True) == JOBS


def test_the_dashboard_answers_other_questions_while_its_searches_wait(node: RabbitNode, queue: str) -> None:
    ids = fail(node.url, queue)
    with leveret.App(node.url) as app:
        assert listed(connection_of(app).client(), queue) == ids
        broker = Broker(app, patience=0.1)
        with kept(node, queue):
            for _ in range(10):
                with pytest.raises(Refused, match="a search waits while another program lists or changes"):
                    broker.search(lambda client: listed(client, queue))
            assert broker.ask(lambda client: client.where(), 10) == connection_of(app).client().where()
    broker.close()


def test_dead_jobs_are_listed_and_dropped_if_no_queue_is_left_for_the_lock(node: RabbitNode, queue: str) -> None:
    url = node.add_vhost(queue)
    ids = fail(url, queue)
    node.ctl("set_vhost_limits", "-p", queue, '{"max-queues": 0}')
    with leveret.App(url) as app:
        assert listed(connection_of(app).client(), queue) == ids
        assert connection_of(app).client().drop_dead(queue, [], all=True) == JOBS
