"""Finds what must travel with a value's JSON so that the value arrives as it was sent.

The value, its JSON and its annotation are walked together. Where the annotation names another type, the value is
converted, and needs nothing. Where a class has code of its own, the JSON is read as a worker would read it, and
compared with the value. `leveret._types.type_tags` reads the result.
"""

from __future__ import annotations

import copy
import datetime as dt
import enum
import json
import re
from contextlib import suppress
from contextvars import Context
from functools import cached_property
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._types import arrays, objects, substitutes
from leveret._types.class_names import find_class, find_subclass, is_findable, name_of, unfound
from leveret._types.decoding import mismatch
from leveret._types.encoding import as_read, spelled, spelled_type, to_builtins
from leveret._types.equality import changed_field, is_same
from leveret._types.leaves import NAMES, built, leaf_type
from leveret._types.objects import attributes, class_of, fields, has_own_code, is_model, is_object, origin_of, parts_of
from leveret._types.packed import is_packed
from leveret._types.shapes import ARRAYS, NOTHING, OPEN, PLAIN, Shape, shape_of, shape_of_class
from leveret._types.type_tags import as_object, restore

if TYPE_CHECKING:
    from collections.abc import Iterable

_MISSING: Any = object()
_TOO_DEEP = "it is nested too deeply for its types; send a flatter value"
_has_words = re.compile(rb'"(?:NaN|-?Infinity|leveret\.array)"').search
_SHALLOW = 100
"""A type with fewer brackets is not too deep for a job."""


class _RefusedError(TypeError):
    """A value that would not arrive as it was sent. The message starts with the path of the part."""

    path = ""

    def __str__(self) -> str:
        return f"{self.path}: {super().__str__()}".encode(errors="backslashreplace").decode()


class _UnnamedError(_RefusedError):
    """A value without an annotation, of a class that a worker could not find."""


class _InvalidError(_RefusedError):
    """A value that does not fit its annotation."""


def describer_of(annotation: Any, *, result: bool = False) -> Describer:
    """Return what finds the types of a parameter's values, or of results."""
    return Describer(shape_of(annotation), result=result)


class Describer:
    """Finds the types of values for one annotation. `bindings/encode.cpp` calls it."""

    def __init__(self, shape: Shape, *, result: bool) -> None:
        self._shape = shape
        self._result = result
        self.is_needed = not shape.is_closed
        """Whether a value that JSON can have may need a type."""
        self.of_plain_values = shape.confuses_plain_values()
        """Whether to call it for values that consist of JSON's own types too."""
        self.confused = shape.confused_scalars()
        """The plain types whose values another member of the union may take."""
        self._by_class = {
            each.kind: f'{{"as":"{each.name}"}}'
            for each in shape.members
            if each.kind in self.confused and not each.constraints
        }
        """The types that follow from the class of a value."""
        if shape.is_open:
            self._by_class = {kind: f'"{name}"' for kind, name in NAMES.items() if kind not in ARRAYS}

    def __call__(self, value: Any, data: bytes) -> str | None:  # noqa: C901, PLR0911 - shortcuts for speed
        """Return the type of a value as JSON, for the value and its JSON. None if the annotation is enough.

        None also if the JSON does not fit the annotation, which the caller checks then.

        Raises:
            TypeError: If the value would not arrive as it was sent. The message starts with the path of the part.
        """
        kind = class_of(value)
        shape = self._shape
        if kind in self._by_class:
            return self._by_class[kind]
        if kind is tuple and shape.is_open and PLAIN.issuperset(map(type, value)):
            return '"tuple"'
        if kind is shape.kind is objects.Real.datetime and not (value.fold or hasattr(value.tzinfo, "key")):
            return None
        form = msgspec.json.decode(data)
        is_flat = kind is shape.kind and shape.is_flat and not _has_words(data)
        if is_flat and len(getattr(value, "__dict__", form)) == len(form) == len(shape.at):
            return None
        walk = _Walk(data)
        try:
            found = walk.type_of(value, form, shape)
            if found is not None and not shape.is_open and not (kind is shape.kind and is_packed(form)):
                _restored(form, found, shape)
        except _InvalidError:
            if _tried(form, shape) is _MISSING:
                return None
            raise
        except _UnnamedError:
            if self._result and not walk.has_words:  # the job's work is done, and plain data is better than nothing
                return None
            raise
        except RecursionError:
            raise _RefusedError(_TOO_DEEP) from None
        return None if found is None else _written(spelled_type(found, None) if walk.has_texts else found)

    def spell(self, value: Any, data: bytes) -> tuple[Any, str | None]:
        """Return the form and the type of a value that was refused. `data` may have NaN and such. Raises TypeError."""
        try:
            form, walk, found = json.loads(data), _Walk(data), None
            try:
                found = walk.type_of(value, form, self._shape)
            except (_InvalidError, _UnnamedError) as error:
                if not self._result:
                    _restored(form, None, self._shape)  # this error has the path
                    raise
                if walk.has_words if isinstance(error, _UnnamedError) else _tried(form, self._shape) is not _MISSING:
                    raise
            if not self._result:
                _restored(form, found, self._shape)
            form, texts = spelled(form)
            found = spelled_type(found, texts)
        except RecursionError:
            raise _RefusedError(_TOO_DEEP) from None
        return form, None if found is None else _written(found)


