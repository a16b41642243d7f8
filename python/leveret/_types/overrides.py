"""What a class does otherwise than its data or its bases. A step stores that for workers that lack the class."""

from __future__ import annotations

import enum
import functools
import re
from typing import Any

from leveret._types.class_names import find_class, name_of
from leveret._types.objects import MOST_CLASSES

__all__ = ["Overrides", "overrides_in", "overrides_of"]

Overrides = dict[str, dict[str, str]]
"""By the names of a class and its attribute: the name of the class or base that defines the attribute."""

_FRAMEWORKS = {"builtins", "enum", "typing", "pydantic", "pydantic_core", "msgspec", "leveret"}
_SPECIAL = {"__bool__", "__len__", "__iter__", "__contains__"}
_named_classes = re.compile(rb'\["(?:class|enum)","([^"]+)"\]').findall


@functools.lru_cache(MOST_CLASSES)
def overrides_of(kind: Any) -> dict[str, str]:
    """Return those of one class. Most have none. For an exception, all public attributes count."""
    found: dict[str, str] = {}
    inherited: set[str] = set()
    for base in reversed(kind.__mro__):
        if str(base.__module__).partition(".")[0] not in _FRAMEWORKS:
            names: list[str] = list(base.__dict__)
            public = {each for each in names if not each.startswith(("_", "model_"))}
            counted = public if BaseException in kind.__mro__ else inherited | _SPECIAL
            found |= dict.fromkeys(sorted(counted.intersection(names)), name_of(base))
            inherited |= public
    if "__len__" in found:
        found.setdefault("__bool__", found["__len__"])
    members: Any = kind if isinstance(kind, enum.EnumType) and "__bool__" not in found else ()
    if any(each and each.value in (0, "", None) for each in members):
        found["__bool__"] = name_of(kind)
    return found


def overrides_in(data: bytes, known: Overrides) -> Overrides:
    """Return those of the classes that the JSON of a value and its type names. `known`: of missing classes."""
    kinds = {name: find_class(name) for name in map(bytes.decode, set(_named_classes(data)))}
    return {
        name: found
        for name, kind in kinds.items()
        if (found := known.get(name) if kind is None else overrides_of(kind))
    }
