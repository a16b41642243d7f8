"""The part of the benchmarks that measures batch tasks."""

import sys

import pytest
from support.paths import ROOT

sys.path[:0] = [str(ROOT / "benchmarks")]

from measure import Row  # noqa: E402 - beside the suite
from parts.calls import part as calls_part  # noqa: E402 - beside the suite


@pytest.mark.nightly("starts workers")
def test_the_fill_and_the_delay_are_measured():
    assert 50 < calls_part.fill(None, "SQLite", jobs=320)[0] <= 100
    assert calls_part.delay(None, "SQLite", "lone", jobs=5)[0] >= calls_part.WAIT * 1e6


@pytest.mark.nightly("installs and runs a model")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", calls_part.MODEL_ROWS)
def test_each_row_runs_the_model(node, name):
    assert calls_part.rate(node, name, jobs=64)[0] > 0


def test_the_rows_say_whether_their_targets_are_met():
    def row(name, figure, unit, **more):
        return Row("calls", unit, name, "", "", 1, rates=[figure], unit=unit, **more)

    rows = [
        row("SQLite", 89, "%"),
        row("plain", 1_000, "µs"),
        row(calls_part.OURS, 26_000, "µs", reference="plain"),
        row(calls_part.LOOP, 100, "jobs/s"),
        row(calls_part.OURS, 80, "jobs/s", reference=calls_part.LOOP, ratio=0.8),
    ]
    calls_part.judge(rows)
    assert [target for each in rows for target in each.targets] == [
        "Target missed: 90 % on SQLite; measured 89 %.",
        "Target met: at most 25,000 µs later; measured 25,000.",
        "Target missed: 0.9 of a plain loop; measured 0.80.",
    ]


def test_the_manual_gets_the_rates_of_the_model():
    rates = {calls_part.LOOP: (1_500, None), calls_part.OURS: (1_200, 0.8)}
    rows = [Row("calls", calls_part.MODEL, name, "", "", 1, rates=[r], ratio=x) for name, (r, x) in rates.items()]
    rows.append(Row("calls", calls_part.MODEL, "celery-batches", "", "", 1, not_measured="it failed"))
    assert calls_part.table(rows).splitlines()[2:] == [
        "| a plain loop | 1,500 |",
        "| a batch task | 1,200 |",
    ]
