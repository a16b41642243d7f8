"""Steps, sleeps and values that a job is told, on the test kit's clock."""

from __future__ import annotations

import asyncio
import functools
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal

import leveret
import pytest
from leveret import current_job
from leveret._base.clock import now
from leveret._jobs.steps_format import entries, last_gates
from leveret._tasks.publishing import connection_of
from leveret._workflows.journal import journal
from leveret._workflows.run import Run
from leveret.testing import Engine
from support.processes import until

DAY = 86_400


@dataclass
class Invoice:
    total: Decimal
    due: date


@pytest.fixture
def app():
    return leveret.App("memory://")


@pytest.fixture
def calls():
    return Counter()


def client_of(app):
    return connection_of(app).client()


def death_of(job):
    with pytest.raises(leveret.JobDead) as raised:
        job.result(0)
    return raised.value


def run_once(app, function, *, passing=3600, **settings):
    """Run a function as a job, and return its result or its JobDead."""
    task = app.task(name="flow", **settings)(function)
    with Engine(app) as engine:
        job = task.send()
        engine.advance(passing)
        return job.result(0) if job.state() == "succeeded" else death_of(job)


def rejection(app, function):
    """Return the text of the error with which a function's job is dead in its first attempt."""
    dead = run_once(app, function)
    assert (dead.reason, dead.attempts) == ("rejected", 1)
    return f"{dead.type}: {dead.message}"


# Steps


def test_a_step_runs_once_and_other_code_in_each_run(app, calls):
    def flow():
        job = current_job()
        calls["outside"] += 1
        job.step("count", calls.update, ["step"])
        job.sleep("first", 10)
        job.sleep("second", timedelta(seconds=10))
        return job.retry_count

    assert run_once(app, flow, max_retries=0) == 0
    assert calls == {"outside": 3, "step": 1}


def invoice() -> Invoice:
    return Invoice(Decimal("1.50"), date(2027, 1, 4))


def scaled(factor: int, *, name: str) -> dict[int, tuple[str, float]]:
    return {factor: (name, 0.5)}


@pytest.mark.parametrize(
    "function",
    [invoice, lambda: {1: (invoice(), b"\xff", {2})}, functools.partial(scaled, 2, name="x"), lambda: None, list],
)
def test_each_run_gets_a_value_that_equals_what_the_step_returned(app, function):
    got = []

    def flow():
        got.append(current_job().step("value", function))
        current_job().sleep("again", 1)

    run_once(app, flow)
    assert [repr(each) for each in got] == [repr(function())] * 2


def test_the_first_run_gets_the_kept_value_and_not_the_returned_object(app):
    returned = [1]
    assert run_once(app, lambda: current_job().step("list", lambda: returned) is returned) is False


def test_a_step_passes_keywords_of_any_name(app):
    assert run_once(app, lambda: current_job().step("x", dict, name=1, function=2)) == {"name": 1, "function": 2}


def wrong_type() -> int:
    return "seven"


def other_container() -> list[int]:
    return (1, 2)


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (threading.Lock, "TypeError: .* its result cannot be kept: value: a value of type _thread.lock"),
        (lambda: [10**4300], r"ValueError: .* value\[0\]"),
        (wrong_type, "TypeError: .* value: expected int, got str"),
        (other_container, "of type tuple, would come back as a different one, of type list"),
        (lambda: "x" * ((64 << 20) - 1), "has 67,108,865 bytes as JSON, and at most 64 MiB"),
        (functools.partial(asyncio.sleep, 0), "its function is async; write: await job.step_async"),
        (7, "it needs a function, not int"),
    ],
)
def test_a_result_that_cannot_be_kept_makes_the_job_dead(app, function, text):
    with pytest.raises(ValueError, match=text):
        raise ValueError(rejection(app, lambda: current_job().step("bad", function)))


@pytest.mark.parametrize("name", ["", "é" * 128, "a\nb", "a\0", "\ud800", 7])
def test_a_step_with_an_invalid_name_does_not_run(app, calls, name):
    assert "name" in rejection(app, lambda: current_job().step(name, calls.update, "x"))
    assert not calls


def test_a_run_may_use_a_name_once(app, calls):
    def flow():
        for _ in range(2):
            current_job().step("é" * 127 + " ", calls.update, "x")

    assert "this run has used that name already" in rejection(app, flow)
    assert calls["x"] == 1


