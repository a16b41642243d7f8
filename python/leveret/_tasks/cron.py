"""When a task is due: `cron("0 9 * * mon-fri", tz="Europe/Berlin")`, `every(seconds=20)`.

Times are milliseconds since 1970. Both kinds know the first time after a moment and the latest one up to it.

In spring a wall time may not exist, and in autumn it may come twice. A schedule with a fixed hour then runs once: at
the end of the gap, or the first time. One whose hour begins with `*` follows real time.
"""

from __future__ import annotations

import re
from calendar import monthrange
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from leveret._base.config import nearest
from leveret._base.durations import milliseconds

if TYPE_CHECKING:
    from collections.abc import Iterator

_MINUTE = 60_000
_DAY = 86_400_000
_SHORTEST = 100
_1970 = date(1970, 1, 1).toordinal()
_FURTHEST = 40 * 366
"""Days until the rarest day comes: 29 February on one weekday, across a century without it."""

_SHORT = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_MONTHS = (
    *("january", "february", "march", "april", "may", "june"),
    *("july", "august", "september", "october", "november", "december"),
)
_WEEKDAYS = ("sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday")
_SHORTEST_NAME = 3
_LONGEST_MONTH = 31
_LAST = -1
"""`L` among the days of the month."""
_FIELDS: tuple[tuple[str, int, int, tuple[str, ...]], ...] = (
    ("minute", 0, 59, ()),
    ("hour", 0, 23, ()),
    ("day of the month", 1, _LONGEST_MONTH, ()),
    ("month", 1, 12, _MONTHS),
    ("day of the week", 0, 7, _WEEKDAYS),
)


class Cron(NamedTuple):
    """Wall-clock times, made by `cron`. Immutable."""

    text: str
    """The cron expression, with five fields."""
    tz: str = "UTC"
    """The name of its time zone."""
    missed: int | None = None
    """Milliseconds that a missed time may be late and still count; None: any."""
    overlap: bool = False
    """Whether a job is sent also if the last one still waits or runs."""

    def following(self, after: int, shift: int = 0) -> int:
        """Return the first time that is later than `after`, both in milliseconds since 1970. Ignores `shift`."""
        del shift
        return _nearest(self.text, self.tz, after, 1)

    def latest(self, at: int, shift: int = 0) -> int:
        """Return the last time that is not later than `at`, both in milliseconds since 1970. Ignores `shift`."""
        del shift
        return _nearest(self.text, self.tz, at, -1)

    def __str__(self) -> str:
        """Return the expression, and the time zone if it is not UTC."""
        return self.text if self.tz == "UTC" else f"{self.text} ({self.tz})"


class Every(NamedTuple):
    """Times at equal intervals, made by `every`. Immutable."""

    ms: int
    """The interval in milliseconds."""
    missed: int | None = None
    """Milliseconds that a missed time may be late and still count; None: any."""
    overlap: bool = False
    """Whether a job is sent also if the last one still waits or runs."""

    def following(self, after: int, shift: int = 0) -> int:
        """Return the first time that is later than `after`. Times are milliseconds since 1970, moved by `shift`."""
        return self.latest(after, shift) + self.ms

    def latest(self, at: int, shift: int = 0) -> int:
        """Return the last time that is not later than `at`, counted as in `following`."""
        shift %= self.ms
        return (at - shift) // self.ms * self.ms + shift

    def __str__(self) -> str:
        """Return a readable form, such as "every 20 s"."""
        for size, unit in ((_DAY, "d"), (60 * _MINUTE, "h"), (_MINUTE, "min")):
            if self.ms % size == 0:
                return f"every {self.ms // size} {unit}"
        return f"every {self.ms / 1000:g} s"


When: TypeAlias = Cron | Every  # noqa: UP040 - programs call `isinstance` with it
"""When a schedule is due: what `cron` or `every` returns."""


