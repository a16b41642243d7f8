"""Reads JSON as the types of annotations, including types that msgspec does not support."""

from __future__ import annotations

import decimal
import enum
import functools
import inspect
import json
import re
import types
import typing
from collections import abc
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._types import aliases
from leveret._types.arrays import as_declared, is_numpy
from leveret._types.encoding import as_read, is_text, to_builtins
from leveret._types.msgspec_gaps import base_of, has_gap, is_structure
from leveret._types.objects import MOST_CLASSES, extra_items, fields, is_required, time_class

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

UNIONS = aliases.UNIONS

_PLACE = re.compile(r" - at `(?:key` in `)?\$(.*?)`(?= - at `|$)", re.DOTALL)
_LOOSE = (int, float, decimal.Decimal, str, bytes, dict, abc.Mapping, Any, object)
"""Types that also accept the JSON of other types. The ones that accept most come last."""
_LONGEST_REASON = 200
"""The most characters of the reason why one member does not fit. It may contain those of nested unions."""
_PLAIN: tuple[Any, ...] = (str, int, float)
_ITERABLES: dict[Any, Any] = {abc.Iterable: list, abc.Iterator: iter}


_Hook = typing.Callable[[Any, Any], Any]


class UnpackedError(TypeError):
    """An annotation that stands for the types of several values."""


class _Custom(type):
    """The class of types that `decode_hook` reads with `read`, which gets a value and the hook for its parts."""

    read: Callable[[Any, _Hook], Any]
    meaning: Any
    """The annotation that it replaces."""

    def __instancecheck__(cls, _value: object) -> bool:
        """Return True, so that msgspec accepts the value."""
        return True


def readable(annotation: Any, known: dict[Any, Any] | None = None) -> Any:  # noqa: PLR0911 - one for each kind
    """Return the annotation if msgspec can read it, or else an equivalent one for msgspec and `decode_hook`.

    The annotation must be resolved. `known` is for recursive calls, because classes may contain themselves.

    Raises:
        TypeError: If there is no equivalent. Resolving the annotations of a class may also raise other errors.
    """
    known = {} if known is None else known
    annotation = aliases.expanded(annotation)
    if has_gap(annotation):
        return _bridged(annotation, known)
    origin, members = typing.get_origin(annotation), typing.get_args(annotation)
    try:
        msgspec.json.Decoder(annotation)
    except TypeError, NameError, ImportError:
        if is_structure(aliases.unsubscripted(annotation)):
            return _bridged(annotation, known)
        if isinstance(annotation, type) and issubclass(annotation, enum.Enum):
            return _custom(annotation.__name__, functools.partial(_read_member, annotation), annotation)
        if origin is typing.Annotated:
            return typing.Annotated[(readable(members[0], known), *members[1:])]
        if origin is typing.Literal or not members:
            raise
        found = tuple(each if each is Ellipsis else readable(each, known) for each in members)
        if origin in UNIONS:
            return _one_of(found, annotation)
        if found == members:
            raise
        return origin[found]
    return annotation


def _bridged(annotation: Any, known: dict[Any, Any]) -> Any:
    """Return the equivalent of an annotation that msgspec must not get."""
    if aliases.unpacked(annotation):
        raise UnpackedError(f"{annotation} is unpacked; give each value a parameter or a field of its own")
    if _key(annotation) in known:
        return known[_key(annotation)]
    if aliases.unfolded(annotation) is not annotation:
        return _level_by_level(annotation, known)
    if is_structure(aliases.unsubscripted(annotation)):
        return _fields_apart(annotation, known)
    if (base := base_of(annotation)) is not None:
        return readable(base, known)
    found = aliases.mapped(annotation, lambda each: each if each is Ellipsis else readable(each, known))
    if typing.get_origin(found) in UNIONS and not is_native(found):
        return _one_of(typing.get_args(found), annotation)
    msgspec.json.Decoder(found)
    return found


def _key(annotation: Any) -> Any:
    try:
        hash(annotation)
    except TypeError:  # a note of `Annotated` is a list
        return repr(annotation)
    return annotation


def is_native(annotation: Any) -> bool:
    """Return whether msgspec itself tells the members of a union apart."""
    try:
        if has_gap(annotation):
            return not isinstance(readable(annotation), _Custom)
        msgspec.json.Decoder(annotation)
    except Exception:  # noqa: BLE001 - resolving annotations runs any code
        return False
    return True


