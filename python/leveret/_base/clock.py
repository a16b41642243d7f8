"""The current time. While a test engine runs, its clock replaces the real one."""

from __future__ import annotations

import time
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

_engines: list[Callable[[], int]] = []

monotonic = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
"""`time.monotonic` for timeouts. It goes on while a test has stopped that function, as freezegun does."""


def now() -> int:
    """Return the time in milliseconds since 1970. Like the broker, it ignores freezegun and time-machine."""
    from leveret import _core

    return _engines[-1]() if _engines else _core.wall_clock()


@contextmanager
def told_by(engine: Callable[[], int]) -> Generator[None]:
    """Make `now` return the time of a test engine while a `with` block runs."""
    _engines.append(engine)
    try:
        yield
    finally:
        _engines.remove(engine)
