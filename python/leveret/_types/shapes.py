"""What an annotation says of a value and its parts, and what it leaves open.

The types of open parts travel with the job, so that a date in a plain `list` arrives as a date.
"""

from __future__ import annotations

import datetime as dt
import decimal
import enum
import functools
import inspect
import types
import typing
import uuid
from collections import abc
from contextlib import suppress
from functools import cached_property
from typing import Any

import msgspec

from leveret._types.aliases import expanded, filled_in, finite, unfolded, unqualified
from leveret._types.arrays import is_numpy
from leveret._types.class_names import is_namesake, name_of
from leveret._types.decoding import UNIONS, decode_hook, is_native, meaning, readable
from leveret._types.msgspec_gaps import base_of
from leveret._types.objects import (
    MOST_CLASSES,
    Real,
    extra_items,
    fields,
    has_own_code,
    is_model,
    is_object,
    is_required,
    is_typed_dict,
    origin_of,
    time_class,
)

PLAIN = {str, int, float, bool, type(None)}
ARRAYS: tuple[Any, ...] = (list, tuple, set, frozenset)
_EXACT = {*PLAIN, bytes, bytearray, Real.date, dt.timedelta, decimal.Decimal, uuid.UUID, typing.Literal}
"""Their JSON has all that their values have."""
_CONTAINERS: dict[Any, Any] = {
    **{each: each for each in (*ARRAYS, dict)},
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
    abc.Iterator: iter,
}
"""What makes a value for each annotation."""
_DEEPEST = 8
"""How far annotations are examined in advance, because they may contain themselves."""


class Shape:
    """An annotation. Use `shape_of` to get one."""

    def __init__(self, annotation: Any) -> None:
        self._given = annotation
        self.annotation, self.constraints = _unwrapped(annotation)
        self.kind: Any = typing.get_origin(self.annotation) or self.annotation
        if issubclass(type(self.kind), type) and (real := time_class(self.kind)) and issubclass(real, self.kind):
            self.kind = self.annotation = real  # the annotation was read while freezegun had replaced it
        self._arguments = typing.get_args(self.annotation)
        self.is_open = self.kind is Any
        self.members: list[Shape] = [self]
        """The types of a union, or the one type."""
        if self.kind in UNIONS:
            self.members = [member for each in self._arguments for member in Shape(each).members]
            self.is_open = any(each.is_open for each in self.members)
        self.container: Any = dict if is_typed_dict(self.kind) else _CONTAINERS.get(self.kind)
        """What makes a value of its elements. None for other types."""
        kinds = [each.kind for each in self.members if each.kind is not type(None)]
        self.is_union = len(kinds) > 1
        self.is_ambiguous = self.is_union and set(kinds) != {Real.datetime, str} and not is_native(self.annotation)
        """Whether the types of a union look alike in JSON. `datetime | str` is a way to have text converted."""

    @cached_property
    def _readable(self) -> Any:
        return readable(self._given)

    def read(self, form: Any) -> Any:
        """Return the value for JSON that has no type with it. Raises as a type's own code does."""
        return form if self.is_open else msgspec.convert(form, self._readable, dec_hook=decode_hook, str_keys=True)

    @cached_property
    def is_readable(self) -> bool:
        """Whether JSON alone can be read as this type."""
        try:
            return self._readable is not None or self.kind is type(None)
        except Exception:  # noqa: BLE001 - resolving annotations runs any code
            return False

    @cached_property
    def name(self) -> str:
        """The name of this type among those of a union. It is the same in each program."""
        if self.members != [self]:
            return "|".join(sorted(each.name for each in self.members))
        own = name_of(self.kind).removeprefix("builtins:") if isinstance(self.kind, type) else "_"
        arguments = self._arguments if self.container or self.has_fields else ()
        parts = [Shape(finite(meaning(each))).name for each in arguments]
        return f"{own}[{','.join(parts)}]" if parts else own

    @cached_property
    def has_fields(self) -> bool:
        """Whether it is a dataclass, a model, or such."""
        return isinstance(self.kind, type) and is_object(self.kind)

    @cached_property
    def _shared(self) -> Shape:
        """The shape that has the parts for all uses of a class, so that each level of a tree needs no new ones."""
        with suppress(TypeError):  # it is not hashable
            return shape_of_class(self.annotation)
        return self

    @cached_property
    def at(self) -> dict[str, Shape]:
        """The parts that have an annotation of their own, by their name in JSON or their position."""
        if self.has_fields or is_typed_dict(self.kind):
            if self._shared is not self:
                return self._shared.at
            return {each.key: self._of_field(each.annotation) for each in fields(self.kind)}
        if self.kind is tuple and Ellipsis not in self._arguments:
            return {str(place): shape_of(each) for place, each in enumerate(self._arguments)}
        return {}

    @cached_property
    def required(self) -> list[str]:
        """The keys that a `TypedDict` must have."""
        return [each.key for each in fields(self.kind) if is_required(self.kind, each)]

    @cached_property
    def extra(self) -> Any:
        """What `extra_items` returns."""
        return extra_items(self.annotation)

    def _of_field(self, annotation: Any) -> Shape:
        given = dict(zip(getattr(self.kind, "__parameters__", ()), self._arguments, strict=False))
        return shape_of(filled_in(annotation, given))

    @cached_property
    def each(self) -> Shape:
        """The other parts."""
        if self.is_open or is_model(self.kind):
            return OPEN
        if self.extra is typing.Never:
            return NOTHING
        if self.extra is not None:
            return shape_of(self.extra) if self._shared is self else self._shared.each
        if self.container is None or self.at:
            return NOTHING
        place = 1 if self.container is dict else 0  # the type of the keys comes first
        return shape_of(self._arguments[place] if place < len(self._arguments) else Any)

    @cached_property
    def keys(self) -> Shape:
        """The keys of a dict."""
        if self.is_open:
            return OPEN
        is_dict = self.container is dict and not is_typed_dict(self.kind)
        return shape_of((*self._arguments, Any)[0]) if is_dict else _TEXT

    @cached_property
    def as_key(self) -> Shape:
        """A dict with keys of this type, because msgspec reads numbers from text only there."""
        return Shape(types.GenericAlias(dict, (self._given, Any)))

    def admitting(self, kind: Any) -> list[Shape]:
        """Return the members of which a value of this class is an instance, the nearest first."""
        if self.members == [self]:
            return self.members if self._admits(kind) else []
        order = [origin_of(each) for each in kind.__mro__]
        found = [each for each in self.members if each.admitting(kind)]
        return sorted(
            found,
            key=lambda each: (
                each.kind is not kind,
                order.index(base) if (base := origin_of(each.kind)) in order else len(order),
            ),
        )

    def _admits(self, kind: Any) -> bool:
        if kind is self.kind or (self.has_fields and is_namesake(kind, self.kind)):
            return True
        if self.kind is typing.Literal:
            return any(type(each) is kind for each in self._arguments)
        if is_typed_dict(self.kind):
            return issubclass(kind, dict)
        if (kind, self.kind) in {(bool, int), (Real.datetime, Real.date)}:
            return False
        try:
            return issubclass(kind, origin_of(self.kind)) and (not self.container or issubclass(kind, (*ARRAYS, dict)))
        except TypeError:  # not a class, or a protocol
            return False

    @cached_property
    def is_closed(self) -> bool:
        """Whether JSON and the annotation are enough for every value."""
        return self._is_closed(_DEEPEST)

    def _is_closed(self, depth: int) -> bool:
        if self.is_open or self.is_ambiguous or depth == 0:
            return False
        if self.members != [self]:
            return all(each._is_closed(depth) for each in self.members)  # noqa: SLF001 - of this class
        if self.container is self.kind:
            return not self.keys.is_union and all(each._is_closed(depth - 1) for each in self._parts())  # noqa: SLF001
        if isinstance(self.kind, enum.EnumType):
            members: Any = self.kind
            return {type(each.value) for each in members} in ({str}, {int})
        return self.kind in _EXACT or self is NOTHING

    @cached_property
    def is_flat(self) -> bool:
        """Whether it is a class that only stores its fields, and JSON is enough for each of them."""
        stores = self.has_fields and not is_model(self.kind) and not has_own_code(self.kind)
        return stores and all(each.is_closed for each in self.at.values())

    def confused_scalars(self) -> list[type]:
        """Return those of str, int and float whose values may be read as another member of the union."""
        others = [each.kind for each in self.members if not (each.kind in PLAIN or each.container)]
        classes = [each for each in others if self.is_ambiguous and isinstance(each, type)]
        # A model may be a root model, or accept other JSON than objects.
        numbers = any(issubclass(each, (int, float, enum.Enum)) or is_numpy(each) or is_model(each) for each in classes)
        texts = any(not is_object(each) or is_model(each) for each in classes)
        return [str] * texts + [int, float] * numbers

    def _parts(self) -> list[Shape]:
        return [self.keys, self.each, *self.at.values()]

    def nested(self) -> list[Shape]:
        """Return this shape and those in its containers at any depth, each once."""
        found: list[Shape] = [self]
        for shape in found:
            for part in (part for each in shape.members if each.container for part in each._parts()):  # noqa: SLF001
                if all(part.annotation != each.annotation for each in found):
                    found.append(part)
        return found

    def confuses_plain_values(self) -> bool:
        """Return whether a value of JSON's own types may be read as another type, as text for `UUID | str`."""
        return any(each.is_ambiguous for each in self.nested())


