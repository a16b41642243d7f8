"""The part of the benchmarks that compares Leveret with other task queues on RabbitMQ and SQLite."""

import dataclasses
import sys

import pytest
from support.paths import ROOT

sys.path[:0] = [str(ROOT / "benchmarks")]

from parts.peers import part as peers_part  # noqa: E402 - beside the suite


@pytest.mark.nightly("installs and starts other task queues")
@pytest.mark.timeout(1800)
def test_a_small_run_measures_each_task_queue(node, monkeypatch):
    small = {
        comparison: [dataclasses.replace(entry, jobs=200) for entry in peers_part.COMPARISONS[comparison]]
        for comparison in ("one by one, SQLite", "one by one, results read, RabbitMQ")
    }
    monkeypatch.setattr(peers_part, "COMPARISONS", small)
    rows = peers_part.measure(node, 1, lambda _: None)
    assert {row.name: row.not_measured for row in rows if not row.rates} == {}
    assert {row.name for row in rows} >= {"leveret", "celery", "dramatiq", "taskiq", "huey", "flexiq"}
