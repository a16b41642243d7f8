"""The current time. While a test engine runs, its clock replaces the real one."""

from __future__ import annotations

import time
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

__all__ = ["now", "told_by"]

_engines: list[Callable[[], int]] = []


def now() -> int:
    """Return the time in milliseconds since 1970."""
    return _engines[-1]() if _engines else time.time_ns() // 1_000_000


@contextmanager
def told_by(engine: Callable[[], int]) -> Generator[None]:
    """Make `now` return the time of a test engine while a `with` block runs."""
    _engines.append(engine)
    try:
        yield
    finally:
        _engines.remove(engine)
