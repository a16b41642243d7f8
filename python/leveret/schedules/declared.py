"""The schedules that applications declare in their code and in their tables, stored for the leading worker.

Every worker stores the schedules of its version of the application as one group, whenever that group is missing. In a
rolling deployment the group that appeared last applies, so an old worker that restarts does not bring its schedules
back. A group that no worker has had for ten minutes is removed, but only while workers of the application run: a night
without workers removes nothing.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._tasks.registry import registry_of
from leveret._tasks.schedule import Group, Maker, application_of, checksum, decode, define, given_name, package_of
from leveret._tasks.spec import spec_of
from leveret._tasks.task import Args
from leveret.schedules.facts import Change, Facts, split
from leveret.schedules.state import ALIVE, GROUPS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from leveret._core import Client
    from leveret._tasks.cron import When
    from leveret._tasks.registry import AnyApp, Row
    from leveret._tasks.schedule import Definition

    type _Known = tuple[tuple[Any, ...] | None, Definition]
    """A schedule's comparison key and its definition."""

_MOST_CHECKSUMS = 10_000
"""Of each kind in a `Maker`, which must fit into a fact with room to spare."""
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


def defined(
    rows: Iterable[Row], earlier: dict[str, _Known] | None = None, invalid: dict[str, str] | None = None
) -> list[Definition]:
    """Return the definitions of schedules. Raises as `declared`.

    Args:
        rows: The schedules.
        earlier: What they were the last time; it is updated. Most rows of a table are as they were, and comparing them
            costs a tenth of defining them.
        invalid: Gets the errors of invalid rows by their names. Without it the first one is raised.
    """
    known = {} if earlier is None else earlier
    found: dict[str, _Known] = {}
    try:
        each_row = iter(rows)
    except TypeError:
        kind = type(rows).__name__
        raise TypeError(f"schedules must be rows of (name, when, task.args(...)), not {kind}") from None
    for row in each_row:
        name = None
        try:
            name, when, job = _fields(row)
            _check_is_new(name, found)
            mark = _mark(when, job)
            same = known.get(name)
            if same is None or mark is None or same[0] != mark:
                same = mark, _defined(name, when, job)
            found[name] = same
        except (TypeError, ValueError) as error:
            if invalid is None:
                raise
            invalid.setdefault(str(name), str(error))
    known.clear()
    known.update(found)
    return [definition for _, definition in found.values()]


def _fields(row: Row) -> Row:
    try:
        name, when, job = row
    except TypeError, ValueError:
        raise TypeError(f"a schedule must be (name, when, task.args(...)), not {row!r}") from None
    return name, when, job


def _check_is_new(name: str, found: dict[str, _Known]) -> None:
    if name in found:
        raise ValueError(f'there are two schedules "{name}": give one of them another name')


def _defined(name: str, when: When, job: Args[Any] | Exception) -> Definition:
    """Do what `define` does, with the schedule's name in each error: there may be hundreds."""
    if isinstance(job, Exception):  # from a table that has found the row invalid itself
        raise ValueError(f'cannot schedule "{name}": {job}') from job  # noqa: TRY004 - the row is wrong, not its type
    try:
        return define(name, when, job)
    except (TypeError, ValueError) as error:
        if f'"{name}"' in str(error):
            raise
        kind = TypeError if isinstance(error, TypeError) else ValueError
        raise kind(f'cannot schedule "{name}": {error}') from error
    except Exception as error:  # from the application's own code, such as a task's key function
        raise ValueError(f'cannot schedule "{name}": {type(error).__name__}: {error}') from error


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
        self.application = application_of(app)
        self.maker = _maker(app, self.schedules)
        text = msgspec.json.encode([sorted(self.schedules, key=lambda each: each.name), self.maker])
        self.version = f"{self.application}/{hashlib.sha256(text).hexdigest()[:16]}"
        self._first = 0
        self._complete: list[bytes] | None = None
        """The stored parts that were last found to have all schedules."""

    def is_needed(self, versions: Iterable[str]) -> bool:
        """Tell whether this version must be stored. Without any work, it only shows that others are out of date."""
        if self.schedules or any(self.maker.work):
            return True
        return any(each.startswith(f"{self.application}/") for each in versions)

    def missing(self, facts: Facts, now: int) -> list[Change]:
        """Return the changes that store the schedules; none if they are stored."""
        stored = facts.parts(GROUPS + self.version)
        if stored == self._complete:
            return []
        groups = [decode(part, Group) for part in stored]
        if groups and sum(len(group.schedules) for group in groups) == len(self.schedules):
            self._first, self._complete = self._first or groups[0].rank[1], stored
            return []
        group = Group("code", self.application, now, [], self._first, self.maker)
        parts = split(self.schedules, lambda some: msgspec.structs.replace(group, schedules=some))
        return facts.replacing(GROUPS + self.version, parts)

    def note(self, now: int, client: Client) -> None:
        """Store them unless they are there, and note that they are still declared."""
        facts = Facts(GROUPS)
        facts.read(client)
        if self.is_needed(name.removeprefix(GROUPS) for name in facts.values):
            client.set_facts([*self.missing(facts, now), (ALIVE + self.version, str(now).encode())])


def _maker(app: AnyApp, schedules: list[Definition]) -> Maker:
    def checksums(names: Iterable[str]) -> tuple[int, ...]:
        return tuple(sorted(set(map(checksum, names)))[:_MOST_CHECKSUMS])

    registry = registry_of(app)
    tasks = list(app.load().values())
    return Maker(
        queues=checksums(task.queue for task in tasks),
        tasks=checksums(task.name for task in tasks),
        modules=checksums(str(getattr(spec_of(task).function, "__module__", "")) for task in tasks),
        package=package_of(app) if given_name(app) else None,
        table=registry.rows is not None,
        sends=any(each.application for each in schedules),
        keeps_dead=registry.keep_dead_ms is not None,
    )


def table_changes(app: AnyApp, schedules: list[Definition], now: int, facts: Facts) -> list[Change]:
    """Return the changes that replace the stored schedules of an application's own table."""
    application = application_of(app)
    parts = split(schedules, lambda some: Group("table", application, now, some)) if schedules else []
    return facts.replacing(f"{GROUPS}{application}/table", parts)


def store_table(app: AnyApp, schedules: list[Definition], now: int, client: Client) -> None:
    """Replace the stored schedules of an application's own table."""
    facts = Facts(GROUPS)
    facts.read(client)
    client.set_facts(table_changes(app, schedules, now, facts))
