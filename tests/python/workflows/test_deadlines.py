"""`job.timeout`: a deadline that is stored. test_generated_timeouts.py combines it with replays and other timeouts."""

from __future__ import annotations

import asyncio
import math
import threading
from contextlib import closing, contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta

import leveret
import pytest
from leveret import current_job
from leveret._admin.jobs.steps import steps_gate, steps_of
from leveret._base.clock import told_by
from leveret._tasks.publishing import connection_of
from leveret._workflows.journal.journal import Journal
from leveret.testing import Engine
from support.virtual_time import VirtualTime


@pytest.fixture
def app():
    with leveret.App("memory://") as app:
        yield app


@pytest.fixture
def clock(monkeypatch):
    return VirtualTime(monkeypatch)


@pytest.fixture
def written(monkeypatch):
    """The keys that jobs store, each with its thread."""
    keys, write = [], Journal.write

    def recording(journal, key, *args, **kwargs):
        keys.append((key, threading.current_thread().name))
        return write(journal, key, *args, **kwargs)

    monkeypatch.setattr(Journal, "write", recording)
    return keys


def outcome(app, function, **settings):
    task = app.task(name="flow", **settings)(function)
    with Engine(app) as engine:
        job = task.send()
        engine.advance(3600)
        try:
            return job.result(0)
        except leveret.JobDead as dead:
            return dead


WAITS = {
    "sleep": lambda job, _: job.sleep("wait", 100),
    "receive": lambda job, _: job.receive("wait", default="nobody"),
    "call": lambda job, child: job.call("wait", child),
    "results": lambda job, child: job.start("wait", [child]).results(None),
    "ends": lambda job, child: job.start("wait", [child]).ends(),
}


@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize(("outer", "inner"), [(30, 60), (60, timedelta(seconds=30))])
def test_a_wait_raises_at_the_earliest_deadline_and_in_each_later_run(app, wait, outer, inner):
    child, late = app.task(name="child")(lambda: None), []

    @app.task
    def flow():
        job = current_job()
        try:
            with job.timeout("outer", outer), job.timeout("inner", inner):
                WAITS[wait](job, child.options(delay=100).args())
        except leveret.TimedOut:
            late.append(round((engine.now - began).total_seconds()))
        job.sleep("pause", 200)

    with Engine(app) as engine:
        job, began = flow.send(), engine.now
        engine.advance(31)
        assert wait != "receive" or not job.tell("wait", "too late")
        succeeded = engine.advance(300).succeeded
    assert (late, succeeded) == ([30, 230], 1 if wait in {"sleep", "receive"} else 2)


@pytest.mark.parametrize(("told_after", "end"), [(29, [1, 2, "nobody", 3]), (31, [1])])
def test_what_came_in_time_counts_however_late_the_job_goes_on(app, told_after, end):
    child, is_away = app.task(name="child")(lambda: 3), False

    @app.task
    def flow():
        if is_away:
            raise leveret.RetryAfter(1000)
        job, got = current_job(), []
        with suppress(TimeoutError), job.timeout("all", 30):
            children = job.start("children", [child.options(delay=20).args()])
            unanswered = job.receive("unanswered", timeout=1, default="nobody")
            got.append(job.receive("first"))
            got += [job.receive("second"), unanswered, *children.results()]
            got.append(job.step("too late", int))
        return got

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(2)
        is_away = True
        job.tell("first", 1)
        engine.advance(told_after - 2)
        job.tell("second", 2)
        is_away = False
        engine.advance(1000)
        assert job.result(0) == end


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("fails_in_step", [False, True])
def test_the_first_run_decides_and_an_uncaught_timeout_is_not_retried(app, is_async, fails_in_step):
    runs = []

    async def work():
        runs.append(job := current_job())
        with job.timeout("payment", 30 if len(runs) == 1 else 10_000):
            if len(runs) == 1 and not fails_in_step:
                raise ConnectionError
            await job.step_async("card", math.sqrt, -1) if is_async else job.step("card", math.sqrt, -1)

    flow = app.task(name="flow", backoff=lambda _: 60)(work if is_async else lambda: work().send(None))
    with Engine(app) as engine:
        job = flow.send()
        for count in 2, 3:
            engine.advance(1000)
            with pytest.raises(leveret.JobDead, match='step "card" of "flow": the deadline "payment" has passed'):
                job.result(0) if count == 2 else app.job(job.id).result(0)
            assert len(runs) == count
            connection_of(app).client().replay("default", [], all=True)


