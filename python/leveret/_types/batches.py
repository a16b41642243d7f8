"""The function of a batch task takes and returns lists. Its jobs have the types of their elements."""

from __future__ import annotations

import functools
import types
import typing
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable

_MARK = "_leveret_batch"


class Batching(NamedTuple):
    """When a call of a batch task begins, and with which jobs."""

    size: int
    wait_ms: int
    group_by: str | None


def with_batching(function: Any, batching: Batching) -> Any:
    """Return a marked copy of a function. The function itself may also be used for another task, or in a step."""
    copy: Any = types.FunctionType(
        function.__code__, function.__globals__, function.__name__, function.__defaults__, function.__closure__
    )
    functools.update_wrapper(copy, function)
    copy.__kwdefaults__ = function.__kwdefaults__
    if getattr(function, "__annotate__", None) is None:  # `update_wrapper` copies only annotations that are deferred
        copy.__annotations__ = function.__annotations__
    setattr(copy, _MARK, (copy, batching))
    return copy


def batching_of(function: Callable[..., Any]) -> Batching | None:
    """Return what `with_batching` has given a function. None for all others, also for those that wrap it."""
    marked, batching = getattr(function, "__dict__", {}).get(_MARK, (None, None))
    return batching if marked is function else None


def hints_of_one(hints: dict[str, Any]) -> dict[str, Any]:
    """Return the annotations for one job, given those of the function."""
    found = {name: _element(hint) for name, hint in hints.items()}
    if typing.get_origin(returns := found.get("return")) in {typing.Union, types.UnionType}:
        results = [each for each in typing.get_args(returns) if not _is_exception(each)]
        found["return"] = functools.reduce(lambda union, each: union | each, results) if results else Any
    elif _is_exception(returns):
        found["return"] = Any
    return found


def _element(hint: Any) -> Any:
    from leveret._types.aliases import unfolded

    if isinstance(hint, str) or hint is None or hint is type(None):
        return hint
    with suppress(Exception):  # an alias can run any code
        hint = unfolded(hint)
    origin, inner = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return _element(inner[0])
    is_list = isinstance(origin, type) and (origin is list or origin.__module__ == "collections.abc")
    return inner[0] if (is_list and len(inner) == 1) or (origin is tuple and inner[1:] == (...,)) else Any


def _is_exception(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, BaseException)
