"""An app's connection to its broker: how it is opened, closed, and handled when the process forks."""

from __future__ import annotations

import atexit
import math
import os
import threading
import weakref
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, cast

from leveret._base import config
from leveret._base.blocking import holding
from leveret._base.config import Surroundings, WorkerProcess, present
from leveret._base.durations import seconds
from leveret._base.errors import Closed
from leveret._base.process_pools import add_path_entry, pass_to_pools, remove_path_entry

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from datetime import timedelta

    from leveret._core import Client
    from leveret._jobs.receiver import Kept, Pump


_LARGEST_MESSAGE = 1 << 20
_LONGEST_LINGER = 1.0
GRACE = 5.0
"""Seconds that `close` waits for messages that are being published."""


class EagerSends(Protocol):
    """Runs jobs inside their sends, for `leveret.testing`."""

    def around(self, client: Client) -> Client:
        """Return a connection whose sends run their jobs."""
        ...

    def send[T](self, publish: Callable[[], T]) -> T:
        """Call a function that returns what `Client.send_many` does, and run its jobs."""
        ...

    async def send_async[T](self, send: Callable[[], T]) -> T:
        """Call a function that sends eagerly, for a coroutine."""
        ...


class Connection:
    """An app's connection to its broker. It connects at the first use. Any thread may use it."""

    eager_sends: EagerSends | None = None
    """Set while a test runs each job inside its send. For leveret.testing."""
    engine_thread = 0
    """The thread in which a test runs the jobs when it wants to. 0: there is none. For leveret.testing."""

    @property
    def eager(self) -> bool:
        """Whether a test runs each job inside its send."""
        return self.eager_sends is not None

    @property
    def is_closed(self) -> bool:
        """Whether the app was closed, and no `with` block has opened it again."""
        return self._closed

    @property
    def is_redirected(self) -> bool:
        """Whether a test engine gets the jobs."""
        return self._capture

    def patience(self, timeout: float | None) -> float | None:
        """Return how long to wait for results. Not at all in a test's thread, where no job runs meanwhile."""
        return 0.0 if self.engine_thread and self.engine_thread == threading.get_ident() else timeout

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        url: str | None,
        *,
        publish_deadline: float | timedelta | None,
        batch_bytes: int | None,
        linger: float | timedelta | None,
        results: str | None,
        keep_finished: float | timedelta | None = None,
    ) -> None:
        """Check the settings, which `App` describes. Does not connect."""
        self._url = url
        self._results: str | None = results
        self._publish_deadline = None if publish_deadline is None else seconds(publish_deadline, "publish_deadline")
        if batch_bytes is not None and not 1 <= batch_bytes <= _LARGEST_MESSAGE:
            raise ValueError(f"batch_bytes must be from 1 to {_LARGEST_MESSAGE}, not {batch_bytes}")
        self._batch_bytes = batch_bytes
        self._linger = None if linger is None else seconds(linger, "linger")
        if self._linger is not None and self._linger > _LONGEST_LINGER:
            raise ValueError(f"linger must be at most {_LONGEST_LINGER:g} second, not {self._linger:g}")
        self.keep_finished = None if keep_finished is None else math.ceil(seconds(keep_finished, "keep_finished"))
        """The app's own value, in seconds."""
        self._closed = False
        self._capture: bool = False
        self.generation = 0
        """Counts the connections. Results are pushed only for jobs of the current one."""
        self._opened = ""
        """The absolute URL with which it has last connected."""
        self._earlier_starts = [each for each in _starts.copy().values() if each.thread == threading.get_ident()]
        """A program that starts a worker may go to another directory itself, and create an app there."""
        self._begin()
        _connections.add(self)

    def _begin(self) -> None:
        """Start without a connection: in a new app, and in a child process after a fork."""
        self._lock = threading.Lock()
        self._client: Client | None = None
        self._released: weakref.WeakSet[Client] = weakref.WeakSet()
        self._pump: Pump | None = None
        self._uses = 0  # `with` blocks and running workers
        self.outdated: set[Callable[[], None]] = set()
        """Updates the workers of this process that lack a task's definition. No job may be sent before that."""
        self.looked_up: weakref.WeakValueDictionary[tuple[str, int], Kept] = weakref.WeakValueDictionary()
        """What jobs of one message share when they are looked up one by one, by message id and result type."""

    @property
    def url(self) -> str:
        """The broker's URL for logs and messages, without the password."""
        from leveret import _core

        return _core.display_url(self.absolute_url())

    def seconds_to_keep(self) -> int | None:
        """Return `keep_finished`, or else the configured value."""
        kept = self._setting("keep_finished") if self.keep_finished is None else self.keep_finished
        return None if kept is None else math.ceil(kept)

    def client(self) -> Client:
        """Return the connection, and connect first if necessary."""
        if _process != os.getpid():  # checked inline, because every send runs this
            notice_fork()
        client = self._client
        if client is not None and not self.outdated:
            return client
        for update in list(self.outdated):
            update()
        with holding(self._lock):
            if self._closed:
                raise Closed(
                    f"cannot use the app for {self.url}: it was closed; create another, or use it in a block: with app:"
                )
            if self._client is None:
                from leveret._jobs.green_client import client_class

                deadline, size, linger = self._publish_deadline, self._batch_bytes, self._linger
                self._opened = self.absolute_url()
                connect = partial(
                    client_class(self._opened),
                    self._opened,
                    self._setting("publish_deadline") if deadline is None else deadline,
                    self._setting("batch_bytes") if size is None else size,
                    self._setting("linger") if linger is None else linger,
                    capture=self._capture,
                    keep_finished=self.seconds_to_keep(),
                )
                client = self.open_as_kept(connect)
                self._client = client if self.eager_sends is None else self.eager_sends.around(client)
            return self._client

    @contextmanager
    def sending_eagerly(self, sends: EagerSends) -> Generator[None]:
        """Let `sends` run the jobs inside a `with` block, also after the app was closed and opened again."""
        self._client = sends.around(self.client())
        self.eager_sends = sends
        try:
            yield
        finally:
            self.eager_sends = None

    def tasks_changed(self) -> None:
        """Tell this process's workers of the app that a task was defined."""
        for worker in list(running_workers.values()):
            if worker.connection is self:
                worker.tasks_changed()

    @contextmanager
    def redirected(self, url: str) -> Generator[None]:
        """Send to another broker inside a `with` block, and capture the messages. For `leveret.testing`."""
        before = self._url, self._results, self._closed, self._capture
        self.close(0)
        self._url, self._results, self._closed, self._capture = url, None, False, True
        try:
            yield
        finally:
            self.close(0)
            self._url, self._results, self._closed, self._capture = before

    def send_to(self, url: str) -> None:
        """Send to another broker from now on. Workers call this with their own."""
        self.close(0)
        if self._url and WorkerProcess.directory:
            WorkerProcess.replaced_urls += (str(self._url),)
        self._url, self._results, self._closed = url, None, False

    def broker_url(self) -> str:
        """Return the broker's URL with its password."""
        if self._url in config.replaced_for_pool():
            return config.url(None, self._surroundings())
        url = config.url(self._url, self._surroundings())
        if self._results is None or "results=" in url.partition("?")[2]:
            return url
        from urllib.parse import quote

        return f"{url}{'&' if '?' in url else '?'}results={quote(self._results, safe='/:')}"

    def absolute_url(self) -> str:
        """Return `broker_url` with absolute paths. A SQLite file stays the same while the app is connected."""
        if self._client is not None and "sqlite:///" in self._opened:
            return self._opened
        directory, variables = self._surroundings()
        return Surroundings(WorkerProcess.directory or directory, variables).absolute(self.broker_url())

    def _kept(self) -> Surroundings | None:
        starts = (each for each in _starts.copy().values() if all(each is not other for other in self._earlier_starts))
        return next((each.surroundings for each in starts), None) or config.kept()

    def _surroundings(self) -> Surroundings:
        return self._kept() or present()

    def open_as_kept[T](self, connect: Callable[[], T]) -> T:
        """Call a function that connects, with the signing keys and the variables of logins that a worker has kept."""
        kept = self._kept()
        if kept is None or kept is WorkerProcess.kept:  # the core has those
            return connect()
        from leveret import _core
        from leveret._base.greenlets import yielding

        variables = {os.fsencode(name): os.fsencode(value) for name, value in kept.variables.items()}
        return cast("T", yielding(_core.call_within, os.fsencode(kept.directory), variables, connect))

    def _setting(self, name: str) -> Any:
        return config.lookup(name, within=self._surroundings()).value

    @property
    def connected(self) -> Client | None:
        """The connection, or None if `client` would have to wait."""
        notice_fork()
        return None if self.outdated else self._client

    @property
    def pump(self) -> Pump:
        """The thread that fetches results for event loops."""
        with holding(self._lock):
            if self._pump is None:
                from leveret._jobs.receiver import Pump

                self._pump = Pump()
            return self._pump

    def close(self, grace: float | timedelta = GRACE) -> None:
        """Do what `App.close` describes."""
        limit = seconds(grace, "grace")
        notice_fork()
        with holding(self._lock):
            client = self._taken()
        if client is not None:
            client.close(limit)
        for each in list(self._released):
            each.close(limit)

    def release(self) -> None:
        """Let the connection close once no call and no `Job` needs it. The next use of the app makes another."""
        notice_fork()
        with holding(self._lock):
            client = self._client
            is_used = self._uses or any(each.connection is self for each in list(running_workers.values()))
            if client is not None and not is_used and not client.where().startswith("memory:"):  # it has the jobs
                self._released.add(client)
                self._client = None

    def disconnect(self) -> None:
        """Close the connection, but not the app: its next use connects again."""
        closed = self._closed
        self.close()
        self._closed = closed

    def _taken(self) -> Client | None:
        """Mark the app as closed, and return the connection so that the caller can close it. Needs the lock."""
        client, self._client = self._client, None
        self._pump = None
        self._closed = True
        self.generation += 1
        return client

    def __enter__(self) -> Self:
        """Use the app in a `with` block. A closed app can be used again this way."""
        notice_fork()
        with holding(self._lock):
            self._closed = False
            self._uses += 1
        return self

    def __exit__(self, *_error: object) -> None:
        """Close the connection, unless another `with` block or a worker of this process still uses the app."""
        notice_fork()
        with holding(self._lock):
            self._uses = max(0, self._uses - 1)  # a child of fork may leave its parent's block
            client = None if self._uses > 0 else self._taken()
        if client is not None:
            client.close(GRACE)

    def hold(self, workers: int = 1) -> None:
        """Count a worker that starts, or stops (-1). `with` blocks do not close its app."""
        with holding(self._lock):
            self._uses += workers

    def leave_to_parent(self) -> None:
        """Forget the connection in a child process after a fork.

        The child does not have the parent's threads, and must not use its sockets and locks.
        """
        clients = [self._client, *self._released]
        self._begin()
        self.generation += 1
        for client in filter(None, clients):
            client.abandon()


