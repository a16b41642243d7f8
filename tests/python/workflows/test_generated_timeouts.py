"""Generated workflows with each kind of timeout have the effects of one run, however late they are replayed.

A run is killed at each point between two calls that no run has reached before. At one of them, the job goes on only
after its deadlines. `WORKFLOWS=10000` in the environment tries more workflows, and `WORKFLOWS_SEED` other ones.
"""

from __future__ import annotations

import asyncio
import gc
import os
import re
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import anyio
import leveret
import pytest
from hypothesis import HealthCheck, example, given, note, seed, settings
from hypothesis import strategies as st
from leveret._base.clock import now, told_by
from leveret._tasks.publishing import connection_of
from leveret._workflows.journal.journal import Journal
from leveret._workflows.waiting import leaves
from leveret.testing import Engine
from support.virtual_time import VirtualTime

WORKFLOWS = int(os.environ.get("WORKFLOWS", "150"))
LIMIT = 2
"""Seconds of each timeout. All that is slow takes twice as long."""
CALLS = ("step", "slow step", "slow store", "failure", "start", "slow start")
CALLS += ("sleep", "slow sleep", "receive", "slow receive", "call", "slow call", "results")
THREADS = ("thread", "slow thread")
"""Steps with a plain function. Only `job.timeout` waits for it."""


class Workflow(NamedTuple):
    """A block is a list. It has the words of `CALLS`, and tuples of a word and blocks."""

    handler: str
    body: list
    late_at: int
    """The number of the replay that comes after the deadlines."""
    is_killed: bool = True
    """Otherwise only waits and that replay interrupt it."""
    is_fixed: bool = True
    """Whether other timeouts than `job.timeout` get only the time that is left since the first run."""
    is_in_except: bool = True
    """Whether a fallback is in the `except` block, or after it."""


def workflows(handlers, calls, timeouts, forks):
    def block(nodes):
        return st.lists(nodes, min_size=1, max_size=2)

    def timed(nodes):
        return st.tuples(st.sampled_from(timeouts), block(nodes))

    def forked(nodes):
        return st.tuples(st.sampled_from(forks), block(nodes), block(nodes)) if forks else nodes

    call = st.sampled_from(calls)
    timeout = timed(call | forked(call) | timed(call))
    body = st.builds(lambda *nodes: [each for each in nodes if each], st.none() | call, timeout, st.none() | call)
    body |= st.tuples(forked(timed(call))).map(list)
    return st.builds(Workflow, st.sampled_from(handlers), body, st.integers(0, 8), *[st.booleans()] * 3)


ASYNC, FORKS = ("async", "own loop"), ("gather", "group")
# Even without Leveret, a CancelledError escapes if timeouts of anyio and of asyncio cancel a task at the same time.
ANY_WORKFLOW = (
    workflows(ASYNC, CALLS, ("asyncio", "wait_for", "job"), FORKS)
    | workflows(ASYNC, CALLS, ("anyio", "job"), FORKS)
    | workflows(ASYNC, (*CALLS, *THREADS, "late step"), ("job",), FORKS)
    | workflows(("async",), ("step", "start", "slow step", "slow store"), ("watchdog",), FORKS)
    | workflows(("plain",), CALLS, ("job",), ())
)


class Killed(BaseException):
    """Ends a run. No code of the workflow runs after it."""


def named(block, above=""):
    """Yield the name and the word of each node. A name begins with those of the nodes around it."""
    for number, node in enumerate(block):
        name = f"{above}{number}."
        word, *blocks = (node,) if isinstance(node, str) else node
        yield name, word
        for letter, each in zip("ab", blocks, strict=False):
            yield from named(each, name + letter)


async def watched(work, seconds):
    async def watch():
        await asyncio.sleep(seconds)
        task.cancel()

    task, watchdog = asyncio.create_task(work), asyncio.create_task(watch())
    try:
        await task
    except asyncio.CancelledError:
        if asyncio.current_task().cancelling() or not watchdog.done():
            raise
        raise TimeoutError from None
    finally:
        watchdog.cancel()


class Ledger:
    """What has happened in all runs of a job."""

    def __init__(self, workflow, clock):
        self.workflow, self.clock = workflow, clock
        self.words = dict(named(workflow.body))
        self.effects = []
        self.deadlines = {}
        self.passed = set()
        """The timeouts through which a run has come."""
        self.points = set()
        self.replays = count()
        self.is_rewritten = False
        """Whether a deployment has made each timeout a `job.timeout`."""
        self.wrong = []
        self.run = None


