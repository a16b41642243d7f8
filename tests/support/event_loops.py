"""The event loops, task factories and task groups that programs bring along."""

from __future__ import annotations

import asyncio
import contextvars
from contextlib import asynccontextmanager

import leveret
import uvloop


def own_factory(loop, coroutine, **options):
    """Wrap the coroutine and add a callback, as tracing libraries do."""

    async def traced():
        return await coroutine

    task = asyncio.Task(traced(), loop=loop, **options)
    task.add_done_callback(lambda _: coroutine.close())
    return task


LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}
# anyio works with no other eager factory, not even a wrapper.
FACTORIES = {"none": None, "own": own_factory, "eager": asyncio.eager_task_factory}
MAKERS = {
    "plain": asyncio.ensure_future,
    "context": lambda coroutine: asyncio.create_task(coroutine, context=contextvars.copy_context()),
    "class": asyncio.Task,
}


def app_with(loop, factory, monkeypatch):
    """Return an app whose workers have one of `LOOPS` and one of `FACTORIES`."""

    @asynccontextmanager
    async def lifespan(_app):
        running = asyncio.get_running_loop()
        assert type(running).__module__.startswith(loop)
        if factory != "none":
            running.set_task_factory(FACTORIES[factory])
        yield

    monkeypatch.setattr(asyncio, "new_event_loop", LOOPS[loop])
    return leveret.App("memory://", lifespan=lifespan)
