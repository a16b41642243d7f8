"""The exception of a step, as an entry from which later runs raise it again."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._jobs.step_values import codec_of
from leveret._jobs.steps_format import Step, read_step

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["led_to", "read_error", "write_error"]

_LARGEST_PART = 16 << 10
"""The most bytes of an exception's arguments, and of each attribute."""


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _can_be_kept(value: Any) -> bool:
    with suppress(TypeError, ValueError):
        return len(codec_of(Any).write(value)[0]) <= _LARGEST_PART
    return False


def write_error(error: Exception) -> bytes:
    """Return the entry: the names of the exception's classes, and those arguments and attributes that can be stored."""
    args = error.args if _can_be_kept(error.args) else (str(error)[:1000].encode(errors="replace").decode(),)
    attributes = {name: value for name, value in list(vars(error).items())[:32] if _can_be_kept(value)}
    parts = [[_name_of(kind) for kind in type(error).__mro__], args, attributes]
    kept = read_step(codec_of(Any).write(parts)[0])
    return msgspec.json.encode(msgspec.structs.replace(kept, kind="step"))


def _classes(kind: type[Exception]) -> Iterator[type[Exception]]:
    yield kind
    for each in type.__subclasses__(kind):
        yield from _classes(each)


def read_error(kept: Step) -> Exception:
    """Return an exception of the kept class, or of its nearest base that this process has. Imports nothing."""
    names, args, attributes = codec_of(Any).read(kept)
    known = {_name_of(kind): kind for kind in _classes(Exception)}
    for kind in (known[name] for name in names if name in known):
        # Without `__init__`, whose parameters often differ from `args`.
        with suppress(Exception):
            error = kind.__new__(kind, *args)
            error.args = tuple(args)
            vars(error).update(attributes)
            return error
    return Exception(*args)


def led_to(cause: BaseException, error: BaseException | None) -> bool:
    """Tell whether `error` is `cause`, contains it, or was raised while it was handled."""
    seen: set[int] = set()
    left: list[Any] = [error]
    while left:
        each = left.pop()
        if each is cause:
            return True
        if each is not None and id(each) not in seen:
            seen.add(id(each))
            left += [each.__cause__, each.__context__]
            left += each.exceptions if issubclass(type(each), BaseExceptionGroup) else ()
    return False
