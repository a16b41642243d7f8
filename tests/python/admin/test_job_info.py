"""`App.find_job` on SQLite, on PostgreSQL and in memory."""

import asyncio
import threading
import uuid
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

import leveret
import pytest
from leveret._admin.jobs.records import note_start
from leveret._tasks.publishing import connection_of
from support.processes import until

pytestmark = pytest.mark.more


@dataclass
class Order:
    number: int
    day: date


@pytest.fixture(params=["sqlite", "postgresql", "memory"])
def url(request, url_on):
    return url_on(request.param)


@pytest.fixture
def site(url):
    with leveret.App(url) as app:
        yield app


def records(app, job):
    return [each[3] for each in connection_of(app).client().fetch_results([f"record\t{job.id.partition('/')[0]}"])]


def is_recent(time):
    return abs(datetime.now(UTC) - time) < timedelta(minutes=5)


def test_a_waiting_job_has_the_arguments_that_were_sent(site, url):
    @site.task(queue="shop")
    def ship(order: Order, *more, by=None) -> None: ...

    order, day = Order(7, date(2026, 1, 2)), date(2026, 3, 4)
    job = ship.options(headers={"tenant": "north"}, priority="high").send(order, (1, 2), by=day)
    found = site.find_job(job.url_id)
    assert is_recent(found.sent)
    assert found == leveret.JobInfo(
        job.id, "ship", "shop", "queued", (order, (1, 2)), {"by": day}, {"tenant": "north"}, 0, found.sent,
        None, None, None, ()
    )  # fmt: skip
    with leveret.App(url) as other:  # it does not have the task
        found = other.find_job(job.id)
        assert (found.args, found.kwargs) == (({"number": 7, "day": "2026-01-02"}, (1, 2)), {"by": day})


def test_a_dead_job_has_its_attempts(site):
    @site.task(max_retries=1, backoff=(0.001, 0.001))
    def fail(n: int) -> None:
        raise ValueError(f"disk {n} is full")

    chosen = uuid.uuid4()
    fail.options(id=chosen).send(3)
    site.worker().run_until_idle(60)
    found = site.find_job(chosen)
    assert (found.id, found.state, found.args, found.retry_count) == (str(chosen), "dead", (3,), 1)
    assert [each.error.partition("\n")[0] for each in found.attempts] == ["ValueError: disk 3 is full"] * 2
    assert found.worker == found.attempts[1].worker
    assert found.sent <= found.attempts[0].time <= found.finished


def test_a_job_that_was_never_sent_is_not_found(site):
    assert site.find_job(uuid.uuid4()) is None
    assert site.find_job("01936c7a-0000-7000-8000-000000000000/1") is None
    with pytest.raises(ValueError, match="invalid job id"):
        site.find_job("no id")


def test_finished_jobs_of_one_message_have_their_own_arguments_and_times(site):
    starts = {}

    @site.task(queue="shop", max_retries=1, backoff=(0.001, 0.001))
    def ship(order: Order) -> None:
        starts[order.number] = datetime.now(UTC)
        if order.number == 2 and leveret.current_job().retry_count == 0:
            raise ConnectionError("busy")
        if order.number == 3:
            raise leveret.Reject("no such order")

    orders = [Order(n, date(2026, 1, 2)) for n in range(5)]
    jobs = ship.options(headers={"tenant": "north"}).send_many((order,) for order in orders)
    site.worker().run_until_idle(60)
    found = [site.find_job(job.id) for job in jobs]
    assert [each.args for each in found] == [(order,) for order in orders]
    assert [each.state for each in found] == ["succeeded", "succeeded", "succeeded", "dead", "succeeded"]
    assert [each.retry_count for each in found] == [0, 0, 1, 0, 0]
    assert [len(each.attempts) for each in found] == [0, 0, 1, 1, 0]
    assert found[2].attempts[0].time <= found[2].started
    for n, each in enumerate(found):
        assert (each.task, each.queue, each.headers) == ("ship", "shop", {"tenant": "north"})
        assert each.worker == found[2].attempts[0].worker
        assert each.sent <= each.started <= starts[n] <= each.finished + timedelta(milliseconds=1)


def test_a_message_leaves_one_record_and_none_without_results(site):
    task = site.task(name="echo")(lambda n: n)
    wanted = task.send_many((n,) for n in range(1000))
    ignored = task.options(ignore_result=True).send(1)
    site.worker(threads=2).run_until_idle(60)
    stored = [data.partition(b"\n")[2] for data in records(site, wanted[0])]
    assert max(lines.count(b"\n") for lines in stored) == 1000
    assert sum(lines.count(b'"args":[0]') for lines in stored) == 1
    assert [site.find_job(wanted[n].id).args for n in (0, 499, 999)] == [(0,), (499,), (999,)]
    assert records(site, ignored) == []
    assert site.find_job(ignored.id) is None


def test_a_job_is_whole_while_others_of_its_message_run_or_move_to_other_workers(site):
    go = threading.Event()
    task = site.task(name="wait")(lambda n: n == 0 or go.wait(60))
    jobs = task.send_many((n,) for n in range(4))
    with site.worker() as worker:
        jobs[0].result(60)
        first, second = site.find_job(jobs[0].id), site.find_job(jobs[1].id)
        until(site.workers, "the worker has reported")
        name = site.workers()[0].name
        assert (first.state, first.args, second.state, second.args) == ("succeeded", (0,), "running", (1,))
        assert name.startswith(first.worker)
        stopping = threading.Thread(target=worker.stop)
        stopping.start()
        until(lambda: any(b'"message":' in each for each in records(site, jobs[3])), "the message is split")
        assert site.find_job(jobs[3].id).state == "queued"
        go.set()
        stopping.join()
    site.worker().run_until_idle(60)
    found = [site.find_job(job.id) for job in jobs]
    assert [(each.state, each.args) for each in found] == [("succeeded", (n,)) for n in range(4)]
    assert found[0] == first
    assert found[1].started <= found[1].finished <= found[2].started


