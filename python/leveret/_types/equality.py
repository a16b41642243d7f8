"""Tells whether a value has arrived as it was sent. `==` is not enough: it ignores types, time zones and more."""

from __future__ import annotations

import datetime as dt
import enum
from collections import deque
from typing import Any

from leveret._types.arrays import is_numpy
from leveret._types.class_names import is_findable
from leveret._types.objects import attributes, class_of, is_model, is_object, origin_of

__all__ = ["is_same"]

_SCALARS = {str, int, bool, type(None)}
_BASES = {str, int, float, list, tuple, dict, set, frozenset}


def is_same(sent: Any, arrived: Any) -> bool:
    """Return whether two values are the same, in all their parts."""
    try:
        return _same(sent, arrived, set())
    except Exception:  # noqa: BLE001 - a type's own `==` may raise anything
        return False


def _same(sent: Any, arrived: Any, seen: set[tuple[int, int]]) -> bool:  # noqa: PLR0911 - one for each kind
    kind = class_of(sent)
    other = class_of(arrived)
    if kind is other and kind in _SCALARS:
        return bool(sent == arrived)
    if sent is arrived:
        return True
    if is_numpy(kind) and is_numpy(other):
        return _same_arrays(sent, arrived, seen)
    if kind is not other and not _may_become(kind, other):
        return False
    if is_object(other):
        return _same_objects(sent, arrived, seen)
    if issubclass(kind, dict):
        return _same_rows([*sent], [*arrived], seen) and _same_rows([*sent.values()], [*arrived.values()], seen)
    if issubclass(kind, (list, tuple, deque)):
        return _same_rows(sent, arrived, seen)
    if issubclass(kind, (set, frozenset)):
        equal = {each: each for each in arrived}
        return len(sent) == len(equal) and all(_same(each, equal[each], seen) for each in sent)
    return _same_leaves(sent, arrived, seen)


def _same_leaves(sent: Any, arrived: Any, seen: set[tuple[int, int]]) -> bool:
    kind = class_of(arrived)
    if issubclass(kind, enum.Enum):
        return bool(sent == arrived)
    if kind.__eq__ is object.__eq__:  # a lock or a client, which is made again
        return _same(_settings(sent), _settings(arrived), seen)
    if issubclass(kind, (dt.datetime, dt.time)):
        return _clock(sent) == _clock(arrived)
    if kind not in _BASES and issubclass(kind, (str, int, float)) and not _same_objects(sent, arrived, seen):
        return False
    return bool(sent == arrived or (sent != sent and repr(sent) == repr(arrived)))  # noqa: PLR0124 - NaN


def _may_become(kind: Any, other: Any) -> bool:
    """Return whether a value may arrive with another class: 1 as 1.0, and a subclass that has no name in jobs."""
    if (kind, other) == (int, float) or origin_of(kind) is origin_of(other):
        return True
    return other in _BASES and issubclass(kind, other) and not (kind is bool or is_numpy(kind) or is_findable(kind))


def _same_rows(sent: Any, arrived: Any, seen: set[tuple[int, int]]) -> bool:
    return len(sent) == len(arrived) and all(_same(one, other, seen) for one, other in zip(sent, arrived, strict=True))


def _same_arrays(sent: Any, arrived: Any, seen: set[tuple[int, int]]) -> bool:
    is_array = hasattr(sent, "__array_finalize__")
    if (is_array, sent.dtype, sent.shape) != (hasattr(arrived, "__array_finalize__"), arrived.dtype, arrived.shape):
        return False
    return sent.tobytes() == arrived.tobytes() or _same(sent.tolist(), arrived.tolist(), seen)


def _same_objects(sent: Any, arrived: Any, seen: set[tuple[int, int]]) -> bool:
    if (id(sent), id(arrived)) in seen:  # a part refers to the whole
        return True
    seen.add((id(sent), id(arrived)))
    if is_model(sent) and sent.model_fields_set != arrived.model_fields_set:
        return False
    ours, theirs = attributes(sent), attributes(arrived)
    return ours.keys() == theirs.keys() and all(_same(each, theirs[name], seen) for name, each in ours.items())


def _clock(value: Any) -> tuple[Any, ...]:
    return value.replace(tzinfo=None), value.utcoffset(), getattr(value.tzinfo, "key", None)


def _settings(value: Any) -> dict[str, Any]:
    """Return the texts and numbers of an object whose class cannot compare objects."""
    return {name: each for name, each in attributes(value).items() if type(each) in _SCALARS or type(each) is float}
