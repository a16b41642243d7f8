"""A workflow with `catch_cancel=True` undoes its own work. tests/system/jobs/test_catching.py has real brokers."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack
from itertools import product

import anyio
import leveret
import pytest
from leveret._admin.actions.waiting_jobs import cancel_matching
from leveret._admin.jobs.diagnose import why
from leveret._admin.jobs.search import Filter
from leveret._base.clock import now
from leveret._tasks.publishing import connection_of
from leveret._workflows.asyncio_support import interface
from leveret.testing import Engine


@pytest.fixture
def app():
    return leveret.App()


@pytest.fixture
def start(app):
    """Returns a function that starts the engine, once the test has declared its tasks."""
    with ExitStack() as stack:
        yield lambda: stack.enter_context(Engine(app))


@pytest.fixture
def done():
    return []


@pytest.fixture
def child(app, done):
    @app.task
    def child(name, *, waits=False):
        if waits:
            leveret.current_job().receive("never")
        done.append(name)

    return child


def undoing(app, done, body, undo=None, **settings):
    """Declare a task that has a first step, then does `body`, and undoes that step if it is cancelled."""

    @app.task(name=settings.pop("name", "flow"), catch_cancel=True, **settings)
    def flow():
        job = leveret.current_job()
        index = job.step("index", lambda: done.append("index") or 7)
        try:
            body(job)
        except (leveret.JobCancelled, leveret.JobExpired) as error:
            job.undo("remove", done.append, f"remove {index} for {type(error).__name__}")
            if undo:
                undo(job)
            raise

    return flow


def fail(_job):
    raise OSError


def waits(child):
    return {
        "receive": lambda job: job.receive("answer"),
        "sleep": lambda job: job.sleep("week", 7 * 86_400),
        "call": lambda job: job.call("child", child.args("child", waits=True)),
        "results": lambda job: job.start("all", [child.args("child", waits=True)] * 3).results(),
        "ends": lambda job: job.start("all", [child.args("child", waits=True)] * 3).ends(),
        "retry": lambda job: job.step("fails", fail, job),
    }


@pytest.mark.parametrize("case", [*product(waits(None), [None, "order-17"])], ids=str)
def test_the_unfinished_call_raises_and_the_job_ends_as_cancelled(app, start, done, child, case):
    wait, chosen = case
    flow = undoing(app, done, waits(child)[wait], backoff=lambda _: 3600)
    engine = start()
    job = flow.options(id=chosen).send()
    engine.run_until_idle()
    assert not job.cancel()
    assert job.state() in {"queued", "running"}
    engine.run_until_idle()
    assert (job.state(), done) == ("cancelled", ["index", "remove 7 for JobCancelled"])
    assert not [each for each in app.jobs() if each.state != "cancelled"]


@pytest.mark.parametrize("wait", [*waits(None)])
def test_an_expiry_is_caught_in_the_same_way_and_cancels_the_children(app, start, done, child, wait):
    flow = undoing(app, done, waits(child)[wait], lambda job: job.sleep("later", 600), backoff=lambda _: 3600)
    engine = start()
    job = flow.options(expires=60).send()
    engine.advance(120)
    assert (job.state(), done) == ("parked", ["index", "remove 7 for JobExpired"])
    engine.advance(600)
    with pytest.raises(leveret.JobExpired, match="it had begun"):
        job.result(0)
    assert not list(app.jobs(state="parked"))


def test_a_job_that_has_stored_nothing_does_not_run(app, start, done):
    @app.task(catch_cancel=True, backoff=lambda _: 3600)
    def flow():
        done.append("ran")
        raise OSError

    engine = start()
    failed, late = flow.send(), flow.options(delay=10, expires=5).send()
    engine.advance(20)
    waiting = flow.options(delay=1).send()
    assert (failed.cancel(), waiting.cancel()) == (True, True)
    engine.advance(7200)
    assert done == ["ran"]
    with pytest.raises(leveret.JobExpired, match="before a worker took it"):
        late.result(0)


def test_calls_that_had_finished_return_as_before(app, start, done, child):
    def body(job):
        job.sleep("nap", 1)
        job.call("first", child.args("first"))
        with pytest.raises(leveret.TimedOut):
            job.call("late", child.options(delay=3600).args("late"), timeout=1)
        done.append(job.receive("answer"))
        job.receive("never")

    flow = undoing(app, done, body)
    engine = start()
    job = flow.send()
    job.tell("answer", "yes")
    engine.advance(10)
    done.clear()
    job.cancel()
    engine.advance(7200)
    assert (job.state(), done) == ("cancelled", ["yes", "remove 7 for JobCancelled"])


def test_the_undo_has_waits_retries_and_children_which_a_second_cancel_leaves_alone(app, start, done, child):
    failures = [OSError()]

    def flaky():
        if failures:
            raise failures.pop()
        done.append("flaky")

    def undo(job):
        job.call("refund", child.options(delay=60).args("refund"))
        job.step("flaky", flaky)
        done.append(job.receive("confirmed"))

    flow = undoing(app, done, waits(child)["call"], undo, backoff=1)
    engine = start()
    job = flow.send()
    for _ in range(3):
        engine.advance(1)
        assert not job.cancel()
    engine.advance(600)
    assert (job.state(), done[2:]) == ("parked", ["refund", "flaky"])
    assert job.tell("confirmed", "by Ann")
    engine.run_until_idle()
    assert (job.state(), done[1:]) == ("cancelled", ["remove 7 for JobCancelled", "refund", "flaky", "by Ann"])


@pytest.mark.parametrize("retries", [1, 3])
def test_a_failure_of_the_undo_counts_although_the_job_is_cancelled_again_meanwhile(app, start, done, child, retries):
    def undo(running):
        done.append("tried")
        if done.count("tried") == 2:
            app.job(running.id).cancel()
        raise OSError

    flow = undoing(app, done, waits(child)["receive"], undo, max_retries=retries, backoff=1)
    engine = start()
    job = flow.send()
    engine.run_until_idle()
    job.cancel()
    engine.advance(3600)
    assert (job.state(), done.count("tried")) == ("dead", retries + 2)  # a new step has reset the count once


@pytest.mark.parametrize("has_begun", [False, True])
def test_terminate_ends_the_job_and_its_undo_at_once(app, start, done, child, has_begun):
    undo = waits(child)["call"]
    flow = undoing(app, done, waits(child)["receive"], undo)
    engine = start()
    job = flow.options(id="order-17").send()
    engine.run_until_idle()
    if has_begun:
        job.cancel()
        engine.run_until_idle()
    job.cancel(terminate=True)
    engine.run_until_idle()
    assert (job.state(), len(done), list(app.jobs(state="parked"))) == ("cancelled", 1 + has_begun, [])


def test_an_undo_that_fails_for_good_is_dead_and_a_replay_finishes_it(app, start, done, child):
    broken = [True]

    def refund():
        if broken:
            raise OSError("the bank is closed")
        done.append("refund")

    flow = undoing(app, done, waits(child)["receive"], lambda job: job.undo("refund", refund), backoff=1)
    engine = start()
    job = flow.send()
    engine.run_until_idle()
    job.cancel()
    engine.advance(3600)
    with pytest.raises(leveret.JobDead, match="the bank is closed"):
        job.result(0)
    broken.clear()
    connection_of(app).client().replay("default", [], all=True)
    engine.run_until_idle()
    assert (app.job(job.id).state(), done[1:]) == ("cancelled", ["remove 7 for JobCancelled", "refund"])


def test_a_handler_that_catches_and_returns_is_cancelled_and_one_without_an_unfinished_call_succeeds(app, start):
    @app.task(catch_cancel=True, backoff=lambda _: 3600)
    def flow(waits):
        job = leveret.current_job()
        job.step("first", int)
        try:
            return job.receive("answer") if waits else outages.pop()()
        except leveret.JobCancelled:
            return "undone"

    outages = [lambda: "whole", lambda: fail(None)]
    engine = start()
    jobs = [flow.send(waits) for waits in (True, False)]
    engine.run_until_idle()
    for job in jobs:
        job.cancel()
    engine.run_until_idle()
    assert (jobs[0].state(), jobs[1].result(0)) == ("cancelled", "whole")


def test_a_parent_undoes_after_a_grandchild_that_catches_too(app, start, done):
    inner = undoing(app, done, lambda job: job.receive("never"), lambda job: job.sleep("slow", 60), name="inner")

    @app.task
    def middle():
        leveret.current_job().call("inner", inner.args())

    flow = undoing(app, done, lambda job: job.call("middle", middle.args()))
    engine = start()
    job = flow.send()
    engine.run_until_idle()
    job.cancel()
    engine.advance(30)
    assert (job.state(), len(done)) == ("parked", 3)
    assert "then undoes its work" in why(connection_of(app).client(), job.id, "default")
    engine.advance(30)
    assert (job.state(), len(done)) == ("cancelled", 4)


def test_the_id_and_a_lasting_permit_stay_with_the_job_until_it_has_undone_its_work(app, start, done):
    limit = leveret.at_most(1, until="end")
    flow = undoing(app, done, lambda job: job.receive("never"), lambda job: job.sleep("slow", 60), limit=limit)
    engine = start()
    job = flow.options(id="order-17").send()
    engine.run_until_idle()
    other = flow.send()
    job.cancel()
    engine.advance(30)
    assert flow.options(id="order-17").send().duplicate
    assert (other.state(), done.count("index")) == ("parked", 1)
    engine.advance(30)
    assert (job.state(), done.count("index")) == ("cancelled", 2)
    assert not flow.options(id="order-17").send().duplicate


def test_a_later_job_with_the_id_is_not_taken_for_one_that_catches(app, start, done):
    flow = undoing(app, done, lambda job: job.receive("never"))
    engine = start()
    first = flow.options(id="order-17").send()
    engine.run_until_idle()
    first.cancel()
    engine.advance(1)
    assert flow.options(id="order-17", delay=1).send().cancel()
    assert not flow.options(id="order-17").send().duplicate


async def by_gather(branches):
    await asyncio.gather(*branches)


async def by_task_group(branches):
    async with asyncio.TaskGroup() as group:
        for each in branches:
            group.create_task(each)


async def by_anyio(branches):
    async def wait_for(branch):
        await branch

    with anyio.fail_after(30):
        async with anyio.create_task_group() as group:
            for each in branches:
                group.start_soon(wait_for, each)


@pytest.mark.parametrize("together", [by_gather, by_task_group, by_anyio])
def test_all_branches_pass_their_finished_calls_before_the_undo_and_begin_no_other(app, start, done, together):
    @app.task(catch_cancel=True)
    async def flow():
        job, booked = leveret.current_job(), []

        async def book(what, steps):
            for number in range(steps):
                booking = await job.step_async(f"{what} {number}", str, what)
                booked.append(booking)
            await job.receive_async(what)
            await job.step_async(f"pay {what}", done.append, "paid")

        try:
            await together([book("hotel", 1), book("flight", 5)])
        except* leveret.JobCancelled:
            await job.undo_async("give back", done.append, len(booked))
            await job.sleep_async("slow", 60)
            raise

    engine = start()
    job = flow.send()
    engine.run_until_idle()
    job.tell("hotel")
    job.cancel()
    engine.advance(120)
    assert (job.state(), done) == ("cancelled", [6])


def test_each_branch_of_a_gather_has_its_own_undo(app, start, done):
    @app.task(catch_cancel=True)
    async def flow():
        job = leveret.current_job()

        async def give_back(what, seconds):
            await asyncio.sleep(seconds)
            done.append(what)

        async def book(what, seconds):
            try:
                await job.receive_async(what)
            except leveret.JobCancelled:
                await job.undo_async(f"give back {what}", give_back, what, seconds)
                await job.undo_async(f"write of {what}", done.append, "mail")
                raise

        await asyncio.gather(book("hotel", 0), book("flight", 0.05))

    engine = start()
    job = flow.send()
    engine.run_until_idle()
    job.cancel()
    engine.run_until_idle()
    assert (job.state(), sorted(done)) == ("cancelled", ["flight", "hotel", "mail", "mail"])


def test_the_notice_of_a_cancelled_parent_waits_for_its_children_but_only_for_a_minute(app, start, done):
    class Hears(leveret.Middleware):
        def ended(self, job):
            done.append(f"ended {job.args[0]}")

    @app.task(catch_cancel=True)
    def slow(seconds):
        job = leveret.current_job()
        try:
            job.receive("never")
        finally:
            job.sleep("slow", seconds)

    @app.task(middleware=[Hears()])
    def parent(seconds):
        leveret.current_job().call("child", slow.args(seconds))

    engine = start()
    jobs = [parent.send(seconds) for seconds in (20, 3600)]
    engine.run_until_idle()
    assert [job.cancel() for job in jobs] == [True, True]
    for seconds, heard in (19, []), (4, ["ended 20"]), (36, ["ended 20"]), (4, ["ended 20", "ended 3600"]):
        engine.advance(seconds)
        assert done == heard


@pytest.mark.parametrize("how", ["cancel", "expire", "cancel all", "cancel all twice"])
def test_children_that_undo_a_failure_are_spared_and_others_are_cancelled(app, start, done, child, how):
    @app.task
    def book():
        raise leveret.Reject("no car is left")

    @app.task(catch_cancel=True)
    def trip():
        job = leveret.current_job()
        job.start("watch", [child.args("watch", waits=True)])
        try:
            job.call("car", book.args())
        except leveret.JobFailed:
            for what in ["hotel", "flight"]:
                job.call(f"give back {what}", child.options(delay=10).args(what))
        job.step("go on", done.append, "went on")

    engine = start()
    job = trip.options(expires=7 if how == "expire" else 3600).send()
    engine.advance(5)
    if how == "cancel":
        job.cancel()
    for _ in range({"cancel all": 1, "cancel all twice": 2}.get(how, 0)):
        cancel_matching(connection_of(app).client(), Filter(), now())
        engine.advance(10)
    engine.advance(600)
    assert (job.state(), done) == ("expired" if how == "expire" else "cancelled", ["hotel", "flight"])
    assert not list(app.jobs(state="parked"))


def test_an_undo_goes_on_if_the_child_is_cancelled_before_its_parent(app, start, done, child):
    def undo(job):
        job.call("refund", child.options(delay=10).args("refund"))
        job.call("mail", child.args("mail"))

    flow = undoing(app, done, lambda job: job.call("ship", child.options(id="ship").args("ship", waits=True)), undo)
    engine = start()
    job = flow.send()
    engine.run_until_idle()
    app.job("ship").cancel()
    engine.advance(1)
    job.cancel()
    engine.advance(60)
    assert (job.state(), done[1:]) == ("cancelled", ["remove 7 for JobCancelled", "refund", "mail"])


def test_the_undo_for_a_cancelled_child_follows_the_end_of_its_children(app, start, done):
    slow = undoing(app, done, lambda job: job.receive("never"), lambda job: job.sleep("slow", 30), name="slow")

    @app.task
    def middle():
        leveret.current_job().call("slow", slow.args())

    flow = undoing(app, done, lambda job: job.call("middle", middle.options(id="middle").args()))
    engine = start()
    job = flow.send()
    engine.run_until_idle()
    app.job("middle").cancel()
    engine.advance(10)
    assert (job.state(), len(done)) == ("parked", 3)
    engine.advance(30)
    assert (job.state(), len(done)) == ("dead", 4)


@pytest.mark.parametrize("chosen", [None, "order-17"])
def test_only_the_waits_of_the_undo_take_answers_after_the_cancellation(app, start, done, chosen):
    def undo(job):
        job.sleep("first", 10)
        done.extend([job.receive("confirmed"), job.receive("answer")])

    flow = undoing(app, done, lambda job: job.receive("answer"), undo)
    engine = start()
    job = flow.options(id=chosen).send()
    engine.run_until_idle()
    job.cancel()
    assert (job.tell("answer", "late"), job.tell("confirmed", "yes")) == (False, True)
    engine.run_until_idle()
    assert not job.tell("answer", "late")
    engine.advance(20)
    assert job.tell("answer", "again")
    engine.run_until_idle()
    assert (job.state(), done[2:]) == ("cancelled", ["yes", "again"])


def test_a_step_that_a_deployment_adds_in_front_of_finished_ones_is_named(app, start, done):
    added = []

    @app.task(catch_cancel=True)
    def flow():
        job = leveret.current_job()
        for name in [*added, "book"]:
            job.step(name, done.append, name)
        job.receive("answer")

    engine = start()
    job = flow.send()
    engine.run_until_idle()
    added.append("scan")
    job.cancel()
    with pytest.warns(RuntimeWarning, match="its undo may miss them"):
        engine.run_until_idle()
    assert (job.state(), done) == ("cancelled", ["book"])


@pytest.mark.parametrize("together", [by_gather, by_task_group])
@pytest.mark.parametrize("patience", [10, 0.01])
def test_the_cancellation_waits_for_a_slow_branch_to_pass_its_steps(app, start, monkeypatch, together, patience):
    monkeypatch.setattr(interface, "_PATIENCE", patience)
    booked, pauses = set(), [0]

    @app.task(catch_cancel=True)
    async def flow():
        job, tried = leveret.current_job(), []

        async def approve():
            await job.step_async("ask", asyncio.sleep, 0.2)
            await job.receive_async("ok")

        async def book():
            for what in ["flight", "hotel"]:
                await asyncio.sleep(pauses[0])
                tried.append(what)
                await job.step_async(what, booked.add, what)

        try:
            await together([approve(), book()])
        except* leveret.JobCancelled:
            for what in tried.copy():
                await job.undo_async(f"give back {what}", booked.discard, what)
            raise

    engine = start()
    job = flow.send()
    engine.run_until_idle()
    pauses[0] = 0.05 if patience > 1 else 5
    job.cancel()
    engine.run_until_idle()
    assert (job.state(), len(booked)) == ("cancelled", 0 if patience > 1 else 2)


def test_a_job_in_its_undo_does_not_go_on_with_its_work_after_a_rollback(tmp_path, done):
    def version(**settings):
        app = leveret.App(f"sqlite:///{tmp_path}/jobs.db")

        @app.task(name="flow", **settings)
        def flow():
            job = leveret.current_job()
            try:
                done.append(job.receive("approved"))
            except leveret.JobCancelled:
                done.append(job.receive("refunded"))
                raise

        return app, flow

    (new, flow), (old, _) = version(catch_cancel=True), version()
    with new, old:
        job = flow.send()
        new.worker().run_until_idle()
        job.cancel()
        new.worker().run_until_idle()
        job.tell("approved", "shipped")
        job.tell("refunded", "refunded")
        old.worker().run_until_idle()
        with pytest.raises(leveret.JobDead, match="no longer has catch_cancel=True"):
            job.result(0)
        connection_of(new).client().replay("default", [], all=True)
        new.worker().run_until_idle()
        assert (new.job(job.id).state(), done) == ("cancelled", ["refunded"])


def test_a_batch_task_cannot_catch(app):
    def embed(texts: list[str]) -> None:
        pass

    with pytest.raises((TypeError, ValueError), match="catch_cancel"):
        app.batch_task(size=2, catch_cancel=True)(embed)


def test_an_ordered_task_cannot_catch(app):
    with pytest.raises(ValueError, match="later jobs would overtake its undo"):
        app.task(name="flow", catch_cancel=True, ordered=True)(lambda: None)


def test_a_cancellation_during_a_step_keeps_the_next_one_from_running(app, start, done):
    @app.task(catch_cancel=True)
    def order():
        job = leveret.current_job()
        try:
            job.step("reserve", app.job(job.id).cancel)
            job.step("charge", done.append, "charge")
        except leveret.JobCancelled:
            job.undo("release", done.append, "release")
            raise

    engine = start()
    job = order.send()
    engine.run_until_idle()
    assert (job.state(), done) == ("cancelled", ["release"])


def test_a_child_that_cancels_its_parent_keeps_the_next_child_from_running(app, start, done):
    @app.task
    def parcel(number: int):
        done.append(number)
        app.job("order").cancel()
        done.append(leveret.current_job().cancelled)

    @app.task
    def order():
        leveret.current_job().start("parcels", [parcel.args(1), parcel.args(2)]).results()

    engine = start()
    job = order.options(id="order").send()
    engine.run_until_idle()
    assert (job.state(), done) == ("cancelled", [1, True])


@pytest.mark.parametrize("wait", ["receive", "call"])
def test_an_eager_engine_runs_the_undo_inside_cancel(app, done, child, wait):
    flow = undoing(app, done, waits(child)[wait])
    with Engine(app, eager=True):
        job = flow.send()
        assert job.state() == "parked"
        job.cancel()
        assert (job.state(), done) == ("cancelled", ["index", "remove 7 for JobCancelled"])
