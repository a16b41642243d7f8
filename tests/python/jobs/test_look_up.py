"""Every way of asking gives one state, in a few calls, also for a job that moves."""

import contextlib
import itertools
import json
import sqlite3
import threading

import leveret
import pytest
from leveret import _core
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.lookup import find_job
from leveret._jobs.states import UNFINISHED
from leveret._tasks.publishing import connection_of
from support.processes import until

pytestmark = pytest.mark.more

HOUR = 3600
NEVER_SENT = "01936c7a-0000-7000-8000-000000000000/1"

ENDS_DELAYS = pytest.mark.parametrize("site", ["sqlite", "postgresql"], indirect=True)


@pytest.fixture(params=["sqlite", "postgresql", "memory"])
def site(request, url_on):
    with leveret.App(url_on(request.param)) as app:
        yield app


def client(app):
    return connection_of(app).client()


def work(app):
    app.worker(threads=1, queues=["default"]).run_until_idle(60)


def state(app, id_):
    """Return the state on which all ways of asking agree."""
    found, shown = app.find_job(id_), "unknown"
    with contextlib.suppress(leveret.NotFound):
        shown = find_job(client(app), id_).job.state
    bulk = client(app).job_states([id_ if "/" in id_ else f"{id_}/1"])
    (only,) = {app.job(id_).state(), found.state if found else "unknown", shown, *bulk}
    return only


class Counting:
    """A client that counts the calls that reach the broker."""

    def __init__(self, counted):
        self.counted, self.calls = counted, 0

    def count(self):
        self.calls += 1

    def __getattr__(self, name):
        def call(*args, **kwargs):
            self.count()
            inner = {"between_calls": self.count} if name == "look_up" else {}
            return getattr(self.counted, name)(*args, **kwargs, **inner)

        return getattr(self.counted, name) if name in {"abilities", "where", "forget_results"} else call


def test_a_look_up_makes_at_most_8_calls_with_1_queue_or_500(site, monkeypatch):
    @site.task(max_retries=1)
    def act(what: str) -> None:
        if what == "retry":
            raise leveret.RetryAfter(HOUR)
        if what == "park":
            leveret.current_job().receive("more")
        if what == "die":
            raise leveret.Reject(what)

    jobs = {each: act.send(each).id for each in ("end", "retry", "park", "die")}
    jobs["unrecorded"] = act.options(ignore_result=True).send("retry").id
    work(site)
    jobs |= {"waits": act.send("end").id, "chosen": act.options(id="order-17").send("end").id}
    jobs |= {"gone": NEVER_SENT, "free": "order-18"}
    states = ["succeeded", "scheduled", "parked", "dead", "scheduled", "queued", "queued", "unknown", "unknown"]

    def count_calls():
        counting, counts = Counting(client(site)), {}
        with monkeypatch.context() as patch:
            patch.setattr(type(connection_of(site)), "client", lambda _: counting)
            ways = {"state": lambda id_: site.job(id_).state(), "find_job": site.find_job}
            for (name, id_), (way, ask) in itertools.product(jobs.items(), ways.items()):
                counting.calls = 0
                ask(id_)
                counts[name, way] = counting.calls
        assert [state(site, id_) for id_ in jobs.values()] == states
        return counts

    with_one = count_calls()
    for number in range(499):
        act.options(queue=f"other-{number}").send("end")
    assert count_calls() == with_one
    assert max(with_one.values()) <= 8
    # No queue is searched for a job whose results or records name its message.
    assert [with_one[name, "find_job"] for name in ("end", "retry", "park", "waits", "chosen")] == [1, 2, 2, 2, 2]


@ENDS_DELAYS
@pytest.mark.parametrize("ignore_result", [False, True])
@pytest.mark.parametrize("move", ["retry", "park", "replay"])
def test_a_job_that_moves_between_any_two_calls_is_never_unknown(site, move, ignore_result):
    @site.task(max_retries=1000, ignore_result=ignore_result)
    def wander(_n: int) -> None:
        job = leveret.current_job()
        if move == "retry":
            raise leveret.RetryAfter(HOUR)
        if move == "replay":
            raise leveret.Reject("again")
        for name in map(str, range(100)):
            job.receive(name)

    job, names = wander.send_many([(0,), (1,)])[1], map(str, itertools.count())

    def move_on():
        work(site)
        if move == "retry":
            view = client(site).look_up(job.id)
            assert client(site).end_delay("default", view.message["id"])
        elif move == "replay":
            assert client(site).replay("default", [job.id], all=False) == 1
        else:
            client(site).tell(job.id, next(names), b'{"result":null}')

    seen = [client(site).look_up(job.id, between_calls=move_on).state for _ in range(3)]
    assert {*seen} <= {*UNFINISHED, "pending"}


