"""The exception of a step, as an entry from which later runs raise it again.

The entry's result is `[names of the classes, args, attributes]`. Attributes that cannot be stored as they are, the
cause, the members of a group and pydantic's findings are in the attribute `_PARTS`. A part begins with its form:

| form | for |
| --- | --- |
| `["plain", value]` | a value that can be stored |
| `["dict", {key: part}]` | a dict of which only some values can |
| `["list", [part]]` | a list of exceptions |
| `["error", result]` | another exception |
| `["object", names, {attribute: part}, {key: part}, truth]` | an object in an attribute, such as a response |
| `["lost"]` | anything else |
"""

from __future__ import annotations

import inspect
import json
import re
import sys
import traceback
from contextlib import suppress
from copy import deepcopy
from types import GetSetDescriptorType, MemberDescriptorType
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._base.errors import ordinary
from leveret._jobs.step_values import codec_of
from leveret._jobs.steps_format import Step
from leveret._types.overrides import overrides_of
from leveret._types.substitutes import frame_at, reader
from leveret._workflows.journal.error_substitutes import GAP, is_substitute, substitute_class, with_colon
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._types.overrides import Overrides
    from leveret._types.substitutes import Gap
    from leveret._workflows.journal.missing_classes import MissingClasses

__all__ = ["StoredError", "lost_class", "read_entry", "read_error", "with_error"]

_LARGEST_PART = 16 << 10
"""The most bytes of an exception's arguments, and of each attribute."""
_ROOM = 256 << 10
"""The bytes of all parts, after which further ones are lost."""
_MOST_PARTS = 256
"""A longer dict or list is lost, unless it can be stored as it is."""
_DEEPEST = 4
_STORED_FRAMES = 5
_PARTS = "_leveret_parts"
_MEMBERS = "__members__"
_FINDINGS = "__findings__"
_PYDANTIC = "pydantic_core._pydantic_core.ValidationError"
_LOST = ["lost"]
_NAME = re.compile(r"[^\ud800-\udfff]{0,1000}")
_OF_REQUESTS = re.compile(r"headers|hdrs|cookie|^_?req(uest)?(_info)?$", re.IGNORECASE)
_SECRET = re.compile(rf"{_OF_REQUESTS.pattern}|auth|key|token|secret|password", re.IGNORECASE)
"""Names under which an object in an attribute stores nothing."""


class StoredError(Step, omit_defaults=True):
    """The value of a `failed` entry."""

    is_final: bool = False
    """Whether more than plain steps have followed."""
    at: int = 0
    """When it was raised, in microseconds since 1970."""
    cancelled_after: float = 0
    """Set if its coroutine was cancelled: the seconds for which that run had lasted."""
    timeout: int = 0
    """Which timeout around it has cancelled it, counted from 1 for the innermost. 0: none that is known."""
    is_found: bool = False
    """Whether a wait has found it in the store. Later runs find it there too, and use only `at`."""
    is_undone: bool = False
    """Whether an undo has made it final."""
    then: str = ""
    """The name of the first call that has followed."""
    after: str = ""
    """For an exception from outside the steps, and for a cut: the name of the call before it."""
    places: list[str] = []  # noqa: RUF012 - msgspec copies it
    """The call sites of the scopes that have timed out before their first call: see `Divergence`."""
    first: str = ""
    """For the mark of an unseen timer: the first call in its event loop."""
    was_last: bool = False
    """What `CurrentJob.last_attempt` was."""
    repeats: int = 0
    """How many tries under the same name had failed before."""
    frames: str = ""
    """The end of its first traceback."""

    def origin(self) -> str:
        """Return the lines that say where it was first raised. Empty if that was not stored."""
        return self.frames and f"First raised in an earlier run:\n{self.frames}"


read_entry = msgspec.json.Decoder(StoredError).decode


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _attributes(of: object) -> dict[str, Any]:
    """Return what an object has in its dict and its slots. Runs no property, which might read from a network."""
    found = dict(getattr(of, "__dict__", {}))
    for kind in type(of).__mro__:
        if kind in {BaseException, BaseExceptionGroup}:
            continue
        for name, member in vars(kind).items():
            if isinstance(member, MemberDescriptorType | GetSetDescriptorType) and not name.startswith("__"):
                with suppress(Exception):  # it is not set
                    found[name] = member.__get__(of)
                    if found[name] is None and kind.__module__ == "builtins":  # as a file name, None would be printed
                        del found[name]
    return found


