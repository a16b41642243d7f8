"""Workflows take one way, whichever library makes their tasks and timeouts, and the event loop stays as it is."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
import weakref
from contextlib import asynccontextmanager, nullcontext, suppress

import anyio
import leveret
import pytest
from leveret import current_job
from leveret._handlers.coroutines import running_coroutines
from leveret._workflows.asyncio_support import internals, passed_deadlines
from leveret._workflows.asyncio_support.timers import timers_around
from leveret._workflows.journal.entries import Entries
from leveret._workflows.journal.journal import Journal
from leveret.testing import Engine
from support.event_loops import FACTORIES, LOOPS, MAKERS, app_with
from support.processes import until

LIMIT = 0.15
"""Seconds of a timeout. If it ends earlier than a test means it to, the test's job must still take one way."""


@pytest.fixture(params=[(loop, factory) for loop in LOOPS for factory in FACTORIES], ids="-".join)
def any_app(request, monkeypatch):
    return app_with(*request.param, monkeypatch)


@pytest.fixture
def app():
    return leveret.App("memory://")


def outcome(app, function, **settings):
    task = app.task(name="flow", **settings)(function)
    with Engine(app) as engine:
        job = task.send()
        engine.advance(3600)
        try:
            return job.result(0)
        except leveret.JobDead as dead:
            return dead


def test_each_timer_calls_its_own_callback(any_app):
    async def flow():
        fired, loop = asyncio.Queue(), asyncio.get_running_loop()

        def _on_timeout(_loop, number):
            fired.put_nowait(number)

        for number in 1, 2, 3:
            loop.call_at(loop.time() + 0.001, _on_timeout, loop, number)
        return sorted([await asyncio.wait_for(fired.get(), 30) for _ in range(3)])

    assert outcome(any_app, flow, max_retries=0) == [1, 2, 3]


def test_a_job_fails_with_the_error_of_a_task_factory_and_leaves_room_for_the_next(monkeypatch):
    errors = []

    def refusing(loop, coroutine, **options):
        if errors:
            raise errors.pop()
        return asyncio.Task(coroutine, loop=loop, **options)

    monkeypatch.setitem(FACTORIES, "refusing", refusing)
    app = app_with("asyncio", "refusing", monkeypatch)

    @app.task(max_retries=0)
    async def one():
        return 1

    with Engine(app) as engine:
        errors.append(TypeError("no such option"))
        refused, accepted = one.send(), one.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match="TypeError: no such option"):
            refused.result(0)
        assert accepted.result(0) == 1


def test_the_loop_has_only_the_programs_task_factory_and_keeps_no_finished_job(any_app):
    @any_app.task
    async def flow():
        return asyncio.get_running_loop().get_task_factory() in FACTORIES.values()

    before = {task for task, _ in running_coroutines()}
    with any_app.worker(threads=1):
        assert flow.send().result(60)
        until(lambda: {task for task, _ in running_coroutines()} <= before, "the job's task is dropped")


async def fail_after(work):
    with anyio.fail_after(LIMIT):
        await work()


async def move_on_after(work):
    with anyio.move_on_after(LIMIT):
        return await work()
    raise TimeoutError


async def around_a_group(work):
    with anyio.fail_after(LIMIT):
        async with anyio.create_task_group() as group:
            group.start_soon(work)


async def wait_for(work):
    await asyncio.wait_for(work(), LIMIT)


async def wait_for_a_task(work):
    await asyncio.wait_for(asyncio.create_task(work()), LIMIT)


async def watchdog(work):
    task = asyncio.create_task(work())
    await asyncio.wait([task], timeout=LIMIT)
    if task.cancel():
        raise TimeoutError


async def like_async_timeout(work):
    def _on_timeout(task):
        task.cancel()

    timer = asyncio.get_running_loop().call_later(LIMIT, _on_timeout, asyncio.current_task())
    try:
        await work()
    except asyncio.CancelledError:
        asyncio.current_task().uncancel()
        raise TimeoutError from None
    finally:
        timer.cancel()