@pytest.mark.parametrize("time", [0, -1, timedelta(days=-1), datetime(1970, 1, 1, tzinfo=UTC)])
@pytest.mark.parametrize("wait", WAITS)
def test_nothing_begins_after_the_deadline_even_if_a_deployment_removes_it(app, time, wait):
    done = []
    child = app.task(name="child")(lambda: done.append("child"))

    def flow():
        job = current_job()
        try:
            with nullcontext() if done else job.timeout("past", time):
                WAITS[wait](job, child.args())
        except TimeoutError:
            done.append("late")
        job.sleep("pause", 1)

    assert (outcome(app, flow), done) == (None, ["late", "late"])


def test_a_deadline_stays_passed_for_a_worker_whose_clock_is_behind(app):
    runs, done = [], []

    def flow():
        runs.append(job := current_job())
        with told_by(lambda: 1) if runs[1:] else nullcontext(), job.timeout("past", -1):
            for name in ["first", "second"][: len(runs)]:
                with suppress(TimeoutError):
                    job.step(name, done.append, name)
        job.sleep("pause", 1)

    assert (outcome(app, flow), len(runs), done) == (None, 2, [])


def test_an_undo_and_its_steps_ignore_the_deadline(app):
    def flow():
        with (job := current_job()).timeout("past", -1):
            return job.undo("refund", job.step, "transfer", str, "refunded")

    assert outcome(app, flow) == "refunded"


@pytest.mark.parametrize(
    ("name", "time", "error"),
    [
        (30, "payment", "TypeError: cannot set the deadline: the first argument must be a name"),
        ("", 30, "ValueError: cannot set the deadline '': a name must have 1 to 255 bytes"),
        ("taken", 30, "this run has used that name already"),
        ("payment", "30", 'TypeError: cannot set the deadline "payment" of "flow": time must be a number'),
        ("payment", None, "not NoneType"),
        ("payment", True, "not bool"),
        ("payment", math.nan, "at most 100 years away"),
        ("payment", 10**400, "at most 100 years away"),
        ("payment", datetime(2030, 1, 1), "must have a time zone"),  # noqa: DTZ001 - the mistake
    ],
    ids=range(9),
)
def test_a_bad_name_or_time_is_refused_and_nothing_is_stored(app, written, name, time, error):
    def flow():
        (job := current_job()).step("taken", int)
        with job.timeout(name, time):
            job.step("card", int)

    end = outcome(app, flow)
    assert (error in end.error, end.reason, [key for key, _ in written]) == (True, "rejected", ["step taken"])


def test_it_costs_one_commit_outside_the_event_loop_and_the_timeline_shows_it(app, written):
    @app.task
    async def flow():
        with (job := current_job()).timeout("payment", 300):
            await asyncio.gather(*(job.step_async(name, int) for name in "abc"))
            await job.sleep_async("pause", 1)

    with Engine(app) as engine:
        job, client = flow.send(), connection_of(app).client()
        assert engine.advance(2).succeeded == 1
        first = steps_of(client, steps_gate(client, job.id).name, 10).steps[0].as_json()
    assert sorted(key for key, _ in written) == ["step a", "step b", "step c", "step pause", "timeout payment"]
    assert dict(written)["timeout payment"].startswith("leveret-store")
    assert (first["name"], first["kind"], first["until"] - first["began"]) == ("payment", "timeout", 300_000)