class RunningWorker(NamedTuple):
    """What others may ask of a worker that runs in this process."""

    connection: Connection
    look_for_schedules: Callable[[], None]
    leave_to_parent: Callable[[], None]
    stop: Callable[[float], object]
    tasks_changed: Callable[[], None]


class _Start(NamedTuple):
    """Where, and by which thread, a worker inside the program was started."""

    surroundings: Surroundings
    thread: int


_starts: dict[object, _Start] = {}
"""By `Worker`. They stay after a fork, because a handler may have made it."""
_starts_locks: dict[int, threading.RLock] = {}
"""By process id, because the parent's may be held."""
_OF_CONNECTIONS = (config.PREFIX, "CELERY_", "HOME", "PG", "SSL_CERT_")
"""How the environment variables begin that connections read."""


def keep_surroundings(worker: object) -> None:
    """Let apps connect by the present directory and variables, whatever the handlers of this worker do to them."""
    directory, variables = present()
    with _starts_locks.setdefault(os.getpid(), threading.RLock()):
        _starts[worker] = _Start(Surroundings(directory, dict(variables)), threading.get_ident())
        add_path_entry()


def release_surroundings(worker: object) -> None:
    """Undo `keep_surroundings`, if it was called."""
    with _starts_locks.setdefault(os.getpid(), threading.RLock()):
        _starts.pop(worker, None)
        if not _starts and config.kept() is None:
            remove_path_entry()