def payment(limited, paid, *, pays_inside=True):
    """Return a handler whose first run times out between two steps. Later runs get past that place."""

    async def first_bank():
        await current_job().step_async("quote", note, [], "quote")
        await asyncio.sleep(0 if paid else 600)
        if pays_inside:
            await current_job().step_async("first", paid.append, "first")

    async def flow():
        job, bank = current_job(), "second"
        await job.step_async("order", int)
        with suppress(TimeoutError):
            await limited(first_bank)
            bank = "late"
        await job.step_async("log", int)
        await job.step_async(bank, paid.append, bank)
        await job.sleep_async("pause", 1)
        return bank

    return flow


@pytest.mark.long("each run waits for its timeout")
@pytest.mark.parametrize(
    "limited", [fail_after, move_on_after, around_a_group, wait_for, wait_for_a_task, watchdog, like_async_timeout]
)
def test_any_timeout_between_two_steps_is_final(any_app, limited):
    paid = []
    assert (outcome(any_app, payment(limited, paid), soft_limit=600), paid) == ("second", ["second"])


async def timeout(work):
    async with asyncio.timeout(LIMIT):
        await work()


TIMEOUTS = [timeout, fail_after, move_on_after, around_a_group, wait_for, wait_for_a_task, watchdog, like_async_timeout]


def two_banks(limited, paid, slow_runs, parts="lag pay"):
    """Return a handler whose code outside the steps outlasts the timeout in some runs."""
    runs = []

    async def first_bank():
        for part in parts.split():
            if part != "lag":
                await current_job().step_async(part, note, paid if part == "pay" else [], "first")
            elif len(runs) in slow_runs:
                await asyncio.Event().wait()

    async def flow():
        runs.append(job := current_job())
        is_late = True
        with suppress(TimeoutError):
            await limited(first_bank)
            is_late = False
        await job.step_async("log", int)
        if is_late:
            await job.step_async("second", note, paid, "second")
        await job.sleep_async("pause", 1)
        await job.sleep_async("another", 1)

    return flow


async def note(done, what):
    """A step for use inside a timeout. Leveret warns if a timeout happens to end while a plain function runs."""
    done.append(what)


def only_in(slow_runs, limited, seconds=LIMIT):
    """Return a timeout that only these runs can reach, however slow the machine is."""
    runs = []

    async def limit(work):
        runs.append(1)
        with pytest.MonkeyPatch.context() as patch:
            patch.setitem(globals(), "LIMIT", seconds if len(runs) in slow_runs else 600)
            await limited(work)

    return limit


@pytest.mark.long("each run waits for its timeout")
@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("loop", LOOPS)
def test_any_timeout_before_its_first_step_is_final(loop, limited, monkeypatch):
    app, paid = app_with(loop, next(iter(FACTORIES)), monkeypatch), []
    assert (outcome(app, two_banks(limited, paid, {1})), paid) == (None, ["second"])


def test_later_runs_do_not_wait_for_a_timeout_of_asyncio_before_its_first_step(any_app):
    paid = []
    assert (outcome(any_app, two_banks(only_in({1}, timeout), paid, {1})), paid) == (None, ["second"])


@pytest.mark.parametrize("maker", MAKERS)
def test_each_branch_keeps_its_own_timeout_before_its_first_step(any_app, maker):
    paid, runs = [], []

    async def pay(number):
        is_slow = number % 2 and len(runs) == 1
        try:
            async with asyncio.timeout(0.005 if is_slow else 600):
                await asyncio.sleep(600 * is_slow)
                await current_job().step_async(f"a {number}", note, paid, f"{number} first")
        except TimeoutError:
            await current_job().step_async(f"b {number}", note, paid, f"{number} second")

    async def flow():
        runs.append(job := current_job())
        await asyncio.gather(*(MAKERS[maker](pay(number)) for number in range(4)))
        for number in range(4, 8):
            await pay(number)
        await job.sleep_async("pause", 1)

    assert outcome(any_app, flow, max_retries=0) is None
    assert sorted(paid) == [f"{number} {'second' if number % 2 else 'first'}" for number in range(8)]


@pytest.mark.long("24 timeouts")
@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("parts", ["lag pay", "quote lag pay", "pay lag"])
def test_a_run_whose_timeout_hides_a_kept_step_is_retried(app, limited, parts):
    paid = []
    assert (outcome(app, two_banks(only_in({2}, limited), paid, {2}, parts)), paid) == (None, ["first"])