@ENDS_DELAYS
@pytest.mark.parametrize("call", [1, 2])
def test_a_job_that_finishes_during_the_look_up_has_succeeded(site, call):
    @site.task(max_retries=1)
    def second_time() -> None:
        if not leveret.current_job().retry_count:
            raise leveret.RetryAfter(HOUR)

    job, calls = second_time.send(), itertools.count(1)

    def between():
        number = next(calls)
        if number == 1:
            work(site)
        if number == call:
            client(site).end_delay("default", client(site).look_up(job.id).message["id"])
            work(site)

    assert client(site).look_up(job.id, between_calls=between).state == "succeeded"


def test_a_replayed_job_whose_message_is_gone_is_unknown(app, tmp_path):
    job = app.task(name="invert", max_retries=0)(lambda n: 1 / n).send(0)
    work(app)
    assert state(app, job.id) == "dead"
    client(app).replay("default", [job.id], all=False)
    assert state(app, job.id) == "queued"
    with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as file, file:
        file.executescript("DELETE FROM body; DELETE FROM ready")
    assert state(app, job.id) == "unknown"


def test_a_job_without_results_is_dead_or_cancelled(site):
    @site.task(ignore_result=True, max_retries=1)
    def act(what: str) -> None:
        raise leveret.Reject(what) if what == "die" else leveret.RetryAfter(HOUR)

    dead, retried = act.send("die"), act.send("retry")
    work(site)
    retried.cancel()
    assert [state(site, job.id) for job in (dead, retried)] == ["dead", "cancelled"]
    with pytest.raises(leveret.JobDead, match="rejected"):
        site.job(dead.id).result(0)
    with pytest.raises(leveret.JobCancelled):
        site.job(retried.id).result(60)


def test_a_mention_in_the_arguments_of_another_job_is_not_the_job(site):
    site.task(name="note")(lambda _: None).send({"id": NEVER_SENT, "task": "note"})
    assert state(site, NEVER_SENT) == "unknown"


@pytest.mark.parametrize("escape", [True, False])
def test_a_job_of_another_program_is_found_by_its_own_id(site, escape):
    line = json.dumps({"task": "note", "id": 'Grüße "17"', "retry_count": 0}, ensure_ascii=escape)
    client(site).send_line(f"{line}\n".encode(), _core.Envelope("default", want_results=False))
    assert find_job(client(site), 'Grüße "17"').job.state == "queued"


@pytest.mark.long("waits for two reports of a worker")
def test_a_job_that_waits_in_a_worker_is_queued_until_it_starts_or_is_cancelled(site):
    ends, began = [threading.Event() for _ in range(6)], threading.Semaphore(0)

    @site.task
    def hold(n: int) -> None:
        began.release()
        ends[n].wait(120)

    jobs = hold.send_many((n,) for n in range(6))
    with site.worker(threads=1):
        try:
            assert began.acquire(timeout=60)
            until(lambda: jobs[5].state() == "queued", "the worker has reported that it waits")
            assert [state(site, job.id) for job in jobs] == ["running", *["queued"] * 5]
            assert "has received it, and runs it as soon as a thread is free" in why(client(site), jobs[5].id)
            ends[0].set()
            jobs[0].result(60)
            assert began.acquire(timeout=60)
            assert [state(site, job.id) for job in jobs] == ["succeeded", "running", *["queued"] * 4]
            jobs[1].cancel()
            jobs[4].cancel()
            with pytest.raises(leveret.JobCancelled):
                jobs[4].result(60)
            assert [state(site, job.id) for job in jobs[1:]] == ["running", "queued", "queued", "cancelled", "queued"]
        finally:
            for end in ends:
                end.set()
