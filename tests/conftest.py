"""What the Python and system tests share: a URL on each broker, and which cases wait for the night."""

from __future__ import annotations

import os
import re
import signal
import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from support.nightly import is_listed
from support.paths import ROOT
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SYSTEM_TESTS = Path(__file__).parent / "system"
ON_POSTGRESQL = {"postgresql", "rabbitmq with postgresql"}
QUICK = "not (long or more or nightly)"
"""The tests of `make test`, as scripts/test chooses them."""
SLOW_FILE = re.compile(r"^pytestmark = \[?\s*pytest\.mark\.(long|more|nightly)\b", re.MULTILINE)

os.environ["PATH"] = os.pathsep.join([str(ROOT / ".venv/build-tools"), *os.get_exec_path()])  # see scripts/setup
# A shell starts a background job with SIGINT ignored. The programs to which tests send it would inherit that.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file that has no test for `make test`, which does not install the packages of such files."""
    quick = config.option.markexpr == QUICK and collection_path.match("test_*.py")
    return True if quick and SLOW_FILE.search(collection_path.read_text()) else None


def brokers_of(item: pytest.Item) -> set[str]:
    """Return a test's parameters that are strings. Its broker is one of them."""
    values = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return {value for value in values if isinstance(value, str)}


def uses_rabbitmq(item: pytest.Item) -> bool:
    """Tell whether a test may use RabbitMQ: by its broker if it has one, and otherwise by its fixtures and its file."""
    brokers = {name for name in brokers_of(item) if re.search("rabbit|amqp|redis|sqlite|postgres|memory", name)}
    if brokers:
        return any(re.search("rabbit|amqp|redis", name) for name in brokers)
    return (
        "node" in getattr(item, "fixturenames", ())
        or re.search(r"Rabbit(Node|Cluster)\(", item.path.read_text()) is not None
    )


@pytest.hookimpl(tryfirst=True)  # before `-m` chooses tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave cases of a long system test to the night: PostgreSQL's, and SQLite's if CI runs one on RabbitMQ."""
    long = [
        item
        for item in items
        if item.path.is_relative_to(SYSTEM_TESTS)
        and item.get_closest_marker("long")
        and not item.get_closest_marker("each_broker_in_ci")
        and not item.get_closest_marker("nightly")
    ]
    on_rabbitmq = {item.function for item in long if "rabbitmq" in brokers_of(item)}
    on_sqlite = {item.function for item in long if "sqlite" in brokers_of(item)}  # these need no case with --preload
    for item in long:
        later = {*ON_POSTGRESQL, "sqlite"} if item.function in on_rabbitmq else ON_POSTGRESQL
        if brokers_of(item) & (later | {"sqlite-preload"} if item.function in on_sqlite else later):
            item.add_marker(pytest.mark.nightly("CI has no time for a long test on each broker"))
    for item in items:  # last, so that the rule above still sees all cases
        if is_listed(item.nodeid):
            item.add_marker(pytest.mark.nightly("see tests/nightly.toml"))
    if os.environ.get("LEVERET_ONLY_RABBITMQ"):  # for scripts/test_brokers
        items[:] = filter(uses_rabbitmq, items)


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
