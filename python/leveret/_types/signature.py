"""A task's signature, read at its first use and compiled for the extension module.

The number, names and types of arguments are checked before a job is sent. A value whose exact type is in the annotation
(int, float, str, bool, None and unions of them) is checked in C++. Any other value is written as JSON, and msgspec
reads it back as the annotation, as a worker will do.
"""

from __future__ import annotations

import inspect
import re
import typing
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._types import aliases, objects
from leveret._types.annotations import hints_of, signature_of
from leveret._types.decoding import UNIONS, decode_hook, mismatch, readable
from leveret._types.describing import Describer, describer_of
from leveret._types.encoding import to_builtins

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_Check = typing.Callable[[bytes], "tuple[str, str] | None"]
_DECIMAL = re.compile(rb'"-?[0-9][0-9.E+-]*"')
_UNTYPED = describer_of(Any)

# The exact types that need no further check, as bits for signature.hpp. For type checkers, an int is also a float.
_MASKS: dict[object, int] = {int: 1, float: 2 | 1, str: 4, bool: 8, None: 16, type(None): 16}
IS_BYTES = 64
"""Not for a member of a union, because its JSON is a string."""
KINDS = {
    inspect.Parameter.POSITIONAL_ONLY: "positional_only",
    inspect.Parameter.POSITIONAL_OR_KEYWORD: "positional",
    inspect.Parameter.KEYWORD_ONLY: "keyword_only",
    inspect.Parameter.VAR_POSITIONAL: "var_positional",
    inspect.Parameter.VAR_KEYWORD: "var_keyword",
}


class Compiled(typing.NamedTuple):
    """What a task needs from its signature."""

    native: _core.Signature
    returns: Any
    """The type of the result. Any if the signature does not have one."""


def single_parameters(parameter: inspect.Parameter, hint: Any) -> Iterator[tuple[str, str, Any, bool]]:
    """Yield the kind, the name and the annotation of a parameter, and whether it is required.

    `*args: *tuple[A, B]` and `**kwargs: Unpack[Options]` stand for several.
    """
    whole, kind, name = aliases.unpacked(hint), KINDS[parameter.kind], parameter.name
    parts, options = typing.get_args(whole), aliases.unsubscripted(whole)
    if kind == "var_positional" and typing.get_origin(whole) is tuple and not any(map(aliases.unpacked, parts)):
        yield from (("positional", f"{name}[{place}]", each, True) for place, each in enumerate(parts))
    elif kind == "var_keyword" and objects.is_typed_dict(options):
        for field in objects.fields(options):
            each = aliases.filled_in(aliases.unqualified(field.annotation), aliases.variables_of(whole))
            yield "keyword_only", field.name, each, objects.is_required(options, field)
        if (extra := objects.extra_items(whole)) is not typing.Never:  # a subclass may have more keys
            yield kind, name, extra or Any, False
    else:
        yield kind, name, hint, parameter.default is inspect.Parameter.empty


def compile_signature(function: Callable[..., Any], task: str, *, native: bool, typed: bool = True) -> Compiled:
    """Compile the signature of `function` for the task with this name.

    For a `native` task, names and defaults are converted to positions here. Annotations count only if it is `typed`.

    Raises:
        ValueError: If a default of a native task cannot be sent.
    """
    compiled = _core.Signature(task, native, to_builtins, marks=typed and not native)  # a stub may be mistaken
    hints = hints_of(function) if typed else {}
    for written, parameter in signature_of(function, typed=typed or native).parameters.items():
        hint = hints.get(written, Any)
        default = None if parameter.default is inspect.Parameter.empty else parameter.default
        for kind, name, each, required in single_parameters(
            parameter, Any if native and aliases.unpacked(hint) else hint
        ):
            mask, check, types = _checks(each)
            try:
                compiled.add(kind, name, mask, check, required, default, None if native else types)
            except ValueError as error:
                raise ValueError(f'cannot use "{task}" as a task: {error}') from None
    returns = hints.get("return")
    try:
        returns = Any if returns is None or returns is type(None) else readable(returns)
    except Exception:  # noqa: BLE001 - results are the JSON as it is; a Python worker says so
        returns = Any
    return Compiled(compiled, returns)


def any_signature(task: str) -> Compiled:
    """Return the signature for a task of which only the name is known. It accepts any arguments."""
    compiled = _core.Signature(task, False, to_builtins)  # noqa: FBT003 - positional in the extension module
    compiled.add("var_positional", "args", 0, None, False, None, _UNTYPED)  # noqa: FBT003
    compiled.add("var_keyword", "kwargs", 0, None, False, None, _UNTYPED)  # noqa: FBT003
    return Compiled(compiled, Any)


def _checks(annotation: Any) -> tuple[int, _Check | None, Describer]:
    """Return the mask of exact types that fit, the check for other values, and what finds their types."""
    if annotation is Any or annotation is object or annotation is inspect.Parameter.empty:
        return 0, None, _UNTYPED
    mask = IS_BYTES if annotation is bytes else 0
    for member in typing.get_args(annotation) if typing.get_origin(annotation) in UNIONS else (annotation,):
        # msgspec checks other members. They neither add nor remove an exact type.
        mask |= _MASKS.get(member, 0) if is_hashable(member) else 0
    try:
        decoder: msgspec.json.Decoder[Any] = msgspec.json.Decoder(readable(annotation), dec_hook=decode_hook)
    except Exception:  # noqa: BLE001 - an annotation that can't be read checks nothing
        return 0, None, _UNTYPED

    def check(data: bytes) -> tuple[str, str] | None:
        try:
            decoder.decode(data)
        except msgspec.ValidationError as error:
            path, text = mismatch(error)
            if text.startswith("expected float") and text.endswith("got str") and _DECIMAL.search(data):
                text += "; a Decimal is sent as str too: convert the value with float(), or annotate it with Decimal"
            return path, text
        return None

    types = describer_of(annotation)
    for kind in types.confused:
        mask &= ~_MASKS[kind]
    return mask, check, types


def is_hashable(value: object) -> bool:
    """Return whether the value can be a dict's key. An Annotated type that contains lists cannot."""
    try:
        hash(value)
    except TypeError:
        return False
    return True
