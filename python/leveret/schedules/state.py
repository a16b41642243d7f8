"""The state of schedules at the broker: facts, which every process can read and change.

| fact | value |
| --- | --- |
| `schedules/GROUP` | a `Group` of definitions |
| `schedules-alive/GROUP` | when a worker last had that group in its code, in milliseconds since 1970 |
| `schedules-seed` | moves the times of `every`, so that many installations are not due in the same second |
| `schedules-witness` | a `Witness` |
| `schedule-pause/NAME` | a `Pause` |
| `purged/QUEUE` | when the waiting jobs of a queue were deleted, in milliseconds since 1970 |
| `schedule-run/NAME` | a `State`: the last job that was sent on request, with its time in `done` |
| `schedule-ask/MESSAGE` | an `Ask`; MESSAGE is the id of the message that is to be sent |
| `tick/NAME` | a `State` |
| `ticks/APPLICATION/NUMBER` | the `States` of many schedules, which one write has changed |
| `sending/APPLICATION` | the `Bursts` that are about to be sent |

If a schedule has states in both `tick/` and `ticks/`, the one written last applies.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.pauses import PURGED
from leveret._tasks.schedule import Group, decode

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable
    from typing import TypeAlias

    from leveret._tasks.schedule import Definition

    _Chosen: TypeAlias = tuple[Definition, Group]
    """An active schedule, and where it comes from."""

__all__ = [
    "ALIVE",
    "ASKS",
    "BURSTS",
    "FORGOTTEN",
    "GROUPS",
    "PAUSES",
    "RUNS",
    "SEED",
    "STATES",
    "TICKS",
    "WITNESS",
    "Ask",
    "Burst",
    "Bursts",
    "Known",
    "Pause",
    "State",
    "States",
    "Witness",
]

FORGOTTEN = 600_000
"""Milliseconds after which a schedule in code is removed if no worker declares it any more."""
GROUPS = "schedules/"
ALIVE = "schedules-alive/"
SEED = "schedules-seed"
WITNESS = "schedules-witness"
PAUSES = "schedule-pause/"
RUNS = "schedule-run/"
ASKS = "schedule-ask/"
TICKS = "tick/"
STATES = "ticks/"
BURSTS = "sending/"

_log = logging.getLogger("leveret.schedules")


class Pause(msgspec.Struct, omit_defaults=True):
    """When a schedule was paused. Ticks during a pause do not count as missed."""

    since: int
    until: int | None = None

    def holds(self, at: int) -> bool:
        """Tell whether the schedule is, or was, paused at a time."""
        return self.since <= at and (self.until is None or at < self.until)


class State(msgspec.Struct, omit_defaults=True):
    """What is known of a schedule's ticks."""

    when: str
    """The schedule's timing when this state was written. Ticks from before a change do not count as missed."""
    next: int
    done: int = 0
    """The latest tick that was dealt with."""
    last: int = 0
    """The latest tick whose job was sent."""
    job: str = ""
    """The id of that job."""
    trying: int = 0
    """The tick whose job was about to be sent, if it holds its task's key."""
    tried: str = ""
    """The id of the job of `trying`."""
    left_out: dict[str, int] = {}
    """How many ticks were left out, by reason."""
    why: str = ""
    """Why the latest of these ticks was left out."""
    why_at: int = 0
    open: int = 0
    """The first tick that was left out since the last job was sent."""


class Witness(msgspec.Struct, omit_defaults=True):
    """A finished job whose result must be in the store. If it is missing, the store has lost its results."""

    job: str = ""
    sent: int = 0
    lost: int = 0
    """The results of jobs that were sent before that time may be lost."""


class Ask(msgspec.Struct, omit_defaults=True):
    """A request to send a schedule's job now, from a program that lacks the application code needed to send it."""

    name: str
    tick: int
    since: int
    """When it asked, in milliseconds since 1970."""
    job: str = ""
    """The answer: the id of the job, or why it was not sent."""
    error: str = ""


class States(msgspec.Struct):
    """What is known of the ticks of many schedules, by their names."""

    states: dict[str, State]


