"""Converts values to plain JSON types. The extension module calls it for types that it does not write itself."""

from __future__ import annotations

import datetime as dt
import enum
import functools
import inspect
import json
import math
import operator
import re
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types import arrays
from leveret._types.objects import MOST_CLASSES, Real, class_of, fields, is_model, is_object, stand_in_of

if TYPE_CHECKING:
    from collections.abc import Callable

_MASK = "**********"
"""The text that pydantic writes for a secret."""
_FOR_BYTES = '; for bytes that are not text, set ser_json_bytes="base64" and val_json_bytes="base64" in model_config'
TEXT_MODULES = {"pathlib", "ipaddress", "fractions", "zoneinfo"}
"""Modules with classes whose objects can be created from their text."""
_MINUTE = dt.timedelta(minutes=1)
_PLAIN = {str, int, float, bool, type(None)}


@functools.lru_cache(MOST_CLASSES)
def is_text(kind: type[Any]) -> bool:
    """Return whether objects of a class are sent as text: paths, IP addresses, fractions, time zones."""
    return any(base.__module__.partition(".")[0] in TEXT_MODULES for base in kind.__mro__)


def to_builtins(value: Any, typed: bool | None = True) -> Any:  # noqa: FBT001, FBT002 - the extension module calls it
    """Return `value` as str, int, float, bool, None, list, tuple or dict, including all its parts.

    Supports what msgspec does (dataclasses, attrs, msgspec structures, datetime, UUID, Decimal, Enum, bytes, sets),
    pydantic's models, subclasses of the plain types, paths, and NumPy's scalars and arrays. Their NaN and infinities
    become words and their complex numbers pairs, unless the value is sent without its type (`typed` is False).
    With None, only complex numbers change.

    Raises:
        TypeError: If the value has no such form. The message names the type.
    """
    kind = class_of(value)
    if kind is Real.datetime:
        offset = value.utcoffset()
        if offset is not None and offset % _MINUTE:  # from before time zones existed: RFC 3339 has no seconds there
            value = value.astimezone(dt.UTC)
        return msgspec.to_builtins(value)
    replace, parts = _ways_of(kind)
    if replace is not None:
        value = replace(value)
        return value if type(value) in _PLAIN else to_builtins(value, typed)
    form = msgspec.to_builtins(value, enc_hook=_HOOKS[typed])
    return form if parts is None or not _has_subclass(value, parts) else _corrected(value, form, typed=typed)


def _has_subclass(value: Any, parts: Any) -> bool:
    """Return whether a part of a value may be of a subclass of dict or list. It is much quicker than `_corrected`."""
    try:
        for each in parts(value):
            if type(each) not in _PLAIN:
                kind = class_of(each)
                replace, inner = _ways_of(kind)
                if _has_subclass(each, inner) if inner else replace and issubclass(kind, (dict, list)):
                    return True
    except AttributeError:  # a field that was never set
        return True
    return False


@functools.lru_cache(MOST_CLASSES)
def _ways_of(kind: Any) -> tuple[Any, Any]:
    """Return what gives the value that is sent in place of an object of a class, and what gives the object's parts."""
    if isinstance(kind, enum.EnumType):
        return operator.attrgetter("value"), None
    if kind is dict:
        return None, vars(dict)["values"]
    if kind is list or tuple in kind.__mro__:
        return None, iter
    if is_object(kind) and not is_model(kind) and (names := [each.name for each in fields(kind)]):
        get = operator.attrgetter(*names)

        def only_part(value: Any) -> tuple[Any]:
            return (get(value),)

        return None, get if names[1:] else only_part
    return stand_in_of(kind), None


def _corrected(value: Any, form: Any, *, typed: bool | None) -> Any:
    """Return msgspec's form with what subclasses of dict and list show. msgspec writes what they store."""
    kind = class_of(value)
    replace, parts = _ways_of(kind)
    if parts is None:
        return to_builtins(value, typed) if replace is not None and issubclass(kind, (dict, list)) else form
    found: Any
    if kind is dict or parts is iter:
        if len(form) != len(value):
            return form
        found = zip(form, value.values(), strict=True) if kind is dict else enumerate(value)
    elif class_of(form) is dict:
        found = [(each.key, getattr(value, each.name)) for each in fields(kind) if each.key in form]
    else:  # a Struct that is written as an array
        keys = [each for each in fields(kind) if each.key.isdigit() and int(each.key) < len(form)]
        found = [(int(each.key), getattr(value, each.name)) for each in keys]
    for place, each in found:
        if type(each) not in _PLAIN and (part := _corrected(each, form[place], typed=typed)) is not form[place]:
            if class_of(form) is tuple:
                form = list(form)
            form[place] = part
    return form


