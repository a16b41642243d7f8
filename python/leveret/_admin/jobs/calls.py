"""A job's arguments with the names of their parameters, and the search in them."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import lru_cache
from inspect import Parameter
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._tasks.spec import spec_of
from leveret._types.annotations import is_rearranged, signature_of
from leveret._types.arguments import JobLine
from leveret._types.objects import MOST_CLASSES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from leveret._admin.jobs.stored import Job

_NAMED = re.compile(r"\s*(\w+)\s*=\s*(\S.*?)\s*")
_BREAK = r"[^a-z0-9.@-]"
"""What JSON may write in several ways, or a store may take for a pattern."""
_FOLDED = r"st?|k|f[il]?|[ahijtwy](?![\x00-\x7f])|(?<![\x00-\x7f])[ilnt]"
"""Letters that case folding may have made of a character beyond ASCII: `ss` of `ß`, `fi` of a ligature."""
_signature = lru_cache(MOST_CLASSES)(signature_of)
_as_json = json.JSONEncoder(ensure_ascii=False).encode
"""`json.dumps` would make an encoder for each call."""


def parameters_of(tasks: Mapping[str, Any], job: Job) -> list[str | None] | None:
    """Return the parameter of each positional argument of a job. It is None unless the job's task is among `tasks`.

    Returns:
        None if its line is not at hand, or is malformed.
    """
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        line = msgspec.json.decode(job.line, type=JobLine)
        count = len(line.args or ())
        # Arguments that the task has refused may have been sent for an older signature.
        is_known = isinstance(job.task, str) and job.task in tasks and job.reason != "bad_arguments"
        is_known = is_known and not is_rearranged(_function_of(tasks[str(job.task)]), count, line.kwargs or ())
        names = positional_names(tasks[str(job.task)], count) if is_known else []
        return [*names[:count], *[None] * (count - len(names))]
    return None


def _function_of(task: Any) -> Any:
    """Return the application's function. The handler of a Celery task only passes its arguments on."""
    function = spec_of(task).function
    return getattr(function, "passes_to", function)


def positional_names(task: Any, count: int) -> list[str]:
    """Return the positional parameters of a task. `*args` is there `count` times."""
    names: list[str] = []
    for name, parameter in _signature(_function_of(task)).parameters.items():
        if parameter.kind is Parameter.VAR_POSITIONAL:
            names += [f"*{name}"] * count
        elif parameter.kind not in {Parameter.KEYWORD_ONLY, Parameter.VAR_KEYWORD}:
            names.append(name)
    return names


def named(arguments: Any, parameters: list[str | None] | None) -> list[tuple[str | None, Any]]:
    """Return a job's arguments with their names. Its keyword arguments follow the positional ones, in an object."""
    if parameters is None:
        return [(None, arguments)] if arguments else []
    keywords: dict[str, Any] = {}
    if len(arguments or ()) > len(parameters):
        keywords = arguments[-1] if parameters else arguments
    shown = [None if name is None or name.startswith("*") else name for name in parameters]
    return [*zip(shown, arguments or (), strict=False), *keywords.items()]


def is_named(text: str) -> bool:
    """Tell whether a text has the form `name=value`."""
    return _NAMED.fullmatch(text.casefold()) is not None


def contains(job: Job, text: str, tasks: Mapping[str, Any]) -> bool:
    """Tell whether a job's arguments contain a text, in a value or as JSON writes them, or may match `name=value`."""
    written, text = _written(job.arguments), text.casefold()
    if text in written or _written(text)[1:-1] in written:
        return True
    return is_named(text) and is_meant(job, text, tasks, any_case=True) is not False


def is_meant(job: Job, text: str, tasks: Mapping[str, Any], *, any_case: bool = False) -> bool | None:
    """Tell whether a job matches a text of the form `name=value`. None if that would be a guess.

    The tenants `acme` and `ACME` may be two, so only lists compare a text in `any_case`.
    """
    as_typed: Callable[[str], str] = str.casefold if any_case else str
    name, _, value = map(str.strip, as_typed(text).partition("="))
    name = name.casefold()
    arguments = named(job.arguments, parameters_of(tasks, job))
    fields = list(_fields(arguments))
    with_value = _names_with(value, fields, as_typed)
    if own := [(key, each) for key, each in arguments if key is not None and key.casefold() == name]:
        # A field with that name in another argument may be about something else.
        return name in with_value and (name in _names_with(value, _fields(own), as_typed) or None)
    if name in with_value:  # a value without a name may be the argument with this one
        return all(key is not None for key, _ in fields) or None
    if None in with_value:
        return None
    if any(key == name for key, _ in fields) or _written(text)[1:-1] not in _written(job.arguments):
        return False
    # It is a part of a text, such as a URL. That may be another job's `tenant=170`, or have an unknown name.
    whole = re.compile(rf"(?<![\w-]){re.escape(as_typed(text).strip())}(?![\w-]|[.@]\w)")
    is_known = all(key is not None for key, _ in arguments)
    return (is_known and any(whole.search(as_typed(str(each))) for _, each in fields)) or None


def part_of(text: str) -> str:
    """Return a text in lower case that is in the line of each job that `contains` finds, whichever program wrote it."""
    return _longest_piece(text, f"{_FOLDED}|{_BREAK}")


def may_contain(lines: bytes, text: str) -> bool:
    """Tell from the lines of jobs whether `contains` may find one of them. Parsing them costs much more."""
    part = _longest_piece(text, _BREAK) if lines.isascii() and b"\\u" not in lines else part_of(text)
    return part.encode() in lines.lower()


@lru_cache(64)
def _longest_piece(text: str, between: str) -> str:
    found = _NAMED.fullmatch(text)
    return max(re.split(between, (found[2] if found else text).casefold()), key=len)[:100]


def _names_with(
    value: str, fields: Iterable[tuple[str | None, Any]], as_typed: Callable[[str], str]
) -> set[str | None]:
    def is_it(each: Any) -> bool:
        if isinstance(each, str):
            return value == as_typed(each) or (value.startswith('"') and value == as_typed(_as_json(each)))
        return value.casefold() == str(each).casefold() or (
            not isinstance(each, int) and value.casefold() == _written(each)
        )

    return {name for name, each in fields if is_it(each)}


def _fields(values: Iterable[tuple[str | None, Any]]) -> Iterator[tuple[str | None, Any]]:
    """Yield the plain values at any depth, with their names in lower case."""
    for name, value in values:
        if isinstance(value, dict):
            yield from _fields(cast("dict[str, Any]", value).items())
        elif isinstance(value, list):
            yield from _fields((name, each) for each in cast("Iterable[Any]", value))
        else:
            yield name and name.casefold(), value


def _written(value: object) -> str:
    return _as_json(value).casefold()
