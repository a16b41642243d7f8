"""The state of schedules at the broker: facts, which every process can read and change.

| fact | value |
| --- | --- |
| `schedules/VERSION` | a `Group`; VERSION is `APPLICATION/HASH` or `APPLICATION/table` |
| `schedules/added/NAME` | a `Group` with one schedule that was added |
| `schedules-alive/VERSION` | when a worker last had that version, in milliseconds since 1970 |
| `schedules-call` | a time and a random text. When it changes, workers note that they live (versions.py) |
| `schedules-role/ROLE` | which process has a role (roles.py) |
| `schedules-trouble/APPLICATION` | what is wrong with its table |
| `schedules-seed` | moves the times of `every`, so that many installations are not due in the same second |
| `schedules-witness` | a `Witness` |
| `schedule-pause/NAME` | a `Pause` |
| `schedule-gone/NAME` | since when a schedule with a pause or a run has been missing |
| `purged/QUEUE` | when the waiting jobs of a queue were deleted, in milliseconds since 1970 |
| `schedule-run/NAME` | a `State`: the last job that was sent on request, with its time in `done` |
| `schedule-ask/MESSAGE` | an `Ask`; MESSAGE is the id of the message that is to be sent |
| `tick/NAME` | a `State` |
| `ticks/APPLICATION/NUMBER` | the `States` of many schedules, which one write has changed |
| `sending/APPLICATION` | the `Bursts` that are about to be sent |

If a schedule has states in both `tick/` and `ticks/`, the one written last applies. A `Group` or `Bursts` that is too
large for one fact continues in `…#1`, `…#2` and so on.
"""

from __future__ import annotations

import logging
from secrets import token_hex
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._admin.actions.pauses import PURGED
from leveret._base import clock
from leveret._tasks.schedule import Definition, Group, decode
from leveret.schedules.facts import PART, Change, Fact

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    type _Chosen = tuple[Definition, Group]
    """An active schedule, and where it comes from."""

FORGOTTEN = 600_000
"""Milliseconds after which a schedule in code is removed if no worker declares it any more."""
_MAY_RETURN = 30 * 86_400_000
"""Milliseconds for which the pause of a removed schedule stays, in case a deployment brings it back."""
SILENT = 75_000
"""Milliseconds without a note after which a version has no living worker. Earlier releases note once a minute."""
ANSWERED_IN = 5_000
"""Milliseconds within which a living worker answers a roll call."""
GROUPS = "schedules/"
ADDED = GROUPS + "added/"
CALL = "schedules-call"
ROLES = "schedules-role/"
TROUBLES = "schedules-trouble/"
ALIVE = "schedules-alive/"
SEED = "schedules-seed"
WITNESS = "schedules-witness"
PAUSES = "schedule-pause/"
RUNS = "schedule-run/"
GONE = "schedule-gone/"
ASKS = "schedule-ask/"
TICKS = "tick/"
STATES = "ticks/"
BURSTS = "sending/"
KNOWN = (GROUPS, CALL, TROUBLES, ALIVE, SEED, WITNESS, PURGED, PAUSES, RUNS, GONE, ASKS, TICKS, STATES, BURSTS)
"""The prefixes of the facts that `Known` reads."""

_log = logging.getLogger("leveret.schedules")


def roll_call(now: int) -> Change:
    """Return the change that asks all workers to note that they live."""
    return CALL, f"{now} {token_hex(4)}".encode()


