"""Reads values that have a type in addition to their JSON: `value_types` of `contracts/README.md`.

The value itself is plain JSON, which any program can read. Its type has what is missing there: that it was a datetime
or a tuple, its subclass, or a field that JSON leaves out. `leveret._types.describing` writes the types.
"""

import functools
import logging
import typing
from contextlib import suppress
from typing import Any

import msgspec

from leveret._types import arrays
from leveret._types.class_names import find_subclass
from leveret._types.decoding import decode_hook, model_options
from leveret._types.encoding import SPELLED
from leveret._types.equality import is_same
from leveret._types.leaves import built
from leveret._types.objects import (
    MOST_CLASSES,
    attributes,
    class_of,
    fields,
    is_model,
    new_tuple,
    origin_of,
    parts_of,
    unchecked,
    with_attributes,
)
from leveret._types.packed import as_lists, has_packed, is_packed, with_numbers
from leveret._types.shapes import ARRAYS, NOTHING, OPEN, Shape, shape_of, shape_of_class
from leveret._types.substitutes import on_plain_data, stored_class, substitute

_log = logging.getLogger("leveret.worker")

_ANNOTATED: Any = typing.Annotated
_ARRAYS: dict[str, Any] = {each.__name__: each for each in ARRAYS}


def parse(types: bytes) -> dict[str, dict[str, Any]]:
    """Return a job's `value_types`: for its `args` by position, as text, and for its `kwargs` by name.

    Raises:
        msgspec.ValidationError: If they have another form.
    """
    return msgspec.json.decode(types, type=dict[str, dict[str, Any]])


def read(data: bytes, kind: Any, decode: Any) -> Any:
    """Read an argument from JSON. `decode` is the method of the annotation's decoder, for values without a type."""
    token = on_plain_data.set(_warn_of_missing)
    try:
        return restore(msgspec.json.decode(data), kind, _shape_of_decoder(decode.__self__))
    except Exception:
        if as_object(kind).get("is") != SPELLED:
            decode(data)  # if the JSON does not fit the annotation, this error has the path
        raise
    finally:
        on_plain_data.reset(token)


def read_packed(data: bytes, decode: Any) -> Any:
    """As `read`, for a value without a type, which may have packed arrays. They are lists, unless it is an array."""
    is_array = data.startswith(b"{") and has_packed(data) and arrays.is_numpy(_shape_of_decoder(decode.__self__).kind)
    return decode(data if is_array else with_numbers(data))


@functools.lru_cache(MOST_CLASSES)
def _shape_of_decoder(decoder: Any) -> Shape:
    return shape_of(decoder.type)


def restored(form: Any, described: Any, annotation: Any = Any) -> Any:
    """As `restore`, with an annotation."""
    return restore(form, described, shape_of(annotation))


def as_object(described: Any) -> dict[str, Any]:
    """Return a type in its long form."""
    said: dict[str, Any] = described if issubclass(type(described), dict) else {"is": described}
    return {} if described is None else said


def restore(form: Any, described: Any, shape: Shape) -> Any:  # noqa: PLR0911 - one for each kind
    """Return the original value for its JSON, its type, and its annotation in this program.

    Raises:
        ValueError, TypeError: If they do not fit. A type's own code may raise anything.
    """
    if described is None:
        return shape.read(form)
    said: dict[str, Any] = described if issubclass(type(described), dict) else {"is": described}
    if shape.is_open and said == {"each": "float"} and issubclass(type(form), list):
        return list(map(float, form))
    if said.get("is") == SPELLED:
        found = restore(said.get("type"), said.get("type_texts"), OPEN)
        return restore(restore(form, said.get("texts"), OPEN), found, shape)
    if shape.is_closed:
        try:
            return shape.read(form)
        except msgspec.ValidationError:
            return shape.read(_with_floats(form, said))
    if shape.is_open:
        return _of_own_type(form, said, shape, _class_of(said, shape))
    if "dtype" in said and not any(
        arrays.is_numpy(each.kind) for each in (shape.members if is_packed(form) else [shape])
    ):
        form = _with_floats(form, said)
    member = _member(form, said, shape)
    if member is None:
        return shape.read(form)
    value = _as_member(form, said, member)
    if member.constraints:
        msgspec.convert(value, _ANNOTATED[(member.kind, *member.constraints)])
    return value