def _written(found: Any) -> str:
    text = msgspec.json.encode(found)
    if b'"more"' in text or text.count(b"{") > _SHALLOW:
        wrong = _core.check_line(b'{"task":"t","retry_count":0,"value_types":{"args":{"0":%b}}}' % text)
        if wrong is not None:
            raise _RefusedError(f"its types do not fit into a job: {wrong[1]}")
    return text.decode()


def _tried(form: Any, shape: Shape) -> Any:
    """Return what JSON alone becomes, or `_MISSING`."""
    try:
        return shape.read(form)
    except Exception:  # noqa: BLE001 - a type's own code may raise anything
        return _MISSING


def _restored(form: Any, found: Any, shape: Shape) -> Any:
    """Return what a worker makes of a value."""
    try:
        return restore(form, found, shape)
    except RecursionError:
        raise
    except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
        invalid = _InvalidError(mismatch(error)[1])
        invalid.path = mismatch(error)[0]
        raise invalid from None


def _check_fields(value: Any, form: Any, found: Any, shape: Shape) -> None:
    """Raise if the class that a worker makes of an object would change the value of a field."""
    path = None
    with suppress(_InvalidError):  # the check of the whole value reports it
        path = changed_field(value, _restored(form, found, shape))
    if path is not None:
        error = _InvalidError(
            f"it would arrive with another value, because its object is converted to another class for the annotation "
            f"{shape.kind.__qualname__}; create the object with the annotated class, or send a dict"
        )
        error.path = path
        raise error


def _lost(value: Any) -> _RefusedError:
    return _RefusedError(
        f"a value of type {type(value).__qualname__} would not arrive as it was sent; send its data as dict, list, "
        "str or numbers"
    )


