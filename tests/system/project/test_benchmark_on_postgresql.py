import sys

import pytest
from support.paths import ROOT
from support.postgresql_server import PostgresServer

sys.path.insert(0, str(ROOT / "benchmarks"))

import measure
import suite
from parts import guest as guest_part
from parts import postgresql as part


@pytest.fixture(scope="module")
def server():
    with PostgresServer() as started:
        yield started


@pytest.mark.nightly("measures")
@pytest.mark.parametrize("variant", ["", part.POOLED])
def test_a_round_gives_a_figure_for_each_comparison(server, tmp_path, variant):
    sends = {"one": 20, "threads": 20, "transactions": 20, "many": 20}
    entry = part.Entry("leveret", [(sends, part.BOTH)], starts=3, variant=variant)
    rows = measure.compare(part.contenders(entry, server, tmp_path), 1, lambda _: None)
    assert {row.comparison: (row.not_measured, len(row.rates)) for row in rows} == {
        part.title(comparison): ("", 1) for comparison in part.COMPARISONS
    }


@pytest.mark.nightly("measures")
def test_a_round_in_which_a_job_ran_twice_is_not_measured(server, tmp_path):
    entry = part.Entry("leveret", [({"many": 20}, ("batched",))])
    twice = part.Round(entry, measure.PYTHON, server, server.url.removesuffix("/app"), tmp_path)
    (counters,) = tmp_path.iterdir()
    part.Effects(str(counters)).ran(7)
    with pytest.raises(measure.NotMeasuredError, match="not all of them once"):
        twice.run()


@pytest.mark.nightly("measures")
def test_the_load_of_workers_is_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(guest_part, "WORKERS", 1)
    monkeypatch.setattr(guest_part, "SECONDS", 0.4)
    with PostgresServer(*guest_part.SETTINGS) as server:
        rows = measure.compare(guest_part.contenders("leveret", server, tmp_path), 1, lambda _: None)
    assert [row.not_measured for row in rows] == ["", "", ""]
    assert rows[-1].median > 2


def row(comparison, name, *rates, **more):
    return measure.Row("postgresql", part.title(comparison), name, "1", "x", 1, rates=list(rates), **more)


def test_targets_are_judged_by_medians_and_left_out_of_the_manual(tmp_path):
    rows = [
        row("threads", "leveret", 1, 4_000, 9_000),
        row("threads", "procrastinate", 100),
        row("threads", "pgqueuer, tuned", 1_000),
        row("many", "leveret", 50_000),
        row("many", "procrastinate", 1_000),
        row("p50", "leveret", 30_000, unit="µs"),
        row("p95", "leveret, behind PgBouncer", 201_000, unit="µs"),
    ]
    part.judge(rows)
    page, summary = tmp_path / "benchmarks.md", tmp_path / "performance.md"
    page.write_text(suite.MARK * 2)
    summary.write_text(f"before\n{part.MARK}old{part.MARK}\nafter\n")
    where = {"processor": "p", "cores": 2, "system": "s", "python": "3"}
    read_again = [measure.Row.from_json(each.as_json()) for each in rows]
    suite.write_page(page, {"machine": where, "date": "d", "rounds": 3}, read_again, summary)
    assert "Target" not in page.read_text()
    assert [target for each in rows for target in each.targets] == [
        "Target missed: at least 5 times the best other task queue; measured 4.0.",
        "Target met: at least 50 times procrastinate; measured 50.0.",
        "Target met: leveret within 30 ms; measured 30.0.",
        "Target missed: leveret, behind PgBouncer within 200 ms; measured 201.0.",
    ]
    lines = summary.read_text().splitlines()
    assert (lines[0], lines[-1]) == ("before", "after")
    assert "| 16 senders in one process | 4,000 |  | 100 |  |  | 1,000 |" in lines
    assert "| commit to start, median | 30.0 ms |  |  |  |  |  |" in lines


def test_the_best_other_task_queue_is_unknown_if_one_was_not_measured():
    rows = [
        row("threads", "leveret", 4_000),
        row("threads", "procrastinate", 100),
        row("threads", "pgqueuer", not_measured="it failed"),
    ]
    part.judge(rows)
    assert rows[0].targets == []
