"""Values of the application: as Celery's JSON would deliver those that Leveret refuses, and as text."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from importlib import import_module
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgspec

from leveret import _core
from leveret._jobs.steps_format import read_step
from leveret._types.describing import describer_of
from leveret._types.encoding import to_builtins
from leveret._types.type_tags import restored
from leveret.celery._original import loaded

if TYPE_CHECKING:
    from collections.abc import Callable

_describer, _of_results = describer_of(Any), describer_of(Any, result=True)
_KOMBU = "kombu.utils.json"
_PLAIN = {str, int, float, bool, type(None)}
_LEAVES: dict[type, Callable[[Any], Any]] = {
    datetime: lambda value: datetime.fromisoformat(datetime.isoformat(value)),
    date: lambda value: date.fromisoformat(value.isoformat()),
    time: lambda value: time.fromisoformat(value.isoformat()),
    Decimal: Decimal,
    UUID: lambda value: UUID(value.hex),
    bytes: bytes,
}
"""The types that Celery adds to JSON, each with what arrives for an object of it or of a subclass."""


@dataclass
class ForKombu:
    """The JSON of a value with types of kombu's `register_type`. Stored jobs have this class's module and name."""

    form: Any


def _key(key: Any) -> str:
    found: str = key if type(key) is str else next(iter(json.loads(json.dumps({key: None}))))
    return found


def _as_in_celery(value: Any) -> Any:
    """Return what Celery's JSON delivers, or raise TypeError. It needs no kombu, which a site may have removed."""
    kind: Any = value.__class__  # that of a lazy object is that of its value
    if issubclass(type(value), (str, int, float, type(None))):
        return value if type(value) in _PLAIN else json.loads(json.dumps(value))
    if issubclass(type(value), (list, tuple)):
        return [_as_in_celery(each) for each in value]
    if issubclass(type(value), dict):
        return {_key(key): _as_in_celery(each) for key, each in value.items()}
    if (method := getattr(value, "__json__", None)) is not None:
        return _as_in_celery(method())
    if issubclass(kind, loaded("django.utils.functional", "Promise") or ()):
        return str(value)
    for base, convert in _LEAVES.items():
        if issubclass(kind, base):
            return convert(value)
    raise TypeError(kind)


def sendable(value: Any, *, is_result: bool = False) -> Any:
    """Return Celery's form of a value that only Celery sends. Others stay, so that Leveret sends or refuses them."""
    if type(value) in _PLAIN:
        return value
    refused = suppress(TypeError, ValueError, RecursionError)
    with refused:
        _core.encode_result(value, _of_results if is_result else _describer, to_builtins)
        return value
    with refused:
        return _as_in_celery(value)
    with refused:
        if dumps := loaded(_KOMBU, "dumps"):
            return ForKombu(json.loads(dumps(value)))
    return value


def arrived(value: Any) -> Any:
    """Return what the application gets for a result of `sendable`. A registered decoder may raise anything."""
    return import_module(_KOMBU).loads(json.dumps(value.form)) if type(value) is ForKombu else value


def for_each(convert: Callable[[Any], Any], args: Any, kwargs: Any) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments of a call, each converted by itself."""
    return [*map(convert, args)], {name: convert(value) for name, value in kwargs.items()}


def encoded(value: Any, *, is_result: bool = False) -> str:
    """Return a value with its types as JSON. Raises TypeError or ValueError if it cannot be an argument of a job."""
    return _core.encode_result(value, _of_results if is_result else _describer, to_builtins).decode()


def decoded(text: str, *, plain: bool = False) -> Any:
    """Return the value. Its classes may raise anything, unless it is read as `plain` JSON."""
    kept = read_step(text)
    return arrived(restored(msgspec.json.decode(kept.result), None if plain else kept.value_type))
