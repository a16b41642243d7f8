"""A job that has paid in time goes on after the fixed deadline of any timeout, and takes one way."""

import asyncio
from contextlib import asynccontextmanager, suppress
from functools import partial

import anyio
import leveret
import pytest
from leveret import current_job
from leveret._workflows.journal.journal import Journal
from leveret.testing import Engine
from support.event_loops import FACTORIES, LOOPS, app_with
from support.virtual_time import VirtualTime

pytestmark = pytest.mark.filterwarnings("ignore:.*(waits inside a timeout|was never awaited)")


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(Order, "clock", clock := VirtualTime(monkeypatch))
    return clock


async def timeout(work, seconds):
    async with asyncio.timeout(seconds):
        await work()


async def wait_for(work, seconds):
    await asyncio.wait_for(work(), seconds)


async def wait_for_gather(work, seconds):
    await asyncio.wait_for(asyncio.gather(work(), asyncio.sleep(0)), seconds)


async def fail_after(work, seconds):
    with anyio.fail_after(seconds):
        await work()


async def watchdog(work, seconds):
    async def watch():
        await asyncio.sleep(seconds)
        task.cancel()

    watching, task = asyncio.create_task(watch()), asyncio.create_task(work())
    await asyncio.wait([task])
    watching.cancel()
    if task.cancelled():
        raise TimeoutError
    task.result()


async def anyio_watchdog(work, seconds):
    async def watch():
        await anyio.sleep(max(0, seconds))
        group.cancel_scope.cancel()

    async with anyio.create_task_group() as group:
        group.start_soon(watch)
        await work()
        group.cancel_scope.cancel()
        return
    raise TimeoutError


TIMEOUTS, WATCHDOGS = [timeout, wait_for, wait_for_gather, fail_after], [watchdog, anyio_watchdog]


class Order:
    """Its first run has `first` seconds to pay, and later runs have `later`."""

    clock = None

    def __init__(self, limited, parts, app=None, first=600, later=-1):
        self.app = app or leveret.App("memory://")
        self.child = self.app.task(name="child")(lambda: self.done.append("card"))
        self.limited, self.parts, self.first, self.later = limited, parts.split(), first, later
        self.done, self.runs = [], 0

    async def note(self, name):
        self.done.append(name)

    async def pay(self, part="", *rest):
        job = current_job()
        match part:
            case "":
                return None
            case "group":
                async with asyncio.TaskGroup() as group:
                    return group.create_task(self.pay(*rest))
            case "anyio":
                async with anyio.create_task_group() as group:
                    return group.start_soon(self.pay, *rest)
            case "gather":
                return await asyncio.gather(self.pay(*rest), job.step_async("stock", int))
            case "start":
                await job.start_async("card", [self.child.args()])
            case "failure":
                with suppress(ExceptionGroup):
                    async with asyncio.TaskGroup() as group:
                        group.create_task(self.pay("slow"))
                        group.create_task(job.step_async("divide", divmod, 1, 0))
            case "slow":
                await job.step_async("slow", asyncio.sleep, 1000)
            case _ if part[0].isdigit():  # seconds outside steps: in the first run, and in later ones
                await asyncio.sleep(int(part.split("/")[-(self.runs > 1)]))
            case _:
                await job.step_async(part, self.note, part)
        return await self.pay(*rest)

    async def flow(self, handler, then):
        job, is_late = current_job(), True
        self.runs += 1
        if "first" not in handler:
            await job.step_async("order", int)
        with suppress(TimeoutError):
            await self.limited(partial(self.pay, *self.parts), self.first if self.runs == 1 else self.later)
            is_late = False
        if is_late:
            await self.pay("invoice")
        if then == "sleep":
            await job.sleep_async("packing", 1)
        elif self.runs == 1:
            raise ConnectionError
        await self.pay("ship")

    def live(self, handler="async", then="sleep", **settings):
        """Return its effects. With `first` in the handler's kind, no call comes before the timeout."""

        async def flow():
            if self.clock:
                await self.clock.join()  # the threads of a loop that has ended
            await self.flow(handler, then)

        function = (lambda: asyncio.run(flow())) if "own loop" in handler else flow
        task = self.app.task(name="flow", max_retries=0, **settings)(function)
        with self.app, Engine(self.app) as engine:
            job = task.send()
            engine.advance(3600)
            try:
                job.result(0)
            except leveret.JobDead as dead:
                self.done.append("remedy" if "job.timeout" in dead.message else dead.error)
        return " ".join(self.done)


SHAPES = ["card", "start", "group card", "anyio card", "gather card"]


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("limited", TIMEOUTS + WATCHDOGS)
@pytest.mark.parametrize("parts", SHAPES)
@pytest.mark.parametrize("handler", ["async", "async first", "own loop"])
def test_a_paid_order_ships_after_its_deadline(limited, parts, handler):
    assert [Order(limited, parts).live(handler, then) for then in ("sleep", "retry")] == ["card ship"] * 2