class _Writer:
    """Takes an exception apart."""

    def __init__(self) -> None:
        self._room = _ROOM
        self.overrides: Overrides = {}

    def _fits(self, value: Any) -> bool:
        with suppress(TypeError, ValueError):
            data = codec_of(Any).write(value)[0]
            if len(data) <= min(_LARGEST_PART, self._room) and not re.search(rb'(?i)(headers|cookies)":', data):
                self._room -= len(data)
                return True
        return False

    def error(self, error: Any, depth: int = 0) -> list[Any]:
        is_group = issubclass(type(error), BaseExceptionGroup)
        args = (error.message,) if is_group else error.args
        if not self._fits(args):
            args = ()
            with suppress(Exception):  # its `__str__` is the user's
                args = (str(error)[:1000].encode(errors="replace").decode(),)
        names = [_name_of(kind) for kind in type(error).__mro__]
        self._room -= len(repr(names)) + 100
        if overrides := overrides_of(error.__class__):
            self.overrides[with_colon(names[0])] = overrides
        parts = self._parts(_attributes(error), depth, _OF_REQUESTS)
        plain = {name: parts.pop(name)[1] for name, part in list(parts.items()) if part[0] == "plain"}
        if error.__cause__ is not None and depth < _DEEPEST:
            parts["__cause__"] = ["error", self.error(error.__cause__, depth + 1)]
        if is_group:
            firsts: dict[Any, Any] = {type(each): each for each in reversed(error.exceptions)}
            members = (each for each in error.exceptions if self._room > 0 or firsts[type(each)] is each)
            parts[_MEMBERS] = [self.error(each, depth) for each in members]
        if names[0] == _PYDANTIC:
            parts[_FINDINGS] = ["plain", [error.title, self._findings(error), "input_value=" not in str(error)]]
        return [names, args, plain | {_PARTS: parts} if parts else plain]

    def _findings(self, error: Any) -> list[Any]:
        """Return those of a ValidationError, which has no attributes. Large ones lose their input."""
        with suppress(ValueError):  # an input is not text
            if self._fits(findings := json.loads(error.json(include_input="input_value=" in str(error)))):
                return cast("list[Any]", findings)
        return list(filter(self._fits, json.loads(error.json(include_input=False))))

    def _parts(self, values: dict[Any, Any], depth: int, hidden: re.Pattern[str]) -> dict[Any, list[Any]]:
        named = [(name, value) for name, value in values.items() if isinstance(name, str) and _NAME.fullmatch(name)]
        self._room -= sum(len(name) + 16 for name, _ in named)
        return {
            name: _LOST if value is not None and hidden.search(name) else self._part(value, depth, hidden)
            for name, value in named
        }

    def _part(self, value: Any, depth: int, hidden: re.Pattern[str]) -> list[Any]:  # noqa: PLR0911 - one for each form
        kind: Any = type(cast("object", value))
        if issubclass(kind, _Lost):  # an inner step's stored exception has left an outer step
            return _attributes(cast("object", value)).get("_leveret_part") or _LOST
        if self._fits(value):
            return ["plain", value]
        items: Any = value if issubclass(kind, dict) else {}
        if self._room <= 0 or len(value if kind is list else items) > _MOST_PARTS:
            return _LOST
        if depth < _DEEPEST and kind is dict:
            return ["dict", self._parts(value, depth + 1, hidden)]
        if depth < _DEEPEST and kind is list and all(isinstance(each, BaseException) for each in value):
            return ["list", [self._part(each, depth, hidden) for each in value]]
        if depth < _DEEPEST and issubclass(kind, BaseException):
            return ["error", self.error(value, depth + 1)]
        if hidden is _OF_REQUESTS and kind.__module__ != "builtins":
            with suppress(Exception):  # its own code may raise anything
                parts = [self._parts(each, depth + 1, _SECRET) for each in (_attributes(value), items)]
                return ["object", list(map(_name_of, type(value).__mro__)), *parts, bool(value)]
        return _LOST


