"""Tells whether a value has arrived as it was sent. `==` is not enough: it ignores types, time zones and more."""

import datetime as dt
import decimal
import enum
import functools
import math
import types
from collections import deque
from typing import Any, NamedTuple

from leveret._types.arrays import is_numpy
from leveret._types.class_names import is_findable, name_of
from leveret._types.objects import (
    MOST_CLASSES,
    attributes,
    class_of,
    fields,
    is_model,
    is_object,
    origin_of,
    stand_in_of,
)
from leveret._types.substitutes import Substitute

_SCALARS = {str, int, bool, type(None)}
_NUMBERS = {int, float, decimal.Decimal}
_BASES = {str, int, float, list, tuple, dict, set, frozenset}


class _How(NamedTuple):
    seen: set[tuple[int, int]]
    remade: bool
    only_fields: bool
    or_equal: bool


def is_same(
    sent: Any, arrived: Any, *, remade: bool = False, only_fields: bool = False, or_equal: bool = False
) -> bool:
    """Return whether two values are the same, in all their parts.

    Args:
        sent: The value.
        arrived: What a worker would get.
        remade: The value is an attribute that is not in the JSON of its object, so the class has made it again.
        only_fields: Ignore what a dataclass has outside of its fields, as `==` does.
        or_equal: A part may have another type if it is equal, or if both are NaN.
    """
    try:
        return _same(sent, arrived, _How(set(), remade, only_fields, or_equal))
    except Exception:  # noqa: BLE001 - a type's own `==` may raise anything
        return False


def changed_field(sent: Any, arrived: Any, *, in_object: bool = False) -> str | None:
    """Return the path of a field that has another value after its object has become one of another class, or None.

    A field that only one class has does not count. Nor does a value that is converted to another type.
    """
    kind, other = class_of(sent), class_of(arrived)
    if is_same(sent, arrived):
        return None
    parts: list[tuple[str, Any, Any]]
    if all(is_object(each) or issubclass(each, dict) for each in (kind, other)):
        ours, theirs = _by_name(sent), _by_name(arrived)
        parts = [(f".{name}", each, theirs[name]) for name, each in ours.items() if name in theirs]
        in_object = is_object(kind) or (in_object and not is_object(other))  # a class may convert what a dict has
    elif issubclass(kind, (list, tuple)) and issubclass(other, (list, tuple)) and len(sent) == len(arrived):
        parts = [(f"[{place}]", each, arrived[place]) for place, each in enumerate(sent)]
    elif kind is not other and {kind, other} <= _NUMBERS:
        return "" if in_object and float(sent) != float(arrived) else None
    else:
        is_comparable = (kind is other and not is_numpy(kind)) or sent is None or arrived is None
        return "" if in_object and is_comparable else None
    paths = ((place, changed_field(one, two, in_object=in_object)) for place, one, two in parts)
    return next((place + path for place, path in paths if path is not None), None)


def _by_name(value: Any) -> dict[Any, Any]:
    kind = class_of(value)
    return {each.name: getattr(value, each.name, None) for each in fields(kind)} if is_object(kind) else dict(value)


def _same(sent: Any, arrived: Any, how: _How) -> bool:  # noqa: C901, PLR0911 - one for each kind
    kind = class_of(sent)
    other = class_of(arrived)
    if kind is other and kind in _SCALARS:
        return bool(sent == arrived)
    if sent is arrived or (issubclass(kind, Substitute) and sent == arrived):
        return True
    if is_numpy(kind) and is_numpy(other):
        return _same_arrays(sent, arrived, how)
    if kind is not other:
        # An attribute that its class can make again must not become a dict or a text.
        if (replace := stand_in_of(kind)) is not None and (issubclass(kind, (dict, list)) or not how.remade):
            return _same(replace(sent), arrived, how)
        if not _may_become(kind, other):
            return how.or_equal and bool(sent == arrived or (sent != sent and arrived != arrived))  # noqa: PLR0124
    if is_object(other):
        return _same_objects(sent, arrived, how)
    if issubclass(kind, dict):
        return _same_rows([*sent], [*arrived], how) and _same_rows([*sent.values()], [*arrived.values()], how)
    if issubclass(kind, (list, tuple, deque)):
        return _same_rows(sent, arrived, how)
    if issubclass(kind, (set, frozenset)):
        equal = {each: each for each in arrived}  # a NaN is never found there
        return len(sent) == len(equal) and all(_same(each, equal.get(each, math.nan), how) for each in sent)
    return _same_leaves(sent, arrived, how)


