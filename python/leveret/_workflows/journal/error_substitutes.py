"""What a run raises for a stored exception whose class it lacks: the nearest loaded base, under the stored name."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from leveret._types.objects import MOST_CLASSES
from leveret._types.substitutes import frame_at, package_of

if TYPE_CHECKING:
    from leveret._types.substitutes import Gap

__all__ = ["GAP", "is_substitute", "substitute_class", "with_colon"]

GAP = "__leveret_gap__"
"""The slot of a substitute that has its `Gap`. With such a name, it is not stored again."""


def with_colon(name: str) -> str:
    """Return `module:path` for the stored `module.path`. The path may begin with an outer class or a function."""
    return re.sub(r"\.(?=[A-Z]|\w+\.<locals>|\w+$)", ":", name, count=1)


def is_substitute(kind: type) -> bool:
    """Return whether `substitute_class` has made a class."""
    return GAP in vars(kind)


def _gap(error: BaseException) -> Gap | None:
    """Return None for an exception that other code has made of this class."""
    with suppress(AttributeError):
        found: Gap = object.__getattribute__(error, GAP)
        return found
    return None


@lru_cache(MOST_CLASSES)
def substitute_class(name: str, base: Any) -> Any:
    """Return a subclass that stops the job if the handler needs what only the missing class has."""

    def get(self: Any, attribute: str) -> Any:
        own, caller = base.__getattribute__(self, "__dict__"), frame_at(1)
        gap = _gap(self)
        if gap is not None and attribute == "__class__":  # for `isinstance` after a late import
            return gap.find() or base.__getattribute__(self, attribute)
        is_known = attribute in own or hasattr(Exception, attribute) or attribute.startswith("__")
        if gap is not None and not is_known and package_of(caller) != "leveret":
            if not (hasattr(base, attribute) or hasattr(base, "__getattr__")):
                raise gap.lacks(attribute, caller, is_listed=True)
            gap.check(attribute, base)
        return base.__getattribute__(self, attribute)

    def text(self: Any) -> str:
        if (gap := _gap(self)) is not None:
            gap.check("__str__", base)
        return str(base.__str__(self))

    def reduce(self: Any) -> Any:
        return base.__new__, (base, *self.args), vars(self)

    module, _, path = name.partition(":")
    members = {"__module__": module, "__qualname__": path, "__slots__": (GAP,)}
    methods = {"__getattribute__": get, "__str__": text, "__reduce__": reduce}
    return type(path.rpartition(".")[2], (base,), {**members, **methods})
