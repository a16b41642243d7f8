"""Numbers for each key, priorities at limits and strict order, with the clock of the test engine."""

from __future__ import annotations

from decimal import Decimal
from uuid import UUID

import leveret
import pytest
from leveret import at_most
from leveret.testing import Engine


def limited(limit, **settings):
    app, ran = leveret.App(), []

    @app.task(name="ask", limit=limit, **settings)
    def ask(tenant, tokens=1, seconds=0):
        job = leveret.current_job()
        job.step("begin", ran.append, tenant)
        if seconds and tokens:
            job.sleep("work", seconds)

    return app, ask, ran


def test_a_number_outlasts_idle_years_and_lowering_takes_one_span():
    app, ask, _ = limited(at_most(2, per=60, key="tenant"))
    with Engine(app) as engine:
        app.set_limit("ask", 10, key=17)
        engine.advance(3 * 366 * 86_400)
        ask.send_many([("17",)] * 50)
        assert engine.run_until_idle().succeeded == 10
        app.set_limit("ask", 1, key="17")
        assert [engine.advance(60).succeeded for _ in range(3)] == [10, 1, 1]


def test_a_number_for_all_reaches_more_keys_than_a_page_has():
    app, ask, _ = limited(at_most(1, per="1d", key="tenant"))
    with Engine(app) as engine:
        for tenant in range(250, 1400):
            app.set_limit("ask", 1, key=tenant)
        ask.send_many([(tenant,) for tenant in range(260)] * 2)
        engine.run_until_idle()
        app.set_limit("ask", 2)
        assert engine.run_until_idle().succeeded == 250
        assert sorted(int(each.key or 0) for each in app.limits()) == [0, *range(250, 1400)]


def test_a_job_above_the_set_number_runs_alone_and_one_above_the_code_is_dead():
    app, ask, ran = limited(at_most(100, per=60, cost="tokens"))
    with Engine(app) as engine:
        app.set_limit("ask", 10)
        ask.send_many([("large", 50), ("small", 1)])
        engine.run_until_idle()
        assert ran == ["large"]
        app.set_limit("ask", 1000)
        ask.send("too large", 101)
        assert (engine.run_until_idle().dead, ran) == (1, ["large", "small"])


@pytest.mark.parametrize(("sent", "key"), [(UUID(int=171), UUID(int=171).hex.upper()), (Decimal("1.50"), "1.5")])
def test_a_key_is_spelled_as_for_its_jobs(sent, key):
    app = leveret.App()

    def ask(tenant):
        del tenant

    ask.__annotations__ = {"tenant": type(sent)}
    task = app.task(name="ask", limit=at_most(1, per=60, key="tenant"))(ask)
    with Engine(app) as engine:
        app.set_limit("ask", 3, key=key)
        task.send_many([(sent,)] * 5)
        assert engine.run_until_idle().succeeded == 3


@pytest.mark.parametrize(
    ("arguments", "options", "error", "said"),
    [
        (("asc", 1), {}, leveret.NotFound, "the known limits are: all, ask"),
        (("ask", 0), {"per": 60}, ValueError, "from 1 to 1,000,000,000, not 0; to stop all jobs, pause"),
        (("ask", 10**9 + 1), {"per": 60}, ValueError, "from 1 to"),
        (("ask", 1.5), {"per": 60}, TypeError, "give an int"),
        (("default.strict-order", 2), {}, ValueError, "one at a time"),
        (("ask", None), {}, TypeError, "reset_limit"),
        (("ask", 1), {}, ValueError, r"several limits have this name; choose from \(per=None.*\(per=60"),
        (("ask", 1), {"per": 61}, ValueError, "no such limit"),
        (("ask", 1), {"span": 60}, TypeError, "no argument span="),
        (("ask", 1), {"per": 60, "key": object()}, TypeError, "object"),
        (("all", 1), {"key": "acme"}, ValueError, "leave out the key"),
    ],
)
def test_a_wrong_number_or_name_stores_nothing(arguments, options, error, said):
    app, _, _ = limited([at_most(2, key="tenant"), at_most(2, per=60, key="tenant"), at_most(5, name="all")])
    with Engine(app):
        with pytest.raises(error, match=f"cannot set the limit.*{said}"):
            app.set_limit(*arguments, **options)
        assert list(app.limits()) == []
        app.set_limit("ask", 3, per=None)
        app.set_limit("ask", 4, per="1m")
        assert [(each.per, each.most) for each in app.limits()] == [(None, 3), (60, 4)]