def _same_leaves(sent: Any, arrived: Any, how: _How) -> bool:
    kind = class_of(arrived)
    if issubclass(kind, enum.Enum):
        return bool(sent == arrived)
    if kind is types.FunctionType or kind is types.MethodType:
        return sent.__code__ is arrived.__code__
    if kind.__eq__ is object.__eq__:  # a lock or a client, which is made again
        return _same(_settings(sent, how), _settings(arrived, how), how)
    if issubclass(kind, (dt.datetime, dt.time)):
        return _clock(sent) == _clock(arrived)
    if kind not in _BASES and issubclass(kind, (str, int, float)) and not _same_objects(sent, arrived, how):
        return False
    return bool(sent == arrived or (sent != sent and repr(sent) == repr(arrived)))  # noqa: PLR0124 - NaN


def _may_become(kind: Any, other: Any) -> bool:
    """Return whether a value may arrive with another class: 1 as 1.0, and a subclass that has no name in jobs."""
    if (kind, other) == (int, float) or origin_of(kind) is origin_of(other):
        return True
    if is_object(kind) and name_of(kind) == name_of(other):  # the class was defined again
        return True
    return other in _BASES and issubclass(kind, other) and not (kind is bool or is_numpy(kind) or is_findable(kind))


def _same_rows(sent: Any, arrived: Any, how: _How) -> bool:
    return len(sent) == len(arrived) and all(_same(one, other, how) for one, other in zip(sent, arrived, strict=True))


def _same_arrays(sent: Any, arrived: Any, how: _How) -> bool:
    is_array = hasattr(sent, "__array_finalize__")
    if (is_array, sent.dtype, sent.shape) != (hasattr(arrived, "__array_finalize__"), arrived.dtype, arrived.shape):
        return False
    return sent.tobytes() == arrived.tobytes() or _same(sent.tolist(), arrived.tolist(), how)


def _same_objects(sent: Any, arrived: Any, how: _How) -> bool:
    if (id(sent), id(arrived)) in how.seen:  # a part refers to the whole
        return True
    how.seen.add((id(sent), id(arrived)))
    if is_model(sent) and sent.model_fields_set != arrived.model_fields_set:
        return False
    ours, theirs = attributes(sent), attributes(arrived)
    kind = class_of(sent)
    written = _written(kind)
    if how.only_fields and is_object(kind) and not is_model(kind):
        return all(_same(getattr(sent, name), getattr(arrived, name), how) for name in written)
    return ours.keys() == theirs.keys() and all(
        _same(each, theirs[name], how if name in written else how._replace(remade=True)) for name, each in ours.items()
    )


@functools.lru_cache(MOST_CLASSES)
def _written(kind: Any) -> set[str]:
    """Return the names of the fields that are in the JSON of an object."""
    return {each.name for each in fields(kind) if not (is_model(kind) and kind.model_fields[each.name].exclude)}


def _clock(value: Any) -> tuple[Any, ...]:
    zone = value.fold if value.tzinfo is None else getattr(value.tzinfo, "key", None)
    return value.replace(tzinfo=None), value.utcoffset(), zone


def _settings(value: Any, how: _How) -> dict[str, Any]:
    """Return the texts and numbers of an object whose class cannot compare objects.

    The numbers of a client that is made again are left out, because it has counters, times and file descriptors.
    """
    kinds = {str} if how.remade else {*_SCALARS, float}
    return {name: each for name, each in attributes(value).items() if type(each) in kinds}
