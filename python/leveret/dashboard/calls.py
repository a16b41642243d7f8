"""A job's arguments with the names of their parameters, and as texts: a browser would round large integers."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import lru_cache
from inspect import Parameter
from typing import TYPE_CHECKING, Any, cast

import msgspec

from leveret._tasks.spec import spec_of
from leveret._types.annotations import signature_of
from leveret._types.arguments import JobLine
from leveret._types.objects import MOST_CLASSES

if TYPE_CHECKING:
    from leveret._admin.jobs import Job
    from leveret._tasks.registry import AnyApp

__all__ = ["parameters_of", "with_texts"]

_SHORT = 120
"""Characters of arguments in a list."""
_LINE = 100
"""Characters beyond which a value takes several lines."""
_TRACE = re.compile(r"[0-9a-f]{2}-([0-9a-f]{32})-.*")
_signature = lru_cache(MOST_CLASSES)(signature_of)


def _positional_names(app: AnyApp, task: object, count: int) -> list[str | None]:
    """Return the parameters of so many positional arguments; None for those that the app does not know."""
    known = app.tasks.get(task) if isinstance(task, str) else None
    names: list[str | None] = []
    for name, parameter in _signature(spec_of(known).function).parameters.items() if known is not None else ():
        if parameter.kind is Parameter.VAR_POSITIONAL:
            names += [f"*{name}"] * count
        elif parameter.kind not in {Parameter.KEYWORD_ONLY, Parameter.VAR_KEYWORD}:
            names.append(name)
    return [*names[:count], *[None] * (count - len(names))]


def parameters_of(app: AnyApp, job: Job) -> list[str | None] | None:
    """Return the parameter of each positional argument of a job, where the app knows it.

    Returns:
        None if its line is not at hand, or is malformed.
    """
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        return _positional_names(app, job.task, len(msgspec.json.decode(job.line, type=JobLine).args or ()))
    return None


def with_texts(answer: dict[str, Any], trace_url: str | None) -> dict[str, Any]:
    """Add to an answer the texts that the page shows of its jobs. Hidden values must have been removed."""
    for job in answer["jobs"] if "searched" in answer else ():
        named = (("" if name is None else f"{name}=") + _json(value) for name, value in _named(job))
        job["call"], job["arguments"] = _short(", ".join(named)), _short(_json(job["arguments"]))
        del job["headers"], job["parameters"]
    if "has_steps" in answer:  # one job
        texts = {"result": _readable(answer["result"])} if "result" in answer else {}
        if answer.get("headers"):
            texts["headers"] = _readable(answer["headers"])
        if answer.get("parameters") is not None:
            named = (("" if name is None else f"{name} = ") + _readable(value) for name, value in _named(answer))
            texts["arguments"] = "\n".join(named)
        answer |= {"texts": texts} | _trace(answer.get("headers"), trace_url)
    return answer


def _named(job: dict[str, Any]) -> list[tuple[str | None, Any]]:
    """Return a job's arguments with their names. Its keyword arguments follow the positional ones, in an object."""
    values: Any = job["arguments"]
    names: list[str | None] | None = job["parameters"]
    if names is None:
        return [(None, values)] if values else []
    keywords: dict[str, Any] = values if not names and values else values[-1] if len(values) > len(names) else {}
    shown = [None if name is None or name.startswith("*") else name for name in names]
    return [*zip(shown, values, strict=False), *keywords.items()]


def _trace(headers: object, url: str | None) -> dict[str, str | None]:
    parent = cast("dict[str, Any]", headers).get("traceparent") if isinstance(headers, dict) else None
    found = _TRACE.fullmatch(parent) if isinstance(parent, str) else None
    return {"trace": found[1], "trace_url": url and url.replace("{trace_id}", found[1])} if found else {}


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _readable(value: object) -> str:
    line = _json(value)
    return line if len(line) <= _LINE else json.dumps(value, ensure_ascii=False, indent=2)


def _short(text: str) -> str:
    return text if len(text) <= _SHORT else text[: _SHORT - 1] + "…"
