"""Jobs that live for years or make many calls, on the test kit's clock."""

from __future__ import annotations

import asyncio
import uuid
from collections import Counter
from contextlib import suppress
from datetime import date, timedelta

import leveret
import pytest
from leveret import at_most, current_job
from leveret._admin.actions.waiting_jobs import run_now
from leveret._admin.jobs.diagnose import why
from leveret._jobs.steps_format import FAILED, STEP
from leveret._tasks.publishing import connection_of
from leveret._workflows.children import groups
from leveret._workflows.journal import entries
from leveret._workflows.run import Run
from leveret.testing import Engine

DAY = 86_400
MONTH = 30 * DAY


@pytest.fixture
def app():
    return leveret.App(f"memory://{uuid.uuid4()}")


@pytest.fixture
def calls():
    return Counter()


@pytest.fixture
def reads(app, monkeypatch):
    """Counts the requests that handlers make, and the entries that they get."""
    counts = Counter()

    class Counting:
        @property
        def __wrapped__(self):
            return client_of(app)

        def __getattr__(self, name):
            def call(*args, **kwargs):
                answer = getattr(client_of(app), name)(*args, **kwargs)
                counts["requests"] += 1
                counts["entries"] += len(answer[0]) if name == "read_entries" else 0
                return answer

            return call

    monkeypatch.setattr(Run, "client", Counting())
    return counts


def client_of(app):
    return connection_of(app).client()


def restart(monkeypatch):
    """Make the process forget what it knows of jobs, as a deployment does."""
    monkeypatch.setattr(entries, "_memory", entries._Memory())  # noqa: SLF001


def death_of(job):
    with pytest.raises(leveret.JobDead) as raised:
        job.result(0)
    return raised.value


# Failures


def test_a_job_bills_for_ten_years_with_a_failure_each_month_and_a_deployment(app, calls, monkeypatch):
    deployed = []

    def bill(month):
        calls[month] += 1
        if calls[month] == 1:
            raise ConnectionError("the bank is busy")
        return month

    @app.task(max_retries=1)
    def subscription() -> int:
        job, total = current_job(), 0
        if deployed:
            job.step("announce", calls.update, ["announced"])
        for month in range(120):
            job.sleep(f"month {month}", MONTH)
            total += job.step(f"bill {month}", bill, month)
        return total

    with Engine(app) as engine:
        job = subscription.send()
        engine.advance(60 * MONTH)
        deployed.append(True)
        restart(monkeypatch)
        engine.advance(60 * MONTH + DAY)
        assert job.result(0) == sum(range(120))
    assert calls == dict.fromkeys(range(120), 2) | {"announced": 1}


def test_a_step_that_keeps_failing_has_all_retries_and_no_more(app, calls):
    def work(name, failures):
        calls[name] += 1
        if calls[name] <= failures:
            raise ConnectionError(name)

    @app.task(max_retries=2)
    def flow():
        current_job().step("first", work, "first", 2)
        current_job().sleep("between", 1)
        current_job().step("second", work, "second", 100)

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(DAY)
        assert (death_of(job).attempts, calls) == (3, {"first": 3, "second": 3})
        assert not any("ConnectionError: first" in each.error for each in app.find_job(job.id).attempts)


@pytest.mark.parametrize("wait", [lambda job: job.sleep("x", 60), lambda job: job.receive("x")])
def test_a_job_that_expires_while_it_waits_is_not_said_to_have_never_run(app, wait):
    flow = app.task(name="flow", expires=30)(lambda: wait(current_job()))
    with Engine(app) as engine:
        job = flow.send()
        engine.advance(60)
        with pytest.raises(leveret.JobExpired, match="it had begun, and its time ended"):
            job.result(0)
        assert why(client_of(app), job.id).startswith("It has run, and then expired")


# Calls


@pytest.mark.parametrize("turns", [120, pytest.param(1000, marks=pytest.mark.long("runs a job 1,000 times"))])
def test_an_agent_makes_its_calls_under_rates_through_a_deployment(app, calls, reads, monkeypatch, turns):
    @app.task(limit=at_most(10, per=60))
    def ask(turn: int) -> list[int]:
        calls[turn] += 1
        return [turn]

    @app.task(limit=at_most(1, per=DAY))
    def agent() -> int:
        # Each run gets lists of its own.
        return sum(current_job().call(f"turn {turn}", ask.args(turn)).pop() for turn in range(turns))

    with Engine(app) as engine:
        job = agent.send()
        engine.advance(turns * 3)
        assert turns * 0.4 <= len(calls) <= turns * 0.6
        restart(monkeypatch)
        engine.advance(turns * 4)
        assert job.result(0) == sum(range(turns))
    assert calls == dict.fromkeys(range(turns), 1)
    assert reads["requests"] < 10 * turns
    assert reads["entries"] < 8 * turns + 800