def cron(
    text: str, *, tz: str | tzinfo = "UTC", missed: float | timedelta | None = None, overlap: bool = False
) -> Cron:
    """Return the times of a cron expression: `cron("0 9 * * mon-fri", tz="Europe/Berlin")`.

    The five fields are minute, hour, day of the month, month and day of the week (0 and 7 are Sunday). Each is `*`, a
    number, a range `1-5`, either of the latter two with a step, `*/15` or `8-18/2`, or several, with commas between.
    A range may go over the end: `22-2`, `fri-mon`. Months and weekdays have names: `jan`, `mon`, `monday`. `L` is the
    last day of the month. If both day fields are given, either may match; if one of them begins with `*`, both must.
    Both must also match with `+` before the weekday: `0 9 8-14 * +sat` is the second Saturday.
    `@hourly`, `@daily`, `@weekly`, `@monthly` and `@yearly` are short forms, and `9:00` is that time of each day.

    A fixed hour that the clock skips in spring runs when the gap ends, and one that comes twice in autumn runs once.
    If the hour begins with `*`, the schedule follows real time.

    Args:
        text: The expression.
        tz: The time zone that it is meant in, such as `Europe/Berlin`, or a `ZoneInfo`.
        missed: How late a time that no worker was there for may still run, in seconds or as a timedelta; 0: not at all.
            By default the latest missed one runs, however late it is.
        overlap: Send a job also if the last one still waits or runs.

    Raises:
        TypeError: If `text` is not a str.
        ValueError: If the expression, the time zone or a number is invalid. The text marks the place.
    """
    if type(text) is not str:
        raise TypeError(f"cron takes a text such as '0 9 * * mon-fri', not {type(text).__name__}")
    words = " ".join(text.split())
    words = _SHORT.get(words.lower(), words)
    if time := re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", words):
        words = f"{int(time[2])} {int(time[1])} * * *"
    _parse(words)
    name = _zone_name(tz)
    _zone(name)
    return Cron(words.lower(), name, _limit(missed), _switch(overlap))


def every(  # noqa: PLR0913 - each is named at the call
    distance: timedelta | None = None,
    /,
    *,
    seconds: float = 0,
    minutes: float = 0,
    hours: float = 0,
    days: float = 0,
    missed: float | timedelta | None = None,
    overlap: bool = False,
) -> Every:
    """Return times at equal intervals: `every(seconds=20)`, `every(hours=1, minutes=30)`.

    They lie on a fixed grid, whenever workers start, and each schedule has a place of its own on it: many that are due
    every hour are not due in the same second. Use `cron` for times of the clock, and for months.

    Args:
        distance: The time as a timedelta, for example from a database: `every(timedelta(minutes=5))`.
        seconds: Added to the other units. Together they are at least 0.1 s.
        minutes: Likewise.
        hours: Likewise.
        days: Likewise.
        missed: As in `cron`.
        overlap: As in `cron`.

    Raises:
        TypeError, ValueError: If the interval is invalid or too short.
    """
    parts = (("seconds", seconds, 1), ("minutes", minutes, 60), ("hours", hours, 3600), ("days", days, 86_400))
    for name, value, _ in parts:
        if type(value) not in {int, float}:
            raise TypeError(f"{name} must be a number, not {type(value).__name__}")
    try:
        total = sum((value * size for _, value, size in parts), _distance(distance))
    except OverflowError:
        total = float("inf")
    ms = milliseconds(total, "every(...)")
    if ms < _SHORTEST:
        raise ValueError("every(...) must be at least 0.1 seconds: write every(seconds=20), or minutes, hours, days")
    return Every(ms, _limit(missed), _switch(overlap))


def _limit(missed: float | timedelta | None) -> int | None:
    return None if missed is None else milliseconds(missed, "missed")


def _distance(given: object) -> float:
    """Return a timedelta in seconds; 0 for None."""
    if given is None:
        return 0.0
    if not isinstance(given, timedelta):
        raise TypeError(f"every takes a timedelta, or the name of a unit: every(seconds=20), not every({given!r})")
    return given.total_seconds()


def _switch(overlap: object) -> bool:
    """Return it as a bool. Databases may have 0 and 1 for that."""
    if overlap not in (True, False):
        raise TypeError(f"overlap must be True or False, not {overlap!r}")
    return bool(overlap)


