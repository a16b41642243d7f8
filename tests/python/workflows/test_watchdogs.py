"""A task that sleeps beside the steps, and then cancels them, takes no run past a stored outcome."""

import asyncio
import time

import anyio
import leveret
import pytest
from leveret._workflows.asyncio_support import timers
from leveret.testing import Engine


async def with_a_task(work, seconds):
    async def watch():
        await asyncio.sleep(seconds)
        task.cancel()

    task, watchdog = asyncio.create_task(work()), asyncio.create_task(watch())
    await asyncio.wait([task])
    watchdog.cancel()
    return not task.cancelled()


async def with_anyio(work, seconds):
    async def watch():
        await anyio.sleep(seconds)
        group.cancel_scope.cancel()

    async with anyio.create_task_group() as group:
        group.start_soon(watch)
        await work()
        group.cancel_scope.cancel()
        return True
    return False


def live(limited, first, *, hangs, then="sleep", later=0):
    """Return an order's effects, its end, and whether its first run has hung.

    Its watchdog sleeps for `first` seconds, and in replays for `later`.
    """
    done, runs, hung = [], [], []

    async def hang_if(is_wanted):
        if is_wanted:
            hung.append(len(runs))
            await asyncio.Event().wait()

    async def card():
        await hang_if(hangs == "inside")
        done.append("card")

    async def pay():
        await hang_if(hangs == "before" and len(runs) > 1)
        await leveret.current_job().step_async("reserve", int)
        await leveret.current_job().step_async("card", card)
        await hang_if(hangs == "always after" or (hangs == "after" and len(runs) > 1))

    async def order():
        job = leveret.current_job()
        await job.step_async("order", int)
        runs.append(None)
        if not await limited(pay, later if len(runs) > 1 else first):
            await job.step_async("invoice", done.append, "invoice")
        if then == "sleep":
            await job.sleep_async("packing", 1)
        elif len(runs) == 1:
            raise ConnectionError
        await job.step_async("ship", done.append, "ship")

    with leveret.App("memory://") as app:
        task = app.task(name="order", max_retries=2)(order)
        with Engine(app) as engine:
            job = task.send()
            engine.advance(3600)
            return done, next(iter(app.results([job], 0))), 1 in hung


@pytest.mark.parametrize("limited", [with_a_task, with_anyio])
@pytest.mark.parametrize("then", ["sleep", "retry"])
@pytest.mark.parametrize(("hangs", "later"), [("before", 0), ("after", 0), ("before", 0.06)])
def test_a_paid_order_gets_no_invoice_if_its_watchdog_wakes_in_a_replay(limited, then, hangs, later):
    done, end, _ = live(limited, 3600, hangs=hangs, then=then, later=later)
    assert (done, end.state) == (["card"], "dead")
    assert "job.timeout" in str(end.failure)


@pytest.mark.parametrize("limited", [with_a_task, with_anyio])
@pytest.mark.parametrize("then", ["sleep", "retry"])
def test_an_order_goes_on_if_its_watchdog_does_the_same_in_each_run(limited, then):
    assert live(limited, 3600, hangs="", then=then, later=3600)[0] == ["card", "ship"]
    for hangs in "inside", "always after":
        # On a busy machine, the watchdog may wake while a step is still being stored. Then it must sleep longer.
        orders = (live(limited, seconds, hangs=hangs, then=then) for seconds in (0.2, 2, 20))
        assert next(done for done, _, has_hung in orders if has_hung)[-2:] == ["invoice", "ship"]


async def with_a_cancel_scope(work, seconds):
    with anyio.move_on_after(seconds) as scope:
        await work()
    return not scope.cancelled_caught


@pytest.mark.parametrize("limited", [with_a_task, with_a_cancel_scope])
def test_a_timeout_is_seen_although_its_thread_was_paused_while_setting_the_timer(limited, monkeypatch):
    stack_of = timers.stack_of
    monkeypatch.setattr(timers, "stack_of", lambda task: time.sleep(3 * timers.EARLY) or stack_of(task))
    assert live(limited, 3600, hangs="before", later=0.1)[0] == ["card"]
