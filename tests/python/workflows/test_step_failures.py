"""What follows from the failure of a step. test_programs.py tries the rule on generated programs."""

from __future__ import annotations

import asyncio
import errno
import threading
import time
from collections import Counter
from contextlib import suppress

import httpx
import leveret
import pydantic
import pytest
from django.core.exceptions import ValidationError
from leveret import current_job
from leveret._jobs.steps_format import entries
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.processes import until


@pytest.fixture
def app():
    return leveret.App("memory://")


class Shop:
    def __init__(self):
        self.tries = Counter()
        self.done = []

    def flaky(self, what, error=ConnectionError):
        """Fail the first time."""
        self.tries[what] += 1
        if self.tries[what] == 1:
            raise error
        self.done.append(what)

    async def hang(self, what):
        self.tries[what] += 1
        await asyncio.Event().wait()


@pytest.fixture
def shop():
    return Shop()


def test_a_failure_that_a_later_run_raises_again_says_where_it_was_first_raised(app, shop):
    @app.task
    def order():
        try:
            current_job().step("label", shop.flaky, "label")
        except ConnectionError:
            current_job().sleep("refund", 60)
            raise

    with Engine(app) as engine:
        job = order.send()
        engine.advance(3600)
        with pytest.raises(leveret.JobDead) as dead:
            job.result(0)
    assert ", in flaky\n" in dead.value.error


def outcome(app, function, **settings):
    task = app.task(name="flow", **settings)(function)
    with Engine(app) as engine:
        job = task.send()
        engine.advance(3600)
        try:
            return job.result(0)
        except leveret.JobDead as dead:
            return dead


@pytest.mark.parametrize("in_a_step", [True, False])
def test_a_failure_that_is_raised_after_an_undo_makes_the_job_dead_at_once(app, shop, in_a_step):
    def flow():
        try:
            current_job().step("charge", shop.flaky, "charge") if in_a_step else shop.flaky("charge")
        except ConnectionError:
            current_job().undo("release", shop.done.append, "release")
            raise

    dead = outcome(app, flow)
    assert (dead.reason, dead.attempts, dead.type, shop.done) == ("rejected", 1, "ConnectionError", ["release"])
    assert "job.call" in dead.notes[-1]


@pytest.mark.parametrize("booked", [False, True])
@pytest.mark.parametrize("charge", ["inside", "after"])
def test_an_exception_from_outside_the_steps_is_final_after_an_undo(app, shop, booked, charge):
    def flow():
        job = current_job()
        if booked:
            job.step(f"new in run {len(shop.done)}", int)  # as a deployment may add it
            job.step("book", int)
        try:
            shop.flaky("read")
            if charge == "inside":
                job.step("charge", shop.done.append, "charge")
        except ConnectionError:
            job.step("alert", int)
            job.undo("release", shop.done.append, "release")
            job.sleep("pause", 1)
            return job.step("sorry", str, "undone")
        return "paid" if booked else job.step("charge", shop.done.append, "charge")

    end = outcome(app, flow)
    assert shop.done == ["release", "read"]
    assert end == "undone" if charge == "inside" else 'the undo "release"' in end.error


def test_an_undo_after_an_exception_that_each_run_raises_may_be_renamed(app, shop):
    def flow():
        job = current_job()
        try:
            1 / job.step("count", int)
        except ZeroDivisionError:
            job.undo(f"release {len(shop.done)}", shop.done.append, "release")
        job.sleep("pause", 1)
        return job.step("end", str, "done")

    assert outcome(app, flow) == "done"


def test_the_undo_of_one_branch_leaves_its_sibling_alone(app, shop):
    async def order(name):
        job = current_job()
        await job.step_async(f"book {name}", int)
        try:
            shop.flaky("read") if name == "a" else await job.sleep_async("pause", 1)
            return await job.step_async(f"charge {name}", str, "paid")
        except ConnectionError:
            return await job.undo_async(f"release {name}", str, "undone")

    async def flow():
        return await asyncio.gather(order("b"), order("a"))

    assert outcome(app, flow) == ["paid", "undone"]


