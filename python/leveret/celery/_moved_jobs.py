"""What a worker and `migrate` share: a job that has come from Celery's broker leaves a marker when it begins.

A finished job frees its id, and may have no record. Without the marker, a run after a killed one would send it again.
"""

import hashlib
import logging
from typing import Any

from leveret._tasks.publishing import connection_of
from leveret.errors import Error
lazy from leveret._core import Client

MOVED_FROM = "moved_from"
"""The field of a job's header with the fingerprint of its message."""
KNOWN_FOR = 7 * 86_400_000
"""Milliseconds."""

_log = logging.getLogger("leveret.worker")


def marker_of(job: str, fingerprint: str) -> str:
    """Return the marker for Celery's id of a job and the fingerprint of its message. It does not show the id."""
    return hashlib.sha256(repr((job, fingerprint)).encode()).hexdigest()[:20]


def _key(marker: str) -> str:
    return f"celery/begun/{marker}"


def has_begun(client: Client, marker: str) -> bool:
    """Tell whether a worker has stored this marker."""
    return bool(client.exchange(_key(marker), "", "", 0))


def mark_begun(app: Any, marker: str) -> None:
    """Store a marker, if the broker has a store. Logs a warning if that fails, because the job can run without it."""
    connection = connection_of(app.leveret)
    try:
        client = (connection.of_worker or connection).client()
        if client.abilities().keeps_results:
            client.exchange(_key(marker), "", "1", KNOWN_FOR)
    except Error as error:
        _log.warning("cannot store that a moved job has begun, so it may move again if migrate was killed: %s", error)
