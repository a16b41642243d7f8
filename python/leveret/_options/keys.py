"""Keys of jobs. Jobs with the same ordering key run one after another; an idempotency key prevents duplicates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from leveret._base.job_ids import uuid_as_text

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    type KeyOf = Callable[[tuple[Any, ...], Mapping[str, Any]], str]
    """Returns the key of a job as text, given its arguments. May raise what `send` raises."""

__all__ = ["constant_key", "declared_key"]


def _text(key: Any, what: str) -> str:
    """Return a key as text. Raises TypeError or ValueError if it cannot be a key."""
    if type(key) is not int and not isinstance(key, str) and not isinstance(key := uuid_as_text(key), str):
        raise TypeError(f"{what} must be a str or an int, not {type(key).__name__}")
    text = str.__str__(key) if isinstance(key, str) else str(key)  # an Enum's own `str` is its name
    if not text:
        raise ValueError(f"{what} is empty, so that unrelated jobs would share it; use a text that identifies them")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise ValueError(f"{what} cannot be written as UTF-8, because it contains a lone surrogate: {text!r}") from None
    return text


def constant_key(key: str | int, what: str) -> KeyOf:
    """Return a function that gives all jobs the same key. Raises TypeError or ValueError if it cannot be a key."""
    text = _text(key, what)

    def constant(_args: tuple[Any, ...], _kwargs: Mapping[str, Any]) -> str:
        return text

    return constant


def declared_key(key: Any, function: Any, task: str, setting: str = "key") -> KeyOf:
    """Return the function that gives a job's key, as declared: by a parameter's name, or by a function.

    Raises:
        TypeError: If `key` is neither a name nor a function.
        ValueError: If the task has no parameter of this name.
    """
    what = f'the {setting.replace("_", " ")} of a job of "{task}"'
    if callable(key):

        def called(args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
            return _text(key(*args, **kwargs), what)

        return called
    import inspect

    from leveret._types.annotations import is_rearranged, signature_of

    if not isinstance(key, str):
        raise TypeError(f"{setting} must be the name of a parameter or a function, not {key!r}")
    parameters = signature_of(function).parameters
    found = parameters.get(key)
    if found is None or found.kind in {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}:
        raise ValueError(
            f"{setting}={key!r} is not a parameter of the function, which has: {', '.join(parameters) or 'none'}"
        )
    default = found.default
    place = -1 if found.kind is inspect.Parameter.KEYWORD_ONLY else list(parameters).index(key)

    def named(args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> str:
        if args and place >= 0 and key not in kwargs and is_rearranged(function, len(args), kwargs):
            raise TypeError(
                f'cannot send "{task}": the arguments do not fit the function behind its decorator, so its key has no '
                f"known position; pass {key!r} by name"
            )
        if 0 <= place < len(args) and key not in kwargs:
            return _text(args[place], what)
        value = kwargs.get(key, default)
        if value is inspect.Parameter.empty:
            raise TypeError(f'cannot send "{task}": the argument {key!r}, which is its key, is missing')
        return _text(value, what)

    return named