class Run:
    """Interprets a workflow once."""

    def __init__(self, ledger, child):
        self.ledger, self.child, self.job = ledger, child, leveret.current_job()
        self.is_plain = ledger.workflow.handler == "plain"
        self.loop = None if self.is_plain else asyncio.get_running_loop()
        self.pause, self.started = None, {}
        self.got = set()
        """The calls whose outcomes it has got."""
        ledger.run = self

    def point(self, name):
        ledger = self.ledger
        if self.pause is None and name not in ledger.points:
            ledger.points.add(name)
            is_late = next(ledger.replays) == ledger.workflow.late_at
            self.pause = 2 * LIMIT if is_late else 0.01 if ledger.workflow.is_killed else None
        if self.pause is not None:
            raise Killed

    def take_long(self):
        self.ledger.clock.block(2 * LIMIT, self.loop)

    def function(self, name, word):
        if word == "failure":
            raise LookupError(name)
        if word in {"slow step", "slow thread"}:
            self.take_long()
        self.ledger.effects.append(name)

    async def coroutine(self, name, word):
        if word == "slow step":
            await asyncio.sleep(2 * LIMIT)
            await asyncio.sleep(0.001)  # another branch may have made the clock jump past both timers
            if any(name.startswith(f"{each}a") and self.ledger.words[each] == "job" for each in self.ledger.words):
                self.ledger.wrong.append(f"{name} has outlived its deadline")
        self.function(name, word.removeprefix("slow "))

    def children(self, name, word):
        if word == "slow start":
            self.take_long()
        self.ledger.effects.append(name)
        yield self.child.args()

    async def ask(self, of, method, *args, **kwargs):
        answer = getattr(of, method if self.is_plain else f"{method}_async")(*args, **kwargs)
        return answer if self.is_plain else await answer

    async def call(self, name, word):
        job, seconds = self.job, 2 * LIMIT if word.startswith("slow") else 0.1
        match word.removeprefix("slow "):
            case "sleep":
                await self.ask(job, "sleep", name, seconds)
            case "receive":
                await self.ask(job, "receive", name, timeout=2 * LIMIT, default=None)
            case "call":
                await self.ask(job, "call", name, self.child.options(delay=seconds).args())
            case "start":
                await self.ask(job, "start", name, self.children(name, word))
            case "results":
                await self.ask(self.started[name], "results")
            case "late step":  # its branch takes time in each run
                await asyncio.sleep(0.1)
                await self.call(name, "step")
            case _:
                function = self.function if self.is_plain or word in THREADS else self.coroutine
                with suppress(LookupError):
                    await self.ask(job, "step", name, function, name, word)
        self.got.add(name)

    async def block(self, block, above=""):
        for number, node in enumerate(block):
            name = f"{above}{number}."
            if isinstance(node, str):
                await self.call(name, node)
            elif node[0] == "gather":
                await asyncio.gather(self.block(node[1], f"{name}a"), self.block(node[2], f"{name}b"))
            elif node[0] == "group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(self.block(node[1], f"{name}a"))
                    group.create_task(self.block(node[2], f"{name}b"))
            else:
                await self.with_fallback(name, *node)
            self.point(name)

    async def with_fallback(self, name, kind, block):
        ledger = self.ledger
        until = ledger.deadlines.setdefault(name, now() + LIMIT * 1000)
        left = (until - now()) / 1000 if ledger.workflow.is_fixed else LIMIT
        try:
            await self.within(name, "job" if ledger.is_rewritten else kind, left, block)
            ledger.passed.add(name)
        except Exception as error:
            if not all(isinstance(each, TimeoutError) for each in leaves(error)):
                raise
            if now() + 5 < min(at for each, at in ledger.deadlines.items() if name.startswith(each)):
                ledger.wrong.append(f"{name} has timed out early")
            self.point(f"{name} late")
            if ledger.workflow.is_in_except:
                return await self.call(f"{name}fallback", "step")
        else:
            return None
        return await self.call(f"{name}fallback", "step")

    async def within(self, name, kind, left, block):
        if kind == "job":
            with self.job.timeout(name, left if self.ledger.is_rewritten else LIMIT):
                await self.block(block, f"{name}a")
        elif kind == "wait_for":
            await asyncio.wait_for(self.block(block, f"{name}a"), left)
        elif kind == "watchdog":
            await watched(self.block(block, f"{name}a"), left)
        elif kind == "anyio":
            with anyio.fail_after(left):
                await self.block(block, f"{name}a")
        else:
            async with asyncio.timeout(left):
                await self.block(block, f"{name}a")

    async def handler(self):
        try:
            for name in (name for name, word in self.ledger.words.items() if word == "results"):
                self.started[name] = await self.ask(self.job, "start", name, [self.child.args()])
            await self.block(self.ledger.workflow.body)
            await self.call("ship", "step")
            self.point("end")
        except BaseException:
            if self.pause is None:
                raise
            raise leveret.RetryAfter(self.pause, charged=False) from None


