"""The steps and the children of a job, in pages. `leveret._jobs.steps_format` describes how they are stored."""

from __future__ import annotations

import json
import re
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._admin.jobs.stored import for_people
from leveret._base.clock import now
from leveret._base.job_ids import shown_id
from leveret._jobs.states import UNFINISHED
from leveret._jobs.steps_format import DEADLINE, FAILED, STEP, UNTIL, WOKEN, entries, read_step

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from leveret._core import Client
    from leveret._structs import Gate

_BATCH = 200
_MOST_SEARCHED = 5000
_MOST_BYTES = 16 << 20
"""The most children, and bytes of their results, among which an unfinished one is searched."""
_TIMED_BYTES = 8 << 20
"""For a page of steps, so many bytes of children's results are read to tell when groups have ended."""
_OF_AN_END = 400
"""What each child counts in addition, so that it ends after about 20,000 small results."""
_TIMED_OUT = b'{"kind":"step","timed_out":true}'
"""Stands for a stored timeout, which does not say what kind of call it has ended."""
_CURSOR = re.compile(r"([0-9]{10})\.([0-9]{1,7})")
"""The key of a message of children, and how many of its lines to leave out."""


class StepsGate(NamedTuple):
    """Where the steps of a job are."""

    name: str
    returned: bool
    """Whether its job has returned or expired."""


class Group(NamedTuple):
    """The children of one `start` or `call`."""

    id: str
    children: int
    ended: int
    failed: int


