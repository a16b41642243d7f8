"""What the lines of a worker's log say, whatever handlers put into them."""

from __future__ import annotations

import asyncio
import io
import json
import logging
import subprocess
import sys
import threading

import leveret
import pytest
from leveret.logs import JobFilter, JsonFormatter, LineFormatter
from leveret.testing import Engine
from support.processes import until


def written(formatter, message, **settings):
    handler = logging.StreamHandler(io.StringIO())
    handler.addFilter(JobFilter())
    handler.setFormatter(formatter)
    logger = logging.Logger("shop")  # noqa: LOG001 - without the root's handlers
    logger.addHandler(handler)
    logger.warning(message, **settings)
    return handler.stream.getvalue()


@pytest.mark.parametrize("job", [17, {"id": 1}, object(), b"17"])
def test_a_job_of_the_programs_own_may_have_any_type(job):
    assert written(LineFormatter(), "paid", extra={"job": job}).endswith(f"shop job={job} paid\n")
    assert json.loads(written(JsonFormatter(), "paid", extra={"job": job}))["job"] in (job, str(job))


@pytest.mark.parametrize("formatter", [LineFormatter(), JsonFormatter()])
def test_no_part_of_a_record_has_terminal_escapes(formatter):
    text = "\x1b[31mAnn\x9b2J\x07\x7f\u202e\u2066\u200f"
    line = written(formatter, text, extra={"job": text, "event": text}, exc_info=ValueError(text))
    assert line.count("Ann") == 4
    assert line.replace("\n", "").isprintable()


def test_the_soft_limit_of_a_coroutine_shows_where_it_waited():
    app = leveret.App("memory://")

    @app.task(soft_limit=0.01, max_retries=0)
    async def slow() -> None:
        await asyncio.Event().wait()

    with Engine(app) as engine:
        job = slow.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead) as dead:
            job.result(0)
    assert "SoftTimeLimit" in dead.value.type
    assert "await asyncio.Event().wait()" in dead.value.error


def test_only_failures_are_logged_as_failures(url, caplog):
    caplog.set_level(logging.INFO, "leveret.worker")
    heard = []

    class Slow(leveret.Middleware):
        def ended(self, job):
            if not heard:
                threading.Event().wait(0.11)  # longer than one notice may take
            heard.append(job.id)

    app = leveret.App(url, middleware=[Slow()])
    steps = [leveret.RetryAfter(0, charged=False), ValueError("no"), leveret.RetryAfter(0, charged=False)]

    @app.task(backoff=lambda _: 0)
    def work(troubled: bool) -> None:  # noqa: FBT001
        if troubled and steps:
            raise steps.pop(0)

    with app, app.worker(log_level="info"):
        work.send_many([(False,)] * 20)
        until(lambda: len(heard) == 20, "ended ran")
        work.send(troubled=True)
        until(lambda: len(heard) == 21, "ended ran")
    retries = [each.getMessage().partition(" begins")[0] for each in caplog.records if each.event == "job_retried"]
    assert retries == ["the next attempt", "attempt 1 failed, the next one", "the next attempt"]


def test_the_first_failure_of_ended_is_logged_with_its_job(caplog):
    caplog.set_level(logging.INFO, "leveret.worker")
    failures = [ConnectionError("no database")]

    class Rows(leveret.Middleware):
        def ended(self, job):
            if job.args == (1,) and failures:
                raise failures.pop()

    app = leveret.App("memory://", middleware=[Rows()])

    @app.task
    def work(number: int) -> None: ...

    with Engine(app) as engine:
        jobs = work.send_many([(0,), (1,), (2,)])
        engine.advance(60)
    (record,) = caplog.records
    assert (record.event, record.job) == ("ended_failed", jobs[1].id)
    assert "ConnectionError: no database" in record.getMessage()


@pytest.mark.long("workers report every 5 seconds")
def test_a_chosen_id_is_the_same_in_reports_and_in_the_log(app, caplog):
    caplog.handler.addFilter(JobFilter())

    @app.task(max_retries=0)
    def pack() -> None:
        logging.getLogger("shop").warning("packing")
        until(lambda: any(each.running for each in app.workers()), "the job is reported")
        raise ValueError(app.workers()[0].running[0].id)

    with app.worker(), pytest.raises(leveret.JobDead) as dead:
        pack.options(id="order-17").send().result(60)
    assert dead.value.message == "order-17"
    assert [each.job for each in caplog.records] == ["order-17"] * 2


def test_the_worker_command_logs_a_chosen_id_as_it_was_chosen(app, url, demo_plugin):
    app.send_task("work", ["\x9b2J"], id="order-17")
    command = [sys.executable, "-m", "leveret", "worker", demo_plugin, "--url", url, "--burst", "--pool", "threads"]
    log = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stderr
    assert "job_dead job=order-17 " in log
    assert "\x9b" not in log


def test_the_workers_logger_works_after_dict_config_has_disabled_it(app, caplog, monkeypatch):
    monkeypatch.setattr(logging.getLogger("leveret.worker"), "disabled", True)

    @app.task(max_retries=0)
    def work() -> None:
        raise ValueError

    work.send()
    app.worker().run_until_idle(timeout=60)
    assert [each.event for each in caplog.records] == ["job_dead"]


def test_of_many_retries_in_one_message_twenty_are_logged_and_all_are_counted(caplog) -> None:
    with leveret.App("memory://") as app:

        @app.task(max_retries=1, backoff=0.001, ignore_result=True)
        def flaky(_number: int) -> None:
            if leveret.current_job().retry_count == 0:
                raise ValueError("no")

        flaky.send_many((n,) for n in range(200))
        with caplog.at_level("INFO", logger="leveret.worker"):
            counts = app.worker(threads=1, log_level="info").run_until_idle(60)
    assert (counts.retried, counts.succeeded) == (200, 200)
    assert 20 <= sum("attempt 1 failed" in record.getMessage() for record in caplog.records) < 200


def test_the_lines_of_a_retry_and_of_a_dead_job_name_the_task(app, caplog):
    caplog.set_level(logging.INFO, "leveret.worker")
    app.task(name="divide", max_retries=1, backoff=0.001)(lambda: 1 / 0).send()
    app.worker(log_level="info").run_until_idle(timeout=60)
    naming = [each.event for each in caplog.records if 'task "divide": ' in each.getMessage()]
    assert naming == ["job_retried", "job_dead"]


@pytest.mark.parametrize("options", [{"id": "the-watch"}, {"unique_until": "end"}])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_job_whose_next_round_is_its_own_duplicate_is_logged(app, caplog, options, is_async):
    def plain() -> None:
        other.send()
        watch.send()

    async def coroutine() -> None:
        await other.send_async()
        await watch.send_async()

    task = app.task(name="watch")(coroutine if is_async else plain)
    watch, other = task.options(**options), task.options(id="other", queue="unread")
    other.send()
    job = watch.send()
    app.worker().run_until_idle(timeout=60)
    [line] = [each.getMessage() for each in caplog.records if each.event == "own_duplicate"]
    assert f'job {job.id} of "watch"' in line
