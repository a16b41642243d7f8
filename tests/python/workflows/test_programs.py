"""Generated workflows under failures, kills, outages, stops and replays have the effects of one run of their function.

A seed makes a program. Its faults come from the seed too, but threads decide where they strike. `PROGRAMS=2000` in the
environment tries more seeds. Half of the programs are deployed anew for each run. The seed also chooses the event
loop, its task factory, how tasks are made, and whether timeouts and task groups are those of asyncio or of anyio.

The same programs also catch a cancellation, which comes at any point.
"""

# ruff: noqa: ASYNC109 - `timeout` is the asyncio.Timeout or anyio.CancelScope around a block

from __future__ import annotations

import asyncio
import gc
import os
import pprint
import random
import re
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import NamedTuple

import anyio
import leveret
import pytest
from leveret._tasks.publishing import connection_of
from leveret._workflows.run import Run as StepsRun
from leveret._workflows.waiting import leaves
from leveret.testing import Engine
from support.event_loops import FACTORIES, LOOPS, MAKERS, app_with

PROGRAMS = int(os.environ.get("PROGRAMS", "60"))
ALWAYS = 1000
LIMIT = 0.15
"""Seconds of a timeout of anyio, for which each run waits."""
CALLS = ("step", "undo", "call", "start", "sleep")


class DeclinedError(Exception):
    """Its argument is the name of the step."""


class Killed(BaseException):
    """Ends a run. No code of the program runs after it."""


class Plan(NamedTuple):
    """How often a step fails before it works, and whether it hangs then until the timeout around it ends it."""

    failures: int
    hangs: bool
    turns: int


class Program:
    """A block is a list of nodes, and a node is a tuple that begins with its kind."""

    def __init__(self, seed):
        self.random = random.Random(seed)  # noqa: S311 - no secret
        self.is_async = seed % 3 != 0
        self.plans = {}
        self.ways = []
        """The names of a call in a timeout, and of the call that replaces it after that timeout."""
        self.body = self.block(3, timed=False)
        if self.ways:  # so that there is a later run
            self.plans["sleep last"] = Plan(0, hangs=False, turns=0)
            self.body.append(("sleep", "sleep last"))
        choose = random.Random(f"host {seed}").choice  # noqa: S311 - no secret
        self.host = [choose(list(each)) for each in (LOOPS, FACTORIES, MAKERS, ("asyncio", "anyio"))]
        self.loop, self.factory, self.maker, self.library = self.host

    def block(self, depth, *, timed):
        return [self.node(depth, timed=timed) for _ in range(self.random.choice((1, 1, 2, 3)))]

    def call(self, *, timed):
        choose = self.random.choice
        kind = choose(("step", "step", "step", "step", *CALLS))
        name = f"{kind} {len(self.plans)}"
        is_child = kind in {"call", "start"}
        failures = 0 if kind == "sleep" else choose((0, 0, 0, ALWAYS) if is_child else (0, 0, 0, 0, 1, 1, 2, ALWAYS))
        self.plans[name] = Plan(failures, timed and not is_child and choose((True, True, False)), choose((0, 1, 30)))
        return kind, name

    def node(self, depth, *, timed):
        choose = self.random.choice
        kind = choose(("call", "try", "try", "finally", *("gather", "group", "timeout", "either") * self.is_async))
        if depth == 0 or kind == "call":
            return self.call(timed=timed)
        if kind == "either":
            before = [self.call(timed=False) for _ in range(choose((0, 0, 1)))]
            ways = self.call(timed=False), self.call(timed=False)
            self.ways.append([name for _, name in ways])
            return kind, before, ways, choose(({1}, {1}, {2}, {2, 3}, {1, 3}))
        if kind in {"gather", "group"}:
            return kind, [self.block(depth - 1, timed=timed) for _ in range(2)]
        body = self.block(depth - 1, timed=timed or kind == "timeout")
        if kind == "timeout":
            return kind, body
        ending = choose(("go on", "go on", "go on", "raise", "raise", "raise from", "reject"))
        return kind, body, [self.call(timed=False), *self.block(0, timed=False)[1:]], ending


