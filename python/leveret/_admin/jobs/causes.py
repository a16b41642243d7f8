"""The cause of a failure: its error without what differs from job to job. Workers count by the same rule."""

from __future__ import annotations

from leveret import _core

VARIES = "#"
"""Stands for a number or an id in a cause."""


def cause_of(error: str) -> str:
    """Return the first line of an error, with `#` for numbers and ids: see `src/worker/reporting/causes.hpp`."""
    return _core.cause_of(error.partition("\n")[0].encode(errors="replace").decode())  # without lone surrogates
