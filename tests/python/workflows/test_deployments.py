"""Workflows whose code changes while their jobs wait."""

from __future__ import annotations

import asyncio
import json
import threading
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from datetime import date

import leveret
import pytest
from leveret import current_job
from leveret._admin.jobs.diagnose import why
from leveret._tasks.publishing import connection_of
from leveret._tasks.spec import spec_of
from leveret._workflows.journal.versions import Version
from leveret.testing import Engine
from support.processes import leveret as command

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


# Versions


@pytest.fixture
def app():
    with leveret.App("memory://") as opened:
        yield opened


def release(task, version):
    """Change the version of a task, also for workers that run."""
    spec_of(task).policy = spec_of(task).policy._replace(version=version)


def fail_and_go_on(job, _child):
    with suppress(ValueError):
        job.step("first", int, "x")


FIRST_CALLS = {
    "step": lambda job, _: job.step("first", int),
    "sleep": lambda job, _: job.sleep("first", 1),
    "receive": lambda job, _: job.receive("first", timeout=1, default=None),
    "call": lambda job, child: job.call("first", child.options(delay=1).args()),
    "failure": fail_and_go_on,
    "many steps": lambda job, _: [job.step(f"step {n}", int) for n in range(60)],
}


@pytest.mark.parametrize("first", FIRST_CALLS)
def test_a_job_keeps_the_version_of_its_first_call(app, first):
    child = app.task(name="child")(lambda: None)

    @app.task
    def flow() -> int:
        FIRST_CALLS[first](current_job(), child)
        current_job().sleep("nap", 1)
        current_job().sleep("second nap", 1)
        return current_job().version

    with Engine(app) as engine:
        jobs = []
        for version in (1, 2, 3):
            release(flow, version)
            jobs.append(flow.send())
            engine.run_until_idle()
        engine.advance(HOUR)
        assert [job.result(0) for job in jobs] == [1, 2, 3]


def test_a_job_that_has_stored_nothing_follows_a_rollback(app):
    @app.task(version=2, backoff=lambda _: 1)
    def flow() -> int:
        return current_job().step("broken in 2", lambda: 1 // (2 - current_job().version))

    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        assert job.state() == "scheduled"
        release(flow, 1)
        engine.advance(1)
        assert job.result(0) == 1


def test_of_two_runs_with_different_versions_the_first_to_store_decides(app):
    def as_the_other_run(run):
        run.client.keep_entry(run.gate, run.id, "version", b"2")

    @app.task(version=3, max_retries=0)
    def flow() -> int:
        current_job().step("first", as_the_other_run, current_job()._steps.run)  # noqa: SLF001
        return current_job().version

    with Engine(app) as engine:
        job = flow.send()
        engine.advance(1)
        assert job.result(0) == 2


def test_the_version_of_a_coroutine_is_not_read_in_the_event_loop(app, monkeypatch):
    readers, accept = [], Version.accept
    monkeypatch.setattr(Version, "accept", lambda *args: readers.append(threading.get_ident()) or accept(*args))

    @app.task(version=2)
    async def flow() -> tuple[int, int, bool]:
        return current_job().version, len(readers), threading.get_ident() in readers

    with Engine(app, eager=True):
        assert flow.send().result(0) == (2, 1, False)


def napping():
    current_job().sleep("nap", 1)
    current_job().sleep("long nap", HOUR)


def swallowing():
    with suppress(leveret.RetryAfter, leveret.Reject):
        napping()


async def in_a_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(current_job().sleep_async("nap", 1))
        group.create_task(current_job().sleep_async("long nap", HOUR))


@pytest.mark.parametrize("function", [napping, swallowing, in_a_group])
def test_a_lower_version_returns_a_job_for_ten_minutes_and_a_replay_goes_on(app, function):
    flow = app.task(name="flow", version=2, max_retries=0)(function)
    with Engine(app) as engine:
        job = flow.send()
        engine.run_until_idle()
        release(flow, 1)
        with pytest.warns(RuntimeWarning, match="began with a higher version"):
            engine.advance(590)
        assert job.state() == "scheduled"
        assert "lower version" in why(connection_of(app).client(), job.id)
        engine.advance(30)
        with pytest.raises(leveret.JobDead, match="begun with version 2, this worker has version 1"):
            job.result(0)
        connection_of(app).client().replay("default", [], all=True)
        engine.advance(60)
        release(flow, 2)
        engine.advance(2 * HOUR)
        assert app.job(job.id).state() == "succeeded"


@pytest.mark.filterwarnings("ignore:.*higher version")
def test_the_ten_minutes_begin_again_when_a_newer_worker_has_run_the_job(app):
    flow = app.task(version=2, max_retries=0)(napping)
    with Engine(app) as engine:
        job = flow.send()
        for version, seconds in ((2, 0), (1, 500), (2, 60), (1, HOUR + 400), (2, 60)):
            release(flow, version)
            engine.advance(seconds)
        assert job.state() == "succeeded"


@pytest.mark.parametrize(("version", "error"), [(0, ValueError), ("2", TypeError), (True, TypeError)])
def test_a_version_is_a_number_from_one(app, version, error):
    with pytest.raises(error, match="version must be"):
        app.task(version=version)(napping)
    with pytest.raises(error, match="version must be"):
        app.jobs(version=version)


@pytest.mark.parametrize("broker", ["sqlite", "postgresql"])
def test_lists_filter_by_version(url_on, broker):
    def flow(state: str) -> None:
        current_job().step("first", int)
        if state == "dead":
            raise leveret.Reject(state)
        if state == "parked":
            current_job().receive("go")

    url, ids = url_on(broker), {}
    for version in (1, 2):
        with leveret.App(url) as app:
            task = app.task(version=version)(flow)
            ids[version] = [task.options(id=f"order-{version}").send("parked").id]
            ids[version] += [task.send(state).id for state in ("parked", "dead", "succeeded")]
            task.options(delay=HOUR).send("not begun")
            app.worker(threads=1).run_until_idle()
    with leveret.App(url) as app:
        for version in (1, 2, 3):
            assert {job.id for job in app.jobs(version=version)} == set(ids.get(version, ()))
    listed = json.loads(command("jobs", "list", "--version", "1", "--url", url, "--json").stdout)["jobs"]
    assert {job["id"] for job in listed} == {"order-1/1", *ids[1][1:3]}
