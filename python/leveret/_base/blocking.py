"""Waiting that could block other work: in event loops, with green threads (gevent, eventlet), and in handlers."""

from __future__ import annotations

import sys
import threading
import time
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._base.clock import monotonic

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from contextlib import AbstractContextManager
    from types import FrameType


CALL_INSTEAD = 'write job.call("name", task.args(...)) with job = leveret.current_job(), which waits without a thread'
"""The remedy for a handler that waits for another job."""
_LOOK_AGAIN = 0.02
"""Seconds between two checks with green threads. Other green threads run in between."""
_TOLD_EVERY = 60.0
"""Seconds between two log messages about handlers that wait."""
_told = -_TOLD_EVERY
# Flags of code objects. `inspect` has them too, but takes long to import.
_FUNCTION = 0x2
_COROUTINE = 0x80 | 0x200
_RUN_LOOPS = ("asyncio.base_events", "asyncio.runners")


def is_green() -> bool:
    """Return whether gevent or eventlet has replaced this program's threads."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return (gevent is not None and bool(gevent.is_module_patched("threading"))) or (
        eventlet is not None and bool(eventlet.is_monkey_patched("thread"))
    )


def wait[T](look: Callable[[float], T], seconds: float) -> T:
    """Return the result of `look`, which waits in C for at most the seconds that it is given.

    A wait in C would block all green threads. With these, `look` is called repeatedly without a wait instead.
    """
    if not is_green():
        return look(seconds)
    end = monotonic() + seconds
    while not (found := look(0)) and (left := end - monotonic()) > 0:
        time.sleep(min(left, _LOOK_AGAIN))
    return found


def original(name: str) -> Any:
    """Return Python's own function of `_thread`, even if a green one has replaced it."""
    import _thread

    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None:
        return gevent.get_original("_thread", name)
    return getattr(_thread if eventlet is None else eventlet.original("_thread"), name)


def new_lock() -> threading.Lock:
    """Return a lock for the worker's own threads, which are never green threads."""
    lock: threading.Lock = original("allocate_lock")()
    return lock


def holding(lock: threading.Lock) -> AbstractContextManager[object]:
    """Return what `with` needs for a lock whose holder may yield.

    A lock may be older than gevent's patches, as with `gunicorn --preload`. Waiting for it would stop its holder too.
    """
    return _polling(lock) if is_green() and type(lock).__module__ == "_thread" else lock


@contextmanager
def _polling(lock: threading.Lock) -> Generator[None]:
    while not lock.acquire(blocking=False):
        time.sleep(_LOOK_AGAIN)
    try:
        yield
    finally:
        lock.release()


class _Thread:
    """A thread of the operating system, for programs in which `threading` creates green threads."""

    def __init__(self, run: Callable[[], None]) -> None:
        self._ended = new_lock()
        self._ended.acquire()
        original("start_new_thread")(self._run, (run,))

    def _run(self, run: Callable[[], None]) -> None:
        try:
            run()
        finally:
            self._ended.release()

    def join(self, timeout: float) -> None:
        """Wait until the thread has finished."""
        if self._ended.acquire(timeout=timeout):
            self._ended.release()


def start_thread(run: Callable[[], None], name: str) -> threading.Thread | _Thread:
    """Start a daemon thread of the operating system, never a green thread. It serves threads that run handlers."""
    if is_green():
        return _Thread(run)
    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


def tell_of_wait(task: str) -> None:
    """Log a warning if the calling thread runs a handler that waits for a job of `task`. At most once a minute."""
    global _told  # noqa: PLW0603 - one word, of this process
    core = sys.modules.get("leveret._core")
    running = core.running_job() if core is not None else None
    if running is None or monotonic() < _told + _TOLD_EVERY:
        return
    _told = monotonic()
    import logging

    logging.getLogger("leveret.worker").warning(
        '"%s" waits for a job of "%s" and occupies its thread. If all threads of all workers wait like this, no thread '
        'is left to run those jobs. Instead, %s; or run "%s" with workers of its own',
        running.task,
        task,
        CALL_INSTEAD,
        task,
        extra={"event": "job_waits"},
    )


def _in_loop() -> bool:
    """Return whether an event loop waits for the caller to return. Does not import asyncio."""
    running = getattr(sys.modules.get("asyncio.events"), "_get_running_loop", None)  # it may be half imported
    if running is None or running() is None:
        return False
    if "greenlet" not in sys.modules:
        return True
    # Playwright's sync API marks a loop as running, but keeps it suspended in a greenlet that has not called us.
    frames = list(_callers())
    greenlet = sys.modules["greenlet"].getcurrent()
    while (greenlet := greenlet.parent) is not None:
        frames += _from(greenlet.gr_frame)
    return any(each.f_code.co_flags & _COROUTINE or each.f_globals.get("__name__") in _RUN_LOOPS for each in frames)


def _from(frame: FrameType | None) -> Generator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _callers() -> Generator[FrameType]:
    """Return the frames above the calling function, from the inside out."""
    return _from(sys._getframe(2))  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - documented


def _remedy(instead: str) -> str:
    """Return the advice for a call that blocks a loop. A callback cannot await."""
    if any(frame.f_code.co_flags & _COROUTINE for frame in _callers()):
        return f"use: {instead}"
    return f"do this in another thread, or in a coroutine use: {instead}"


def in_cell() -> bool:
    """Return whether a cell of a notebook has called this, directly or through plain functions.

    Notebooks run their cells from a coroutine, and expect them to block. So a cell is top-level code of `__main__` that
    comes before any coroutine in the stack.
    """
    found = False
    for frame in _callers():
        flags = frame.f_code.co_flags
        found = found or (not flags & _FUNCTION and frame.f_globals.get("__name__") == "__main__")
        if flags & _COROUTINE:
            return found
    return False


def refuse_in_loop(instead: str) -> None:
    """Raise RuntimeError if this thread runs an event loop, except in a cell of a notebook."""
    if _in_loop() and not in_cell():
        raise RuntimeError(
            f"cannot wait for a result here: this thread runs an event loop, which would be blocked; {_remedy(instead)}"
        )


_warned = False


def warn_in_loop(instead: str) -> None:
    """Warn if this thread runs an event loop, except in a cell. Only the first call of a process warns."""
    global _warned  # noqa: PLW0603 - one word, of this module
    running = getattr(sys.modules.get("asyncio.events"), "_get_running_loop", None)  # as _in_loop, without a call
    if running is None or _warned or running() is None or not _in_loop() or in_cell():
        return
    _warned = True
    import warnings

    warnings.warn(
        "sending waits for the broker and blocks this thread's event loop; " + _remedy(f"await task.{instead}(…)"),
        RuntimeWarning,
        stacklevel=3,
    )


def warn_of_blocking(method: str) -> None:
    """Warn if this thread runs an event loop. `method` is one for steps, whose caller is three frames up."""
    if _in_loop():
        import warnings

        warnings.warn(
            f"{method} waits for the broker and blocks this thread's event loop; use: await {method}_async(…)",
            RuntimeWarning,
            stacklevel=4,
        )


@contextmanager
def without_loop_warning() -> Generator[None]:
    """Turn off `warn_in_loop` inside a `with` block."""
    global _warned  # noqa: PLW0603 - one word, of this module
    before, _warned = _warned, True
    try:
        yield
    finally:
        _warned = before
