"""The check of `leveret doctor` for queues whose jobs no worker reads."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret._admin.queues.listing import QueueStats, known_queues, maybe, with_pauses
from leveret._admin.queues.notes import notes_of
from leveret._admin.queues.totals import unread_queues
from leveret._admin.queues.worker_command import worker_command
from leveret._admin.queues.workers import workers
from leveret._admin.wording import first_of
from leveret._base.config import if_on_other_file
from leveret._base.errors import Error
from leveret._base.queue_names import is_notice, main_queue
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._core import Client

_PATIENCE = 1.0
"""Seconds for asking for queues one by one."""
_NAMED = 10


def status(url: str, named: Sequence[str]) -> tuple[str, str]:
    """Return the status and what was found, for the named queues or for all."""
    with _common.connected(url) as client:
        try:
            found, left_out = noted_queues(client, named)
            queues = with_pauses(client, found)
            running = workers(client) if unread_queues(queues, ()) else []  # reports take time
            names, elsewhere = unread_queues(queues, running), "" if running else if_on_other_file(client.where())
        except Error as error:  # a role that only sends needs no right to count
            return "ok", f"not checked: {error}"
    rest = f"; {left_out:,} older queues were not checked: name them by --queue" if left_out else ""
    if not names:
        return "ok", f"no jobs wait without a worker{rest}"
    option = "--ordered" if names[0].endswith("*") else "--queue"
    return "warning", (
        f"jobs wait in {first_of(names, _NAMED)}, which no worker reads; start one by "
        f"{worker_command(option, main_queue(names[0]))}, and see that the app imports the module of their tasks{rest}"
        f"{elsewhere}"
    )


def noted_queues(client: Client, named: Sequence[str]) -> tuple[list[QueueStats], int]:
    """Return the statistics of the queues to check, and how many were left out for lack of time."""

    def is_meant(name: str) -> bool:
        return not is_notice(name) and (not named or main_queue(name) in named)

    if client.abilities().lists_queues:
        return [stats for stats in known_queues(client) if is_meant(stats.name)], 0
    names = list(filter(is_meant, dict.fromkeys([*(named or ["default", "native"]), *notes_of(client).existing()])))
    deadline = time.monotonic() + _PATIENCE
    found: list[QueueStats] = []
    for number, name in enumerate(names):
        if number >= _NAMED and time.monotonic() > deadline:
            return found, len(names) - number
        found += maybe(client, name)
    return found, 0
