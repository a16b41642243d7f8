"""Reads the parameters of functions and their annotations, as far as possible.

Names that are imported only for type checkers are missing when the program runs. Python 3.14 and later evaluate
annotations when they are first read (PEP 649), so reading them can raise NameError.
"""

from __future__ import annotations

import inspect
import sys
import typing
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["hints_of", "signature_of"]


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a function. Use `hints_of` for its annotations."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def hints_of(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the annotations of a function. Those that cannot be evaluated are strings."""
    with suppress(Exception):  # annotations can run any code
        return typing.get_type_hints(function, include_extras=True)
    return {name: _resolved(annotation, function) for name, annotation in _annotations(function).items()}


def _annotations(function: Callable[..., Any]) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(function, format=Format.FORWARDREF)
    return inspect.get_annotations(function)


def _resolved(annotation: Any, function: Any) -> Any:
    if isinstance(annotation, typing.ForwardRef):
        return annotation.__forward_arg__
    if isinstance(annotation, str):
        with suppress(Exception):
            return eval(annotation, function.__globals__)  # noqa: S307 - the author's own code
    return annotation
