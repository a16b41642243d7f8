"""Names the fields of a stored value that its class lacks in this worker. `bindings/arguments.cpp` calls this too.

The job runs all the same, because a worker cannot tell a new field from one that was removed.
"""

from __future__ import annotations

import functools
import logging
import types
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types.encoding import to_builtins
from leveret._types.objects import MOST_CLASSES, class_of, fields, is_model, is_object, is_typed_dict, parts_of
from leveret._types.shapes import Shape, shape_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


_log = logging.getLogger("leveret.worker")


def quick_check(decode: Any) -> Callable[[bytes], object] | None:
    """Return what raises for JSON of which a decoder's method may drop a field. None if it drops none."""
    shape = shape_of(decode.__self__.type)
    if not any(each.has_fields or is_typed_dict(each.kind) for part in shape.nested() for each in part.members):
        return None
    outline = _outline(shape, {})
    return None if outline is msgspec.Raw else msgspec.json.Decoder(outline).decode


def _outline(shape: Shape, known: dict[str, Any]) -> Any:
    """Return a type that checks only the names of fields. Where that is not possible it is None, and refuses values."""
    members = [each for each in shape.members if each.has_fields or each.container]
    if shape.is_open or not members:
        return msgspec.Raw
    if shape.name not in known:
        known[shape.name] = None  # for a class that contains itself
        first, *others = outlines = [_outline_of_member(each, known) for each in members]
        if all(each is msgspec.Raw for each in outlines):
            known[shape.name] = msgspec.Raw
        elif first is not None and not others:
            known[shape.name] = first | None
    return known[shape.name]


def _outline_of_member(shape: Shape, known: dict[str, Any]) -> Any:
    parts = {key: _outline(each, known) for key, each in shape.at.items()}
    if not (shape.has_fields or is_typed_dict(shape.kind) or parts):
        each = _outline(shape.each, known)
        if each is msgspec.Raw:
            return each
        return types.GenericAlias(dict, (str, each)) if shape.container is dict else types.GenericAlias(list, each)
    if issubclass(shape.kind, tuple):
        is_plain = all(each is msgspec.Raw for each in parts.values())
        return msgspec.Raw if is_plain else types.GenericAlias(tuple, tuple(parts.values()))
    if issubclass(shape.kind, msgspec.Struct) and (tag := shape.kind.__struct_config__.tag_field):
        parts[tag] = msgspec.Raw
    keys = {f"field{place}": key for place, key in enumerate(parts)}
    outlines = [(name, parts[key], None) for name, key in keys.items()]
    return msgspec.defstruct("Outline", outlines, rename=keys, forbid_unknown_fields=True, gc=False)


def name_dropped(task: str, parameter: str, data: bytes, value: object) -> None:
    """Log the fields that `data` has, and the `value` that was made of it has not."""
    for kind, field in set(_dropped(msgspec.json.decode(data), value)):
        _warn(task, parameter, kind, field)


def name_dropped_of_step(data: bytes, value: object) -> None:
    """Do the same for the result of a step or a child, or for a value that a job was told."""
    for kind, field in set(_dropped(msgspec.json.decode(data), value)):
        _warn_of_step(kind, field)


def _dropped(form: Any, value: Any) -> Iterator[tuple[str, str]]:
    """Yield the class and the name of each field that was dropped."""
    kind = class_of(value)
    sent = parts_of(form, kind)
    kept: dict[str, Any] = {}
    if is_object(kind):
        kept = {each.key: getattr(value, each.name, None) for each in fields(kind)}
        if lost := sent.keys() - kept.keys():
            lost -= parts_of(to_builtins(value), kind).keys()  # tags, extra and computed fields
            if is_model(kind):
                lost -= {str(each.validation_alias) for each in kind.model_fields.values()}
            yield from ((kind.__name__, each) for each in lost)
    elif kind is dict and value.keys() <= sent.keys():
        kept = value
        yield from (("TypedDict", each) for each in sent.keys() - kept.keys())
    elif kind in {dict, list, tuple} or (kind in {set, frozenset} and len(set(map(class_of, value))) == 1):
        kept = dict(zip(sent, value.values() if kind is dict else value, strict=False))
    for key, part in sent.items():
        if type(part) in {dict, list} and key in kept:
            yield from _dropped(part, kept[key])


@functools.lru_cache(MOST_CLASSES)
def _warn(task: str, parameter: str, kind: str, field: str) -> None:
    _log.warning(
        'jobs of "%s" run without the field %r of their argument "%s", because this worker\'s %s has no such field; if '
        "the field is new, deploy workers before the programs that send it",
        task,
        field,
        parameter,
        kind,
        extra={"event": "field_dropped"},
    )


@functools.lru_cache(MOST_CLASSES)
def _warn_of_step(kind: str, field: str) -> None:
    _log.warning(
        "workflows go on without the field %r of a value that they have stored, because this worker's %s has no such "
        "field; if they need it, keep the field until they have finished",
        field,
        kind,
        extra={"event": "field_dropped"},
    )
