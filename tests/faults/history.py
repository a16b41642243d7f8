"""What producers and handlers leave behind in a run with faults, and how it is read back.

A job's number is the producer's index times `NUMBERS`, plus a sequence number from 0. Each producer has its own file.
It writes a line when it begins to send (`invoke`), and another with the outcome: `ok` (durable), `fail` (certainly not
sent) or `unknown`. Each line is one write. Handlers append a line to a shared file for each attempt, before they
return. Both kinds of file survive `kill -9` of the writer, except for the line being written.

Jobs with ordering keys have an odd index.
"""

from __future__ import annotations

import os
import time
from array import array
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

__all__ = [
    "KEYS",
    "NUMBERS",
    "TICKS",
    "TICKS_EVERY",
    "Effects",
    "Event",
    "Log",
    "TickRun",
    "append",
    "key_of",
    "read_effects",
    "read_log",
    "read_ticks",
]

NUMBERS = 1_000_000_000
"""How many job numbers each producer has."""
KEYS = 40
"""Keys that one producer uses: more than there are queues for them, so that some share one."""
TICKS = "ticks"
"""The file for the jobs of the schedule, in the run's folder."""
TICKS_EVERY = 500
"""Milliseconds between the schedule's ticks."""


def key_of(number: int) -> int | None:
    """Return the ordering key of a job, or None if it has none."""
    index, sequence = divmod(number, NUMBERS)
    return index * KEYS + sequence % KEYS if index % 2 == 1 else None


class Log:
    """A producer's notes."""

    def __init__(self, path: str) -> None:
        """Open the file; append to it."""
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def note(self, what: str, first: int, count: int) -> None:
        """Note what became of jobs `first` to `first + count - 1`."""
        if count:
            os.write(self._file, f"{what} {first} {count} {time.monotonic():.6f}\n".encode())


@dataclass(frozen=True)
class Event:
    """A line of a producer's notes."""

    what: str
    first: int
    count: int
    time: float
    """On the machine's monotonic clock, in seconds."""


def read_log(path: Path) -> Iterator[Event]:
    """Give the events of a producer's notes in order; a line cut short at the end is left out."""
    for line in path.read_bytes().split(b"\n")[:-1]:
        what, first, count, when = line.decode().split()
        yield Event(what, int(first), int(count), float(when))


@dataclass
class Effects:
    """What handlers noted, in the order written: parallel arrays."""

    numbers: array[int] = field(default_factory=lambda: array("q"))
    """The jobs' numbers."""
    places: array[int] = field(default_factory=lambda: array("q"))
    """Where each line begins in the file."""
    workers: array[int] = field(default_factory=lambda: array("q"))
    """The ids of the processes that ran the jobs."""


_FIELDS = 4
_TICK_FIELDS = 3


def read_effects(path: Path) -> Effects:
    """Read the handlers' file; lines are `number job_id retry_count process_id`.

    A worker that is killed during a write leaves an incomplete line. That run is not counted.
    """
    found = Effects()
    place = 0
    if not path.exists():
        return found
    with path.open("rb") as file:
        for line in file:
            fields = line.split()
            if line.endswith(b"\n") and len(fields) == _FIELDS:
                found.numbers.append(int(fields[0]))
                found.workers.append(int(fields[-1]))
                found.places.append(place)
            place += len(line)
    return found


def append(path: str | Path, line: str) -> None:
    """Append a line in one write. An incomplete line from a killed process stays a separate line."""
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    try:
        os.write(file, f"\n{line}\n".encode())
    finally:
        os.close(file)


class TickRun(NamedTuple):
    """What the handler of a schedule's job noted. Times are in milliseconds since 1970."""

    job: str
    tick: int
    at: int


def read_ticks(path: Path) -> list[TickRun]:
    """Read what the schedule's jobs noted, in the order written; lines that were cut short are left out."""
    lines = path.read_bytes().split(b"\n")[:-1] if path.exists() else []
    fields = [line.decode().split() for line in lines]
    return [
        TickRun(job, int(tick), int(at)) for job, tick, at in (each for each in fields if len(each) == _TICK_FIELDS)
    ]