def _for_pool() -> tuple[tuple[str, dict[str, str]], tuple[str, ...]] | None:
    """Return the surroundings of an app that this thread would create, if they are kept, and the replaced URLs."""
    starts = (each.surroundings for each in _starts.copy().values() if each.thread != threading.get_ident())
    kept = next(starts, None) or config.kept()
    if kept is None:
        return None
    variables = {name: value for name, value in kept.variables.items() if name.startswith(_OF_CONNECTIONS)}
    return (kept.directory, variables), WorkerProcess.replaced_urls + config.replaced_for_pool()


running_workers: dict[object, RunningWorker] = {}
"""By `Worker`. Keeps workers to which the program has no reference: they run until the program ends."""
_connections: weakref.WeakSet[Connection] = weakref.WeakSet()
_process = os.getpid()
"""The process that opened the connections. Each use compares it, because uWSGI forks without Python's hooks."""
_fork_locks: dict[int, threading.RLock] = {}
"""By process id, because the parent's may be held. Several threads can notice a fork at the same time."""


def notice_fork() -> None:
    """Forget the parent's workers and connections if this process was forked without Python's hooks."""
    if _process != (own := os.getpid()):
        with _fork_locks.setdefault(own, threading.RLock()):
            if _process != own:
                _after_fork_in_child()


def _after_fork_in_child() -> None:
    global _process  # noqa: PLW0603 - there is one
    for worker in list(running_workers.values()):
        worker.leave_to_parent()
    running_workers.clear()
    for connection in list(_connections):
        connection.leave_to_parent()
    _process = os.getpid()  # last, or other threads would use the parent's connections meanwhile


def disconnect_all() -> None:
    """End the connections of this process and their threads before it forks."""
    for connection in list(_connections):
        connection.disconnect()


def close_all() -> None:
    """Stop the threads of workers and connections before the interpreter shuts down."""
    notice_fork()
    # Closing wakes the daemon threads that wait. Python aborts if one still prints its traceback during the shutdown.
    report = threading.excepthook
    threading.excepthook = lambda raised: None if isinstance(raised.exc_value, Closed) else report(raised)
    for worker in list(running_workers.values()):
        worker.stop(0)
    for connection in list(_connections):
        connection.close()


os.register_at_fork(after_in_child=_after_fork_in_child)
atexit.register(close_all)
pass_to_pools(_for_pool)
