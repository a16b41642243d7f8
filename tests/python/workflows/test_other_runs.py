"""A job that also runs in another worker. The tests store what that run would store."""

import asyncio
from collections import Counter

import leveret
import msgspec
import pytest
from leveret import current_job
from leveret._base.clock import now
from leveret._jobs.steps_format import entries
from leveret._tasks.publishing import connection_of
from leveret._workflows.journal import journal, other_runs
from leveret._workflows.journal.step_errors import StoredError, with_error
from leveret._workflows.run import Run
from leveret.testing import Engine

THEIRS = b'{"kind":"step","result":"theirs"}'
FAILURE = msgspec.json.encode(with_error(StoredError(), TimeoutError()))


def this_run():
    return current_job()._steps.run  # noqa: SLF001 - nothing public has its gate


class Site:
    def __init__(self):
        self.app = leveret.App("memory://")
        self.began = []
        self.frozen_for = 0

    @property
    def client(self):
        return connection_of(self.app).client()

    def store(self, stored, seconds=0):
        """Store the other run's entries, while this one is frozen for some seconds."""
        run = this_run()
        for key, value in stored.items():
            self.client.keep_entry(run.gate, run.id, key, value)
        self.frozen_for += seconds * 1000

    def work(self, name, then=None):
        self.began.append(name)
        if then:
            then()
        return "mine"

    async def work_async(self, name, then=None):
        return self.work(name, then)

    def run(self, flow, how="plain", passing=20, **settings):
        """Run `flow(step)` as a job without retries, and return its result."""

        async def step(name, then=None):
            if how in {"plain", "ordered"}:
                return current_job().step(name, self.work, name, then)
            return await current_job().step_async(name, self.work if how == "thread" else self.work_async, name, then)

        def plain():
            with pytest.raises(StopIteration) as end:
                flow(step).send(None)
            return end.value.value

        async def coroutine():
            return await flow(step)

        declare = self.app.task(name="flow", max_retries=0, ordered=how == "ordered", **settings)
        task = declare(plain if how in {"plain", "ordered"} else coroutine)
        with Engine(self.app) as engine:
            job = (task.options(key="one") if how == "ordered" else task).send()
            engine.advance(passing)
            return job.result(0)


@pytest.fixture
def site(monkeypatch):
    site = Site()

    def waiting(run, why, due, *args, original=Run.waiting, **more):
        return original(run, why, due - site.frozen_for, *args, **more)

    for module in (journal, other_runs):  # the engine's clock stands still during a run
        monkeypatch.setattr(module, "now", lambda: now() + site.frozen_for)
    monkeypatch.setattr(Run, "waiting", waiting)
    return site


each_way = pytest.mark.parametrize("how", ["plain", "thread", "coroutine", "ordered"])


@each_way
@pytest.mark.parametrize("seconds", [0, 40])
def test_only_the_interrupted_step_runs_twice(site, how, seconds):
    async def flow(step):
        first = await step("a", lambda: site.store({"step a": THEIRS, "step b": THEIRS}, seconds))
        return [first, await step("b"), await step("c")]

    assert (site.run(flow, how), site.began) == (["theirs", "theirs", "mine"], ["a", "c"])


@each_way
@pytest.mark.parametrize("before", [[], ["a"]])
def test_a_run_that_was_frozen_outside_its_steps_repeats_none(site, how, before):
    async def flow(step):
        with current_job().timeout("reads the journal", 600):
            for name in before:
                await step(name)
            site.store({"step b": THEIRS}, 40)
            return await step("b")

    assert (site.run(flow, how), site.began) == ("theirs", before)


@each_way
@pytest.mark.parametrize("seconds", [0, 40])
def test_a_failure_does_not_hide_the_result_of_the_other_run(site, how, seconds):
    def fail():
        site.store({"step a": THEIRS}, seconds)
        raise ConnectionError

    async def flow(step):
        try:
            return await step("a", fail)
        except ConnectionError:
            return await step("fallback")

    assert (site.run(flow, how), site.began) == ("theirs", ["a"])


@each_way
def test_a_result_does_not_count_after_the_other_run_has_gone_on_from_a_failure(site, how):
    async def flow(step):
        try:
            await step("a", lambda: site.store({"failed a": FAILURE, "step fallback": THEIRS}, 40))
        except TimeoutError:
            return await step("fallback")
        return await step("ship")

    assert (site.run(flow, how), site.began) == ("theirs", ["a"])


def test_a_run_whose_children_the_other_has_started_repeats_no_step(site):
    child = site.app.task(name="child")(lambda: site.work("child"))

    def children():
        site.store({"step parts": b'{"kind":"start"}', "step b": THEIRS})
        yield child.args()

    async def flow(step):
        current_job().start("parts", children())
        return await step("b")

    assert (site.run(flow), site.began) == ("theirs", [])


def test_the_run_that_is_behind_tells_the_other_and_leaves_it_time(site):
    starts = []

    async def flow(step):
        starts.append(now())
        await step("a", lambda: site.store({"step a": THEIRS}))
        await step("b")
        return sum("overtaken" in key for key, *_ in entries(site.client, this_run().gate))

    assert (site.run(flow), starts[1] - starts[0]) == (1, 20_000)


@each_way
def test_the_run_that_is_ahead_stores_its_step_and_returns_the_job_without_a_pause(site, how):
    async def flow(step):
        site.began.append("run")
        await step("a", lambda: site.store({"failed \tovertaken 1": b"{}"}, 10))
        await step("b", lambda: site.store({}, 10))
        await step("c")

    site.run(flow, how, passing=0)
    assert site.began == ["run", "a", "run", "b", "c"]


def test_the_steps_of_other_branches_finish_before_the_run_ends(site):
    async def flow(step):
        has_begun, is_overtaken = asyncio.Event(), asyncio.Event()

        async def slow():
            site.began.append("slow")
            has_begun.set()
            await is_overtaken.wait()

        async with asyncio.TaskGroup() as group:
            group.create_task(current_job().step_async("slow", slow))
            if not site.began:
                await has_begun.wait()
            await step("a", lambda: site.store({"step a": THEIRS, "step b": THEIRS}))
            is_overtaken.set()
            await step("b")

    site.run(flow, "coroutine")
    assert site.began == ["slow", "a"]


@pytest.mark.parametrize(("settings", "asks"), [({}, 1), ({"max_crashes": 1}, 0)])
def test_a_freeze_and_a_repeated_request_do_not_stop_the_only_run(site, monkeypatch, settings, asks):
    requests = Counter()

    class Repeating:
        def __getattr__(self, name):
            requests[name] += 1
            return getattr(site.client, name)

        def keep_entry(self, *args):
            if "step a" in args:
                site.client.keep_entry(*args)
            return site.client.keep_entry(*args)

    async def flow(step):
        await step("a", lambda: site.store({}, 40))
        await step("b")

    monkeypatch.setattr(Run, "client", Repeating())
    site.run(flow, passing=0, **settings)
    assert (site.began, requests) == (["a", "b"], Counter(read_entries=1, read_gates=asks))