class _Walk:
    """The search for the type of one value."""

    def __init__(self, data: bytes) -> None:
        self.has_words = _has_words(data) is not None
        """Whether an array may have elements that only its type tells from text."""
        self.has_texts = False
        """Whether the type may contain an attribute that must be spelled."""
        self.annotated = True
        """False inside an object that has no annotation. The annotations of its fields convert and refuse nothing."""
        self.unusual: int = 0
        """Counts the parts whose JSON alone may be invalid although they are valid: arrays, subclasses and such."""
        self._invalid: int = 0
        """Counts the parts of objects without annotation that do not fit the annotations of their class."""
        self._inside: set[int] = set()
        self._refused: dict[tuple[Any, ...], _RefusedError] = {}
        self._unions: dict[tuple[Any, ...], tuple[Any, bool, bool, object]] = {}

    def note_invalid(self, error: _InvalidError) -> None:
        """Raise the error, unless the value has no annotation."""
        if self.annotated:
            raise error
        self._invalid += 1

    def type_of(self, value: Any, form: Any, shape: Shape) -> Any:  # noqa: PLR0911 - one for each kind
        """Return the type of a value in its JSON form. None if JSON and the annotation are enough."""
        kind = class_of(value)
        if issubclass(kind, substitutes.Substitute) and (kept := substitutes.kept_type(value, form, shape)):
            return kept
        if shape.is_open:
            if kind in ARRAYS and PLAIN.issuperset(map(type, value)):
                return NAMES.get(kind)
            return None if kind in PLAIN else self._own(value, form, shape)
        if (kind in PLAIN and not shape.is_ambiguous) or (shape.is_closed and not self.has_words):
            return None
        if kind is shape.kind and shape.has_fields:
            return self._of_object(value, form, shape)
        if objects.stand_in_of(kind) is not None:
            return self.type_of(_stand_in(value), form, shape)
        members = shape.admitting(kind)
        if shape.is_union:
            return (self._of_union_once if members[1:] else self._of_union)(value, form, shape, members)
        if members:
            return self._own(value, form, members[0])
        return self._converted(
            value, form, next(each for each in shape.members if len(shape.members) == 1 or each.kind is not type(None))
        )

    def _of_union_once(self, value: Any, form: Any, shape: Shape, members: list[Shape]) -> Any:
        """Each member of an enclosing union asks again. Without this memory, each level would double the time."""
        key, unusual, invalid = (id(value), id(form), shape, self.annotated), self.unusual, self._invalid
        if key not in self._unions:
            try:
                found = self._of_union(value, form, shape, members)
            except _RefusedError as error:
                found = error
            alive = value, form  # so that no other object gets their ids
            self._unions[key] = found, self.unusual > unusual, self._invalid > invalid, alive
        found, is_unusual, is_invalid, _ = self._unions[key]
        self.unusual += is_unusual
        self._invalid += is_invalid
        if isinstance(found, _RefusedError):
            raise copy.copy(found)
        return found

    def _of_union(self, value: Any, form: Any, shape: Shape, members: list[Shape]) -> Any:
        fitting: list[tuple[Shape, Any]] = []
        for member in members:
            if member.has_fields:  # its class decides
                fitting.insert(0, (member, self._own(value, form, member)))
                break
            with suppress(_InvalidError):
                found = self._own(value, form, member)
                if is_same(value, _restored(form, found, member)):
                    fitting.insert(0, (member, found))
                    break
                fitting.append((member, found))
        if fitting:
            member, found = fitting[0]
            if found is None and (not shape.is_ambiguous or is_same(value, _tried(form, shape))):
                return None
        else:
            member = next(iter(shape.admitting(type(_tried(form, shape)))), NOTHING)
            found = self._converted(value, form, member)
            if found is None:
                return None
        return {**as_object(found), "as": member.name}

    def _converted(self, value: Any, form: Any, member: Shape) -> Any:
        """Return the types of the parts of a value that the annotation makes something else of."""
        if arrays.is_numpy(type(value)):
            if is_packed(form) or (arrays.needs_type(value) and (value.dtype.kind != "f" or spelled(form)[1] is None)):
                raise _RefusedError("its elements can be sent only as NumPy's types; annotate it with one")
            return None
        found = self._of_converted_parts(value, form, member)
        if self.annotated and member.has_fields and (is_model(member.kind) or is_object(class_of(value))):
            _check_fields(value, form, found, member)
        return found

    def _of_converted_parts(self, value: Any, form: Any, member: Shape) -> Any:
        if is_model(member.kind) and issubclass(type(value), dict):  # the model gets the dict as it is
            with suppress(_UnnamedError):
                return self._of_parts(value, form, OPEN, None)
        return self._of_parts(value, form, NOTHING if is_model(member.kind) else member, None)

    def _own(self, value: Any, form: Any, shape: Shape) -> Any:  # noqa: PLR0911 - one for each kind
        """Return the type of a value that arrives with its own class. `shape` is open, or admits the value."""
        kind = class_of(value)
        if kind in NAMES and kind not in ARRAYS and shape.is_open:  # the usual case, without the questions below
            return NAMES[kind]
        if shape.is_closed:
            return self._converted(value, form, shape)
        if arrays.is_numpy(kind):
            return self._of_array(value, form, shape)
        if is_object(kind) and shape.container is None:
            found = self._of_object(value, form, shape)
            if self.annotated and shape.has_fields and kind is not shape.kind and not is_findable(kind):
                _check_fields(value, form, found, shape)  # a worker takes the newest class of this name
            return found
        if objects.stand_in_of(kind) is not None:
            return self.type_of(_stand_in(value), form, shape)
        if issubclass(kind, (*ARRAYS, dict)) and (shape.is_open or shape.container is not None):
            base = next((each for each in ARRAYS[1:] if issubclass(kind, each)), shape.container)
            return self._of_parts(value, form, shape, None if base is shape.container else NAMES[base])
        return self._of_leaf(value, form, shape)

    def _of_leaf(self, value: Any, form: Any, shape: Shape) -> Any:
        kind = class_of(value)
        if not shape.is_open and is_same(value, _tried(form, shape)):
            return None
        is_plain, is_enum = issubclass(kind, (str, int, float)), issubclass(kind, enum.Enum)
        if is_plain and not is_enum and kind is shape.kind and kind not in PLAIN:
            return self._of_state(value, form, shape)
        own = leaf_type(value)
        if is_enum and not is_findable(kind):
            if not (is_plain and shape.is_open):
                raise _UnnamedError(unfound(kind))
            own = None
        if (own is None and is_plain) or kind is objects.Real.datetime or kind is dt.time:
            return own
        with suppress(Exception):  # a type's own code may raise anything
            if is_same(value, arrived := built(own, form)) or value == arrived:
                self.unusual += 1
                return own
        raise _lost(value)

    def _of_array(self, value: Any, form: Any, shape: Shape) -> Any:
        self.unusual += 1
        try:
            said = arrays.type_of(value)
        except TypeError as error:
            raise _RefusedError(str(error)) from None
        if arrays.is_numpy(shape.kind) and not arrays.has_dtype_of(value.dtype, shape.annotation):
            raise _RefusedError(f"its dtype is {value.dtype}, which the annotation does not allow; use astype()")
        if value.dtype.hasobject and (items := self.type_of(value.tolist(), form, OPEN)) is not None:
            said["items"] = items
        if value.dtype.kind not in "biuf":
            with suppress(Exception):  # NumPy raises many kinds
                if is_same(value, restore(form, msgspec.json.decode(msgspec.json.encode(said)), OPEN)):
                    return said
            raise _RefusedError(f"values of dtype {value.dtype} would not arrive as they were sent; use astype()")
        return said

    def _of_parts(self, value: Any, form: Any, shape: Shape, own: Any) -> Any:
        """Return the shortest form of a type together with the types of the value's parts."""
        types: dict[str, Any] = {}
        count, at, other = 0, shape.at, shape.each
        is_simple = not other.is_ambiguous and not any(each.is_ambiguous for each in at.values())
        for count, (place, each, part) in enumerate(_parts(value, form), 1):  # noqa: B007 - how many there were
            if is_simple and type(each) in PLAIN:
                continue
            name = str(place)
            try:
                found = self.type_of(each, part, at.get(name, other))
            except _RefusedError as error:
                error.path = (f"[{name}]" if issubclass(type(form), list) else f".{name}") + error.path
                raise
            if found is not None:
                types[name] = found
        said: dict[str, Any] = {} if own is None else {"is": own}
        is_dict = issubclass(type(value), dict)
        if (
            is_dict
            and (shape.keys.is_union or not shape.keys.is_closed)
            and (keys := _of_keys(value, form, shape.keys))
        ):
            said["keys"] = keys
        if types:
            first = next(iter(types.values()))
            alike = len(types) == count and all(each == first for each in types.values())
            said.update({"each": first} if alike else {"at": types})
        return own if said.keys() == {"is"} else said or None

    def _of_object(self, value: Any, form: Any, shape: Shape) -> Any:
        kind = class_of(value)
        own, is_open = None, shape.is_open
        is_usual = kind is shape.kind and self.annotated and not self.has_words
        if is_usual and shape.is_flat and len(getattr(value, "__dict__", form)) == len(form) == len(shape.at):
            return None
        if kind is not shape.kind and (origin_of(kind) is not origin_of(shape.kind) or shape.kind is origin_of(kind)):
            _check_findable(kind, shape)
            own, shape = ["class", name_of(kind)], shape_of_class(kind)
            self.unusual += 1
        if id(value) in self._inside:
            raise _RefusedError("it contains itself; send a flatter value")
        self._inside.add(id(value))
        annotated, self.annotated = self.annotated, self.annotated and not is_open
        try:
            is_simple = self.annotated and not is_model(kind) and not has_own_code(kind)
            if is_simple and len(attributes(value)) == len(shape.at) and shape.at.keys() <= parts_of(form).keys():
                return self._of_parts(value, form, shape, own)
            invalid = self._invalid
            said = self._of_state_or_fields(value, form, shape)
            if is_open and self._invalid > invalid:
                said = {**(said or {}), "invalid": True}
            return own if said is None else said if own is None else {"is": own, **said}
        finally:
            self.annotated = annotated
            self._inside.discard(id(value))

    def _of_state_or_fields(self, value: Any, form: Any, shape: Shape) -> dict[str, Any] | None:
        """Return an object's state. If that cannot travel, its class may still make it from fields with their types."""
        try:
            return self._of_state(value, form, shape)
        except _InvalidError, _UnnamedError:
            raise
        except _RefusedError:
            with suppress(_RefusedError):
                said: dict[str, Any] | None = self._of_parts(value, form, shape, None)
                if is_same(value, _restored(form, said, shape), only_fields=True):
                    return said
            raise

    def _of_state(self, value: Any, form: Any, shape: Shape) -> dict[str, Any] | None:
        """Return what a worker must put into the object after its class has made it from JSON."""
        # Each enclosing object tries several ways. Without this memory, each level would triple the time.
        key = id(value), shape.kind, self.annotated
        if not self._refused or (*key, repr(form)) not in self._refused:
            try:
                return self._find_state(value, form, shape)
            except _RefusedError as error:
                self._refused[*key, repr(form)] = error
        raise copy.copy(self._refused[*key, repr(form)])

    def _find_state(self, value: Any, form: Any, shape: Shape) -> dict[str, Any] | None:
        unusual = self.unusual
        state = _State(self, form, shape)
        if not is_object(shape.kind) and value != state.arrived:  # a subclass of a plain type that converts
            state.arrived, state.there = _MISSING, {}
        for name, each in attributes(value).items():
            try:
                state.add(name, each)
            except _RefusedError as error:
                error.path = f".{name}{error.path}"
                raise
        said = state.described(value)
        if state.arrived is _MISSING:
            # Its own code may refuse what it has converted, and its JSON may lack a field. Otherwise it is invalid.
            if shape.is_readable and not (has_own_code(shape.kind) or state.more or self.unusual > unusual):
                self.note_invalid(_InvalidError("it does not fit the annotations of its class"))
            self.unusual += 1
            if not is_same(value, _restored(form, said, shape)):
                raise _lost(value)
        return said