def test_a_call_costs_two_reads_and_the_write_that_starts_it(app, reads):
    one = app.task(name="one")(lambda: 1)
    flow = app.task(name="flow")(lambda: sum(current_job().call(name, one.args()) for name in "abcde"))
    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert (job.result(0), reads["requests"]) == (5, 1 + 2 * 5)  # `reads` does not see a start


def test_a_resume_waits_for_a_place_but_not_for_a_rate_and_a_retry_for_both(app, calls):
    @app.task(limit=[at_most(1), at_most(1, per=DAY)], backoff=0.01)
    def flow():
        current_job().sleep("nap", 1)
        calls["resumed"] += len(client_of(app).read_gates(prefix="limit ")) == 2
        if calls["resumed"] == 1:
            raise ConnectionError

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(DAY - 60)
        assert (calls["resumed"], job.state()) == (1, "parked")
        engine.advance(120)
        assert job.state() == "succeeded"


def rounds(job, half, number):
    return sum(job.start(f"round {number}", map(half.args, [2, 4])).results())


def failing(job, half, number):
    with suppress(leveret.JobDead):
        job.call(f"round {number}", half.args(1))
    return 3


def ends(job, half, number):
    failed, succeeded = job.start(f"round {number}", map(half.args, [1, 6])).ends()
    assert (failed.failure.message, failed.job.state()) == ("odd", "dead")
    return succeeded.result


def late(job, half, number):
    with suppress(leveret.TimedOut):
        job.call(f"round {number}", half.options(delay=DAY).args(2), timeout=1)
    return 3


@pytest.mark.parametrize("turn", [rounds, failing, ends, late])
def test_each_round_of_children_costs_the_same_requests(app, reads, turn):
    @app.task(max_retries=0)
    def half(number: int) -> int:
        if number % 2:
            raise ValueError("odd")
        return number // 2

    flow = app.task(name="flow")(lambda: sum(turn(current_job(), half, number) for number in range(40)))
    with Engine(app) as engine:
        job = flow.send()
        engine.advance(3600)
        assert job.result(0) == 120
    assert reads["requests"] < 20 * 40


def test_a_coroutine_gets_the_same_values_in_each_run(app):
    @app.task
    def day(number: int) -> object:
        return date(2027, 1, 1) + timedelta(number)

    @app.task
    async def flow() -> bool:
        job = current_job()
        days = [await job.call_async(f"day {number}", day.args(number)) for number in range(30)]
        days += await asyncio.gather(*(job.call_async(f"day {number}", day.args(number)) for number in (30, 31)))
        return days == [day(number) for number in range(32)]

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert job.result(0)


def test_the_name_of_a_remembered_call_cannot_be_used_twice(app):
    one = app.task(name="one")(lambda: 1)

    @app.task
    def flow():
        for number in [*range(40), 3]:
            current_job().call(f"turn {number}", one.args())

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert "has used that name already" in death_of(job).message


@pytest.mark.parametrize(
    ("module", "size"), [(groups, "_LARGEST_COPY"), (groups, "_MOST_COPIED"), (entries, "_MOST_REMEMBERED")]
)
def test_calls_go_on_beyond_what_is_copied_and_remembered(app, monkeypatch, module, size):
    monkeypatch.setattr(module, size, 500)
    text = app.task(name="text")(lambda size: "x" * size)
    flow = app.task(name="flow")(lambda: sum(len(current_job().call(f"{n}", text.args(20 * n))) for n in range(30)))
    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert job.result(0) == 20 * sum(range(30))


def test_late_children_can_be_cancelled_by_their_ids(app, calls):
    slow = app.task(name="slow")(lambda: calls.update(["ran"]))

    @app.task
    def flow() -> list[str]:
        job = current_job()
        children = job.start("slow", [slow.options(delay=DAY).args(), slow.options(delay=DAY, id="chosen").args()])
        with suppress(leveret.TimedOut):
            children.results(timeout=60)
        job.step("give up", lambda: [app.job(child).cancel() for child in children.ids()])
        assert list(children.ids())[1:] == ["chosen"]
        assert list(job.start("none", []).ids()) == []
        return [end.state for end in children.ends()]

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(60)
        assert job.result(0) == ["cancelled"] * 2
        engine.advance(DAY)
    assert calls == {}


