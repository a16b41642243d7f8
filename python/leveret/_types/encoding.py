"""Converts values to plain JSON types. The extension module calls it for types that it does not write itself."""

from __future__ import annotations

import datetime as dt
import enum
import functools
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["TEXT_MODULES", "is_text", "to_builtins"]

_MASK = "**********"
"""The text that pydantic writes for a secret."""
TEXT_MODULES = {"pathlib", "ipaddress", "fractions", "zoneinfo"}
"""Modules with classes whose objects can be created from their text."""
_MINUTE = dt.timedelta(minutes=1)


@functools.lru_cache
def is_text(kind: type[Any]) -> bool:
    """Return whether objects of a class are sent as text: paths, IP addresses, fractions, time zones."""
    return any(base.__module__.partition(".")[0] in TEXT_MODULES for base in kind.__mro__)


def to_builtins(value: object) -> Any:
    """Return `value` as str, int, float, bool, None, list, tuple or dict, including all its parts.

    Supports what msgspec does (dataclasses, attrs, msgspec structures, datetime, UUID, Decimal, Enum, bytes, sets),
    pydantic's models, subclasses of the plain types, paths, and numpy's scalars and arrays.

    Raises:
        TypeError: If the value has no such form. The message names the type.
    """
    if type(value) is dt.datetime:
        offset = value.utcoffset()
        if offset is not None and offset % _MINUTE:  # from before time zones existed: RFC 3339 has no seconds there
            value = value.astimezone(dt.UTC)
    elif isinstance(value, enum.Enum):
        value = value.value
    return msgspec.to_builtins(value, enc_hook=_encode)


def _encode(value: object) -> Any:
    """Convert a value that msgspec does not support."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    kind: Any = type(value)
    if is_text(kind):
        return str(value)
    dump = getattr(kind, "model_dump", None)
    if dump is not None and hasattr(kind, "model_validate_json"):
        return _of_model(value, dump)
    if kind.__module__ == "numpy":
        # numpy is not imported here, because its values can convert themselves.
        convert = getattr(value, "tolist", None)
        if convert is not None:
            return convert()
    name = (
        kind.__qualname__ if kind.__module__ in {"builtins", "__main__"} else f"{kind.__module__}.{kind.__qualname__}"
    )
    raise TypeError(f"a value of type {name} cannot be written as JSON; send its data as dict, list, str or numbers")


def _of_model(model: Any, dump: Callable[..., Any]) -> Any:
    """Return pydantic's form of a model, by field names and without computed fields, so that it can be read again.

    Raises:
        TypeError: If it contains a secret, which would be lost.
    """
    form = dump(model, mode="json", by_alias=False, round_trip=True)
    try:
        masked = _MASK.encode() in msgspec.json.encode(form)
    except Exception:  # noqa: BLE001 - the extension module says what is wrong with it, and where
        masked = False
    field = _secret(dump(model, by_alias=False, round_trip=True), form) if masked else None
    if field is not None:
        raise TypeError(
            f"{type(model).__name__}{field} is a secret, which pydantic writes as {_MASK}; to send it all the same, "
            "give the model a field_serializer that returns get_secret_value()"
        )
    return form


def _secret(value: Any, form: Any) -> str | None:
    """Return the path of the first pydantic secret in a value, or None."""
    if hasattr(value, "get_secret_value"):
        return "" if form == _MASK else None
    parts: Any = ()
    if issubclass(type(value), dict):
        # Both have the same order, even if the keys were changed.
        parts = zip(value, value.values(), form.values(), strict=True) if issubclass(type(form), dict) else ()
    elif issubclass(type(value), (list, tuple, set, frozenset)):
        parts = zip(range(len(value)), value, form, strict=True) if issubclass(type(form), list) else ()
    return next((f".{key}{found}" for key, each, there in parts if (found := _secret(each, there)) is not None), None)
