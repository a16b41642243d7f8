"""Batch tasks in workers of their own, on each broker."""

from __future__ import annotations

import os
import signal

import leveret
import pytest
from support.compiled import compiled
from support.paths import PLUGINS, ROOT
from support.processes import PATIENCE, Broker, Worker, until

pytestmark = pytest.mark.more

ENVIRONMENT = os.environ | {"PYTHONPATH": str(ROOT / "tests/system/apps")}


def worker(broker, *words, threads=1):
    ours = ["--url", broker.url, "--queue", broker.queue, "--threads", str(threads)]
    return Worker("batched:app", *ours, *words, environment=ENVIRONMENT, cwd=broker.folder)


def calls(broker):
    file = broker.folder / "calls"
    return [int(line) for line in file.read_text().split()] if file.exists() else []


@pytest.fixture
def on_sqlite(tmp_path):
    return Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path)


@pytest.mark.parametrize("task", ["lengths", "lengths_async"])
def test_a_backlog_of_single_jobs_fills_each_call(broker, task):
    with leveret.App(broker.url) as app:
        jobs = [app.send_task(task, ["x" * n], queue=broker.queue) for n in range(320)]
        with worker(broker, threads=2):
            assert [job.result(PATIENCE) for job in jobs] == list(range(320))
    assert max(calls(broker)) == 32
    assert len(calls(broker)) <= 11


@pytest.mark.parametrize(("task", "tenants", "each"), [("patient_by_tenant", 20, 16), ("by_tenant", 200, 2)])
def test_the_prefetch_has_room_for_a_call_of_each_group_and_more_groups_still_run(broker, task, tenants, each):
    with leveret.App(broker.url) as app:
        jobs = [app.send_task(task, [{"tenant": n % tenants}], queue=broker.queue) for n in range(tenants * each)]
        with worker(broker):
            assert [job.result(PATIENCE) for job in jobs] == [None] * len(jobs)
    assert sum(calls(broker)) == len(jobs)


def test_the_prefetch_for_large_calls_stays_within_what_rabbitmq_can_count(node, tmp_path):
    broker = Broker(node.url, f"jobs-{tmp_path.name}", tmp_path)
    with leveret.App(broker.url) as app, worker(broker, threads=7) as running:
        for _ in range(2):  # the first job enlarges the prefetch
            assert app.send_task("roomy", ["a"], queue=broker.queue).result(PATIENCE) is None
    assert not [line for line in running.log if "warning" in line.lower() or "error" in line.lower()]


@pytest.mark.nightly("stores 1 GiB")
def test_a_job_whose_result_does_not_fit_into_its_call_runs_again_alone(on_sqlite):
    with leveret.App(on_sqlite.url) as app:
        *_, last = (app.send_task("huge", [n], queue="jobs") for n in range(18))
        with worker(on_sqlite):
            assert last.result(PATIENCE) == "x"
    assert calls(on_sqlite) == [18, 1]


@pytest.mark.long("waits for a time limit")
@pytest.mark.parametrize(("bad", "reason"), [("crashes", "crashed"), ("is killed", "crashed"), ("hangs", "time_limit")])
def test_only_the_job_that_ends_its_process_is_dead(on_sqlite, bad, reason):
    with leveret.App(on_sqlite.url) as app:
        jobs = [app.send_task("lengths", [text], queue="jobs") for text in ("a", bad, "bb")]
        with worker(on_sqlite):
            ends = list(app.results(jobs, timeout=PATIENCE))
    assert [end.state for end in ends] == ["succeeded", "dead", "succeeded"]
    assert ends[1].failure.reason == reason
    assert calls(on_sqlite) == [3, 1, 1, 1]


