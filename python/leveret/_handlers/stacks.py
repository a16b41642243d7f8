"""Where the handler of a running job is: files, lines and functions, but never the value of a variable."""

from __future__ import annotations

import sys
import traceback
from itertools import dropwhile, takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._handlers.coroutines import running_coroutines
from leveret._handlers.tracebacks import LONGEST_TEXT, inner_frames
from leveret._tasks.current_job import current

if TYPE_CHECKING:
    import asyncio
    from types import FrameType

_OUTSIDE = f"{Path(__file__).parent.parent}/"
"""How the files begin whose frames call a handler."""
_PROGRAM = f"{_OUTSIDE}_programs/child.py"
"""The callers of this file have started the process."""


def stack_of(job: str, with_source: bool) -> str:  # noqa: FBT001 - the extension module calls it
    """Return the frames of a job's handler as in a traceback. Empty if it does not run in this process."""
    if frames := _of_thread(job):
        return inner_frames(_formatted(frames, with_source=with_source), LONGEST_TEXT).removeprefix("\n")
    tasks = {found.id: task for task, context in running_coroutines() if (found := context.get(current)) is not None}
    if job not in tasks:
        return ""
    lines = _formatted(_of_task(tasks[job], set()), with_source=with_source)
    for other, task in tasks.items():
        if other != job and task.get_loop() is tasks[job].get_loop() and getattr(task.get_coro(), "cr_running", False):
            lines.append(f"  It waits for its event loop, in which the job {other} runs now:")
            lines += _formatted(_of_task(task, set()), with_source=with_source)
    return inner_frames(lines, LONGEST_TEXT).removeprefix("\n")


def _formatted(frames: list[FrameType], *, with_source: bool) -> list[str]:
    own = list(dropwhile(lambda frame: frame.f_code.co_filename.startswith(_OUTSIDE), frames)) or frames
    summary = traceback.StackSummary.from_list(
        [
            (frame.f_code.co_filename, frame.f_lineno or 0, frame.f_code.co_name, None if with_source else "")
            for frame in own
            if frame.f_globals.get("__name__") != "leveret._handlers.interrupts"
        ]
    )
    return summary.format()


def _threads() -> dict[int, FrameType]:
    """Return the innermost frame of each thread."""
    found: dict[int, FrameType] = vars(sys)["_current_frames"]()  # documented, in spite of its name
    return found


def _with_callers(frame: FrameType | None) -> list[FrameType]:
    """Return a frame and those that have called it, the outermost first."""
    frames = [each for each, _ in traceback.walk_stack(frame)] if frame else []
    return list(takewhile(lambda each: each.f_code.co_filename != _PROGRAM, frames))[::-1]


def _of_thread(job: str) -> list[FrameType]:
    thread = _core.thread_of_job(job)
    frames = [] if thread is None else _with_callers(_threads().get(thread))
    return frames if _core.thread_of_job(job) == thread else []  # the thread may be in its next job


def _of_task(task: asyncio.Task[Any], seen: set[object]) -> list[FrameType]:
    """Follow what a task awaits, also into another task."""
    seen.add(task)
    frames: list[FrameType] = []
    awaited: Any = task.get_coro()
    while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None):
        if getattr(awaited, "cr_running", False):  # it may block the event loop
            stack = next((each for each in map(_with_callers, _threads().values()) if frame in each), [frame])
            return frames + stack[stack.index(frame) :]
        frames.append(frame)
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
    if not frames:
        return frames
    for other in _awaited_by(task, frames[-1]):
        if hasattr(other, "get_coro") and not other.done() and other not in seen:
            return frames + _of_task(other, seen)
    return frames


def _awaited_by(task: asyncio.Task[Any], innermost: FrameType) -> list[Any]:
    """Return the futures for which a task waits.

    asyncio's call graph cannot tell that: it shows a task group's children as awaited while their parent still works.
    """
    import asyncio

    if innermost.f_globals is asyncio.TaskGroup.__aexit__.__globals__:  # the function that waits differs by version
        return list(getattr(innermost.f_locals.get("self"), "_tasks", ()))
    future = getattr(task, "_fut_waiter", None)
    return [future, *getattr(future, "_children", ())]  # those of `gather`
