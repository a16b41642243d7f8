"""Wraps the handlers of tasks with `catch_cancel=True`, which also run for cancelled and expired jobs."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from leveret._tasks.current_job import current_job
from leveret._workflows.children.descendants import await_canceller, await_descendants, cancel_unless_spared
from leveret._workflows.replay.catching import pending_end

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._workflows.steps import Steps


def catching(function: Callable[..., Any], *, is_async: bool) -> Callable[..., Any]:
    """Return a function that calls a handler with its middleware, unless its job must wait or end first."""

    def call(*args: Any, **kwargs: Any) -> Any:
        if steps := _steps_to_undo():
            _prepare_undo(steps)
        return function(*args, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        if steps := _steps_to_undo():
            await asyncio.to_thread(_prepare_undo, steps)
        return await function(*args, **kwargs)

    return call_async if is_async else call


def _prepare_undo(steps: Steps) -> None:
    run = steps.run
    with steps.parking(), steps.recording_outage():
        if steps.catch.prepare():
            if steps.catch.state == "cancelled":
                await_canceller(run, steps.journal)
            cancel_unless_spared(run.client, run.id, run.gate)  # the canceller may not have come that far
            await_descendants(run, {run.id: run.first_since})
            steps.catch.begin_undo()


def _steps_to_undo() -> Steps | None:
    job: Any = current_job()
    probe = job._probe  # noqa: SLF001 - not for users
    return job._steps if probe.caught() or pending_end(probe) else None  # noqa: SLF001 - as above
