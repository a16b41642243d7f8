"""Fixtures of the tests that need more than one broker: `make test-brokers`."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from support.compiled import compiled
from support.rabbitmq_cluster import RabbitCluster

if TYPE_CHECKING:
    from collections.abc import Iterator

PLUGIN = Path(__file__).resolve().parent.parent / "system/plugins/effects.cpp"


@pytest.fixture(scope="session")
def cluster() -> Iterator[RabbitCluster]:
    """Three nodes for the whole run; a test leaves all of them running."""
    with RabbitCluster() as running:
        yield running


@pytest.fixture(scope="session")
def effects() -> Path:
    """The plugin of the system tests."""
    return compiled(PLUGIN)