def version_of(key: str) -> str:
    """Return the version that a group belongs to, by its fact's name after `schedules/`."""
    return key.partition(PART)[0].rstrip("+")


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
    sent: int = 0
    """When the last job was sent, if that was late."""
    ended: bool = False
    """Whether the last job has ended. Noted only for a next leader that cannot get its result."""

    @property
    def sent_at(self) -> int:
        """Return when the last job was sent."""
        return max(self.last, self.sent)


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
        self.groups: dict[str, Group] = {}
        """Those of code and of tables."""
        self.added: dict[str, Group] = {}
        self.alive: dict[str, int] = {}
        self.calls: dict[str, int] = {}
        self.troubles: dict[str, str] = {}
        self.seeds: dict[str, str] = {}
        self.witness: dict[str, Witness] = {}
        self.pauses: dict[str, Pause] = {}
        self.purged: dict[str, int] = {}
        self.runs: dict[str, State] = {}
        self.gone: dict[str, int] = {}
        self.states: dict[str, State] = {}
        self.bursts: dict[str, Bursts] = {}
        self.asks: dict[str, Ask] = {}
        self._declared: tuple[frozenset[str], dict[str, _Chosen]] | None = None
        """The last answer of `declared`, with its argument."""

    def take(self, facts: Iterable[Fact]) -> bool:
        """Apply facts; return whether definitions are among them."""
        revisions: dict[str, int] = {}

        def take_states(states: dict[str, State]) -> None:
            for name, state in states.items():
                # After a snapshot on RabbitMQ, an old and a new state may have one revision.
                if revisions.get(name) != revision or state.done >= self.states[name].done:
                    self.states[name], revisions[name] = state, revision

        read_state = msgspec.json.Decoder(State).decode
        kinds: dict[str, tuple[dict[str, Any], Callable[[bytes], Any]]] = {
            GROUPS: (self.groups, lambda data: msgspec.structs.replace(decode(data, Group), version=version_of(rest))),
            ADDED: (self.added, lambda data: decode(data, Group)),
            ALIVE: (self.alive, int),
            CALL: (self.calls, lambda data: int(data.partition(b" ")[0])),
            TROUBLES: (self.troubles, bytes.decode),
            SEED: (self.seeds, bytes.decode),
            WITNESS: (self.witness, msgspec.json.Decoder(Witness).decode),
            PURGED: (self.purged, int),
            PAUSES: (self.pauses, msgspec.json.Decoder(Pause).decode),
            RUNS: (self.runs, read_state),
            GONE: (self.gone, int),
            ASKS: (self.asks, msgspec.json.Decoder(Ask).decode),
            TICKS: ({}, lambda data: take_states({rest: read_state(data)})),
            STATES: ({}, lambda data: take_states(decode(data, States).states)),
            BURSTS: (self.bursts, lambda data: decode(data, Bursts)),
        }
        defined = False
        for name, value, revision in sorted(facts, key=lambda fact: fact[1] is not None):  # noqa: B007 - for take_states
            kind = ADDED if name.startswith(ADDED) else "".join(name.partition("/")[:2])
            if kind not in kinds:
                continue
            rest = name.removeprefix(kind)
            defined = defined or kind in {GROUPS, ADDED}
            if kind == GROUPS:
                self._declared = None
            values, read = kinds[kind]
            (self.states if kind == TICKS and value is None else values).pop(rest, None)
            try:
                if value is not None:
                    values[rest] = read(value)
            except (ValueError, msgspec.DecodeError) as error:
                _log.warning("cannot read the fact %s, which another version may have written: %s", name, error)
        return defined

    def in_force(self, now: int | None = None) -> dict[str, _Chosen]:
        """Return the schedules by name that are sent, or will be when a worker of their application runs."""
        dead = self.superseded(clock.now() if now is None else now)
        found = self.stored(dead)
        renamed = self.renamed(dead)
        return {name: each for name, each in found.items() if each[1].version not in dead and name not in renamed}

    def stored(self, dead: frozenset[str]) -> dict[str, _Chosen]:
        """Return what `declared` does, with the added schedules, which override the others."""
        return self.declared(dead) | {
            each.name: (each, group) for group in self.added.values() for each in group.schedules
        }

    def declared(self, dead: frozenset[str]) -> dict[str, _Chosen]:
        """Return the schedules of code and tables by name, each with the group that it comes from.

        If several have the same name, the newest applies whose version is not among `dead`. But if their applications
        send the jobs to different queues, all of them apply, and all but the first get the application's name as a
        prefix.
        """
        if self._declared is not None and self._declared[0] == dead:
            return self._declared[1]
        found: dict[str, _Chosen] = {}
        shared: dict[str, list[_Chosen]] = {}
        for group in sorted(self.groups.values(), key=lambda group: (group.version not in dead, group.rank)):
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
        self._declared = dead, found
        return found

    def renamed(self, dead: frozenset[str]) -> set[str]:
        """Return the names of the schedules that a newer living version of their application has under another name."""
        versions: dict[str, dict[str, list[Group]]] = {}
        for group in sorted(self.groups.values(), key=lambda group: group.rank):
            if group.source == "code" and group.version not in dead:
                versions.setdefault(group.application, {}).setdefault(group.version, []).append(group)
        found: set[str] = set()
        for living in (each for each in versions.values() if len(each) > 1):
            *older, newest = [
                {each.name: each for part in parts for each in part.schedules} for parts in living.values()
            ]
            for old in older:
                new = {msgspec.structs.replace(newest[name], name="") for name in newest.keys() - old.keys()}
                found |= {
                    name for name in old.keys() - newest.keys() if msgspec.structs.replace(old[name], name="") in new
                }
        declared = self.declared(dead)
        return {name for name in found - self.added.keys() if declared[name][1].source == "code"}

    def superseded(self, now: int) -> frozenset[str]:
        """Return the versions of code that have been silent since other workers of their application were heard."""
        code = [group for group in self.groups.values() if group.source == "code"]
        found: set[str] = set()
        for application in {group.application for group in code}:
            ours = [group for group in code if group.application == application]
            latest = max(self.alive.get(group.version, 0) for group in ours)
            calls = [*self.calls.values(), *(group.seen for group in ours)]
            since = max([latest - SILENT, *(at for at in calls if at <= latest and now - at > ANSWERED_IN)])
            found |= {group.version for group in ours if self.alive.get(group.version, 0) < since}
        return frozenset(found)

    def forgotten(self, now: int) -> list[Change]:
        """Return the changes that remove what no worker has had for ten minutes, if workers of its application run."""
        code = {key: group for key, group in self.groups.items() if group.source == "code"}
        age = {key: now - self.alive.get(group.version, 0) for key, group in code.items()}
        live = {group.application for key, group in code.items() if age[key] < SILENT}
        gone = {key for key, group in code.items() if group.application in live and age[key] > FORGOTTEN}
        kept = [group for key, group in code.items() if key not in gone]
        no_table = live - {group.application for group in kept if group.maker is None or group.maker.table}
        gone |= {key for key, group in self.groups.items() if key not in code and group.application in no_table}
        needed = {
            group.application
            for key, group in self.groups.items()
            if key not in gone and (group.schedules or (group.maker is not None and any(group.maker.work)))
        }
        gone |= {key for key, group in code.items() if group.application not in needed}
        changes: list[Change] = [(kind + key, None) for key in gone for kind in (GROUPS, ALIVE)]
        for application in no_table:
            if application in self.troubles or f"{application}/table" in self.alive:
                changes += [(TROUBLES + application, None), (f"{ALIVE}{application}/table", None)]
        return changes + self._left_behind(now)

    def _left_behind(self, now: int) -> list[Change]:
        """Return the changes that remove the pauses and runs of schedules that have been missing for long."""
        missing = self.pauses.keys() | self.runs.keys()
        for group in (*self.groups.values(), *self.added.values()) if missing else ():
            missing -= {name for each in group.schedules for name in (each.name, f"{group.application}.{each.name}")}
        changes: list[Change] = [(GONE + name, None) for name in self.gone.keys() - missing]
        changes += [(GONE + name, str(now).encode()) for name in missing - self.gone.keys()]
        old = (name for name in missing if now - self.gone.get(name, now) > _MAY_RETURN)
        return changes + [(kind + name, None) for name in old for kind in (PAUSES, RUNS, GONE)]


def _told_apart(name: str, chosen: list[_Chosen]) -> dict[str, _Chosen]:
    """Give distinct names to schedules of several applications that share a name. `chosen` has the winner last."""
    newest = {each[1].application: each for each in chosen}
    by_queue = {each[0].queue: each for each in chosen if newest[each[1].application] is each}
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
