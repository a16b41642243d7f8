"""Where the commands that send jobs send them: by which app, and to which queue."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from leveret._admin.queues.default_queue import DEFAULT_QUEUE, queues_by_task
from leveret._programs.loading import default_app, load_app
from leveret._tasks.publishing import connection_of
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Collection

    from leveret._core import Client
    from leveret.app import App

_NAMED = 3
"""Tasks in a message."""


def app_of(target: str | None, url: str | None, queue: str | None) -> App | None:
    """Return the app that may have the tasks. None if no app is named and there is no tasks.py here.

    --url overrides the app's URL. Together with --queue it says all that is needed, so tasks.py does not count.
    """
    named = target or (None if url and queue else default_app())
    if named is None:
        return None
    try:
        app = load_app(named)
    except ValueError as error:
        if target or not queue:
            raise
        _say(f"sending without the app of tasks.py: {' '.join(str(error).split())}")
        return None
    app.load()  # its modules may set the URL
    if url is not None:
        connection_of(app).send_to(_common.shared_url(url))
    else:
        _common.shared_url(connection_of(app).broker_url())
    return app


def queues_of(broker: Client, tasks: Collection[str]) -> dict[str, str]:
    """Return the queue of each task that no local app has: the one its workers report, or else the C++ tasks' queue.

    Raises:
        ValueError: If the workers of a task take jobs of several queues.
    """
    reported = queues_by_task(broker)
    found: dict[str, str] = {}
    for task in tasks:
        queues = reported.get(task, {DEFAULT_QUEUE})
        if len(queues) > 1 and DEFAULT_QUEUE not in queues:
            raise ValueError(
                f'cannot choose a queue for "{task}": its workers read {", ".join(sorted(queues))}; name one by '
                "--queue, or the task's app by --app MODULE:NAME"
            )
        found[task] = DEFAULT_QUEUE if DEFAULT_QUEUE in queues else min(queues)
    if unknown := [f'"{task}"' for task in tasks if task not in reported]:
        more = f" or {len(unknown) - _NAMED:,} others" if len(unknown) > _NAMED else ""
        _say(
            f"no running worker has a task {', '.join(unknown[:_NAMED])}{more}: the job goes to the queue "
            f"{DEFAULT_QUEUE}, that of C++ tasks; name another by --queue, or the task's app by --app MODULE:NAME"
        )
    return found


def _say(text: str) -> None:
    print(f"{click.get_current_context().command_path}: {_common.plain(text)}", file=sys.stderr)
