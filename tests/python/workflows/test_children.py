"""Children of jobs, and cancelling them, on the test kit's clock."""

from __future__ import annotations

import asyncio
import tracemalloc
import uuid
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, timedelta

import leveret
import pytest
from leveret import current_job
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.processes import until

DAY = 86_400


@dataclass
class Page:
    number: int
    scanned: date


@pytest.fixture
def calls():
    return Counter()


@pytest.fixture
def app():
    return leveret.App(f"memory://{uuid.uuid4()}")


@pytest.fixture
def scan(app, calls):
    @app.task(max_retries=0)
    def scan(number: int) -> Page:
        calls[number] += 1
        if number < 0 and not calls["repaired"]:
            raise ValueError(f"no page {number}")
        return Page(number, date(2027, 1, 4))

    return scan


def replay(app, *jobs):
    assert connection_of(app).client().replay("default", [f"{job}/1" for job in jobs], all=not jobs) > 0


def death_of(job):
    with pytest.raises(leveret.JobDead) as raised:
        job.result(0)
    return raised.value


def run_once(app, function, *, passing=3600, **engine_options):
    """Run a function as a job, and return its result or its JobDead."""
    task = app.task(name="flow", max_retries=0)(function)
    with Engine(app, **engine_options) as engine:
        job = task.send()
        engine.advance(passing)
        return job.result(0) if job.state() == "succeeded" else death_of(job)


# Sending


def test_results_have_the_order_of_the_children_and_the_types_of_their_tasks(app, scan, calls):
    other = app.task(name="other", queue="other")(lambda: (1, {2}))

    def children():
        calls["read"] += 1
        yield scan.options(delay=60).args(1)
        yield other.args()
        yield scan.options(priority="high").args(number=2)
        yield app.args("scan", 3)

    def flow():
        calls["runs"] += 1
        parts = current_job().start("parts", children())
        return len(parts), list(parts.results())

    pages = [Page(number, date(2027, 1, 4)) for number in (1, 2, 3)]
    assert run_once(app, flow) == (4, [pages[0], (1, {2}), *pages[1:]])
    assert calls == {"runs": 2, "read": 1, 1: 1, 2: 1, 3: 1}


def test_without_children_there_is_no_wait(app, calls):
    def flow():
        calls["runs"] += 1
        none = current_job().start("none", [])
        return len(none), list(none.ends()), list(none.results())

    assert (run_once(app, flow), calls["runs"]) == ((0, [], []), 1)


def test_a_chain_goes_from_python_to_cpp_and_back(app, scan, demo_plugin):
    @app.native(queue="default")
    def work(id: int, value: int = 3) -> int:  # noqa: A002 - as in C++
        raise NotImplementedError

    def flow():
        job = current_job()
        values = list(job.start("many", (work.args(number) for number in range(50))).results())
        return values, job.call("back", scan.args(job.call("one", work.args(7)))).number

    values, last = run_once(app, flow, plugins=[demo_plugin])
    assert (len(values), last) == (50, values[7])
    assert all(type(each) is int for each in values)


def test_children_pass_middleware_and_keep_their_options():
    seen = []

    class Tenant(leveret.Middleware):
        async def sending(self, job):
            job.headers["tenant"] = "ann"

        def ended(self, job):
            seen.append((job.task, job.state))

    app = leveret.App(middleware=[Tenant()], defaults={"ignore_result": True})
    child = app.task(name="child")(lambda: (current_job().id, current_job().headers))

    @app.task(ignore_result=False)
    async def flow():
        chosen = child.options(id="page-1", headers={"a": 1}, delay=5)
        parts = await current_job().start_async("parts", [chosen.args(), child.options(delay=9, expires=1).args()])
        return [(end.state, end.result) async for end in parts.ends_async()]

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(60)
        assert job.result(0) == [("succeeded", ("page-1", {"a": 1, "tenant": "ann"})), ("expired", None)]
        assert [each.delay.total_seconds() for each in engine.sent(child)] == [5, 9]
    assert sorted(seen) == [("child", "expired"), ("child", "succeeded"), ("flow", "succeeded")]


@pytest.mark.parametrize("last", [lambda scan: scan.args("seven"), lambda _: 1 / 0])
def test_no_child_is_sent_if_one_cannot_be(app, calls, last):
    scan = app.task(name="scan")(lambda number, text: calls.update([number, text]))
    flow = app.task(name="flow", max_retries=0)(
        lambda: current_job().start("parts", (scan.args(n, "x" * 50_000) if n < 50 else last(scan) for n in range(51)))
    )
    with Engine(app) as engine:
        flow.send()
        assert engine.advance(60).dead == 1
        assert (engine.sent(scan), calls) == ([], {})