def _with_floats(form: Any, said: dict[str, Any]) -> Any:
    """Return a form with floats in place of the words for NumPy's NaN and infinities, for an annotation of `float`."""
    if "dtype" in said and is_packed(form):
        return as_lists(form)
    if str(said.get("dtype"))[1:2] == "f":
        return [_with_floats(each, said) for each in form] if issubclass(type(form), list) else float(form)
    if not (said and (parts := parts_of(form))):
        return form
    each, at = said.get("each"), said.get("at", {})
    parts = {name: _with_floats(part, as_object(at.get(name, each))) for name, part in parts.items()}
    return parts if issubclass(type(form), dict) else list(parts.values())


def _member(form: Any, said: dict[str, Any], shape: Shape) -> Shape | None:
    """Return the member of a union that the value belongs to."""
    for each in shape.members:
        if each.name == said.get("as") if shape.is_union else each.kind is not type(None):
            return each
    # The producer has another annotation, or none.
    found: list[Shape] = []
    with suppress(Exception):  # this program does not know the type
        if said.get("is") is not None or "dtype" in said:
            is_named = "dtype" not in said and said["is"][0] in {"class", "enum"}
            kind = _class_of(said, shape) or class_of(form if is_named else restore(form, _without_parts(said), OPEN))
            found = shape.admitting(kind)
    if not found or found[0].container:
        found = shape.admitting(type(shape.read(form)))
    return found[0] if found and not (found[0].container and found[1:]) else None


def _class_of(said: dict[str, Any], shape: Shape) -> Any:
    """Return the dataclass, model or enum that a type names, if this program has it."""
    own: Any = said.get("is")
    if not issubclass(type(own), list) or own[0] not in {"class", "enum"}:
        return None
    bases = [origin_of(each.kind) for each in shape.members if each.has_fields]
    return stored_class(own[1]) or next((found for each in bases if (found := find_subclass(each, own[1]))), None)


def _of_own_type(form: Any, said: dict[str, Any], shape: Shape, kind: Any) -> Any:
    """Return a value as its type says. `kind` is the result of `_class_of`."""
    own: Any = said.get("is")
    if "dtype" in said:
        return arrays.build(restore(form, said.get("items"), OPEN), said)
    if kind is not None:
        shape = shape if shape.kind is kind else shape_of_class(kind)
        return _object(form, said, shape) if shape.has_fields else decode_hook(kind, form)
    value = _elements(form, said, shape)
    if own is not None and own[0] == "class":
        return substitute(value, form, said, lambda: restore(form, said, shape))
    return value if own is None else built(own, value)


def _as_member(form: Any, said: dict[str, Any], member: Shape) -> Any:  # noqa: PLR0911 - one for each kind
    """Return a value for an annotation that is not a union. If the value's own type differs, the annotation counts."""
    if member.container is not None and not member.is_closed:
        return _container(form, said, member)
    if member.is_closed or said.get("invalid"):
        return member.read(form)
    kind = _class_of(said, member)
    own: Any = said.get("is")
    if kind is not None and member.admitting(kind):
        return _of_own_type(form, said, member, kind)
    if kind is None and (member.has_fields or ("state" in said and own is None)):
        if own is not None and own[0] == "class" and own[1] != member.name:
            _warn_of_missing(own[1], member.name)
            return substitute(_object(form, said, member), form, said, lambda: restore(form, said, member))
        return _object(form, said, member)
    if kind is None and ((own is not None and own[0] not in {"class", "enum"}) or "dtype" in said):
        is_array = "dtype" in said and arrays.is_numpy(member.kind)
        with suppress(Exception):  # the annotation may accept the JSON all the same
            value = _of_own_type(form, said if is_array else _without_parts(said), OPEN, None)
            if member.admitting(type(value)) and ("dtype" not in said or _has_dtype(value, member)):
                return value
    return member.read(form)


def _without_parts(said: dict[str, Any]) -> dict[str, Any]:
    """Return a type without those of its parts, which could name classes that the annotation does not allow."""
    return {name: said[name] for name in ("is", "dtype", "shape") if name in said}


def _has_dtype(value: Any, member: Shape) -> bool:
    return not arrays.is_numpy(member.kind) or arrays.has_dtype_of(value.dtype, member.annotation)


@functools.lru_cache(MOST_CLASSES)
def _warn_of_missing(name: str, annotated: str) -> None:
    _log.warning(
        "a value of the class %r is read as %s, because this program has not loaded the class; import its module",
        name,
        annotated,
    )


# Containers


