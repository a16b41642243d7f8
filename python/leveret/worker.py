"""A worker inside a program: `app.worker()`."""

from __future__ import annotations

import math
import threading
from typing import TYPE_CHECKING, NamedTuple

from leveret._base.durations import seconds
from leveret._base.former_names import with_former_names
from leveret._jobs.connection import RunningWorker, notice_fork, running_workers
from leveret._tasks.publishing import connection_of
from leveret.errors import ResultTimeout

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import timedelta
    from os import PathLike
    from types import TracebackType
    from typing import Self

    from leveret import _core
    from leveret._handlers.handler import Handlers
    from leveret._handlers.worker_logs import LogPump
    from leveret._tasks.registry import AnyApp
    from leveret.schedules.leader import Thread

__all__ = ["Worker", "WorkerCounts"]

_GRACE = 25.0
_MOST_THREADS = 4096


class WorkerCounts(NamedTuple):
    """The outcomes of the jobs that a worker ran."""

    succeeded: int
    """Jobs whose handler returned."""
    retried: int
    """Attempts that failed and were followed by another."""
    dead: int
    """Jobs that failed for good."""
    expired: int
    """Not run, because they had expired."""
    cancelled: int
    """Not run, because of `job.cancel()`."""
    returned: int
    """Returned to the queue without running: the worker stopped, or did not know the task."""


@with_former_names
class Worker:
    """Runs an app's jobs on threads of this process: its Python tasks, and those of plugins.

    In a `with` block it runs while the program continues. `run_until_idle` runs the waiting jobs, and returns. Python
    tasks share this program's interpreter lock, and a job that crashes also ends the program. `leveret worker` uses
    separate processes instead.

    Example:
        >>> import leveret
        >>> app = leveret.App("memory://worker-example")
        >>> @app.task
        ... def add(x: int, y: int) -> int:
        ...     return x + y
        >>> with app.worker(threads=1):
        ...     add.send(2, 3).result(timeout=10)
        5
    """

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        app: AnyApp,
        *,
        threads: int = 1,
        queues: Sequence[str] | None = None,
        plugins: Sequence[str | PathLike[str]] = (),
        concurrency: int = 100,
        grace: float | timedelta = _GRACE,
        log_level: str = "warning",
    ) -> None:
        """Called by `app.worker`, which describes the arguments."""
        if isinstance(queues, str):
            raise TypeError(f"queues must be a list of names, not {queues!r}; write [{queues!r}]")
        for name, number, most in (("threads", threads, _MOST_THREADS), ("concurrency", concurrency, 1_000_000)):
            if type(number) is not int or not 1 <= number <= most:
                raise ValueError(f"{name} must be from 1 to {most}, not {number!r}")
        self._app = app
        self._threads = threads
        self._queues = list(queues or ())
        self._plugins = [str(plugin) for plugin in plugins]
        self._concurrency = concurrency
        self._grace = seconds(grace, "grace")
        self._log_level = log_level
        self._lock = threading.Lock()
        self._handlers: Handlers | None = None
        self._core: _core.Worker | None = None
        self._log: LogPump | None = None
        self._schedules: Thread | None = None

    def start(self) -> None:
        """Connect and start to run jobs. When this returns, the worker takes jobs.

        Raises:
            RuntimeError: If it is already running.
            ValueError: If there is no task to run, or a plugin cannot be loaded.
            BrokerUnavailable: If the broker cannot be reached.
        """
        self._start(burst=False)
        try:
            self._look_for_schedules()
        except BaseException:
            self.stop(0)
            raise

    def _start(self, *, burst: bool) -> _core.Worker:
        from leveret import _core
        from leveret._handlers.handler import Handlers
        from leveret._handlers.worker_logs import LogPump
        from leveret._tasks.registry import ordered_queues

        notice_fork()
        with self._lock:
            if self._core is not None:
                raise RuntimeError(f"cannot start a worker of {self._app!r}: it runs already; stop it first")
            connection = connection_of(self._app)
            handlers = Handlers([self._app], concurrency=self._concurrency)
            handlers.__enter__()
            try:
                connection.client()  # memory:// exists only while a program is connected, and results may be read later
                core = _core.Worker(
                    self._plugins,
                    connection.broker_url(),
                    self._queues,
                    self._threads,
                    burst=burst,
                    log_level=self._log_level,
                    handlers=handlers,
                    keep_log=True,
                    ordered_by_tasks=ordered_queues(self._app),
                    first_queues=handlers.ended_queues,
                    ended_queue=next(iter(handlers.ended_queues), ""),
                )
                log = LogPump(core)
                try:
                    core.start()
                except BaseException:
                    log.stop()
                    raise
            except BaseException:
                handlers.__exit__()
                raise
            self._handlers, self._core, self._log = handlers, core, log
            running_workers[self] = RunningWorker(
                connection, self._look_for_schedules, self._leave_to_parent, self.stop
            )
            return core

    def _look_for_schedules(self) -> None:
        """Start a thread for the schedules, if there are any."""
        from leveret._base.config import lookup

        with self._lock:
            if self._schedules is None and self._core is not None and lookup("schedules").value:
                from leveret.schedules.leader import keep

                self._schedules = keep(self._app)

    def stop(self, grace: float | timedelta | None = None) -> WorkerCounts:
        """Stop taking jobs, let running ones finish, return the others to the queue, and leave the lifespans.

        Args:
            grace: Seconds or a timedelta for running jobs. By default the worker's. Jobs that take longer return to the
                queue too, and another worker runs them again, although their threads may still run here.

        Returns:
            The outcomes since the start. All zero if the worker was not running.
        """
        limit = self._grace if grace is None else seconds(grace, "grace")
        notice_fork()
        with self._lock:
            core, self._core = self._core, None
            handlers, self._handlers = self._handlers, None
            running_workers.pop(self, None)
            if core is None or handlers is None:
                return WorkerCounts(0, 0, 0, 0, 0, 0)
            log, self._log = self._log, None
            schedules, self._schedules = self._schedules, None
            if schedules is not None:
                schedules.stop()
            try:
                counts = core.stop(limit)
            finally:
                handlers.__exit__()
                if log is not None:
                    log.stop()
        return WorkerCounts(**{name: counts[name] for name in WorkerCounts._fields})

    def _leave_to_parent(self) -> None:
        """Forget everything in a child process after a fork."""
        self._lock = threading.Lock()
        core, self._core = self._core, None
        self._handlers = None
        self._log = None
        self._schedules = None
        if core is not None:
            core.abandon()

    def run_until_idle(self, timeout: float | timedelta | None = None) -> WorkerCounts:
        """Run all waiting jobs, the jobs that they send, and their retries, and return.

        It waits for delayed jobs only if they are retries.

        Args:
            timeout: Seconds or a timedelta. None waits forever.

        Raises:
            ResultTimeout: If the queues are not empty in time. Running jobs get their grace period first.
            RuntimeError: If it is already running.
        """
        limit = math.inf if timeout is None else seconds(timeout, "timeout")
        core = self._start(burst=True)
        try:
            finished = core.wait_finished(limit)
        finally:
            counts = self.stop()
        if not finished:
            raise ResultTimeout(
                f"the queues of {self._app!r} were not empty within {limit:g} s: {counts.succeeded} jobs succeeded, "
                f"{counts.dead} are dead, {counts.returned} were given back"
            )
        return counts

    def __enter__(self) -> Self:
        """Start it."""
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> None:
        """Stop it."""
        self.stop()

    def __repr__(self) -> str:
        """Return its app, and whether it runs."""
        return f"<Worker of {self._app!r}, {'running' if self._core is not None else 'stopped'}>"
