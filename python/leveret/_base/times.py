"""Reads the points in time that people type."""

import re
from datetime import UTC, date, datetime, time, timedelta, timezone
from zoneinfo import ZoneInfo

# Not `datetime.fromisoformat`: it reads 09.30 as 09:00:00.30, and an offset behind a date as the time of day.
_TIME = re.compile(
    r"""
    (?: (?P<year>\d{4}) (?P<dash>[-/.]) (?P<month>\d\d?) (?P=dash) (?P<day>\d\d?) | (?P<iso>\d{8}|\d{4}-?W\d\d-?\d) )
    (?:
        (?:[T_]|,?\s+) (?P<hour>\d\d|\d(?!\d))
        (?: (?P<colon>[:.]?) (?P<minute>\d\d) (?: (?P=colon) (?P<second>\d\d) (?:[.,](?P<fraction>\d+))? )? )?
        (?: \s* (?P<half>[AP])M (?=Z?\b) )?
        (?: \s* (?: (?P<utc>Z) | (?:UTC|GMT)? (?P<sign>[-+]) (?P<hours>\d\d|\d(?!\d)) (?::?(?P<minutes>[0-5]\d))? ) )?
    )?
    (?: (?:\s+|\s*\[) (?P<zone>[A-Z][-+/\w]*) \]? )?
    """,
    re.VERBOSE | re.IGNORECASE | re.ASCII,
)
_NOON = 12


def time_of(text: str) -> datetime:
    """Return the time of a text like `2027-03-29T09:00+02:00` or `2027-03-29 9:00 Europe/Berlin`.

    Raises:
        ValueError: If it is not a time, or not exactly one. The message says what to write.
    """
    found = _TIME.fullmatch(" ".join(text.split()))
    try:
        local = None if found is None else datetime.combine(_day(found), _time_of_day(found))
    except ValueError:
        local = None
    if found is None or local is None:
        raise ValueError(f"{text!r} is not a time: use 2027-03-29T09:00+02:00, or '2027-03-29 09:00 Europe/Berlin'")
    if found["zone"] is not None:
        return _in_zone(local, found["zone"], text)
    if local.tzinfo is None:
        shown = local.isoformat()
        raise ValueError(f"{text!r} has no time zone: use {shown}+02:00, {shown}Z, or '{shown} Europe/Berlin'")
    return local


def _day(found: re.Match[str]) -> date:
    if found["iso"]:
        return date.fromisoformat(found["iso"].upper())
    return date(int(found["year"]), int(found["month"]), int(found["day"]))


def _time_of_day(found: re.Match[str]) -> time:
    hour, minute, second, hours, minutes = (
        int(found[name] or 0) for name in ("hour", "minute", "second", "hours", "minutes")
    )
    if found["half"]:
        if not 1 <= hour <= _NOON:
            raise ValueError
        hour = hour % _NOON + _NOON * (found["half"].upper() == "P")
    offset = timedelta(hours=hours, minutes=minutes) * (-1 if found["sign"] == "-" else 1)
    microsecond = int((found["fraction"] or "").ljust(6, "0")[:6])
    return time(hour, minute, second, microsecond, timezone(offset) if found["sign"] or found["utc"] else None)


def _in_zone(local: datetime, name: str, text: str) -> datetime:
    """Return a time in a named zone. An offset that it has already must be that of the zone."""
    try:
        zone = UTC if name.upper() in {"UTC", "GMT", "Z"} else ZoneInfo(name)
    except ValueError, OSError, KeyError:
        raise ValueError(
            f'{text!r} is not a time: this machine knows no time zone "{name}"; use a name like Europe/Berlin, or an '
            "offset like +02:00"
        ) from None
    first, second = (local.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if first.timestamp() > second.timestamp():
        raise ValueError(f"{text!r} does not exist, because the clocks skip it: use an earlier or later time")
    fitting = [each for each in (first, second) if local.utcoffset() in {None, each.utcoffset()}]
    if not fitting:
        raise ValueError(f"{text!r} has two time zones that differ: leave out the offset or the name")
    if fitting[0].utcoffset() != fitting[-1].utcoffset():
        raise ValueError(
            f"{text!r} occurs twice, because the clocks go back: use {first.isoformat()} or {second.isoformat()}"
        )
    return fitting[0]
