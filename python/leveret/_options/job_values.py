"""Where workers find a key, a cost or a group in a job: see `src/handlers/job_value.hpp`."""

from __future__ import annotations

import typing
from contextlib import suppress
from decimal import Decimal
from typing import TYPE_CHECKING, Any
from uuid import UUID

import msgspec

from leveret._types.annotations import field_hints_of, hints_of, signature_of
from leveret._types.batches import batching_of
from leveret._types.encoding import to_builtins
from leveret._types.objects import extra_items

if TYPE_CHECKING:
    from collections.abc import Callable

_WITHOUT_FIELDS = (str, bytes, int, float, Decimal, UUID)


def described_value(function: Callable[..., Any], name: str, setting: str) -> dict[str, Any]:
    """Return where a job has a value, its default, and its type if one value has several texts.

    Raises:
        ValueError: If the name is neither the parameter of a batch task nor a field of its argument.
    """
    parameters = signature_of(function).parameters
    hints = hints_of(function)
    if batching_of(function) is not None:
        argument = hints.get(next(iter(parameters)), Any)
        if name not in parameters or name in _fields(argument):
            return _field(argument, name, setting)
    parameter = parameters[name]
    found = _described(hints.get(name), parameter.default, has_default=parameter.default is not parameter.empty)
    if parameter.kind is not parameter.KEYWORD_ONLY:
        found = {"position": list(parameters).index(name), **found}
    return found


def annotation_of(function: Callable[..., Any], name: str) -> Any:
    """Return the annotation of the value that `described_value` finds."""
    hints = hints_of(function)
    if batching_of(function) is not None:
        hints = hints | _fields(hints.get(next(iter(signature_of(function).parameters)), Any))
    return hints.get(name, Any)


def _fields(argument: Any) -> dict[str, Any]:
    kind = typing.get_origin(argument) or argument
    return field_hints_of(kind) if isinstance(kind, type) else {}


def _field(argument: Any, name: str, setting: str) -> dict[str, Any]:
    fields = _fields(argument)
    if (extra := extra_items(argument)) is not None and extra is not typing.Never:
        fields = {name: extra, **fields}
    if name not in fields and (fields or argument in _WITHOUT_FIELDS):
        has = ", ".join(each for each in fields if not each.startswith("_")) or "none"
        raise ValueError(f"{setting}={name!r} is not a field of the function's argument, which has: {has}")
    written, default = name, getattr(argument, "_field_defaults", {}).get(name, msgspec.NODEFAULT)
    if name in getattr(argument, "_fields", ()):  # a NamedTuple is sent as an array
        written = str(argument._fields.index(name))
    elif name in getattr(argument, "__struct_fields__", ()):
        place, config = argument.__struct_fields__.index(name), argument.__struct_config__
        field = typing.cast("Any", msgspec.structs).fields(argument)[place]
        written = str(place + (config.tag is not None)) if config.array_like else field.encode_name
        default = field.default
    described = _described(fields.get(name), default, has_default=default is not msgspec.NODEFAULT)
    return {"position": 0, "field": written, **described}


def _described(annotation: Any, default: Any, *, has_default: bool) -> dict[str, Any]:
    found: dict[str, Any] = {}
    with suppress(Exception):  # no job can have a default that cannot be sent, so null stands for it
        if has_default:
            found["default"] = msgspec.json.decode(msgspec.json.encode(to_builtins(default)))
    classes = _classes(annotation)
    if str not in classes and (UUID in classes or Decimal in classes):
        found["type"] = "uuid" if UUID in classes else "decimal"
    return found


def _classes(annotation: Any) -> list[Any]:
    """Return all that an annotation names, also inside of unions, `Annotated` and `NewType`."""
    inner = (annotation.__supertype__,) if hasattr(annotation, "__supertype__") else typing.get_args(annotation)
    return [annotation, *(found for each in inner for found in _classes(each))]
