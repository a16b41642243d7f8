"""Errors of requests, each with its HTTP status."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret.errors import Error, NotFound, Unsupported

if TYPE_CHECKING:
    from threading import Thread


class Refused(Exception):  # noqa: N818 - it is an answer
    """Ends a request with a status and a sentence."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.asking: Thread | None = None
        """After a timeout: the thread that waits for the broker's answer."""


def status_of(error: Exception) -> int | None:
    """Return the status for an error of the package; None for an unexpected error."""
    if isinstance(error, Refused):
        return error.status
    if isinstance(error, NotFound):
        return 404
    if isinstance(error, (ValueError, TypeError, Unsupported)):
        return 400
    return 503 if isinstance(error, (Error, OSError)) else None
