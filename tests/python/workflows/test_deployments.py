"""Workflows whose code changes while their jobs wait."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from datetime import date

import leveret
import pytest
from leveret import current_job
from leveret.testing import Engine

HOUR = 3600
both_ways = pytest.mark.parametrize("is_async", [False, True], ids=["plain", "async"])


@dataclass
class Invoice:
    due: date


INVOICE = Invoice(date(2030, 1, 2))


class Site:
    """An app whose task `flow` runs `code`, and then waits to be told "go"."""

    def __init__(self, *, is_async=False):
        self.app = leveret.App("memory://")
        self.done = Counter()
        self.code = None

        def bill(who: str) -> Invoice:
            self.done[who] += 1
            if who == "nobody":
                raise ConnectionError(who)
            return INVOICE

        def plain():
            result = self.code(current_job().step, current_job().call)
            current_job().receive("go")
            return repr(result)

        async def coroutine():
            result = await self.code(current_job().step_async, current_job().call_async)
            await current_job().receive_async("go")
            return repr(result)

        self.bill, self.child = bill, self.app.task(max_retries=0, queue="children")(bill)
        self.flow = self.app.task(name="flow")(coroutine if is_async else plain)

    def deploy(self, old, new):
        """Let a job run `old` until it waits, and `new` afterwards. Return its result, or its failure."""
        with self.app, Engine(self.app) as engine:
            self.code, job = old, self.flow.send()
            engine.run_until_idle()
            assert job.state() == "parked"
            self.code = new
            job.tell("go", None)
            engine.advance(2 * HOUR)
            (end,) = self.app.results([job], timeout=0)
            return end.failure or end.result


@both_ways
def test_a_step_that_becomes_a_child_keeps_its_result(is_async):
    site = Site(is_async=is_async)
    got = site.deploy(lambda step, _: step("x", site.bill, "old"), lambda _, call: call("x", site.child.args("new")))
    assert (got, site.done) == (repr(INVOICE), {"old": 1})


@both_ways
@pytest.mark.parametrize("delay", [0, HOUR], ids=["finished", "unfinished"])
@pytest.mark.parametrize("is_annotated", [True, False])
def test_a_child_that_becomes_a_step_gives_its_result(is_async, delay, is_annotated):
    site = Site(is_async=is_async)
    child, function = site.child.options(delay=delay).args("old"), site.bill if is_annotated else lambda who: who
    got = site.deploy(lambda _, call: call("x", child), lambda step, _: step("x", function, "new"))
    assert (got, site.done) == (repr(INVOICE), {"old": 1})


def test_a_step_keeps_the_deadline_of_the_call_that_it_replaces():
    site = Site()
    child = site.child.options(delay=HOUR).args("old")
    dead = site.deploy(lambda _, call: call("x", child, timeout=60), lambda step, _: step("x", site.bill, "new"))
    assert dead.type == "leveret.errors.TimedOut"


@pytest.mark.parametrize("order", [1, -1], ids=["to a child", "to a step"])
def test_a_result_of_another_type_makes_the_job_dead(order):
    def count() -> int:
        return 1

    site = Site()
    codes = [lambda step, _: step("x", count), lambda _, call: call("x", site.child.args("ann"))]
    assert site.deploy(*codes[::order]).type == "leveret.errors.ResultMismatch"


@pytest.mark.parametrize(("order", "kind"), [(1, ConnectionError), (-1, leveret.JobDead)])
def test_a_final_failure_keeps_its_class_between_step_and_child(order, kind):
    def caught(method, *args):
        with pytest.raises((ConnectionError, leveret.JobFailed)) as raised:
            method("x", *args)
        return raised.type

    site = Site()
    codes = [lambda step, _: caught(step, site.bill, "nobody"), lambda _, call: caught(call, site.child.args("nobody"))]
    assert (site.deploy(*codes[::order]), site.done) == (repr(kind), {"nobody": 1})


def test_a_step_that_has_sent_a_job_cannot_become_a_call():
    site = Site()
    dead = site.deploy(lambda step, _: step("x", site.child.send, "a"), lambda _, call: call("x", site.child.args("a")))
    assert "has used that name for job.step" in dead.message


def test_several_children_cannot_become_a_step():
    site = Site()
    dead = site.deploy(lambda *_: current_job().start("x", [site.child.args("a")] * 2), lambda step, _: step("x", int))
    assert "has used that name for job.start" in dead.message
