"""One run of a job with steps: whose it is, how far it has come, what it waits for, and its likely mistakes."""

from __future__ import annotations

import logging
import math
import sys
import time
from contextvars import ContextVar
from enum import Enum
from functools import cache
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._base.blocking import new_lock
from leveret._base.clock import now
from leveret._base.errors import Outage, Unsupported, Waiting
from leveret._base.queue_names import is_ordered
from leveret._workflows.waiting import Wait, among, final, is_wait, wait_of

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

    from leveret._core import Client, JobProbe
    from leveret._jobs.connection import Connection
    from leveret._jobs.steps_format import Kind

__all__ = ["DOING", "Mistake", "Run"]


DOING = {
    "step": "run the step",
    "sleep": "sleep",
    "receive": "receive",
    "start": "start the children",
    "timeout": "set the deadline",
}
_SPARE = 0.25
"""Seconds of a worker's grace in which no step begins."""
_CLOCK_TICK = 10
"""Milliseconds by which the clock of the grace period may be behind."""
_REPLAY_PAUSE = 1.0
"""Seconds without a call after which a run counts as having passed its stored steps."""
_OUTAGE_PAUSE = 0.5
"""Seconds before a request is repeated."""

_stopped: ContextVar[object] = ContextVar("leveret.stopped", default=None)
"""Marks the threads and asyncio tasks in which a run has raised `Waiting`."""


class Mistake(Enum):
    """Those of which a worker warns, once for a task. The name is the log's event, and the value follows the task."""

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
        "waits inside a timeout of asyncio, which does not run while the job is parked; use job.timeout instead"
    )
    thread_goes_on = (
        "goes on after a step was cancelled, but the step's plain function still runs in its thread and may succeed; "
        "use job.timeout, which lets it finish"
    )
    cancelled_before_steps = (
        "has raised its cancellation before it came to its finished steps, so its undo may miss them; if a deployment "
        "has added a call in front of them, give that call only to new jobs with version=…"
    )
    timed_out_before_steps = (
        "has raised a timeout before its other branches came to their finished steps, so its fallback may miss them; "
        "unless a deployment has dropped those steps, catch TimeoutError inside each branch"
    )
    newer_version = (
        "has jobs that began with a higher version than this worker has, so it returns them to their queue; start a "
        "worker with that version within 10 minutes, or they are dead"
    )


@cache
def _advise_job_timeout(task: str) -> None:
    """Log once for a task. As a `Mistake`, it would fail the tests of programs that treat warnings as errors."""
    logging.getLogger("leveret.worker").warning(
        '"%s" has steps in a timeout that is not stored, so a job that goes on late may be dead; use job.timeout',
        task,
        extra={"event": "timeout_around_steps"},
    )


