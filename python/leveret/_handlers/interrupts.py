"""Exceptions that are raised in a running handler from outside, so that it can clean up.

`SoftTimeLimit` is raised when the handler runs for too long, and `JobCancelled` after `cancel(terminate=True)`.
"""

from __future__ import annotations

import contextlib
import inspect
import logging
import math
import os
import signal
import sys
import threading
from functools import partial
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._base.blocking import new_lock, original, start_thread
from leveret._base.clock import monotonic
from leveret._base.errors import JobCancelled, SoftTimeLimit, make_ordinary, ordinary
from leveret._handlers.coroutines import cancel_coroutines
from leveret._handlers.safe_points import ASK_AGAIN, interrupt, pause
from leveret._tasks.current_job import current, current_job

if TYPE_CHECKING:
    from collections.abc import Callable

options = {"interrupts": "catchable"}
"""What `leveret worker --interrupts` says for this process."""

_MOST_PATIENCE = 10.0
_OVERDUE = 10.0
"""Seconds after its soft limit at which a job that still runs is logged."""
_FIRST: type[SoftTimeLimit] = ordinary(SoftTimeLimit)
_get_ident = original("get_ident")


class _Entry:
    """A running handler that has a time limit."""

    __slots__ = (
        "deadline",
        "interrupted",
        "job",
        "once",
        "overdue",
        "patience",
        "raised",
        "seconds",
        "taken",
        "thread",
    )

    def __init__(self, seconds: float, once: type[SoftTimeLimit] | None) -> None:
        self.once = once
        self.deadline = monotonic() + seconds
        self.seconds = seconds
        self.overdue = self.deadline + _OVERDUE
        self.job = current.get(None) or _core.running_job()
        self.interrupted = False
        self.patience = min(max(seconds, 1.0), _MOST_PATIENCE) if once is None else math.inf
        """Seconds until the next interruption if the handler continues."""
        self.thread = _get_ident()
        self.taken = False
        """Whether the watching thread has tried to interrupt the handler."""
        self.raised = new_lock()
        """Held while the watching thread interrupts the handler."""

    def warn(self) -> None:
        """Log that the handler still runs."""
        if self.job is not None:
            logging.getLogger("leveret.worker").warning(
                '"%s" still runs %g s after its soft limit of %g s: it has caught the interrupt, or waits in C code, '
                "in logging or in an import; give its calls a timeout, or the task a hard_limit",
                self.job.task,
                _OVERDUE,
                self.seconds,
                extra={"event": "soft_limit_overrun", "job": self.job.id},
            )


class _Watch:
    """A thread that interrupts handlers.

    An exception can be raised between any two steps of a handler's thread, also while that thread is in these
    functions. If it had just taken a lock, the lock would never be released. So the threads share a set without a lock.
    The one that removes an entry decides whether the handler ended in time. Adding and removing are atomic.
    """

    def __init__(self) -> None:
        self._running: set[_Entry] = set()
        self._bell = new_lock()
        """Released to wake up the watching thread."""
        self._wakes_at = 0.0
        self._process = 0
        """The process in which the thread runs. After a fork, the child has no such thread."""
        self._lock = new_lock()

    def enter(self, entry: _Entry) -> None:
        """Start to watch the calling thread."""
        if self._process != os.getpid():
            self._begin()
        self._running.add(entry)
        if min(entry.deadline, entry.overdue) < self._wakes_at:
            self._ring()

    def leave(self, entry: _Entry) -> None:
        """Stop watching. An exception that was raised but has not reached the handler yet is withdrawn."""
        try:
            self._running.remove(entry)
        except KeyError:
            if entry.taken:
                # Locked for a few steps. It stays locked only if an exception was raised exactly here before.
                entry.raised.acquire(timeout=1)
                self._running.discard(entry)
        if entry.taken:
            _core.raise_in_thread(entry.thread, None)

    def _begin(self) -> None:
        with self._lock:
            if self._process == os.getpid():
                return
            self._running = set()
            self._bell = new_lock()
            self._bell.acquire()
            self._wakes_at = math.inf
            start_thread(self._run, "leveret-limits")
            self._process = os.getpid()  # last, so that the next handler tries again if no thread could be started

    def _ring(self) -> None:
        with contextlib.suppress(RuntimeError):  # it is released already
            self._bell.release()

    def _run(self) -> None:
        while True:
            # A handler that enters from here on releases the lock again. Earlier ones are in the set.
            self._wakes_at = math.inf
            try:
                running = list(self._running)
            except RuntimeError:  # the set changed during the iteration
                continue
            now = monotonic()
            for entry in running:
                if entry.deadline <= now:
                    self._interrupt(entry)
                if entry.overdue <= now:
                    entry.overdue = math.inf
                    with contextlib.suppress(RuntimeError):  # no thread is left
                        start_thread(entry.warn, "leveret-overdue")  # the handler may hang with the log's lock
            times = (time for entry in running for time in (entry.deadline, entry.overdue) if time > now)
            self._wakes_at = min(times, default=math.inf)
            self._bell.acquire(timeout=min(self._wakes_at - now, threading.TIMEOUT_MAX))

    def _interrupt(self, entry: _Entry) -> None:
        """Interrupt a handler. It stays in the set, because it may continue.

        `except Exception` catches only the first exception, because many handlers clean up in their own way there. A
        handler that still runs some time later probably took it for the error of a single page or row.
        """
        entry.taken = True
        if not entry.raised.acquire(blocking=False):  # the handler has taken it after the last try, and is leaving
            return
        try:
            self._running.remove(entry)
        except KeyError:
            return
        error = SoftTimeLimit if entry.interrupted else entry.once or _FIRST
        if (entry.interrupted and _is_ending(entry.thread, SoftTimeLimit)) or interrupt(entry.thread, error):
            entry.interrupted = True
            entry.deadline = monotonic() + entry.patience
        else:
            entry.deadline = monotonic() + ASK_AGAIN
        self._running.add(entry)
        entry.raised.release()