def _container(form: Any, said: dict[str, Any], member: Shape) -> Any:
    """Return a list, tuple, set or dict, with the checks that msgspec would make."""
    is_dict = member.container is dict
    fits = issubclass(type(form), dict if is_dict else list)
    if fits and member.at:
        fits = all(each in form for each in member.required) if is_dict else len(form) == len(member.at)
    if not fits or (member.extra is typing.Never and form.keys() - member.at.keys()):
        return member.read(form)
    own: Any = said.get("is")
    kind = _ARRAYS.get(own) if type(own) is str and not is_dict else None
    return (kind if kind and member.admitting(kind) else member.container)(_elements(form, said, member))


def _elements(form: Any, said: dict[str, Any], shape: Shape) -> Any:
    """Return a list or a dict with the restored parts of an array or an object."""
    each, at, keys = said.get("each"), said.get("at", {}), said.get("keys")
    if issubclass(type(form), list):
        if each is None and not at and not shape.at and shape.each.is_open:
            return form
        return [
            restore(part, at.get(name, each), shape.at.get(name, shape.each))
            for name, part in zip(map(str, range(len(form))), form, strict=True)
        ]
    if issubclass(type(form), dict):
        return {
            _key(name, keys, shape.keys): restore(part, at.get(name, each), inner)
            for name, part in form.items()
            if (inner := shape.at.get(name, shape.each)) is not NOTHING
        }
    return form


def _key(name: str, types: Any, shape: Shape) -> Any:
    """Return the original key for its text."""
    found = types["at"].get(name) if issubclass(type(types), dict) else types
    if found is not None:
        key: Any = name
        if issubclass(type(found), list) and found[0] == "enum":
            with suppress(ValueError):  # an enum of integers
                key, found = built(found, int(name)), None
        key = key if found is None else built(found, name)
        if shape.is_open or shape.admitting(type(key)):
            return key
    return name if shape.is_open or shape.kind is str else next(iter(shape.as_key.read({name: None})))


# Objects


def _object(form: Any, said: dict[str, Any], shape: Shape) -> Any:
    """Return an object of the class `shape.kind`."""
    kind = shape.kind
    if "state" in said:
        return _with_state(form, said, shape)
    each, at = said.get("each"), said.get("at", {})
    if shape.is_readable and ((each is None and not at) or not issubclass(type(form), (list, dict))):
        return shape.read(form)
    if is_model(kind):
        with suppress(Exception):  # the model may accept only the JSON of a part
            return kind.model_validate(_elements(form, said, OPEN), **model_options(kind))
        return shape.read(form)
    parts = parts_of(form)
    given = {
        field: restore(parts[field.key], at.get(field.key, each), shape.at[field.key])
        for field in fields(kind)
        if field.key in parts
    }
    if hasattr(kind, "_field_defaults") and len(given) == len(shape.at):
        return new_tuple(kind, given.values())
    made = kind(**{field.parameter: value for field, value in given.items() if field.parameter is not None})
    return with_attributes(made, {field.name: value for field, value in given.items() if field.parameter is None})


def _with_state(form: Any, said: dict[str, Any], shape: Shape) -> Any:
    """Return an object that JSON and its class would make differently, with the attributes that it had."""
    state, kind = said["state"], shape.kind
    keys = {field.name: field.key for field in fields(kind)}
    names = {key: name for name, key in keys.items()}
    parts, at, keep = parts_of(form, kind), said.get("at", {}), state.get("keep", ())
    values: dict[str, Any] = {}
    for key in parts if keep is True else keep:
        if (inner := shape.at.get(key, shape.each)) is not NOTHING:
            with suppress(Exception):  # the class differs from the producer's, and decides below
                values[names.get(key, key)] = restore(parts[key], at.get(key), inner)
    for name, more in state.get("more", {}).items():
        inner = OPEN if more.get("open") or name not in keys else shape.at[keys[name]]
        values[name] = restore(more["value"], more.get("type"), inner)
    if state.get("unchecked") and keys.keys() <= values.keys():
        made = unchecked(kind, form, values)
    else:
        made = shape.read(form)
        there = attributes(made)  # other attributes may refer to these, so they are replaced only if they differ
        values = {name: each for name, each in values.items() if name not in there or not is_same(there[name], each)}
    made = with_attributes(made, values)
    if "given" in state and is_model(kind):
        object.__setattr__(made, "__pydantic_fields_set__", attributes(made).keys() & state["given"])
    return made
