"""When a periodic task is due, with Celery's meaning."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import leveret
from leveret.celery._refusals import Refusing, missing_in, refusal

if TYPE_CHECKING:
    from collections.abc import Iterable

    type _Field = int | str | Iterable[int]

__all__ = ["ParseException", "crontab", "maybe_schedule", "schedule"]

_RANGES = {
    "minute": range(60),
    "hour": range(24),
    "day_of_month": range(1, 32),
    "month_of_year": range(1, 13),
    "day_of_week": range(7),
}
_NAMES = {
    "month_of_year": ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"),
    "day_of_week": ("sun", "mon", "tue", "wed", "thu", "fri", "sat"),
}
_PART = re.compile(r"(?:(\*)|(\w+)(?:-(\w+))?)(?:/([0-9]+))?")


class ParseException(ValueError):  # noqa: N818 - the name is Celery's
    """Raised for an invalid field of a crontab."""


def _number(field: str, word: object) -> int:
    allowed, names, text = _RANGES[field], _NAMES.get(field, ()), str(word).lower()
    if text[:3] in names:
        return allowed[names.index(text[:3])]
    if not (text.isdecimal() and int(text) in allowed):
        raise ParseException(f"invalid crontab: {field} must be from {allowed[0]} to {allowed[-1]}, not {word!r}")
    return int(text)


def _numbers(field: str, part: str) -> list[int]:
    """Return what a part between two commas means. A range may go over the end."""
    found = _PART.fullmatch(part.strip())
    if found is None or (found[4] and (int(found[4]) == 0 or not (found[1] or found[3]))):
        raise ParseException(f'invalid crontab: {field} has "{part}"; write *, 5, 1-5, */15 or 8-18/2')
    allowed = list(_RANGES[field])
    if not found[1]:
        first, last = (allowed.index(_number(field, word)) for word in (found[2], found[3] or found[2]))
        allowed = allowed[first : last + 1] if first <= last else allowed[first:] + allowed[: last + 1]
    return allowed[:: int(found[4] or 1)]


def _expanded(field: str, given: _Field) -> set[int]:
    if isinstance(given, (int, str)):
        return {number for part in str(given).split(",") for number in _numbers(field, part)}
    return {_number(field, each) for each in given}


def _refuse_options(kind: type, options: dict[str, Any]) -> None:
    if kind.__module__ != __name__ and hasattr(kind, "is_due"):
        raise refusal(f"the schedule class {kind.__name__}", "BaseSchedule")
    for name, value in options.items():
        if value and name != "app":
            raise refusal(f"{kind.__name__}({name}=…)", name)


class crontab(Refusing):  # noqa: N801 - the name is Celery's
    """Times of the clock. Day and weekday must both match, and a field that is left out is `*`."""

    def __init__(
        self,
        minute: _Field = "*",
        hour: _Field = "*",
        day_of_week: _Field = "*",
        day_of_month: _Field = "*",
        month_of_year: _Field = "*",
        **options: Any,
    ) -> None:
        _refuse_options(type(self), options)
        self.minute = _expanded("minute", minute)
        self.hour = _expanded("hour", hour)
        self.day_of_week = _expanded("day_of_week", day_of_week)
        self.day_of_month = _expanded("day_of_month", day_of_month)
        self.month_of_year = _expanded("month_of_year", month_of_year)

    @classmethod
    def from_string(cls, crontab: str) -> crontab:
        """Make it of the five fields of cron: minute, hour, day, month and weekday."""
        minute, hour, day, month, weekday = crontab.split()
        return cls(minute, hour, weekday, day, month)

    @property
    def fields(self) -> dict[str, str]:
        """The fields as texts, in the order of cron."""
        return {
            name: "*" if len(values := getattr(self, name)) == len(allowed) else ",".join(map(str, sorted(values)))
            for name, allowed in _RANGES.items()
        }

    def when(self, zone: Any, missed: float | None = None) -> leveret.When:
        """Return the same times in Leveret's words."""
        minute, hour, day, month, weekday = self.fields.values()
        both = "" if "*" in {day, weekday} else "+"
        return leveret.cron(f"{minute} {hour} {day} {month} {both}{weekday}", tz=zone, missed=missed, overlap=True)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, crontab) and self.fields == other.fields

    def __hash__(self) -> int:
        return hash(tuple(self.fields.values()))

    def __repr__(self) -> str:
        return f"<crontab: {' '.join(self.fields.values())} (m/h/dM/MY/d)>"


class schedule:  # noqa: N801 - the name is Celery's
    """Times at equal intervals. They count from a fixed point, not from the start of beat."""

    def __init__(self, run_every: float | timedelta, **options: Any) -> None:
        _refuse_options(type(self), options)
        self.run_every = run_every if isinstance(run_every, timedelta) else timedelta(seconds=float(run_every))

    @property
    def seconds(self) -> float:
        """The interval."""
        return self.run_every.total_seconds()

    def when(self, zone: Any, missed: float | None = None) -> leveret.When:  # noqa: ARG002 - they are for crontabs
        """Return the same times in Leveret's words."""
        return leveret.every(self.run_every, overlap=True)

    def __eq__(self, other: object) -> bool:
        return self.run_every == (other.run_every if isinstance(other, schedule) else other)

    def __hash__(self) -> int:
        return hash(self.run_every)

    def __repr__(self) -> str:
        return f"<freq: {self.seconds:g} seconds>"


def maybe_schedule(given: object) -> crontab | schedule:
    """Return the schedule for what `beat_schedule` may have: also seconds or a timedelta."""
    if isinstance(given, (crontab, schedule)):
        return given
    if isinstance(given, (int, float, timedelta)):
        return schedule(given)
    if type(given).__module__ == "celery.schedules":
        raise refusal(f"Celery's own {given!r}", remedy="import crontab from leveret.celery.schedules")
    raise refusal(f"the schedule {given!r}", "BaseSchedule")


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