@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("parts", ["lag pay", "quote lag pay", "pay lag"])
@pytest.mark.parametrize("loop", LOOPS)
def test_a_deadline_that_has_passed_leads_a_later_run_to_no_other_step(loop, limited, parts, monkeypatch):
    monkeypatch.setattr(passed_deadlines, "_PATIENCE", 0.01)
    app, paid = app_with(loop, next(iter(FACTORIES)), monkeypatch), []
    assert (outcome(app, two_banks(only_in({2, 3}, limited, -1), paid, {2, 3}, parts)), paid) == (None, ["first"])


@pytest.mark.parametrize("limited", [timeout, wait_for])
@pytest.mark.parametrize("other_way", ["ship", "refund"])
def test_a_run_that_leaves_a_stored_timeout_without_awaiting_takes_no_other_way(app, limited, other_way):
    done = []

    async def pay():
        await current_job().step_async("pay", int)
        if not done:  # as with a lock that is free in later runs
            timers_around()[0].when = 0
            asyncio.get_running_loop().call_soon(timers_around()[0].fire)
            await asyncio.Event().wait()

    async def flow():
        job, way = current_job(), "refund"
        with suppress(TimeoutError):
            await only_in((), limited)(pay)
            way = other_way
        await job.step_async(way, note, done, way)
        await job.sleep_async("pause", 1)

    end = outcome(app, flow)
    assert done == ["refund"]
    assert end is None if other_way == "refund" else 'has led an earlier run of the job to "refund"' in end.message


@pytest.mark.parametrize("rounds", [3, 20])
def test_no_step_begins_while_a_repeated_timeout_is_on_its_way_through_tasks(app, rounds):
    paid = []

    async def first_bank(has_fired):
        await current_job().step_async("quote", note, [], "quote")
        await (has_fired if paid else asyncio.Event()).wait()
        await current_job().step_async("pay", note, paid, "first")

    async def passing_on_slowly(_work):
        await current_job().step_async("order", int)
        with anyio.fail_after(LIMIT):
            task = asyncio.create_task(first_bank(has_fired := asyncio.Event()))
            try:
                await asyncio.shield(task)
            finally:
                has_fired.set()
                after(rounds, task.cancel)
                with anyio.CancelScope(shield=True):
                    await asyncio.wait([task])

    assert (outcome(app, two_banks(passing_on_slowly, paid, ())), paid) == (None, ["second"])


def after(rounds, action):
    """Call a function after so many rounds of the event loop."""
    asyncio.get_running_loop().call_soon(*((after, rounds - 1, action) if rounds else (action,)))


@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("slow_runs", [(), {2}])
@pytest.mark.parametrize("rounds", range(8))
def test_a_later_run_takes_no_other_way_in_whichever_round_its_timer_fires(app, limited, slow_runs, rounds):
    paid = []

    async def limit(work):
        async def soon():
            after(2, (lag := asyncio.Event()).set)
            await lag.wait()
            await work()

        await current_job().step_async("order", int)
        if LIMIT < 1:
            after(rounds, lambda: time.sleep(0.005))  # so the timer fires in the next round
        await limited(soon)

    assert (outcome(app, two_banks(only_in({2}, limit, 0.005), paid, slow_runs, "pay lag")), paid) == (None, ["first"])


@pytest.mark.parametrize("form", ["wait_for", "timeout", "child"])
def test_a_job_gets_a_kept_step_that_follows_an_await_after_its_deadline(any_app, form):
    paid = []
    child = any_app.task(name="child")(lambda: paid.append("first"))

    async def pay(job):
        await asyncio.sleep(0.001)
        await (job.call_async("a", child.args()) if form == "child" else job.step_async("a", note, paid, "first"))

    async def flow():
        job, left = current_job(), -1 if paid else 600
        try:
            if form == "wait_for":
                await asyncio.wait_for(pay(job), left)
            else:
                async with asyncio.timeout(left):
                    await pay(job)
        except TimeoutError:
            await job.step_async("b", note, paid, "second")
        await job.sleep_async("pause", 1)

    with pytest.warns(RuntimeWarning, match="waits inside a timeout") if form == "child" else nullcontext():
        end = outcome(any_app, flow)
    assert (end, paid) == (None, ["first"])


