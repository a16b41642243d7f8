"""A copy of the broker's facts that notices when stored ones are gone, and values that are too large for one fact."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret._tasks.schedule import encode

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from leveret._core import Client

type Fact = tuple[str, bytes | None, int]
"""A name, its value or None if it was removed, and the revision."""
type Change = tuple[str, bytes | None]

PART = "#"
"""Follows a fact's name, with a number, in the names of the facts that continue its value."""
_MOST_BYTES = 1 << 20
"""The broker's limit for a value."""
_ALL_EVERY = 60.0
"""Seconds after which all facts are read again: the revisions of a restored database say nothing about what changed."""


class Facts:
    """The facts whose names have some prefixes, as they were last read or written."""

    def __init__(self, *prefixes: str) -> None:
        self._prefixes = prefixes
        self._revision = 0
        self._all_at = 0.0
        self.values: dict[str, bytes] = {}
        self.removed: dict[str, bytes] = {}
        """The last values of the facts that the last `read` found removed."""

    def read(self, client: Client) -> list[Fact]:
        """Return what differs from the copy, oldest first, and update the copy."""
        now = time.monotonic()
        self._revision, everything, facts = client.facts(self._revision if now < self._all_at else 0)
        changed = [fact for fact in facts if fact[0].startswith(self._prefixes) and fact[1] != self.values.get(fact[0])]
        if everything:
            self._all_at = now + _ALL_EVERY
            changed[:0] = [(name, None, 0) for name in self.values.keys() - {name for name, _, _ in facts}]
        self.removed = {name: self.values[name] for name, value, _ in changed if value is None}
        self._apply([(name, value) for name, value, _ in changed])
        return changed

    def write(self, client: Client, changes: Sequence[Change]) -> None:
        """Change facts. `read` does not report these changes."""
        client.set_facts(changes)
        self._apply(changes)

    def parts(self, name: str) -> list[bytes]:
        """Return the value of a fact and of those that continue it."""
        found: list[bytes] = []
        while (value := self.values.get(_part(name, len(found)))) is not None:
            found.append(value)
        return found

    def replacing(self, name: str, parts: Sequence[bytes]) -> list[Change]:
        """Return the changes that give a fact these parts, and no others."""
        surplus = [None] * (len(self.parts(name)) - len(parts))
        return [(_part(name, number), value) for number, value in enumerate([*parts, *surplus])]

    def _apply(self, changes: Sequence[Change]) -> None:
        for name, value in changes:
            if value is None:
                self.values.pop(name, None)
            else:
                self.values[name] = value


def _part(name: str, number: int) -> str:
    return f"{name}{PART}{number}" if number else name


def split[T](items: list[T], struct_of: Callable[[list[T]], object]) -> list[bytes]:
    """Return items as the values of as many facts as they need."""
    value = encode(struct_of(items))
    if len(value) <= _MOST_BYTES or len(items) == 1:
        return [value]
    size = -(-len(items) // (len(value) // _MOST_BYTES + 1))
    return [part for start in range(0, len(items), size) for part in split(items[start : start + size], struct_of)]
