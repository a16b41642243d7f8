"""A worker inside a program: `app.worker()`."""

from __future__ import annotations

import math
import os
import threading
import warnings
from collections import Counter
from typing import TYPE_CHECKING, NamedTuple, Self, cast

from leveret._base.blocking import in_cell
from leveret._base.clock import monotonic
from leveret._base.config import lookup, present
from leveret._base.durations import seconds
from leveret._base.former_names import with_former_names
from leveret._base.greenlets import yielding
from leveret._jobs.connection import (
    Connection,
    RunningWorker,
    keep_surroundings,
    notice_fork,
    release_surroundings,
    running_workers,
)
from leveret._structs import WorkerOptions
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, is_from_cell, ordered_queues
from leveret.errors import ResultTimeout

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import timedelta
    from os import PathLike
    from types import TracebackType

    from leveret import _core
    from leveret._admin.actions.retention import DeletingOldDead
    from leveret._handlers.handler import Handlers
    from leveret.schedules.leader import Thread

__all__ = ["Worker", "WorkerCounts"]

_GRACE = 25.0
_MOST_THREADS = 4096
_UPDATE_AFTER = 0.5
"""Seconds after a task's definition until a running worker has it, unless a send needs it earlier."""
_STOPS_WITHIN = 1.0
"""Seconds in which a core that is told to stop has certainly stopped to start jobs."""
_LOOK_AGAIN = 0.5
"""Seconds after which `run_until_idle` checks that its core has not retired."""
_UNLIMITED = 1e9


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


class _Core:
    """A running worker of the C++ core, with its log. Its tasks cannot change, so another one replaces it."""

    def __init__(self, core: _core.Worker, connection: Connection) -> None:
        """Start it."""
        from leveret._handlers.worker_logs import LogPump

        self.core = core
        self.counts: dict[str, int] = {}
        """Empty until it has stopped."""
        self._retiring: threading.Thread | None = None
        self._log = LogPump(core)
        try:
            connection.open_as_kept(lambda: yielding(core.start))
        except BaseException:
            self._log.stop()
            raise

    def wait_finished(self, patience: float) -> bool:
        """Wait until its queues are empty or it has retired. Return False if `patience` seconds pass first."""
        end = monotonic() + patience
        while not self.counts:
            if yielding(self.core.wait_finished, max(0.0, min(end - monotonic(), _LOOK_AGAIN))):
                break
            if monotonic() >= end:
                return False
        return True

    def retire(self) -> None:
        """Start no more jobs. Running ones may take as long as they need, and the caller does not wait for them."""
        self._retiring = threading.Thread(target=self._stop, args=(_UNLIMITED,), name="leveret-retiring", daemon=True)
        self._retiring.start()
        self._retiring.join(_STOPS_WITHIN)

    def stop(self, grace: float) -> None:
        """Do what `Worker.stop` describes."""
        if self._retiring is None:
            self._stop(grace)
            return
        self._retiring.join(grace)
        self.core.hurry()
        self._retiring.join()

    def _stop(self, grace: float) -> None:
        try:
            summary = yielding(self.core.stop, grace).items()
            self.counts = {name: cast("int", count) for name, count in summary if name in WorkerCounts._fields}
        finally:
            self._log.stop()


