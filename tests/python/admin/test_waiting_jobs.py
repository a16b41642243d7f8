"""Cancelling all jobs that match a filter, and ending a delay."""

import contextlib
import json
import sqlite3
import threading
import time

import leveret
import msgspec
import psycopg
import pytest
from leveret._admin.actions import waiting_jobs
from leveret._admin.actions.waiting_jobs import Matches, cancel_matching, count_matching, run_now
from leveret._admin.jobs import diagnose
from leveret._admin.jobs.search import Filter
from leveret._tasks.publishing import connection_of
from leveret.errors import NotFound
from support.processes import PATIENCE, until
from support.processes import leveret as command

LATER = 1 << 62
both = pytest.mark.parametrize("app", ["sqlite", "postgresql"], indirect=True)


@pytest.fixture(params=["sqlite"])
def app(request, url_on):
    with leveret.App(url_on(request.param)) as opened:
        opened.task(name="mail")(echo)
        opened.task(name="bill")(echo)
        yield opened


def echo(n: int) -> int:
    return n


def client(app):
    return connection_of(app).client()


@both
def test_a_job_that_is_due_is_listed_as_queued_although_no_worker_runs(app):
    later, due = (app.tasks["mail"].options(delay=delay).send(1) for delay in (3600, 0.05))
    until(lambda: due.state() == "queued", "it is due")
    assert [(job.id, job.state) for job in app.jobs()] == [(due.id, "queued"), (later.id, "scheduled")]
    assert [[job.id for job in app.jobs(state=state)] for state in ("queued", "scheduled")] == [[due.id], [later.id]]


@both
def test_all_that_match_are_cancelled_over_several_pages_and_not_counted_again(app, monkeypatch):
    monkeypatch.setattr(waiting_jobs, "_PAGE", 7)
    mail, bill = app.tasks["mail"], app.tasks["bill"]
    meant = [*mail.send_many((n,) for n in range(20)), *(mail.send(n) for n in range(10))]
    meant += [mail.options(delay=3600).send(1), mail.options(id="order-17").send(1)]
    other = bill.send(5)
    mails = Filter(tasks=["mail"])
    assert count_matching(client(app), mails, LATER) == Matches(32, 0, 0)
    assert count_matching(client(app), mails._replace(states=["scheduled"]), LATER) == Matches(1, 0, 0)
    assert cancel_matching(client(app), mails, LATER) == Matches(32, 0, 0)
    assert count_matching(client(app), mails, LATER) == Matches(0, 0, 0)
    with app.worker(threads=1):
        assert other.result(PATIENCE) == 5
    assert {job.state() for job in meant} == {"cancelled"}


def test_jobs_that_were_sent_after_the_count_stay(app):
    first = app.tasks["mail"].send(1)
    counted = time.time_ns() // 1_000_000 + 1
    until(lambda: time.time() * 1000 > counted + 1, "the next millisecond")
    later = [app.tasks["mail"].send(2), app.tasks["mail"].options(id="order-17").send(3)]
    assert cancel_matching(client(app), Filter(), counted) == Matches(1, 0, 0)
    assert [job.state() for job in (first, *later)] == ["cancelled", "queued", "queued"]


@pytest.mark.parametrize("app", ["postgresql"], indirect=True)
def test_a_cancelled_job_that_its_worker_has_put_back_is_listed_as_cancelled(app):
    job, other = map(app.tasks["mail"].send, (1, 2))
    url, _, schema = app.url.partition("?schema=")
    with psycopg.connect(url, options=f"-csearch_path={schema}") as database:  # as if a worker had it at that moment
        cancel = "INSERT INTO cancelled (id, n, time, terminate) VALUES (%s, 1, 1, false)"
        database.execute(cancel, [job.id.encode()])
    assert [(each.id, each.state) for each in app.jobs(state="queued")] == [(other.id, "queued")]
    assert [each.state for each in app.jobs(contains="1")] == [job.state()] == ["cancelled"]


@pytest.mark.parametrize("app", ["postgresql"], indirect=True)
@pytest.mark.parametrize(("taken_after", "state"), [(0, "running"), (6, "running"), (7, "cancelled"), (8, "cancelled")])
def test_a_cancelled_job_is_running_only_if_its_worker_took_it_before(app, taken_after, state):
    job = app.tasks["mail"].send(1)
    url, _, schema = app.url.partition("?schema=")
    with psycopg.connect(url, options=f"-csearch_path={schema}") as database:  # a worker drops it too soon to be seen
        cancel = "INSERT INTO cancelled (id, n, time, terminate) VALUES (%s, 7, 1, false)"
        database.execute(cancel, [job.id.encode()])
        take = """WITH taken AS (DELETE FROM ready RETURNING *)
                  INSERT INTO leased SELECT msg, 1, seq, jobs, bytes, 0, 0, false, queue, %s FROM taken"""
        database.execute(take, [taken_after])
    assert job.state() == state


@pytest.mark.parametrize(("token", "state"), [(1, "running"), (3, "cancelled"), (2**62, "running")])
def test_the_random_token_of_an_earlier_release_does_not_count_as_later_than_a_cancellation(tmp_path, token, state):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        job = app.task(name="mail")(lambda: None).send()
        with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as database, database:
            database.execute("INSERT INTO cancelled (n, id, expires) VALUES (2, ?, ?)", [job.id, 2**42])
            database.execute("INSERT INTO leased SELECT 1, msg, ?, queue, seq, jobs, bytes, 0 FROM ready", [token])
            database.execute("DELETE FROM ready")
        assert job.state() == state