def test_storing_it_earns_no_further_attempt(app):
    tries = []

    def flow():
        with (job := current_job()).timeout("payment", 1000):
            job.step("card", lambda: tries.append(1) or 1 / 0)

    assert (outcome(app, flow, max_retries=0).reason, tries) == ("exception", [1])


def test_a_job_has_a_limited_number_of_deadlines(app):
    def flow():
        for number in range(10_001):
            with (job := current_job()).timeout(str(number), 60):
                if number == 10:
                    job.sleep("pause", 1)

    assert 'deadline "10000" of "flow": a job has at most 10,000 waits and timeouts' in outcome(app, flow).message


@pytest.mark.usefixtures("clock")
def test_it_cancels_only_the_coroutine_of_a_step(app):
    async def stubborn():
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(100)
        return "finished"

    async def flow():
        job, got = current_job(), []
        with job.timeout("payment", 30):
            await asyncio.sleep(100)
            got.append(await job.step_async("stubborn", stubborn))
            for name, seconds in ("slow", 100), ("next", 0):  # the engine's clock has not moved
                with suppress(leveret.TimedOut):
                    got.append(await job.step_async(name, asyncio.sleep, seconds))
        return got, asyncio.current_task().cancelling()

    assert outcome(app, flow) == (["finished"], 0)


def test_a_plain_function_inside_a_coroutines_step_finishes(app, clock):
    async def outer():
        await current_job().step_async("inner", clock.block, 100, asyncio.get_running_loop())
        return "paid"

    async def flow():
        with current_job().timeout("payment", 30):
            return await current_job().step_async("outer", outer)

    assert outcome(app, flow) == "paid"


@pytest.mark.parametrize("is_async", [False, True])
def test_middleware_may_set_it(app, is_async):
    @contextmanager
    def within_a_minute(job):
        with job.timeout("all", 60):
            yield

    async def flow():
        await current_job().receive_async("answer")

    end = outcome(app, flow if is_async else lambda: current_job().receive("answer"), middleware=[within_a_minute])
    assert 'the deadline "all" has passed' in end.message


def test_async_with_gets_an_explanation(app):
    async def flow():
        async with current_job().timeout("payment", 30):
            pass

    assert 'write a plain "with"' in outcome(app, flow).message


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("is_stored", [True, False])
@pytest.mark.parametrize("shape", ["gather", "pays in a task", "hangs in a task", "dropped"])
def test_a_later_run_times_out_only_when_a_slow_branch_has_its_stored_result(app, shape, is_stored):
    known = []

    async def flow():
        job, paid = current_job(), []

        async def pay():
            await asyncio.sleep(5)
            if not (shape == "dropped" and known):
                paid.append(await job.step_async("card", str, "card"))

        async def both():
            branches = [pay(), job.step_async("stock", asyncio.sleep, 100)][:: -1 if "hangs" in shape else 1]
            if "task" not in shape:
                return await asyncio.gather(*branches)
            async with asyncio.TaskGroup() as group:
                group.create_task(branches[0])
                return await branches[1]

        try:
            with job.timeout("payment", 30) if is_stored else nullcontext():
                await directly(both(), None if is_stored else 30)
        except* TimeoutError:
            known.append(paid.copy())
        await job.sleep_async("pause", 1)

    with pytest.warns(RuntimeWarning, match="may miss them") if shape == "dropped" and is_stored else nullcontext():
        assert (outcome(app, flow), known) == (None, [["card"], [] if shape == "dropped" else ["card"]])


# Other kinds of timeouts


async def in_group(work, seconds):
    async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
        group.create_task(work)


async def on_one_line(work, seconds):
    with closing(work):
        async with asyncio.timeout(seconds), await asyncio.sleep(0.001, nullcontext()):
            await work


async def directly(work, seconds):
    async with asyncio.timeout(seconds):
        await work


