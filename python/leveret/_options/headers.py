"""Headers: JSON values that travel with a job, by name."""

from __future__ import annotations

import math
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, cast

if TYPE_CHECKING:
    from collections.abc import Mapping

__all__ = ["NO_HEADERS", "checked_headers"]

NO_HEADERS: Mapping[str, Any] = MappingProxyType({})
_SMALLEST, _LARGEST = -(2**63), 2**64 - 1
_SCALARS = {str, int, float, bool, type(None)}
_DEEPEST = 100
"""Levels of lists and dicts, which the wire contract allows in any line."""


def checked_headers(headers: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a copy of headers that can be sent.

    Raises:
        TypeError: If a name is not a str, or a value is not a JSON value.
        ValueError: If a value cannot be sent exactly, such as NaN.
    """
    if not hasattr(headers, "items"):
        raise TypeError(f"headers must be a dict, not {type(headers).__name__}")
    return cast("dict[str, Any]", _plain(dict(headers), "headers", 0))


def _plain(value: Any, path: str, depth: int) -> Any:
    """Return a copy of a JSON value. Raises TypeError or ValueError for anything that would not arrive equal."""
    kind = cast("type[object]", type(value))
    if kind is list or kind is dict:
        if depth > _DEEPEST:
            raise ValueError(f"{path}: it is nested more than {_DEEPEST} levels deep")
        if kind is list:
            return [_plain(each, f"{path}[{index}]", depth + 1) for index, each in enumerate(value)]
        return {_name(name, path): _plain(each, f"{path}[{name!r}]", depth + 1) for name, each in value.items()}
    if kind is str:
        _check_text(value, path)
    elif kind is int and not _SMALLEST <= value <= _LARGEST:
        raise ValueError(f"{path}: the integer does not fit in 64 bits; send it as a str")
    elif kind is float and not math.isfinite(value):
        raise ValueError(f"{path}: JSON has no {value}; leave it out, or send it as a str")
    elif kind not in _SCALARS:
        raise TypeError(f"{path}: a header must be a JSON value, not {kind.__name__}; send it as a str, for example")
    return value


def _name(name: Any, path: str) -> str:
    if type(name) is not str:
        raise TypeError(f"{path}: the names must be str, not {type(name).__name__}")
    _check_text(name, path)
    return name


def _check_text(text: str, path: str) -> None:
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{path}: {text!r} has half of a character pair, which UTF-8 cannot write") from None
