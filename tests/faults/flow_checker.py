"""Checks a run of the jobs of flows.py: their journal, how they ended, and what is left in the store."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

JOURNAL = "journal"
"""The file in the workers' folder to which all handlers append."""
CANCELLED = "cancelled"
UNFINISHED = "unfinished"


class Line(NamedTuple):
    """A line of the journal.

    | what | subject | value |
    | --- | --- | --- |
    | began | the worker's pool | |
    | ran: a step's function was called | the step | |
    | kept: `step` has returned | the step | what it returned |
    | child | `group,size,index,the run that sent it` | |
    | entered, left: the work that needs a permit | the limit and its key | its number |
    | died, slow | the moment | |
    | suspended: the only worker so far stands still, until it has lost its jobs | | |
    """

    what: str
    job: str
    run: str
    subject: str = "-"
    value: str = "-"


class Flow(NamedTuple):
    """A job that the run has sent."""

    job: str
    expected: object
    """CANCELLED, or its result without the first member, which must be the value of its step "first"."""
    outcome: object
    """Its result as a tuple, CANCELLED, UNFINISHED, or the text of its failure."""


@dataclass
class Store:
    """What is in the broker and its store."""

    jobs: dict[str, int] = field(default_factory=dict)
    """The number of unfinished jobs, by "queue state"."""
    permits: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each limit and key: the permits that are held, and the jobs that wait for one."""
    groups: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each group: the children that have ended, and all children."""


def read_journal(path: Path) -> list[Line]:
    """Read the journal. A line that a kill has cut short lacks the dot at its end, and is left out."""
    lines = (line.split() for line in path.read_text().splitlines()) if path.exists() else ()
    return [Line(*words[:-1]) for words in lines if len(words) == len(Line._fields) + 1]


def check_steps(journal: Iterable[Line]) -> Iterator[str]:
    """Name the steps that had two values, or ran in a run that began when they were kept."""
    kept: dict[tuple[str, str], tuple[int, str]] = {}
    began: dict[str, int] = {}
    for place, line in enumerate(journal):
        step = line.job, line.subject
        if line.what == "began":
            began[line.run] = place
        elif line.what == "ran" and step in kept and kept[step][0] < began[line.run]:
            yield f"a kept step ran again: {line.subject} of {line.job}"
        elif line.what == "kept" and kept.setdefault(step, (place, line.value))[1] != line.value:
            yield f"a step had two values: {line.subject} of {line.job}"


def check_children(journal: Iterable[Line]) -> Iterator[str]:
    """Name the groups that were sent twice or only in part."""
    groups: dict[tuple[str, int], set[tuple[str, str, str]]] = defaultdict(set)
    for line in journal:
        if line.what == "child":
            group, size, index, sender = line.subject.split(",")
            groups[group, int(size)].add((index, sender, line.job))
    for (group, count), children in groups.items():
        indexes, senders, _ = map(set, zip(*children, strict=True))
        if len(children) > len(indexes) or len(senders) > 1:
            yield f"children were sent twice: {group}"
        if len(indexes) < count:
            yield f"children were sent in part: {len(indexes)} of {count} of {group}"


def check_limits(journal: Sequence[Line], *, repeats_may_exceed: bool) -> Iterator[str]:
    """Name the limits under which too many jobs ran. A run that was killed counts only at its beginning.

    `repeats_may_exceed` is for runs with RabbitMQ or with workers that lose their jobs and go on. A job does not count
    then if it ran more often than it would without faults.
    """
    left = {line.run for line in journal if line.what == "left"}
    runs: dict[str, int] = defaultdict(int)
    for line in journal:
        runs[line.job] += line.what == "entered"
    inside: dict[str, dict[str, str]] = defaultdict(dict)
    for line in journal:
        usual = 2 if line.subject == "branch" else 1  # before and after its wait
        if line.what == "entered" and not (repeats_may_exceed and runs[line.job] > usual):
            jobs = {line.job, *inside[line.subject].values()}
            if len(jobs) > int(line.value):
                yield f"a limit was exceeded: {sorted(jobs)} ran under {line.subject}"
            if line.run in left:
                inside[line.subject][line.run] = line.job
        elif line.what == "left":
            inside[line.subject].pop(line.run, None)
        elif line.what == "suspended":  # a job that is cancelled meanwhile gives up its permit without another run
            inside.clear()


def check_flows(flows: Iterable[Flow], journal: Iterable[Line]) -> Iterator[str]:
    """Name the flows that have not ended as they must. Their waits last for days, so a lost wake-up shows here."""
    first = {line.job: line.value for line in journal if (line.what, line.subject) == ("kept", "first")}
    for flow in flows:
        expected = (first.get(flow.job), *flow.expected) if isinstance(flow.expected, tuple) else flow.expected
        if flow.outcome == UNFINISHED:
            yield f"a flow has not ended: {flow.job}"
        elif flow.outcome != expected:
            yield f"a flow ended wrongly: {flow.job} with {flow.outcome!r}, not {expected!r}"


def check_store(store: Store) -> Iterator[str]:
    """Name what is left in the store, although all jobs should have ended."""
    yield from (f"jobs are left: {count} in {where}" for where, count in store.jobs.items() if count)
    for limit, (held, waiting) in store.permits.items():
        if held or waiting:
            yield f"permits are left: {held} of {limit!r} are held, and {waiting} jobs wait"
    for group, (ended, children) in store.groups.items():
        if ended != children:
            yield f"children have not ended: {ended} of {children} of {group} have"


def check(flows: Sequence[Flow], journal: Sequence[Line], store: Store, *, repeats_may_exceed: bool) -> list[str]:
    """Return all broken guarantees."""
    return [
        *check_flows(flows, journal),
        *check_steps(journal),
        *check_children(journal),
        *check_limits(journal, repeats_may_exceed=repeats_may_exceed),
        *check_store(store),
    ]