def _frames(error: BaseException) -> str:
    """Return the innermost frames that are not Leveret's. Without source lines, which may contain secrets."""
    lines = [
        f'  File "{frame.f_code.co_filename}", line {line}, in {frame.f_code.co_name}\n'
        for frame, line in traceback.walk_tb(error.__traceback__)
        if not str(frame.f_globals.get("__name__")).startswith("leveret.")
    ]
    return "".join(lines[-_STORED_FRAMES:]).encode(errors="replace").decode()


def with_error(facts: StoredError, error: BaseException) -> StoredError:
    """Return the entry of an exception."""
    writer = _Writer()
    entry = read_entry(codec_of(Any).write(writer.error(error))[0])
    facts = msgspec.structs.replace(facts, overrides=writer.overrides or None, frames=facts.frames or _frames(error))
    return msgspec.structs.replace(facts, kind="step", result=entry.result, value_type=entry.value_type)


def _subclasses(kind: type) -> Iterator[type]:
    yield kind
    below: list[type] = type.__subclasses__(kind)
    for each in below:
        yield from _subclasses(each)


def _classes(names: list[str], base: type) -> Iterator[Any]:
    """Yield the classes with these names that this process has. Imports nothing."""
    for name in names:
        module, _, last = name.rpartition(".")
        found = getattr(sys.modules.get(module), "__dict__", {}).get(last)
        if not (isinstance(found, type) and issubclass(found, base)):  # it may be inside a class or a function
            named = [each for each in _subclasses(base) if _name_of(each) == name and not is_substitute(each)]
            yield from named[-1:]
        else:
            yield found


def _gap(name: str, base: type, *, is_unusable: bool = False) -> Gap | None:
    """Tell the run that reads if it lacks a class, or has it and cannot make an object of it."""

    def find() -> Any:
        return None if is_unusable else next(_classes([name], base), None)

    if (run := reader.get()) is None or find():
        return None
    run.resolve_imports()
    return None if find() else run.gap(with_colon(name), find, has_identity=base is BaseException)


class _Lost:
    """Stands for a value that was not stored."""

    def __init__(self, step: str, path: str) -> None:
        self._leveret_place = step, path

    def _refusal(self, more: str = "", kind: type[Exception] = RuntimeError) -> Exception:
        step, path = self._leveret_place
        return final(
            kind(
                f'cannot read {path}{more} of the exception of the step "{step}": an earlier run has raised it, and '
                "only small plain values are kept, without requests and headers; read it in the step's function, and "
                "return it or raise an exception of your own"
            )
        )

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or name == "_leveret_place":
            raise AttributeError(name)
        raise self._refusal(f".{name}")

    def __getitem__(self, key: object) -> Any:
        raise self._refusal(f"[{key!r}]")

    def __bool__(self) -> bool:
        raise self._refusal()

    def __eq__(self, other: object) -> bool:
        if other is None or other is self:
            return other is self
        raise self._refusal()

    def __hash__(self) -> int:
        return id(self)

    def __repr__(self) -> str:
        return '<{1}, not kept with the step "{0}">'.format(*self._leveret_place)


class _Remains(_Lost):
    """Stands for an object of which plain values were stored. It borrows the properties and methods of its class."""

    def __init__(self, step: str, path: str, part: list[Any]) -> None:
        super().__init__(step, path)
        self._leveret_part = deepcopy(part)  # reading changes it
        _, names, attributes, items, self._leveret_truth = part
        self._leveret_gap = _gap(names[0], object)
        self._leveret_kind: Any = next(_classes(names, object), cast("Any", object))
        self._leveret_values = {name: _read(each, step, f"{path}.{name}") for name, each in attributes.items()}
        self._leveret_items = {key: _read(each, step, f"{path}[{key!r}]") for key, each in items.items()}

    def __getattr__(self, name: str) -> Any:
        if name.startswith(("__", "_leveret_")):
            raise AttributeError(name)
        if name in self._leveret_values:
            value = self._leveret_values[name]
            if type(value) is _Lost:
                raise self._refusal(f".{name}")
            return value
        found = inspect.getattr_static(self._leveret_kind, name, _LOST)
        if found is _LOST and self._leveret_gap is not None and not hasattr(self._leveret_kind, "__getattr__"):
            raise self._leveret_gap.lacks(name, frame_at(1))
        if found is vars(dict).get(name):
            return getattr(self._leveret_items, name)
        with suppress(AttributeError, TypeError):
            if found is _LOST:
                return self._leveret_kind.__getattr__(self, name)
            return found.__get__(self, self._leveret_kind) if hasattr(found, "__get__") else found
        raise self._refusal(f".{name}", AttributeError if found is _LOST else RuntimeError)

    def __getitem__(self, key: object) -> Any:
        if issubclass(self._leveret_kind, dict):
            return self._leveret_items[key]
        with suppress(AttributeError, TypeError):
            return self._leveret_kind.__getitem__(self, key)
        if self._leveret_gap is not None:
            raise self._leveret_gap.stop(f"[{key!r}]")
        return super().__getitem__(key)

    def __iter__(self) -> Iterator[Any]:
        if not issubclass(self._leveret_kind, dict):
            raise self._refusal()
        return iter(self._leveret_items)

    def __bool__(self) -> bool:
        return bool(self._leveret_truth)