def paying_until(limited, limits, paid, seconds, monkeypatch):
    """Return a handler whose runs have these timeouts. The store is too slow for those under a minute."""
    has_ended, read, limits = threading.Event(), Entries.__init__, iter(limits)

    def read_late(*args):
        assert LIMIT >= 60 or has_ended.wait(60)
        read(*args)

    async def first_bank():
        await asyncio.sleep(seconds)
        paid.append("first")

    async def flow():
        if (limit := next(limits, None)) is None:
            return "it goes on forever"
        job = current_job()
        has_ended.clear()
        monkeypatch.setitem(globals(), "LIMIT", limit)
        try:
            await limited(lambda: job.step_async("a", first_bank))
            has_ended.set()
        except TimeoutError:
            has_ended.set()
            await job.step_async("b", note, paid, "second")
        await job.sleep_async("pause", 1)
        await job.sleep_async("another", 1)
        return None

    monkeypatch.setattr(Entries, "__init__", read_late)
    return flow


@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("later", [-1, 0.002])
def test_a_stored_timeout_may_end_again_before_the_store_has_answered(app, limited, later, monkeypatch):
    paid = []
    flow = paying_until(limited, [0.002, later, later], paid, 600, monkeypatch)
    assert (outcome(app, flow, max_retries=0), paid) == (None, ["second"])


@pytest.mark.parametrize("limited", [timeout, fail_after, move_on_after, like_async_timeout])
def test_a_stored_step_is_found_after_the_deadline_around_it(app, limited, monkeypatch):
    paid = []
    flow = paying_until(limited, [600, -1, -1, -1], paid, 0, monkeypatch)
    assert (outcome(app, flow, max_retries=0), paid) == (None, ["first"])


@pytest.mark.parametrize("limited", [timeout, fail_after])
@pytest.mark.parametrize("place", ["before", "after"])
def test_middleware_finds_its_stored_step_after_the_deadline_around_it(app, limited, place, monkeypatch):
    paid, ends = [], []
    flow = paying_until(limited, [600, -1, -1, -1], paid, 0, monkeypatch)

    @asynccontextmanager
    async def paying(_job):
        if place == "before":
            ends.append(await flow())
        yield
        if place == "after":
            ends.append(await flow())

    async def handler():
        pass

    assert (outcome(app, handler, max_retries=0, middleware=[paying]), ends, paid) == (None, [None], ["first"])


@pytest.mark.parametrize("limited", TIMEOUTS)
def test_a_job_takes_no_other_way_after_its_deadline_and_ends(app, limited, monkeypatch):
    paid = []
    end = outcome(app, paying_until(limited, [600] + [-1] * 30, paid, 0, monkeypatch))
    assert paid == ["first"]
    assert end is None or 'cannot go on to "b"' in end.message


def test_a_job_is_dead_if_the_deadline_in_its_own_loop_leaves_no_time_for_the_store(app, monkeypatch):
    paid = []
    flow = paying_until(fail_after, [600] + [-1] * 30, paid, 0, monkeypatch)
    end = outcome(app, lambda: asyncio.run(flow()))
    assert ('an earlier run of the job has come to "a"' in end.message, paid) == (True, ["first"])


@pytest.mark.parametrize("limited", [timeout, fail_after])
def test_a_store_that_is_too_slow_for_a_timeout_costs_no_attempt(app, limited, monkeypatch):
    paid = []
    flow = paying_until(limited, [600, 1, 600, 600], paid, 0, monkeypatch)
    assert (outcome(app, flow, max_retries=0), paid) == (None, ["first"])


