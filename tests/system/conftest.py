"""Fixtures of the system tests: real processes, a real RabbitMQ, plugins compiled as users compile them."""

from __future__ import annotations

import sys
import uuid
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from support.processes import Broker, leveret
from support.rabbitmq_node import RabbitNode

if TYPE_CHECKING:
    from collections.abc import Iterator

LONG = {
    "measures": ("test_bench", "test_benchmarks", "test_memory"),
    "has a broker of its own set up, limited, stopped or killed": (
        "test_consuming",
        "test_doctor",
        "test_faults",
        "test_redis",
        "test_refusals",
        "test_results",
        "test_setup_command",
        "test_tls",
    ),
    "lets time pass that is the point": (
        "test_delays",
        "test_health",
        "test_interrupts",
        "test_priorities",
        "test_schedules",
    ),
    "compiles programs and plugins": (
        "test_cmake",
        "test_cpp_results",
        "test_examples",
        "test_package",
        "test_attempts_of_cpp_tasks_have_spans",
        "test_jobs_that_cpp_handlers_send_continue_the_trace_and_those_of_a_batch_link_to_it",
        "test_rebuilt",
        "test_types",
    ),
    "restarts a worker for each change": ("test_reload",),
    "opens a browser for each test, and needs Chromium": ("test_pages",),
    "starts a Prometheus": ("test_metrics",),
    "runs the whole guide": ("test_every_block_of_the_page_does_what_it_says",),
    "starts many workers or senders, or kills them again and again": (
        "test_dead",
        "test_dead_at_once",
        "test_shards",
        "test_signing",
        "test_a_key_until_the_end_is_free_when_the_job_has_ended",
        "test_a_variable_names_several_queues",
        "test_jobs_that_take_their_process_down_cost_themselves_alone",
        "test_processes_and_threads_that_send_the_same_keys_have_each_job_run_once",
        "test_python_and_native_jobs_of_one_queue_run_in_one_worker",
        "test_the_jobs_of_a_key_stay_in_order_through_a_kill_and_a_drain",
        "test_workers_share_the_keys",
    ),
}
"""What `make test` leaves to `make test-more`, by the reason why it takes long: modules, and tests of others."""

PLUGINS = Path(__file__).resolve().parent / "plugins"
PROGRAMS = Path(__file__).resolve().parent / "programs"


def pytest_configure(config: pytest.Config) -> None:
    """Name the mark that `make test` and `make test-more` choose by."""
    config.addinivalue_line("markers", "long(reason): left to `make test-more`")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark what takes long."""
    reasons = {name: reason for reason, names in LONG.items() for name in names}
    here = Path(__file__).parent
    for item in items:
        reason = reasons.get(item.path.stem) or reasons.get(item.name.partition("[")[0])
        if reason and item.path.parent == here:
            item.add_marker(pytest.mark.long(reason))


@pytest.fixture(scope="session")
def node() -> Iterator[RabbitNode]:
    """A RabbitMQ node for the whole run; each test has a queue of its own."""
    with RabbitNode() as running:
        yield running


@pytest.fixture(scope="session")
def effects(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The plugin of plugins/effects.cpp."""
    built = tmp_path_factory.mktemp("plugins") / "effects.so"
    leveret("build", PLUGINS / "effects.cpp", "-o", built)
    return built


@pytest.fixture(scope="session")
def sender(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The program of programs/sender.cpp."""
    built = tmp_path_factory.mktemp("programs") / "sender"
    leveret("build", "--exe", PROGRAMS / "sender.cpp", "-o", built)
    return built


@pytest.fixture(params=["sqlite", "rabbitmq"])
def broker(request: pytest.FixtureRequest, tmp_path: Path) -> Broker:
    """A queue of its own on each broker."""
    if request.param == "sqlite":
        return Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path)
    node: RabbitNode = request.getfixturevalue("node")
    return Broker(node.url, f"jobs-{uuid.uuid4().hex[:12]}", tmp_path)
