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
    from collections.abc import Iterable, Mapping

    from leveret._admin.jobs import Job

__all__ = ["contains", "may_contain", "named", "parameters_of", "part_of"]

_NAMED = re.compile(r"\s*(\w+)\s*=\s*(\S.*?)\s*")
_BREAK = r"[^a-z0-9.@-]"
"""What JSON may write in several ways, or a store may take for a pattern."""
_FOLDED = r"st?|k|f[il]?|[ahijtwy](?![\x00-\x7f])|(?<![\x00-\x7f])[ilnt]"
"""Letters that case folding may have made of a character beyond ASCII: `ss` of `ß`, `fi` of a ligature."""
_signature = lru_cache(MOST_CLASSES)(signature_of)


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
        is_known = is_known and not is_rearranged(spec_of(tasks[str(job.task)]).function, count, line.kwargs or ())
        names = _positional_names(tasks[str(job.task)], count) if is_known else []
        return [*names[:count], *[None] * (count - len(names))]
    return None


def _positional_names(task: Any, count: int) -> list[str]:
    names: list[str] = []
    for name, parameter in _signature(spec_of(task).function).parameters.items():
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


def contains(job: Job, text: str, tasks: Mapping[str, Any]) -> bool:
    """Tell whether a job's arguments contain a text, in a value or as JSON writes them, or match `name=value`."""
    written, text = _written(job.arguments), text.casefold()
    if text in written or _written(text)[1:-1] in written:
        return True
    found = _NAMED.fullmatch(text)
    return found is not None and _has_field(named(job.arguments, parameters_of(tasks, job)), found[1], found[2])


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


def _has_field(fields: Iterable[tuple[str | None, Any]], name: str, value: str) -> bool:
    """Tell whether a field at any depth has this name and value. An unknown name may be any."""
    for its_name, its_value in fields:
        if isinstance(its_value, dict):
            if _has_field(cast("dict[str, Any]", its_value).items(), name, value):
                return True
        elif isinstance(its_value, list):
            if _has_field(((its_name, each) for each in cast("Iterable[Any]", its_value)), name, value):
                return True
        elif (its_name or name).casefold() == name and value in {_written(its_value), str(its_value).casefold()}:
            return True
    return False


def _written(value: object) -> str:
    return json.dumps(value, ensure_ascii=False).casefold()