def test_a_step_that_raised_is_not_kept_and_may_be_tried_again_in_the_same_run(app):
    divisors = iter([0, 2])

    def flow():
        while True:
            with suppress(ZeroDivisionError):
                return current_job().step("divide", lambda: 8 // next(divisors))

    assert run_once(app, flow) == 4


@pytest.mark.long("10,000 commits")
def test_the_step_beyond_the_limit_does_not_run_and_earlier_runs_count(app, calls):
    def flow():
        job = current_job()
        for number in range(10_000):
            if number == 5000:
                job.sleep("half", 1)
            job.step(f"step {number}", calls.update, "x")

    assert "a job has at most 10,000 steps" in rejection(app, flow)
    assert calls["x"] == 9999


@pytest.mark.long("256 MiB of steps")
def test_steps_have_a_size_in_all(app, calls):
    def large():
        calls["x"] += 1
        return "x" * ((4 << 20) - 2)

    def flow():
        for number in range(70):
            if number == 32:
                current_job().sleep("half", 1)
            current_job().step(f"step {number}", large)

    assert "at most 256 MiB together" in rejection(app, flow)
    assert calls["x"] == 64


def test_a_job_has_a_limited_number_of_waits(app, monkeypatch):
    monkeypatch.setattr(journal, "_MOST_STEPS", 3)
    late = app.task(name="late")(lambda: None)

    def flow():
        children = current_job().start("late", [late.options(delay=DAY).args()])
        while True:
            with suppress(leveret.TimedOut):
                children.ends(timeout=1)

    assert "at most 3 waits" in rejection(app, flow)


def test_a_run_reads_its_steps_once_and_each_new_step_is_one_change(app, calls, monkeypatch):
    class Counting:
        def __getattr__(self, name):
            calls[name] += 1
            return getattr(client_of(app), name)

    def flow():
        for number in range(20):
            current_job().step(f"step {number}", int)
        current_job().sleep("again", 1)

    monkeypatch.setattr(Run, "client", Counting())
    run_once(app, flow)
    assert calls == {"read_entries": 2, "keep_entry": 21}


def test_two_runs_of_one_job_go_on_with_the_value_that_was_stored_first(app):
    def overtaken():
        job = f"{current_job().id}"
        client_of(app).keep_entry(f"job {job} 0", job, "step draw", b'{"kind":"step","result":"first"}')
        return "second"

    assert run_once(app, lambda: current_job().step("draw", overtaken)) == "first"


def test_a_step_may_have_steps(app, calls):
    def outer():
        current_job().step("inner", calls.update, ["inner"])
        calls["outer"] += 1
        return 1 / (calls["outer"] - 1)

    assert run_once(app, lambda: current_job().step("outer", outer)) == 1
    assert calls == {"inner": 1, "outer": 2}


def test_a_step_must_not_wait(app):
    text = rejection(app, lambda: current_job().step("outer", current_job().sleep, "inner", 0))
    assert 'cannot sleep inside the step "outer"' in text


def test_steps_cannot_be_used_after_their_handler_has_ended(app):
    kept = []
    run_once(app, lambda: kept.append(current_job()))
    with pytest.raises(RuntimeError, match="only its Python handler can, while it runs"):
        kept[0].step("late", int)


def test_calling_a_task_with_steps_directly_names_the_test_kit(app):
    task = app.task(name="flow")(lambda: current_job().step("x", int))
    with pytest.raises(RuntimeError, match=r"leveret\.testing\.Engine"):
        task()


# Deployments


def deployed(app, old, new):
    """Run `old` until it sleeps, and `new` afterwards."""
    versions = iter([old])

    def flow():
        result = next(versions, new)(current_job())
        current_job().sleep("deployment", 1)
        return result

    return run_once(app, flow)


def test_a_deployment_may_add_drop_and_move_steps(app):
    def old(job):
        return [job.step(name, str, f"old {name}") for name in "abc"]

    def new(job):
        return [job.step(name, str, f"new {name}") for name in "cda"]

    assert deployed(app, old, new) == ["old c", "new d", "old a"]


def test_a_kept_step_of_another_kind_or_type_makes_the_job_dead():
    def old(job):
        job.step("x", str)

    dead = deployed(leveret.App(), old, lambda job: job.sleep("x", 1))
    assert (dead.reason, dead.message.partition(": ")[2]) == (
        "rejected",
        "an earlier run has used that name for job.step; choose another",
    )
    dead = deployed(leveret.App(), old, lambda job: job.step("x", invoice))
    assert (dead.reason, dead.type) == ("rejected", "leveret.errors.ResultMismatch")


# Attempts


def test_a_run_that_fails_after_a_new_step_is_not_an_attempt(app, calls):
    def flow():
        for number in range(5):
            current_job().step(f"step {number}", calls.update, ["steps"])
            if calls["runs"] == number:
                calls["runs"] += 1
                raise ConnectionError
        raise ConnectionError(current_job().last_attempt)

    dead = run_once(app, flow, max_retries=0)
    assert (dead.reason, dead.attempts, dead.message, calls["steps"]) == ("exception", 1, "True", 5)


def test_a_run_that_cannot_reach_the_store_is_not_an_attempt(app, calls, monkeypatch):
    def unreliable(_steps):
        calls["requests"] += 1
        if calls["requests"] <= 5:
            raise leveret.BrokerUnavailable("the store")
        return client_of(app)

    def sends_elsewhere():
        raise leveret.BrokerUnavailable("another broker")

    monkeypatch.setattr(Run, "client", property(unreliable))
    dead = run_once(app, lambda: current_job().step("x", sends_elsewhere), max_retries=0)
    assert (dead.attempts, dead.message) == (1, "another broker")


@pytest.mark.parametrize("charges", [0, 1])
def test_a_job_that_must_not_start_twice_waits_for_the_end_of_an_outage(app, calls, monkeypatch, charges):
    def unreliable(_steps):
        if calls["x"] == charges and calls["outages"] < 2:
            calls["outages"] += 1
            raise leveret.BrokerUnavailable("the store")
        return client_of(app)

    def flow():
        calls["runs"] += 1
        current_job().step("charge", calls.update, "x")
        return "paid"

    monkeypatch.setattr(Run, "client", property(unreliable))
    assert run_once(app, flow, max_retries=0, max_crashes=1) == "paid"
    assert calls == {"runs": 1, "x": 1, "outages": 2}


def test_that_wait_ends_with_the_grace_period_and_repeats_no_step(app, calls, monkeypatch):
    def unreliable(_steps):
        if calls["x"] == 1 and calls["outages"] < 2:
            calls["outages"] += 1
            raise leveret.BrokerUnavailable("the store")
        return client_of(app)

    monkeypatch.setattr(Run, "client", property(unreliable))
    monkeypatch.setattr(Run, "is_cut_off", property(lambda _: calls["outages"] == 2))
    dead = run_once(app, lambda: current_job().step("charge", calls.update, "x"), max_retries=0, max_crashes=1)
    assert (calls["x"], dead.message) == (1, "the store")


def test_a_run_that_fails_after_a_new_step_is_retried_after_the_backoff(app):
    @app.task(backoff=lambda _failures: 100, max_retries=0)
    def flow():
        current_job().step("x", int)
        raise ConnectionError(current_job().last_attempt)

    with Engine(app) as engine:
        flow.send()
        assert engine.advance(99).dead == 0
        assert engine.advance(1).dead == 1


@pytest.mark.parametrize("error", [leveret.Reject("no"), KeyError("no")])
def test_a_rejection_is_final_also_after_a_new_step(app, calls, error):
    def flow():
        current_job().step("x", int)
        calls["runs"] += 1
        raise error

    assert (run_once(app, flow, reject_on=KeyError).reason, calls["runs"]) == ("rejected", 1)


def test_a_replay_goes_on_behind_the_last_step(app, calls):
    @app.task
    def flow():
        current_job().step("x", calls.update, "x")
        if not calls["repaired"]:
            raise leveret.Reject
        return current_job().receive("go")

    with Engine(app) as engine:
        jobs = [flow.send(), flow.options(id="chosen").send()]
        assert engine.run_until_idle().dead == 2
        assert [job.tell("go", 1) for job in jobs] == [True, True]
        engine.advance(10 * DAY)
        calls["repaired"] = 1
        client_of(app).replay("default", [], all=True)
        engine.run_until_idle()
        assert ([job.result(0) for job in jobs], calls["x"]) == ([1, 1], 2)


def test_a_new_job_with_a_chosen_id_starts_without_the_steps_and_values_of_the_old_one(app):
    @app.task
    def flow(number: int):
        return current_job().step("x", int, number), current_job().receive("go")

    with Engine(app) as engine:
        for number in range(3):
            job = flow.options(id="same").send(number)
            engine.run_until_idle()
            assert job.state() == "parked"
            assert flow.options(id="same").send(99).state() == "parked"  # it keeps its id
            job.tell("go", -number)
            assert engine.run_until_idle().succeeded == 1
            assert job.result(0) == (number, -number)


def test_a_job_that_waits_keeps_its_idempotency_key(app):
    task = app.task(name="flow", unique_until="end")(lambda: current_job().sleep("long", 5 * DAY))
    with Engine(app) as engine:
        job = task.send()
        engine.advance(3 * DAY)
        assert task.send().id == job.id
        engine.advance(2 * DAY)
        assert task.send().id != job.id


# Sleeps


def test_a_sleep_ends_at_its_time_whatever_later_runs_say(app):
    @app.task
    def flow(until: float):
        current_job().sleep("grace", until - engine.now.timestamp() - 1)  # negative in the second run

    with Engine(app) as engine:
        job = flow.send(int(engine.now.timestamp()) + 7 * DAY)
        assert engine.advance(7 * DAY - 3) == leveret.WorkerCounts(0, 0, 0, 0, 0, 0)
        assert job.state() == "parked"
        assert engine.advance(3).succeeded == 1


@pytest.mark.long("800 days on the clock")
def test_a_sleep_may_last_until_a_time_and_for_longer_than_a_year(app, calls):
    @app.task
    def flow():
        current_job().step("x", calls.update, "x")
        current_job().sleep("past", start - timedelta(days=1))
        current_job().sleep("future", start + timedelta(days=800))

    with Engine(app) as engine:
        start = engine.now
        flow.send()
        assert engine.advance(799 * DAY).succeeded == 0
        assert (engine.advance(DAY + 1).succeeded, calls["x"]) == (1, 1)


def test_an_invalid_time_makes_the_job_dead(app):
    assert 'cannot sleep "x" of "flow": time must be at least 0' in rejection(app, lambda: current_job().sleep("x", -1))


def test_expires_counts_for_the_whole_job(app):
    task = app.task(name="flow", expires=100)(lambda: current_job().receive("never"))
    with Engine(app) as engine:
        job = task.send()
        assert engine.advance(101).expired == 1
        assert job.tell("never") is False


def test_a_job_of_an_ordered_queue_keeps_steps_but_does_not_wait(app, calls):
    @app.task(ordered=True, max_retries=0)
    def flow(name: str):
        current_job().step("x", calls.update, [name])
        calls["runs"] += 1
        if calls["runs"] == 1:
            raise ConnectionError
        current_job().sleep("no", 0)

    with Engine(app) as engine:
        job = flow.options(key="k").send("a")
        engine.advance(60)
        assert "its queue is ordered" in death_of(job).message
        assert calls == {"a": 1, "runs": 2}


def test_gates_go_a_day_after_the_end(app):
    child = app.task(name="child")(lambda: 1)

    @app.task
    def flow():
        return current_job().call("child", child.args()) + current_job().receive("go")

    with Engine(app) as engine:
        returned, cancelled, expired = flow.send(), flow.send(), flow.options(expires=5 * DAY).send()
        engine.advance(5 * DAY - 1)
        returned.tell("go", 1)
        cancelled.cancel()
        engine.advance(DAY - 60)
        assert all(last_gates(client_of(app), job.id)[0] for job in (returned, cancelled, expired))
        engine.advance(3600)
        flow.options(delay=DAY).send().tell("go")  # a change lets the store look for old gates
        assert [len(client_of(app).read_gates(prefix=kind)) for kind in ("job", "sent", "ends", "told")] == [0, 0, 0, 1]


# Telling


def test_the_first_value_wins_and_may_come_before_the_job_runs(app):
    @app.task
    def flow():
        return current_job().receive("a"), current_job().receive("a b"), current_job().receive("c", type=Invoice)

    with Engine(app) as engine:
        for chosen in (None, "chosen"):
            job = flow.options(id=chosen).send()
            assert [job.tell("a", value) for value in ({1, 2}, "second")] == [True, True]
            engine.run_until_idle()
            job.tell("c", {"total": "1.50", "due": "2027-01-04"})
            assert engine.run_until_idle().succeeded == 0
            asyncio.run(app.job(job.id).tell_async("a b"))
            engine.run_until_idle()
            assert job.result(0) == ({1, 2}, None, invoice())
            assert job.tell("a", 3) is False


def test_a_value_with_another_name_does_not_wake_the_job(app, calls):
    @app.task
    def flow():
        calls["runs"] += 1
        current_job().receive("b")

    with Engine(app) as engine:
        job = flow.send()
        for name in ("a", "b b", "bb", "c"):
            engine.run_until_idle()
            job.tell(name)
        engine.advance(29 * DAY)
        assert calls["runs"] == 1


def test_a_value_that_comes_just_before_the_job_is_parked_is_not_lost(app):
    def flow():
        try:
            return current_job().receive("go")
        finally:
            app.job(current_job().id).tell("go", 5)

    assert run_once(app, flow, passing=0) == 5


def test_a_timeout_is_kept(app):
    @app.task
    def flow():
        first = current_job().receive("approved", timeout=60, default="nobody")
        current_job().sleep("later", 60)
        return first

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(61)
        job.tell("approved", "too late")
        engine.advance(60)
        assert job.result(0) == "nobody"


def test_after_thirty_days_a_job_that_was_told_nothing_is_dead(app):
    dead = run_once(app, lambda: current_job().receive("approved"), passing=30 * DAY)
    assert (dead.reason, dead.type, dead.attempts) == ("rejected", "leveret.errors.TimedOut", 1)


def test_a_value_of_the_wrong_type_makes_the_job_dead(app):
    task = app.task(name="flow")(lambda: current_job().receive("count", type=int))
    with Engine(app) as engine:
        job = task.send()
        job.tell("count", "many")
        engine.run_until_idle()
        assert "expected int, got str" in death_of(job).message


def test_what_cannot_be_told_is_refused(app):
    task = app.task(name="flow")(lambda: None)
    with Engine(app):
        with pytest.raises(leveret.NotFound, match="send it first"):
            app.job("unsent").tell("go")
        job = task.send()
        with pytest.raises(TypeError, match=r'cannot tell job .* "go": value'):
            job.tell("go", object())
        with pytest.raises(ValueError, match="at most 64 MiB"):
            job.tell("go", "x" * (64 << 20))
        with pytest.raises(ValueError, match="control characters"):
            job.tell("g\no")
        assert client_of(app).read_gates(prefix="told ") == []


def test_a_job_without_results_can_be_told(app, calls):
    task = app.task(name="flow", ignore_result=True)(lambda: calls.update([current_job().receive("go")]))
    with Engine(app) as engine:
        early, late = task.send(), task.send()
        assert early.tell("go", "early")
        engine.run_until_idle()
        assert app.job(late.id).tell("go", "late")
        engine.run_until_idle()
        assert calls == {"early": 1, "late": 1}
        assert (early.tell("go"), app.job(late.id).tell("go")) == (False, False)


def test_steps_are_stored_as_the_command_line_reads_them(app):
    @app.task
    def flow():
        current_job().step("a", tuple)
        current_job().start("b", [])
        current_job().receive("c", timeout=0, default=None)

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert {key: value for key, value, _, _ in entries(client_of(app), f"job {job.id} 0", "step ")} == {
            "step a": b'{"kind":"step","ms":0,"value_type":"tuple","result":[]}',
            "step b": b'{"kind":"start"}',
            "step c": b'{"kind":"receive","timed_out":true}',
            "until 1 c": b'{"until":%d,"wants":{}}' % round(engine.now.timestamp() * 1000),
        }


# The exception


def swallows():
    with suppress(BaseException):
        current_job().sleep("long", DAY)


def swallows_and_goes_on():
    swallows()
    current_job().step("next", pytest.fail)


async def swallows_in_gather():
    await asyncio.gather(current_job().sleep_async("long", DAY), return_exceptions=True)


@pytest.mark.parametrize("flow", [swallows, swallows_and_goes_on, swallows_in_gather])
@pytest.mark.parametrize("with_middleware", [False, True])
def test_a_handler_that_swallows_a_wait_fails(app, flow, with_middleware):
    seen = []

    @contextmanager
    def watch(job):
        try:
            yield
        except RuntimeError:
            seen.append(job.last_attempt)
            raise

    dead = run_once(app, flow, passing=0, max_retries=0, middleware=[watch] * with_middleware)
    assert 'caught leveret.Waiting and gone on, although the job waits for the end of the sleep "long"' in dead.error
    assert seen == [True] * with_middleware


def test_a_wait_passes_except_exception_and_runs_no_step_that_cleans_up(app):
    order = []

    def flow():
        try:
            with suppress(Exception):
                current_job().sleep("x", 1)
            order.append("after")
        finally:
            order.append("finally")
            current_job().step("clean", order.append, "clean")

    run_once(app, flow, soft_limit=60)
    assert order == ["finally", "after", "finally", "clean"]


async def sleeps_async():
    await current_job().sleep_async("x", 1)


@pytest.mark.parametrize("flow", [lambda: current_job().sleep("x", 1), sleeps_async])
def test_middleware_sees_no_error_in_a_wait_and_hears_only_of_the_end(flow):
    seen = []

    class Watch(leveret.Middleware):
        @contextmanager
        def running(self, job):
            yield
            seen.append(job.waiting)

        def ended(self, job):
            seen.append(job.state)

    run_once(leveret.App(middleware=[Watch()]), flow, soft_limit=60)
    assert seen == [True, False, "succeeded"]


def test_middleware_may_wait_before_the_handler(app):
    @contextmanager
    def approved(job):
        job.sleep("cooling", 10)
        yield

    assert run_once(app, lambda: 1, middleware=[approved]) == 1


# Coroutines and threads


def test_coroutines_have_steps_of_async_and_plain_functions(app):
    async def fetched() -> Invoice:
        return invoice()

    async def flow():
        job = current_job()
        values = [await job.step_async("a", fetched), await job.step_async("b", lambda: fetched())]  # noqa: PLW0108
        thread = await job.step_async("c", threading.get_ident)
        told = await job.receive_async("d", timeout=1, default=0)
        return values, thread == threading.get_ident(), told

    assert run_once(app, flow) == ([invoice()] * 2, False, 0)


async def gathered(*branches):
    await asyncio.gather(*branches)


async def grouped(*branches):
    async with asyncio.TaskGroup() as group:
        for each in branches:
            group.create_task(each)


@pytest.mark.parametrize("together", [gathered, grouped])
def test_steps_that_have_begun_are_finished_and_kept_before_another_coroutine_waits(app, calls, together):
    async def slow(name):
        calls[name] += 1
        for _ in range(20):  # each is a turn of the loop, and gives the sleeps time to reach the store
            await asyncio.to_thread(client_of(app).read_gates)

    async def branch():
        await current_job().step_async("a", slow, "a")
        await current_job().step_async("b", slow, "b")

    async def flow():
        calls["runs"] += 1
        await together(current_job().sleep_async("long", 20), current_job().sleep_async("short", 10), branch())

    assert run_once(app, flow, passing=20, max_retries=0) is None
    assert calls == {"runs": 3, "a": 1, "b": 1}


def test_a_failure_next_to_a_wait_in_a_task_group_is_a_failure(app):
    def flow():
        try:
            current_job().receive("never")
        except leveret.Waiting as waiting:
            raise BaseExceptionGroup("both", [waiting, KeyError("k")]) from None

    assert "KeyError" in run_once(app, flow, max_retries=0).error


def test_threads_and_loops_of_a_handler_share_its_steps(app, calls):
    def in_thread(name):
        current_job().step(name, calls.update, [name])
        current_job().sleep(f"after {name}", 1)

    async def inner():
        await grouped(*(asyncio.to_thread(in_thread, name) for name in "abc"))

    async def both():
        await current_job().step_async("d", calls.update, "d")
        await inner()

    assert run_once(app, lambda: asyncio.run(both()), max_retries=0) is None
    assert calls == dict.fromkeys("abcd", 1)


def test_a_blocking_step_in_a_coroutine_warns(app):
    async def flow():
        return current_job().step("x", int)

    with pytest.warns(RuntimeWarning, match=r"use: await step_async") as caught:
        assert run_once(app, flow) == 0
    assert caught[0].filename == __file__


# Eager mode


def test_an_eager_send_passes_sleeps_and_returns_at_a_receive(app):
    @app.task
    def flow():
        current_job().sleep("first", 7 * DAY)
        divisor = current_job().receive("divisor")
        current_job().sleep("second", DAY / 2)
        return 8 // divisor

    with Engine(app, eager=True) as engine:
        start = engine.now
        job = flow.options(id="chosen").send()
        assert (job.state(), engine.now - start) == ("parked", timedelta(days=7))
        job.tell("divisor", 2)
        assert job.result(0) == 4
        with pytest.raises(ZeroDivisionError):
            flow.send().tell("divisor", 0)


class DeclinedError(Exception):
    def __init__(self, *, code):
        super().__init__(f"declined with {code}")
        self.code, self.socket = code, object()


@pytest.fixture
def charge(calls):
    """Fails the first time."""

    def charge():
        calls["charge"] += 1
        if calls["charge"] == 1:
            raise DeclinedError(code=51)
        return "charged"

    return charge


@pytest.mark.parametrize("undoes", [True, False])
def test_a_step_whose_exception_was_caught_raises_it_again_after_a_wait(app, calls, charge, undoes):
    def flow():
        try:
            return current_job().step("charge", charge)
        except DeclinedError as error:
            if undoes:
                current_job().step("undo", calls.update, ["undo"])
            current_job().sleep("pause", 60)
            return str(error), error.code

    assert run_once(app, flow) == ("declined with 51", 51)
    assert (calls["charge"], calls["undo"]) == (1, undoes)


def test_a_coroutine_gets_the_caught_exception_of_a_step_again(app, calls, charge):
    async def flow():
        with suppress(DeclinedError):
            return await current_job().step_async("charge", charge)
        await current_job().sleep_async("pause", 60)
        return "not charged"

    assert (run_once(app, flow), calls["charge"]) == ("not charged", 1)


def test_a_step_whose_very_exception_is_raised_after_plain_steps_runs_again_with_a_warning(app, calls, charge):
    def flow():
        try:
            return current_job().step("charge", charge)
        except DeclinedError:
            current_job().step("alert", calls.update, ["alert"])
            raise

    with pytest.warns(RuntimeWarning, match=r'"flow" has run steps after .* job\.undo') as caught:
        assert (run_once(app, flow), calls["alert"]) == ("charged", 1)
    assert [each.filename for each in caught] == [__file__]


def test_a_value_that_is_told_after_the_timeout_is_too_late_although_no_worker_ran(url):
    with leveret.App(url) as app:
        task = app.task(name="flow")(lambda: current_job().receive("answer", timeout=0.3, default="none"))
        job = task.send()
        with app.worker(threads=1) as worker:
            until(lambda: job.state() in {"parked", "succeeded"}, "the job waits")
            worker.stop()
        until(lambda: job.state() != "parked", "its time is over")
        told_from = now() + 2
        until(lambda: now() > told_from, "the clock has passed the deadline")
        job.tell("answer", "late")
        app.worker(threads=1).run_until_idle(60)
        assert job.result(60) == "none"


@pytest.mark.parametrize("cleans_up", [False, True])
def test_a_cancelled_job_runs_further_steps_only_if_it_knows_of_the_cancellation(app, calls, cleans_up):
    @app.task
    def flow():
        job = current_job()
        job.step("cancel", app.job(job.id).cancel)
        until(job._probe.cancelled, "the worker has heard of the cancellation")  # noqa: SLF001 - without seeing it
        if cleans_up:
            assert job.cancelled
        job.step("next", calls.update, ["next"])

    with app.worker(threads=1):
        job = flow.send()
        until(lambda: job.state() in {"succeeded", "cancelled"}, "the job has finished")
    assert (job.state(), calls["next"]) == (("succeeded", 1) if cleans_up else ("cancelled", 0))


def test_a_step_may_send_jobs_and_return_them(app):
    child = app.task(name="child")(invoice)
    got = []

    async def flow():
        job = current_job()
        one, other = await job.step_async("one", child.send), await job.step_async("other", child.send_async)
        got.append([one, other, *await job.step_async("many", child.send_many, [()] * 2)])
        await job.sleep_async("again", 1)

    task = app.task(name="flow")(flow)
    with Engine(app) as engine:
        task.send()
        assert engine.advance(10).succeeded == 5
        assert [each.id for each in got[0]] == [each.id for each in got[1]]
        assert [each.result(0) for each in got[1]] == [invoice()] * 4


def test_progress_does_not_go_backwards_while_kept_steps_are_repeated(app):
    seen = []

    def flow():
        job = current_job()
        for month in range(1, 5):
            job.sleep(f"month {month}", 1)
            job.set_progress(month / 4)
            seen.append(app.job(job.id).progress())

    run_once(app, flow)
    shares = [each.progress for each in seen if each]
    assert shares == sorted(shares)
    assert len(set(shares)) > 2
