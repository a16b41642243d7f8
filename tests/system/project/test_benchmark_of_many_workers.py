"""The part of the benchmarks with many workers and distant servers."""

import sys

import pytest
from support.paths import ROOT
from support.rabbitmq_node import RabbitNode

sys.path.insert(0, str(ROOT / "benchmarks"))

import measure
import suite
from parts.fleet import part


@pytest.mark.nightly("measures")
@pytest.mark.timeout(900)
def test_a_small_run_gives_each_figure_on_both_brokers():
    with RabbitNode() as node:
        rows = part.measure(
            node, 1, lambda _: None, part.Choice(peers=["leveret"], workers=[2], seconds=2, job_seconds=0.25)
        )
    assert [row.not_measured for row in rows] == [""] * 2 * (len(part.TITLES) + 1)
    assert all(row.median <= 100 and row.load is not None for row in rows if row.unit == part.IDEAL)
    assert [round(row.median) for row in rows if row.comparison == part.TRIPS["id"]][:1] == [1]


def test_each_kind_is_the_same_work_and_a_cut_run_counts_with_its_pace():
    assert {sum(part.lengths_of(kind, 96, part.ALL)) for kind in part.WORK} == {96 * 20}
    assert part.percent([5, 5], [part.End(0, 6, 1), part.End(1, 12.5, 1)], ideal=10) == 80
    assert part.percent([5, 5], [part.End(0, 12, 1), part.End(1, 14, 1)], ideal=10) == pytest.approx(50 / part.CUT)
    assert part.percent([5, 5], [part.End(0, 12, 1)], ideal=10) == pytest.approx(50 / part.CUT)


@pytest.mark.parametrize(
    ("kind", "percent", "verdict"), [("strict", 85, "met"), ("strict", 84, "missed"), ("many", 85, "missed")]
)
def test_strict_jobs_have_a_target_of_their_own(kind, percent, verdict):
    row = measure.Row("fleet", part.WORK[kind], "leveret, PostgreSQL", "1", "x", 1, rates=[percent], x=48)
    part.judge([row])
    assert [each.partition(":")[0] for each in row.targets] == [f"Target {verdict}"]


def test_the_manual_leaves_out_what_shows_only_a_saturated_machine():
    def shown(*figures):
        about = "fleet", "send_many", "dbos, PostgreSQL", "1", "x", 1
        rows = [measure.Row(*about, rates=[rate], unit=part.IDEAL, x=x, load=load) for x, rate, load in figures]
        return part.table(rows).splitlines()[2:]

    assert shown((1, 50, 40), (4, 95, 99), (16, 10, 99)) == ["| send_many | dbos, PostgreSQL | 50 | 95 | saturated |"]
    assert shown((16, 10, 99)) == []


def test_a_partial_run_replaces_only_its_own_figures():
    def run(figures):
        about = "fleet", "send_many", "leveret, PostgreSQL", "1", "x", 1
        rows = [measure.Row(*about, rates=[rate], unit=part.IDEAL, x=x, load=7) for x, rate in figures.items()]
        return {"date": "d", "machine": {}, "rounds": 1, "rows": [row.as_json() for row in rows]}

    merged = suite.with_earlier(run({1: 99, 48: 91}), run({4: 80, 48: 70}))
    assert part.table([measure.Row.from_json(row) for row in merged["rows"]]).splitlines()[::2] == [
        "| % of the ideal | task queue | 1 worker | 4 workers | 48 workers |",
        "| send_many | leveret, PostgreSQL | 99 | 80 | 91 |",
    ]