@with_former_names
class Worker:
    """Runs an app's jobs on threads of this process: its Python tasks, and those of plugins.

    In a `with` block it runs while the program continues. `run_until_idle` runs the waiting jobs, and returns. Python
    tasks share this program's interpreter lock, and a job that crashes also ends the program. `leveret worker` uses
    separate processes instead.

    It also runs tasks that are defined, or defined again, after `start`, as in a notebook.

    It takes them over at the app's next send or after half a second, with their queues unless `queues` was given. The
    lifespan is not entered again. Running jobs finish in addition to `threads`, and see `current_job().stopping`. If a
    dataclass or a model is defined again, older objects keep their values, and may arrive as the newest class.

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
        files = [os.path.join(present().directory, each) for each in plugins]  # noqa: PTH118 - pathlib is slow to import
        self._options = WorkerOptions("", files, list(queues or ()), threads, log_level=log_level)
        self._concurrency = concurrency
        self._grace = seconds(grace, "grace")
        self._lock = threading.Lock()
        self._handlers: Handlers | None = None
        """Set while it runs."""
        self._schedules: Thread | DeletingOldDead | None = None
        self._cores: list[_Core] = []
        """The last one takes jobs. The others finish those that they had started."""
        self._counts: Counter[str] = Counter()
        """Of the cores that have stopped."""
        self._updating = threading.RLock()
        """Guards `_cores` while it runs. Handlers wait for this lock when they send, so `stop` cannot keep it."""
        self._follows = False
        """Whether it takes over the tasks that are defined later."""
        self._outdated = False

    def start(self) -> None:
        """Connect and start to run jobs. When this returns, the worker takes jobs.

        Raises:
            RuntimeError: If it is already running.
            ValueError: If a plugin cannot be loaded, or there is no task to run. A notebook may define its tasks later.
            BrokerUnavailable: If the broker cannot be reached.
        """
        self._start(burst=False)
        try:
            self._look_for_schedules()
            self._warn_of_earlier_workers()
        except BaseException:
            self.stop(0)
            raise

    def _start(self, *, burst: bool) -> None:
        from leveret._handlers.handler import Handlers

        notice_fork()
        with self._lock:
            if self._handlers is not None:
                raise RuntimeError(f"cannot start a worker of {self._app!r}: it runs already; stop it first")
            connection = connection_of(self._app)
            handlers = Handlers([self._app], concurrency=self._concurrency)
            # On a thread, because `stop` keeps the lock while it waits for the event loop.
            handlers.stop_worker = lambda: threading.Thread(target=self._retire, args=(handlers,), daemon=True).start()
            handlers.__enter__()
            try:
                keep_surroundings(self)
                connection.client()  # memory:// exists only while a program is connected, and results may be read later
                if len(handlers) or self._options.plugins:
                    self._cores = [self._new_core(handlers, burst=burst)]
                elif burst or not in_cell():
                    raise ValueError(  # noqa: TRY301 - the lifespans must be left
                        f"cannot start a worker of {self._app!r}: no task is registered; import the modules that "
                        "declare its tasks, name them in App(include=[...]), or pass plugins=[...] for tasks in C++"
                    )
            except BaseException:
                release_surroundings(self)
                handlers.__exit__()
                raise
            self._handlers, self._follows = handlers, not burst
            running_workers[self] = RunningWorker(
                connection, self._look_for_schedules, self._leave_to_parent, self.stop, self._tasks_changed
            )

    def _retire(self, handlers: Handlers) -> None:
        """Take no more jobs, because a lifespan has ended. `stop` raises its error."""
        with self._lock, self._updating:
            if self._handlers is handlers:
                self._follows = self._outdated = False
                connection_of(self._app).outdated.discard(self._update)
                if self._cores:
                    self._cores[-1].retire()

    def _new_core(self, handlers: Handlers, *, burst: bool = False) -> _Core:
        from leveret import _core

        options = self._options._replace(
            url=connection_of(self._app).absolute_url(),
            burst=burst,
            ordered_by_tasks=ordered_queues(self._app),
            ended_queues=handlers.ended_queues,
            keep_finished=connection_of(self._app).seconds_to_keep(),
        )
        return _Core(_core.Worker(options, handlers, keep_log=True), connection_of(self._app))

    def _warn_of_earlier_workers(self) -> None:
        """Warn if a cell has created its app again, while a worker of the earlier app takes the same jobs."""
        url = connection_of(self._app).broker_url()
        apps = [each._app for each in list(running_workers) if isinstance(each, Worker)]  # noqa: SLF001 - a Worker
        for app in (app for app in apps if app is not self._app and connection_of(app).broker_url() == url):
            for name in (name for name, task in app.tasks.items() if name in self._app.tasks and is_from_cell(task)):
                warnings.warn(
                    f'another worker of this notebook still runs an earlier definition of "{name}"; call its stop() '
                    "before you create the app again, or restart the kernel",
                    RuntimeWarning,
                    stacklevel=3,
                )
                return

    def _tasks_changed(self) -> None:
        """Update soon, once for all tasks that a cell or a module defines."""
        with self._updating:
            if self._follows and not self._outdated:
                self._outdated = True
                connection_of(self._app).outdated.add(self._update)
                timer = threading.Timer(_UPDATE_AFTER, self._update_with_schedules)
                timer.daemon = True
                timer.start()

    def _update(self) -> None:
        """Replace the core by one that has the app's present tasks. If that fails, the earlier core goes on."""
        with self._updating:
            if not self._outdated or self._handlers is None:
                return
            self._outdated = False
            try:
                self._handlers.compile()
                if len(self._handlers) or self._options.plugins:
                    self._replace_core(self._new_core(self._handlers))
            except Exception as error:  # noqa: BLE001 - no caller has asked for this
                import logging

                logging.getLogger("leveret.worker").error(  # noqa: TRY400 - the message has the cause
                    "a worker of %r cannot take over the tasks that were just defined, and runs the earlier ones: %s; "
                    "define them again, or restart the worker",
                    self._app,
                    error,
                )
            finally:
                if not self._outdated:
                    connection_of(self._app).outdated.discard(self._update)

    def _replace_core(self, new: _Core) -> None:
        self._cores.append(new)
        if len(self._cores) > 1:
            self._cores[-2].retire()
        for core in [core for core in self._cores if core.counts]:
            self._counts.update(core.counts)
            self._cores.remove(core)

    def _update_with_schedules(self) -> None:
        """Update, and read the schedules again. Their thread sends, so `_update` itself cannot wait for it."""
        self._update()
        with self._lock:
            self._stop_schedules()
        self._look_for_schedules()

    def _stop_schedules(self) -> None:
        schedules, self._schedules = self._schedules, None
        if schedules is not None:
            schedules.stop()

    def _look_for_schedules(self) -> None:
        """Start a thread for the schedules, if there are any."""
        with self._lock:
            if self._schedules is None and self._handlers is not None and lookup("schedules").value:
                from leveret.schedules.leader import keep

                self._schedules = keep(self._app, self._handlers.context)
            elif self._schedules is None and self._handlers is not None:
                from leveret._admin.actions.retention import DeletingOldDead

                self._schedules = DeletingOldDead([self._app])

    def stop(self, grace: float | timedelta | None = None) -> WorkerCounts:
        """Stop taking jobs, let running ones finish, return the others to the queue, and leave the lifespans.

        Args:
            grace: Seconds or a timedelta for running jobs. By default the worker's. Jobs that take longer return to the
                queue too, and another worker runs them again, although their threads may still run here.

        Returns:
            The outcomes since the start. All zero if the worker was not running.
        """
        patience = self._grace if grace is None else seconds(grace, "grace")
        notice_fork()
        with self._lock:
            with self._updating:
                self._follows = self._outdated = False
                connection_of(self._app).outdated.discard(self._update)
                handlers, self._handlers = self._handlers, None
                cores, self._cores = self._cores, []
                counts, self._counts = self._counts, Counter()
            running_workers.pop(self, None)
            if handlers is not None:
                self._stop_schedules()
                end = monotonic() + patience
                try:
                    for core in reversed(cores):
                        core.stop(max(0.0, end - monotonic()))
                        counts.update(core.counts)
                finally:
                    release_surroundings(self)
                    handlers.__exit__()
        return WorkerCounts(**{name: counts[name] for name in WorkerCounts._fields})

    def _leave_to_parent(self) -> None:
        """Forget everything in a child process after a fork."""
        self._lock, self._updating = threading.Lock(), threading.RLock()
        self._follows = self._outdated = False
        self._handlers = self._schedules = None
        cores, self._cores, self._counts = self._cores, [], Counter()
        for each in cores:
            each.core.abandon()

    def run_until_idle(self, timeout: float | timedelta | None = None) -> WorkerCounts:
        """Run all waiting jobs, the jobs that they send, and their retries, and return.

        It waits for delayed jobs only if they are retries. It sends no jobs of schedules.

        Args:
            timeout: Seconds or a timedelta. None waits forever.

        Raises:
            ResultTimeout: If the queues are not empty in time. Running jobs get their grace period first.
            RuntimeError: If it is already running.
        """
        patience = math.inf if timeout is None else seconds(timeout, "timeout")
        self._start(burst=True)
        core = self._cores[0]
        try:
            finished = core.wait_finished(patience)
        finally:
            counts = self.stop()
        if not finished:
            raise ResultTimeout(
                f"the queues of {self._app!r} were not empty within {patience:g} s: {counts.succeeded} jobs succeeded, "
                f"{counts.dead} are dead, {counts.returned} were returned to their queues"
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
        return f"<Worker of {self._app!r}, {'running' if self._handlers is not None else 'stopped'}>"
