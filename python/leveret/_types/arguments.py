"""The parameters of Python tasks, and how a job's arguments are read for them."""

from __future__ import annotations

import logging
import typing
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types.annotations import hints_of, import_error_of, signature_of
from leveret._types.decoding import UNIONS, UnpackedError, decode_hook, readable
from leveret._types.signature import IS_BYTES, is_hashable, single_parameters
from leveret._types.type_tags import read, read_packed

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

# The types that need no conversion, as bits that bindings/handlers.cpp knows.
_TAKEN: dict[object, int] = {int: 1, float: 2, str: 4, bool: 8, None: 16, type(None): 16}
_ANYTHING = 32

_log = logging.getLogger("leveret.worker")

Parameter = tuple[str, str, int, typing.Callable[[bytes], Any], bool]
"""Kind, name, the types that need no conversion, the decoder for all others, and whether it has no default."""


class JobLine(msgspec.Struct):
    """The fields of a job's line. A null field is the same as a missing one."""

    args: list[msgspec.Raw] | None = None
    kwargs: dict[str, msgspec.Raw] | None = None
    headers: dict[str, Any] | None = None
    value_types: dict[str, dict[str, Any]] | None = None


def parameters_of(function: Callable[..., Any], task: str, *, typed: bool = True) -> list[Parameter]:
    """Return the parameters of a task's function. If it is not `typed`, its annotations do not count."""
    hints = hints_of(function) if typed else {}
    found: list[Parameter] = []
    for written, parameter in signature_of(function, typed=typed).parameters.items():
        for kind, name, hint, required in single_parameters(parameter, hints.get(written, Any)):
            cause = import_error_of(function, written) if isinstance(hint, str) else None
            mask, decode = _reader(readable_or_any(hint, f'the argument "{name}"', task, cause))
            found.append((kind, name, mask, decode, required))
    return found


def arguments(line: JobLine, parameters: Sequence[Parameter]) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return a job's arguments as its handler gets them.

    An argument with a wrong type or without a parameter stays plain JSON, because such jobs are also sent and
    finish. Without `parameters`, all arguments stay plain JSON.
    """
    places = [each for each in parameters if each[0] in {"positional_only", "positional"}]
    names = {each[1]: each for each in parameters if each[0] in {"positional", "keyword_only"}}
    more = {each[0]: each for each in parameters if each[0].startswith("var_")}
    types = line.value_types or {}
    of_places, of_names = types.get("args", {}), types.get("kwargs", {})
    args = [
        _value(places[i] if i < len(places) else more.get("var_positional"), each, of_places.get(str(i)))
        for i, each in enumerate(line.args or [])
    ]
    kwargs = {
        name: _value(names.get(name, more.get("var_keyword")), each, of_names.get(name))
        for name, each in (line.kwargs or {}).items()
    }
    return tuple(args), kwargs


def _value(parameter: Parameter | None, data: msgspec.Raw, kind: Any) -> Any:
    with suppress(Exception):  # a type's own code may raise anything
        if parameter is not None:
            return read_packed(bytes(data), parameter[3]) if kind is None else read(bytes(data), kind, parameter[3])
    return msgspec.json.decode(data)


def readable_or_any(annotation: Any, what: str, task: str, cause: ImportError | None = None) -> Any:
    """Return the annotation as msgspec reads it. If it cannot, log a warning and return Any."""
    try:
        return readable(annotation)
    except Exception as error:  # noqa: BLE001 - resolving annotations runs any code
        why = str(error) if isinstance(error, UnpackedError) else f"{error}; use a type that can be written as JSON"
        if cause is not None:
            why = f"its lazy import fails: {cause}; correct the import, or install the module"
        elif isinstance(annotation, str):
            why = (
                f'"{annotation}" is not defined at run time; correct the name, or import it outside "if TYPE_CHECKING:"'
            )
        _log.warning('cannot convert %s of "%s" to its annotation, so it is not checked: %s', what, task, why)
        return Any


def _reader(annotation: Any) -> tuple[int, Callable[[bytes], Any]]:
    """Return the types that need no conversion, as bits, and the decoder for all others."""
    if annotation is Any or annotation is object:
        return _ANYTHING, msgspec.json.Decoder().decode
    mask = IS_BYTES if annotation is bytes else 0
    for member in typing.get_args(annotation) if typing.get_origin(annotation) in UNIONS else (annotation,):
        mask |= _TAKEN.get(member, 0) if is_hashable(member) else 0
    return mask, msgspec.json.Decoder(annotation, dec_hook=decode_hook).decode