def declare(app, ledger, monkeypatch):
    """Return the task of a workflow."""
    child, put_step = app.task(name="child")(lambda: None), Journal.put_step

    def put_slowly(journal, kind, name, members):
        if ledger.words.get(name) == "slow store":
            ledger.run.take_long()
        return put_step(journal, kind, name, members)

    async def coroutine():
        await ledger.clock.join()  # the threads of a killed run, so that each step runs only once
        await Run(ledger, child).handler()

    def plain():
        with suppress(StopIteration):
            coroutine().send(None)

    monkeypatch.setattr(Journal, "put_step", put_slowly)
    handler = {"async": coroutine, "plain": plain, "own loop": lambda: asyncio.run(coroutine())}
    return app.task(name="flow", max_retries=1, backoff=lambda _: 0.01)(handler[ledger.workflow.handler])


def check(ledger, error):
    """Hold the effects against those that one run could have had. `error` is that of a dead job."""
    effects, words = ledger.effects, ledger.words
    note(f"effects: {effects}\n{error}")
    assert not ledger.wrong, ledger.wrong
    assert len(effects) == len({*effects}), "a step has run twice"
    for name in ledger.deadlines:
        if (fallback := f"{name}fallback") in effects:
            inside = {each for each, word in words.items() if each.startswith(f"{name}a") and f"{each}a0." not in words}
            assert not inside <= {*effects}, f"all calls in {name} have finished, and its fallback has run too"
            assert not inside & {*effects[effects.index(fallback) :]}, f"{name} has gone on after its fallback"
            may_run_again = "failure" in map(words.get, inside)  # a failure is stored only by the next call
            assert may_run_again or name not in ledger.passed, f"{name} has taken both ways"
    if error:
        assert {"asyncio", "wait_for", "anyio", "watchdog"} & {*words.values()}, (
            f"a job that catches its job.timeout is dead: {error}"
        )
        is_unseen = ledger.workflow.handler == "own loop" and not isinstance(ledger.workflow.body[0], str)
        assert is_unseen or ledger.passed != ledger.deadlines.keys(), f"a job that was in time is dead: {error}"
        assert re.search(r"(by|use) job\.timeout", error)
    else:
        assert {*effects} <= ledger.run.got, "the last run does not know of an effect"


def error_at_end(engine, job):
    engine.advance(3600)
    try:
        return job.result(0)
    except leveret.JobDead as dead:
        return dead.error


@pytest.fixture
def _collected():
    yield
    gc.collect()  # so that no later test meets the branches that a `gather` has left behind


@pytest.mark.usefixtures("_collected")
@pytest.mark.filterwarnings("ignore::RuntimeWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
@seed(int(os.environ.get("WORKFLOWS_SEED", "0")))
@settings(max_examples=WORKFLOWS, deadline=None, database=None, suppress_health_check=list(HealthCheck))
@given(ANY_WORKFLOW)
@example(Workflow("async", ["step", ("asyncio", [("group", ["step"], ["step"])]), "slow receive"], 9, is_killed=False))
@example(Workflow("async", [("wait_for", ["step"]), "slow sleep"], 9))
@example(Workflow("async", ["step", ("asyncio", ["slow start"])], 9))
@example(Workflow("async", [("asyncio", ["step", "step"])], 0))
@example(Workflow("async", [("wait_for", ["results"])], 1))
@example(Workflow("async", [("wait_for", [("gather", ["sleep"], ["slow step"])])], 5, is_fixed=False))
@example(Workflow("async", [("wait_for", [("wait_for", ["slow store", "sleep"])])], 3, is_killed=False, is_fixed=False))
@example(Workflow("own loop", [("job", [("group", ["slow receive"], ["failure", "failure"])])], 2))
@example(Workflow("own loop", [("gather", [("wait_for", ["step"])], [("job", ["step"])])], 0, is_killed=False))
@example(Workflow("async", [("watchdog", [("group", ["step"], ["slow step"])])], 0))
def test_a_workflow_with_timeouts_has_the_effects_of_one_run(workflow):
    with pytest.MonkeyPatch.context() as monkeypatch, leveret.App("memory://") as app:
        ledger = Ledger(workflow, clock := VirtualTime(monkeypatch))
        flow = declare(app, ledger, monkeypatch)
        with Engine(app) as engine, told_by(lambda: round((engine.now.timestamp() + clock.seconds) * 1000)):
            job = flow.send()
            for name, word in ledger.words.items():
                if word == "receive":
                    job.tell(name)
            check(ledger, error := error_at_end(engine, job))
            if error and ledger.passed == ledger.deadlines.keys():  # the remedy that the error names
                ledger.is_rewritten = True
                connection_of(app).client().replay("default", [], all=True)
                check(ledger, error := error_at_end(engine, job))
                assert error is None
