"""What the Python and system tests share: a URL on each broker, and which PostgreSQL cases wait for the night."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SYSTEM_TESTS = Path(__file__).parent / "system"
ON_POSTGRESQL = ("postgresql", "rabbitmq with postgresql")


@pytest.hookimpl(tryfirst=True)  # before `-m` chooses tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the PostgreSQL case of a long system test at night: CI has no time for all of them on a third broker."""
    for item in items:
        values = item.callspec.params.values() if hasattr(item, "callspec") else ()
        if (
            item.path.is_relative_to(SYSTEM_TESTS)
            and item.get_closest_marker("long")
            and not item.get_closest_marker("postgresql_in_ci")
            and any(isinstance(value, str) and value in ON_POSTGRESQL for value in values)
        ):
            item.add_marker(pytest.mark.nightly("the PostgreSQL case of a long test"))


@pytest.fixture(scope="session")
def postgres() -> Iterator[PostgresServer]:
    """A PostgreSQL server for the whole run; each test takes a schema of its own with `new_url`."""
    with PostgresServer() as running:
        yield running


@pytest.fixture
def url_on(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[[str], str]:
    """Gives a URL on the named broker. It is the test's own, except that all system tests share one on RabbitMQ."""
    urls = {
        "memory": lambda: f"memory://{uuid.uuid4().hex}",
        "sqlite": lambda: f"sqlite:///{tmp_path}/jobs.db",
        "postgresql": lambda: request.getfixturevalue("postgres").new_url(),
        "rabbitmq": lambda: request.getfixturevalue("node").url,
    }
    return lambda broker: urls[broker]()