class Burst(msgspec.Struct):
    """A message with the jobs of several schedules, which are due at one time."""

    message: str
    tick: int
    names: list[str]


class Bursts(msgspec.Struct):
    """Messages that are about to be sent. A leader that takes over sends the same ones again."""

    bursts: list[Burst]


class Known:
    """The parsed facts about schedules."""

    def __init__(self) -> None:
        """Start without any facts."""
        self.groups: dict[str, Group] = {}
        self.alive: dict[str, int] = {}
        self.seeds: dict[str, str] = {}
        self.witness: dict[str, Witness] = {}
        self.pauses: dict[str, Pause] = {}
        self.purged: dict[str, int] = {}
        self.runs: dict[str, State] = {}
        self.states: dict[str, State] = {}
        self.bursts: dict[str, Bursts] = {}
        self.asks: dict[str, Ask] = {}

    def take(self, facts: Iterable[tuple[str, bytes | None, int]], *, but: Container[str] = ()) -> bool:
        """Apply facts, except those of the kinds in `but`; return whether definitions are among them."""
        kinds: dict[str, tuple[dict[str, Any], Callable[[bytes], Any]]] = {
            GROUPS: (self.groups, lambda data: decode(data, Group)),
            ALIVE: (self.alive, int),
            SEED: (self.seeds, bytes.decode),
            WITNESS: (self.witness, msgspec.json.Decoder(Witness).decode),
            PURGED: (self.purged, int),
            PAUSES: (self.pauses, msgspec.json.Decoder(Pause).decode),
            RUNS: (self.runs, msgspec.json.Decoder(State).decode),
            ASKS: (self.asks, msgspec.json.Decoder(Ask).decode),
            TICKS: (self.states, msgspec.json.Decoder(State).decode),
            STATES: ({}, lambda data: self.states.update(decode(data, States).states)),
            BURSTS: (self.bursts, lambda data: decode(data, Bursts)),
        }
        defined = False
        for name, value, _ in facts:
            kind, slash, rest = name.partition("/")
            kind += slash
            if kind not in kinds or kind in but:
                continue
            defined = defined or kind == GROUPS
            values, read = kinds[kind]
            values.pop(rest, None)
            try:
                if value is not None:
                    values[rest] = read(value)
            except (ValueError, msgspec.DecodeError) as error:
                _log.warning("cannot read the fact %s, which another version may have written: %s", name, error)
        return defined

    def in_force(self) -> dict[str, _Chosen]:
        """Return the active schedules by name, each with the group that it comes from.

        If several have the same name, the newest applies. But if their applications send the jobs to different queues,
        all of them apply, and all but the first get the application's name as a prefix.
        """
        found: dict[str, _Chosen] = {}
        shared: dict[str, list[_Chosen]] = {}
        groups = sorted(self.groups.values(), key=lambda group: group.rank)
        for group in groups:
            if group.source == "added":
                continue
            for definition in group.schedules:
                earlier = found.get(definition.name)
                found[definition.name] = definition, group
                if (
                    earlier is not None
                    and earlier[1].application != group.application
                    and earlier[0].queue != definition.queue
                ):
                    shared.setdefault(definition.name, []).append(earlier)
        for name, others in shared.items():
            found |= _told_apart(name, [*others, found[name]])
        return found | {
            each.name: (each, group) for group in groups if group.source == "added" for each in group.schedules
        }


def _told_apart(name: str, chosen: list[_Chosen]) -> dict[str, _Chosen]:
    """Give distinct names to schedules of several applications that share a name. `chosen` has the newest last."""
    newest = {group.application: (definition, group) for definition, group in chosen}
    by_queue = {each[0].queue: each for each in sorted(newest.values(), key=lambda each: each[1].rank)}
    first, *others = sorted(by_queue.values(), key=lambda each: each[1].application)
    found = {name: first}
    since = max(group.seen for _, group in newest.values())
    for definition, group in others:
        longer = f"{group.application}.{name}"
        found[longer] = (
            msgspec.structs.replace(definition, name=longer),
            msgspec.structs.replace(group, seen=since),  # it has missed nothing under this name
        )
    return found
