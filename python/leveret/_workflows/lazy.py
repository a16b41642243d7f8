"""A `cached_property` that may wait for the store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from leveret._base.blocking import new_lock

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["lazy_property"]

T = TypeVar("T")


class lazy_property(Generic[T]):  # noqa: N801 - a decorator
    """Has a lock for each object. Python 3.11's has one for all, so all jobs would read their steps in turn."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        """Decorate a method."""
        self._compute = compute

    def __get__(self, instance: object, owner: type | None = None) -> T:
        """Compute the value, which then hides this descriptor."""
        if instance is None:
            return cast("T", self)
        values, name = vars(instance), self._compute.__name__
        with values.setdefault(f"{name} lock", new_lock()):
            if name not in values:
                values[name] = self._compute(instance)
        return cast("T", values[name])