def test_a_failure_of_the_last_attempt_is_one_in_later_runs_too(app):
    def flow():
        job = current_job()
        try:
            job.step("charge", lambda: 1 / 0)
        except ZeroDivisionError:
            if not job.last_attempt:
                raise
            job.sleep("pause", 1)
        return job.last_attempt

    assert outcome(app, flow, max_retries=2) is False


def test_a_result_that_cannot_be_kept_is_logged_although_the_handler_goes_on(app, caplog):
    def flow():
        with suppress(Exception):
            current_job().step("charge", object)

    assert (outcome(app, flow), "the function has run" in caplog.text) == (None, True)


def test_an_undo_does_not_run_for_a_job_that_asks_to_come_back(app, shop):
    def flow():
        try:
            current_job().step("work", shop.flaky, "work", leveret.RetryAfter(1))
        finally:
            current_job().undo("unlock", shop.done.append, "unlock")

    assert (outcome(app, flow), shop.done) == (None, ["work", "unlock"])


def test_a_job_that_undoes_in_its_last_attempt_does_not_come_back_even_by_a_replay(app, shop):
    def pay():
        if not shop.done:
            raise leveret.RetryAfter(1)
        shop.done.append("pay")

    @app.task(max_retries=1)
    def flow():
        try:
            current_job().step("pay", pay)
        finally:
            current_job().undo("release", shop.done.append, "release")

    with Engine(app) as engine:
        job = flow.send()
        for _ in range(2):
            connection_of(app).client().replay("default", [], all=True)
            engine.advance(60)
            assert (job.state(), shop.done) == ("dead", ["release"])


def test_a_task_that_never_starts_twice_gets_no_retry_for_a_kept_step(app, shop):
    def flow():
        current_job().step("book", int)
        current_job().step("charge", shop.flaky, "charge")

    assert (outcome(app, flow, max_crashes=1, max_retries=0).type, shop.done) == ("ConnectionError", [])


def test_a_failed_start_is_final(app, shop):
    child = app.task(name="child")(lambda: None)

    def flow():
        with suppress(ConnectionError):
            return len(current_job().start("parts", (shop.flaky("list") or child.args() for _ in "a")))
        current_job().sleep("pause", 1)
        return "none"

    assert (outcome(app, flow), shop.tries["list"]) == ("none", 1)


def test_tries_under_one_name_all_fail_again_in_later_runs(app, shop):
    def flow():
        for _ in range(3):
            with suppress(ZeroDivisionError):
                return current_job().step("divide", lambda: shop.done.append("try") or 1 / 0)
        current_job().sleep("pause", 1)
        return "gave up"

    assert (outcome(app, flow), shop.done) == ("gave up", ["try"] * 3)


@pytest.mark.parametrize(("failures", "interrupted", "result"), [(3, None, "gave up"), (2, 1, "paid")])
def test_tries_under_one_name_may_have_steps_between_them(app, shop, failures, interrupted, result):
    def charge():
        shop.tries["charge"] += 1
        return "paid" if shop.tries["charge"] > failures else 1 / 0

    def flow():
        for number in range(3):
            with suppress(ZeroDivisionError):
                return current_job().step("charge", charge)
            current_job().step(f"log {number}", shop.flaky if number == interrupted else str, "log")
        current_job().sleep("pause", 1)
        return "gave up"

    assert (outcome(app, flow), shop.tries["charge"]) == (result, 3)


def test_an_older_sibling_does_not_make_a_failure_final(app, shop):
    async def flow():
        job, failed = current_job(), asyncio.Event()

        async def charge():
            try:
                await job.step_async("charge", shop.flaky, "charge")
            finally:
                failed.set()

        async def sibling():
            await failed.wait()
            await job.sleep_async("no time", 0)

        for each in await asyncio.gather(charge(), sibling(), return_exceptions=True):
            if each is not None:
                raise each

    assert (outcome(app, flow), shop.done) == (None, ["charge"])


