"""What workers measure equals what was sent, on each broker and with each pool."""

from __future__ import annotations

import importlib
import json
import os
import sys
import uuid
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import pytest
from leveret import _core
from leveret._tasks.publishing import connection_of
from support.paths import APPS
from support.processes import Worker, until

if TYPE_CHECKING:
    from types import ModuleType

pytestmark = pytest.mark.more


ENDS = ("succeeded", "dead", "expired", "cancelled", "retried")
WANTED = {
    "fine": (2003, 0, 1, 0, 0),
    "slow": (3, 0, 0, 0, 0),
    "shaky": (4, 0, 0, 0, 4),
    "broken": (0, 12, 0, 0, 0),
    "unused": (0, 0, 0, 0, 0),
    "crashing": (0, 0, 0, 0, 0),
}


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def measured(request: pytest.FixtureRequest, url_on, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The application of apps/measured.py on each broker."""
    monkeypatch.setenv("MEASURED_BROKER", url_on(request.param))
    monkeypatch.setenv("MEASURED_QUEUE", f"measured-{uuid.uuid4().hex[:12]}")
    monkeypatch.syspath_prepend(str(APPS))
    sys.modules.pop("measured", None)
    return importlib.import_module("measured")


def send_all(measured: ModuleType) -> None:
    """Send what WANTED counts."""
    measured.fine.send_many((i,) for i in range(2000))
    measured.fine.send_many((i,) for i in range(3))
    measured.fine.options(expires=timedelta(milliseconds=1)).send(1)
    measured.slow.send_many([(0.02,)] * 3)
    for n in range(4):
        measured.shaky.send(n)
    measured.broken.send_many((i,) for i in range(12))


def ends(measures: dict[str, Any]) -> dict[str, tuple[int, ...]]:
    """Return how the jobs of each task ended."""
    return {name: tuple(task[end] for end in ENDS) for name, task in measures["tasks"].items()}


def last_report(measured: ModuleType) -> dict[str, Any]:
    """Return what the only worker of the application's queue measured, after its end."""
    queue = measured.QUEUE
    found: list[dict[str, Any]] = []

    def stopped() -> bool:
        reports = [json.loads(text) for _, _, text in connection_of(measured.app).client().known("worker", "")]
        found[:] = [report for report in reports if queue in report["queues"]]
        return [report["state"] for report in found] == ["stopped"]

    until(stopped, "the worker's last report is there")  # it does not wait until everybody can read that
    assert all(queue not in worker.queues for worker in measured.app.workers()), "it is gone"
    measures: dict[str, Any] = found[0]["measures"]
    return measures


def check(measures: dict[str, Any], queue: str) -> None:
    """Compare what was measured with what was sent."""
    assert ends(measures) == WANTED
    tasks = measures["tasks"]
    for name, (succeeded, dead, _, _, retried) in WANTED.items():
        assert sum(tasks[name]["run"]) == succeeded + dead + retried, name
        assert len(tasks[name]["run"]) == len(_core.measure_bounds()) + 1
    assert sum(tasks["slow"]["run"][:3]) == 0, "each took more than 10 ms"
    assert tasks["slow"]["run_seconds"] >= 0.06
    assert sum(measures["queues"][queue]["wait"]) == sum(sum(task["run"]) for task in tasks.values())
    failures = measures["failures"]
    assert len(failures) == 10
    assert {failure["queue"] for failure in failures} == {queue}
    assert any(failure["error"].startswith("ValueError: no ") and failure["last"] for failure in failures)
    assert len(measures["samples"]) <= 10


def test_the_last_report_of_a_worker_has_the_totals(measured: ModuleType) -> None:
    send_all(measured)
    queue = measured.QUEUE
    with Worker("measured:app", "--queue", queue, "--processes", "2", "--threads", "2", "--burst", cwd=APPS) as worker:
        worker.wait()
    check(last_report(measured), queue)


def test_a_worker_on_threads_measures_the_same(measured: ModuleType) -> None:
    send_all(measured)
    queue = measured.QUEUE
    with measured.app.worker(queues=[queue], threads=3):
        until(lambda: ends(json.loads(_core.worker_measures() or "")) == WANTED, "all jobs have ended")
        assert json.loads(_core.worker_measures() or "")["threads"] == 3
        assert _core.running_worker_url() == os.environ["MEASURED_BROKER"], "with its password"
    assert _core.worker_measures() is None
    check(last_report(measured), queue)


def test_jobs_that_end_with_their_process_are_counted(measured: ModuleType) -> None:
    measured.crashing.send()
    measured.slow.options(hard_limit=0.2).send(60)
    measured.fine.send_many((i,) for i in range(100))
    queue = measured.QUEUE
    words = ("--queue", queue, "--processes", "2", "--threads", "1", "--max-retries", "0", "--burst")
    with Worker("measured:app", *words, cwd=APPS) as worker:
        worker.wait()
    measures = last_report(measured)
    assert ends(measures)["crashing"] == (0, 1, 0, 0, 0)
    assert ends(measures)["slow"] == (0, 1, 0, 0, 0)
    assert ends(measures)["fine"] == (100, 0, 0, 0, 0)
    assert measures["tasks"]["slow"]["run_seconds"] >= 0.2