class Ledger:
    """What has happened in all runs of a job."""

    def __init__(self, program):
        self.program = program
        self.faults = program.random.choice((0, 2, 5))
        self.tries = Counter()
        self.events = []
        """(what, name, the steps of whose failure its caller knew)"""
        self.returned = set()
        """The calls that have returned in some run."""
        self.sent_at = {}
        """How many events there were when each child was sent. It runs later, also if its call was cancelled."""
        self.deploys = program.random.random() < 0.5
        self.relied_on = set()
        """Steps after whose failure the program has tried more than plain steps."""
        self.cancel = lambda: None
        """Called wherever the job could be cancelled."""

    def strikes(self):
        if self.faults and self.program.random.random() < 0.06:
            self.faults -= 1
            return True
        return False

    def deployed(self, kind, name):
        """Return a call's method in this run. A step that never fails may change, and a child that has run."""
        may_change = name in self.sent_at if kind == "call" else not self.program.plans[name].failures
        if self.deploys and may_change and kind in {"step", "call"}:
            return self.program.random.choice(("step", "call"))
        return kind

    def work(self, name, knows):
        """Return whether a step works this time."""
        self.tries[name] += 1
        works = self.tries[name] > self.program.plans[name].failures
        self.events.append(("worked" if works else "failed", name, sorted(knows)))
        return works