@pytest.mark.parametrize("limited", [asyncio.wait_for, in_group, on_one_line])
@pytest.mark.parametrize("fallback", ["return", "raise", "later"])
def test_a_paid_job_that_another_timeout_would_mislead_goes_on_and_is_logged_once(app, caplog, limited, fallback):
    paid = []

    @app.task(name=f"{limited.__name__}.{fallback}")
    async def flow():
        job, is_late = current_job(), False
        try:
            await limited(job.step_async("card", paid.append, "card"), -1 if paid else 600)
        except TimeoutError:
            if fallback == "raise":
                raise
            if not (is_late := fallback == "later"):
                return None
        await job.sleep_async("pause", 1)
        if is_late:
            await job.step_async("invoice", paid.append, "invoice")
        return "shipped"

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(3600)
        assert job.result(0) == "shipped"
    assert (paid, [getattr(each, "event", "") for each in caplog.records].count("timeout_around_steps")) == (
        ["card"],
        1,
    )


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("seconds", [-1, 30])
@pytest.mark.parametrize("limited", [asyncio.wait_for, in_group, directly])
def test_a_step_that_a_deployment_has_added_does_not_time_out_past_a_payment(app, limited, seconds):
    paid = []

    async def pay(job):
        if paid:
            await job.step_async("added", asyncio.sleep, 100)
        await job.step_async("card", paid.append, "card")

    async def flow():
        await (job := current_job()).step_async("order", int)
        try:
            await limited(pay(job), seconds if paid else 30)
        except TimeoutError:
            await job.step_async("invoice", paid.append, "invoice")
        await job.receive_async("packed", timeout=1, default=None)

    end = outcome(app, flow)
    assert paid == ["card"]
    assert "job.timeout" in end.message


@pytest.mark.parametrize("parts", ["lag card", "stock lag card", "slow card"])
def test_a_job_that_has_timed_out_keeps_its_way_when_a_deployment_brings_job_timeout(app, clock, parts):
    done = []

    async def pay(job):
        for part in parts.split():
            if part == "lag":
                await asyncio.sleep(0 if done else 100)
            else:
                await job.step_async(
                    part, *((done.append, part) if part == "card" else (asyncio.sleep, 100 * (part == "slow")))
                )

    async def old(job):
        async with asyncio.timeout(30):
            await pay(job)

    async def new(job):
        with job.timeout("payment", 30):
            await pay(job)

    async def flow():
        try:
            await (new if done else old)(job := current_job())
        except TimeoutError:
            await job.step_async("invoice", done.append, "invoice")
        await job.sleep_async("pause", 1)
        await job.sleep_async("another", 1)

    new.__code__ = new.__code__.replace(co_name="old")
    assert (outcome(app, flow), done, round(clock.seconds)) == (None, ["invoice"], 30)


def test_the_end_of_a_handlers_own_loop_is_no_timeout(app):
    runs = []

    async def work(job):
        await job.step_async("first", int)
        task = asyncio.create_task(job.sleep_async("beside", 0))
        await (asyncio.sleep(0) if runs[1:] else task)  # a later run leaves it to `asyncio.run`, which cancels it

    def flow():
        runs.append(job := current_job())
        asyncio.run(work(job))
        job.sleep("pause", 1)

    assert (outcome(app, flow, max_retries=0), len(runs)) == (None, 2)


@pytest.mark.parametrize("limited", [asyncio.wait_for, in_group, on_one_line])
@pytest.mark.parametrize("change", ["late", "dropped"])
def test_a_timeout_that_leaves_no_trace_in_the_handlers_own_loop_skips_no_payment(app, limited, change):
    paid = []

    async def pay(job):
        is_first_run = not paid
        await job.step_async("card", paid.append, "card")
        if change == "late" or is_first_run:
            await job.step_async("receipt", int)

    def flow():
        (job := current_job()).step("order", int)
        is_late = True
        with suppress(TimeoutError):
            asyncio.run(limited(pay(job), -1 if paid and change == "late" else 600))
            is_late = False
        if is_late:
            job.step("invoice", paid.append, "invoice")
        job.sleep("pause", 1)

    end = outcome(app, flow)
    assert paid == ["card"]
    assert "job.timeout" in end.message if change == "late" else end is None
