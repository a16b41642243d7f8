"""Limits with a cost, and holds of rates, in the test engine."""

from __future__ import annotations

from decimal import Decimal

import leveret
import pytest
from leveret import at_most
from leveret._admin.actions.purge import purge
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine

TOKENS = at_most(1000, per=60, key="tenant", cost="tokens")


def asking(limit, refusals=(), *, hold=True, **settings):
    """Return an app, its task, and the list of what has run. Each of `refusals` gets a 429 once."""
    app, ran, left = leveret.App(), [], list(refusals)

    @app.task(name="ask", limit=limit, **settings)
    def ask(tenant, tokens=7):
        if (tenant, tokens) in left:
            left.remove((tenant, tokens))
            raise leveret.RetryAfter(30, hold_limit=hold)
        ran.append((tenant, tokens))

    return app, ask, ran


def test_a_large_job_is_not_overtaken_by_small_ones_that_would_fit():
    app, ask, ran = asking(TOKENS)
    with Engine(app) as engine:
        ask.send_many([("a", 600), ("a", 900), ("a", 50), ("a", 50), ("a", 1), ("b", 1000)])
        engine.advance(59.9)
        assert sorted(ran) == [("a", 600), ("b", 1000)]
        assert [(key.by, key.most, key.waiting) for key in app.limits("ask")] == [("tenant", 1000, 4)]
        engine.advance(0.1)
        assert ran[2:] == [("a", 900), ("a", 50), ("a", 50)]
        engine.advance(60)
        assert ran[5:] == [("a", 1)]


def test_a_rate_of_jobs_and_one_of_tokens_hold_together():
    app, ask, ran = asking([TOKENS, at_most(3, per=60, key="tenant")])
    with Engine(app) as engine:
        ask.send_many([("few", 600)] * 2 + [("many", 1)] * 5)
        engine.advance(59)
    assert sorted(ran) == [("few", 600)] + [("many", 1)] * 3


def test_a_cost_without_a_span_limits_what_has_begun():
    app = leveret.App()

    @app.task(limit=at_most(8, cost="gigabytes", until="end"))
    def train(gigabytes):  # noqa: ARG001 - for the limit
        leveret.current_job().sleep("work", 10)

    with Engine(app) as engine:
        train.send_many([(5,), (3,), (4,), (4,), (1,)])
        assert [engine.advance(10).succeeded for _ in range(3)] == [2, 2, 1]


def test_fractions_are_rounded_up_a_default_counts_and_a_free_job_does_not_wait():
    app, ask, ran = asking(at_most(10, per=60, cost="tokens"))
    with Engine(app) as engine:
        ask.send_many([ask.args("a"), ask.args("b", tokens=0.5), ask.args("c", Decimal("1.5")), ask.args("d", 1)])
        ask.send("e", 0)
        engine.run_until_idle()
    assert sorted(tenant for tenant, _ in ran) == [*"abce"]


@pytest.mark.parametrize(
    ("cost", "said"),
    [
        (1001, "is 1001, and the whole limit is 1000"),
        (-1, "is -1; send a number from 0 to 1000"),
        (None, "is missing"),
        ("many", "is many"),
        (10**30, "whole limit"),
    ],
)
def test_a_job_with_an_invalid_cost_is_dead_and_holds_up_no_other(cost, said):
    app, ask, ran = asking(TOKENS)
    with Engine(app) as engine:
        bad, _ = ask.send_many([("a", cost), ("a", 1000)])
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match=said):
            bad.result(0)
    assert ran == [("a", 1000)]


def test_a_cost_must_be_a_parameter():
    with pytest.raises(ValueError, match="cost='token' is not a parameter of the function, which has: tenant, tokens"):
        asking(at_most(5, cost="token"))
    with pytest.raises(TypeError, match="cost must be a name"):
        at_most(5, cost=len)


@pytest.mark.parametrize("limit", [TOKENS, at_most(100, per=1, key="tenant"), [TOKENS, at_most(2)]])
@pytest.mark.parametrize("retries", [0, 1])
def test_a_hold_stops_the_jobs_of_its_key_that_have_a_permit_already(limit, retries):
    app, ask, ran = asking(limit, [("a", 1)], max_retries=retries)
    with Engine(app) as engine:
        ask.send_many([("warm", 1)] * 50)  # so that the worker takes many messages in advance
        engine.run_until_idle()
        ran.clear()
        ask.send_many([("a", tokens) for tokens in range(1, 9)])
        engine.advance(1)
        ask.send_many([("a", 9), ("a", 0), ("b", 1)])
        engine.advance(28.9)
        assert ran == [("b", 1)]
        engine.advance(0.2)
        assert sorted(tokens for _, tokens in ran[1:]) == [n for n in range(10) if n != 1 or retries]
        engine.advance(120)
        assert not list(app.limits())


def test_an_eager_send_is_not_held():
    app, ask, ran = asking(TOKENS, [("a", 1)])
    with Engine(app, eager=True):
        ask.send("a", 1)
    assert ran == [("a", 1)]


def test_a_hold_without_a_rate_is_a_retry_and_a_warning(capfd):
    app, ask, ran = asking([], [("a", 1)])
    with Engine(app, log_level="warning") as engine:
        ask.send("a", 1)
        engine.advance(31)
    assert ran == [("a", 1)]
    assert "it has no rate, so only this job waits" in capfd.readouterr().err


def test_a_purge_of_a_large_job_lets_the_small_one_behind_it_pass():
    app = leveret.App()

    @app.task(queue="small", limit=at_most(10, cost="size", until="end"))
    def train(size):
        if size == 5:
            leveret.current_job().sleep("work", 3600)

    with Engine(app, queues=["small", "large"]) as engine:
        train.send(5)
        engine.run_until_idle()
        train.options(queue="large").send(10)
        engine.run_until_idle()
        small = train.send(1)
        engine.run_until_idle()
        assert small.state() == "parked"
        purge(connection_of(app).client(), "large")
        engine.run_until_idle()
        assert small.state() == "succeeded"


SHARED = at_most(100, per=60, name="api")


@pytest.mark.parametrize(
    ("own", "hold", "go_on"), [("plan", "plan", ["b"]), (None, "ask", ["b"]), ("plan", "api", []), ("plan", True, [])]
)
def test_a_hold_with_a_name_leaves_the_other_rates_alone(own, hold, go_on):
    app, ask, ran = asking([at_most(10, per=60, key="tenant", name=own), SHARED], [("a", 1)], hold=hold)
    with Engine(app) as engine:
        ask.send("a", 1)
        engine.run_until_idle()
        ask.send_many([("a",), ("b",)])
        engine.advance(29)
        assert [tenant for tenant, _ in ran] == go_on
        engine.advance(32)
        assert len(ran) == 3


@pytest.mark.parametrize("hold", ["apy", "places"])
def test_a_hold_of_a_name_that_is_no_rate_of_the_task_warns_and_stops_no_other_job(hold, capfd):
    app, ask, ran = asking([TOKENS, SHARED, at_most(5, name="places")], [("a", 1)], hold=hold)
    with Engine(app, log_level="warning") as engine:
        ask.send_many([("a", 1), ("a", 2)])
        engine.advance(29)
        assert ran == [("a", 2)]
        engine.advance(1)
        assert len(ran) == 2
    assert f'it has no rate named "{hold}", so only this job waits; name "ask" or "api"' in capfd.readouterr().err
