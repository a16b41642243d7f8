"""Converts durations (seconds or a timedelta) and points in time, and formats durations for people."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, cast

from leveret._base.clock import now

if TYPE_CHECKING:
    from datetime import timedelta

_LONGEST = 100 * 365 * 86_400.0
"""100 years. Longer durations are mistakes, and would overflow clocks."""


def seconds(value: float | timedelta, name: str) -> float:
    """Return a duration in seconds.

    Raises:
        TypeError: If the value is neither a number nor a timedelta.
        ValueError: If it is negative, not finite, or longer than 100 years. `name` is for the message.
    """
    number = _total_seconds(value, name) if type(value) not in {int, float} else float(cast("float", value))
    if not math.isfinite(number) or not 0 <= number <= _LONGEST:
        raise ValueError(f"{name} must be at least 0 seconds and at most 100 years, not {value!r}")
    return number


def seconds_of(text: str) -> float | None:
    """Return the seconds of a duration that somebody typed: 90, 5m, 1h 30min. None if it is not a duration."""
    try:
        number = float(text)
    except ValueError:
        from leveret import _core

        return _core.read_duration(text.encode(errors="replace").decode())
    return number if math.isfinite(number) and number >= 0 else None


def _total_seconds(value: Any, name: str) -> float:
    from datetime import timedelta  # not at the top: `import leveret` imports this module

    if not isinstance(value, timedelta):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(value).__name__}")
    return value.total_seconds()


def milliseconds(value: float | timedelta, name: str) -> int:
    """Return a duration in milliseconds, rounded up. Raises as `seconds`."""
    return math.ceil(seconds(value, name) * 1000)


def signed_milliseconds(value: float | timedelta, name: str) -> int:
    """Do what `milliseconds` does, and accept a negative duration too."""
    number = _total_seconds(value, name) if type(value) not in {int, float} else cast("float", value)
    if not abs(number) <= _LONGEST:
        raise ValueError(f"{name} must be at most 100 years away, not {value!r}")
    return math.ceil(number * 1000)


def moment(value: Any, name: str) -> int:
    """Return a point in time in milliseconds since 1970, rounded up.

    Raises:
        TypeError: If the value is not a datetime.
        ValueError: If it has no time zone, or is more than 100 years away. `name` is for the message.
    """
    from datetime import datetime

    if not isinstance(value, datetime):
        raise TypeError(f"{name} must be a datetime with a time zone, not {type(value).__name__}")
    if value.utcoffset() is None:
        raise ValueError(
            f'{name} must have a time zone, and {value.isoformat()} has none: add tzinfo=ZoneInfo("Europe/Berlin"), '
            "or call .astimezone() if it is this machine's local time"
        )
    found = math.ceil(value.timestamp() * 1000)
    if abs(found - now()) / 1000 > _LONGEST:
        raise ValueError(f"{name} must be at most 100 years away, not {value.isoformat()}")
    return found


def duration(seconds: float) -> str:
    """Return a duration for people: 4 s, 3 min, 2 h, 5 d."""
    for limit, unit, size in ((120, "s", 1), (7200, "min", 60), (172_800, "h", 3600)):
        if seconds < limit:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds / 86_400:.0f} d"
