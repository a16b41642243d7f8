"""The types of values that have no parts in JSON: times, bytes, paths, enums. `contracts/README.md` lists them."""

import base64
import datetime as dt
import decimal
import enum
import functools
import pathlib
import uuid
from importlib import import_module
from typing import Any

import msgspec

from leveret._types.class_names import name_of
from leveret._types.decoding import decode_hook
from leveret._types.encoding import TEXT_MODULES, is_text, unescaped
from leveret._types.objects import Real, class_of, time_class
from leveret._types.substitutes import Substitute, kept_type, stored_class, substitute

NAMES: dict[type, str] = {
    Real.date: "date",
    dt.timedelta: "timedelta",
    decimal.Decimal: "decimal",
    uuid.UUID: "uuid",
    bytes: "bytes",
    memoryview: "bytes",
    bytearray: "bytearray",
    pathlib.PosixPath: "path",
    tuple: "tuple",
    set: "set",
    frozenset: "frozenset",
}
_FOLD = "fold"
"""In place of a time zone: the second of two equal local times. Workers ignore a zone that they do not know."""
_READ: dict[str, Any] = {
    "int": int,
    "float": float,
    "str": str,
    "escaped": unescaped,
    "date": Real.date.fromisoformat,
    "timedelta": functools.partial(msgspec.convert, type=dt.timedelta),
    "decimal": decimal.Decimal,
    "uuid": uuid.UUID,
    "bytes": base64.b64decode,
    "bytearray": functools.partial(msgspec.convert, type=bytearray),
    "path": pathlib.Path,
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
}


def leaf_type(value: Any) -> Any:
    """Return the name of a value's type, with its detail. None if it has none."""
    kind = class_of(value)
    if issubclass(kind, enum.Enum):
        return ["enum", name_of(kind)]
    if issubclass(kind, Substitute):
        return kept_type(value)
    kind = time_class(kind) or kind
    if kind is Real.datetime or kind is dt.time:
        zone = getattr(value.tzinfo, "key", None)  # of a ZoneInfo
        if value.fold and value.tzinfo is None:
            zone = _FOLD
        return kind.__name__ if zone is None else [kind.__name__, zone]
    name = next((NAMES[base] for base in kind.__mro__ if base in NAMES), None)
    if name is None and is_text(kind):
        return ["text", f"{kind.__module__.partition('.')[0]}:{kind.__qualname__}"]
    return name


def built(own: Any, form: Any) -> Any:
    """Return a value for its JSON form and the name of its type."""
    name: Any = own
    detail: Any = None
    if issubclass(type(own), list):
        name, detail = own
    if name in _READ:
        return _READ[name](form)
    if name == "text":
        return decode_hook(_text_class(detail), form)
    if name in {"datetime", "time"}:
        value = msgspec.convert(form, dt.time if name == "time" else Real.datetime)
        if detail == _FOLD:
            return value.replace(fold=1)
        return value if detail is None else _in_zone(value, detail)
    if name == "enum":
        kind = stored_class(detail)
        return (
            substitute(form, form, {"is": own}, lambda: built(own, form)) if kind is None else decode_hook(kind, form)
        )
    raise ValueError(f"it is of type {name!r}, which this worker does not know; use a newer one")


_MINUTE = dt.timedelta(minutes=1)


def _in_zone(value: Any, name: str) -> Any:
    """Return a time in its zone. If this machine does not know the zone, the time keeps its offset."""
    from zoneinfo import ZoneInfo

    try:
        zone = ZoneInfo(name)
    except KeyError, ValueError, OSError:
        return value
    if type(value) is dt.time:
        return value.replace(tzinfo=zone)
    for fold in (0, 1):  # the hour may occur twice
        there = value.replace(tzinfo=zone, fold=fold)
        if abs(there.utcoffset() - value.utcoffset()) < _MINUTE:  # old offsets have seconds
            return there
    return value.astimezone(zone)


def _text_class(place: str) -> Any:
    """Return a class of the standard library whose objects can be created from a text."""
    module, _, name = place.partition(":")
    kind: Any = getattr(import_module(module), name, None) if module in TEXT_MODULES else None
    if not isinstance(kind, type) or not is_text(kind):
        raise ValueError(f"it is of type {place!r}, which this worker does not know; use a newer one")
    return kind