class _State:
    """The attributes of one object that need more than its class and its JSON."""

    def __init__(self, walk: _Walk, form: Any, shape: Shape) -> None:
        self._walk = walk
        self._form = form
        self._shape = shape
        self._parts = parts_of(form, shape.kind)
        self._keys = {each.name: each.key for each in fields(shape.kind)}
        self._is_model = is_model(shape.kind)
        self._kept: dict[str, Any] = {}
        self.more: dict[str, Any] = {}
        self.arrived = _tried(form, shape)
        self.there = {} if self.arrived is _MISSING else attributes(self.arrived)

    def add(self, name: str, value: Any) -> None:
        """Note an attribute, if it needs that."""
        is_field = name in self._keys or (self._is_model and name in self._parts)
        key = self._keys.get(name, name) if is_field else None
        agrees = name in self.there and is_same(value, self.there[name], remade=key not in self._parts)
        if agrees and not (self._may_differ(key, value) or substitutes.has_substitute(value)):
            return
        if agrees and not is_field and name.startswith("_") and is_same(value, self._elsewhere.get(name, _MISSING)):
            return  # a worker makes its own, and it may be a secret from the settings
        # `==` ignores what a dataclass has outside of its fields, such as a connection.
        is_needed = not agrees and (is_field or self._is_model or self.arrived is _MISSING)
        try:
            self._carry(name, key, value)
            if not is_needed and name in self.more:
                _written(spelled({"more": self.more})[0] if self._walk.has_texts else {"more": self.more})
        except _RefusedError:
            if is_needed:
                raise
            self.more.pop(name, None)

    @cached_property
    def _elsewhere(self) -> dict[str, Any]:
        """The attributes that the class makes without the sender's context variables."""
        made = Context().run(_tried, self._form, self._shape)
        return {} if made is _MISSING else attributes(made)

    def _may_differ(self, key: str | None, value: Any) -> bool:
        """Return whether the class's code may give an attribute another value in a worker: a date, a host, a user."""
        kind = class_of(value)
        if key is None:
            return has_own_code(self._shape.kind) and not (issubclass(kind, (*ARRAYS, dict)) or is_object(kind))
        return has_own_code(self._shape.kind) or (self._is_model and key not in self._parts)

    def _carry(self, name: str, key: str | None, value: Any) -> None:
        shape = OPEN if key is None else self._shape.at.get(key, OPEN)
        if key in self._parts:
            with suppress(_RefusedError):  # the model may write it in a form of its own
                found = self._walk.type_of(value, self._parts[key], shape)
                rebuilt = _restored(self._parts[key], found, shape)
                if is_same(value, rebuilt, only_fields=self._is_model):
                    self._kept[key] = found
                    return
                if self._walk.annotated and not self._is_model and is_same(self.there.get(name, _MISSING), rebuilt):
                    return  # the field's annotation converts it
            if name in self.there and is_same(value, self.there[name]) and not substitutes.has_substitute(value):
                return
        self.more[name] = self._whole(value, shape)

    def _whole(self, value: Any, shape: Shape) -> dict[str, Any]:
        """Return an attribute with its own JSON."""
        try:
            form = as_read(to_builtins(value))
            self._walk.has_texts |= spelled(form)[1] is not None
        except TypeError, ValueError, RecursionError:
            raise _lost(value) from None
        for each in dict.fromkeys([shape, OPEN]):
            try:
                found = self._walk.type_of(value, form, each)
                if is_same(value, _restored(form, found, each), remade=True):
                    return (
                        {"value": form}
                        | ({"type": found} if found else {})
                        | ({"open": True} if each is not shape else {})
                    )
            except _InvalidError as error:
                if self.arrived is _MISSING:
                    self._walk.note_invalid(error)
        raise _lost(value)

    def described(self, value: Any) -> dict[str, Any] | None:
        """Return the type of the object without its class."""
        state: dict[str, Any] = {}
        if self._kept:
            state["keep"] = True if len(self._kept) == len(self._parts) else list(self._kept)
        if self.more:
            state["more"] = self.more
        if self._is_model and (self.arrived is _MISSING or value.model_fields_set != self.arrived.model_fields_set):
            state["given"] = sorted(value.model_fields_set)
        if self.arrived is _MISSING:
            state["unchecked"] = True
        types = {key: each for key, each in self._kept.items() if each is not None}
        return ({"at": types} if types else {}) | {"state": state} if state else None


