"""Why a job waits or did not run: the sentence names the cause, and what to do about it."""

from __future__ import annotations

import json
import threading
import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

import leveret
from leveret._admin.jobs.diagnose import why
from leveret._tasks.publishing import connection_of
from support.processes import leveret as command
from support.processes import until

if TYPE_CHECKING:
    import pytest


def reason(app: leveret.App, job: leveret.Job[None] | leveret.Job[int]) -> str:
    found = why(connection_of(app).client(), job.id)
    assert found is not None
    return found


def test_nobody_reads_its_queue(app: leveret.App, url: str) -> None:
    job = app.send_task("greet", queue="mail")
    assert 'No worker takes jobs from its queue "mail": no worker is running' in reason(app, job)
    assert "leveret worker MODULE:APP --queue mail" in reason(app, job)

    @app.task
    def other() -> None: ...

    with app.worker():
        until(lambda: "1 running worker reads default" in reason(app, job), "its report")
        told = command("jobs", "why", job.url_id, "--url", url).stdout
        assert told == reason(app, job) + "\n"
        answer = json.loads(command("jobs", "why", job.id, "--url", url, "--json").stdout)
        assert (answer["job"], answer["why"]) == (job.id, reason(app, job))


def test_its_queue_is_paused(app: leveret.App) -> None:
    job = app.send_task("greet", queue="mail", priority="high")
    app.pause("mail")
    assert 'queue "mail" has been paused since' in reason(app, job)
    assert reason(app, job).endswith("leveret resume mail")
    end = datetime.now(UTC) + timedelta(days=400)
    app.pause("mail", until=end)
    assert f" until {end:%Y-%m-%d}" in reason(app, job)


def test_it_is_due_later(app: leveret.App) -> None:
    at = (datetime.now().astimezone() + timedelta(days=1)).replace(hour=9, minute=0, second=0, microsecond=0)
    job = app.send_task("greet", at=at)
    assert reason(app, job) == f"It is due tomorrow 09:00:00 {at:%Z}."
    assert "It is due in " in reason(app, app.send_task("greet", delay=60))


def test_it_is_due_while_no_worker_runs(app: leveret.App) -> None:
    job = app.send_task("greet", queue="mail", delay=0.01)
    until(lambda: 'No worker takes jobs from its queue "mail"' in reason(app, job), "its time has come")


def test_urgent_jobs_run_first(app: leveret.App) -> None:
    hold, begun = threading.Event(), threading.Event()

    @app.task
    def wait() -> None:
        begun.set()
        hold.wait(240)

    try:
        with app.worker(threads=1):
            wait.send()
            assert begun.wait(240)
            late = [wait.options(priority="low").send() for _ in range(20)]
            normal = [wait.send() for _ in range(200)]
            assert "of higher priority" in reason(app, late[-1])
            assert "priority" not in reason(app, normal[-1])
            hold.set()
            late[-1].result(240)
    finally:
        hold.set()


def test_others_run_first(app: leveret.App) -> None:
    hold, begun = threading.Event(), threading.Event()

    @app.task
    def wait() -> None:
        begun.set()
        hold.wait(240)

    try:
        with app.worker(threads=1):
            first = wait.send()
            assert begun.wait(240)
            jobs = [wait.send() for _ in range(300)]  # more than a worker takes ahead
            until(lambda: "It has been running since" in reason(app, first), "its report")
            assert "as soon as a thread is free" in reason(app, jobs[0])

            def counted() -> bool:
                before = connection_of(app).client().stats("default")[0]["ready_jobs"] - 1
                return f'behind {before} other jobs in its queue "default"' in reason(app, jobs[-1])

            until(counted, "the worker has taken all that it takes ahead")
            hold.set()
            jobs[-1].result(240)
            assert why(connection_of(app).client(), first.id) is None
    finally:
        hold.set()


def test_a_job_of_its_key_runs(app: leveret.App) -> None:
    hold, begun = threading.Event(), threading.Event()

    @app.task(ordered=True, key=str)
    def book(_n: int) -> None:
        begun.set()
        hold.wait(240)

    try:
        with app.worker(threads=2):
            book.send(1)
            assert begun.wait(240)
            assert "jobs of its ordering key run one after another" in reason(app, book.send(1))
            hold.set()
    finally:
        hold.set()


def test_it_failed_and_is_tried_again_or_dead(app: leveret.App) -> None:
    @app.task(max_retries=1, backoff=lambda _: 3600)
    def fail(n: int) -> None:
        raise ValueError(f"no {n}")

    jobs = [fail.send(1), fail.options(max_retries=0).send(2)]
    with app.worker():
        until(lambda: jobs[1].state() == "dead" and jobs[0].state() == "scheduled", "both have failed")
    assert "It waits for its next attempt" in reason(app, jobs[0])
    assert reason(app, jobs[0]).endswith("since 1 attempt failed: ValueError: no 1")
    assert "because its handler raised an exception in each attempt: ValueError: no 2." in reason(app, jobs[1])
    assert reason(app, jobs[1]).endswith(f"leveret dead replay {jobs[1].id} --queue default")


def test_no_worker_knows_its_task(app: leveret.App) -> None:
    @app.task
    def known() -> None: ...

    job = app.send_task("unknown", queue="default")
    with app.worker():
        until(lambda: 'do not know its task "unknown"' in reason(app, job), "it is returned")


def test_it_has_ended_or_never_was(app: leveret.App) -> None:
    @app.task
    def greet() -> None: ...

    cancelled, expired = greet.send(), greet.options(expires=0.001).send()
    cancelled.cancel()
    time.sleep(0.002)
    app.worker().run_until_idle(60)
    assert reason(app, cancelled) == "It was cancelled."
    assert reason(app, expired).startswith("It expired")
    for unknown in (f"{cancelled.id[:-2]}/7", "order-17"):
        assert "has no trace of it" in (why(connection_of(app).client(), unknown) or "")


def test_the_zone_is_that_of_the_reader(app: leveret.App, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    job = app.send_task("greet", at=datetime(2060, 1, 5, 0, 0, tzinfo=UTC))
    assert "It is due 2060-01-05 09:00:00 JST." in command("jobs", "why", job.id, "--url", url).stdout


def test_the_workers_of_its_queue_take_no_ordered_jobs(app: leveret.App, url: str) -> None:
    @app.task
    def plain() -> None: ...

    with leveret.App(url) as other:

        @other.task(ordered=True, key=str)
        def book(n: int) -> None:
            del n

        job = book.send(1)
    assert "no worker is running" in reason(app, job)
    with app.worker():
        until(lambda: "do not take jobs with an ordering key" in reason(app, job), "its report")
        assert reason(app, job).endswith("leveret worker MODULE:APP --queue default --ordered default")