# What a process remembers


@pytest.fixture
def gate(app):
    """A gate with 60 steps, which this process remembers."""

    def put(key, value=b"{}", **how):
        client_of(app).keep_entry("job a/1 0", "a/1", key, value, **how)

    def run(client=None):
        return entries.Entries(connection_of(app), client or client_of(app), "job a/1 0")

    with app:
        for number in range(60):
            put(f"{STEP}{number}")
        put(FAILED + "first", b'{"kind":"a"}', failed=True)
        put(STEP + "newest")
        assert run().failed == {"first"}
        yield put, run


def test_a_run_finds_what_other_processes_have_kept_since(app, gate):
    put, run = gate
    put(FAILED + "first", failed=True)
    for number in range(20):
        put(f"{STEP}new {number}", b"1")
        put(f"{FAILED}new {number}", b"2", failed=True)
    later = run()
    assert later.failed == {f"new {number}" for number in range(20)}
    assert later.get(client_of(app), STEP + "none") is None
    assert [later.get(client_of(app), f"{STEP}new {number}") for number in range(20)] == [b"1"] * 20


def test_a_run_forgets_what_the_store_has_lost(gate):
    with leveret.App(f"memory://{uuid.uuid4()}") as restored:
        client_of(restored).keep_entry("job a/1 0", "a/1", STEP + "0", b"other")
        assert gate[1](client_of(restored)).values == {STEP + "0": b"other"}


# Waits


@pytest.mark.parametrize("chosen", [None, "refund-17"])
def test_a_job_takes_the_first_told_value_that_has_its_type(app, chosen):
    flow = app.task(name="flow")(lambda: current_job().receive("sum", type=int, timeout=60))
    with Engine(app) as engine:
        job = flow.options(id=chosen).send()
        engine.run_until_idle()
        job.tell("sum", "many")
        engine.advance(DAY)
        assert death_of(job).type.endswith("ResultMismatch")
        assert [job.tell("sum", value) for value in ("more", 7, 8)] == [True, True, False]
        assert client_of(app).replay("default", [], all=True) == 1
        engine.run_until_idle()
        assert job.result(0) == 7


@pytest.mark.parametrize(("delay", "sleeps"), [(0, [MONTH] * 30), (0, [900 * DAY]), (900 * DAY, [])])
def test_a_told_value_stays_as_long_as_its_job(app, delay, sleeps):
    @app.task
    def contract() -> bool:
        for number, time in enumerate(sleeps):
            current_job().sleep(f"sleep {number}", time)
        return current_job().receive("notice", timeout=1, default=False)

    with Engine(app) as engine:
        job = contract.options(delay=delay).send()
        engine.advance(DAY)
        assert job.tell("notice", value=True)
        engine.advance(899 * DAY + 60)
        assert job.result(0) is True


def test_waits_without_a_timeout_last_for_years(app):
    slow = app.task(name="slow")(lambda: 1).options(delay=800 * DAY)

    @app.task
    def flow() -> int:
        job = current_job()
        total = job.call("one", slow.args(), timeout=None) + sum(job.start("two", [slow.args()]).results(None))
        return total + job.receive("more", timeout=None)

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(5000 * DAY)
        job.tell("more", 5)
        engine.run_until_idle()
        assert job.result(0) == 7


def test_an_operator_ends_one_sleep_for_good_but_no_other_wait(app, calls):
    @app.task
    def flow():
        for name in ("nap", "nap 2"):
            current_job().sleep(name, MONTH)
            current_job().step(f"after {name}", calls.update, [name])
        current_job().receive("woken nap")

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        for woken in (["nap"], ["nap", "nap 2"]):
            assert f'sleeps in its step "{woken[-1]}"' in why(client_of(app), job.id)
            assert run_now(client_of(app), job.id) == 1
            engine.run_until_idle()
            assert list(calls.elements()) == woken
        run_now(client_of(app), job.id)
        engine.run_until_idle()
        assert 'waits to be told "woken nap"' in why(client_of(app), job.id)