def _zone_name(tz: object) -> str:
    """Return the name of a time zone, which is stored. Raises TypeError if it has none."""
    name = "UTC" if tz is UTC else getattr(tz, "key", getattr(tz, "zone", tz))  # pytz calls it a zone
    if type(name) is not str:
        raise TypeError(f"tz must be the name of a time zone such as 'Europe/Berlin', not {tz!r}")
    return name


class _Fields(NamedTuple):
    """A parsed expression."""

    minutes: tuple[int, ...]
    hours: tuple[int, ...]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    real_time: bool
    both: bool
    """Whether a day must match both day fields."""

    def matches(self, day: date) -> bool:
        """Tell whether there are times on a day."""
        if day.month not in self.months:
            return False
        is_last = _LAST in self.days and day.day == monthrange(day.year, day.month)[1]
        found = day.day in self.days or is_last, day.isoweekday() % 7 in self.weekdays
        return all(found) if self.both else any(found)


@lru_cache(4096)  # many schedules are due at the same times
def _nearest(text: str, tz: str, at: int, step: int) -> int:
    """Go through the days that match, forwards or backwards, until one has a time on that side of `at`."""
    fields = _parse(text)
    zone = _zone(tz)
    day = datetime.fromtimestamp(at / 1000, zone).date()
    if _steady_offset(zone, day) is None:
        day -= timedelta(step)  # a gap may end on the next day
    for _ in range(_FURTHEST):
        if fields.matches(day):
            for tick in _ticks(fields, zone, day, at, step):
                if tick > at if step > 0 else tick <= at:
                    return tick
        day += timedelta(step)
    raise OverflowError(f"cannot find a time of {text} near {datetime.fromtimestamp(at / 1000, UTC):%Y-%m-%d}")


@lru_cache(4096)
def _parse(text: str) -> _Fields:
    """Read an expression with single spaces. Raises ValueError."""
    if text.startswith("@"):
        raise _wrong(text, text, f"the short forms are {', '.join(_SHORT)}")
    words = text.split(" ")
    if len(words) != len(_FIELDS) or not words[0]:
        raise _wrong(
            text, text, f"it must have 5 fields, minute, hour, day, month and weekday, not {len(text.split())}"
        )
    found: list[frozenset[int]] = []
    at = 0
    for word, (name, low, high, names) in zip(words, _FIELDS, strict=True):
        values: set[int] = set()
        parts = word.removeprefix("+") if names is _WEEKDAYS else word
        at += len(word) - len(parts)
        for part in parts.split(","):
            try:
                values.update(_values(part, low, high, names))
            except ValueError as error:
                raise _wrong(text, part, f"the {name} {error}", at) from None
            at += len(part) + 1
        found.append(frozenset(values))
    minutes, hours, days, months, weekdays = found
    both = "*" in {words[2][0], words[4][0]} or words[4][0] == "+"
    if both and not any(min(days) <= monthrange(2000, month)[1] for month in months):
        raise _wrong(text, words[2], "there is no such day in that month", len(f"{words[0]} {words[1]} "))
    weekdays = frozenset(day % 7 for day in weekdays)
    return _Fields(tuple(sorted(minutes)), tuple(sorted(hours)), days, months, weekdays, words[1][0] == "*", both)


def _values(part: str, low: int, high: int, names: tuple[str, ...]) -> list[int]:
    """Return the numbers that one part of a field means. Raises ValueError with what is wrong with it."""
    if high == _LONGEST_MONTH and part.upper() == "L":
        return [_LAST]
    span, slash, by = part.partition("/")
    first, dash, last = span.partition("-")
    top = high - (names is _WEEKDAYS)  # 7 is another number for Sunday
    if span == "*":
        start, end = low, top
    else:
        start = _number(first, low, high, names)
        end = _number(last, low, high, names) if dash else start
    if slash:
        if not dash and span != "*":
            raise ValueError(f'has a step without a range: write "{span}-{high}/{by}"')
        if not by.isascii() or not by.isdecimal() or not 1 <= int(by) <= high - low + 1:
            raise ValueError(f'has the step "{by}", which must be from 1 to {high - low + 1}')
    numbers = [*range(start, end + 1)] if start <= end else [*range(start, top + 1), *range(low, end + 1)]
    return numbers[:: int(by) if slash else 1]


