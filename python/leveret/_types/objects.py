"""One view of objects with fields: dataclasses, named tuples, and the classes of pydantic, msgspec and attrs."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import functools
import re
import types
import typing
from collections import Counter, abc
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec

from leveret._types.aliases import evaluated, expanded, filled_in, unsubscripted, variables_of
from leveret._types.annotations import field_hints_of, written_field_hints

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

MOST_CLASSES = 8192
"""The size of the caches of facts about classes. With more classes, facts are found again."""
_CODE_IN_SCHEMA = re.compile(r"'function-|'post_init': (True|')|'custom_init': True")
_PLAIN: tuple[Any, ...] = (str, int, float)
class_of = cast("Callable[[Any], Any]", type)
"""`type`, for a value of which type checkers know nothing."""
new_tuple = cast("Callable[[Any, Iterable[Any]], Any]", vars(tuple)["__new__"])
"""Makes a named tuple without its constructor."""


class Field(NamedTuple):
    """A field of a class."""

    name: str
    key: str
    """Its name in JSON, or its position as text."""
    annotation: Any
    parameter: str | None
    """Its name in the constructor, if it has one there."""


def is_model(kind: Any) -> bool:
    """Return whether a class is a pydantic model."""
    return hasattr(kind, "__pydantic_fields_set__")


@functools.lru_cache(MOST_CLASSES)
def is_object(kind: Any) -> bool:
    """Return whether a class has fields."""
    marks = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__")
    is_named_tuple = _is_tuple(kind) and hasattr(kind, "_field_defaults")
    return is_named_tuple or is_model(kind) or any(hasattr(kind, each) for each in marks)


def is_typed_dict(kind: Any) -> bool:
    """Return whether a class is a `TypedDict`, also one of typing_extensions."""
    return hasattr(kind, "__required_keys__") and hasattr(kind, "__total__")


def extra_items(annotation: Any) -> Any:
    """Return the type of a `TypedDict`'s items other than its fields: Never if it is closed, None if it names none."""
    kind = unsubscripted(annotation)
    if not is_typed_dict(kind) or not hasattr(kind, "__extra_items__"):
        return None
    own = kind.__extra_items__
    if own is None and getattr(kind, "__closed__", None) is False:  # the default before typing_extensions 4.13
        return None
    if "NoExtraItems" in repr(own):  # typing and typing_extensions each have one
        inherited = (each for each in map(extra_items, getattr(kind, "__orig_bases__", ())) if each is not None)
        if (own := typing.Never if kind.__closed__ else next(inherited, None)) is None:
            return None
    try:
        own = filled_in(expanded(evaluated(own, kind)), variables_of(annotation))
    except Exception:  # noqa: BLE001 - annotations can run any code
        return Any
    return typing.Never if own is typing.NoReturn else own


def is_required(kind: Any, field: Field) -> bool:
    """Return whether a field must have a value. Not for pydantic's models."""
    if is_typed_dict(kind):  # the class does not know this if its annotations are strings
        hint = field.annotation
        if hint is Any and isinstance(text := written_field_hints(kind)[field.name], str) and "NotRequired[" in text:
            return False
        origin = typing.get_origin(typing.get_args(hint)[0] if typing.get_origin(hint) is typing.Annotated else hint)
        return origin is typing.Required or (origin is not typing.NotRequired and field.name in kind.__required_keys__)
    if hasattr(kind, "__dataclass_fields__"):
        own = kind.__dataclass_fields__[field.name]
        return own.default is dataclasses.MISSING and own.default_factory is dataclasses.MISSING
    if hasattr(kind, "__attrs_attrs__"):
        return repr(getattr(kind.__attrs_attrs__, field.name).default) == "NOTHING"
    if hasattr(kind, "__struct_fields__"):
        defaults = dict(zip(kind.__struct_fields__[::-1], kind.__struct_defaults__[::-1], strict=False))
        return defaults.get(field.name, msgspec.NODEFAULT) is msgspec.NODEFAULT
    return field.name not in kind._field_defaults


def origin_of(kind: Any) -> Any:
    """Return `Page` for a generic model `Page[int]`, and any other class itself. pydantic compares models so."""
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


