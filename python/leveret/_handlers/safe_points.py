"""Where a thread may be interrupted: not in code whose locks and state all jobs of the process share.

That code is `logging`, each import, and the functions of Leveret that use one of its locks. It includes all that they
call. Whoever interrupts asks again until the thread has left it.

A thread can only be seen where it gives up the interpreter's lock. One that logs in a loop does so in each write, and
hardly anywhere else. So its next call of a logger pauses before it takes any lock. So does an import that has found no
module, which a loop may try again and again.
"""

from __future__ import annotations

import logging
import sys
import weakref
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._base.blocking import new_lock, original

if TYPE_CHECKING:
    from types import FrameType

ASK_AGAIN = 0.005
"""Seconds after which to call `interrupt` again."""

_LOCKS = frozenset({"_lock", "_updating"})
"""The names that Leveret gives the locks that jobs share."""
_WITH_FINALIZERS = frozenset({weakref.WeakKeyDictionary.__module__, weakref.WeakSet.__module__})
"""Their callbacks run when an object is dropped, and Python ignores an exception in them."""
_PAUSES = 20
_get_ident = original("get_ident")
_awaited: set[int] = set()
"""The threads that should pause."""


def pause(seconds: float) -> None:
    """Sleep, without letting a green thread take this one's place."""
    never = new_lock()
    never.acquire()
    never.acquire(timeout=seconds)


class _PausingFactory:
    """Stands before the program's factory of log records, once an interrupt has had to wait."""

    def __init__(self) -> None:
        self._make = logging.getLogRecordFactory()

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        _let_interrupt_in()
        return self._make(*args, **kwargs)


class _PausingFinder:
    """Stands behind all finders of modules, once an interrupt has had to wait."""

    @staticmethod
    def find_spec(*_args: object, **_kwargs: object) -> None:
        _let_interrupt_in()


_FINDER = _PausingFinder()
_PAUSES_IN = {_PausingFactory.__call__.__code__: "logging", _PausingFinder.find_spec.__code__: "import"}


def _let_interrupt_in() -> None:
    if (thread := _get_ident()) in _awaited:
        _awaited.discard(thread)
        _await_interrupt(thread)
        pause(0)  # an exception of the last moment arrives here


def _await_interrupt(thread: int) -> None:
    if _is_safe(_core.frame_of(thread)):
        for _ in range(_PAUSES):
            pause(ASK_AGAIN)


def _is_safe(frame: FrameType | None) -> bool:
    """Return whether a thread with this innermost frame may be interrupted."""
    if frame is not None and frame.f_globals.get("__name__") in _WITH_FINALIZERS:
        return False
    innermost, pauses, exempt = frame, False, ""
    while frame is not None:
        code, module = frame.f_code, str(frame.f_globals.get("__name__"))
        package = "import" if code.co_filename.startswith("<frozen importlib._") else module.partition(".")[0]
        pauses = pauses or code is _await_interrupt.__code__
        if pauses and code in _PAUSES_IN:
            exempt = _PAUSES_IN[code]
        elif "Handler" in code.co_qualname or code.co_name in {"create_module", "exec_module"}:
            exempt = ""  # the call that pauses is inside another one
        if package in {"logging", "import"} and package != exempt:
            return False
        if module.startswith("leveret."):
            if code.co_qualname == "limited.<locals>.call":  # a test may run its jobs inside an import
                break
            # Waits for results use `Kept.lock` too, and must end.
            has_results = code.co_qualname.startswith("Kept.") or (frame is innermost and "lock" in code.co_names)
            if has_results or not _LOCKS.isdisjoint(code.co_names):
                return False
        frame = frame.f_back
    return True


def interrupt(thread: int, error: type[BaseException], job: str = "") -> bool:
    """Raise an exception in a thread if that is safe now, and return whether it was. With `job`, only in that job."""
    frame = _core.frame_of(thread)
    if _is_safe(frame) and _core.raise_at(thread, frame, error, job):
        _awaited.discard(thread)
        return True
    _awaited.add(thread)
    if not isinstance(logging.getLogRecordFactory(), _PausingFactory):
        logging.setLogRecordFactory(_PausingFactory())
    if _FINDER not in sys.meta_path:
        sys.meta_path.append(_FINDER)
    return False
