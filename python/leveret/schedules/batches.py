"""Packs the jobs of schedules into messages: one each, or several if many are due at the same time.

A message costs the broker and the workers far more than another job in it. So if more than a hundred jobs are due at
one time, they share about a hundred messages, which is enough to keep all workers busy.

A job that is alone has a key made of its schedule and its time: a new leader sends it again, and the broker finds the
first one. Jobs that share a message have the key of that message. Which jobs these are is noted before they are sent,
so that a new leader sends the same message again. On a broker without keys both run again, under the same ids.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from leveret._base.queue_names import is_ordered
from leveret._base.tick_ids import message_id
from leveret.schedules.state import Burst, State

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from leveret._tasks.cron import When
    from leveret._tasks.schedule import Definition

    type _Route = tuple[str, str, int, str, int, bool]
    """The fields of their definitions that the jobs of one message have in common."""

_MESSAGES = 100
_MOST_BYTES = 64 << 10
"""The size limit of a message with several jobs."""


class Entry:
    """An active schedule."""

    __slots__ = ("asked", "definition", "doubted", "due", "following", "runs", "shift", "state", "version", "when")

    def __init__(self, definition: Definition, when: When, shift: int, state: State) -> None:
        """Make it, for a schedule that is due next as `state` says."""
        self.definition = definition
        self.when = when
        self.shift = shift
        """By how much the times of `every` are moved."""
        self.state = state
        self.following = 0
        """The time after the tick that is being dealt with."""
        self.due = state.next
        """Its place in the heap."""
        self.runs = state.last > 0 and not state.ended
        """Whether the last job may still wait or run."""
        self.asked = 0
        """When the last job was sent here, or looked for at the broker."""
        self.doubted = 0
        """When there was last a sign that the last job waits or runs, though its result will not come."""
        self.version = ""
        """The version that it comes from; empty if it was added."""


class Sending(NamedTuple):
    """A job that is to be sent."""

    entry: Entry
    tick: int
    message: str
    line: str = ""
    """The job as middleware wants it sent; empty: as the schedule defines it."""
    chosen: str = ""
    """The id that middleware chose."""

    @property
    def job(self) -> str:
        """Return the job's id if it is alone in its message."""
        return f"{self.chosen or self.message}/1"


class Packet(NamedTuple):
    """Jobs that are sent in one message."""

    message: str
    jobs: list[Sending]
    noted: bool = False
    """Whether its jobs are noted before it is sent, because they share it."""

    @property
    def burst(self) -> Burst:
        """Return the record that a new leader needs to send this message again."""
        return Burst(self.message, self.jobs[0].tick, [each.entry.definition.name for each in self.jobs])


def by_name(bursts: Iterable[Iterable[Burst]]) -> dict[str, Burst]:
    """Return messages by the names of the schedules whose jobs they have."""
    return {name: burst for some in bursts for burst in some for name in burst.names}


def pack(sending: Iterable[Sending], noted: Mapping[str, Burst]) -> list[Packet]:
    """Put jobs into messages. `noted` has those that this leader or another was about to send, by schedule."""
    packets: list[Packet] = []
    together: dict[tuple[str, int, _Route], list[Sending]] = {}
    for each in sending:
        definition = each.entry.definition
        has_order = definition.strict_key or is_ordered(definition.queue)
        if each.chosen or definition.once or definition.max_crashes == 1 or has_order:
            packets.append(Packet(each.message, [each]))
            continue
        burst = noted.get(definition.name)
        known = burst.message if burst is not None and burst.tick == each.tick else ""
        route = (
            definition.application,
            definition.queue,
            definition.shards,
            definition.ended,
            definition.max_crashes,
            definition.overlap,
        )
        together.setdefault((known, each.tick, route), []).append(each)
    for (known, _, _), jobs in together.items():
        packets.extend([Packet(known, jobs, noted=True)] if known else _share_out(jobs))
    return packets


def _share_out(jobs: list[Sending]) -> list[Packet]:
    """Spread jobs that could all share one message over about a hundred messages."""
    most = -(-len(jobs) // _MESSAGES)
    parts: list[list[Sending]] = []
    size = 0
    for each in jobs:
        more = len(each.line or each.entry.definition.line)
        if not parts or len(parts[-1]) == most or size + more > _MOST_BYTES:
            parts.append([])
            size = 0
        parts[-1].append(each)
        size += more
    return [
        Packet(message_id("", part[0].tick, fresh=True), part, noted=True)
        if len(part) > 1
        else Packet(part[0].message, part)
        for part in parts
    ]