def _level_by_level(annotation: Any, known: dict[Any, Any]) -> _Custom:
    """Return the reader for an alias that contains itself."""
    custom = known[_key(annotation)] = _custom(str(annotation), None, annotation)
    level = readable(aliases.unfolded(annotation), known)
    containers: Any = types.GenericAlias(list, custom), types.GenericAlias(dict, (str, custom))
    is_any_json = level == str | int | float | bool | None | containers[0] | containers[1]
    custom.read = lambda given, hook: given if is_any_json else _converted(given, level, hook)
    return custom


def meaning(annotation: Any) -> Any:
    """Return the annotation from which `readable` made `annotation`."""
    return annotation.meaning if isinstance(annotation, _Custom) else annotation


def _read_member(kind: type[enum.Enum], form: Any, _hook: _Hook) -> Any:
    return _member(kind, form)


def _member(kind: type[enum.Enum], form: Any) -> Any:
    """Return the member of an enum for a JSON value."""
    member = _members(kind).get(repr(form))
    if member is None and issubclass(kind, enum.Flag):
        return kind(form)  # several of its members
    if member is None:
        raise ValueError(f"invalid value of {kind.__name__}: {form!r}")
    return member


@functools.lru_cache(MOST_CLASSES)
def _members(kind: type[enum.Enum]) -> dict[str, enum.Enum]:
    return {repr(as_read(to_builtins(each))): each for each in kind}


def _one_of(members: Iterable[Any], meant: Any) -> _Custom:
    """Return the reader for a union whose members msgspec cannot distinguish. It tries the strictest member first."""
    named = [(getattr(each, "__name__", str(each)), each) for each in sorted(members, key=_looseness)]

    def read(given: Any, hook: _Hook) -> Any:
        fitting: list[Any] = []
        why: list[tuple[str, Exception]] = []
        for name, member in named:
            try:
                value = _converted(given, member, hook)
            except RecursionError:
                raise  # no member is at fault
            except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
                why.append((name, error))
                continue
            if not issubclass(type(given), dict):
                return value
            fitting.append(value)
        if not fitting:
            texts = ("{}{}: {}".format(name, *mismatch(error)) for name, error in why)
            raise ValueError(f"none of its types fits: {'; '.join(each[:_LONGEST_REASON] for each in texts)}")
        # Classes ignore unknown fields, so the right one is the one that keeps most of them.
        return max(fitting, key=lambda value: _kept(value, given)) if len(fitting) > 1 else fitting[0]

    return _custom(" | ".join(name for name, _ in named), read, meant)


def _kept(value: Any, given: dict[str, Any]) -> int:
    """Return how many members of an object the value kept that was made from it."""
    with suppress(Exception):  # it may have no JSON form
        return len(given.keys() & to_builtins(value).keys())
    return 0


def _looseness(member: Any) -> int:
    origin: Any = typing.get_origin(member)
    kind = member if origin is None else origin
    return _LOOSE.index(kind) + 1 if kind in _LOOSE else 0


def _fields_apart(annotation: Any, known: dict[Any, Any]) -> _Custom:
    """Return the reader for a class with fields. It uses a msgspec structure with the same keys and readable types."""
    kind, variables = aliases.unsubscripted(annotation), aliases.variables_of(annotation)
    custom = known[_key(annotation)] = _custom(kind.__name__, None, annotation)

    def part(hint: Any) -> Any:
        return readable(aliases.filled_in(aliases.unqualified(hint), variables), known)

    own = {f"field{place}": each for place, each in enumerate(fields(kind)) if each.parameter is not None}
    structure = msgspec.defstruct(
        kind.__name__,
        [
            (name, part(each.annotation), msgspec.NODEFAULT if is_required(kind, each) else msgspec.UNSET)
            for name, each in own.items()
        ],
        rename={name: each.key for name, each in own.items()},
        kw_only=True,
        **_layout(kind),
    )
    parameters = [str(each.parameter) for each in own.values()]
    extra = extra_items(annotation)
    other = None if extra is None or extra is typing.Never else readable(extra, known)

    def read(given: Any, hook: _Hook) -> Any:
        found = msgspec.structs.astuple(_converted(given, structure, hook))
        values = {name: value for name, value in zip(parameters, found, strict=True) if value is not msgspec.UNSET}
        if other is not None:
            values |= {key: _item(key, each, other, hook) for key, each in given.items() if key not in values}
        return {key: values[key] for key in given if key in values} if issubclass(kind, dict) else kind(**values)

    custom.read = read
    return custom