async def with_wait_for(step):
    await asyncio.wait_for(step, 0.5)


async def with_timeout(step):
    async with asyncio.timeout(0.5):
        with suppress(Exception):  # it must not see a TimeoutError in later runs either
            await step


@pytest.mark.parametrize("limited", [with_wait_for, with_timeout])
def test_a_timeout_around_a_step_is_final_and_later_runs_do_not_wait_for_it(app, shop, limited):
    waited = []

    async def flow():
        job = current_job()
        await job.step_async("first", int)
        began = time.monotonic()
        try:
            await limited(job.step_async("bank a", shop.hang, "bank a"))
        except TimeoutError:
            waited.append(time.monotonic() - began >= 0.5)
            await job.step_async("bank b", shop.done.append, "bank b")
        await job.sleep_async("pause", 1)

    assert (outcome(app, flow), shop.tries, shop.done, waited) == (None, {"bank a": 1}, ["bank b"], [True, False])


@pytest.mark.parametrize("ships", [False, True])
def test_a_timeout_between_two_steps_is_final(app, shop, ships):
    async def flow():
        job = current_job()
        try:
            async with asyncio.timeout(3600) as timeout:
                await job.step_async("charge", int)
                if not shop.done:
                    timeout.reschedule(asyncio.get_running_loop().time() + 0.001)
                await asyncio.sleep(0 if shop.done else 30)
                return ships and await job.step_async("ship", shop.done.append, "ship")
        except TimeoutError:
            await job.step_async("refund", shop.done.append, "refund")
        await job.sleep_async("pause", 1)
        return "refunded"

    assert (outcome(app, flow), shop.done) == ("refunded", ["refund"])


def test_an_undo_waits_for_the_thread_of_a_step_that_has_timed_out(app, shop):
    timed_out = threading.Event()

    async def flow():
        job, loop = current_job(), asyncio.get_running_loop()

        def charge():
            loop.call_soon_threadsafe(lambda: timeout.reschedule(loop.time() + 0.001))
            assert timed_out.wait(30)
            time.sleep(0.05)  # an undo that does not wait runs now
            shop.done.append("charge")

        try:
            async with asyncio.timeout(3600) as timeout:
                await job.step_async("charge", charge)
        except TimeoutError:
            timed_out.set()
            await job.undo_async("refund", shop.done.append, "refund")

    assert (outcome(app, flow), shop.done) == (None, ["charge", "refund"])


@pytest.mark.filterwarnings("ignore:.*other branches may be unfinished")
@pytest.mark.parametrize("undoes", [False, True])
def test_a_branch_of_a_failed_gather_finishes_its_step_and_begins_none_after_an_undo_or_the_end(app, shop, undoes):
    async def flow():
        job, begun, failed = current_job(), threading.Event(), asyncio.Event()

        async def hold():
            begun.set()
            await failed.wait()
            await asyncio.sleep(0.05)  # a handler that does not wait goes on now
            shop.done.append("hold")

        async def book():
            await job.step_async("hold", hold)
            await job.step_async("confirm", shop.done.append, "confirm")

        try:
            await asyncio.gather(book(), job.step_async("pay", lambda: begun.wait(30) and shop.flaky("pay")))
        except ConnectionError:
            failed.set()
            if undoes:
                await job.undo_async("release", shop.done.append, "release")
                await job.sleep_async("pause", 1)
                await job.step_async("mail", int)

    assert (outcome(app, flow), shop.done) == (None, ["hold", *["release"] * undoes])


async def takes_the_first(job, _child):
    for each in asyncio.as_completed([job.step_async(name, int) for name in "ab"]):
        await each


async def waits_for_the_first(job, _child):
    await asyncio.wait([asyncio.create_task(job.step_async("a", int))], return_when=asyncio.FIRST_COMPLETED)


async def limits_a_wait(job, _child):
    await asyncio.wait_for(job.sleep_async("pause", 100), 60)


