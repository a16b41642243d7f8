"""The queue of jobs whose task the sender does not have, and what workers report of it."""

from __future__ import annotations

import logging
import weakref
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from leveret._admin.brokers import is_in_process
from leveret._admin.queues.workers import WorkerReport, workers
from leveret._base.errors import Error
from leveret._base.queue_names import is_notice
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, registry_of, sender_of

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from leveret._core import Client
    from leveret._jobs.job import Job

DEFAULT_QUEUE = "native"

_checked: weakref.WeakSet[AnyApp] = weakref.WeakSet()
"""The apps that have asked whether a worker reads the default queue."""


def _reports(client: Client) -> list[WorkerReport] | None:
    """Return the workers. None if the broker does not tell: the send itself reports its errors."""
    with suppress(Error, ValueError):
        return workers(client)
    return None


def queues_by_task(client: Client) -> dict[str, set[str]]:
    """Return for each task of the running workers the queues that its workers read."""
    found: dict[str, set[str]] = {}
    for worker in _reports(client) or ():
        queues = {queue for queue in worker.main_queues if not is_notice(queue)}
        for task in worker.tasks.split(", ") if queues else ():
            found.setdefault(task, set()).update(queues)
    return found


def send_by_name(
    app: AnyApp, name: str, args: Sequence[Any], kwargs: Mapping[str, Any] | None, options: Mapping[str, Any]
) -> Job[Any]:
    """Do what `App.send_task` describes. The first job that goes to the default queue is checked for a worker."""
    if isinstance(args, (str, bytes)) or not hasattr(args, "__iter__"):
        raise TypeError(f'cannot send "{name}": args must be a list or tuple, not {type(args).__name__}')
    if kwargs is not None and not hasattr(kwargs, "keys"):
        raise TypeError(f'cannot send "{name}": kwargs must be a dict, not {type(kwargs).__name__}')
    kwargs = kwargs or {}
    sender, registry = sender_of(app, name), registry_of(app)
    check = app not in _checked and options.get("queue") is None and registry.defaults.get("queue") is None
    if check and name not in registry.tasks:
        with suppress(Exception):  # a program may send by name because it cannot import the tasks
            app.load()
        sender = sender_of(app, name)
    job: Job[Any] = sender.options(**options).send(*args, **kwargs)
    if check and name not in registry.tasks:
        _checked.add(app)
        _warn_if_unread(app, name)
    return job


def _warn_if_unread(app: AnyApp, task: str) -> None:
    connection = connection_of(app)
    client = connection.connected
    reports = None if client is None or is_in_process(connection.broker_url()) else _reports(client)
    if reports is None or any(DEFAULT_QUEUE in worker.main_queues for worker in reports):
        return
    read = (queue for worker in reports if worker.has_task(task) for queue in worker.main_queues)
    logging.getLogger("leveret").warning(
        'send_task("%s") sent its job to the queue "%s", that of C++ tasks, which no running worker reads. Name the '
        'queue of the task: send_task(..., queue="%s")',
        task,
        DEFAULT_QUEUE,
        min((queue for queue in read if not is_notice(queue)), default="default"),
    )
