"""Types that JSON does not have and that no annotation names. They travel as `types` of `contracts/README.md`.

The value itself is plain JSON, which any program can read. Its type is sent in addition: a datetime, a tuple, or a dict
with integer keys. Programs that ignore the type get the plain data.
"""

from __future__ import annotations

import base64
import datetime as dt
import decimal
import enum
import functools
import pathlib
import sys
import uuid
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types.decoding import decode_hook, readable
from leveret._types.encoding import TEXT_MODULES, is_text, to_builtins
from leveret._types.names import fields_of
from leveret._types.untyped_parts import OPEN, shape_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

__all__ = ["parse", "read", "restored", "type_of", "written_result", "written_type"]

_PLAIN = {str, int, float, bool, type(None)}
_ARRAYS = (list, tuple, set, frozenset)
_NAMES: dict[type, str] = {
    dt.date: "date",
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
_READ: dict[str, Any] = {
    "int": int,
    "date": dt.date.fromisoformat,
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


# Writing


class _UnnamedError(TypeError):
    """A value of a class that a worker could not find. The message starts with the path of the part."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path}: {super().__str__()}"


def written_type(value: Any, annotation: Any = Any) -> str | None:
    """Return the type of a value as JSON. None if JSON and the annotation are enough.

    Raises:
        TypeError: If the value would arrive as another type. The message starts with the path of the part.
    """
    found = type_of(value, annotation)
    if type(found) is str:
        return f'"{found}"'
    return None if found is None else msgspec.json.encode(found).decode()


def written_result(value: Any) -> str | None:
    """Return the type of a result as JSON. None if JSON is enough, or if a part has a class that cannot be found.

    It does not raise an error, because the job's work is done, and plain data is better than no result.
    """
    try:
        return written_type(value)
    except _UnnamedError:
        return None


def type_of(value: Any, annotation: Any = Any) -> Any:
    """Return the type of a value in its JSON form. None if JSON and the annotation are enough."""
    kind: type[Any] = type(value)  # pyright: ignore[reportUnknownVariableType]
    shape = OPEN if annotation is Any else shape_of(annotation)  # saves a call
    own = _named(value, kind) if shape.is_open else None
    keys = None
    name_of: Callable[[Any], str] = str
    members: Iterable[tuple[Any, Any]]
    if issubclass(kind, dict):
        parts, members, name_of = shape.object, value.items(), _key_text
        keys = _type_of_keys(value) if parts.keys is not None and shape_of(parts.keys).is_open else None
    elif issubclass(kind, _ARRAYS):
        parts, members = shape_of(kind).array if _is_class(own) else shape.array, enumerate(value)
    elif _is_class(own) or shape.object.at:
        parts = shape_of(kind).object
        members = [(name, _member(value, name)) for name in parts.at]
    else:
        return own
    types: dict[str, Any] = {}
    count = 0
    for count, (place, each) in enumerate(members, 1):  # noqa: B007 - how many there were
        if type(each) in _PLAIN:
            continue
        name = name_of(place)
        try:
            found = type_of(each, parts.of(name))
        except _UnnamedError as error:
            error.path = f"{f'[{name}]' if issubclass(kind, _ARRAYS) else f'.{name}'}{error.path}"
            raise
        if found is not None:
            types[name] = found
    return own if keys is None and not types else _described(own, keys, types, count)


def _described(own: Any, keys: Any, types: dict[str, Any], count: int) -> Any:
    """Return the shortest form of a type together with the types of its parts."""
    said: dict[str, Any] = {}
    if own is not None:
        said["is"] = own
    if keys is not None:
        said["keys"] = keys
    if types:
        first = next(iter(types.values()))
        alike = len(types) == count and all(each == first for each in types.values())
        said.update({"each": first} if alike else {"at": types})
    return own if said.keys() == {"is"} else said or None


def _is_class(own: Any) -> bool:
    return issubclass(type(own), list) and own[0] == "class"


def _named(value: Any, kind: Any) -> Any:
    """Return the name of a value's own type, with its details. None for JSON types."""
    name = _NAMES.get(kind)
    if name is not None:
        return name
    if kind is dt.datetime or kind is dt.time:
        zone = getattr(value.tzinfo, "key", None)  # of a ZoneInfo
        return kind.__name__ if zone is None else [kind.__name__, zone]
    if is_text(kind):
        return ["text", f"{kind.__module__.partition('.')[0]}:{kind.__qualname__}"]
    if issubclass(kind, enum.Enum):
        name = _place(kind)
        if name is None and not issubclass(kind, (str, int, float)):
            raise _UnnamedError(_unfound(kind))
        return None if name is None else ["enum", name]
    if kind in {list, dict} or fields_of(kind) is None:
        return None
    name = _place(kind)
    if name is None:
        raise _UnnamedError(_unfound(kind))
    return ["class", name]


def _unfound(kind: Any) -> str:
    return (
        f"a worker cannot import the class {kind.__qualname__}, because it is not at the top level of a module; "
        "annotate the parameter with the class, or send its data"
    )


def _member(value: Any, name: str) -> Any:
    """Return the field of an object that is sent under this name."""
    fields = getattr(value, "__struct_encode_fields__", ())
    return getattr(value, value.__struct_fields__[fields.index(name)] if name in fields else name, None)


def _type_of_keys(value: dict[Any, Any]) -> Any:
    """Return the type of a dict's keys, or of those that are not strings."""
    if all(type(key) is str for key in value):
        return None
    types = {_key_text(key): found for key in value if (found := _type_of_key(key)) is not None}
    if not types:
        return None
    first = next(iter(types.values()))
    alike = len(types) == len(value) and all(each == first for each in types.values())
    return first if alike else {"at": types}


def _type_of_key(key: Any) -> Any:
    return "int" if type(key) is int else type_of(key)


def _key_text(key: Any) -> str:
    return key if type(key) is str else str(to_builtins(key))


# Reading


def parse(types: bytes) -> dict[str, dict[str, Any]]:
    """Return a job's `value_types`: for its `args` by position, as text, and for its `kwargs` by name.

    Raises:
        msgspec.ValidationError: If they have another form.
    """
    return msgspec.json.decode(types, type=dict[str, dict[str, Any]])


def read(data: bytes, kind: Any, decode: Any) -> Any:
    """Read an argument.

    Args:
        data: The value as JSON.
        kind: Its type.
        decode: Reads values without a type. It is the method of a decoder for the annotation.
    """
    annotation = decode.__self__.type
    return restored(msgspec.json.decode(data), kind, annotation)


def restored(form: Any, described: Any, annotation: Any = Any) -> Any:
    """Return the original value for its JSON form, its type, and its annotation in this program.

    Raises:
        ValueError, TypeError: If they do not fit.
    """
    value = _restored(form, described, annotation)
    if shape_of(annotation).is_open:
        return value
    return msgspec.convert(value, readable(annotation), dec_hook=decode_hook, str_keys=True)


def _restored(form: Any, described: Any, annotation: Any) -> Any:
    said: dict[str, Any] = described if issubclass(type(described), dict) else {"is": described}
    shape = shape_of(annotation)
    own = said.get("is") if shape.is_open else None
    kind = None if own is None or not _is_class(own) else _found(own[1])
    if kind is not None:
        shape = shape_of(kind)
    each, at, keys = said.get("each"), said.get("at", {}), said.get("keys")
    value = form
    if issubclass(type(form), list):
        types = [at.get(str(i), each) for i in range(len(form))]
        value = [
            part if found is None else _restored(part, found, shape.array.of(str(i)))
            for i, (part, found) in enumerate(zip(form, types, strict=True))
        ]
    elif issubclass(type(form), dict):
        open_keys = shape.object.keys is not None and shape_of(shape.object.keys).is_open
        value = {
            _key(name, keys) if open_keys and keys is not None else name: (
                part if (found := at.get(name, each)) is None else _restored(part, found, shape.object.of(name))
            )
            for name, part in form.items()
        }
    if kind is not None:
        return msgspec.convert(value, readable(kind), dec_hook=decode_hook, str_keys=True)
    return value if own is None else _built(own, value)


def _key(name: str, types: Any) -> Any:
    """Return the original key for its text."""
    found = types["at"].get(name) if issubclass(type(types), dict) else types
    if found is None:
        return name
    if issubclass(type(found), list) and found[0] == "enum":
        with suppress(ValueError):  # an enum of integers
            return _built(found, int(name))
    return _built(found, name)


def _built(own: Any, form: Any) -> Any:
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
        value = msgspec.convert(form, getattr(dt, name))
        return value if detail is None else _in_zone(value, detail)
    if name in {"enum", "class"}:
        kind = _found(detail)
        return form if kind is None else decode_hook(kind, form)
    raise ValueError(f"it is of type {name!r}, which this worker does not know; use a newer one")


_MINUTE = dt.timedelta(minutes=1)


def _in_zone(value: Any, name: str) -> Any:
    """Return a time in its zone. If this machine does not know the zone, the time keeps its offset."""
    from zoneinfo import ZoneInfo

    try:
        zone = ZoneInfo(name)
    except (KeyError, ValueError, OSError):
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


# Classes by name


def _main_name() -> str | None:
    """Return the name under which other programs import the main module."""
    main: Any = sys.modules.get("__main__")
    spec = getattr(main, "__spec__", None)
    if spec is not None:
        return str(spec.name).removesuffix(".__main__")
    file = getattr(main, "__file__", None)
    return None if file is None else pathlib.Path(file).stem


@functools.lru_cache
def _place(kind: Any) -> str | None:
    """Return `module:name` of a class. None if it cannot be found by that name."""
    module = _main_name() if kind.__module__ == "__main__" else kind.__module__
    place = f"{module}:{kind.__qualname__}"
    return place if module is not None and _found(place) is kind else None


def _found(place: str) -> Any:
    """Return the class with this name from a loaded module, or None. Runs no code, and imports nothing."""
    module, _, name = place.partition(":")
    places = [sys.modules.get(module), sys.modules.get("__main__") if module == _main_name() else None]
    for found in places:
        each: Any = found
        for part in name.split("."):
            each = getattr(each, "__dict__", {}).get(part)
        if hasattr(each, "__mro__") and (issubclass(each, enum.Enum) or fields_of(each) is not None):
            return each
    return None
