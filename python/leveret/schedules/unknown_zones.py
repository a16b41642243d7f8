"""Schedules whose times this machine cannot compute, for example because it lacks a newer time zone."""

from leveret._tasks.cron import Cron, When

NEVER = 253_402_300_799_000
"""The end of the year 9999, in milliseconds since 1970."""


class Unknown(Cron):
    """A placeholder for such a schedule, so that all others keep running. Its `text` says what is wrong."""

    __slots__ = ()

    def following(self, after: int, shift: int = 0) -> int:
        """Return a time that is never reached."""
        del after, shift
        return NEVER


def known_or_not(when: When, at: int) -> When:
    """Return when a schedule is due, or an `Unknown` if that cannot be found."""
    try:
        when.following(at)
    except (ValueError, OverflowError) as error:
        return Unknown(str(error).partition("\n")[0])
    return when