class Run:
    """Interprets a program once. `knows` has the steps whose failure has reached a branch."""

    def __init__(self, ledger, child):
        self.ledger, self.child, self.job = ledger, child, leveret.current_job()
        self.is_async = ledger.program.is_async
        self.killed = False
        self.cancelled = set()

    def live(self, name=None):
        self.ledger.cancel()
        if self.killed or self.ledger.strikes():
            self.killed = True
            if name:
                self.ledger.events.append(("cut off", name, []))
            raise Killed

    def function(self, name, knows):
        self.live()
        if not self.ledger.work(name, knows):
            raise DeclinedError(name)
        self.live(name)

    async def coroutine(self, name, knows, timeout):
        plan = self.ledger.program.plans[name]
        for _ in range(plan.turns):
            await asyncio.sleep(0)
        try:
            self.function(name, knows)
        except DeclinedError:
            if plan.hangs and isinstance(timeout, anyio.CancelScope):
                await asyncio.sleep(2 * LIMIT)
                raise
            if not plan.hangs or timeout.expired():
                raise
            with suppress(RuntimeError):  # a `gather` has left this step behind, and its timeout is over
                timeout.reschedule(asyncio.get_running_loop().time() + 0.001)
                await asyncio.sleep(0.2)
            raise

    def arguments(self, kind, name, knows, timeout):
        if kind == "sleep":
            return (10,)
        if kind in {"call", "start"}:
            child = self.child.args(name, sorted(knows), len(self.ledger.events))
            return (child,) if kind == "call" else ([child],)
        return (self.coroutine, name, {*knows}, timeout) if self.is_async else (self.function, name, {*knows})

    async def call(self, kind, name, knows, timeout):
        kind = self.ledger.deployed(kind, name)
        if kind != "step":
            self.ledger.relied_on |= knows
        args = self.arguments(kind, name, knows, timeout)
        try:
            if self.is_async:
                children = await getattr(self.job, f"{kind}_async")(name, *args)
            else:
                children = getattr(self.job, kind)(name, *args)
            if kind == "start":
                await children.results_async() if self.is_async else children.results()
            self.ledger.returned.add(name)
        except DeclinedError:
            knows.add(name)
            raise
        except leveret.JobCancelled:
            self.ledger.events.append(("caught", name, [kind]))
            raise
        except (asyncio.CancelledError, leveret.BrokerUnavailable) as error:
            self.ledger.events.append(("cut off", name, []))
            if isinstance(error, asyncio.CancelledError):
                self.cancelled.add(name)
                knows.add(name)
            raise

    async def block(self, block, knows, timeout=None):
        for kind, *parts in block:
            self.live()
            if kind in CALLS:
                await self.call(kind, parts[0], knows, timeout)
            else:
                await getattr(self, f"do_{kind}")(*parts, knows, timeout)

    async def do_try(self, body, handler, ending, knows, timeout):
        try:
            await self.block(body, knows, timeout)
        except Exception as error:
            await self.block(handler, knows, timeout)
            if ending == "raise":
                raise
            if ending != "go on":
                raise (leveret.Reject if ending == "reject" else ValueError)("undone") from error

    async def do_finally(self, body, handler, _ending, knows, timeout):
        try:
            await self.block(body, knows, timeout)
        finally:
            await self.block(handler, knows, timeout)

    async def do_timeout(self, body, knows, _outer):
        if self.ledger.program.library == "anyio":
            with anyio.fail_after(LIMIT) as scope:
                try:
                    await self.block(body, knows, scope)
                finally:
                    if scope.cancel_called:
                        self.ledger.events.append(("TimeoutError", "", []))
            return
        async with asyncio.timeout(3600) as timeout:
            await self.block(body, knows, timeout)

    async def do_either(self, before, ways, slow_visits, knows, outer):
        inner = {*knows}  # a call that a later run cancels here may never have begun
        try:
            await self.do_timeout([*before, ("lag", ways, slow_visits), ways[0]], inner, outer)
        except TimeoutError:
            await self.block([ways[1]], knows, outer)
        finally:
            knows |= inner - self.cancelled

    async def do_lag(self, ways, slow_visits, _knows, timeout):
        """Code outside the steps, which outlasts its timeout in some runs."""
        self.ledger.tries[ways] += 1
        if self.ledger.tries[ways] in slow_visits:
            self.ledger.events.append(("TimeoutError", ways[0][1], []))
            if isinstance(timeout, asyncio.Timeout) and not timeout.expired():
                timeout.reschedule(asyncio.get_running_loop().time() + 0.005)
            await asyncio.Event().wait()

    async def branch(self, block, knows, timeout, told):
        try:
            await self.block(block, knows, timeout)
        finally:
            told |= knows

    async def do_gather(self, blocks, knows, timeout):
        told = set()
        try:
            make = MAKERS[self.ledger.program.maker]
            await asyncio.gather(*(make(self.branch(each, {*knows}, timeout, told)) for each in blocks))
        finally:
            knows |= told

    async def do_group(self, blocks, knows, timeout):
        told = set()
        try:
            if self.ledger.program.library == "anyio":
                async with anyio.create_task_group() as group:
                    for each in blocks:
                        group.start_soon(self.branch, each, {*knows}, timeout, told)
                return
            async with asyncio.TaskGroup() as group:
                for each in blocks:
                    group.create_task(self.branch(each, {*knows}, timeout, told))
        finally:
            knows |= told

    async def handler(self):
        try:
            await self.block(self.ledger.program.body, set())
            self.live()
            if self.job.waiting:
                self.ledger.events.append(("swallowed", "", []))
        except BaseException as error:
            if self.killed:
                self.ledger.events.append(("killed", "", []))
                raise leveret.RetryAfter(1, charged=False) from None
            raised = {each.args[0] for each in leaves(error) if isinstance(each, DeclinedError)}
            if raised or any(isinstance(each, TimeoutError) for each in leaves(error)):
                raised |= self.cancelled
            self.ledger.events.append(("raised", repr(error), sorted(raised)))
            raise