async def undoes_gathered_children(job, child):
    try:
        await asyncio.gather(job.call_async("a", child.args(0)), job.call_async("b", child.args(1)))
    except leveret.JobFailed:
        await job.call_async("undo", child.args(1))


async def only_waits(job, _child):
    await asyncio.gather(job.sleep_async("pause", 1), job.step_async("a", int))


@pytest.mark.parametrize(
    ("way", "remedy"),
    [
        (takes_the_first, "inside one step"),
        (waits_for_the_first, "inside one step"),
        (limits_a_wait, "use job.timeout instead"),
        (undoes_gathered_children, ".ends()"),
        (only_waits, None),
    ],
)
def test_a_likely_mistake_gives_one_warning(app, recwarn, way, remedy):
    child = app.task(name="child", max_retries=0)(lambda number: 1 / number)

    async def flow():
        await way(current_job(), child)

    assert outcome(app, flow, soft_limit=600) is None
    texts = [str(each.message) for each in recwarn if '"flow"' in str(each.message)]
    assert [each.endswith(remedy) for each in texts] == ([True] if remedy else [])


def test_a_timeout_around_the_wait_for_children_is_final_and_ends_that_wait(app, shop):
    child = app.task(name="child")(lambda: 1).options(delay=100)

    async def flow():
        job, may_end = current_job(), asyncio.Event()
        children = await job.start_async("bank a", [child.args()])

        async def busy():
            await asyncio.to_thread(until, lambda: job._steps.loop._raised and True, "the children are missed")  # noqa: SLF001
            timeout.reschedule(asyncio.get_running_loop().time() + 0.001)
            await may_end.wait()

        beside = asyncio.create_task(job.step_async("busy", busy))  # the job cannot leave its thread
        await asyncio.sleep(0)  # lets it begin
        try:
            async with asyncio.timeout(3600) as timeout:
                return await children.results_async(timeout=150)
        except TimeoutError:
            may_end.set()
            await beside
            await job.step_async("bank b", shop.done.append, "bank b")
        shop.tries["runs"] += 1
        await job.sleep_async("pause", 200)
        return "late", await children.results_async()

    assert (outcome(app, flow), shop.done, shop.tries["runs"]) == (("late", [1]), ["bank b"], 2)


@pytest.mark.parametrize("then", ["return", "undo", "await"])
@pytest.mark.parametrize("nested", [False, True])
def test_a_wait_that_a_failed_gather_has_left_behind_counts_only_if_it_is_awaited(app, shop, then, nested):
    async def flow():
        job, has_waited = current_job(), asyncio.Event()
        shop.tries["runs"] += 1

        async def nap():
            try:
                await job.sleep_async("nap", 60)
            finally:
                has_waited.set()

        async def above():
            await asyncio.gather(nap())

        left = asyncio.create_task(above() if nested else nap())
        try:
            await asyncio.gather(left, job.step_async("charge", shop.flaky, "charge"))
        except ConnectionError:
            await has_waited.wait()
            if then == "await":
                await job.step_async("alert", int)
            try:
                if then == "await":
                    await left
            finally:
                if then != "return":
                    await job.undo_async("release", shop.done.append, shop.tries["runs"])
            return "declined"

    assert outcome(app, flow, max_retries=0) == "declined"
    assert shop.done == {"return": [], "undo": [1], "await": [2]}[then]


@pytest.mark.parametrize("first", ["step", "child"])
def test_a_child_that_fails_later_does_not_replace_the_failure_of_a_gather(app, shop, first):
    fails = app.task(name="fails", max_retries=0)(lambda what: {}[what])

    async def flow():
        job = current_job()
        late = job.call_async("late", fails.options(delay=100).args("late"))
        try:
            if first == "step":
                await asyncio.gather(late, job.step_async("early", fails, "early"))
            else:
                await asyncio.gather(late, job.call_async("early", fails.args("early"), timeout=50))
        except (KeyError, leveret.JobDead) as error:
            shop.done.append("'early'" in str(error))
        for number in range(3):
            await job.sleep_async(f"pause {number}", 200)

    assert (outcome(app, flow), set(shop.done)) == (None, {True})


