"""Checks that a fault run kept Leveret's guarantees, by comparing the accepted jobs with what happened to them.

It is modelled on Jepsen's total-queue checker, with the invariants of this project:

- Every accepted job ran or is dead (I1), and no job ran that was not sent.
- Repeated runs of a job are counted (I5).
- Where an order was promised, jobs first ran in the order sent (I4).
- A schedule sends one job for each tick, and another worker takes it over soon after a fault.
"""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from typing import TYPE_CHECKING

from faults.history import NUMBERS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from faults.history import Effects, Event, TickRun

__all__ = ["TickVerdict", "Verdict", "check", "check_ticks"]

_INVOKED, _UNKNOWN, _OK, _FAILED = 1, 2, 3, 4


@dataclass
class Verdict:
    """What was found, by the jobs' numbers."""

    accepted: int = 0
    ran: int = 0
    """Accepted jobs that ran at least once."""
    dead: int = 0
    """Accepted jobs on record as dead."""
    recovered: int = 0
    """Jobs that ran or are dead although their sender was not told that they were accepted."""
    lost: list[int] = field(default_factory=list)
    """Accepted jobs that neither ran nor are dead."""
    unexpected: list[int] = field(default_factory=list)
    """Jobs that ran or are dead, although they were never sent or their send had failed for certain."""
    misordered: list[int] = field(default_factory=list)
    """Accepted jobs whose first run came after that of a later job with the same ordering key."""
    duplicates: list[int] = field(default_factory=list)
    """Positions, in the effects, of runs that were not the first of their job."""

    @property
    def good(self) -> bool:
        """Whether no job is lost, unexpected or out of order. Duplicates are not judged here."""
        return not (self.lost or self.unexpected or self.misordered)


class _Senders:
    """The outcome of each job's send, in one byte per job."""

    def __init__(self, events: Iterable[Event]) -> None:
        self.states: dict[int, bytearray] = {}
        codes = {"invoke": _INVOKED, "unknown": _UNKNOWN, "ok": _OK, "fail": _FAILED}
        for event in events:
            producer, sequence = divmod(event.first, NUMBERS)
            known = self.states.setdefault(producer, bytearray())
            known.extend(bytes(max(0, sequence + event.count - len(known))))
            known[sequence : sequence + event.count] = bytes([codes[event.what]]) * event.count

    def accepted(self, number: int) -> bool:
        """Tell whether a job's sender was told that it was accepted."""
        producer, sequence = divmod(number, NUMBERS)
        known = self.states.get(producer, b"")
        return sequence < len(known) and known[sequence] == _OK

    def sent(self, number: int) -> bool:
        """Tell whether a job may run."""
        producer, sequence = divmod(number, NUMBERS)
        known = self.states.get(producer, b"")
        return sequence < len(known) and known[sequence] not in {0, _FAILED}


def _misordered(numbers: Iterable[int], order: Callable[[int], int | None]) -> list[int]:
    found = []
    last: dict[int, int] = {}
    for number in numbers:
        key = order(number)
        if key is None:
            continue
        if number < last.get(key, -1):
            found.append(number)
        last[key] = max(number, last.get(key, -1))
    return found


def check(
    events: Iterable[Event],
    effects: Effects,
    dead: Iterable[int] = (),
    *,
    order: Callable[[int], int | None] = lambda _number: None,
) -> Verdict:
    """Compare what producers noted with what ran.

    Args:
        events: The events of all producers.
        effects: What handlers noted.
        dead: Numbers of the jobs on record as dead.
        order: Returns the ordering key for a job's number, or None if the job has no key. Accepted jobs with the same
            key must first run in the order of their numbers.
    """
    senders = _Senders(events)
    verdict = Verdict()
    ran: set[int] = set()
    first_runs: list[int] = []
    for position, number in enumerate(effects.numbers):
        if number in ran:
            verdict.duplicates.append(position)
            continue
        ran.add(number)
        first_runs.append(number)
        if not senders.sent(number):
            verdict.unexpected.append(number)
    verdict.misordered = _misordered((number for number in first_runs if senders.accepted(number)), order)
    dead = set(dead)
    verdict.unexpected += [number for number in dead - ran if not senders.sent(number)]
    for producer, states in senders.states.items():
        for sequence, state in enumerate(states):
            number = producer * NUMBERS + sequence
            ended = number in ran or number in dead
            if state == _OK:
                verdict.accepted += 1
                verdict.ran += number in ran
                verdict.dead += number in dead
                if not ended:
                    verdict.lost.append(number)
            elif ended and state != _FAILED:
                verdict.recovered += 1
    return verdict


@dataclass
class TickVerdict:
    """What was found about a schedule, by its ticks."""

    off_grid: list[int] = field(default_factory=list)
    """Ticks that are not at equal distances from the others."""
    sent_twice: list[int] = field(default_factory=list)
    """Ticks that two jobs ran for."""
    again: list[int] = field(default_factory=list)
    """Ticks whose job ran again though nothing had been broken."""
    silent: list[int] = field(default_factory=list)
    """Ticks that were followed by too long a gap, although nothing was broken."""

    @property
    def good(self) -> bool:
        """Whether nothing was found."""
        return not (self.off_grid or self.sent_twice or self.again or self.silent)


def check_ticks(
    runs: Iterable[TickRun], every: int, broken: Sequence[tuple[float, float]], *, late: int
) -> TickVerdict:
    """Check what the jobs of a schedule noted. Times are in milliseconds since 1970.

    Args:
        runs: The runs of one schedule, in any order.
        every: Milliseconds between its ticks.
        broken: The start and end of each fault, in order. After the first fault has started, any job may run again,
            because from then on producers also send jobs that crash their process.
        late: Milliseconds within which ticks must resume after a fault. Another worker takes over, and runs the latest
            tick that was missed.
    """
    found = TickVerdict()
    by_tick: dict[int, list[TickRun]] = {}
    for run in runs:
        by_tick.setdefault(run.tick, []).append(run)
    ticks = sorted(by_tick)
    if not ticks:
        return found
    grid, _ = Counter(tick % every for tick in ticks).most_common(1)[0]
    found.off_grid = [tick for tick in ticks if tick % every != grid]
    first = broken[0][0] if broken else math.inf
    for tick in ticks:
        same = by_tick[tick]
        if len({run.job for run in same}) > 1:
            found.sent_twice.append(tick)
        elif len(same) > 1 and sorted(run.at for run in same)[1] < first:
            found.again.append(tick)
    for before, after in pairwise(ticks):
        calm_since: float = before
        for began, over in [*broken, (after, after)] if after - before > every + late else ():
            if min(began, after) - calm_since > every + late:
                found.silent.append(before)
                break
            calm_since = max(calm_since, min(over, after))
    return found