def run_job(ledger, monkeypatch, cancel_at=None):
    """Run a program as a job, replay it if it is dead, and return its state. `cancel_at` counts points of its runs."""
    app = app_with(ledger.program.loop, ledger.program.factory, monkeypatch)

    @app.task(max_retries=0, queue="children")
    def child(name: str, knows: list[str], place: int) -> None:
        ledger.sent_at[name] = place
        if not ledger.work(name, knows):
            raise DeclinedError(name)

    def plain():
        with pytest.raises(StopIteration):
            Run(ledger, child).handler().send(None)

    async def coroutine():
        await Run(ledger, child).handler()

    def client(run):
        if ledger.strikes():
            raise leveret.BrokerUnavailable("the store is away")
        return run.connection.client()

    monkeypatch.setattr(StepsRun, "client", property(client))
    monkeypatch.setattr(StepsRun, "grace_is_short", lambda _run: ledger.strikes())
    declare = app.task(name="flow", max_retries=6, backoff=lambda _: 1, catch_cancel=cancel_at is not None)
    flow = declare(coroutine if ledger.program.is_async else plain)
    with app, Engine(app) as engine:
        job, points = flow.send(), count()
        ledger.cancel = lambda: next(points) == cancel_at and job.cancel()
        for _ in range(0 if cancel_at is None else 5):  # while it waits
            engine.advance(3)
            ledger.cancel()
        for _ in range(2):
            connection_of(app).client().replay("default", [], all=True)
            engine.advance(3600)
            assert job.state() in {"succeeded", "dead", "cancelled"}, "the job is unfinished"
        return job.state()


def one_run(block, fails):
    """Return what one run does for certain, what it may do, and how it may end: "", "error", "timeout" or "reject"."""
    must, may, ends = set(), set(), set()
    for kind, *parts in block:
        if kind in CALLS:
            done = set() if kind == "sleep" or parts[0] in fails else {parts[0]}
            node = done, done, fails.get(parts[0], {""})
        elif kind in {"gather", "group"}:
            branches = [one_run(each, fails) for each in parts[0]]
            failures = set().union(*(each[2] for each in branches)) - {""}
            certain = set() if failures else set().union(*(each[0] for each in branches))
            passes = {""} if all("" in each[2] for each in branches) else set()
            node = certain, set().union(*(each[1] for each in branches)), failures | passes
        elif kind == "either":
            node = one_run([*parts[0], parts[1][0]], fails)
        elif kind == "timeout":
            certain, possible, its = one_run(parts[0], fails)
            node = certain, possible, {"error" if each == "timeout" else each for each in its}
        else:
            body, handler = one_run(parts[0], fails), one_run(parts[1], fails)
            caught = body[2] if kind == "finally" else body[2] & {"error"}
            after = caught if kind == "finally" else {{"go on": "", "reject": "reject"}.get(parts[2], "error")}
            its = (body[2] - caught) | (
                (handler[2] - {""}) | (after if "" in handler[2] else set()) if caught else set()
            )
            node = (
                body[0] | (handler[0] if caught == body[2] else set()),
                body[1] | (handler[1] if caught else set()),
                its,
            )
        must, may, ends = must | (set() if ends else node[0]), may | node[1], ends | (node[2] - {""})
        if "" not in node[2]:
            return must, may, ends
    return must, may, ends | {""}


def check(ledger, state):
    """Hold the events against the rule of final failures, and against one run with the steps' last outcomes."""
    events, plans = ledger.events, ledger.program.plans
    assert not re.search("swallowed|caught leveret.Waiting", repr(events)), "no program catches Waiting"
    assert not [each for each in ledger.program.ways if ledger.returned >= {*each}], "it has taken both ways"
    retried, last = set(), {}
    for place, (what, name, _) in enumerate(events):
        if what not in {"worked", "failed"}:
            continue
        before = events[:place]
        if ("worked", name) in (each[:2] for each in before):
            assert ("cut off", name, []) in before, f'"{name}" ran again although it was kept'
        relying = [
            (at, each[1])
            for at, each in enumerate(before[: ledger.sent_at.get(name)])
            if each[0] in {"worked", "failed"} and name in each[2]
        ]
        for at, other in relying:
            assert other.startswith("step"), f'"{name}" ran again after "{other}"'
            is_raised = any(each[0] == "raised" and name in each[2] for each in before[at:])
            assert is_raised, f'"{name}" ran again after "{other}", although no run has ended with its exception'
            retried.add(name)
        last[name] = what

    fails = {name: {"error", "timeout"} if plans[name].hangs else {"error"} for name in last if last[name] == "failed"}
    if "TimeoutError" not in repr(events) and not any(plans[name].hangs for name in fails):
        must, may, ends = one_run(ledger.program.body, fails)
        done = {name for what, name, _ in events if what == "worked"}
        excused = {name for what, name, knows in events if what == "worked" and retried & {*knows}}
        assert must <= done, "one run does more"
        assert retried or done <= may | excused, "one run does less"
        assert ("" in ends) if state == "succeeded" else ends != {""}, f"one run ends with {ends}"

    if state == "dead":
        raised = next(each for each in reversed(events) if each[0] == "raised")
        if raised[1].startswith("DeclinedError"):
            name = raised[1].split("'")[1]
            is_lasting = plans[name].failures == ALWAYS or ledger.relied_on
            assert is_lasting, f'"{name}" was not retried'