async def grouped(*branches):
    async with asyncio.TaskGroup() as group:
        for each in branches:
            group.create_task(each)


@pytest.mark.parametrize("together", [asyncio.gather, grouped])
def test_a_retry_waits_for_the_steps_that_have_begun(app, shop, together):
    begun, failed = threading.Event(), threading.Event()

    def slow():
        shop.tries["slow"] += 1
        begun.set()
        assert failed.wait(30)
        time.sleep(0.05)  # a retry that does not wait begins now

    async def flow():
        job = current_job()
        try:
            await together(
                job.step_async("slow", slow), job.step_async("a", lambda: begun.wait(30) and shop.flaky("a"))
            )
        finally:
            failed.set()

    assert (outcome(app, flow), shop.tries) == (None, {"slow": 1, "a": 2})


def test_plain_functions_of_many_jobs_do_not_hold_up_the_steps_of_another(app):
    together = threading.Barrier(41)

    @app.task
    async def flow():
        await current_job().step_async("meet", together.wait, 30)

    with app.worker(threads=1):
        assert list(flow.send_many([()] * 41).results(60)) == [None] * 41


def test_further_plain_functions_of_one_job_wait_for_its_32_threads(app):
    together, places = threading.Barrier(32), threading.Semaphore(32)

    def meet():
        assert places.acquire(blocking=False)
        together.wait(30)
        places.release()

    async def flow():
        return len(await asyncio.gather(*(current_job().step_async(f"meet {n}", meet) for n in range(96))))

    assert outcome(app, flow) == 96


def test_a_stopping_worker_parks_a_job_only_when_the_grace_may_not_last_for_a_step(app, shop):
    @app.task
    def flow(seconds: float):
        job = current_job()
        job.step("first", lambda: shop.tries.update([seconds]) or (until(lambda: job.stopping, "it stops") and None))
        job.step("second", time.sleep, seconds)
        job.step("third", shop.done.append, seconds)

    for seconds, grace, state in (0, 600, "succeeded"), (1, 3, "queued"):
        with app.worker(threads=1) as worker:
            job = flow.send(seconds)
            until(lambda: shop.tries[seconds], "the job has begun")  # noqa: B023 - called here
            worker.stop(grace)
        assert job.state() == state
    assert shop.done == [0]


# What is kept of an exception


def read_in_both_runs(app, function, read):
    seen = []

    def flow():
        try:
            current_job().step("ask", function)
        except Exception as error:  # noqa: BLE001 - the test's
            seen.append(read(error))
            client, job = connection_of(app).client(), current_job()
            job.step("note", int)
            assert b"hush" not in b"".join(each[1] for each in entries(client, f"job {job.id} 0"))
            job.sleep("pause", 1)

    return outcome(app, flow), seen


def declined():
    request = httpx.Request("POST", "http://bank.invalid/", headers={"Authorization": "hush"})
    httpx.Response(402, json={"code": 51}, headers={"Set-Cookie": "hush"}, request=request).raise_for_status()


def missing():
    raise FileNotFoundError(errno.ENOENT, "no file", "a.txt") from KeyError(1)


def invalid():
    raise ValidationError({"name": ["too long"]})


def several():
    raise ExceptionGroup("both", [KeyError("a"), ExceptionGroup("inner", [OSError(5, "b")])])


class Order(pydantic.BaseModel):
    count: pydantic.PositiveInt
    items: list[int]

    @pydantic.field_validator("items")
    @classmethod
    def check(cls, _items):
        raise ValueError("sold out")


class CodedError(OSError):
    def __new__(cls, **facts):
        return super().__new__(cls, facts["code"])

    def __init__(self, **facts):
        vars(self).update(facts)


def coded(**facts):
    raise CodedError(code=51, **facts)


MANY = {f"a{number}": number for number in range(3000)}


