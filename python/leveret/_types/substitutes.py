"""What a workflow gets for a stored value or exception whose class this process has not loaded.

A *substitute* works as the stored data, or as the nearest base class that is loaded. What only the missing class could
answer stops the job. If the class has been loaded since, the real object answers.
"""

from __future__ import annotations

import copy
import functools
import sys
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Protocol

from leveret._types.class_names import find_class
from leveret._types.encoding import to_builtins
from leveret._types.objects import MOST_CLASSES, attributes, class_of, is_object

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

    from leveret._types.shapes import Shape

__all__ = [
    "Gap",
    "Substitute",
    "frame_at",
    "gap_of",
    "has_substitute",
    "kept_type",
    "on_plain_data",
    "package_of",
    "reader",
    "stored_class",
    "substitute",
]

frame_at = sys._getframe  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - documented
_NOTHING: Any = object()
_OF_OBJECTS = {"__dict__", "__dataclass_fields__", "__struct_fields__", "__slots__", "__match_args__"}
_CONTAINERS: set[Any] = {dict, list, tuple, set, frozenset}
_ORDER = ("lt", "le", "gt", "ge")
_OF_REAL = {f"__{each}__" for each in ("eq", "ne", "bool", "str", "repr", "format", *_ORDER)}
"""The special methods for which the real object goes before the data."""
_ARITHMETIC = ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor")
_OPERATORS = {f"__{side}{each}__" for each in _ARITHMETIC for side in ("", "r")}
_OF_CONTAINERS = {"__len__", "__iter__", "__contains__", "__getitem__"}


class Gap(Protocol):
    """A class that one run lacks."""

    name: str
    find: Callable[[], object]
    """Returns the class if it is loaded by now."""

    def check(self, attribute: str, base: type) -> None:
        """Stop the job if the class is known to define this otherwise than `base`. Else record the doubt."""

    def lacks(self, attribute: str, caller: FrameType, *, is_listed: bool = False) -> BaseException:
        """Return what to raise for an attribute that is not there. `is_listed`: the class's own ones are stored."""
        ...

    def stop(self, use: str) -> BaseException:
        """Halt the run, and return what to raise."""
        ...


class Reader(Protocol):
    """A run that reads a stored value."""

    @property
    def converts(self) -> bool:
        """Whether the value was written without the annotation, so that its class need not be a subclass of that."""
        ...

    def resolve_imports(self) -> None:
        """Load what the task's module imports lazily."""

    def gap(self, name: str, find: Callable[[], object], *, has_identity: bool = False) -> Gap:
        """Record a missing class. `has_identity`: code tells its objects apart without asking them, as with `is`."""
        ...


reader: ContextVar[Reader | None] = ContextVar("leveret.reader", default=None)
"""Without one, a value of a missing class is plain data."""
on_plain_data: ContextVar[Callable[[str, str], None] | None] = ContextVar("leveret.on_plain_data", default=None)
"""What warns of that, with the name of the class and what the value becomes."""


def stored_class(name: str) -> Any:
    """Do what `find_class` does. For a workflow, resolve its lazy imports if the class is missing."""
    if (found := find_class(name)) is None and (run := reader.get()) is not None:
        run.resolve_imports()
        return find_class(name)
    return found


