"""Fixtures of the system tests: real processes, a real RabbitMQ, plugins compiled as users compile them."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING

import pytest
from support.compiled import compiled
from support.paths import PLUGINS, PROGRAMS
from support.postgresql_server import PostgresServer
from support.processes import Broker
from support.rabbitmq_node import RabbitNode

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture(scope="session")
def node() -> Iterator[RabbitNode]:
    """A RabbitMQ node for the whole run; each test has a queue of its own."""
    with RabbitNode() as running:
        yield running


@pytest.fixture(scope="session")
def postgres() -> Iterator[PostgresServer]:
    """A PostgreSQL server for the whole run; each test takes a schema of its own with `new_url`."""
    with PostgresServer() as running:
        yield running


@pytest.fixture(scope="session")
def effects() -> Path:
    """The plugin of plugins/effects.cpp."""
    return compiled(PLUGINS / "effects.cpp")


@pytest.fixture(scope="session")
def sender() -> Path:
    """The program of programs/sender.cpp."""
    return compiled(PROGRAMS / "sender.cpp", exe=True)


@pytest.fixture(params=["sqlite", "rabbitmq"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Broker:
    """A queue of its own on each broker."""
    if request.param == "sqlite":
        return Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path)
    node: RabbitNode = request.getfixturevalue("node")
    return Broker(node.url, f"jobs-{uuid.uuid4().hex[:12]}", tmp_path)
