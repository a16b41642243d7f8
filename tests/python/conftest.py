"""Fixtures of the package's tests: an app on a SQLite file of the test's own, and workers in this process."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import leveret
import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.internal.conjecture import providers
from leveret import _core
from leveret._structs import WorkerOptions
from leveret._tasks.publishing import including

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

# Every run tries the same values: a red test is the fault of the change. `--hypothesis-seed=N` tries others.
# Not `explain`: it traces every line, and CPython 3.11's tracing can hang for good in a process of many threads.
# No deadline and no check of speed: a busy machine may pause a test for seconds.
settings.register_profile(
    "leveret",
    derandomize=True,
    phases=[phase for phase in Phase if phase is not Phase.explain],
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("leveret")
# Hypothesis also draws constants that it finds in the loaded modules of a checkout. An edit of one of them, or another
# choice of tests, would change what all tests try. It has no setting for that.
assert callable(providers._get_local_constants)  # noqa: SLF001
providers._get_local_constants = lambda: providers._local_constants  # noqa: SLF001 - they stay empty

PLUGIN = str(Path(leveret.__file__).parent / "plugins/demo.so")


@pytest.fixture(autouse=True)
def _forget_apps() -> Iterator[None]:
    """Hides a test's apps from later tests, which would otherwise find them until the garbage is collected."""
    before = set(including)
    yield
    for app in set(including) - before:
        del including[app]


@pytest.fixture
def demo_plugin() -> str:
    """The demo's compiled tasks."""
    return PLUGIN


@pytest.fixture
def url(tmp_path: Path) -> str:
    """A SQLite file that is not there yet."""
    return f"sqlite:///{tmp_path}/jobs.db"


@pytest.fixture
def app(url: str) -> Iterator[leveret.App]:
    """An app on that file."""
    with leveret.App(url) as opened:
        yield opened


@pytest.fixture
def work(url: str) -> Iterator[Callable[[], _core.Worker]]:
    """Starts a worker of the demo's tasks on the queue `native` of that file; it ends with the test."""
    running: list[_core.Worker] = []

    def start() -> _core.Worker:
        worker = _core.Worker(WorkerOptions(url, [PLUGIN], ["native"], 2, log_level="error"))
        worker.start()
        running.append(worker)
        return worker

    yield start
    for worker in running:
        worker.stop(10.0)