@pytest.mark.parametrize(
    ("children", "text"),
    [
        (lambda scan: scan.args(1), "for one child write [task.args(…)]"),
        (lambda _: [(1,)], "each child must be task.args(…), not tuple"),
        (lambda scan: [scan.app.tasks["keyed"].options(key="k").args()], 'a job that is ordered, as "keyed"'),
        (lambda scan: [scan.options(idempotency_key="k").args(1)], "has an idempotency key"),
        (lambda scan: [scan.options(unique_until="end").args(1)], "has an idempotency key"),
        (lambda scan: [scan.options(transaction=object()).args(1)], "has transaction="),
        (lambda _: [leveret.App("memory://other").args("x")], "another broker, memory://other"),
    ],
)
def test_what_cannot_be_a_child_is_refused(app, scan, children, text):
    app.task(name="keyed", ordered=True)(lambda: None)
    dead = run_once(app, lambda: current_job().start("parts", children(scan)))
    assert (dead.reason, text in dead.message) == ("rejected", True), dead.message


@pytest.mark.parametrize("taken_by", ["another job", "another child"])
def test_a_chosen_id_that_is_taken_sends_no_child(app, scan, calls, taken_by):
    def flow():
        children = [scan.args(1), scan.options(id="page").args(2)]
        if taken_by == "another job":
            scan.options(id="page", delay=DAY).send(3)
        else:
            children.append(scan.options(id="page").args(3))
        current_job().start("parts", children)

    assert 'the id "page" belongs to an unfinished job' in run_once(app, flow).message
    assert not calls


def test_children_of_a_run_that_was_overtaken_are_not_sent(app, scan, calls):
    def children():
        job = current_job().id
        connection_of(app).client().keep_entry(f"job {job} 0", job, "step parts", b'{"kind":"start"}')
        yield scan.args(1)

    assert (run_once(app, lambda: len(current_job().start("parts", children()))), calls) == (0, {})


# Waiting


def test_a_parent_goes_on_if_its_children_end_before_it_is_parked(app, scan):
    @app.task
    def flow():
        try:
            return current_job().call("one", scan.options(id="child").args(1)).number
        finally:
            app.job("child").result(30)

    with app, app.worker(threads=2):
        assert flow.send().result(30) == 1


def test_a_worker_that_runs_until_it_is_idle_finishes_parents(app, scan):
    flow = app.task(name="flow")(lambda: current_job().call("one", scan.args(1)).number)
    with app:
        job = flow.send()
        assert app.worker().run_until_idle().succeeded == 2
        assert job.result(30) == 1


def test_ends_tell_how_each_child_has_ended(app, scan):
    @app.task
    def wrong() -> int:
        return "seven"

    def flow():
        late = scan.options(delay=9)
        children = [scan.args(1), scan.args(-1), late.options(expires=1).args(2), late.options(id="c").args(3)]
        parts = current_job().start("parts", [*children, wrong.args()])
        current_job().step("cancel", app.job("c").cancel)
        return [(end.job.task, end.job.state(), end.state, type(end.failure).__name__) for end in parts.ends()]

    assert run_once(app, flow) == [
        ("scan", "succeeded", "succeeded", "NoneType"),
        ("scan", "dead", "dead", "JobDead"),
        ("scan", "expired", "expired", "JobExpired"),
        ("scan", "cancelled", "cancelled", "JobCancelled"),
        ("wrong", "succeeded", "succeeded", "ResultMismatch"),
    ]


def test_a_child_that_is_retried_ends_once(app, calls):
    @app.task
    def shaky(number: int) -> int:
        return number // current_job().retry_count

    def flow():
        calls["runs"] += 1
        return list(current_job().start("parts", map(shaky.args, range(3))).results())

    assert (run_once(app, flow), calls["runs"]) == ([0, 1, 2], 2)


def test_children_have_children(app):
    @app.task
    def count(depth: int) -> int:
        return 1 + sum(current_job().start("halves", [count.args(depth - 1)] * 2 if depth else []).results())

    assert run_once(app, lambda: current_job().call("all", count.args(4))) == 31


def test_results_outlast_those_of_the_store(app, scan):
    def flow():
        parts = current_job().start("parts", [scan.args(1)])
        current_job().sleep("long", 3 * DAY)
        return next(parts.results()).number

    assert run_once(app, flow, passing=3 * DAY) == 1


def test_each_wait_for_the_same_children_has_its_own_kept_timeout(app, scan):
    def flow():
        parts, late = current_job().start("parts", [scan.options(delay=25).args(1)]), 0
        while True:
            try:
                parts.ends(timeout=timedelta(seconds=10))
                break
            except leveret.TimedOut:
                late += 1
        current_job().sleep("again", 1)
        return late

    assert run_once(app, flow) == 2


