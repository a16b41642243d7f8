"""Finds the parts of a value whose types its annotation leaves open, such as the elements of a plain `list`.

The types of these parts travel with the job, so that a date arrives as a date there too.
"""

from __future__ import annotations

import enum
import functools
import inspect
import typing
from collections import abc
from typing import Any, NamedTuple

from leveret._types.decoding import UNIONS, meaning
from leveret._types.names import fields_of

__all__ = ["OPEN", "Parts", "Shape", "keeps_types", "shape_of"]


class Parts(NamedTuple):
    """The annotations of the parts of an array or an object. None means that nothing is left open."""

    keys: Any = None
    each: Any = None
    at: dict[str, Any] = {}  # noqa: RUF012 - never changed

    def of(self, name: str) -> Any:
        """Return the annotation of one part."""
        return self.at.get(name, self.each)


class Shape(NamedTuple):
    """What an annotation leaves open: the value's own type, and the types of its parts."""

    is_open: bool = False
    array: Parts = Parts()
    object: Parts = Parts()


OPEN = Shape(is_open=True, array=Parts(Any, Any), object=Parts(Any, Any))
_SAID = Shape()


def keeps_types(annotation: Any) -> bool:
    """Tell whether an annotation leaves the type of a value, or of a part of one, open."""
    seen: list[Any] = []
    left = [annotation]
    while left:
        each = left.pop()
        if each is None or each in seen:
            continue
        seen.append(each)
        shape = shape_of(each)
        if shape.is_open:
            return True
        for parts in (shape.array, shape.object):
            left += [parts.keys, parts.each, *parts.at.values()]
    return False


def shape_of(annotation: Any) -> Shape:
    """Return what an annotation leaves open."""
    try:
        return _known_shape(annotation)
    except TypeError:  # not hashable
        return _find_shape(annotation)


def _find_shape(annotation: Any) -> Shape:  # noqa: PLR0911 - one for each kind
    if annotation is None:
        return _SAID
    if annotation is Any or annotation is object or annotation is inspect.Parameter.empty:
        return OPEN
    if isinstance(annotation, (str, typing.ForwardRef, typing.TypeVar)):
        return OPEN
    if not hasattr(annotation, "__mro__"):  # NewType, `type X = ...`
        supertype = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)
        if supertype is not None:
            return shape_of(supertype)
    annotation = meaning(annotation)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in {typing.Annotated, typing.Required, typing.NotRequired}:
        return shape_of(arguments[0])
    if origin in UNIONS:
        return _of_union([shape_of(each) for each in arguments])
    return _of_class(origin or annotation, arguments)


def _of_class(kind: Any, arguments: tuple[Any, ...]) -> Shape:  # noqa: PLR0911 - the same
    closed = (str, bytes, bytearray, memoryview, enum.Enum)
    if not hasattr(kind, "__mro__") or issubclass(kind, closed) or hasattr(kind, "model_validate_json"):
        return _SAID  # pydantic reads all of a model itself
    fields = fields_of(kind)
    if fields is not None:
        if issubclass(kind, tuple):
            return Shape(array=Parts(at={str(i): each for i, (_, each, _) in enumerate(fields)}))
        return Shape(object=Parts(at={name: each for name, each, _ in fields}))
    if issubclass(kind, abc.Mapping):
        keys, each, *_ = (*arguments, Any, Any)
        return Shape(object=Parts(keys, each))
    if kind is tuple and arguments and arguments[-1] is not Ellipsis:
        return Shape(array=Parts(at={str(i): each for i, each in enumerate(arguments)}))
    if issubclass(kind, abc.Iterable):
        return Shape(array=Parts(each=(arguments or (Any,))[0]))
    return _SAID


_known_shape = functools.lru_cache(_find_shape)


def _of_union(shapes: list[Shape]) -> Shape:
    """Return the shape of a union. If two members differ in their parts, the one that is decoded has the types."""
    if any(shape.is_open for shape in shapes):
        return OPEN
    arrays = [shape.array for shape in shapes if shape.array != Parts()]
    objects = [shape.object for shape in shapes if shape.object != Parts()]
    return Shape(array=arrays[0] if len(arrays) == 1 else Parts(), object=objects[0] if len(objects) == 1 else Parts())