def package_of(frame: FrameType) -> str:
    """Return the top-level package whose code a frame runs."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


@dataclass
class _Origin:
    gap: Gap
    reader: Reader
    form: Any
    described: Any
    restore: Callable[[], Any]
    held: Any = _NOTHING
    """The data, if the substitute is not an instance of its type: None, a bool, or an object of the annotated class."""
    held_form: Any = None
    hash: int | None = None
    made: Any = _NOTHING
    assigned: tuple[tuple[str, Any], ...] = ()

    def real(self) -> Any:
        """Return the real object if its class is loaded by now."""
        if self.made is _NOTHING and find_class(self.gap.name) is not None:
            token = reader.set(self.reader)
            with suppress(Exception):  # the class has changed
                self.made = self.restore()
                for name, value in self.assigned:
                    setattr(self.made, name, value)
            reader.reset(token)
        return self.made


def _origin(value: Any) -> _Origin:
    found: _Origin = object.__getattribute__(value, "_leveret_origin")
    return found


def gap_of(value: Any) -> Gap | None:
    """Return the missing class if a value is a substitute."""
    return _origin(value).gap if issubclass(type(value), Substitute) else None


def has_substitute(value: Any) -> bool:
    """Return whether a value or one of its parts is a substitute."""
    left: list[Any] = [value] if _class.cache_info().currsize else []
    seen: set[int] = set()
    while left:
        kind = class_of(each := left.pop())
        if Substitute in kind.__mro__:
            return True
        if id(each) not in seen:
            seen.add(id(each))
            left += attributes(each).values() if is_object(kind) else each if kind in _CONTAINERS else ()
            left += each.values() if kind is dict else ()
    return False


def _data(value: Any) -> Any:
    if (held := _origin(value).held) is not _NOTHING:
        return held
    base = class_of(value).__bases__[-1]
    return value.copy() if base is dict else base.__getnewargs__(value)[0]


def _of_data(value: Any, name: str) -> Any:
    held = _origin(value).held
    return getattr(super(Substitute, value) if held is _NOTHING else held, name, _NOTHING)


class _Fields:
    """`dataclasses.asdict` and its like ask the class of an object, and raise a TypeError that a handler may catch."""

    def __get__(self, _instance: object, owner: type) -> Any:
        caller = frame_at(1)
        given = [each for each in caller.f_locals.values() if type(each) is owner] if _is_dataclasses(caller) else []
        for origin in map(_origin, given):
            for known in (origin.real(), origin.held):
                if known is not _NOTHING:
                    return known.__dataclass_fields__
            if caller.f_back and caller.f_back.f_code.co_name in {"asdict", "astuple", "replace"}:
                raise origin.gap.stop("the fields")
        raise AttributeError("__dataclass_fields__")


def _is_dataclasses(frame: FrameType) -> bool:
    return package_of(frame) == "dataclasses"


class Substitute:
    """The first base of each substitute for a value. The second is the type of its data."""

    __dataclass_fields__ = _Fields()

    def __new__(cls, *args: Any) -> Any:
        """Return plain data to code that copies a container by calling its type."""
        return cls.__bases__[-1](*args)

    def __getattribute__(self, name: str) -> Any:
        origin, caller = _origin(self), frame_at(1)
        if package_of(caller) == "leveret" or (name.startswith("__") and name not in {*_OF_OBJECTS, "__class__"}):
            return object.__getattribute__(self, name)
        if (real := origin.real()) is not _NOTHING:
            found = getattr(real, name, _NOTHING)
            return getattr(super(), name) if found is _NOTHING else found
        if name == "__class__":
            return class_of(origin.held) if is_object(class_of(origin.held)) else type(self)
        if origin.held is not _NOTHING and name in attributes(origin.held):
            return getattr(origin.held, name)
        # A field goes before a method of the data, as in `order.items`. The fields of a tuple have no stored names.
        fields: Any = origin.form if class_of(origin.form) is dict else ("count", "index") * (type(origin.form) is list)
        if name in fields:
            raise origin.gap.stop(f".{name}")
        if (found := _of_data(self, name)) is _NOTHING:
            raise origin.gap.lacks(name, caller)
        origin.gap.check(name, class_of(origin.held))
        return found

    def __setattr__(self, name: str, value: object) -> None:
        origin = _origin(self)
        if not is_object(class_of(origin.held)):
            raise origin.gap.stop(f".{name}")
        setattr(origin.held, name, value)
        origin.assigned = (*origin.assigned, (name, value))
        if origin.made is not _NOTHING:
            setattr(origin.made, name, value)

    def __hash__(self) -> int:
        origin = _origin(self)
        if origin.hash is None:
            try:
                origin.hash = hash(_data(self) if (real := origin.real()) is _NOTHING else real)
            except TypeError:  # the dict of a frozen dataclass
                origin.hash = hash(repr(origin.form))
        return origin.hash

    def __copy__(self) -> Any:
        return _made(copy.copy(_data(self)), replace(_origin(self), made=_NOTHING))

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return _made(copy.deepcopy(_data(self), memo), replace(_origin(self), made=_NOTHING))

    def __reduce_ex__(self, _protocol: object) -> Any:
        return copy.copy, (_data(self) if (real := _origin(self).real()) is _NOTHING else real,)

    def __json__(self) -> Any:
        """Return what is sent for held data: with the fields that the annotated class lacks, unless it was changed."""
        origin = _origin(self)
        return origin.form if to_builtins(origin.held) == origin.held_form else origin.held


def _special(name: str) -> Callable[..., Any]:
    def method(self: Any, *args: Any) -> Any:
        origin = _origin(self)
        is_own = package_of(frame_at(1)) == "leveret"
        if (real := origin.real()) is not _NOTHING and (name in _OF_REAL or not is_own):
            if name == "__bool__":
                return bool(real)
            others = [_origin(each).real() if gap_of(each) else each for each in args]
            if hasattr(real, name) and (result := getattr(real, name)(*others)) is not NotImplemented:
                return result
        elif not is_own:
            origin.gap.check(name, class_of(origin.held))
        return _answer(self, name, args)

    return method


def _answer(value: Any, name: str, args: tuple[Any, ...]) -> Any:
    """Return what the data answers to a special method."""
    origin = _origin(value)
    if name == "__bool__":
        return (origin.form == {} and origin.held is _NOTHING) or bool(_data(value))
    if name in {"__eq__", "__ne__"}:
        data, other = _data(value), _data(args[0]) if gap_of(args[0]) else args[0]
        if issubclass(type(value), tuple) and class_of(other) is list:
            data = list(data)
        is_other_class = gap_of(args[0]) not in {None, origin.gap} and type(origin.form) is dict
        return (not is_other_class and data == other) == (name == "__eq__")
    found = _of_data(value, name)
    result = NotImplemented if found is _NOTHING else found(*args)
    if result is NotImplemented and (found is _NOTHING or gap_of(args[0])):
        raise origin.gap.stop(name)
    return result


@functools.lru_cache(MOST_CLASSES)
def _class(name: str, base: type, held: type) -> Any:
    """Return a class with the name of the missing one. Numbers and texts get no operators that they do not have."""
    names = _OF_REAL | {each for each in _OF_CONTAINERS if hasattr(held, each)}
    names |= _OPERATORS if base in {dict, object} else set[str]()
    module, _, path = name.partition(":")
    members = {"__module__": module, "__qualname__": path, "__hash__": Substitute.__hash__}
    return type(path.rpartition(".")[2], (Substitute, base), {**members, **{each: _special(each) for each in names}})


def _made(data: Any, origin: _Origin) -> Any:
    kind: Any = tuple if class_of(data) is list else class_of(data)
    base: Any = kind if kind in {dict, tuple, str, int, float} else object
    made = base.__new__(_class(origin.gap.name, base, kind), *([] if base is object else [data]))
    if base is dict:
        vars(dict)["update"](made, data)
    elif base is object:
        origin.held = data
    object.__setattr__(made, "_leveret_origin", origin)
    return made


def substitute(data: Any, form: Any, said: dict[str, Any], restore: Callable[[], Any]) -> Any:
    """Return the substitute for a value if a workflow reads it, and else the data.

    Args:
        data: What this process makes of the value without its class.
        form: Its JSON.
        said: Its type.
        restore: Reads it again.
    """
    sort, name = said["is"]
    if (run := reader.get()) is None:
        if (warn := on_plain_data.get()) and not is_object(class_of(data)):
            warn(name, "plain data")
        return data
    held_form = to_builtins(data) if is_object(class_of(data)) else form
    if run.converts and is_object(class_of(data)) and (type(form) is not dict or {*form} <= {*held_form}):
        return data
    gap = run.gap(name, functools.partial(find_class, name), has_identity=sort == "enum")
    described = said["is"] if len(said) == 1 else said
    return _made(data, _Origin(gap, run, form, described, restore, held_form=held_form))


def kept_type(value: Any, form: Any = _NOTHING, shape: Shape | None = None) -> Any:
    """Return the stored type of a substitute that is written again. None if it was changed, or is converted."""
    origin = _origin(value)
    is_admitted = shape is None or shape.is_open or (is_object(kind := class_of(origin.held)) and shape.admitting(kind))
    return origin.described if is_admitted and (form is _NOTHING or repr(form) == repr(origin.form)) else None
