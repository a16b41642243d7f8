"""Loggers for tasks, under Celery's names."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from leveret.celery._refusals import missing_in
from leveret.celery._state import running

__all__ = ["TaskFormatter", "get_logger", "get_task_logger", "task_logger"]

get_logger = logging.getLogger
task_logger = logging.getLogger("celery.task")


def get_task_logger(name: str) -> logging.Logger:
    """Return a logger whose parent is `celery.task`. In a worker, its lines name the task and the job."""
    logger = logging.getLogger(name)
    if name in {"celery", "celery.task"}:
        raise RuntimeError(f"cannot make a logger named {name!r}: the name is reserved")
    above = logger.parent
    while above is not None and above is not task_logger:
        above = above.parent
    if above is None:
        logger.parent = task_logger
    return logger


class TaskFormatter(logging.Formatter):
    """A formatter that knows `%(task_name)s` and `%(task_id)s`."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the line."""
        task = running.get()
        vars(record).setdefault("task_name", "???" if task is None else task.name)
        vars(record).setdefault("task_id", "???" if task is None else task.request.id)
        return super().format(record)


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
