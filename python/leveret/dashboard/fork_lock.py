"""Makes a fork wait until no thread uses a history file.

A child would inherit SQLite's locked mutexes and its open transaction, but not the thread that ends them.
"""

from __future__ import annotations

import os
import threading

_locks: dict[int, threading.RLock] = {}
"""By process id, because uWSGI forks without Python's hooks."""


def fork_lock() -> threading.RLock:
    """Return the lock to hold while using SQLite. It is reentrant, because a signal handler may fork."""
    return _locks.setdefault(os.getpid(), threading.RLock())


os.register_at_fork(
    before=lambda: fork_lock().acquire(), after_in_parent=lambda: fork_lock().release(), after_in_child=_locks.clear
)