@pytest.mark.parametrize(
    ("function", "read"),
    [
        (lambda: Order(count=0, items=[]), lambda e: (type(e), str(e), e.json())),
        (lambda: Order(items=["x" * 20_000] * 300), lambda e: (type(e), e.errors(include_input=False)[:9])),
        (lambda: coded(**MANY), lambda e: (type(e), e.code, e.a2999)),
        (declined, lambda e: (e.response.status_code, e.response.is_client_error, e.response.json(), str(e))),
        (missing, lambda e: (type(e), e.errno, e.filename, str(e), repr(e.__cause__))),
        (invalid, lambda e: e.message_dict),
        (several, lambda e: repr(e.subgroup(OSError))),
    ],
)
def test_a_kept_exception_has_its_plain_values(app, function, read):
    result, (first, second) = read_in_both_runs(app, function, read)
    assert (result, second) == (None, first)


@pytest.mark.parametrize("read", [lambda e: e.response.headers, lambda e: e.request.url])
def test_reading_what_was_not_kept_makes_the_job_dead_and_names_the_step(app, read):
    dead, _ = read_in_both_runs(app, declined, read)
    assert (dead.reason, 'of the step "ask"' in dead.message) == ("rejected", True)


@pytest.mark.parametrize(
    ("facts", "read"),
    [
        ({"body": MANY}, lambda e: e.body.get("a2999")),
        ({"body": "x" * 20_000}, lambda e: e.body == "declined"),
        ({f"a{number}": "x" * 16_000 for number in range(100)}, lambda e: e.a99[0]),
        ({"body": {"a": {"b": {"c": {"d": {"e": 1, "f": object()}}}}}}, lambda e: e.body["a"]["b"]["c"]["d"]["e"]),
    ],
    ids=["many keys", "a long value", "many values", "deep"],
)
def test_reading_what_was_too_large_to_keep_makes_the_job_dead(app, facts, read):
    dead, _ = read_in_both_runs(app, lambda: coded(**facts), read)
    assert 'of the step "ask"' in dead.message


@pytest.mark.parametrize("otherwise", ["release", "other bank"])
def test_an_exception_whose_class_is_renamed_may_not_lead_another_way(app, shop, otherwise):
    class DeclinedError(Exception):
        pass

    def flow():
        job = current_job()
        try:
            job.step("charge", shop.flaky, "charge", DeclinedError)
        except DeclinedError:
            job.undo("release", shop.done.append, "release")
        except Exception:  # noqa: BLE001 - the test's
            job.step(otherwise, shop.done.append, otherwise)
        DeclinedError.__qualname__ = "Renamed"
        job.sleep("pause", 1)

    end = outcome(app, flow)
    assert shop.done == ["release"]
    assert end is None if otherwise == "release" else "DeclinedError" in end.message


def test_a_job_that_has_gone_on_from_a_wrong_value_ignores_the_correction(app):
    @app.task
    def flow() -> int:
        try:
            answer = current_job().receive("sum", type=int)
        except leveret.ResultMismatch:
            answer = -1
        current_job().sleep("later", 60)
        return answer

    with Engine(app) as engine:
        job = flow.send()
        job.tell("sum", "many")
        engine.run_until_idle()
        job.tell("sum", 7)
        engine.advance(60)
        assert job.result(0) == -1


def test_an_object_in_a_stored_exception_lasts_when_an_outer_step_stores_it_again(app):
    seen, shop = [], Shop()

    def inner():
        raise httpx.HTTPStatusError("busy", request=None, response=httpx.Response(503))

    def outer():
        try:
            current_job().step("inner", inner)
        except httpx.HTTPStatusError:
            current_job().undo("undo", int)
            shop.flaky("outer", leveret.RetryAfter(1))
            raise

    @app.task
    def flow():
        try:
            current_job().step("outer", outer)
        except httpx.HTTPStatusError as error:
            seen.append(error.response.status_code)
            current_job().sleep("later", 1)

    with Engine(app) as engine:
        flow.send()
        engine.advance(100)
    assert seen == [503, 503]
