"""Limits and workflows: what has begun finishes first. tests/system/jobs/test_until_end.py has the real brokers."""

from __future__ import annotations

import leveret
import pytest
from leveret import at_most
from leveret._admin.limits.listing import longest_waits
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine


@pytest.fixture
def app():
    return leveret.App()


def test_a_job_that_goes_on_comes_before_new_jobs_and_a_retry_stays_behind(app):
    order = []

    @app.task(limit=at_most(1))
    def work(name):
        order.append(name)
        if name == "waits":
            leveret.current_job().receive("go")
        if name == "retries" and order.count(name) == 1:
            raise leveret.RetryAfter(0)

    with Engine(app) as engine:
        waits = work.send("waits")
        engine.run_until_idle()
        order.clear()
        work.send_many([("retries",), *[("new",)] * 20])
        waits.tell("go")
        engine.advance(1)
    assert order.index("waits") <= 2
    assert order[-1] == "retries"


def test_a_permit_until_the_end_lasts_through_each_wait_and_retry_and_other_permits_do_not(app):
    events = []

    @app.task
    def child():
        leveret.current_job().sleep("slow", 10)

    @app.task(limit=[at_most(1, key="tenant"), at_most(100, per=1), at_most(2, key="tenant", until="end")])
    def flow(tenant, n):
        job = leveret.current_job()
        job.step("begin", events.append, (tenant, 1))
        job.call("child", child.args())
        job.sleep("rest", 10)
        job.receive("nothing", timeout=10, default=None)
        if (n, "retried") not in events:
            events.append((n, "retried"))
            raise leveret.RetryAfter(10)
        events.append((tenant, -1))

    with Engine(app) as engine:
        jobs = flow.send_many([*(("big", n) for n in range(6)), ("small", 6)])
        engine.run_until_idle()
        assert sorted(events) == [("big", 1), ("big", 1), ("small", 1)]
        engine.advance(1000)
        assert list(jobs.results(0)) == [None] * 7
        assert list(app.limits()) == []
    changes = [change for tenant, change in events if tenant == "big"]
    assert max(sum(changes[:end]) for end in range(len(changes))) == 2


def test_a_job_that_expires_while_it_waits_frees_its_permit(app):
    @app.task(limit=at_most(1, until="end"))
    def flow():
        leveret.current_job().sleep("rest", 100)

    with Engine(app) as engine:
        first, second = flow.options(expires=50).send(), flow.send()
        engine.advance(250)
        assert (first.state(), second.state()) == ("expired", "succeeded")


@pytest.mark.parametrize(
    ("given", "said"), [({"until": "start"}, 'must be "end"'), ({"until": "end", "per": 1}, "give two limits")]
)
def test_a_wrong_until_is_refused(given, said):
    with pytest.raises(ValueError, match=said):
        at_most(1, **given)


@pytest.mark.parametrize(
    ("by", "is_refused"), [({}, True), ({"key": "tenant"}, True), ({"header": "user"}, True), ({"key": "depth"}, False)]
)
def test_a_child_that_would_wait_for_the_permit_of_its_parent_is_refused(app, by, is_refused):
    @app.task(limit=at_most(1, until="end", **by))
    def tree(depth, tenant="ann"):
        try:
            return leveret.current_job().call("below", tree.args(depth - 1, tenant)) if depth else "leaf"
        except ValueError as error:
            return str(error)

    with Engine(app) as engine:
        job = tree.options(headers={"user": 7}).send(2)
        engine.run_until_idle()
        assert ("which its parent keeps while it waits" if is_refused else "leaf") in job.result(0)


@pytest.mark.parametrize(("tenant", "outcome"), [("ann", 'its ancestor "tree" keeps'), ("bob", "leaf")])
def test_a_grandchild_that_would_wait_for_its_grandparents_permit_is_refused(app, tenant, outcome):
    @app.task
    def middle():
        try:
            return leveret.current_job().call("leaf", tree.args(tenant, is_leaf=True))
        except ValueError as error:
            return str(error)

    @app.task(limit=at_most(1, key="tenant", until="end"))
    def tree(tenant, *, is_leaf=False):  # noqa: ARG001 - it is the key
        return "leaf" if is_leaf else leveret.current_job().call("middle", middle.args())

    with Engine(app) as engine:
        job = tree.send("ann")
        engine.run_until_idle()
        assert outcome in job.result(0)


def test_a_child_inherits_the_headers_that_its_limits_name_and_no_others(app):
    def headers():
        return leveret.current_job().headers

    plain = app.task(name="plain")(headers)
    fair = app.task(name="fair", limit=[at_most(1, header="tenant"), at_most(1, header="missing")])(headers)

    @app.task
    def parent():
        children = [plain.args(), fair.args(), app.args("fair")]
        children += [fair.options(headers=own).args() for own in ({"x": 1}, {"tenant": "own"})]
        return list(leveret.current_job().start("all", children).results())

    with Engine(app) as engine:
        job = parent.options(headers={"tenant": 17, "token": "secret"}).send()
        engine.run_until_idle()
        assert job.result(0) == [{}, {"tenant": 17}, {"tenant": 17}, {"tenant": 17, "x": 1}, {"tenant": "own"}]


def test_the_longest_wait_of_a_limit_is_that_of_its_oldest_parked_job(app):
    rated = app.task(name="rated", limit=at_most(1, per=3600))(lambda: None)

    @app.task(name="flow", limit=at_most(1, key="tenant", until="end"))
    def flow(tenant):
        leveret.current_job().receive(tenant)

    with Engine(app) as engine:
        client = connection_of(app).client()
        flow.send_many([("a",), ("b",)])
        engine.advance(100)
        assert longest_waits(client) == {"flow": 0}
        flow.send("b")
        engine.advance(20)
        flow.send_many([("a",), ("b",)])
        rated.send_many([(), ()])
        engine.advance(10)
        assert longest_waits(client) == {"flow": 30, "rated": 10}