@pytest.mark.parametrize("limited", TIMEOUTS + WATCHDOGS)
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("factory", FACTORIES)
def test_it_ships_with_each_event_loop(limited, loop, factory, monkeypatch):
    assert Order(limited, "group card", app_with(loop, factory, monkeypatch)).live() == "card ship"


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("limited", TIMEOUTS + WATCHDOGS)
@pytest.mark.parametrize("parts", [*SHAPES, "1 card", "card 1", "quote 1 card"])
def test_a_timeout_before_the_first_call_in_the_handlers_own_loop_doubles_nothing(limited, parts):
    assert Order(limited, parts).live("own loop first").removeprefix("quote ") in {"card ship", "card remedy"}


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize(
    ("parts", "effects"),
    [
        ("9 quote 9 tax 9 card 9", "quote tax card ship"),
        ("failure card", "card ship"),
        ("21 card", "card remedy"),
        ("quote slow card", "quote invoice ship"),
        ("group quote slow card", "quote invoice ship"),
        ("quote 1000/1 card", "quote invoice ship"),
        ("quote 1000/0 card", "quote invoice ship"),
        ("quote 1000/1", "quote invoice ship"),
    ],
)
def test_a_passed_deadline_waits_for_slow_code_and_ends_where_it_has_ended_before(limited, parts, effects):
    assert Order(limited, parts).live() == effects


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("limited", TIMEOUTS + WATCHDOGS)
def test_no_step_begins_after_a_deadline_that_has_waited(limited):
    async def interrupted(work, seconds):
        await limited(work, seconds)
        order.parts.append("card")
        raise ConnectionError

    order = Order(interrupted, "group quote")
    assert order.live() == "quote invoice ship"


def test_code_that_asks_anyio_whether_its_deadline_has_passed_is_stopped():
    async def asking(work, seconds):
        with anyio.move_on_after(seconds) as scope:
            await work()
        if scope.cancel_called:
            raise TimeoutError

    assert Order(asking, "group card").live() == "card remedy"


@pytest.mark.parametrize("limited", WATCHDOGS)
@pytest.mark.parametrize("handler", ["async", "own loop", "own loop first"])
@pytest.mark.parametrize("later", [-1, 0.2])
def test_a_watchdog_that_wakes_as_the_last_step_returns_brings_no_invoice(limited, handler, later, clock, monkeypatch):
    def pass_deadline(rounds):
        if rounds:
            asyncio.get_running_loop().call_soon(pass_deadline, rounds - 1)
        else:
            clock.seconds += 0.2

    async def store(function, *_args, **_kwargs):  # in a known number of rounds
        if order.done == ["card"]:
            pass_deadline(len(ends))
        value = function()
        with anyio.CancelScope(shield=True), suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        return value

    monkeypatch.setattr("leveret._workflows.step_functions.store_outcome", store)
    ends = []
    for _ in range(6):
        order = Order(limited, "group group card", first=0.2, later=later)
        ends.append(order.live(handler))
    assert {*ends} <= ({"card ship", "card remedy"} if "first" in handler and later < 0 else {"card ship"})


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize("limited", WATCHDOGS)
@pytest.mark.parametrize("handler", ["async", "own loop first"])
@pytest.mark.parametrize(
    ("parts", "effects"),
    [("card 0/1000", "card remedy"), ("quote slow", "quote invoice ship"), ("quote 1000", "quote invoice ship")],
)
def test_a_watchdog_with_time_leads_each_run_the_same_way(limited, handler, parts, effects):
    assert Order(limited, parts, first=0.2, later=0.2).live(handler) == effects


@pytest.mark.parametrize("handler", ["async", "own loop"])
@pytest.mark.parametrize("limited", TIMEOUTS)
@pytest.mark.parametrize("later", [-1, 600])
def test_middleware_may_sleep_in_a_timeout(handler, limited, later):
    limits = [600]

    @asynccontextmanager
    async def pausing(job):
        await limited(partial(job.sleep_async, "pause", 1), limits.pop() if limits else later)
        yield

    assert Order(timeout, "card", later=600).live(handler, middleware=[pausing]) == "card ship"


@pytest.mark.usefixtures("clock")
@pytest.mark.parametrize(("later", "effects"), [(-1, "card late"), (600, "card ship")])
def test_a_timeout_of_middleware_around_a_job_that_sleeps_ends_only_its_new_steps(later, effects):
    @asynccontextmanager
    async def limiting(_job):
        try:
            async with asyncio.timeout(later if order.runs else 600):
                yield
        except TimeoutError:
            await order.pay("late")

    order = Order(timeout, "group card", later=600)
    assert order.live(middleware=[limiting]) == effects


@pytest.mark.parametrize("limited", TIMEOUTS + WATCHDOGS)
@pytest.mark.parametrize("parts", ["quote slow card", "quote 1000/0 card", "1000/0 card"])
@pytest.mark.parametrize("error", [leveret.BrokerUnavailable, leveret.PublishUnknown])
@pytest.mark.parametrize("later", [-1, 0.2])
@pytest.mark.usefixtures("clock")
def test_an_outage_while_a_timeout_is_stored_costs_no_attempt(limited, parts, error, later, monkeypatch):
    write, errors = Journal.write, [error("the store is away")]

    def failing(journal, key, *args, **kwargs):
        if not (errors and key.startswith("failed ")):
            return write(journal, key, *args, **kwargs)
        if error is leveret.PublishUnknown:
            write(journal, key, *args, **kwargs)
        raise errors.pop()

    monkeypatch.setattr(Journal, "write", failing)
    effects = Order(limited, parts, first=0.2, later=later).live()
    assert not errors or (limited in WATCHDOGS and "quote" not in parts)  # which has nothing to store
    assert effects.removeprefix("quote ") in {"invoice ship", "card ship"}
