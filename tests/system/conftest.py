"""Fixtures of the system tests: real processes, real brokers, plugins compiled as users compile them."""

from __future__ import annotations

import uuid
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING

import pika
import pytest
from leveret import App, _core
from support.compiled import compiled
from support.paths import PLUGINS, PROGRAMS
from support.processes import PATIENCE, Broker, Worker
from support.rabbitmq_node import RabbitNode, ServerCrashError
from support.service import Service

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_shared_nodes: list[RabbitNode] = []


@pytest.fixture(scope="session")
def node() -> Iterator[RabbitNode]:
    """A RabbitMQ node for the whole run; each test has a queue of its own."""
    with RabbitNode() as running:
        _shared_nodes.append(running)
        yield running
        _shared_nodes.clear()


@pytest.fixture(autouse=True, scope="module")
def _empty_a_full_node() -> None:
    """Tests leave thousands of queues, streams and virtual hosts. Those cost more processor time than a new start."""
    for running in _shared_nodes:
        if running.count_queues() > 300:
            running.stop()
            running.start()


@pytest.fixture(autouse=True)
def _notice_crashes() -> Iterator[None]:
    """Fails the test during which a process of the shared node has crashed. No later test waits for a broken node."""
    yield
    for running in _shared_nodes:
        try:
            running.check()
        except ServerCrashError:
            if running.is_broken():
                running.stop()
                running.start()
            raise


@pytest.fixture(autouse=True)
def _forget_declared_queues(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keeps later workers on the shared node from taking a test's queues for former queues of their tasks."""
    before = Worker.started
    yield
    had_workers = Worker.started > before or request.path.parent.name == "schedules"  # those start their own
    for running in _shared_nodes if had_workers and "node" in request.fixturenames else ():
        client = _core.Client(running.url, PATIENCE, 65536)
        if notes := [(name, None) for name, value, _ in client.facts(0)[2] if value and name.startswith("declared/")]:
            client.set_facts(notes)
        client.close(PATIENCE)


@pytest.fixture(autouse=True)
def _drop_delayed_messages(request: pytest.FixtureRequest) -> Iterator[None]:
    """All queues of the shared node have the same delay levels, and `purge` fails while those have messages."""
    yield
    for running in _shared_nodes if "node" in request.fixturenames else ():
        with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
            channel = connection.channel()
            with suppress(pika.exceptions.ChannelClosedByBroker):  # at the first level that does not exist
                for level in (f"leveret.delay.32ms.v2.{number}" for number in count()):
                    if channel.queue_declare(level, passive=True).method.message_count:
                        channel.queue_purge(level)


@pytest.fixture(scope="session")
def effects() -> Path:
    """The plugin of plugins/effects.cpp."""
    return compiled(PLUGINS / "effects.cpp")


@pytest.fixture(scope="session")
def sender() -> Path:
    """The program of programs/sender.cpp."""
    return compiled(PROGRAMS / "sender.cpp", exe=True)


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Broker:
    """A queue of its own on each broker. With "sqlite-preload", its workers fork their processes from a template."""
    if request.param == "sqlite-preload":
        request.getfixturevalue("monkeypatch").setenv("LEVERET_PRELOAD", "1")
    if request.param.startswith("sqlite"):
        return Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path)
    if request.param == "postgresql":
        return Broker(request.getfixturevalue("postgres").new_url(), "jobs", tmp_path)
    node: RabbitNode = request.getfixturevalue("node")
    return Broker(node.url, f"jobs-{uuid.uuid4().hex[:12]}", tmp_path)


@pytest.fixture
def service(broker: Broker) -> Iterator[Service]:
    """The program of programs/service.cpp on that queue."""
    with App(broker.url) as app:
        yield Service(broker, app)
