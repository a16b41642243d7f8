"""The part of the benchmarks in which single-threaded processes send one job at a time."""

import sys

import pytest
from support.paths import ROOT

sys.path.insert(0, str(ROOT / "benchmarks"))

import measure
import suite
from parts import usual as part
from parts.peers import part as peers_part

SMALL = part.Entry(part.OURS, part.SQLITE, 32)
USUAL = part.RATES[part.USUAL]


@pytest.mark.nightly("measures")
def test_a_round_gives_a_figure_for_each_comparison(tmp_path):
    rows = measure.compare(part.contenders(SMALL, {}, tmp_path), 1, lambda _: None)
    assert {row.comparison: (row.not_measured, len(row.rates)) for row in rows} == dict.fromkeys(part.UNITS, ("", 1))
    assert all(row.median > 0 for row in rows)
    assert [row.comparison for row in rows if row.cpu_s_per_million] == [*part.RATES.values()]


@pytest.mark.nightly("measures")
def test_a_round_in_which_a_job_ran_twice_is_not_measured(tmp_path):
    twice = part.Round(SMALL, measure.PYTHON, {}, tmp_path)
    peers_part.Effects(twice.environ["BENCH_EFFECTS"]).ran(1_000)
    with pytest.raises(measure.NotMeasuredError, match="not all of them once"):
        twice.figures()


@pytest.mark.nightly("measures")
def test_a_round_with_a_wrong_result_is_not_measured(tmp_path):
    wrong = part.Round(SMALL, measure.PYTHON, {}, tmp_path)
    wrong.environ["BENCH_WRONG"] = "2"
    with pytest.raises(measure.NotMeasuredError, match=r"last results are \[3, 3,"):
        wrong.figures()


def rows_with(rates):
    """Returns the rows of all entries. Each figure is 1,000 unless `rates` has the entry's usual rate."""
    rows = []
    for entry in part.ENTRIES:
        for comparison, unit in part.UNITS.items():
            figure = rates.get(entry.name, 1_000) if comparison == USUAL else 1_000
            row = measure.Row("usual", comparison, entry.name, "1", "x", 1, unit=unit, not_measured="it failed")
            if rates.get(entry.name, 1):
                row.rates, row.cpu_s_per_million, row.not_measured = [figure], 1e6 / figure, ""
            rows.append(row)
    return rows


def test_targets_are_judged_against_the_best_that_is_as_durable_and_the_manual_gets_the_medians(tmp_path):
    rates = {"leveret, SQLite": 3_000, "dramatiq, Redis": 2_500, "celery, Redis synced": 1_500}
    rows = rows_with(rates | {"taskiq, RabbitMQ": 1_250, "pgqueuer, PostgreSQL, no results": None})
    rows.append(measure.Row("usual", part.FRAMES, "leveret, RabbitMQ", "1", "x", 1, rates=[730]))
    part.judge(rows)
    assert [target.removeprefix("Target ") for row in rows for target in row.targets] == [
        "missed: leveret, SQLite has at least 1.5 times the rate of huey, SQLite; measured 1.00.",
        "missed: leveret, SQLite has at least 3 times the rate of celery, Redis synced; measured 2.00.",
        "met: leveret, SQLite has at most 0.6 times the processor time of celery, Redis synced; measured 0.50.",
        "missed: leveret, SQLite has at least 1.5 times the rate of dramatiq, Redis; measured 1.20.",
        "met: leveret, SQLite has at most 1 times the start time of dramatiq, Redis; measured 1.00.",
        "missed: leveret, SQLite has at most 0.9 times the memory of dramatiq, Redis; measured 1.00.",
        "met: leveret, PostgreSQL has at most 2.5 times the processor time of bare SQL; measured 1.00.",
        "missed: leveret, RabbitMQ has at least 3 times the rate of taskiq, RabbitMQ; measured 0.80.",
        "missed: leveret, RabbitMQ has at most 0.55 times the processor time of taskiq, RabbitMQ; measured 1.25.",
        f"missed: leveret, {part.WITH_STORE} has at least 3 times the rate of taskiq, RabbitMQ; measured 0.80.",
        "met: leveret, RabbitMQ has at most 8 times as many frames as jobs; measured 7.30.",
    ]
    page, summary = tmp_path / "benchmarks.md", tmp_path / "performance.md"
    page.write_text(suite.MARK * 2)
    summary.write_text(part.MARK * 2)
    where = {"processor": "p", "cores": 2, "system": "s", "python": "3"}
    read_again = [measure.Row.from_json(row.as_json()) for row in rows]
    suite.write_page(page, {"machine": where, "date": "d", "rounds": 3}, read_again, summary)
    lines = summary.read_text().splitlines()
    assert (
        "| SQLite | 3,000 | ardiq, celery, dramatiq, huey | celery, Redis synced | 1,500 | 2.0 | 1.0 to huey |" in lines
    )
    assert "| leveret, SQLite | 1,000 | 3,000 | 1,000 | 333 | 1.0 | 1.0 | 1.0 | 1 | 1,000 |" in lines
    assert not [line for line in lines if line.startswith(("| PostgreSQL", "| pgqueuer, PostgreSQL, no results"))]