def _unwrapped(annotation: Any) -> tuple[Any, list[Any]]:
    """Return the type behind aliases and `Annotated`, and msgspec's constraints on it."""
    annotation = unfolded(expanded(meaning(type(None) if annotation is None else annotation)))
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in {typing.Annotated, typing.Required, typing.NotRequired, typing.Final}:
        inner, constraints = _unwrapped(arguments[0])
        return inner, constraints + [each for each in arguments[1:] if isinstance(each, msgspec.Meta)]
    if isinstance(annotation, typing.TypeVar):
        return _unwrapped(annotation.__bound__ or Any)
    if (
        annotation is object
        or annotation is inspect.Parameter.empty
        or isinstance(annotation, (str, typing.ForwardRef))
    ):
        return Any, []
    base = base_of(annotation)
    return (annotation, []) if base is None else _unwrapped(base)


OPEN = Shape(Any)
NOTHING = Shape(typing.Never)
"""The shape of a part that the annotation does not have."""
_TEXT = Shape(str)


def shape_of(annotation: Any) -> Shape:
    """Return the shape of an annotation. One that cannot be read counts as none. Keep it: it is not cached."""
    if annotation is Any:
        return OPEN
    try:
        annotation = unqualified(expanded(annotation))
        shape = None
        if unfolded(annotation) is not annotation:  # all levels of a recursive alias share one shape
            with suppress(TypeError):  # it is not hashable
                shape = shape_of_class(annotation)
        shape = shape or Shape(annotation)
    except Exception:  # noqa: BLE001 - resolving annotations runs any code
        return OPEN
    return shape if not shape.is_open and shape.is_readable else OPEN


@functools.lru_cache(MOST_CLASSES)
def shape_of_class(kind: Any) -> Shape:
    """Return the shape of a class, also if JSON alone cannot be read as it."""
    return Shape(kind)