def _parts(value: Any, form: Any) -> Iterable[tuple[Any, Any, Any]]:
    """Return the place, the value and the JSON of each part of a value."""
    kind = class_of(value)
    if issubclass(kind, (*ARRAYS, dict)):
        is_dict = issubclass(kind, dict)
        if not issubclass(type(form), dict if is_dict else list) or len(form) != len(value):
            raise _lost(value)
        if is_dict:
            return zip(form, value.values(), form.values(), strict=True)
        return zip(range(len(form)), value, form, strict=True)
    if not is_object(kind):
        return ()
    parts = parts_of(form)
    return [(each.key, getattr(value, each.name, None), parts[each.key]) for each in fields(kind) if each.key in parts]


def _stand_in(value: Any) -> Any:
    replace: Any = objects.stand_in_of(class_of(value))
    try:
        return replace(value)
    except TypeError as error:
        raise _RefusedError(str(error)) from None


def _of_keys(value: Any, form: Any, shape: Shape) -> Any:
    """Return the type of a dict's keys, or of those that are not strings."""
    types = {name: found for key, name in zip(value, form, strict=True) if (found := _of_key(key, shape)) is not None}
    if not types:
        return None
    first = next(iter(types.values()))
    alike = len(types) == len(value) and all(each == first for each in types.values())
    return first if alike else {"at": types}


def _of_key(key: Any, shape: Shape) -> Any:
    kind = class_of(key)
    if kind is str:
        return "str" if shape.is_union else None
    if not issubclass(kind, enum.Enum) or is_findable(kind):
        own = leaf_type(key)
        if own is not None:
            return own
    elif shape.is_open and not issubclass(kind, (str, int)):
        raise _UnnamedError(unfound(kind))
    return "int" if hasattr(kind, "__index__") else None


def _check_findable(kind: Any, shape: Shape) -> None:
    """Raise unless a worker that has the annotation can find a subclass of it."""
    if is_findable(kind):
        return
    if shape.is_open:
        raise _UnnamedError(unfound(kind))
    base, name = origin_of(shape.kind), name_of(kind)
    if shape.has_fields and not issubclass(kind, base):  # one of the two was defined again
        return
    # A function or a notebook that defines both classes does so in the worker too.
    if is_findable(shape.kind) or (find_subclass(base, name) is not kind and find_class(name) is None):
        raise _RefusedError(unfound(kind))