class KeptStep(NamedTuple):
    """A step. Times are milliseconds since 1970."""

    name: str
    kind: str
    """`step`, `receive`, `sleep`, `start` or `timeout`."""
    time: int
    result: bytes
    """As JSON. Empty if it has none."""
    timed_out: bool
    until: int | None
    """When a sleep ends, or the deadline of a `job.timeout`."""
    group: Group | None
    began: int | None = None
    """None for a function's step that has timed out, or that an earlier release has stored."""
    ended: int | None = None
    """None while a sleep or children go on, and if there are too many children to tell."""

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret jobs show --json` prints it, without its children."""
        fields = {"name": self.name, "kind": self.kind, "time": self.time, "began": self.began, "ended": self.ended}
        if self.group is not None:
            return {**fields, "group": self.group._asdict()}
        if self.result:
            return {**fields, "result": json.loads(for_people(self.result))}
        return {**fields, "timed_out": True} if self.timed_out else {**fields, "until": self.until}


class Steps(NamedTuple):
    """A page of steps, oldest first."""

    steps: list[KeptStep]
    before: int
    """How many are older."""
    total: int


class Child(NamedTuple):
    """A child of a job."""

    id: str
    task: str
    queue: str
    state: str = "pending"
    ended: int | None = None


class Children(NamedTuple):
    """A page of children, in the order sent."""

    children: list[Child]
    next: str | None
    """Pass it as `after` to go on. None: that was all."""


class _End(msgspec.Struct):
    state: str = "succeeded"


class _Timed(msgspec.Struct):
    ms: int | None = None


class _Failure(msgspec.Struct):
    """A part of `StoredError` in leveret._workflows.journal.step_errors."""

    result: tuple[list[str], msgspec.Raw, msgspec.Raw] | None = None
    at: int = 0
    cancelled_after: float = 0
    timeout: int = 0

    @property
    def is_timeout(self) -> bool:
        if self.cancelled_after:
            return self.timeout > 0
        return self.result is not None and "builtins.TimeoutError" in self.result[0]


def steps_gate(client: Client, job: str) -> StepsGate | None:
    """Return the gate of the last job with an id that has kept steps. The id is as the broker writes it."""
    found: list[tuple[int, str, bool]] = []
    prefix, after = _core.steps_gates(job), ""
    while client.abilities().keeps_gates and (gates := client.read_gates(prefix=prefix, after=after)):
        found += [(_core.first_since_of_gate(gate.name), gate.name, gate.sealed) for gate in gates if gate.job == job]
        after = gates[-1].name
    return StepsGate(*max(found)[1:]) if found else None


def steps_of(client: Client, gate: str, limit: int, before: int | None = None) -> Steps:
    """Return the steps after the first `before`, or the last ones.

    The store sorts them by name, so this reads all: at most 10,000. Only those of the page stay in memory.
    """
    times = {key: at for key, _, _, at in entries(client, gate, STEP)}
    times |= {key: at for key, at in _timed_out(client, gate) if STEP + key.removeprefix(FAILED) not in times}
    # Within a millisecond, "turn 9" comes before "turn 10", and a deadline or a timeout before the next step.
    shown = (key for key in times if key.startswith((STEP, DEADLINE, FAILED)))
    order = sorted(shown, key=lambda key: (times[key], key.startswith(STEP), len(key), key))
    first = max(0, len(order) - limit) if before is None else before
    keys = order[first : first + limit]
    values = ((key, _TIMED_OUT if key.startswith(FAILED) else value) for key, value, _ in _values(client, gate, keys))
    read = [(key.partition(" ")[2], times[key], read_step(value), value) for key, value in values]
    ends = [_core.ends_gate(step.group) for _, _, step, _ in read if step.group]
    groups = {group.id: group for group in map(_group, client.read_gates(ends) if ends else ())}
    steps = [
        KeptStep(
            name,
            step.kind,
            at,
            bytes(step.result),
            step.timed_out,
            step.until if step.kind in {"sleep", "timeout"} else None,
            groups.get(step.group, Group(step.group, step.children, 0, 0)) if step.kind == "start" else None,
        )
        for name, at, step, _ in read
    ]
    ended = _last_ends(client, [step.group for step in reversed(steps) if step.group])
    timed = [_with_times(step, value, times, ended) for step, (_, _, _, value) in zip(steps, read, strict=True)]
    return Steps(timed, first, len(order))


def _timed_out(client: Client, gate: str) -> Iterator[tuple[str, int]]:
    """Yield the key and the time of each stored failure that is the timeout of a step."""
    for key, value, _, at in entries(client, gate, FAILED, limit=1):
        if not key.startswith(FAILED):
            return
        if "\t" not in key and (failure := msgspec.json.decode(value, type=_Failure)).is_timeout:
            yield key, min(at, failure.at // 1000 or at)


def _with_times(step: KeptStep, value: bytes, times: Mapping[str, int], groups: Mapping[str, int]) -> KeptStep:
    """Add when a step began and ended, from the times of its job's entries and the ends of groups."""
    if step.group is not None:
        return step._replace(began=step.time, ended=groups.get(step.group.id) if step.group.children else step.time)
    if step.kind == "timeout":  # nothing is stored when the job leaves its block
        return step._replace(began=step.time)
    if step.until is not None:
        ended = times.get(WOKEN + step.name, step.until if step.until <= now() else None)
        return step._replace(began=step.time, ended=ended and max(ended, step.time))
    if step.kind == "receive":  # its deadline is stored when it begins to wait
        return step._replace(began=times.get(f"{UNTIL}1 {step.name}", step.time), ended=step.time)
    took = msgspec.json.decode(value, type=_Timed).ms
    return step._replace(began=None if took is None else step.time - took, ended=step.time)


def _last_ends(client: Client, groups: list[Group]) -> dict[str, int]:
    """Return by group when its last child has ended, if all have."""
    found: dict[str, int] = {}
    room = _TIMED_BYTES
    for group in groups:
        if 0 < group.children == group.ended and group.children * _OF_AN_END <= room:
            last = 0
            for _, value, _, at in entries(client, _core.ends_gate(group.id)):
                last, room = max(last, at), room - len(value) - _OF_AN_END
                if room < 0:
                    return found
            found[group.id] = last
    return found


def name_of_wait(client: Client, gate: str, group: str) -> str:
    """Return the name of the step that started a group of children, or without a group that of the latest sleep."""
    steps = ((at, key, read_step(value)) for key, value, _, at in entries(client, gate, STEP) if key.startswith(STEP))
    found = [
        (at, step.until, key) for at, key, step in steps if (step.group == group if group else step.kind == "sleep")
    ]
    return max(found)[2].removeprefix(STEP) if found else ""


def group_at(client: Client, gate: str) -> Group | None:
    """Return the children for which a job waits that is parked at a gate; None if it waits for something else."""
    return (
        next(map(_group, client.read_gates([gate])), None) if _core.kind_of_gate(gate) is _core.GateKind.ENDS else None
    )


def parent_of(client: Client, reply: str) -> str | None:
    """Return the id of a job's parent, by the reply address of its message."""
    gates = client.read_gates([_core.gate_of_reply(reply)]) if _core.is_group_reply(reply) else []
    return shown_id(gates[0].job) if gates else None


def awaited(client: Client, groups: list[str]) -> Iterator[str]:
    """Yield the groups whose parent may still use the result of a replayed child. All, if the store is not at hand."""
    if not client.abilities().keeps_gates:
        yield from groups
        return
    for first in range(0, len(groups), _BATCH):
        ends = client.read_gates([_core.ends_gate(each) for each in groups[first : first + _BATCH]])
        owners = {gate.name: gate.owner for gate in ends if not gate.sealed}
        going = {gate.name for gate in (client.read_gates([*{*owners.values()}]) if owners else ()) if not gate.sealed}
        yield from (_core.group_of_gate(name) for name, owner in owners.items() if owner in going)


def dead_children(client: Client, parents: Mapping[str, str]) -> Iterator[tuple[str, Child]]:
    """Yield the failed children whose results parents would still use, each with its group.

    `parents` has the ids of jobs by the gates of their steps.
    """
    ids = sorted(set(parents.values())) if client.abilities().keeps_gates else []
    for first in range(0, len(ids), _BATCH):
        for gate in client.read_gates(jobs=ids[first : first + _BATCH]):
            if (
                _core.kind_of_gate(gate.name) is _core.GateKind.ENDS
                and gate.owner in parents
                and gate.failed
                and not gate.sealed
            ):
                group = _core.group_of_gate(gate.name)
                failed = {id_ for id_, _, has_failed, _ in entries(client, gate.name) if has_failed}
                yield from ((group, child) for _, child in _sent(client, group, "") if child.id in failed)


def having_steps(client: Client, jobs: list[str]) -> set[str]:
    """Return those of the jobs that have stored steps, with one query."""
    return {gate.job for gate in client.read_gates(jobs=jobs) if _core.kind_of_gate(gate.name) is _core.GateKind.STEPS}


def children_of(client: Client, group: str, limit: int, after: str = "") -> Children:
    """Return children with their states. Raises ValueError if `after` is not what an earlier page gave."""
    found = list(islice(_sent(client, group, after), limit + 1))
    page = [child for _, child in found[:limit]]
    ended = _ends(client, group, page)
    # A dead child may have been replayed.
    open_ids = [child.id for child in page if child.id not in ended or ended[child.id].state == "dead"]
    states = dict(zip(open_ids, client.job_states(open_ids), strict=True))
    if missed := [child for child in page if states.get(child.id) == "unknown"]:  # they may have finished since
        ended |= _ends(client, group, missed)
    ended = {id_: child for id_, child in ended.items() if states.get(id_) not in UNFINISHED}
    shown = [ended.get(child.id) or child._replace(state=states[child.id]) for child in page]
    return Children(shown, found[limit][0] if len(found) > limit else None)


def unfinished_child(client: Client, group: str, first: int) -> Child | None:
    """Return the first unfinished child from a place on, if it is among the next 5,000.

    The search begins with the first message that begins at this place or later.
    """
    children = (child for _, child in islice(_sent(client, group, f"{first:010}.0"), _MOST_SEARCHED))
    size = 0
    while batch := {child.id: child for child in islice(children, _BATCH)}:
        for id_, value, _ in _values(client, _core.ends_gate(group), list(batch)):
            batch.pop(id_, None)
            size += len(value)
            if size > _MOST_BYTES:
                return None
        if batch:
            return next(iter(batch.values()))
    return None


def _group(gate: Gate) -> Group:
    return Group(_core.group_of_gate(gate.name), gate.children, gate.entries, gate.failed)


def _sent(client: Client, group: str, after: str) -> Iterator[tuple[str, Child]]:
    """Yield the children from a cursor on, each with the cursor that begins with it."""
    place = _CURSOR.fullmatch(after or f"{0:010}.0")
    if place is None:
        raise ValueError(f'cannot go on after "{after}": pass what an earlier page gave as `next`')
    for key, value, _, _ in entries(client, _core.sent_gate(group), place[1]):
        root, jobs, queue, task = value.decode(errors="replace").split(" ", 3)
        for line in range(int(place[2]) if key == place[1] else 0, int(jobs)):
            yield f"{key}.{line}", Child(f"{root}/{line + 1}", task, queue)


def _ends(client: Client, group: str, children: list[Child]) -> dict[str, Child]:
    """Return those children that have finished, with their states and times."""
    by_id = {child.id: child for child in children}
    return {
        id_: by_id[id_]._replace(state=msgspec.json.decode(value, type=_End).state, ended=at)
        for id_, value, at in _values(client, _core.ends_gate(group), list(by_id))
    }


def _values(client: Client, gate: str, keys: list[str]) -> Iterator[tuple[str, bytes, int]]:
    """Yield key, value and time of the entries that exist of these keys, in their order."""
    while keys:
        page, more = client.read_entries(gate, keys[:_BATCH])
        yield from ((key, value, at) for key, value, _, at in page)
        keys = keys[keys.index(page[-1][0]) + 1 if more else _BATCH :]