@pytest.mark.long("each waits for its timeout")
@pytest.mark.parametrize(
    "limited", [each for each in TIMEOUTS if each is not watchdog]
)  # whose timer is another task's
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("parts", ["pay", "quote pay"])
def test_a_timeout_waits_until_a_result_is_stored_and_ends_the_next_step(loop, limited, parts, monkeypatch):
    app, paid = app_with(loop, next(iter(FACTORIES)), monkeypatch), []
    put_step, loops, late = Journal.put_step, [], []

    def put_late(journal, kind, name, members):
        if name in parts.split():
            late.append(name)
            is_over = threading.Event()
            loops[-1].call_soon_threadsafe(loops[-1].call_later, 0.2, is_over.set)  # after the timeout's timer
            assert is_over.wait(60)
        return put_step(journal, kind, name, members)

    async def limit(work):
        loops.append(asyncio.get_running_loop())
        await current_job().step_async("order", int)
        await limited(work)

    monkeypatch.setattr(Journal, "put_step", put_late)
    assert outcome(app, two_banks(limit, paid, (), parts)) is None
    assert late in (parts.split()[:1], [])  # a slow machine may not get to the first step in time
    assert paid == ["first" if late == ["pay"] else "second"]


@pytest.mark.parametrize("rounds", range(40))
def test_a_step_does_not_begin_between_the_timer_of_anyio_and_its_cancellation(app, rounds):
    paid = []

    async def flow():
        job, lag = current_job(), asyncio.Event()
        await job.step_async("order", int)
        with anyio.move_on_after(0.01) as scope:
            after(rounds, lambda: time.sleep(0.01))  # so the timer fires in the next round of the loop
            if paid:
                after(1, lag.set)
            await lag.wait()
            await job.step_async("a", note, paid, "first")
        if scope.cancelled_caught:
            await job.step_async("b", note, paid, "second")
        await job.sleep_async("pause", 1)

    assert (outcome(app, flow), paid) == (None, ["second"])


@pytest.mark.parametrize("slow_runs", [{1}, {2}, {2, 3}, {1, 2, 3}])
def test_a_timeout_around_no_step_leaves_other_timeouts_and_deployments_alone(app, slow_runs):
    runs, done = [], []

    async def flow():
        runs.append(job := current_job())
        try:
            async with asyncio.timeout(0.001):
                if len(runs) in slow_runs:
                    await asyncio.Event().wait()
        except TimeoutError:
            await job.step_async("miss", int)
        async with asyncio.timeout(600):
            await job.step_async(f"renamed {len(runs)}", note, done, len(runs))
        await job.sleep_async("pause", 1)
        await job.sleep_async("another", 1)

    assert (outcome(app, flow, max_retries=0), done) == (None, [1, 2, 3])


@pytest.mark.parametrize(("slow_run", "bank"), [(1, "second"), (2, "first")])
def test_a_timeout_is_known_again_after_a_deployment_has_changed_its_function(app, slow_run, bank):
    paid = []

    async def old(work):
        await timeout(work)

    async def new(work):
        await current_job().step_async("added", int)
        await timeout(work)

    new.__code__ = new.__code__.replace(co_name="old")
    versions = iter([old])
    limited = only_in({slow_run}, lambda work: next(versions, new)(work))  # noqa: PLW0108 - for each run
    assert (outcome(app, two_banks(limited, paid, {slow_run})), paid) == (None, [bank])


@pytest.mark.parametrize("then", ["raise", "pause", "renamed pause"])
@pytest.mark.parametrize("seconds", [0, 0.001])
def test_a_step_runs_if_the_handler_tries_again_after_a_timeout_before_it(app, then, seconds):
    runs = []

    async def flow():
        runs.append(job := current_job())
        for attempt in range(3):
            try:
                async with asyncio.timeout(seconds if len(runs) == 1 else 600):
                    await asyncio.sleep(600 if len(runs) == 1 else 0)
                    return await job.step_async("pay", int, attempt)
            except TimeoutError:
                if then == "raise":
                    await job.step_async("alert", int)
                    raise
                await job.sleep_async(f"{'pause' if len(runs) == 1 else then} {attempt}", int(len(runs) == 1))
        return None

    assert outcome(app, flow) == (0 if then == "raise" else 1)