def _encode(value: object, *, typed: bool | None = False) -> Any:  # noqa: PLR0911 - one for each kind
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
    if is_text(kind):
        return str(value)
    dump = getattr(kind, "model_dump", None)
    if dump is not None and hasattr(kind, "model_validate_json"):
        return _of_model(value, dump, typed=typed is not False)
    if stand_in_of(kind) is not None:
        return to_builtins(value, typed)
    name = (
        kind.__qualname__ if kind.__module__ in {"builtins", "__main__"} else f"{kind.__module__}.{kind.__qualname__}"
    )
    raise TypeError(f"a value of type {name} cannot be written as JSON; send its data as dict, list, str or numbers")


_HOOKS: dict[bool | None, Any] = {
    False: _encode,
    **{typed: functools.partial(_encode, typed=typed) for typed in (True, None)},
}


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
    except Exception:  # noqa: BLE001 - lone surrogates, or what the extension module refuses with its path
        masked = True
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


# Spelling: NaN, infinities, integers beyond 64 bits and lone surrogates become text. This is the last step of writing,
# and readers undo it first, so all other code sees the values themselves. See `spelled` in `contracts/README.md`.

SPELLED = "spelled"
_INTEGERS = range(-(2**63), 2**64)
_SURROGATE = r"[\ud800-\udfff]"


def as_read(plain: Any) -> Any:
    """Return a result of `to_builtins` as a reader sees it: with lists for tuples, and texts as keys."""
    if class_of(plain) in {dict, list, tuple}:
        return json.loads(json.dumps(plain, ensure_ascii=False))
    return plain


def spelled(form: Any) -> tuple[Any, Any]:
    """Return a form that JSON can have, and the type that turns its texts back. The type is None if nothing changed."""
    kind = class_of(form)
    if kind is float and not math.isfinite(form):
        return json.dumps(form), "float"
    if kind is int and form not in _INTEGERS:
        return str(form), "int"
    if _has_surrogate(form):
        return _escaped(form), "escaped"
    if kind is not dict and kind is not list and kind is not tuple:
        return form, None
    if kind is list and set(map(class_of, form)) == {float}:  # scores may be many
        texts = [each if math.isfinite(each) else arrays.WORDS[repr(each)] for each in form]
        return texts, None if all(map(math.isfinite, form)) else {"each": "float"}
    said: dict[str, Any] = {}
    parts: dict[Any, Any] = form if kind is dict else dict[Any, Any](enumerate[Any](form))
    if kind is dict and any(map(_has_surrogate, parts)):  # all keys are escaped, so that they stay different
        parts, said["keys"] = {_escaped(str(key)): each for key, each in parts.items()}, "escaped"
    written = {place: spelled(each) for place, each in parts.items()}
    if at := {str(place): texts for place, (_, texts) in written.items() if texts is not None}:
        kinds = set(map(class_of, parts.values()))
        said |= {"each": kinds.pop().__name__} if kinds in ({float}, {int}) else {"at": at}
    parts = {place: each for place, (each, _) in written.items()}
    return parts if kind is dict else list(parts.values()), said or None


def spelled_type(found: Any, texts: Any) -> Any:
    """Return the whole type of a value. `texts` is from `spelled`. `found` may contain keys and attributes."""
    found, type_texts = spelled(found)
    if texts is None and type_texts is None:
        return found
    said = {"is": SPELLED, "texts": texts, "type": found, "type_texts": type_texts}
    return {name: each for name, each in said.items() if each is not None}


def _has_surrogate(value: object) -> bool:
    return type(value) is str and not value.isascii() and re.search(_SURROGATE, value) is not None


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").encode(errors="backslashreplace").decode()


def unescaped(text: str) -> str:
    """Return a text of the type `escaped` with its surrogates."""
    return re.sub(r"\\(?:\\|u(d[89a-f][0-9a-f]{2}))", lambda found: chr(int(found[1], 16)) if found[1] else "\\", text)
