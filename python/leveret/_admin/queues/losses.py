"""The queues that have lost dead jobs to a broker's policy: see src/transports/rabbitmq/streams/dead_losses.hpp."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret._base.errors import Error
from leveret._base.queue_names import main_queue

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client

_LOST = "dead-lost/"
_TOLD_FOR = 7 * 86_400
"""Seconds after the last loss."""


def lost_dead_jobs(client: Client, queues: Iterable[str] = ()) -> list[str]:
    """Return a warning for each of these queues that has lost dead jobs in the last 7 days. No names means all."""
    if client.abilities().has_true_counts:
        return []
    try:
        facts = client.facts(0)[2]
    except Error:  # dead jobs can be listed without facts
        return []
    meant = set(map(main_queue, queues))
    losses = {
        name.removeprefix(_LOST): int(value) / 1000
        for name, value, _ in facts
        if name.startswith(_LOST) and value is not None and value.isdigit()
    }
    return [
        f'RabbitMQ deleted dead jobs of "{queue}" at {time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(when))}, because '
        "their queue was full; a policy with max-length or max-length-bytes does that: see rabbitmqctl list_policies, "
        "and run leveret setup"
        for queue, when in sorted(losses.items())
        if 0 <= when + _TOLD_FOR - time.time() < 2 * _TOLD_FOR and (not meant or main_queue(queue) in meant)
    ]