def test_a_parent_whose_children_are_purged_times_out_and_is_dead(app, scan):
    def flow():
        current_job().start("parts", [scan.options(queue="gone").args(1)])
        current_job().step("purge", connection_of(app).client().purge, "gone")
        current_job().call("other", scan.options(queue="gone").args(1), timeout=60)

    dead = run_once(app, flow, queues=["default"])
    assert (dead.reason, dead.type) == ("rejected", "leveret.errors.TimedOut")


def test_calls_of_coroutines_wait_together(app, scan, calls):
    async def flow():
        calls["runs"] += 1
        job = current_job()
        pages = await asyncio.gather(*(job.call_async(f"page {n}", scan.options(delay=9).args(n)) for n in range(3)))
        more = await job.start_async("more", map(scan.args, range(100, 200)))
        assert [page async for page in more.results_async()] == await more.results_async()
        return [page.number for page in pages], len(await more.ends_async())

    assert run_once(app, flow, passing=9) == ([0, 1, 2], 100)


@pytest.mark.long("20 MB of results")
def test_ends_are_read_in_pages(app):
    child = app.task(name="child")(lambda number: [number, "x" * 8000])

    def flow():
        results = current_job().start("parts", map(child.args, range(2500))).results()
        tracemalloc.start()
        try:
            return all(number == result[0] for number, result in enumerate(results)), tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    in_order, peak = run_once(app, flow)
    assert (in_order, peak < 8 << 20) == (True, True), peak


def test_the_progress_of_a_parent_is_that_of_its_children_unless_it_sets_one(app, scan):
    @app.task
    def flow(*, own: bool):
        if own:
            current_job().set_progress(0.1)
        current_job().start("parts", [scan.options(delay=delay).args(1) for delay in (0, 9, 9, 9)]).ends()

    with Engine(app) as engine:
        job, own = flow.options(id="same").send(own=False), flow.send(own=True)
        assert job.progress() is None
        engine.run_until_idle()
        assert (job.progress(), own.progress().progress) == ((0.25, "1 of 4 children have ended"), 0.1)
        engine.advance(9)
        assert job.progress().progress == 1
        assert flow.options(id="same").send(own=False).progress() is None


# Failures and replays


@pytest.mark.parametrize("together", [False, True])
def test_a_failed_child_makes_the_parent_dead_until_both_are_replayed(app, scan, calls, together):
    @app.task
    def flow():
        children = [scan.args(1), scan.options(id="bad").args(-1)]
        results = current_job().start("parts", children).results()
        calls["got results"] += 1
        return [page.number for page in results]

    with Engine(app) as engine:
        job = flow.options(id="parent").send()
        engine.advance(60)
        dead = death_of(job)
        assert (dead.reason, dead.attempts, dead.type) == ("rejected", 1, "leveret.errors.JobDead")
        assert ("no page -1" in dead.message, calls["got results"]) == (True, 0)
        calls["repaired"] = 1
        for each in ["parent", "bad"] if together else ["bad", "parent"]:
            replay(app, each)
            if not together:
                engine.run_until_idle()
        engine.advance(60)
        assert (job.result(0), calls[1]) == ([1, -1], 1)


def by_ends(parts):
    return any(end.failure for end in parts.ends())


def by_catching(parts):
    with suppress(leveret.JobFailed):
        parts.results()
        return False
    return True


@pytest.mark.parametrize("has_failed", [by_ends, by_catching])
def test_a_replayed_child_does_not_change_the_way_that_its_parent_has_taken(app, scan, calls, has_failed):
    @app.task
    def flow():
        way = "restore" if has_failed(current_job().start("parts", [scan.args(-1)])) else "delete"
        current_job().step(way, calls.update, [way])
        current_job().sleep("later", 60)

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        calls["repaired"] = 1
        replay(app)
        engine.advance(60)
        assert (job.state(), calls["restore"], calls["delete"], calls[-1]) == ("succeeded", 1, 0, 2)


# Cancelling


@pytest.fixture
def tree(app):
    @app.task
    def tree(name: str, depth: int) -> None:
        if depth == 0:
            current_job().receive("never")
        children = [tree.options(id=name + side).args(name + side, depth - 1) for side in "lr"]
        current_job().start("halves", children).ends()

    return tree


