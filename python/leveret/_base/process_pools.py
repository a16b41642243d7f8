"""Passes a value to the processes that `multiprocessing` starts by `spawn` or `forkserver`.

The environment cannot carry it: a handler may clear that, and a fork server keeps that of its own start. But
`multiprocessing` pickles the present `sys.path` for each process, so the value travels with an entry of that list.
"""

from __future__ import annotations

import sys
from importlib import import_module
from operator import getitem, methodcaller
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

_RECEIVED = "_leveret_surroundings"
"""An attribute of `sys`. The new process may not be able to import Leveret before it has its path."""


def received() -> Any:
    """Return what this process was passed, or None."""
    return getattr(sys, _RECEIVED, None)


class _Call:
    """A call that is made when it is unpickled."""

    def __init__(self, function: Callable[..., object], *args: object) -> None:
        self._call = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call


class _Entry(str):
    """A directory that does not exist. Its copies are plain strings."""

    __slots__ = ("find_value",)

    def __init__(self, _path: str) -> None:
        self.find_value: Callable[[], object] = received

    def __reduce__(self) -> tuple[Any, ...]:
        # The value may contain passwords, so it stays out of other pickles, as the key of `multiprocessing` does.
        context = sys.modules.get("multiprocessing.context")
        if context is None or context.get_spawning_popen() is None:
            return str, (str(self),)
        its_sys = _Call(import_module, "sys")
        # A fork server may have preloaded this module. Its entry then serves the pools of the new process.
        preloaded = _Call(methodcaller("get", __name__), _Call(getattr, its_sys, "modules"))
        entry = _Call(getattr, preloaded, "_entry", str(self))
        return getitem, ((entry, _Call(setattr, its_sys, _RECEIVED, self.find_value())), 0)


_entry = _Entry("/leveret-worker")


def pass_to_pools(find_value: Callable[[], object]) -> None:
    """Pass on what a function returns in the thread that starts a process. It must consist of built-in types."""
    _entry.find_value = find_value
    if received():
        add_path_entry()


def add_path_entry() -> None:
    """Begin to pass the value on."""
    if _entry in sys.path:
        sys.path[sys.path.index(_entry)] = _entry
    else:
        sys.path.append(_entry)


def remove_path_entry() -> None:
    """Remove the entry if it is the last. Otherwise an import in another thread could skip a directory."""
    if sys.path and sys.path[-1] is _entry:
        sys.path.pop()
