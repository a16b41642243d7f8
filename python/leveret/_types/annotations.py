"""Reads the parameters of functions and their annotations, as far as possible.

Names that are imported only for type checkers are missing when the program runs. Python evaluates annotations
when they are first read (PEP 649), so reading them can raise NameError.
"""

from __future__ import annotations

import inspect
import sys
import typing
from annotationlib import Format, get_annotations
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from leveret._types.aliases import expanded, unpacked
from leveret._types.batches import batching_of, hints_of_one

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable


def signature_of(function: Callable[..., Any], *, typed: bool = True) -> inspect.Signature:
    """Return the signature of a function. Use `hints_of` for its annotations.

    Unless it is `typed`, a decorator's own parameters count, because the decorator may supply or take arguments.
    """
    if not typed:
        with suppress(ValueError):  # a decorator that is written in C has none
            return inspect.signature(function, follow_wrapped=False, annotation_format=Format.STRING)
    return inspect.signature(function, annotation_format=Format.STRING)


def is_rearranged(function: Callable[..., Any], count: int, names: Iterable[str]) -> bool:
    """Tell whether a decorator must supply or take arguments of a call. Then no position names a parameter."""
    if hasattr(function, "__wrapped__"):
        try:
            signature_of(function).bind(*range(count), **dict.fromkeys(names))
        except TypeError:
            return True
    return False


def hints_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the annotations of a function, or of a batch task's job. Those that cannot be evaluated are strings."""
    hints = {name: _of_each(_expanded(hint)) for name, hint in _written_hints(function).items()}
    return hints if batching_of(function) is None else hints_of_one(hints)


def _of_each(hint: Any) -> Any:
    """Return `T` for `*args: *tuple[T, ...]`, Any for `*args: *Ts`, and other annotations as they are."""
    whole = unpacked(hint)
    if isinstance(whole, typing.TypeVarTuple):
        return Any
    return typing.get_args(whole)[0] if typing.get_args(whole)[1:] == (...,) else hint


def import_error_of(function: Callable[..., Any], name: str) -> ImportError | None:
    """Return the error of a lazy import that one annotation of a function needs."""
    with suppress(Exception):  # annotations can run any code
        try:
            hint = _written_hints(function)[name]
            expanded(eval(hint, inspect.unwrap(function).__globals__) if isinstance(hint, str) else hint)  # noqa: S307
        except ImportError as error:
            return error
    return None


def _expanded(hint: Any) -> Any:
    with suppress(Exception):  # an alias can run any code; the worker's warning will have the error
        try:
            return expanded(hint)
        except (NameError, ImportError) as error:
            return error.name or str(hint)
    return hint


def _written_hints(function: Callable[..., Any]) -> dict[str, Any]:
    with suppress(Exception):  # annotations can run any code
        return typing.get_type_hints(function, include_extras=True)
    names = getattr(function, "__globals__", {})
    return {name: _resolved(annotation, names) for name, annotation in _annotations(function).items()}


def field_hints_of(kind: type[Any]) -> dict[str, Any]:
    """Return the annotations of a class and its bases. Those that cannot be evaluated are Any."""
    hints = {name: _expanded(hint) for name, hint in written_field_hints(kind).items()}
    return {name: Any if isinstance(hint, str) else hint for name, hint in hints.items()}


def written_field_hints(kind: type[Any]) -> dict[str, Any]:
    """Return the annotations of a class and its bases with their aliases. Those that fail are strings."""
    with suppress(Exception):  # annotations can run any code
        return typing.get_type_hints(kind, include_extras=True)
    hints: dict[str, Any] = {}
    for base in reversed(kind.__mro__):
        names = {**vars(base), **getattr(sys.modules.get(base.__module__), "__dict__", {})}
        hints |= {name: _resolved(annotation, names) for name, annotation in _annotations(base).items()}
    return hints


def _annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class. Those with a name that is not defined are strings."""
    written = get_annotations(owner, format=Format.STRING)
    found = get_annotations(owner, format=Format.FORWARDREF)
    return {name: written[name] if _is_unresolved(each) else each for name, each in found.items()}


def _is_unresolved(annotation: Any) -> bool:
    return isinstance(annotation, typing.ForwardRef) or any(map(_is_unresolved, typing.get_args(annotation)))


def _resolved(annotation: Any, names: dict[str, Any]) -> Any:
    if isinstance(annotation, str):
        with suppress(Exception):
            return eval(annotation, names)  # noqa: S307 - the author's own code
    return annotation