class Run:
    """What all parts of a run share. Thread-safe."""

    def __init__(self, job: Any, full_id: str, probe: JobProbe, spec: Any) -> None:
        """Create it for a `CurrentJob` and the `Spec` of its task. Raises Unsupported if the job cannot have steps."""
        used = probe.use_steps() if spec.app is not None else None
        if used is None:
            why = "it was not sent as a job of a task, so it has no lasting id"
            remedy = "let the handler send a job that has the steps"
            raise final(Unsupported(f'cannot keep steps for this job of "{job.task}": {why}; {remedy}'))
        self.job = job
        self.id = full_id
        self.probe = probe
        self.spec = spec
        self.gate, self.first_since, self.since = used
        self.connection: Connection = spec.worker_connection()
        starts_once = probe.starts_once() or spec.settings.max_crashes == 1
        self.never_twice = starts_once and job.last_attempt and job.retry_count == 0
        self.names: set[str] = set()
        """Those of the calls that it has made."""
        self.waits: set[str] = set()
        """The same for its waits for children."""
        self.advanced = False
        """Whether it has stored a new step."""
        self.wait: Wait | None = None
        """Of the waits that have reached the handler, the one that is due first."""
        self.halted: BaseException | None = None
        """Set if it must not go on. That decides the outcome, whatever the handler makes of it."""
        self.abandoned: list[Future[Any]] = []
        """The threads that may store an outcome, and whose callers were cancelled."""
        self.is_ending = False
        self.slowest_step = 0.0
        """In seconds."""
        self.mistakes: set[Mistake] = set()
        self._lock = new_lock()
        self._why = ""  # the text of `wait`
        self._mark = object()
        """The value of `_stopped` for this run."""
        self._last_attempt: bool = job.last_attempt
        self._progress: str | None = None
        self._replayed = 0, 0.0
        """How many names it had used at a report of progress, and since when."""

    @property
    def client(self) -> Client:
        """The connection to the worker's broker."""
        return self.connection.client()

    @property
    def is_ordered(self) -> bool:
        """Whether the job's queue is."""
        return is_ordered(self.job.queue)

    @property
    def is_cut_off(self) -> bool:
        """Whether the worker stops, and its grace period has ended."""
        return _core.is_cut_off() or ((left := self.probe.grace_left()) is not None and left <= _CLOCK_TICK)

    def grace_is_short(self) -> bool:
        """Return whether the worker stops, and might cut off a step that is somewhat slower than the slowest so far."""
        return (left := self.probe.grace_left()) is not None and left / 1000 < 2 * self.slowest_step + _SPARE

    def through_outages[T](self, request: Callable[[], T]) -> T:
        """Make a request of the store. A job that gets no second run repeats it until its worker stops."""
        while True:
            try:
                return request()
            except Outage:
                if not (self.never_twice and self.probe.running()) or self.is_cut_off:
                    raise
            time.sleep(_OUTAGE_PAUSE)

    def use_name(self, name: str) -> bool:
        """Add a name to `names`. Return False if it was there."""
        with self._lock:
            is_new = name not in self.names
            self.names.add(name)
        return is_new

    def advance(self) -> None:
        """Record that the run has stored a new step, so that its failure does not count."""
        self.probe.kept_step()
        if not self.never_twice:
            self.advanced, self.job.last_attempt = True, False

    def report_progress(self, report: str, stored: int) -> None:
        """Pass a report on, but not while the run repeats its `stored` steps: the progress would go backwards."""
        (earlier, since), names, self._progress = self._replayed, len(self.names), report
        if earlier != names and since != math.inf:
            self._replayed = _, since = names, time.monotonic()
        # Some stored steps are never met: those inside others, and those that a deployment has removed.
        if not (names < stored and 0 <= time.monotonic() - since < _REPLAY_PAUSE):
            self.release_progress()

    def release_progress(self) -> None:
        """Pass on the last report and all later ones."""
        self._replayed = 0, math.inf
        if (report := self._progress) is not None:
            self._progress = None
            self.probe.set_progress(report)

    def advise_job_timeout(self) -> None:
        """Log that another kind of timeout has ended around a call."""
        _advise_job_timeout(self.job.task)

    def halt(self, error: BaseException) -> BaseException:
        """Let no further call begin, and return the exception with which the run ends. The first one counts."""
        self.halted = self.halted or error
        return self.halted

    def refusal(self, kind: Kind, name: str, why: str, error: type[Exception] = ValueError) -> Exception:
        """Return an error that no retry can change."""
        return final(error(f'cannot {DOING[kind]} "{name}" of "{self.job.task}": {why}'))

    def waiting(self, why: str, due: int, gate: str = "", count: int = 0, keys: tuple[str, str] = ("", "")) -> Waiting:
        """Return the exception that parks the job until `due`, or until a gate has `count` entries or one of `keys`."""
        self.release_progress()
        return Waiting(f"the job waits {why}", Wait(self.gate, gate or self.gate, count, *keys, due))

    def cancellation(self) -> Waiting:
        """Return what ends the run of a cancelled job. The worker then drops the job, or lets it undo its work."""
        return self.waiting("to end, because it was cancelled", now())

    def stop(self, waiting: Waiting, others: list[Waiting], changed: int) -> None:
        """Record that a wait reaches the handler. The newest entry of the journal is from the time `changed`."""
        _stopped.set(self._mark)
        with self._lock:
            for why, wait in (each.args for each in (waiting, *others)):
                if self.wait is None or wait.due < self.wait.due:
                    self._why, self.wait = why, wait
            if others and self.wait:
                idle = 0 if self.advanced else now() - (changed or now())
                self.wait = among(self.wait, [each.args[1] for each in (waiting, *others)], idle, now())

    def check_going(self) -> None:
        """Raise if the run is over. A step in a `finally` block does not run for a wait, but in a later run."""
        if self.wait is not None:
            is_swallowed = _stopped.get() is self._mark and not is_wait(sys.exception())
            raise self.swallowed_wait() if is_swallowed else Waiting(self._why, self.wait)
        if (passing := wait_of(self.gate, sys.exception())) is not None:  # from a branch that was left behind
            raise passing
        if not self.probe.running():
            raise RuntimeError(f"cannot use the steps of {self.job!r}: its handler has ended; use them before that")

    def swallowed_wait(self) -> RuntimeError:
        """Return the error for a handler that goes on although its job has to wait."""
        self.advanced, self.job.last_attempt = False, self._last_attempt  # this mistake counts as an attempt
        return RuntimeError(
            f'the handler of "{self.job.task}" has caught leveret.Waiting and gone on, although {self._why}; raise '
            "it again, catch only Exception, and do not use return_exceptions=True of asyncio.gather"
        )
