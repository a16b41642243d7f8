"""Which queues a broker has that cannot list them: the notes of src/transports/rabbitmq/streams/queue_notes.hpp.

RabbitMQ logs an error for each question about a missing queue. With the notes, few such questions are asked.
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING

from leveret._base.errors import Error
from leveret._base.queue_names import ALL_ORDERED, is_ordered, main_queue, ordered_queue

if TYPE_CHECKING:
    from leveret._core import Client

DECLARED = "declared/"
"""`kDeclaredFact` of src/worker/intake/pauses.hpp."""
_KINDS = ("queue/", "priority/")
_MISSING = b"missing"
_COUNTS_DEAD = b'{"counts_dead":true}'


class Notes:
    """The notes of one broker. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._revision = 0
        self._notes: dict[str, tuple[bytes, int]] = {}
        """By queue: the note, and its revision."""
        self._declared: set[str] = set()

    def __bool__(self) -> bool:
        """Tell whether programs note their queues at this broker."""
        return bool(self._notes)

    def read(self, client: Client) -> None:
        """Read what has changed. If the facts cannot be read, the notes stay as they are."""
        after = self._revision
        with suppress(Error):
            revision, everything, facts = client.facts(after)
            with self._lock:
                if self._revision == after:  # otherwise another thread was quicker
                    if everything:
                        self._declared.clear()
                    self._take(facts, {} if everything else self._notes)
                    self._revision = revision

    def _take(self, facts: list[tuple[str, bytes | None, int]], notes: dict[str, tuple[bytes, int]]) -> None:
        for name, value, revision in facts:
            if name.startswith(DECLARED):
                (self._declared.discard if value is None else self._declared.add)(name)
            if not name.startswith(_KINDS):
                continue
            if value is None:
                notes.pop(name.partition("/")[2], None)
            else:
                notes[name.partition("/")[2]] = value, revision
        self._notes = notes

    def revision_of(self, queue: str) -> int:
        """Return a number that changes when a queue is created."""
        return self._notes.get(queue, (_MISSING, 0))[1]

    def existing(self) -> list[str]:
        """Return the queues that programs have created or read, newest note first. Some may be deleted by now."""
        with self._lock:
            found = [(revision, queue) for queue, (note, revision) in self._notes.items() if note != _MISSING]
        return [queue for _, queue in sorted(found, reverse=True)]

    def declared(self) -> list[str]:
        """Return the main queues that the tasks of a worker have ever declared."""
        with self._lock:
            return sorted({name.split("/")[1].removesuffix(ALL_ORDERED) for name in self._declared})

    def counts_dead_jobs(self, queue: str) -> bool:
        """Tell whether each message among a queue's dead jobs is one job."""
        return self._notes.get(queue, (_MISSING, 0))[0] == _COUNTS_DEAD

    def rule_out(self, queue: str) -> bool:
        """Tell whether a queue does not exist. A note on a main queue says that its parts have notes too."""
        main = main_queue(queue)
        note = self._notes.get(queue) or (self._notes.get(ordered_queue(main, 0)) if is_ordered(queue) else None)
        return main in self._notes if note is None else note[0] == _MISSING


_of_brokers: dict[str, Notes] = {}


def notes_of(client: Client) -> Notes:
    """Return the current notes of a connection's broker."""
    notes = _of_brokers.setdefault(client.where(), Notes())
    notes.read(client)
    return notes
