"""Finds annotations that msgspec must not get, also in the fields of classes.

It overflows its stack on an alias that contains itself, and gives a generic alias its arguments in the order of their
use. It refuses quotes in an alias and `ReadOnly`, drops the extra items of a `TypedDict` even if it is closed, and
ignores the star of `*tuple[A, B]`.
"""

from __future__ import annotations

import functools
import typing
from contextlib import suppress
from typing import Any

from leveret._types import aliases
from leveret._types.annotations import written_field_hints
from leveret._types.objects import MOST_CLASSES, extra_items, is_model, is_object, is_typed_dict

_known_hints = functools.lru_cache(MOST_CLASSES)(written_field_hints)


def has_gap(annotation: Any) -> bool:
    """Return whether msgspec would misread a part of an annotation."""
    left, seen = [annotation], set[Any]()
    while left:
        part = left.pop()
        kind = aliases.unsubscripted(part)
        if aliases.is_read_only(part) or aliases.unpacked(part) or (aliases.is_alias(part) and not _is_simple(part)):
            return True
        left += [aliases.value_of(part)] if aliases.is_alias(part) else aliases.arguments_of(part)
        if (base := base_of(part)) is not None and kind not in seen:
            seen.add(kind)
            left.append(base)
        elif is_structure(kind) and kind not in seen:
            seen.add(kind)
            if extra_items(kind) is not None:
                return True
            hints = _known_hints(kind)
            if str in map(type, hints.values()):  # the name may be defined by now
                hints = written_field_hints(kind)
            left += [*hints.values(), *aliases.variables_of(kind).values()]
    return False


def base_of(annotation: Any) -> Any:
    """Return the type behind a `NewType`, or the bound of a type variable. None for other annotations."""
    if isinstance(annotation, typing.TypeVar):
        return annotation.__bound__
    return None if isinstance(annotation, type) else getattr(annotation, "__supertype__", None)


def is_structure(kind: Any) -> bool:
    """Return whether it is a class whose fields msgspec reads."""
    return isinstance(kind, type) and (is_typed_dict(kind) or (is_object(kind) and not is_model(kind)))


def _is_simple(annotation: Any) -> bool:
    with suppress(Exception):  # an alias can run any code
        written, arguments = aliases.unsubscripted(annotation).__value__, typing.get_args(annotation)
        as_msgspec = written[arguments] if arguments else written
        return as_msgspec == aliases.value_of(annotation) and not aliases.is_recursive(annotation)
    return False
