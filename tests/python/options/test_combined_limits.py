"""Tasks with several limits, on the test engine's clock."""

from __future__ import annotations

import leveret
import pytest
from leveret import at_most
from leveret.testing import Engine

QUOTA = at_most(3, per="1h", key="tenant", name="quota")
PLACES = at_most(2, key="tenant", name="places")
API = at_most(5, per=1, name="model")


class Site:
    def __init__(self):
        self.app, self.ran, self.refusals = leveret.App("memory://"), [], []

    def task(self, name, *limits):
        @self.app.task(name=name, limit=list(limits))
        def work(tenant, document=0, tokens=1):
            if self.refusals:
                raise leveret.RetryAfter(self.refusals.pop(), hold_limit=True)
            self.ran.append((name, tenant, document, tokens))

        return work

    def listed(self):
        return [(key.name, key.key, key.running, key.waiting) for key in self.app.limits()]


@pytest.fixture
def site():
    site = Site()
    with site.app:
        yield site


@pytest.mark.parametrize(
    "shared",
    [
        [PLACES],
        [at_most(5, per=1, key="tenant", name="plan")],
        [at_most(2, key="tenant", cost="tokens", name="memory")],
        [at_most(2, key="tenant", until="end", name="open")],
        [PLACES, at_most(1, key="document", name="document")],
    ],
)
def test_a_used_up_quota_blocks_no_job_that_lacks_it_and_counts_all_that_wait(site, shared):
    bulk, chat = site.task("import", QUOTA, *shared), site.task("chat", *shared)
    with Engine(site.app) as engine:
        bulk.send_many(("ann", n) for n in range(100))
        engine.advance(10)
        for hour in range(1, 8):
            assert site.listed() == [("quota", "ann", 0, 100 - 3 * hour)]
            chat.send("ann", 3 * hour)
            assert engine.run_until_idle().succeeded == 1
            assert engine.advance(3600).succeeded == 3


@pytest.mark.parametrize("more", [[], [at_most(1, key="document")]])
def test_a_small_customer_does_not_wait_behind_a_large_one(site, more):
    ask = site.task("ask", PLACES, API, *more)
    with Engine(site.app) as engine:
        ask.send_many(("big", n) for n in range(300))
        engine.advance(2)
        small = ask.send("small", -1)
        engine.advance(2)
        assert small.state() == "succeeded"


def test_an_urgent_job_does_not_wait_for_the_imports_of_all_customers(site):
    ask = site.task("ask", PLACES, API)
    with Engine(site.app) as engine:
        ask.options(priority="low").send_many((tenant,) for tenant in range(50) for _ in range(10))
        for _ in range(3):
            engine.advance(2)
            urgent = ask.options(priority="high").send(0)
            engine.advance(2)
            assert urgent.state() == "succeeded"


@pytest.mark.parametrize("levels", [("low", "high"), ("normal", "high"), ("low", "normal")], ids="-".join)
@pytest.mark.parametrize("cost", [None, "tokens"])
def test_a_lower_priority_gets_about_one_permit_in_ten_when_many_are_free_together(site, levels, cost):
    ask = site.task("ask", at_most(100, per=60, cost=cost), at_most(1000, per=10))
    with Engine(site.app) as engine:
        for level in levels:
            ask.options(priority=level).send_many([(level,)] * 600)
        engine.advance(250)
        assert sum(key.waiting for key in site.app.limits()) == 700
    share = 60 if levels[0] == "normal" else 30  # it also gets the turns of the empty level below it
    assert [level for _, level, *_ in site.ran[200:500]].count(levels[0]) == pytest.approx(share, abs=10)


@pytest.mark.parametrize(("span", "spans"), [(10, 12), (100, 24)])
def test_a_job_that_needs_two_busy_limits_does_not_starve(site, span, spans):
    a, b = at_most(1, per=span, name="a"), at_most(1, per=span, name="b")
    singles, both = [site.task("a", a), site.task("b", b)], site.task("both", a, b)
    with Engine(site.app) as engine:
        for task in singles:
            task.send_many([("ann",)] * 2)
            engine.advance(span / 2)
        job = both.send("ann")
        for task in singles * spans:
            task.send("ann")
            engine.advance(span / 2)
        assert job.state() == "succeeded"


def test_small_jobs_do_not_overtake_a_large_one(site):
    ask, costs = site.task("ask", at_most(9, per=60, cost="tokens"), PLACES), [5, 6, 1, 9, 1, 1] * 5
    with Engine(site.app) as engine:
        ask.send_many(("ann", 0, cost) for cost in costs)
        engine.advance(3600)
    assert [tokens for *_, tokens in site.ran] == costs


def test_a_raised_number_raises_a_customers_share(site):
    ask = site.task("ask", PLACES, API)
    with Engine(site.app) as engine:
        site.app.set_limit("places", 20, key="gold")
        ask.send_many((tenant,) for tenant in ("gold", "free") for _ in range(300))
        engine.advance(40)
    tenants = [tenant for _, tenant, *_ in site.ran]
    assert tenants.count("gold") > 5 * tenants.count("free") > 0


def test_more_jobs_start_together_than_a_line_is_wide(site):
    ask = site.task("ask", at_most(200, per=60), at_most(100, per=1))
    with Engine(site.app) as engine:
        ask.send_many([("ann",)] * 500)
        assert [engine.advance(seconds).succeeded for seconds in (0.5, 1, 30, 30)] == [100, 100, 0, 200]


def test_jobs_keep_no_places_while_their_rate_is_held(site):
    ask, chat = site.task("ask", PLACES, API), site.task("chat", PLACES)
    site.refusals.append(600)
    with Engine(site.app) as engine:
        ask.send_many([("ann",)] * 10)
        assert engine.advance(10).succeeded == 0
        assert [key for key in site.listed() if key[0] == "places"] == []
        chat.send("ann")
        assert engine.run_until_idle().succeeded == 1
        assert engine.advance(600).succeeded == 10


def test_a_key_cannot_be_taken_for_a_line(site):
    bulk = site.task("import", QUOTA, PLACES)
    with Engine(site.app) as engine:
        bulk.send_many([("\x1f1 2\x1fann",)] * 10)
        engine.run_until_idle()
        assert site.listed() == [("quota", r"\u001f1 2\u001fann", 0, 7)]
