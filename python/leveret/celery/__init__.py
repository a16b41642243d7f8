"""Celery's interface on Leveret: a Celery application changes its imports, its broker's URL and its worker's command.

What is not supported raises `leveret.Unsupported` with the remedy. docs/frameworks/celery.md lists the differences.
"""

import sys
from typing import TYPE_CHECKING, Any

from leveret.celery import _state, exceptions, result, schedules, signals, states
from leveret.celery._refusals import MissingModules, missing_in
from leveret.celery._state import uuid
from leveret.celery.app.task import Task
from leveret.celery.canvas import Signature, chain, chord, chunks, group, signature, subtask, xmap, xstarmap

try:  # It tells `_state` how to make the default app, and no import in a `try` is lazy.
    from leveret.celery.app.base import Celery, shared_task
finally:
    pass

__all__ = [
    "Celery",
    "Signature",
    "Task",
    "chain",
    "chord",
    "chunks",
    "current_app",
    "current_task",
    "exceptions",
    "group",
    "result",
    "schedules",
    "shared_task",
    "signals",
    "signature",
    "states",
    "subtask",
    "uuid",
    "xmap",
    "xstarmap",
]

current_app: Any = _state.Proxy(_state.current_app)
"""Stands for the app that was made last, or that this thread has chosen."""
current_task: Any = _state.Proxy(_state.running.get)
"""Stands for the task that is running here. It is false if there is none."""

if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
    sys.meta_path.append(MissingModules)