def test_a_stop_returns_collected_jobs_and_a_message_of_several_tasks_is_split(broker):
    broker.send(*({"task": "patient", "args": ["a"]} for _ in range(3)), {"task": "single", "args": ["ran"]})
    with worker(broker) as first:
        until((broker.folder / "ran").exists, "the other job has run")
        first.stop()
    assert not calls(broker)
    (broker.folder / "go").touch()
    broker.send({"task": "patient", "args": ["b"]})
    with worker(broker, "--burst") as second:
        assert second.summary()["succeeded"] == 4
    assert calls(broker) == [4]


def test_a_call_that_outlasts_the_grace_period_returns_its_jobs_uncounted(on_sqlite):
    with leveret.App(on_sqlite.url) as app:
        jobs = [app.send_task("patient", ["a"], queue="jobs", max_retries=0) for _ in range(8)]
        with worker(on_sqlite, "--grace", "0.1") as first:
            until(lambda: calls(on_sqlite) == [4], "a call runs")
            first.signal(signal.SIGTERM)
            first.process.wait(PATIENCE)
        (on_sqlite.folder / "go").touch()
        with worker(on_sqlite):
            assert [job.result(PATIENCE) for job in jobs] == [None] * 8
    assert calls(on_sqlite) == [4, 4, 4]


def test_terminating_one_job_leaves_its_call_running(on_sqlite):
    with leveret.App(on_sqlite.url) as app, worker(on_sqlite):
        jobs = [app.send_task("patient", ["a"], queue="jobs") for _ in range(8)]
        until(lambda: calls(on_sqlite) == [4] and jobs[7].state() == "running", "one call runs, and one waits")
        jobs[0].cancel(terminate=True)
        (on_sqlite.folder / "go").touch()
        assert [job.result(PATIENCE) for job in jobs[1:]] == [None] * 7
    assert calls(on_sqlite) == [4, 4]


def test_a_pause_returns_collected_jobs(on_sqlite):
    with leveret.App(on_sqlite.url) as app, worker(on_sqlite):
        app.send_task("patient", ["a"], queue="jobs")
        until(lambda: on_sqlite.stats()["running"] == 1, "it is collected")
        app.pause("jobs")
        until(lambda: on_sqlite.stats()["running"] == 0, "it is back")
    assert not calls(on_sqlite)


@pytest.mark.long("sends 40 MB")
def test_a_call_gets_no_further_job_beyond_32_mib(on_sqlite):
    with leveret.App(on_sqlite.url) as app:
        jobs = [app.send_task("lengths", ["x" * 17_000_000], queue="jobs") for _ in range(3)]
        with worker(on_sqlite, threads=3):
            assert [job.result(PATIENCE) for job in jobs] == [17_000_000] * 3
    assert max(calls(on_sqlite)) <= 2


@pytest.mark.long("compiles a plugin")
def test_cpp_gets_vectors_and_each_job_keeps_its_own_end(on_sqlite):
    def run(task, *arguments):
        jobs = [app.send_task(task, [each], queue="jobs") for each in arguments]
        return [
            end.failure.error.split("\n")[0] if end.failure else end.job.result() for end in app.results(jobs, PATIENCE)
        ]

    with leveret.App(on_sqlite.url) as app, on_sqlite.worker(compiled(PLUGINS / "batched.cpp"), pool="processes"):
        assert run("tag", "a", "", "b") == ["a of 3", "no text", "b of 3"]
        assert run("tag", "a", 17, "b")[::2] == ["a of 2", "b of 2"]
        for bad, said in ("throws", "spoiled"), ("crashes", "SIGABRT"), ("is left out", "returned 0 results"):
            first, error, last = run("tag", "a", bad, "b")
            assert (first, last) == ("a of 1", "b of 1")
            assert said in error
        assert run("drop", 1, 2, 3) == [None] * 3
        *counts, error = run(
            "count", *({"tenant": tenant, "tokens": 1} for tenant in "abaa"), {"tenant": "b", "tokens": 101}
        )
        assert (counts, "the whole limit is 100" in error) == ([3, 1, 3, 3], True)
