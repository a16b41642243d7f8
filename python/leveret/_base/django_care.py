"""Does around jobs what Django does around requests, in a process where Django is set up.

Django keeps a database connection for each thread, and its cache clients in a context variable. Left alone, a broken
connection would fail every later job of its thread, and each job would make cache clients of its own.
"""

from __future__ import annotations

import atexit
import inspect
import logging
import sys
import threading
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from concurrent.futures import Future

_log = logging.getLogger("leveret.worker")


def is_set_up() -> bool:
    """Tell whether `django.setup()` has run. Imports nothing."""
    registry = sys.modules.get("django.apps.registry")
    return registry is not None and bool(registry.apps.ready)


def care() -> AbstractContextManager[None]:
    """Return a context manager for code of the application that runs on a thread of Leveret's."""
    return _site().around(in_loop=False) if is_set_up() else nullcontext()


def cared_for(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that calls a handler with this care. Without Django it is the handler itself."""
    if not is_set_up():
        return function
    around = _site().around

    def call(*args: Any, **kwargs: Any) -> Any:
        with around(in_loop=False):
            return function(*args, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        with around(in_loop=True):
            return await function(*args, **kwargs)

    return call_async if inspect.iscoroutinefunction(function) else call


@contextmanager
def _logged(what: str) -> Generator[None]:
    """Log an exception instead of raising it: the job's outcome does not depend on the clean-up."""
    try:
        yield
    except Exception:  # noqa: BLE001 - whatever a backend raises
        _log.warning("cannot clean up Django's %s", what, exc_info=True)


class _Site:
    """The connections and caches of this process. Thread-safe."""

    def __init__(self) -> None:
        self._connections: Any = import_module("django.db").connections
        self._reset_queries: Any = import_module("django.db").reset_queries
        self._caches: Any = import_module("django.core.cache").caches
        self._spare_caches: list[tuple[object, dict[str, Any]]] = []
        """The clients that no job uses now, by alias, each with the settings that they were made from."""
        self._sync: Any = import_module("asgiref.sync").SyncToAsync
        self._lock = threading.Lock()
        self._running = 0
        self._asked: tuple[Future[None], bool] | None = None
        atexit.register(self._close_pools)

    @contextmanager
    def around(self, *, in_loop: bool) -> Generator[None]:
        """Run one job, however it ends."""
        self._count(1)
        try:
            if not in_loop:
                self._renew_connections()
            with suppress(IndexError):
                settings, clients = self._spare_caches.pop()
                if settings is self._caches.settings:
                    for alias in clients:
                        self._caches[alias] = clients[alias]
            yield
        finally:
            self._count(-1)
            if not in_loop:
                self._renew_connections()
            self._close_caches()

    def _renew_connections(self) -> None:
        """Close this thread's old and broken connections, and have the others tested at their next use."""
        self._reset_queries()  # with DEBUG, each connection keeps the text of its last 9,000
        for connection in self._connections.all(initialized_only=True):
            with _logged("database connections"):
                if connection.in_atomic_block:  # a job has left it open, and Django would never connect again
                    del self._connections[connection.alias]
                    connection.close()
                elif connection.connection is not None:
                    connection.close_if_unusable_or_obsolete()
                    connection.health_check_enabled = True

    def _drop_broken_connections(self) -> None:
        """Close only broken connections, because other jobs may be reading from a cursor."""
        for connection in self._connections.all(initialized_only=True):
            with _logged("database connections"):
                if not (connection.connection is None or connection.in_atomic_block or connection.is_usable()):
                    connection.close()

    def _count(self, change: int) -> None:
        """Note that a job begins or ends, and look after the one thread on which all coroutines run their queries.

        Nothing waits for that thread, which another job may keep busy. It works in order, so later queries come later.
        """
        executor = self._sync.single_thread_executor
        with self._lock:
            self._running += change
            if not getattr(executor, "_threads", True):  # it was never used
                return
            alone = self._running == max(change, 0)
            if self._asked is not None:
                future, was_alone = self._asked
                if not (future.running() or future.done()) and was_alone >= alone:
                    return
            with suppress(RuntimeError):  # the interpreter exits
                work = self._renew_connections if alone else self._drop_broken_connections
                self._asked = executor.submit(work), alone

    def _close_caches(self) -> None:
        """Close the job's cache clients, and keep them for another job. Closing leaves them usable."""
        caches = self._caches
        clients = {alias: caches[alias] for alias in caches if hasattr(caches._connections, alias)}  # noqa: SLF001 - only this tells which exist
        if clients:
            with _logged("caches"):
                caches.close_all()
                self._spare_caches.append((caches.settings, clients))

    def _close_pools(self) -> None:
        for alias, settings in self._connections.settings.items():
            if settings["OPTIONS"].get("pool"):
                with _logged("pools of connections"):
                    self._connections[alias].close_pool()


_site = cache(_Site)