def _read(part: list[Any], step: str, path: str) -> Any:
    match part[0]:
        case "plain":
            return part[1]
        case "dict":
            return {key: _read(each, step, f"{path}[{key!r}]") for key, each in part[1].items()}
        case "list":
            return [_read(each, step, path) for each in part[1]]
        case "error":
            return _error(part[1], step)
        case "object":
            return _Remains(step, path, part)
        case _:
            return _Lost(step, path)


def _validation_error(kind: Any, title: str, findings: list[Any], hides_input: bool) -> Any:  # noqa: FBT001 - as stored
    custom = sys.modules["pydantic_core"].PydanticCustomError
    for each in findings:
        each.update(loc=tuple(each["loc"]), input=each.get("input"))
        try:
            kind.from_exception_data(title, [each])
        except KeyError, TypeError:  # not one of pydantic's own types
            each["type"] = custom(each["type"], each["msg"], each.get("ctx"))
    return kind.from_exception_data(title, findings, hide_input=hides_input)


def _new(kind: Any, args: Any) -> Any:
    """Make an exception with the first `__new__` that takes its `args`."""
    for base in kind.__mro__:
        with suppress(Exception):
            if type(error := base.__new__(kind, *args)) is kind:
                return error
    return kind.__new__(kind)


def _error(result: list[Any], step: str) -> BaseException:
    names, args, attributes = result
    parts = attributes.pop(_PARTS, {})
    if members := parts.pop(_MEMBERS, None):
        args = (args[0], [_error(each, step) for each in members])
    attributes |= {name: _read(part, step, name.lstrip("_")) for name, part in parts.items()}
    gap = _gap(names[0], BaseException)
    for found in _classes(names, BaseException):
        kind = ordinary(found) if "builtins.Exception" in names else found
        if gap is not None:
            with suppress(Exception):  # the base refuses subclasses
                kind = substitute_class(gap.name, kind)
        with suppress(Exception):
            findings = attributes.pop(_FINDINGS, None)
            error: BaseException = _validation_error(kind, *findings) if findings and not gap else _new(kind, args)
            error.args = tuple(args)
            for name, value in attributes.items():
                slot = getattr(kind, name, None)
                if isinstance(slot, MemberDescriptorType | GetSetDescriptorType):
                    with suppress(AttributeError, TypeError):
                        slot.__set__(error, value)
                else:
                    vars(error)[name] = value
            if is_substitute(kind):
                object.__setattr__(error, GAP, gap)
            return error
        gap = gap or _gap(names[0], BaseException, is_unusable=True)
    return Exception(*args)


def read_error(stored: Step, step: str, classes: MissingClasses) -> BaseException:
    """Return an exception of the stored class, or a substitute of its nearest base that this process can make."""
    with classes.reading(step, stored.overrides):
        return _error(codec_of(Any).read(stored), step)


def lost_class(error: BaseException, stored: Step) -> str:
    """Return the name of the stored class if `read_error` has made only a base, which the handler may not catch."""
    name: str = msgspec.json.decode(stored.result)[0][0]
    is_same = type(error) in _classes([name], BaseException) or _name_of(type(error)) == name
    return "" if is_same and not is_substitute(type(error)) else with_colon(name)