def check_cancelled(ledger, state):
    """Hold the events against the rules of a caught cancellation."""
    events = ledger.events
    # A run whose timeout would lead it another way is refused, with or without a cancellation.
    refusals = "swallowed|caught leveret.Waiting|RuntimeError(?!.{1,4}cannot go on to)"
    assert not re.search(refusals, repr(events)), "Leveret refuses no program"
    caught = [(at, name, kind) for at, (what, name, kind) in enumerate(events) if what == "caught"]
    assert state != ("succeeded" if caught else "nothing")
    for at, name, kind in caught:
        assert kind != ["undo"], "an undo has raised the cancellation"
        assert name not in ledger.returned, f'"{name}" has raised the cancellation, and has returned in another run'
        assert ("worked", name) not in (each[:2] for each in events[at:]), f'"{name}" has worked after it had raised'
    for place, (what, name, _) in enumerate(events):
        if what == "worked" and ("worked", name) in (each[:2] for each in events[:place]):
            assert ("cut off", name, []) in events[:place], f'"{name}" ran again although it was kept'
    if not ledger.program.is_async:
        assert len({name for _, name, _ in caught}) <= 1, "it was raised at several calls"
    if state == "cancelled" and not caught:
        assert not [each for each in events if each[0] == "worked"], "it has worked, and has not heard of its end"
    return bool(caught)


@pytest.mark.long("60 programs, some of which run dozens of times")
@pytest.mark.filterwarnings("ignore:.*(undo|timeout of asyncio):RuntimeWarning")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("first", range(0, PROGRAMS, 20))
def test_a_cancellation_at_any_point_is_raised_at_the_same_unfinished_call(first, monkeypatch):
    caught = 0
    for seed in range(first, first + 20):
        ledger = Ledger(Program(seed))
        cancel_at = random.Random(f"cancel {seed}").randrange(12)  # noqa: S311 - no secret
        try:
            caught += check_cancelled(ledger, run_job(ledger, monkeypatch, cancel_at))
        except AssertionError as error:
            facts = ledger.program.host, ledger.program.body, ledger.program.plans, ledger.events
            error.add_note(f"seed {seed}\n{pprint.pformat(facts, width=160)}")
            raise
    assert caught
    gc.collect()


@pytest.mark.long("60 programs, some of which run dozens of times")
@pytest.mark.filterwarnings("ignore:.*(undo|timeout of asyncio):RuntimeWarning")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # branches that a `gather` left behind
@pytest.mark.parametrize("first", range(0, PROGRAMS, 20))
def test_a_program_has_the_effects_of_one_run(first, monkeypatch):
    for seed in range(first, first + 20):
        ledger = Ledger(Program(seed))
        try:
            check(ledger, run_job(ledger, monkeypatch))
        except AssertionError as error:
            program = ledger.program
            facts = program.host, program.body, program.plans, ledger.events
            error.add_note(f"seed {seed}\n{pprint.pformat(facts, width=160)}")
            raise
    gc.collect()  # so that no later test meets them