def test_lower_priorities_get_one_permit_in_ten():
    app, ask, ran = limited(at_most(1, per=1))
    with Engine(app) as engine:
        for priority in ("low", "normal", "high"):
            ask.options(priority=priority).send_many([(priority,)] * 100)
            engine.run_until_idle()
        engine.advance(1)
        ran.clear()
        engine.advance(50)
    assert [ran.count(each) for each in ("high", "normal", "low")] == [40, 5, 5]


def test_a_job_whose_turn_has_come_is_not_overtaken_while_its_cost_does_not_fit():
    app, ask, ran = limited(at_most(10, cost="tokens", until="end"))
    with Engine(app) as engine:
        ask.options(priority="low").send_many([("first", 5, 60), ("large", 10, 60), ("last", 10, 60)])
        engine.run_until_idle()
        ask.options(priority="high").send("urgent", 1, 60)
        engine.advance(300)
    assert ran == ["first", "large", "urgent", "last"]


def test_an_urgent_job_overtakes_those_that_have_their_permits():
    app, ran = leveret.App(), []

    @app.task(name="ask", limit=at_most(1000, per=60))
    def ask(number):
        ran.append(number)
        if number == 0:
            ask.options(priority="high").send("urgent")

    with Engine(app) as engine:
        ask.send_many((number,) for number in range(500))
        engine.run_until_idle()
    assert ran.index("urgent") < 10


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"delay": 1}, "cannot have delay= or at="),
        ({"priority": "high"}, "cannot have high priority"),
        ({"replace": True, "unique_until": "start"}, "not for ordered tasks"),
        ({"key": ""}, "is empty"),
    ],
)
def test_a_strict_job_refuses_what_has_no_meaning(options, said):
    _, ask, _ = limited([], ordered="strict", key="tenant")
    with pytest.raises(ValueError, match=said):
        ask.options(**options)


def test_strict_tasks_share_their_keys_also_from_a_schedule_and_are_no_children():
    app, ask, ran = limited([], ordered="strict", key="tenant")
    key = "long\t\n" * 100

    @app.task(name="tick", ordered="strict", key=lambda: key, schedule=leveret.every(minutes=10), max_retries=0)
    def tick():
        with pytest.raises(ValueError, match="a child cannot be a job that is ordered"):
            leveret.current_job().start("child", [ask.args("other")])
        ran.append("tick")

    with Engine(app) as engine:
        ask.send(key, 1, 700)
        ask.send(f"{key}2")
        engine.advance(699)
        assert ran == [key, f"{key}2"]
        engine.advance(1)
        assert ran[2] == "tick"


def test_a_strict_job_keeps_its_turn_while_it_undoes_its_work():
    app, ran = leveret.App(), []

    @app.task(name="book", ordered="strict", key=lambda _: "one", catch_cancel=True)
    def book(seconds):
        job = leveret.current_job()
        try:
            job.sleep("work", seconds)
        except leveret.JobCancelled:
            job.sleep("undo", 60)
        ran.append(seconds)

    with Engine(app) as engine:
        first, _ = book.send_many([(3600,), (1,)])
        engine.run_until_idle()
        first.cancel()
        engine.advance(100)
    assert ran == [3600, 1]


def test_eager_strict_jobs_run_when_they_are_sent():
    app, ask, ran = limited([], ordered="strict", key="tenant")
    with Engine(app, eager=True):
        ask.send("a")
        ask.send_many([("a",), ("b",), ("a",)])
        assert sorted(ran) == ["a", "a", "a", "b"]