def test_bare_sql_is_never_the_fastest_task_queue():
    rows = rows_with({"bare SQL, PostgreSQL": 4_000, "oban, PostgreSQL": 2_000, "ardiq, Redis synced": 1_250})
    assert part.headline(rows).splitlines()[2:4] == [
        "| SQLite | 1,000 | ardiq, celery, dramatiq, huey | ardiq, Redis synced | 1,200 | 0.8 | 1.0 to huey |",
        "| PostgreSQL | 1,000 | awa, oban, pgqueuer, procrastinate | oban, PostgreSQL | 2,000 | 0.5 | 1.0 to awa |",
    ]
    assert "a job takes 4.0 times the processor time of bare SQL" in part.headline(rows)
    assert set(part.BEST) < {entry.name for entry in part.ENTRIES if entry.peer is not part.BARE}


def test_one_sender_is_compared_with_the_best_for_one_sender():
    rows = rows_with({"ardiq, Redis synced, one process": 2_000})
    part.measured(rows, part.RATES[1])["celery, Redis synced"].rates = [5_000]
    assert "| ardiq, Redis synced, one process | 2,000 | 0.5 | 0.2 to celery |" in part.headline(rows)


def test_the_headline_names_the_task_queues_that_a_run_lacks():
    rows = rows_with({})
    assert "Not measured" not in part.headline(rows)
    lines = part.headline([row for row in rows if not row.name.startswith("ardiq")]).splitlines()
    assert "| celery, dramatiq, huey |" in lines[2]
    assert lines[-1] == "Not measured in this run, and possibly faster than those above: ardiq."


def test_the_readme_and_the_manual_have_the_figures_of_the_stored_run():
    rows = [measure.Row.from_json(row) for row in suite.read(ROOT / "benchmarks/results.json")["rows"]]
    readme = (ROOT / "README.md").read_text()
    assert part.headline(rows) in readme
    assert suite.bulk.table(rows) in readme
    assert len(suite.bulk.table(rows).splitlines()) == 2 + len(suite.bulk.SHOWN)
    assert suite.bulk.sends_table(rows) in (ROOT / "docs/production/performance.md").read_text()
    assert "not measured" not in suite.bulk.sends_table(rows)


def test_an_interrupted_run_keeps_the_parts_that_it_has_measured(tmp_path, monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    row = measure.Row("postgresql", "one sender", "leveret", "1", "make bench", 10, rates=[7.0])
    monkeypatch.setattr(suite, "PARTS", {"postgresql": lambda *_: [row], "guest": interrupted})
    monkeypatch.setattr(sys, "argv", ["suite.py", "--output", str(tmp_path / "results.json")])
    with pytest.raises(KeyboardInterrupt):
        suite.main()
    assert suite.read(tmp_path / "results.json")["rows"] == [row.as_json()]