def test_a_failure_that_a_finished_task_has_caught_is_final_for_its_sibling(any_app):
    paid, divisors = [], [1, 1, 0, 0]

    async def flow():
        job, has_paid = current_job(), asyncio.Queue()

        async def first():
            try:
                await job.step_async("a", lambda: paid.append("first" * (1 // divisors.pop())))
            except ZeroDivisionError:
                return has_paid.put_nowait(0)
            return has_paid.put_nowait(1)

        async def second():
            if not await has_paid.get():
                await job.step_async("b", paid.append, "second")
                await job.step_async("mail", lambda: 1 // divisors.pop())

        await asyncio.gather(first(), second())

    assert (outcome(any_app, flow), paid) == (None, ["second"])


def test_the_step_that_has_won_a_race_wins_in_later_runs(app):
    orders = []

    @app.task
    async def flow():
        job, decided = current_job(), asyncio.Event()

        async def slow():
            await decided.wait()
            await asyncio.sleep(0.005)  # the store counts milliseconds
            return "slow"

        orders.append([])
        calls = job.step_async("slow", slow), job.step_async("fast", str, "fast")
        await job.step_async("begin", int)
        for each in asyncio.as_completed([asyncio.create_task(call) for call in calls]):
            orders[-1].append(await each)
            decided.set()
        if len(orders) == 1:
            raise leveret.RetryAfter(0)

    with app.worker(threads=1):
        flow.send().result(60)
    assert orders == [["fast", "slow"]] * 2


def test_going_on_while_the_thread_of_a_cancelled_step_runs_gives_a_warning(app):
    async def flow():
        job, loop, over = current_job(), asyncio.get_running_loop(), threading.Event()
        with suppress(TimeoutError):
            async with asyncio.timeout(600) as limit:
                await job.step_async("a", lambda: loop.call_soon_threadsafe(limit.reschedule, 0) and over.wait())
        await job.step_async("b", over.set)

    with pytest.warns(RuntimeWarning, match="still runs in its thread"):
        assert outcome(app, flow) is None


@pytest.mark.parametrize("limited", [fail_after, wait_for])
@pytest.mark.parametrize("follows_a_step", [False, True])
def test_a_timeout_is_final_in_a_loop_that_the_handler_has_made(app, limited, follows_a_step):
    paid = []

    async def first_bank():
        await current_job().step_async("quote", note, [], "quote")
        await asyncio.sleep(0 if paid else 600)
        await current_job().step_async("first", paid.append, "first")

    def flow():
        if follows_a_step:
            current_job().step("order", int)
        try:
            asyncio.run(limited(first_bank))
        except TimeoutError:
            current_job().step("second", paid.append, "second")
        current_job().sleep("pause", 1)

    assert (outcome(app, flow), paid) == (None, ["second"])


def test_a_run_that_leaves_the_block_before_its_timeout_is_dead(app):
    paid = []
    end = outcome(app, payment(fail_after, paid, pays_inside=False))
    assert paid == ["second"]
    assert end == "second" or 'a timeout has led an earlier run of the job to "log"' in end.message


def test_a_timeout_that_is_kept_by_its_number_holds_for_another_library(app):
    paid = []

    async def limited(work):
        await (like_async_timeout if paid else wait_for)(work)

    flow = payment(limited, paid)
    assert (outcome(app, flow, soft_limit=600), paid) == ("second", ["second"])


def test_a_timeout_that_has_not_changed_the_way_need_not_happen_again(app):
    runs = []

    async def flow():
        runs.append(job := current_job())
        with anyio.move_on_after(LIMIT):
            with anyio.CancelScope(shield=True):  # the store may be slow
                await job.step_async("ask", int)
            await asyncio.sleep(600 if len(runs) == 1 else 0)
        await job.sleep_async("pause", 1)
        return await job.step_async("end", str, "done")

    assert outcome(app, flow) == "done"


def test_a_timeout_around_no_call_binds_no_later_run(app):
    runs = []

    async def flow():
        runs.append(job := current_job())
        await job.step_async("first", int)
        if len(runs) == 1:
            with suppress(TimeoutError):
                await fail_after(anyio.sleep_forever)
            await job.sleep_async("pause", 1)
        return await job.step_async("end", str, "done")

    assert outcome(app, flow) == "done"


@pytest.mark.filterwarnings("ignore:.*will be retried")
@pytest.mark.parametrize(("method", "end"), [("step_async", "paid"), ("undo_async", "rejected")])
def test_a_timeout_that_is_raised_again_is_retried_unless_an_undo_has_followed(app, method, end):
    alerts = []

    async def flow():
        try:
            with anyio.fail_after(600 if alerts else LIMIT):
                return await current_job().step_async("p" * 255, asyncio.sleep, 0 if alerts else 600, "paid")
        except TimeoutError:
            await getattr(current_job(), method)("alert", alerts.append, 1)
            raise

    found = outcome(app, flow)
    assert getattr(found, "reason", found) == end


@pytest.mark.filterwarnings("ignore:.*other branches may be unfinished")
@pytest.mark.parametrize(("maker", "times_out"), [*((each, False) for each in MAKERS), ("plain", True)])
def test_no_step_of_a_failed_gather_follows_the_undo(any_app, maker, times_out):
    done = []

    async def flow():
        job, failed = current_job(), asyncio.Event()

        async def pay():
            await job.step_async("authorize", failed.wait)
            await job.step_async("charge", done.append, "charge")

        async def above():
            await asyncio.gather(MAKERS[maker](pay()))

        async def reserve():
            if times_out:
                await fail_after(lambda: job.step_async("reserve", asyncio.sleep, 600))
            await job.step_async("reserve", lambda: 1 / 0)

        try:
            await asyncio.gather(*map(MAKERS[maker], (above(), reserve())))
        except ZeroDivisionError, TimeoutError:
            failed.set()
            await job.undo_async("refund", done.append, "refund")
            await job.sleep_async("pause", 1)

    assert (outcome(any_app, flow), done) == (None, ["refund"])


@pytest.mark.parametrize("maker", MAKERS)
def test_a_step_that_fails_before_its_sibling_has_begun_is_retried(any_app, maker):
    divisors = [1, 0]

    async def divide():
        return 1 // divisors.pop()

    async def flow():
        job = current_job()
        await job.step_async("first", int)
        return await asyncio.gather(*map(MAKERS[maker], (job.step_async("divide", divide), job.sleep_async("nap", 0))))

    assert outcome(any_app, flow) == [1, None]


def test_a_python_whose_asyncio_has_other_insides_runs_no_step(app, monkeypatch):
    done = []

    async def flow():
        await current_job().step_async("charge", done.append, "charge")

    code = asyncio.gather.__code__
    renamed = [each.replace(co_qualname="other") if isinstance(each, type(code)) else each for each in code.co_consts]
    monkeypatch.setattr(asyncio.gather, "__code__", code.replace(co_consts=tuple(renamed)))
    internals.check_internals.cache_clear()
    assert ("cannot follow asyncio.gather in" in outcome(app, flow).message, done) == (True, [])


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("ending", ["return", "raise", "wait"])
def test_a_failed_step_does_not_keep_the_handlers_variables(is_async, ending):
    app = leveret.App("memory://", middleware=[lambda _job: nullcontext()])
    variables = []

    def plain():
        variables.append(weakref.ref(_large := set()))
        try:
            current_job().step("divide", divmod, 1, 0)
        except ZeroDivisionError:
            current_job().undo("release", int)
            current_job().sleep("pause", 0.05 * (ending == "wait"))
            if ending == "raise":
                raise

    async def coroutine():
        variables.append(weakref.ref(_large := set()))
        try:
            await current_job().step_async("divide", divmod, 1, 0)
        except ZeroDivisionError:
            await current_job().undo_async("release", int)
            await current_job().sleep_async("pause", 0.05 * (ending == "wait"))
            if ending == "raise":
                raise

    flow = app.task(name="flow")(coroutine if is_async else plain)
    gc.disable()
    try:
        with app.worker(threads=1):
            with suppress(leveret.JobDead):
                flow.send().result(60)
            until(lambda: all(each() is None for each in variables), "the variables are freed")
    finally:
        gc.enable()


def test_a_worker_warns_at_its_start_of_a_unique_child(app, caplog):
    unique = app.task(name="unique", unique_until="end")(lambda _number: None)
    usual = app.task(name="usual")(lambda: None)

    @app.task(name="flow")
    def _flow():
        current_job().call("one", usual.args())
        current_job().start("many", [unique.args(number) for number in range(3)])

    with app.worker(threads=1):
        usual.send().result(60)
    (text,) = (each.message for each in caplog.records if getattr(each, "event", "") == "unfit_child")
    assert text.startswith('"flow" cannot start "unique" as a child')