def _number(word: str, low: int, high: int, names: tuple[str, ...]) -> int:
    for number, name in enumerate(names, names is _MONTHS):
        if len(word) >= _SHORTEST_NAME and name.startswith(word.lower()):
            return number
    if not word.isascii() or not word.isdecimal() or not low <= int(word) <= high:
        more = f" or {names[0][:3]} to {names[-1][:3]}" if names else ""
        raise ValueError(f'must be from {low} to {high}{more}, not "{word}"')
    return int(word)


def _wrong(text: str, part: str, why: str, at: int = 0) -> ValueError:
    """Return an error that marks a part of the expression."""
    from leveret._tasks.cron_hints import remedy

    return ValueError(
        f'invalid schedule "{text}": {why}{remedy(part)}\n    {text}\n    {" " * at}{"^" * max(1, len(part))}'
    )


@lru_cache(1024)
def _zone(name: str) -> tzinfo:
    """Return a time zone. Raises ValueError if there is none of the name."""
    if name == "UTC":  # which needs no time zone data
        return UTC
    from zoneinfo import ZoneInfo, available_timezones

    if name == "localtime":
        raise ValueError('the time zone "localtime" differs between machines: write one such as Europe/Berlin')
    try:
        return ZoneInfo(name)
    except LookupError, ValueError, OSError:
        from leveret._tasks.cron_hints import zone_remedy

        instead = zone_remedy(name)
        if instead:
            raise ValueError(f'there is no time zone "{name}"{instead}') from None
        known = available_timezones()
        if not known:
            raise ValueError(
                f'cannot use the time zone "{name}": this system has no time zone data; pip install tzdata'
            ) from None
        near = nearest(name, [zone for zone in known if "/" in zone or zone.lower() == name.lower()])
        near = near if "did you mean" in near else "; write one such as Europe/Berlin"
        raise ValueError(f'there is no time zone "{name}"{near}') from None


@lru_cache(1024)
def _steady_offset(zone: tzinfo, day: date) -> int | None:
    """Return the zone's offset on a day in milliseconds; None if its clocks change within two days of it."""
    noon = datetime(day.year, day.month, day.day, 12, tzinfo=zone)
    before, after = ((noon + timedelta(days)).utcoffset() or timedelta() for days in (-2, 2))
    return before // timedelta(milliseconds=1) if before == after else None


def _ticks(fields: _Fields, zone: tzinfo, day: date, at: int, step: int) -> Iterator[int] | list[int]:
    """Return the times of a day in order, or backwards; those far on the wrong side of `at` may be left out."""
    offset = _steady_offset(zone, day)
    if offset is not None:  # nearly always
        start = (day.toordinal() - _1970) * _DAY - offset
        hour = (at - start) // (60 * _MINUTE)
        hours = [each for each in fields.hours if (each >= hour if step > 0 else each <= hour)][::step]
        return (start + (each * 60 + minute) * _MINUTE for each in hours for minute in fields.minutes[::step])
    return _near_change(fields, zone, day)[::step]


@lru_cache(64)
def _near_change(fields: _Fields, zone: tzinfo, day: date) -> list[int]:
    """Return the times of a day near a change of the clock, each wall time looked at by itself."""
    midnight = datetime(day.year, day.month, day.day, tzinfo=zone)
    found: set[int] = set()
    for hour in fields.hours:
        for minute in fields.minutes:
            found.update(_instants(midnight.replace(hour=hour, minute=minute), fields.real_time))
    return sorted(found)


def _instants(wall: datetime, real_time: bool) -> list[int]:  # noqa: FBT001 - private to this module
    """Return the instants at which a wall time occurs: one, two, or none."""
    first, second = (wall.replace(fold=fold).utcoffset() or timedelta() for fold in (0, 1))
    naive = wall.replace(tzinfo=UTC)
    if first < second:  # the clock skips it
        if real_time:
            return []
        found = naive - second  # before the gap
        while found.astimezone(wall.tzinfo).utcoffset() == first:
            found += timedelta(minutes=1)
        return [int(found.timestamp()) * 1000]
    times = [naive - first, naive - second] if real_time else [naive - first]
    return [int(each.timestamp()) * 1000 for each in times]
