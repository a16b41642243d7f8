"""Measures how long schedules have been late, for metrics that are read repeatedly."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from leveret._base.tick_ids import shift_of
from leveret.schedules.facts import Facts
from leveret.schedules.outcomes import ends_of, places_of
from leveret.schedules.state import KNOWN, Known
from leveret.schedules.unknown_zones import known_or_not

if TYPE_CHECKING:
    from leveret._core import Client
    from leveret._tasks.schedule import Definition, Group

_MOST_LOOKS = 100
"""How many messages are looked up at the broker at a time."""


class LateSchedules:
    """Tells how late schedules are. It reads only what has changed since the last call. For one thread at a time."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.known = Known()
        """The schedules, as of the last call."""
        self._facts = Facts(*KNOWN)
        self._began: set[str] = set()
        """Those of the schedules' last jobs that have begun."""

    def seconds(self, now: float | None = None) -> dict[str, float]:
        """Return for each schedule since how many seconds a job should have run and has not; 0.0 if it is not late.

        A schedule is late if its job was not sent, was left out, or waits in the queue, where the broker can tell. The
        next job that runs ends it. A paused schedule is not late.

        Args:
            now: The time, in seconds since 1970. By default that of the clock.

        Raises:
            leveret.Error: If the broker does not answer.
        """
        at = int((time.time() if now is None else now) * 1000)
        self.known.take(self._facts.read(self.client))
        schedules = self.known.in_force(at)
        waiting = self._waiting(schedules)
        found: dict[str, float] = {}
        for name, (definition, group) in schedules.items():
            since = self.known.states[name].last if name in waiting else self._missing_since(definition, group)
            ran, pause = self.known.runs.get(name), self.known.pauses.get(name)
            late = since < at and (ran is None or ran.done < since) and (pause is None or not pause.holds(at))
            found[name] = (at - since) / 1000 if late else 0.0
        return found

    def _missing_since(self, definition: Definition, group: Group) -> int:
        """Return the first time for which no job was sent since the last one; it may be still to come."""
        state = self.known.states.get(definition.name)
        if state is None:  # no worker has kept it yet
            return known_or_not(definition.when, group.seen).following(
                group.seen, shift_of(self.known.seeds.get(""), definition.name)
            )
        return state.open or state.next

    def _waiting(self, schedules: dict[str, tuple[Definition, Group]]) -> set[str]:
        """Return the schedules whose last job waits for a worker."""
        if not self.client.abilities().keeps_results:
            return set()
        states = self.known.states
        last = {states[name].job: name for name in schedules if name in states and states[name].job}
        self._began &= last.keys()
        asked = [job for job in last if job not in self._began]
        ended = ends_of(self.client, asked) if asked else {}
        self._began |= ended.keys()
        places = places_of(self.client, [job for job in asked if job not in ended], _MOST_LOOKS)
        self._began |= {job for job, place in places.items() if place != "queued"}
        return {last[job] for job, place in places.items() if place == "queued"}
