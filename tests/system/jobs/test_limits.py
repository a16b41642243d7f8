"""Limits over several real workers, in Python and C++."""

from __future__ import annotations

import dataclasses
import json
from typing import TYPE_CHECKING

import leveret as package
import pytest
from support.compiled import compiled
from support.paths import APPS, PLUGINS
from support.processes import PATIENCE, Broker, Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.long("starts several workers, and lets the time of a rate pass")


@pytest.fixture(autouse=True)
def _find_the_app(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(APPS))


def with_store(broker: Broker) -> Broker:
    """Return the broker with a store for jobs that wait."""
    if not broker.url.startswith("amqp"):
        return broker
    separator = "&" if "?" in broker.url else "?"
    return dataclasses.replace(broker, url=f"{broker.url}{separator}results=sqlite:///{broker.folder}/store.db")


@pytest.mark.each_broker_in_ci
def test_numbers_and_rates_hold_over_two_workers(broker: Broker) -> None:
    broker = with_store(broker)
    with (
        package.App(broker.url, defaults={"queue": broker.queue}) as app,
        broker.worker("limited:app", "--processes", "2", pool="processes") as one,
        broker.worker("limited:app", "--processes", "1", pool="processes") as other,
    ):
        exports = {name: [app.send_task("export", [name]) for _ in range(20)] for name in ("big", "small")}
        asks = [app.send_task("ask") for _ in range(30)]
        for jobs in exports.values():
            spans = [job.result(PATIENCE) for job in jobs]
            assert max(sum(begin <= at < end for begin, end in spans) for at, _ in spans) <= 2
        starts = sorted(job.result(PATIENCE) for job in asks)
        # Room for a process that is suspended between taking a job and reading the clock.
        assert starts[20] - starts[0] > 0.9
        assert [each.queues for each in app.workers() if broker.queue in each.queues] == [(broker.queue,)] * 2
        assert one.stop()["succeeded"] + other.stop()["succeeded"] == 70


def test_a_burst_runs_all_jobs_of_a_short_rate(broker: Broker) -> None:
    broker = with_store(broker)
    broker.send(*[{"task": "ask"}] * 25)
    with broker.worker("limited:app", "--burst", "--processes", "1", pool="processes") as worker:
        assert worker.summary()["succeeded"] == 25


def test_a_worker_without_a_store_does_not_start(node) -> None:
    done = leveret("worker", "limited:app", "--url", node.url, "--processes", "1", expect=2)
    assert 'cannot apply the limit of "export"' in done.stderr
    assert "add ?results=postgresql://" in done.stderr


def test_cpp_declares_limits_sees_parked_jobs_and_tells(tmp_path: Path) -> None:
    plugin, url = compiled(PLUGINS / "limited.cpp"), f"sqlite:///{tmp_path}/jobs.db"
    described = json.loads(leveret("worker", plugin, "--describe", "--json").stdout)
    assert described[0]["signature"]["limits"] == [
        {"most": 1, "per_ms": 3_600_000, "key": "customer", "position": 0, "default": "ann"}
    ]
    shown = " ".join(leveret("worker", plugin, "--describe").stdout.split())
    assert "at_most(1, per=3600.0, key='customer')" in shown
    with package.App(url) as app, Worker(plugin, "limited:app", "--url", url, "--processes", "1"):
        assert app.send_task("render").result(PATIENCE) == "ann"
        second = app.send_task("render", kwargs={"customer": "ann"})
        assert app.send_task("render", ["bob"]).result(PATIENCE) == "bob"
        until(lambda: second.state() == "parked", "the second job of ann waits")
        assert app.send_task("state_of", [url, second.id]).result(PATIENCE) == "parked"

        listening = app.send_task("listen", queue="default", id="listener")
        with pytest.raises(package.JobDead, match="no control characters"):
            app.send_task("tell", [url, listening.id, "a\nb"], max_retries=0).result(PATIENCE)
        app.send_task("tell", [url, listening.id, "pages"])
        assert listening.result(PATIENCE) == [1, 2]