@functools.lru_cache(MOST_CLASSES)
def fields(kind: Any) -> tuple[Field, ...]:
    """Return the fields of a class. An annotation that cannot be evaluated is Any."""
    if is_model(kind):
        kind.model_rebuild(raise_errors=False)  # resolves names that were not defined yet, as its first use does
        return tuple(Field(name, name, info.annotation, name) for name, info in kind.model_fields.items())
    hints = field_hints_of(kind)
    found: list[tuple[str, str, str | None]]
    if dataclasses.is_dataclass(kind):
        found = [(each.name, each.name, each.name if each.init else None) for each in dataclasses.fields(kind)]
    elif hasattr(kind, "__attrs_attrs__"):
        found = [(each.name, each.name, each.alias if each.init else None) for each in kind.__attrs_attrs__]
    elif hasattr(kind, "__struct_fields__"):
        names, keys, config = kind.__struct_fields__, kind.__struct_encode_fields__, kind.__struct_config__
        if config.array_like:
            keys = [str(place + (config.tag is not None)) for place in range(len(names))]
        found = list(zip(names, keys, names, strict=True))
    elif hasattr(kind, "_field_defaults"):
        found = [(name, str(place), name) for place, name in enumerate(kind._fields)]
    else:
        found = [(name, name, name) for name in hints] if issubclass(kind, dict) else []  # a TypedDict
    return tuple(Field(name, key, hints.get(name, Any), parameter) for name, key, parameter in found)


@functools.lru_cache(MOST_CLASSES)
def has_own_code(kind: Any) -> bool:
    """Return whether making an object may do more than store the arguments: validators, `__post_init__` and such."""
    if hasattr(kind, "__pydantic_core_schema__"):
        return _CODE_IN_SCHEMA.search(repr(kind.__pydantic_core_schema__)) is not None
    if issubclass(kind, tuple):
        return False  # named tuples are made without their constructor
    written = getattr(getattr(kind.__init__, "__code__", None), "co_filename", "<")
    return (
        not written.startswith("<")
        or not is_object(kind)
        or any(hasattr(kind, each) for each in ("__post_init__", "__attrs_post_init__", "__attrs_pre_init__"))
        or any(each.converter is not None for each in getattr(kind, "__attrs_attrs__", ()))
        or any(each.parameter is None for each in fields(kind))
    )


def parts_of(form: Any, kind: Any = None) -> dict[str, Any]:
    """Return the parts of the JSON of an object by `Field.key`."""
    if getattr(kind, "__pydantic_root_model__", False):
        return {"root": form}
    if issubclass(type(form), list):
        return {str(place): each for place, each in enumerate(form)}
    parts: dict[str, Any] = form if issubclass(type(form), dict) else {}
    return parts


def attributes(value: Any) -> dict[str, Any]:
    """Return all that an object stores, also outside of its fields, but not what it has only cached."""
    kind = class_of(value)
    slots, cached = _storage(kind)
    found: dict[str, Any] = dict(zip(getattr(kind, "_fields", ()), value, strict=False)) if _is_tuple(kind) else {}
    for name, slot in slots.items():
        with suppress(AttributeError):  # it was never set
            found[name] = slot.__get__(value)
    found |= getattr(value, "__dict__", {})
    if is_model(kind):
        found |= (value.__pydantic_extra__ or {}) | (value.__pydantic_private__ or {})
    return found if cached.isdisjoint(found) else {name: each for name, each in found.items() if name not in cached}


def _is_tuple(kind: Any) -> bool:
    return issubclass(kind, tuple)


@functools.lru_cache(MOST_CLASSES)
def _storage(kind: Any) -> tuple[dict[str, Any], set[str]]:
    """Return the slots of a class, and the names of attributes that are computed again when they are missing."""
    members: dict[str, Any] = {
        name: each for base in reversed(kind.__mro__) for name, each in cast("dict[str, Any]", vars(base)).items()
    }
    slots: dict[str, Any] = {
        name: each
        for name, each in members.items()
        if type(each) is types.MemberDescriptorType and not name.startswith("__")
    }
    cached = {  # by its name, because Django and others have their own
        name
        for name, each in members.items()
        if any(base.__name__ == "cached_property" for base in class_of(each).__mro__)
    }
    return slots, cached | {"__orig_class__", "_attrs_cached_hash", "__pydantic_extra__", "__pydantic_private__"}


def unchecked(kind: Any, form: Any, values: dict[str, Any]) -> Any:
    """Return an object for `with_attributes` to fill. Its class's code does not run, except a msgspec Struct's."""
    if issubclass(kind, msgspec.Struct):  # it has no other constructor
        return kind(**{each.name: values[each.name] for each in fields(kind)})
    if _is_tuple(kind):
        return new_tuple(kind, [values[each.name] for each in fields(kind)])
    for plain in _PLAIN:
        if issubclass(kind, plain):
            return plain.__new__(kind, msgspec.convert(form, plain))
    made: Any = object.__new__(kind)
    if is_model(kind):
        stores = {"extra": kind.model_config.get("extra") == "allow", "private": kind.__private_attributes__}
        for name, is_used in stores.items():
            if is_used or not kind.__pydantic_root_model__:
                object.__setattr__(made, f"__pydantic_{name}__", {} if is_used else None)
        object.__setattr__(made, "__pydantic_fields_set__", set[str]())
    return made