def test_a_handler_can_record_its_start(site):
    seen = []

    @site.task
    async def look(_n: int) -> None:
        job = leveret.current_job()
        seen.append((await asyncio.to_thread(note_start, site, job), site.find_job(job.id)))

    look.send(1)
    site.worker().run_until_idle(60)
    ignored = look.options(ignore_result=True).send(2)
    site.worker().run_until_idle(60)
    (worker, found), (same, other) = seen
    assert (found.state, found.args, found.worker, found.finished) == ("running", (1,), worker, None)
    assert is_recent(found.started)
    assert (same, other.state, other.started, records(site, ignored)) == (worker, "running", None, [])


def test_a_chosen_id_leads_to_its_latest_job(site):
    task = site.task(name="echo")(lambda n: n)
    task.options(id="order").send(1)
    site.worker().run_until_idle(60)
    assert site.find_job("order").args == (1,)
    second = task.options(id="order").send(2)
    found = site.find_job("order")
    assert (found.state, found.args, found.finished) == ("queued", (2,), None)
    second.cancel()
    found = site.find_job("order")
    assert (found.state, found.task, found.args) == ("cancelled", "echo", (2,))
    task.options(id="order").send(3)
    site.worker().run_until_idle(60)
    assert site.find_job("order")[3:5] == ("succeeded", (3,))


def test_a_replayed_job_is_found_before_and_after_its_second_end(site):
    errors = [ValueError("once")]

    @site.task(max_retries=0)
    def fail_once(n: int) -> None:
        if n and errors:
            raise errors.pop()

    job = fail_once.send_many([(0,), (7,)])[1]
    site.worker().run_until_idle(60)
    dead = site.find_job(job.id)
    connection_of(site).client().replay("default", [job.id], all=False)
    assert site.find_job(job.id)[3:5] == ("queued", (7,))
    site.worker().run_until_idle(60)
    found = site.find_job(job.id)
    assert (dead.state, found.state, found.args, found.sent) == ("dead", "succeeded", (7,), dead.sent)
    assert found.started >= dead.finished


def test_jobs_that_expire_or_are_cancelled_at_a_worker_have_records(site):
    task = site.task(name="echo")(lambda n: n)
    late = task.options(delay=0.002, expires=0.003).send(1)
    cancelled = task.send_many([(2,), (3,)])[0]
    cancelled.cancel()
    until(lambda: datetime.now(UTC) > site.find_job(late.id).sent + timedelta(milliseconds=20), "it has expired")
    site.worker().run_until_idle(60)
    found = [site.find_job(job.id) for job in (late, cancelled)]
    assert [(each.state, each.args, each.started) for each in found] == [
        ("expired", (1,), None),
        ("cancelled", (2,), None),
    ]
    assert all(is_recent(each.finished) for each in found)


def test_parked_and_limited_jobs_and_children_are_found(site):
    @site.task(limit=leveret.at_most(1))
    def child(n: int) -> int:
        return n

    @site.task
    def parent(n: int) -> int:
        job = leveret.current_job()
        total = sum(job.start("parts", [child.args(n), child.options(id="part").args(n + 1)]).results())
        return total + job.receive("more")

    job = parent.send(5)
    site.worker().run_until_idle(60)
    assert site.find_job(job.id)[3:5] == ("parked", (5,))
    assert site.find_job("part")[1:5] == ("child", "default", "succeeded", (6,))
    job.tell("more", 1)
    assert site.find_job(job.id)[3:5] == ("queued", (5,))
    site.worker().run_until_idle(60)
    assert site.find_job(job.id)[3:5] == ("succeeded", (5,))


@pytest.mark.parametrize("given", [{"keep_finished": 0}, {}])
def test_without_records_a_finished_job_has_its_state_and_a_dead_one_its_arguments(url, given, monkeypatch):
    monkeypatch.setenv("LEVERET_KEEP_FINISHED", "1d" if given else "0")
    with leveret.App(url, **given) as app:
        task = app.task(name="invert", max_retries=0)(lambda n: 1 / n)
        good, bad = task.send_many([(1,), (0,)])
        app.worker().run_until_idle(60)
        assert records(app, good) == []
        assert app.find_job(good.id)[1:5] == (None, None, "succeeded", ())
        assert app.find_job(bad.id)[1:5] == ("invert", "default", "dead", (0,))


def test_keep_finished_is_checked():
    with pytest.raises(ValueError, match="keep_finished must be at least 0 seconds and at most 100 years"):
        leveret.App(keep_finished=-1)


def test_the_test_kit_keeps_records_by_its_own_clock(leveret_engine):
    app = leveret.App(keep_finished=timedelta(hours=2))
    task = app.task(name="echo")(lambda n: n)
    engine = leveret_engine(app)
    job = task.options(delay=60).send(4)
    sent = engine.now
    engine.advance(3600)
    found = app.find_job(job.id)
    ran = sent + timedelta(seconds=60)
    assert (found.args, found.sent, found.started, found.finished) == ((4,), sent, ran, ran)
    engine.advance(2 * 3600)
    assert app.find_job(job.id)[1:4] == (None, None, "succeeded")
