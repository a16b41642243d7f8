"""Converts values to plain JSON types. The extension module calls it for types that it does not write itself."""

from __future__ import annotations

import datetime as dt
import enum
import functools
import inspect
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types import arrays
from leveret._types.objects import MOST_CLASSES

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["TEXT_MODULES", "is_lazy_text", "is_text", "to_builtins"]

_MASK = "**********"
"""The text that pydantic writes for a secret."""
_FOR_BYTES = '; for bytes that are not text, set ser_json_bytes="base64" and val_json_bytes="base64" in model_config'
TEXT_MODULES = {"pathlib", "ipaddress", "fractions", "zoneinfo"}
"""Modules with classes whose objects can be created from their text."""
_MINUTE = dt.timedelta(minutes=1)


@functools.lru_cache(MOST_CLASSES)
def is_text(kind: type[Any]) -> bool:
    """Return whether objects of a class are sent as text: paths, IP addresses, fractions, time zones."""
    return any(base.__module__.partition(".")[0] in TEXT_MODULES for base in kind.__mro__)


@functools.lru_cache(MOST_CLASSES)
def is_lazy_text(kind: type[Any]) -> bool:
    """Return whether a class is that of Django's lazy translations, which arrive as plain text."""
    is_lazy = any((base.__module__, base.__name__) == ("django.utils.functional", "Promise") for base in kind.__mro__)
    return is_lazy and hasattr(kind, "casefold")  # it has the methods of the class that it stands for


def to_builtins(value: object, typed: bool = True) -> Any:  # noqa: FBT001, FBT002 - the extension module calls it
    """Return `value` as str, int, float, bool, None, list, tuple or dict, including all its parts.

    Supports what msgspec does (dataclasses, attrs, msgspec structures, datetime, UUID, Decimal, Enum, bytes, sets),
    pydantic's models, subclasses of the plain types, paths, and NumPy's scalars and arrays. Their NaN and infinities
    become words and their complex numbers pairs, unless the value is sent without its type (not `typed`).

    Raises:
        TypeError: If the value has no such form. The message names the type.
    """
    if type(value) is dt.datetime:
        offset = value.utcoffset()
        if offset is not None and offset % _MINUTE:  # from before time zones existed: RFC 3339 has no seconds there
            value = value.astimezone(dt.UTC)
    elif isinstance(value, enum.Enum):
        value = value.value
    return msgspec.to_builtins(value, enc_hook=_encode_typed if typed else _encode)


def _encode(value: object, *, typed: bool = False) -> Any:
    """Convert a value that msgspec does not support."""
    kind: Any = type(value)
    if arrays.is_numpy(kind):
        return arrays.plain(value, typed=typed)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if is_text(kind) or is_lazy_text(kind):
        return str(value)
    dump = getattr(kind, "model_dump", None)
    if dump is not None and hasattr(kind, "model_validate_json"):
        return _of_model(value, dump, typed=typed)
    name = (
        kind.__qualname__ if kind.__module__ in {"builtins", "__main__"} else f"{kind.__module__}.{kind.__qualname__}"
    )
    raise TypeError(f"a value of type {name} cannot be written as JSON; send its data as dict, list, str or numbers")


_encode_typed = functools.partial(_encode, typed=True)


@functools.lru_cache(MOST_CLASSES)
def _has_fallback(dump: Callable[..., Any]) -> bool:
    """Return whether pydantic can ask for the form of values that it does not know, as 2.11 and later do."""
    return "fallback" in inspect.signature(dump).parameters


def _of_model(model: Any, dump: Callable[..., Any], *, typed: bool) -> Any:
    """Return pydantic's form of a model, by field names and without computed fields, so that it can be read again.

    Raises:
        TypeError: If it has no JSON form, or contains a secret, which would be lost.
    """
    options = {"fallback": functools.partial(to_builtins, typed=typed)} if _has_fallback(dump) else {}
    try:
        form = dump(model, mode="json", by_alias=False, round_trip=True, **options)
    except ValueError as error:
        remedy = _FOR_BYTES if "utf-8" in str(error).lower() and "surrogate" not in str(error) else ""
        raise TypeError(f"pydantic cannot write {type(model).__name__} as JSON: {error}{remedy}") from error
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
