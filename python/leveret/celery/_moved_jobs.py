"""What a worker and `migrate` share: a job that has come from Celery's broker leaves a marker when it begins.

A finished job frees its id, and may have no record. Without the marker, a run after a killed one would send it again.

If a run is killed in the middle of a send to RabbitMQ, nobody knows whether that copy is stored. The next run then
writes into the marker that earlier copies are outdated, and sends a new one. Workers skip outdated copies.
"""

import hashlib
import logging
from typing import Any, NamedTuple

from leveret._tasks.publishing import connection_of
from leveret.errors import Error
lazy from leveret._core import Client

MOVED_FROM = "moved_from"
"""The field of a job's header with the fingerprint of its message."""
MOVED_AT = "moved_at"
"""The field with the time of its batch, in milliseconds."""
KNOWN_FOR = 7 * 86_400_000
"""Milliseconds."""
_OUTDATED_FOR = 366 * 86_400_000
"""Longer, because both copies of a delayed job may wait for months."""

_log = logging.getLogger("leveret.worker")


def marker_of(job: str, fingerprint: str) -> str:
    """Return the marker for Celery's id of a job and the fingerprint of its message. It does not show the id."""
    return hashlib.sha256(repr((job, fingerprint)).encode()).hexdigest()[:20]


def _key(marker: str) -> str:
    return f"celery/begun/{marker}"


class Marked(NamedTuple):
    """What a marker says."""

    has_begun: bool = False
    valid_from: int = 0
    """Copies that have moved before this time are outdated."""

    def text(self) -> str:
        """Return the value of the marker's key."""
        return f"{self.has_begun:d} {self.valid_from}" if self.valid_from else "1" * self.has_begun


def _exchange(client: Client, marker: str, expected: Marked, new: Marked) -> Marked:
    """Replace what a marker says if that is `expected`. Return what it says afterwards."""
    lasts = _OUTDATED_FOR if new.valid_from else KNOWN_FOR
    has_begun, _, valid_from = client.exchange(_key(marker), expected.text(), new.text(), lasts).partition(" ")
    return Marked(has_begun == "1", int(valid_from or 0))


def read_marker(client: Client, marker: str) -> Marked:
    """Return what a marker says."""
    return _exchange(client, marker, Marked(), Marked())


def outdate_copies(client: Client, marker: str, before: int) -> bool:
    """Make workers skip the copies of a job that have moved before a time. Return False if one has begun."""
    wanted, found = Marked(valid_from=before), Marked()
    while not found.has_begun and found != wanted:
        found = _exchange(client, marker, found, wanted)
    return not found.has_begun


def mark_begun(app: Any, marker: str, moved_at: int) -> bool:
    """Store that a job begins, if the broker has a store. Return False instead if this copy is outdated.

    Logs a warning if the store fails, because the job can run without it.
    """
    connection, found = connection_of(app.leveret), Marked()
    try:
        client = (connection.of_worker or connection).client()
        while client.abilities().keeps_results and not found.has_begun and moved_at >= found.valid_from:
            found = _exchange(client, marker, found, found._replace(has_begun=True))
    except Error as error:
        _log.warning("cannot store that a moved job has begun, so it may move again if migrate was killed: %s", error)
    return moved_at >= found.valid_from
