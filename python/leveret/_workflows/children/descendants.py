"""Finds the unfinished descendants of jobs that are cancelled, and the children that an undo needs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret import _core
from leveret._base.clock import now
from leveret._base.job_ids import is_made
from leveret._jobs.steps_format import CANCELLER, SPARED, Step, entries
from leveret._workflows.children.ends import each_child

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from leveret._core import Client
    from leveret._structs import Gate
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.run import Run

__all__ = [
    "ancestors",
    "await_canceller",
    "await_descendants",
    "cancel_unless_spared",
    "cancelled_children",
    "generations",
    "spared_groups",
    "unfinished_groups",
]

_CANCELLED = b'"state":"cancelled"'
_PAGE = 1000
"""Jobs whose gates are read in one request."""
_CANCELLER_TIME = 60_000
"""Milliseconds after which a job assumes that its canceller was stopped."""
_POLL_INTERVAL = 3_600_000
"""Milliseconds after which a job looks for its descendants again, even if no gate lets it out."""


def unfinished_groups(client: Client, jobs: Mapping[str, int]) -> Iterator[tuple[str, Gate]]:
    """Yield jobs with the gate of a group of their descendants in which some have not finished.

    Args:
        client: The connection.
        jobs: Their ids, each with a time. A job that has got the id after that time is another one.
    """
    parents = [(job, time, job) for job, time in jobs.items()]
    while parents:
        page, parents = {job: (time, top) for job, time, top in parents[:_PAGE]}, parents[_PAGE:]
        gates = client.read_gates(jobs=list(page))
        # The gate of a job that has returned is sealed, and no cancellation reaches its children.
        steps = {
            gate.job: gate
            for gate in sorted(
                (each for each in gates if _core.kind_of_gate(each.name) is _core.GateKind.STEPS), key=_first_since
            )
            if _first_since(gate) <= page[gate.job][0]
        }
        owners = {gate.name for gate in steps.values() if not gate.sealed}
        for group in (
            each for each in gates if _core.kind_of_gate(each.name) is _core.GateKind.ENDS and each.owner in owners
        ):
            top = page[group.job][1]
            if group.entries < group.children:
                yield top, group
            elif group.failed:
                parents += [(child, time, top) for child, time in _cancelled_with(client, group)]


def await_descendants(run: Run, jobs: Mapping[str, int]) -> None:
    """Raise `Waiting` while jobs below cancelled ones go on, because the handler may undo their work."""
    for _, group in unfinished_groups(run.client, jobs):
        raise run.waiting("for its cancelled children", now() + _POLL_INTERVAL, group.name, group.children)


def await_canceller(run: Run, journal: Journal) -> None:
    """Cancel a job's descendants without permits, and raise `Waiting` while its canceller may still end the others.

    Only the canceller knows whether their permits would start further jobs that it is about to cancel.
    """
    family = _core.Canceller(terminate=False, is_single=False)
    run.client.add_children([run.id], to=family)
    while run.client.cancel_further(family, is_complete=False):
        pass
    if family.unfinished() and (until := journal.put(CANCELLER, Step(until=now() + _CANCELLER_TIME)).until) > now():
        for _, group in unfinished_groups(run.client, {run.id: run.first_since}):
            raise run.waiting("for its cancelled children", until, group.name, group.children)


def ancestors(client: Client, jobs: Sequence[str]) -> dict[str, set[str]]:
    """Return for each of some jobs those among them from which it descends, also through other jobs."""
    parents: dict[str, str] = {}
    given, unread = set(jobs), list(jobs) if len(jobs) > 1 and client.abilities().keeps_gates else []
    while unread:
        page, unread = unread[:_PAGE], unread[_PAGE:]
        for gate in client.read_gates(jobs=page):
            if _core.kind_of_gate(gate.name) is _core.GateKind.ENDS and gate.entries - gate.failed < gate.children:
                # A chosen id may belong to another job when the child has finished.
                ended = {child for child, _, failed, _ in entries(client, gate.name) if not (failed and is_made(child))}
                children = {child for child, _ in each_child(client, _core.group_of_gate(gate.name))} - ended
                unread += [child for child in children if child not in given and child not in parents]
                parents.update(dict.fromkeys(children, gate.job))

    def above(job: str) -> set[str]:
        found: set[str] = set()
        while job in parents and parents[job] not in found:
            found.add(job := parents[job])
        return found & given

    return {job: above(job) for job in jobs}


def generations(client: Client, jobs: Sequence[str]) -> list[list[str]]:
    """Split jobs into lists to cancel one after another. A child that went first would let its parent go on."""
    by_depth: dict[int, list[str]] = {}
    for job, above in ancestors(client, jobs).items():
        by_depth.setdefault(len(above), []).append(job)
    return [by_depth[depth] for depth in sorted(by_depth)]


def spared_groups(client: Client, groups: Sequence[str]) -> Iterator[str]:
    """Yield those groups of children that their parents have started to undo something."""
    for start in range(0, len(groups), _PAGE):
        gates = client.read_gates([_core.ends_gate(each) for each in groups[start : start + _PAGE]])
        catches = client.read_gates([_core.catch_gate(gate.owner) for gate in gates]) if gates else []
        undoing = {each.owner for each in catches if each.sealed}
        for gate in gates:
            group = _core.group_of_gate(gate.name)
            if gate.owner in undoing and client.read_entries(gate.owner, [SPARED + group])[0]:
                yield group


def cancel_unless_spared(client: Client, job: str, steps: str) -> None:
    """Cancel the children of a job that is cancelled or has expired, except those of an undo. `steps` is its gate."""
    gates = client.read_gates(jobs=[job])
    if not any(gate.name == _core.catch_gate(steps) and gate.sealed for gate in gates):
        client.cancel_children([job])
        return
    own = {
        _core.group_of_gate(each.name): each
        for each in gates
        if each.owner == steps and _core.kind_of_gate(each.name) is _core.GateKind.ENDS
    }
    for group in own.keys() - spared_groups(client, [*own]):
        ended = {child for child, _, _, _ in entries(client, own[group].name)}
        unfinished = [child for child, _ in each_child(client, group) if child not in ended]
        client.cancel(unfinished + [child for child, _ in _cancelled_with(client, own[group]) if is_made(child)])


def cancelled_children(client: Client, group: Gate) -> Iterator[tuple[str, int]]:
    """Yield the children that have ended as cancelled, each with the time of its end."""
    ends = entries(client, group.name)
    return ((child, time) for child, end, has_failed, time in ends if has_failed and _CANCELLED in end)


def _first_since(steps: Gate) -> int:
    return _core.first_since_of_gate(steps.name)


def _cancelled_with(client: Client, group: Gate) -> Iterator[tuple[str, int]]:
    """Yield the children whose own children were cancelled with them, as `client::cancel_children` chooses them."""
    for child, end, has_failed, time in entries(client, group.name):
        if has_failed and (is_made(child) or _CANCELLED in end):
            yield child, time
