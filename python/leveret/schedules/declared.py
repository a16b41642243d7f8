"""The schedules that applications declare in their code and in their tables, stored for the leading worker.

Every worker stores the schedules of its version of the application as one group, unless that group is already stored.
In a rolling deployment the group that appeared last applies, so an old worker that restarts does not bring its
schedules back. Workers record once a minute that they still declare their group. A group that no worker has declared
for ten minutes is removed, but only while workers of the application run: a night without workers removes nothing.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._tasks.registry import registry_of
from leveret._tasks.schedule import Group, application_of, define, encode
from leveret._tasks.spec import spec_of
from leveret._tasks.task import Args
from leveret.schedules.state import ALIVE, GROUPS

if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import TypeAlias

    from leveret._core import Client
    from leveret._tasks.cron import When
    from leveret._tasks.registry import AnyApp, Row
    from leveret._tasks.schedule import Definition

    _Known: TypeAlias = tuple[tuple[Any, ...] | None, Definition]
    """A schedule's comparison key and its definition."""

__all__ = ["Declared", "declared", "defined", "store_table"]

_NOTED_EVERY = 60_000
_SIMPLE = frozenset({str, int, float, bool, type(None)})


def declared(app: AnyApp) -> list[Definition]:
    """Return the schedules in an application's code.

    Raises:
        TypeError, ValueError: If a schedule is invalid, or two have the same name.
    """
    rows: list[Row] = list(registry_of(app).scheduled.values())
    for task in app.load().values():
        for number, when in enumerate(spec_of(task).schedule, 1):
            rows.append((task.name if number == 1 else f"{task.name}-{number}", when, task.args()))
    return defined(rows)


def defined(rows: Iterable[Row], earlier: dict[str, _Known] | None = None) -> list[Definition]:
    """Return the definitions of schedules. Raises as `declared`.

    Args:
        rows: The schedules.
        earlier: What they were the last time; it is updated. Most rows of a table are as they were, and comparing them
            costs a tenth of defining them.
    """
    known = {} if earlier is None else earlier
    found: dict[str, _Known] = {}
    try:
        each_row = iter(rows)
    except TypeError:
        kind = type(rows).__name__
        raise TypeError(f"schedules must be rows of (name, when, task.args(...)), not {kind}") from None
    for row in each_row:
        try:
            name, when, job = row
        except (TypeError, ValueError):
            raise TypeError(f"a schedule must be (name, when, task.args(...)), not {row!r}") from None
        if name in found:
            raise ValueError(f'there are two schedules "{name}": give one of them another name')
        mark = _mark(when, job)
        same = known.get(name)
        if same is None or mark is None or same[0] != mark:
            same = mark, _defined(name, when, job)
        found[name] = same
    known.clear()
    known.update(found)
    return [definition for _, definition in found.values()]


def _defined(name: str, when: When, job: Args[Any]) -> Definition:
    """Do what `define` does, with the schedule's name in each error: there may be hundreds."""
    try:
        return define(name, when, job)
    except (TypeError, ValueError) as error:
        if f'"{name}"' in str(error):
            raise
        kind = TypeError if isinstance(error, TypeError) else ValueError
        raise kind(f'cannot schedule "{name}": {error}') from error


def _mark(when: When, job: Args[Any]) -> tuple[Any, ...] | None:
    """Return a row's comparison key; None if its values may change or may equal values of another type."""
    if type(job) is not Args:
        return None
    values = (*job.positional, *job.keywords.values())
    kinds = tuple(map(type, values))
    return (when, job.sender, values, kinds, tuple(job.keywords)) if _SIMPLE.issuperset(kinds) else None


class Declared:
    """The schedules in the code of this process's version of an application."""

    def __init__(self, app: AnyApp) -> None:
        """Read them. Raises as `declared`."""
        self.schedules = declared(app)
        self._application = application_of(app)
        text = msgspec.json.encode(sorted(self.schedules, key=lambda each: each.name))
        self._name = f"{self._application}/{hashlib.sha256(text).hexdigest()[:16]}"
        self._noted = 0
        self._idle = False
        """Whether there is nothing to note."""

    def note(self, now: int, client: Client) -> None:
        """Store them unless they are there, and note once a minute that they are still declared."""
        if self._idle or 0 <= now - self._noted < _NOTED_EVERY:
            return
        known = {name for name, value, _ in client.facts(0)[2] if value is not None} if self._noted == 0 else None
        if known is not None and not self.schedules:  # then it matters only that earlier versions had some
            table, ours = f"{GROUPS}{self._application}/table", f"{GROUPS}{self._application}/"
            self._idle = not any(name.startswith(ours) and name != table for name in known)
            if self._idle:
                return
        changes: list[tuple[str, bytes | None]] = [(ALIVE + self._name, str(now).encode())]
        if known is not None and GROUPS + self._name not in known:
            group = Group("code", self._application, now, self.schedules)
            changes.append((GROUPS + self._name, encode(group)))
        client.set_facts(changes)
        self._noted = now


def store_table(app: AnyApp, schedules: list[Definition], now: int, client: Client) -> None:
    """Replace the stored schedules of an application's own table."""
    application = application_of(app)
    group = Group("table", application, now, schedules)
    client.set_facts([(f"{GROUPS}{application}/table", encode(group) if schedules else None)])
