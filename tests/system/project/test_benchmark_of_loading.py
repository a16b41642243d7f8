"""The benchmark of a worker's start."""

import sys

import pytest
from support.paths import ROOT
from support.rabbitmq_node import RabbitNode

sys.path.insert(0, str(ROOT / "benchmarks"))

from parts import loading as part


@pytest.mark.nightly("starts RabbitMQ and two workers with Django")
def test_it_measures_both_task_queues():
    with RabbitNode() as node:
        rows = part.measure(node, 1, lambda _: None, apps=1)
    assert [row.not_measured for row in rows] == [""] * 10
    lines = part.table(rows).splitlines()
    assert lines[0] == "| | celery | leveret.celery |"
    assert lines[2] == f"| processor time to start, ms | {rows[0].median:,.0f} | {rows[5].median:,.0f} |"
