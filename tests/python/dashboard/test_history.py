"""What the dashboard remembers of workers' reports."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING, Any

import pytest
from leveret._admin.queues.workers import WorkerReport
from leveret.dashboard.health import health
from leveret.dashboard.history import BOUNDS, SPANS, History, open_history, percentile
from support.processes import PATIENCE

if TYPE_CHECKING:
    from pathlib import Path

MINUTE = 60_000
NOON = 1_797_854_400_000


def classes(**counts: int) -> list[int]:
    """Return durations by class: `c3=5` are five in the fourth."""
    return [counts.get(f"c{number}", 0) for number in range(len(BOUNDS) + 1)]


def report(key: str, started: int, reported: int, succeeded: int, dead: int = 0, **more: Any) -> WorkerReport:
    """Return what a worker says that has run one task since it started."""
    task = {"succeeded": succeeded, "dead": dead, "expired": 0, "cancelled": 0, "retried": 0}
    runs = {"run": classes(c3=succeeded + dead), "run_seconds": 0.02 * (succeeded + dead)}
    waits = {"wait": classes(c0=succeeded + dead), "wait_seconds": 0.0}
    measures = {"tasks": {"resize": task | runs}, "queues": {"images": waits}, "failures": more.get("failures", [])}
    return WorkerReport(key, reported, started=started, measures=measures)


def succeeded(history: History, now: int, span: str = "hour") -> int:
    return sum(task["succeeded"] for task in history.tasks(SPANS[span], now))


@pytest.fixture
def opened():
    """Opens histories, and closes them after the test. Python warns of an open one, in a later test."""
    with ExitStack() as stack:
        yield lambda path: stack.enter_context(closing(History(path)))


@pytest.mark.parametrize(
    ("runs", "text"),
    [
        (6, "Many attempts failed in the last ten minutes: resize 6 of 6."),
        (20, "Many attempts failed in the last ten minutes: resize 6 of 20."),
        (300, "All is well: 0 jobs succeeded in the last hour, 6 attempts failed, and 0 jobs are queued."),
        (1, "Many attempts failed in the last ten minutes: resize 6 of 6."),  # one call of a batch task
    ],
)
def test_runs_that_end_in_a_wait_count_as_attempts_that_did_not_fail(opened, runs: int, text: str) -> None:
    history, worker = opened(None), report("a", NOON, NOON + 5000, 0, 6)
    worker.measures["tasks"]["resize"]["run"] = classes(c3=runs)
    history.add([worker], 0, now := NOON + 5000)
    recent = history.recent(now)
    found = health(queues=[], workers=[worker], recent=recent, late=[], now=now, stalls={}, awaited=(), limits={})
    assert found["text"] == text


def test_totals_stay_exact_through_missed_reports_restarts_and_workers_of_one_name(opened, tmp_path: Path) -> None:
    path = tmp_path / "deep" / "history.db"
    history = opened(path)
    history.add([report("a", NOON, NOON + 5000, 10)], 0, NOON + 5000)
    history.add([report("a", NOON, NOON + 5000, 10)], 0, NOON + 7000)  # the same report again
    history.close()
    history = opened(path)  # the dashboard was stopped, and two reports were missed
    now = NOON + 5 * MINUTE
    history.add([report("a", NOON, now, 100), report("b", now - 1000, now, 7)], 3, now)
    assert succeeded(history, now) == 107
    assert succeeded(history, now, "day") == succeeded(history, now, "week") == 107
    history.add([report("b", now - 1000, now + 5000, 9)], 3, now + 5000)  # a has gone
    assert succeeded(history, now + 5000) == 109
    assert history.since() is not None
    history.close()


def test_notices_of_ended_jobs_are_no_jobs_of_users(opened) -> None:
    history = opened(None)
    told = report("a", NOON, NOON + 5000, 10)
    told.measures["tasks"]["leveret.ended"] = told.measures["tasks"]["resize"]
    told.measures["queues"]["leveret.ended.shop"] = told.measures["queues"]["images"]
    history.add([told], 0, NOON + 5000)
    assert [each["task"] for each in history.tasks(SPANS["hour"], NOON + 5000)] == ["resize"]
    assert [each["queue"] for each in history.waits(SPANS["hour"], NOON + 5000)] == ["images"]


def test_two_dashboards_with_one_file_count_a_job_once(opened, tmp_path: Path) -> None:
    one, other = opened(tmp_path / "h.db"), opened(tmp_path / "h.db")
    for history in (one, other):
        history.add([report("a", NOON, NOON + 5000, 10)], 0, NOON + 5000)
    assert succeeded(one, NOON + 5000) == succeeded(other, NOON + 5000) == 10


def test_jobs_of_a_long_time_without_a_dashboard_are_left_out(opened) -> None:
    history = opened(None)
    now = NOON + 100 * MINUTE
    history.add([report("a", NOON, now, 1000)], 0, now)
    assert succeeded(history, now) == 0
    history.add([report("a", NOON, now + 5000, 1005)], 0, now + 5000)
    assert succeeded(history, now + 5000) == 5


def test_percentiles_of_runs_and_waits(opened) -> None:
    history = opened(None)
    history.add([report("a", NOON, NOON + 5000, 100)], 0, NOON + 5000)
    (task,) = history.tasks(SPANS["hour"], NOON + 5000)
    assert task["run"] == {"p50": 0.02, "p95": 0.029, "p99": 0.0298}
    (queue,) = history.waits(SPANS["hour"], NOON + 5000)
    assert queue["queue"] == "images"
    assert queue["p50"] == 0.0005


@pytest.mark.parametrize(
    ("counts", "share", "seconds"),
    [({}, 0.5, None), ({"c14": 3}, 0.5, 3600.0), ({"c0": 1, "c7": 1}, 0.95, 2.8), ({"c1": 1}, 0.0, 0.001)],
)
def test_percentile(counts: dict[str, int], share: float, seconds: float | None) -> None:
    assert percentile(classes(**counts), share) == seconds


def test_failures_are_counted_by_cause_and_the_rest_is_other(opened) -> None:
    history = opened(None)

    def add(now, dead, *causes):
        told = report("a", NOON, now, 0, dead=dead)
        same = {"task": "resize", "time": now, "job": "a/1", "queue": "images"}
        told.measures["causes"] = [{"cause": c, "error": c, "count": n, "first": at, **same} for c, n, at in causes]
        history.add([told], 0, now)
        return [(row["error"], row["count"], row["at_least"], row["first"]) for row in history.failures(hour, now)]

    hour, later = SPANS["hour"], NOON + 5 * MINUTE
    add(NOON + 5000, 90, ("HTTP 503", 90, NOON + 7))
    assert add(later, 1000, ("HTTP 503", 900, NOON + 7), ("HTTP 410", 100, later - 9)) == [
        ("HTTP 503", 900, False, NOON + 7),
        ("HTTP 410", 100, False, later - 9),
    ]
    # The worker has forgotten HTTP 410 and counted it again, and has had no room for 7 failures.
    assert add(later + 5000, 1010, ("HTTP 503", 900, NOON + 7), ("HTTP 410", 3, later + 1)) == [
        ("HTTP 503", 900, True, NOON + 7),
        ("HTTP 410", 103, True, later - 9),
        ("other", 7, False, later),
    ]
    add(NOON + 50 * MINUTE, 1010, ("HTTP 503", 900, NOON + 7))
    assert add(NOON + 100 * MINUTE, 1011, ("HTTP 503", 901, NOON + 7)) == [("HTTP 503", 1, False, NOON + 7)]


def test_the_samples_of_an_older_worker_are_not_scaled_up(opened) -> None:
    history = opened(None)

    def failure(number: int, text: str) -> dict[str, Any]:
        return {
            "job": f"job-{number}",
            "task": "resize",
            "queue": "images",
            "time": NOON + number,
            "error": text,
            "last": True,
        }

    first = [failure(1, "ValueError: order 12 is missing"), failure(2, "ValueError: order 345 is missing")]
    history.add([report("a", NOON, NOON + 5000, 0, dead=2, failures=first)], 0, NOON + 5000)
    # The newest ten: two are known. Of 20 failures four were seen.
    later = [*first, failure(3, "ValueError: order 9 is missing"), failure(4, "KeyError: 'size'")]
    history.add([report("a", NOON, NOON + 9000, 0, dead=20, failures=later)], 0, NOON + 9000)
    found = history.failures(SPANS["hour"], NOON + 9000)
    assert [(each["error"], each["search"], each["count"], each["job"]) for each in found] == [
        ("other", "", 16, ""),
        ("ValueError: order 9 is missing", "ValueError: order ", 3, "job-3"),
        ("KeyError: 'size'", "KeyError: 'size'", 1, "job-4"),
    ]


def test_the_chart_has_gaps_where_no_dashboard_ran(opened) -> None:
    history = opened(None)
    history.add([report("a", NOON, NOON + 30_000, 60)], 5, NOON + 30_000)
    now = NOON + 2 * MINUTE + 30_000
    history.add([], 7, now)
    chart = history.chart(SPANS["hour"], now)
    assert chart["times"][-3:] == [NOON, NOON + MINUTE, NOON + 2 * MINUTE]
    assert chart["succeeded"][-3:] == [1.0, None, 0]
    assert chart["waiting"][-3:] == [5.0, None, 7.0]
    assert len(chart["times"]) == 60


def test_old_times_go(opened) -> None:
    history = opened(None)
    history.add([report("a", NOON, NOON + 5000, 10)], 0, NOON + 7 * MINUTE)
    assert history.since() == NOON + 7 * MINUTE
    history.add([], 0, NOON + 60 * 24 * 3 * MINUTE)
    assert history.since() == NOON, "only the ten minutes are known by then"
    later = NOON + 40 * 24 * 60 * MINUTE
    history.add([], 0, later)
    assert history.since() == later // (60 * MINUTE) * 60 * MINUTE


def test_a_file_of_another_program_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "notes.txt").write_text("no database " * 100)
    with pytest.raises(ValueError, match=r"cannot keep the history in .*notes.txt.*--history"):
        History(tmp_path / "notes.txt")
    assert (tmp_path / "notes.txt").read_text().startswith("no database")


def test_each_broker_has_a_file_of_its_own_and_unused_ones_go(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for url in ("sqlite:////a.db", "sqlite:////b.db", "memory://"):
        open_history(None, url).close()
    first, second = sorted((tmp_path / "leveret").glob("*.db"))
    os.utime(first, (NOON / 1000 - 40 * 86_400,) * 2)
    open_history(None, "memory://").close()
    assert len(list((tmp_path / "leveret").glob("*.db"))) == 2  # they are removed when a file is opened
    open_history(None, "sqlite:////c.db").close()
    assert not first.exists()
    assert second.exists()
    monkeypatch.setenv("XDG_STATE_HOME", "/proc")
    open_history(None, "sqlite:////a.db").close()
    assert "the history ends with the dashboard" in caplog.text


def test_the_jobs_of_very_many_workers_are_counted_once(opened) -> None:
    history = opened(None)
    workers = [report(str(number), NOON, NOON + 5000, 1) for number in range(1100)]
    for now in (NOON + 5000, NOON + 7000):
        history.add(workers, 0, now)
    assert succeeded(history, NOON + 7000) == 1100


def test_a_task_with_many_kinds_of_errors_does_not_hide_the_failure_of_another(opened) -> None:
    history = opened(None)
    errors = [("noisy", "x" * length) for length in range(1, 61)] + [("quiet", "ValueError")] * 2
    failures = [
        {"task": task, "error": error, "job": str(number), "queue": "images", "time": NOON}
        for number, (task, error) in enumerate(errors)
    ]
    history.add([report("a", NOON, NOON + 5000, 0, failures=failures)], 0, NOON + 5000)
    found = history.failures(SPANS["hour"], NOON + 5000)
    assert (found[0]["task"], found[0]["count"], len(found)) == ("quiet", 2, 51)


FORKS_IN_A_WRITE = """
import os, pathlib, sys, threading
from leveret.dashboard.history import History

history = History(pathlib.Path(sys.argv[1]))
writing, forking = threading.Event(), threading.Event()

def reports():
    writing.set()
    forking.wait()
    yield from ()

threading.Thread(target=history.add, args=(reports(), 1, 0)).start()
writing.wait()
os.register_at_fork(before=forking.set)  # the last hook runs first
child = os.fork()
if not child:
    history.notice_fork()
    history.add([], 1, 0)
    os._exit(0)
history.add([], 1, 0)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_a_fork_waits_for_a_thread_that_writes_the_history(tmp_path: Path) -> None:
    command = [sys.executable, "-W", "ignore", "-c", FORKS_IN_A_WRITE, tmp_path / "h.db"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (done.returncode, done.stderr) == (0, "")
