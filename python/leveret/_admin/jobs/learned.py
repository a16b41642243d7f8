"""The values that a job has besides its arguments: what its steps and children returned, and what it was told."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._jobs.steps_format import RESULT, STEP, entries, read_step
from leveret._workflows.children.ends import read_copy

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

_MOST_BYTES = 32 << 20
_OF_A_VALUE = 1000
_OF_A_REQUEST = 30_000
"""What counts as bytes too, so that many small values or groups also end the reading."""


class Learned(NamedTuple):
    """What a job has learned."""

    values: list[tuple[str, Any]]
    """Each with the name of its step."""
    errors: list[str]
    """Of its children."""


class _Value(msgspec.Struct):
    result: Any = None
    error: str = ""


def learned_by(client: Client, job: str, gate: str) -> Learned | None:
    """Return what a job has learned. None if that is too much to read. `gate` has its steps."""
    learned, size = Learned([], []), 0
    for name, text in _texts(client, job, gate):
        size += len(text) + _OF_A_VALUE if text else _OF_A_REQUEST
        if size > _MOST_BYTES:
            return None
        value = msgspec.json.decode(text or b"{}", type=_Value)
        learned.values.append((name, value.result))
        learned.errors.extend(filter(None, [value.error]))
    return learned


def _texts(client: Client, job: str, gate: str) -> Iterator[tuple[str, bytes]]:
    """Yield the name and the JSON object of each value, and an empty text before each group that needs a request."""
    yield from ((key.partition("\n")[0], value) for key, value, _, _ in entries(client, _core.told_gate(job)))
    copied: set[str] = set()
    for key, value, _, _ in entries(client, gate):  # by key, so the copies come before the steps
        if key.startswith(RESULT):
            copied.add(name := key.split(" ", 2)[2])
            yield from ((name, end.row) for end in read_copy(value))
        elif key.startswith(STEP):
            yield (name := key.removeprefix(STEP)), value
            if (group := read_step(value).group) and name not in copied:
                yield name, b""
                yield from ((name, row) for _, row, _, _ in entries(client, _core.ends_gate(group)))