def test_cancelling_a_parked_parent_cancels_its_children_and_theirs(app, tree):
    with Engine(app) as engine:
        tree.options(id="t").send("t", 2)
        engine.run_until_idle()
        app.job("tl").cancel()
        assert engine.run_until_idle().cancelled == 0  # no worker is needed
        assert (app.job("t").state(), app.job("trl").state()) == ("parked", "parked")
        app.job("t").cancel()
        assert engine.run_until_idle().cancelled == 0
        assert {app.job(name).state() for name in ("t", "tl", "tr", "tll", "tlr", "trl", "trr")} == {"cancelled"}
        again = tree.options(id="t").send("t", 2)
        assert (engine.run_until_idle().cancelled, again.state(), app.job("trr").state()) == (0, "parked", "parked")


def test_cancelling_reaches_the_children_of_a_dead_child(app):
    @app.task
    def leaf() -> None:
        current_job().receive("never")

    @app.task
    def middle() -> None:
        current_job().start("leaves", [leaf.options(id="leaf").args()])
        raise leveret.Reject("gives up")

    @app.task
    def top() -> None:
        current_job().start("middle", [middle.args()]).ends()
        current_job().receive("never")

    with Engine(app) as engine:
        job = top.send()
        engine.run_until_idle()
        assert (job.state(), app.job("leaf").state()) == ("parked", "parked")
        job.cancel()
        assert app.job("leaf").state() == "cancelled"


@pytest.mark.long("2,600 children")
def test_cancelling_reaches_more_children_than_a_page_has(app, scan, calls):
    @app.task
    def flow():
        late = scan.options(delay=60)
        chosen = (late.options(id=f"page-{number}").args(number) for number in range(1100))
        current_job().start("shared", map(late.args, range(1500)))
        current_job().start("chosen", chosen).ends()

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        job.cancel()
        engine.advance(120)
        assert (job.state(), job.progress().text, calls) == ("cancelled", "2,600 of 2,600 children have ended", {})


@pytest.mark.parametrize("when", ["before start", "after start"])
def test_cancelling_a_running_parent_cancels_its_children(app, scan, calls, when):
    def cancel_if(now):
        if when == now:
            app.job(current_job().id).cancel()
            until(lambda: current_job().cancelled, "the worker has heard of the cancellation")

    @app.task
    def flow():
        cancel_if("before start")
        parts = current_job().start("parts", [scan.options(id="child", delay=DAY).args(1)])
        cancel_if("after start")
        parts.ends()
        calls["went on"] += 1

    with app, app.worker():
        with pytest.raises(leveret.JobCancelled):
            flow.send().result(60)
        assert (app.job("child").state(), calls) == ("cancelled" if when == "after start" else "unknown", {})


def test_cancelling_spares_the_job_that_has_the_id_of_a_finished_child(app, scan):
    @app.task
    def flow():
        current_job().start("parts", [scan.options(id="page").args(1), scan.options(delay=60).args(2)]).ends()

    with Engine(app) as engine:
        parent = flow.send()
        engine.run_until_idle()
        other = scan.options(id="page", delay=9).send(3)
        parent.cancel()
        engine.advance(9)
        assert (parent.state(), other.result(0).number) == ("cancelled", 3)


@pytest.mark.parametrize("end", ["succeeded", "dead", "expired"])
def test_children_go_on_after_the_end_of_their_parent(app, scan, calls, end):
    @app.task(expires=5)
    def flow():
        parts = current_job().start("parts", [scan.options(delay=3 * DAY).args(1)])
        if end == "dead":
            raise leveret.Reject
        if end == "expired":
            parts.ends()

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(10)
        assert job.state() == end
        if end != "dead":  # a dead job may still be replayed, so cancelling it reaches its children
            job.cancel()
        engine.advance(3 * DAY)
        assert calls[1] == 1


# Eager mode


def test_an_eager_send_finishes_children_and_leaves_their_errors_to_the_parent(app, scan):
    sleeper = app.task(name="sleeper")(lambda: current_job().sleep("long", 3600))

    @app.task
    def flow(number: int):
        children = [scan.args(-1), scan.options(id="late", delay=7200).args(1), sleeper.args()]
        states = [end.state for end in current_job().start("parts", children).ends()]
        return states, current_job().call("last", scan.options(delay=60).args(number)).number

    with Engine(app, eager=True):
        assert flow.send(5).result(0) == (["dead", "succeeded", "succeeded"], 5)
        with pytest.raises(leveret.JobDead, match="no page -5"):
            flow.send(-5)


def test_an_eager_tell_of_a_child_finishes_its_parent(app):
    child = app.task(name="child")(lambda: current_job().receive("go"))

    @app.task
    async def flow():
        value = await current_job().call_async("child", child.options(id="child").args())
        await current_job().sleep_async("long", 60)
        return value

    with Engine(app, eager=True):
        job = flow.send()
        app.job("child").tell("go", 5)
        assert job.result(0) == 5