def _is_ending(thread: int, kind: type[BaseException]) -> bool:
    """Return whether a thread is in an `except` or `finally` block, or at the end of a `with` block, for this error."""
    current: Any = vars(sys)["_current_exceptions"]  # documented, in spite of its name
    found: Any = current().get(thread)
    error: BaseException | None = found if found is None or isinstance(found, BaseException) else found[1]
    while error is not None and not isinstance(error, kind):
        error = error.__context__
    return error is not None


_watch = _Watch()


def _soft_limit_of(error: TimeoutError) -> BaseException:
    """Return the error for a cancelled handler, with the frames that the cancellation has passed through.

    In a variable of the handler's caller, these frames would keep the handler's variables in a circle.
    """
    frames = (error.__context__ or error).__traceback__
    return _FIRST().with_traceback(frames and frames.tb_next)


def limited(
    function: Callable[..., Any], seconds: float, once: type[SoftTimeLimit] | None = None
) -> Callable[..., Any]:
    """Return a function that raises `SoftTimeLimit` in `function` after this time, and again if it continues.

    Python code is interrupted between two of its steps. Code in C is interrupted only when it returns. A coroutine is
    cancelled where it awaits, and its job fails with `SoftTimeLimit`. With `once`, a function that is not async gets
    that exception instead, and no second one.
    """
    if options["interrupts"] == "off":
        return function
    if inspect.iscoroutinefunction(function):
        import asyncio

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            timeout = asyncio.timeout(seconds)
            entry = _Entry(seconds, None)
            entry.deadline = math.inf  # it is watched only for the warning
            try:
                _watch.enter(entry)
                async with timeout:
                    return await function(*args, **kwargs)
            except TimeoutError as error:
                if not timeout.expired():
                    raise
                raise _soft_limit_of(error) from None
            finally:
                _watch.leave(entry)

        return call_async

    def call(*args: Any, **kwargs: Any) -> Any:
        entry = _Entry(seconds, once)
        try:
            _watch.enter(entry)
            return function(*args, **kwargs)
        except SoftTimeLimit as error:
            make_ordinary(error)  # so that middleware and retry_on can catch it
            raise
        finally:
            try:
                _watch.leave(entry)
            except BaseException:  # an interrupt came exactly there, and the limit must not meet the next job
                _watch.leave(entry)
                raise

    return call


class _Cancelled(JobCancelled):
    """The exception in the handler. `except Exception` catches it."""

    def __init__(self) -> None:
        job = current_job()
        super().__init__(f"the job {job.id} was cancelled", job.id, job.task)


class _NotOrdinary(type):
    """Creates classes that `except Exception` does not catch, although they are derived from it."""

    def mro(cls) -> list[type]:
        return [each for each in super().mro() if each is not Exception]


class _CancelledAgain(_Cancelled, metaclass=_NotOrdinary):
    """The exception in a handler that has continued. Only `except JobCancelled` catches it."""


for _kind in (_Cancelled, _CancelledAgain):
    _kind.__module__, _kind.__qualname__, _kind.__name__ = "leveret.errors", "JobCancelled", "JobCancelled"

_AGAIN_AFTER = 1.0
"""Seconds between two interruptions of a handler whose job was cancelled."""
_cancelling: set[str] = set()


def cancel(job: str) -> None:
    """Raise `JobCancelled` in the handler of a job, if it runs in this process, and again if it continues.

    Coroutines are cancelled where they await.
    """
    cancel_coroutines(lambda context: (running := context.get(current)) is not None and running.id == job)
    if job not in _cancelling and _core.thread_of_job(job) is not None:
        _cancelling.add(job)
        # A Python thread, because it may still wait when the interpreter ends.
        start_thread(partial(_insist, job), "leveret-cancel")


def cut_off() -> None:
    """Make all handlers clean up, because the grace period has ended. `except Exception` does not catch this."""
    cancel_coroutines(lambda _: True)
    if options["interrupts"] != "off":
        for job in _core.jobs_on_threads():
            if (thread := _core.thread_of_job(job)) is not None and not interrupt(thread, SystemExit, job):
                start_thread(partial(_raise_in_job, job, SystemExit), "leveret-cut-off")


def _raise_in_job(job: str, error: type[BaseException]) -> None:
    """Interrupt a job's handler as soon as that is safe, unless it ends first."""
    while (thread := _core.thread_of_job(job)) is not None and not interrupt(thread, error, job):
        pause(ASK_AGAIN)


def _insist(job: str) -> None:
    try:
        error: type[BaseException] = _CancelledAgain if options["interrupts"] == "firm" else _Cancelled
        while (thread := _core.thread_of_job(job)) is not None:
            if error is _Cancelled or not _is_ending(thread, JobCancelled):
                _raise_in_job(job, error)
            error = _CancelledAgain
            pause(_AGAIN_AFTER)
    finally:
        _cancelling.discard(job)


def _on_signal(_number: int, _frame: object) -> None:
    error = _core.take_interrupt()
    if error is not None:
        raise error


def interrupt_by_signal() -> None:
    """Use a signal for exceptions in this thread, the main one. It also ends waits in C, such as a sleep."""
    signal.signal(_core.INTERRUPT_SIGNAL, _on_signal)
    _core.interrupt_by_signal()