def test_finished_jobs_cannot_be_cancelled(app):
    with pytest.raises(ValueError, match="cannot cancel jobs that are dead"):
        cancel_matching(client(app), Filter(states=["dead"]), LATER)


@pytest.mark.long("runs four commands")
def test_the_command_tells_the_count_first_and_names_what_it_leaves(app):
    jobs = [app.tasks["mail"].send(n) for n in range(3)]
    line = '{"task":"mail","id":"theirs","args":[1],"retry_count":0}\n'
    command("send", "--from", "-", "--url", app.url, "--queue", "default", stdin=line)
    words = ("jobs", "cancel-all", "--url", app.url)
    assert "Missing QUEUE" in command(*words, "--yes", expect=2).stderr
    assert "Cannot cancel 3 jobs without confirmation" in command(*words, "default", stdin="", expect=2).stderr
    assert jobs[0].state() == "queued"
    done = json.loads(command(*words, "--task", "mail", "--yes", "--json").stdout)
    assert (done["cancelled"], done["asked"], done["left"]) == (3, 0, 1)


@both
def test_a_delayed_job_runs_now_at_an_idle_worker(app):
    job, other = (app.tasks["mail"].options(delay=3600).send(n) for n in (1, 2))
    with app.worker(threads=1):
        assert run_now(client(app), job.id) == 1
        assert job.result(PATIENCE) == 1
    assert other.state() == "scheduled"
    (stats,) = client(app).stats("default")
    assert (stats["ready"], stats["delayed"]) == (0, 1)


@both
def test_a_job_that_waits_for_its_next_attempt_runs_now(app):
    @app.task(backoff=lambda _: 3600)
    def flaky() -> int:
        return 1 // leveret.current_job().retry_count

    job = flaky.send()
    with app.worker(threads=1):
        until(lambda: job.state() == "scheduled", "its first failure")
        run_now(client(app), job.id)
        assert job.result(PATIENCE) == 1


def test_jobs_that_share_a_delay_run_now_only_together(app):
    jobs = app.tasks["mail"].options(delay=3600).send_many((n,) for n in range(3))
    with pytest.raises(ValueError, match="shares its delay with 2 other jobs in one message; add --with-others"):
        run_now(client(app), jobs[1].id)
    assert jobs[1].state() == "scheduled"
    said = command("jobs", "run-now", jobs[1].id, "--with-others", "--url", app.url).stdout
    assert said == f"{jobs[1].id}: queued, with 2 jobs more\n"
    assert {job.state() for job in jobs} == {"queued"}


@both
@pytest.mark.parametrize(("chosen", "is_removed"), [(None, True), (None, False), ("order-17", False)])
def test_a_job_in_receive_runs_now_and_waits_again_unless_the_call_is_gone(app, chosen, is_removed):
    runs = []

    @app.task
    def ask() -> str:
        runs.append(1)
        return "gone" if is_removed and len(runs) > 3 else leveret.current_job().receive("answer")

    job, deadlines = ask.options(id=chosen).send(), set()
    with app.worker(threads=1):
        for count in (1, 2, 3):
            until(lambda count=count: len(runs) == count and job.state() == "parked", "its wait")
            deadlines.add(waiting_jobs.look_up(client(app), job.id).job.due)
            assert run_now(client(app), job.id) if count < 3 or is_removed else job.tell("answer", "told")
        assert job.result(PATIENCE) == ("gone" if is_removed else "told")
    assert (len(runs), len(deadlines)) == (4, 1)


@both
def test_only_a_delay_can_be_ended(app):
    @app.task
    def ask() -> None:
        leveret.current_job().call("child", app.tasks["mail"].options(delay=3600).args(1))

    parked = ask.send()
    with app.worker(threads=1):
        until(lambda: parked.state() == "parked", "its wait")
    queued = app.tasks["mail"].send(1)
    for job, state in ((parked, "parked"), (queued, "queued")):
        with pytest.raises(ValueError, match=f"its state is {state}, and it has no delay"):
            run_now(client(app), job.id)
        message = waiting_jobs.look_up(client(app), job.id)[1]
        assert not client(app).end_delay("default", message.id)
    with pytest.raises(NotFound, match="no trace of it"):
        run_now(client(app), "order-18")


@pytest.mark.parametrize(
    ("threads", "said"),
    [(1, "has been busy for 19 min with a job of hang."), (2, "have run for at least 19 min. The oldest is of hang.")],
)
def test_the_job_behind_hung_ones_is_told_for_how_long_the_threads_have_been_busy(app, monkeypatch, threads, said):
    over = threading.Event()

    @app.task(name="hang")
    def hang() -> None:
        over.wait()

    hung = hang.send_many([()] * threads)
    behind = app.tasks["mail"].send(1)
    with app.worker(threads=threads):
        try:
            until(lambda: sum(len(each.running) for each in diagnose.workers(client(app))) == threads, "its report")
            real = diagnose.workers

            def earlier(asked):
                def moved(worker):
                    running = [type(job)(job.id, job.task, round(time.time() - 1140) * 1000) for job in worker.running]
                    return msgspec.structs.replace(worker, running=tuple(running))

                return [moved(worker) for worker in real(asked)]

            monkeypatch.setattr(diagnose, "workers", earlier)
            assert diagnose.why(client(app), behind.id).endswith(
                f"{said} See where it is: leveret jobs stack {hung[0].id}"
            )
        finally:
            over.set()
