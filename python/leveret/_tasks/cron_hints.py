"""Hints for error messages: the schedule syntax of other programs, and what to write in Leveret instead."""

import re

_HABITS = (
    (r"\b(cron_)?tz=", 'give the time zone apart from it: tz="Europe/Berlin", or --tz Europe/Berlin'),
    (r"^@?every\b", "for equal distances use every(minutes=5)"),
    (r"^(hourly|daily|midnight|weekly|monthly|yearly|annually)$", 'short forms begin with "@": "@daily"'),
    (r"[\d*]:[\d*]|\.\.", 'write 09:30 from Monday to Friday as "30 9 * * mon-fri"'),
    (r" [,-]|[,-] ", "leave out the spaces within a field"),
    (r"^\S+( \S+){5,}$", "leave out fields for seconds and years; every(seconds=20) has seconds"),
    (r"\?", 'write "*" instead of "?"'),
    (
        r"\b(l|lw|\d+w|\w+l)\b|#",
        "W and # are not supported, and L only as a day of the month: schedule more days, and let the task check",
    ),
    (r"\bh\b|~", "every(hours=1) chooses a minute for each schedule"),
)


def remedy(text: str) -> str:
    """Return a hint for the end of an error: what to write instead of an expression or a part of it; "" if none."""
    return next((f"; {instead}" for habit, instead in _HABITS if re.search(habit, text, re.IGNORECASE)), "")


def zone_remedy(name: str) -> str:
    """Return what to write instead of a distance from UTC, such as GMT+2; "" for other names of time zones."""
    found = re.fullmatch(r"(?:etc/)?(?:utc|gmt)?\s*([+-])0?(\d{1,2})(?::?00)?", name, re.IGNORECASE)
    if found is None:
        return '; did you mean "UTC"?' if name.upper() == "UTC" else ""
    sign = "-" if found[1] == "+" else "+"  # as POSIX has it
    return f'; {found[1]}{found[2]} hours from UTC are "Etc/GMT{sign}{found[2]}", whose sign is the other way round'
