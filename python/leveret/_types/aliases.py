"""Replaces the aliases of `type` statements by what they stand for, and type variables by their types.

An alias that contains itself cannot be written out. `expanded` leaves it, `unfolded` opens one level of it, and
`finite` cuts it off. The aliases and `ReadOnly` of typing_extensions count too.
"""

from __future__ import annotations

import sys
import types
import typing
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

UNIONS = {typing.Union, types.UnionType}
_QUALIFIERS = {typing.Required, typing.NotRequired, typing.Final}


def unsubscripted(annotation: Any) -> Any:
    """Return `Page` for `Page[int]` and for `Page`."""
    return typing.get_origin(annotation) or annotation


def is_alias(annotation: Any) -> bool:
    """Return whether an annotation is an alias, with or without arguments."""
    return type(unsubscripted(annotation)).__name__ == "TypeAliasType"


def is_read_only(annotation: Any) -> bool:
    """Return whether an annotation is `ReadOnly[T]`."""
    return repr(typing.get_origin(annotation)) in {"typing.ReadOnly", "typing_extensions.ReadOnly"}


def unpacked(annotation: Any) -> Any:
    """Return `T` for `*T` and `Unpack[T]`, and None for other annotations."""
    if repr(typing.get_origin(annotation)) in {"typing.Unpack", "typing_extensions.Unpack"}:
        return typing.get_args(annotation)[0]
    if isinstance(annotation, types.GenericAlias) and annotation.__unpacked__:
        return types.GenericAlias(tuple, typing.get_args(annotation))
    return None


def arguments_of(annotation: Any) -> tuple[Any, ...]:
    """Return what is in an annotation's brackets, without the notes of `Annotated`."""
    arguments = typing.get_args(annotation)
    return arguments[:1] if typing.get_origin(annotation) is typing.Annotated else arguments


def mapped(annotation: Any, change: Callable[[Any], Any]) -> Any:
    """Return an annotation with changed arguments. It is the same object if none changes."""
    old = arguments_of(annotation)
    new = tuple(map(change, old))
    if all(one is other for one, other in zip(old, new, strict=True)):
        return annotation
    origin: Any = typing.Union if unsubscripted(annotation) in UNIONS else unsubscripted(annotation)
    new += typing.get_args(annotation)[len(new) :]
    return origin[new[0] if len(new) == 1 else new]


def expanded(annotation: Any) -> Any:
    """Return an annotation without `ReadOnly`, and with only those aliases that contain themselves.

    Python evaluates an alias at its first use, so this may raise anything.
    """
    if isinstance(annotation, type):
        return annotation
    if is_read_only(annotation):
        return expanded(typing.get_args(annotation)[0])
    if is_alias(annotation) and not is_recursive(annotation):
        return expanded(value_of(annotation))
    return mapped(annotation, expanded)


def unfolded(annotation: Any) -> Any:
    """Return an expanded annotation so that neither it nor a member of its union is an alias."""
    if is_alias(annotation):
        return unfolded(expanded(value_of(annotation)))
    is_wrapper = typing.get_origin(annotation) in {typing.Annotated, *UNIONS}
    return mapped(annotation, unfolded) if is_wrapper else annotation


def finite(annotation: Any) -> Any:
    """Return an expanded annotation without aliases. Where one would repeat, it has Any."""
    return _cut(unfolded(annotation)) if is_alias(annotation) else mapped(annotation, finite)


def _cut(annotation: Any) -> Any:
    return Any if is_alias(annotation) else mapped(annotation, _cut)


def unqualified(annotation: Any) -> Any:
    """Return a field's expanded annotation without `Required`, `NotRequired` and `Final`."""
    origin = typing.get_origin(annotation)
    if origin in _QUALIFIERS:
        return unqualified(typing.get_args(annotation)[0])
    return mapped(annotation, unqualified) if origin is typing.Annotated else annotation


def is_recursive(annotation: Any) -> bool:
    """Return whether an alias contains itself, other than through a class.

    Raises:
        TypeError: If it has other arguments at each level.
    """
    alias = unsubscripted(annotation)
    uses = [each for each in _aliases_in(alias, set()) if unsubscripted(each) is alias][1:]
    for argument in (each for use in uses for each in typing.get_args(use)):
        if typing.get_origin(argument) not in {None, typing.Unpack} and getattr(argument, "__parameters__", None):
            raise TypeError(f"the alias {alias.__name__} has other arguments at each level")
    return bool(uses)


def _aliases_in(annotation: Any, seen: set[Any]) -> Iterator[Any]:
    if is_alias(annotation):
        yield annotation
        if (alias := unsubscripted(annotation)) not in seen:
            seen.add(alias)
            yield from _aliases_in(evaluated(alias.__value__, alias), seen)
    for each in arguments_of(annotation):
        yield from _aliases_in(each, seen)


def value_of(annotation: Any) -> Any:
    """Return the right side of an alias, with its arguments."""
    alias = unsubscripted(annotation)
    variables, arguments = alias.__type_params__, list(typing.get_args(annotation))
    given: dict[Any, Any] = {}
    for place, variable in enumerate(variables):
        if isinstance(variable, typing.TypeVarTuple):
            count = len(arguments) - len(variables[place + 1 :])
            given[variable], arguments = arguments[:count], arguments[count:]
        elif arguments:
            given[variable] = arguments.pop(0)
        elif hasattr(variable, "has_default") and variable.has_default():
            given[variable] = filled_in(variable.__default__, given)
    if annotation is alias and any(isinstance(each, typing.TypeVarTuple) for each in variables):
        return Any  # it has any number of arguments
    return filled_in(evaluated(alias.__value__, alias), given)


def evaluated(annotation: Any, owner: Any) -> Any:
    """Return an annotation without the quotes that it has in the definition of an alias or a class."""
    names = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    own = {each.__name__: each for each in (owner, *getattr(owner, "__type_params__", ()))}
    holder = types.SimpleNamespace(__annotations__={"value": annotation})
    return typing.get_type_hints(holder, names, own, include_extras=True)["value"]


def variables_of(annotation: Any) -> dict[Any, Any]:
    """Return the types for the variables of a generic class and its bases."""
    kind = unsubscripted(annotation)
    given = dict(zip(getattr(kind, "__parameters__", ()), typing.get_args(annotation), strict=False))
    inherited: dict[Any, Any] = {}
    for base in getattr(kind, "__orig_bases__", ()):
        inherited |= {variable: filled_in(each, given) for variable, each in variables_of(base).items()}
    return inherited | given


def filled_in(annotation: Any, given: dict[Any, Any]) -> Any:
    """Return an annotation with types in place of its type variables."""
    if isinstance(annotation, typing.TypeVar):
        return given.get(annotation, annotation)
    variables = getattr(annotation, "__parameters__", ()) if given and typing.get_origin(annotation) else ()
    arguments: list[Any] = []
    for each in variables:
        found = given.get(each, each)
        arguments.extend(found if isinstance(each, typing.TypeVarTuple) else [found])
    return annotation[tuple(arguments)] if variables else annotation
