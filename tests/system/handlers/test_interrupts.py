"""Handlers that a cancel or a limit interrupts while they run, in worker processes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import leveret as package
import pytest
from support.paths import APPS
from support.processes import PATIENCE, Broker, Worker, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


pytestmark = pytest.mark.long("lets time pass that is the point")

ON_RABBITMQ = pytest.param("rabbitmq", marks=pytest.mark.nightly("processes work alike on each broker"))
BOTH_WAYS = pytest.mark.parametrize("broker", ["sqlite", "sqlite-preload", "postgresql", ON_RABBITMQ], indirect=True)


@pytest.fixture(autouse=True)
def _apps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", str(APPS))


@pytest.fixture
def app(broker: Broker) -> Iterator[package.App]:
    with package.App(broker.url) as made:
        yield made


def start(broker: Broker, threads: int = 1) -> Worker:
    return broker.worker("interrupted:app", threads=threads, pool="processes")


def send(app: package.App, broker: Broker, task: str, *args: Any) -> package.Job[Any]:
    return app.send_task(task, args, queue=broker.queue)


def begin(app: package.App, broker: Broker, task: str, notes: Path) -> tuple[package.Job[Any], int]:
    """Send a job and wait until its handler runs. Returns the job and its process."""
    job = send(app, broker, task, str(notes))
    until(lambda: notes.exists() and notes.read_text().startswith("began"), f"{task} runs")
    return job, int(notes.read_text().split()[1])


def cancelled(job: package.Job[Any]) -> None:
    """Cancel by force, and check that the job ends so."""
    job.cancel(terminate=True)
    with pytest.raises(package.JobCancelled):
        job.result(timeout=PATIENCE)


def test_a_cancelled_handler_cleans_up_and_its_process_goes_on(
    app: package.App, broker: Broker, tmp_path: Path
) -> None:
    with start(broker) as worker:
        job, process = begin(app, broker, "tidy", tmp_path / "notes")
        cancelled(job)
        assert (tmp_path / "notes").read_text().splitlines()[1:] == [f"cleaned {job.id} tidy"]
        assert send(app, broker, "pid").result(timeout=PATIENCE) == process
        counts = worker.stop()
    assert (counts["succeeded"], counts["cancelled"], counts["retried"], counts["dead"]) == (1, 1, 0, 0)


def test_a_handler_that_returns_in_time_has_succeeded(app: package.App, broker: Broker, tmp_path: Path) -> None:
    with start(broker):
        job, _ = begin(app, broker, "save", tmp_path / "notes")
        job.cancel(terminate=True)
        assert job.result(timeout=PATIENCE) == "half"


def test_except_exception_swallows_a_cancel_only_once(app: package.App, broker: Broker, tmp_path: Path) -> None:
    with start(broker):
        job, process = begin(app, broker, "careless", tmp_path / "notes")
        cancelled(job)
        assert (tmp_path / "notes").read_text().splitlines()[1:] == ["went on"]
        assert send(app, broker, "pid").result(timeout=PATIENCE) == process


@BOTH_WAYS
def test_a_handler_that_never_ends_is_killed(app: package.App, broker: Broker, tmp_path: Path) -> None:
    with start(broker) as worker:
        job, process = begin(app, broker, "stubborn", tmp_path / "notes")
        cancelled(job)
        worker.wait_log("job_terminated")
        assert send(app, broker, "pid").result(timeout=PATIENCE) != process


def test_a_cancelled_coroutine_cleans_up(app: package.App, broker: Broker, tmp_path: Path) -> None:
    with start(broker):
        job, process = begin(app, broker, "waits", tmp_path / "notes")
        cancelled(job)
        assert (tmp_path / "notes").read_text().splitlines()[1:] == ["cleaned"]
        assert send(app, broker, "pid").result(timeout=PATIENCE) == process


@BOTH_WAYS
def test_a_soft_limit_ends_a_sleep_and_signals_work_in_a_process_of_one_thread(
    app: package.App, broker: Broker
) -> None:
    with start(broker):
        assert send(app, broker, "asleep").result(timeout=PATIENCE) == "woken"
        assert send(app, broker, "alarm").result(timeout=PATIENCE) == "rung"


@pytest.mark.parametrize("threads", [1, 2])
def test_a_limit_never_hits_the_next_job(app: package.App, broker: Broker, threads: int) -> None:
    with start(broker, threads):
        jobs = [(send(app, broker, "close"), send(app, broker, "innocent")) for _ in range(200)]
        assert {innocent.result(timeout=PATIENCE) for _, innocent in jobs} == {sum(range(2_000))}


@BOTH_WAYS
def test_a_job_that_takes_too_much_memory_or_tells_of_no_progress_is_ended(
    app: package.App, broker: Broker, tmp_path: Path
) -> None:
    with start(broker, threads=2) as worker:
        for job, reason in (
            (send(app, broker, "silent", str(tmp_path / "notes")), "idle_limit"),
            (send(app, broker, "greedy"), "memory_limit"),
        ):
            with pytest.raises(package.JobDead) as caught:
                job.result(timeout=PATIENCE)
            assert caught.value.reason == reason
            worker.wait_log(f"its {reason.replace('_', ' ')}")
    assert (tmp_path / "notes").read_text().startswith("began")


@BOTH_WAYS
def test_a_job_that_no_fault_may_start_twice_is_dead_after_a_crash(
    app: package.App, broker: Broker, tmp_path: Path
) -> None:
    with start(broker, threads=2) as worker:
        job = app.send_task("stubborn", (str(tmp_path / "notes"),), queue=broker.queue, max_crashes=1)
        until(lambda: (tmp_path / "notes").exists() and (tmp_path / "notes").read_text(), "it runs")
        worker.kill()
    with start(broker, threads=2):
        with pytest.raises(package.JobDead) as caught:
            job.result(timeout=PATIENCE)
        assert caught.value.reason == "crashed"
    assert len((tmp_path / "notes").read_text().splitlines()) == 1
