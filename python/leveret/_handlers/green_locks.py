"""Lets the greenlets of a job wait for a lock that another thread holds.

Each thread has its own event loop of gevent. A loop does not count the wait for a lock as work, so it raises `LoopExit`
while another thread imports a module that its greenlets need. An active watcher prevents that. It exists only during
such a wait, so that `gevent.wait()` still returns, and the handler's own deadlocks still raise.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

_SHARE_LOCKS = {"importlib", "leveret"}


def _waits_for_shared_lock(frame: FrameType | None) -> bool:
    if frame is None or frame.f_code.co_name != "acquire":
        return False
    while frame is not None:
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if package not in {"gevent", "threading"}:
            return package in _SHARE_LOCKS
        frame = frame.f_back
    return False


class _Tracer:
    """Sees each switch between the greenlets of one thread."""

    def __init__(self, earlier: Any) -> None:
        self._earlier = earlier
        self._watchers: dict[object, Any] = {}

    def __call__(self, event: str, greenlets: Any) -> None:
        origin, target = greenlets
        if (watcher := self._watchers.pop(target, None)) is not None:
            watcher.close()
        if isinstance(target, sys.modules["gevent.hub"].Hub) and _waits_for_shared_lock(origin.gr_frame):
            watcher = self._watchers[origin] = target.loop.async_()
            watcher.start(lambda: None)
        if self._earlier is not None:
            self._earlier(event, greenlets)

    def close(self) -> None:
        """Stop the watchers of greenlets that the job has left behind."""
        while self._watchers:
            self._watchers.popitem()[1].close()


def waiting_for_threads(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a handler whose greenlets can wait for the locks of imports, and for Leveret's."""
    greenlet = sys.modules["greenlet"]

    def call(*args: Any, **kwargs: Any) -> Any:
        earlier = greenlet.gettrace()
        tracer = _Tracer(earlier)
        try:
            greenlet.settrace(tracer)
            return function(*args, **kwargs)
        finally:
            if greenlet.gettrace() is tracer:
                greenlet.settrace(earlier)
            tracer.close()

    return call