def _item(key: str, value: Any, annotation: Any, hook: _Hook) -> Any:
    """Read an extra item. msgspec's error for a whole dict would not name the key."""
    try:
        return _converted(value, annotation, hook)
    except msgspec.ValidationError as error:
        raise msgspec.ValidationError(f"{error} - at `$.{key}`") from None


def _layout(kind: Any) -> dict[str, Any]:
    """Return the options of a msgspec structure that has the same JSON as a class."""
    if config := getattr(kind, "__struct_config__", None):
        return {name: getattr(config, name) for name in ("array_like", "forbid_unknown_fields", "tag", "tag_field")}
    if extra_items(kind) is typing.Never:
        return {"forbid_unknown_fields": True}
    return {"array_like": True, "forbid_unknown_fields": True} if issubclass(kind, tuple) else {}


def _custom(name: str, read: Any, meant: Any) -> _Custom:
    return _Custom(name, (), {"read": read, "meaning": meant})


def _converted(value: Any, annotation: Any, hook: _Hook) -> Any:
    return msgspec.convert(value, annotation, dec_hook=hook, str_keys=True)


def decode_hook(kind: Any, value: Any, read: dict[Any, Any] | None = None) -> Any:
    """Read a type that msgspec does not support: one that `readable` made, subclasses of plain types, numpy, pydantic.

    Args:
        kind: The type.
        value: Plain JSON types.
        read: For recursive calls: the results and errors for parts of the value. Without them, each level of nested
            unions would double the time.
    """
    validate: Any = getattr(kind, "model_validate_json", None)
    if validate is not None:
        # In the same way as pydantic reads JSON. Its ValidationError is a ValueError, to which msgspec adds a path.
        try:
            data = msgspec.json.encode(value)
        except UnicodeEncodeError:  # pydantic reads no JSON with lone surrogates
            return kind.model_validate(value, strict=False, **model_options(kind))
        if data.find(b"null") >= 0 and msgspec.json.decode(data) != value:  # msgspec writes NaN and infinities so
            data = json.dumps(value).encode()
        return validate(data, **model_options(kind))
    read = {} if read is None else read
    key = kind, id(value)
    if key not in read:
        hook = functools.partial(decode_hook, read=read)
        try:
            read[key] = kind.read(value, hook) if isinstance(kind, _Custom) else _decoded(kind, value, hook)
        except msgspec.ValidationError as error:
            read[key] = ValueError(str(error))  # msgspec adds the outer path
        except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
            read[key] = error
    if isinstance(read[key], Exception):
        raise read[key]
    return read[key]


def _decoded(annotation: Any, value: Any, hook: _Hook) -> Any:
    origin: Any = typing.get_origin(annotation)
    if origin in _ITERABLES:
        return _ITERABLES[origin](_converted(value, _as_list(annotation), hook))
    if is_numpy(origin or annotation):
        return as_declared(annotation, value)
    if not isinstance(annotation, type):
        return value
    kind: Any = annotation
    if issubclass(kind, enum.Enum):
        return _member(kind, value)
    for plain in _PLAIN:
        if issubclass(kind, plain):
            return kind(msgspec.convert(value, plain))
    if real := time_class(kind):  # msgspec then accepts it for freezegun's classes only
        value = msgspec.convert(value, real)
    return kind(msgspec.convert(value, str)) if is_text(kind) else value


@functools.lru_cache(MOST_CLASSES)
def _as_list(iterable: Any) -> Any:
    return readable(types.GenericAlias(list, typing.get_args(iterable)))


@functools.lru_cache(MOST_CLASSES)
def model_options(model: Any) -> dict[str, bool]:
    """Return the option that makes pydantic 2.11 and later accept a model's fields by name too."""
    known = inspect.signature(model.model_validate_json).parameters
    return {"by_alias": True, "by_name": True} if "by_name" in known else {}


def mismatch(error: Exception) -> tuple[str, str]:
    """Return msgspec's error as (path behind the value, text): ("[1].x", "expected int, got str").

    An error from a type's own code has no path: ("", "KeyError: 'USD'").
    """
    if not isinstance(error, msgspec.ValidationError):
        return "", f"{type(error).__name__}: {error}"
    path = "".join(reversed(_PLACE.findall(str(error))))  # inner ones come first
    text = " ".join(_PLACE.sub("", str(error)).replace("`", "").replace("...", "").split())
    return path, text[:1].lower() + text[1:]