def with_attributes(made: Any, values: dict[str, Any]) -> Any:
    """Return the object with these attributes, without running its code. Leave out those that it has no place for."""
    kind = class_of(made)
    names = [each.name for each in fields(kind)]
    if _is_tuple(kind):
        made = new_tuple(kind, [values.get(name, each) for name, each in zip(names, made, strict=True)])
        values = {name: each for name, each in values.items() if name not in names}
    slots = _storage(kind)[0]
    for name, each in values.items():
        if issubclass(kind, msgspec.Struct) and name in names:
            msgspec.structs.force_setattr(made, name, each)
        elif name in slots:
            slots[name].__set__(made, each)
        elif (store := _store(made, name, is_field=name in names)) is not None:
            store[name] = each
    return made


def _store(made: Any, name: str, *, is_field: bool) -> Any:
    """Return the dict that has an attribute of this name, or None."""
    if name.startswith("__"):
        return None
    if is_model(made) and not is_field:
        if name in made.__private_attributes__ or name in (made.__pydantic_private__ or ()):
            return made.__pydantic_private__
        if name in (made.__pydantic_extra__ or ()) or not name.startswith("_"):
            return made.__pydantic_extra__
    return getattr(made, "__dict__", None)


# Values that arrive as a plain value in their place: subclasses of dict, list and times, forms, lazy texts, `__json__`.

_WRITTEN = {"builtins", "datetime", "decimal", "uuid", "pathlib", "ipaddress", "fractions", "zoneinfo", "numpy"}
"""Modules whose classes have a JSON form, which their subclasses keep. `object` and exceptions do not count."""


_DAY, _TIME = ("year", "month", "day"), ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
_PARTS_OF_TIMES = {"date": _DAY, "time": _TIME, "datetime": _DAY + _TIME}


@functools.lru_cache(MOST_CLASSES)
def time_class(kind: Any) -> Any:
    """Return `datetime`, `date` or `time` for that class and its subclasses, and None for other classes."""
    bases = (each for each in kind.__mro__ if each.__module__ == "datetime" and each.__name__ in _PARTS_OF_TIMES)
    return next(bases, None)


class Real:
    """The classes that freezegun replaces by subclasses in all modules, perhaps before this one is imported."""

    datetime: Any = time_class(dt.datetime)
    date: Any = time_class(dt.date)


@functools.lru_cache(MOST_CLASSES)
def stand_in_of(kind: Any) -> Callable[[Any], Any] | None:
    """Return what makes the plain value for an object of a class, or None. It raises TypeError if values get lost."""
    if kind is dict or kind is list or is_object(kind) or isinstance(kind, enum.EnumType):
        return None
    bases = kind.__mro__[:-1]
    if dict in bases or (abc.Mapping in bases and hasattr(kind, "multi_items")):  # Starlette's forms are not dicts
        return _of_mapping
    if list in bases:
        return _of_list
    if time_class(kind) not in {None, kind}:
        return _of_time
    if any((base.__module__, base.__name__) == ("django.utils.functional", "Promise") for base in bases):
        return str if hasattr(kind, "casefold") else None  # it has the methods of the class that it stands for
    has_form = BaseException not in bases and any(base.__module__.partition(".")[0] in _WRITTEN for base in bases)
    return None if has_form else getattr(kind, "__json__", None)


def _of_time(value: Any) -> Any:
    base = time_class(class_of(value))
    with suppress(TypeError, ValueError):  # the parts of pandas.NaT are NaN
        plain = base(**{name: getattr(value, name) for name in _PARTS_OF_TIMES[base.__name__]})
        if value == plain and not getattr(value, "nanosecond", 0):
            return plain
    raise TypeError(f"no {base.__name__} equals {value!r}; round it to microseconds, or send None or a text")


def _of_list(value: Any) -> list[Any]:
    return list(iter(value))  # Django's ErrorList stores its elements elsewhere


def _of_mapping(value: Any) -> dict[Any, Any]:
    kind = class_of(value)
    if hasattr(kind, "getlist"):
        pairs = value.multi_items() if hasattr(kind, "multi_items") else ()  # Starlette's getlist searches them all
        counts = Counter(key for key, _ in pairs) or {key: len(value.getlist(key)) for key in value}
        for key, count in counts.items():
            if count != 1:
                raise TypeError(
                    f"the {kind.__qualname__} has {count} values for {key!a}, and a dict has one; "
                    "send {key: value.getlist(key) for key in value}"
                )
    items = list(value.items())
    plain = dict(items)
    if len(plain) < max(len(items), vars(dict)["__len__"](value) if dict in kind.__mro__ else 0):
        raise TypeError(f"a dict of the {kind.__qualname__}'s items() would lack values; send them as a list or a dict")
    return plain
