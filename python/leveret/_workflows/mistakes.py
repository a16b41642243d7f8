"""The likely mistakes of a handler with steps. A worker and a test engine warn of each once for a task."""

from __future__ import annotations

from enum import Enum

__all__ = ["Mistake"]


class Mistake(Enum):
    """The name is the event in the log, and the value follows the task's name."""

    retried_after_steps = (
        "has run steps after a step failed, and has raised that exception again, so the failed step will be retried; "
        "if those steps undo or release something, write job.undo(…) for them"
    )
    undo_among_branches = (
        "goes on from the failure of a gather or TaskGroup whose other branches may be unfinished, so an undo may miss "
        "their work; catch the failure inside each branch, or use job.start(…).ends()"
    )
    raced_steps = (
        "waits for the first of several steps, and a later run may find another one first; use asyncio.gather, or "
        "race plain functions inside one step"
    )
    timeout_around_wait = (
        "waits inside a timeout of asyncio, which does not run while the job is parked; pass timeout=… to the wait"
    )
    thread_goes_on = (
        "goes on after a step was cancelled, but the step's plain function still runs in its thread and may succeed; "
        "put the timeout into that function, or make it a coroutine"
    )
    cancelled_before_steps = (
        "has raised its cancellation before it came to its finished steps, so its undo may miss them; if a deployment "
        "has added a call in front of them, give that call only to new jobs with version=…"
    )
    newer_version = (
        "has jobs that began with a higher version than this worker has, so it returns them to their queue; start a "
        "worker with that version within 10 minutes, or they are dead"
    )
