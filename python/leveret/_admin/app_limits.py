"""The methods of `App` that show and change limits."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, TypedDict

from leveret._tasks.publishing import connection_of

if TYPE_CHECKING:
    from collections.abc import Iterator
    from datetime import timedelta
    from typing import Unpack

    from leveret._admin.limits import LimitInfo


class _Which(TypedDict, total=False):
    per: float | timedelta | str | None
    cost: str | None
    until: Literal["end"] | None
    by: str | None


def limits(self: Any, name: str | None = None) -> Iterator[LimitInfo]:
    """Yield each key of a limit that has jobs or a number from `set_limit`, as `leveret limits` shows them.

    They are read in pages while you iterate, because a limit may have millions of keys.

    Args:
        self: The app.
        name: Only the limits with this name. A limit without a name has that of its task.
    """
    from leveret._admin.limits import all_limits

    return all_limits(connection_of(self).client(), name)


def set_limit(self: Any, name: str, most: int, *, key: object = None, **which: Unpack[_Which]) -> None:
    """Give a limit another number than that of the code, for all workers and parked jobs, until `reset_limit`.

    Raising it lets jobs start immediately. Lowering it takes back no permit, so a rate may need one span.

    Args:
        self: The app.
        name: The name of the limit, or of its task if it has none.
        most: The new number, from 1 to 1,000,000,000.
        key: A value of the limit's key. None means all keys that have no number of their own.
        **which: If several limits have the name: `per`, `cost` or `until` as in `at_most`, or `by` with the name of
            its key or header. None chooses the limit without that setting.

    Raises:
        NotFound: If neither the app nor the broker knows the limit.
        TypeError, ValueError: If a value is invalid, or several limits fit.
        Unsupported: On RabbitMQ without a SQL store.
    """
    from leveret._admin.limit_numbers import set_number

    if not hasattr(most, "__index__"):
        raise TypeError(f'cannot set the limit "{name}" to {most!r}: give an int, or call reset_limit')
    set_number(connection_of(self).client(), self.load().values(), name, most, key, which)


def reset_limit(self: Any, name: str, *, key: object = None, **which: Unpack[_Which]) -> None:
    """Remove the number that `set_limit` has set with the same arguments, if there is one. Raises as that does."""
    from leveret._admin.limit_numbers import set_number

    set_number(connection_of(self).client(), self.load().values(), name, None, key, which)
