"""Lets gevent's other greenlets run while the core waits for a server.

The core waits in C, which would stop them all. So each such call gets a thread of the operating system. gevent's own
pool would not do: it has ten threads, and the program needs them to look up host names.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

from leveret._base.blocking import original

if TYPE_CHECKING:
    from collections.abc import Callable


_TRY_AGAIN = 0.02
"""Seconds between two attempts to get a thread."""
_calls: dict[object, int] = {}
"""The calls that have a thread, each with the id of its process."""


def yielding[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function of the core that waits and calls no Python code. If its greenlet is killed, it still finishes.

    It does not yield in a worker's jobs, because workflows call the core while they hold locks of the operating system.
    """
    if _greenlet() is None or not _is_program():
        return function(*args, **kwargs)
    return _on_thread(partial(function, *args, **kwargs))


def yielding_send(send: Callable[[], None]) -> None:
    """As `yielding`, but also in the greenlets that a job starts. No send holds such a lock."""
    greenlet = _greenlet()
    return _on_thread(send) if greenlet is not None and (greenlet.parent is not None or _is_program()) else send()


def _greenlet() -> Any:
    """Return the current greenlet if it can yield. gevent's event loop cannot, and may run signal handlers."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading") or sys.is_finalizing():
        return None
    current = sys.modules["gevent"].getcurrent()
    return None if isinstance(current, sys.modules["gevent.hub"].Hub) else current


def _is_program() -> bool:
    """Tell whether this is the main thread, on which gevent runs a program, and no job runs on it."""
    return threading.get_native_id() == os.getpid() and sys.modules["leveret._core"].running_job() is None


def _on_thread[T](call: Callable[[], T]) -> T:
    finished = import_module("gevent.event").Event()
    watcher = sys.modules["gevent"].get_hub().loop.async_()
    returned: list[T] = []
    raised: list[BaseException] = []

    def run() -> None:
        try:
            returned.append(call())
        except BaseException as error:  # noqa: BLE001 - raised below
            raised.append(error)
        watcher.send()

    def finish() -> None:
        del _calls[watcher]
        watcher.close()
        finished.set()

    while True:
        watcher.start(finish)
        try:
            original("start_new_thread")(run, ())
            break
        except RuntimeError:  # the process may have no more threads, or Python exits
            watcher.stop()
        if os.getpid() not in _calls.values():  # no thread will become free
            watcher.close()
            return call()
        time.sleep(_TRY_AGAIN)
    _calls[watcher] = os.getpid()
    finished.wait()
    if raised:
        raise raised.pop()
    return returned.pop()
