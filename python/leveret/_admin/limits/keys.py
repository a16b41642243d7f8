"""Turns the key that a person or a program gives into the text that workers make of a job's key."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._options.job_values import annotation_of, described_value
from leveret._types.decoding import decode_hook, readable
from leveret._types.encoding import to_builtins

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from leveret._options.limits import Limit


class KeyType(NamedTuple):
    """The keys that the jobs of one task can have."""

    annotation: Any = Any
    spelling: str = ""
    """For `_core.limit_key`."""
    default: str | None = None
    """The text of the parameter's default, which need not fit the annotation."""


def key_type(limit: Limit, function: Callable[..., Any]) -> KeyType:
    """Return what the task of a function says about the key of its limit."""
    if limit.key is None:
        return KeyType()
    described = described_value(function, limit.key, "key")
    spelling = described.get("type", "")
    default = _core.limit_key(json.dumps(described["default"]), spelling) if "default" in described else None
    try:
        return KeyType(readable(annotation_of(function, limit.key)), spelling, default)
    except TypeError, NameError, ImportError:
        return KeyType(Any, spelling, default)


def key_text(key: object, types: Sequence[KeyType]) -> tuple[str, str]:
    """Return the text of a key, and why it has none of the types. The reason is empty if it has one."""
    misfits: list[tuple[str, str]] = []
    for value in _readings(key):
        for kind in types or [KeyType()]:
            text = _core.limit_key(value, kind.spelling)
            try:
                if text != kind.default:
                    msgspec.json.decode(value, type=kind.annotation, dec_hook=decode_hook)
            except msgspec.ValidationError as error:
                misfits.append((text, str(error)))
            else:
                return text, ""
    return misfits[0]


def _readings(key: object) -> Iterator[str]:
    """Yield as JSON the values that a key may stand for: 17 and "17" are one key, and a shell has only texts."""
    yield (value := msgspec.json.encode(key, enc_hook=to_builtins).decode())
    if isinstance(key, str):
        with suppress(msgspec.DecodeError):
            msgspec.json.decode(key)
            yield key.strip()
    elif not value.startswith(("{", "[", '"')):
        yield (text := _core.limit_key(value, ""))
        yield f'"{text}"'
