"""The entries of a job's steps, as one run reads them.

A job with many waits runs many times. So a process remembers the entries of long jobs, and reads only what it lacks.
That is safe because only `failed` entries change, and each run reads these again.
"""

from __future__ import annotations

import weakref
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from leveret._base.blocking import new_lock
from leveret._jobs.steps_format import CUT, DEADLINE, FAILED, RESULT, STEP, UNTIL, entries, keys_beside

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterable

    from leveret._core import Client
    from leveret._jobs.connection import Connection
    from leveret._jobs.result_chunks import Row

__all__ = ["BYTES", "Entries", "lazy_property"]


BYTES = "bytes"
"""In `Entries.totals`: the size of the values, without the copies of children's results."""
_REQUEST = 50
"""Reading this many entries costs about as much as one more request. So a job with fewer is not remembered."""
_MOST_REMEMBERED = 64 << 20
"""Bytes in a process. Beyond that, the jobs that have waited longest read all their entries again."""
_OVERHEAD = 200
"""Bytes of memory for an entry, besides its value."""


class _Memory:
    """What the last run of each job knew. Thread-safe."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self._runs: dict[Hashable, tuple[Entries, int]] = {}
        self._bytes = 0

    def take(self, job: Hashable) -> Entries | None:
        with self._lock:
            known, size = self._runs.pop(job, (None, 0))
            self._bytes -= size
        return known

    def put(self, job: Hashable, known: Entries, size: int) -> None:
        with self._lock:
            if size <= _MOST_REMEMBERED and job not in self._runs:
                self._runs[job] = known, size
                self._bytes += size
            while self._bytes > _MOST_REMEMBERED:
                self._bytes -= self._runs.pop(next(iter(self._runs)))[1]


_memory = _Memory()


class Entries:
    """What one run knows of its job's entries. It need not have those that the run itself stores. Thread-safe."""

    def __init__(self, connection: Connection, client: Client, gate: str) -> None:
        """Read what is needed to begin. Raises Unsupported if the broker stores no entries."""
        self.values: dict[str, bytes] = {}
        """A key that is not here may still be in the store: see `knows`."""
        self.failed: set[str] = set()
        """The names of all steps with a `failed` entry that is not empty."""
        self.calls: dict[str, Callable[[], Row[Any]]] = {}
        """By the name of a `call` that has returned: what parses its result again. Runs share it."""
        self._totals = {STEP: 0, UNTIL: 0, RESULT: 0, BYTES: 0}
        self.times: dict[str, int] = {}
        """By the name of each step in `values`: when it was stored, in milliseconds since 1970."""
        self._reading = new_lock()
        self._gate = gate
        self.newest = 0, ""
        """When the newest entry was stored, and its key."""
        self._asked: set[str] = set()
        self._has_all = False
        self._requests = 0
        job = weakref.ref(connection), connection.generation, gate
        earlier = _memory.take(job)
        # After a cut, `Timeouts` needs the names of all steps.
        if earlier is None or not self._go_on_from(earlier, client) or any(CUT in each for each in self.failed):
            self._read_all(client)
        if len(self.values) >= _REQUEST:
            _memory.put(job, self, self._totals[BYTES] + self._totals[RESULT] + _OVERHEAD * len(self.values))

    @cached_property
    def totals(self) -> dict[str, int]:
        """How many steps and deadlines earlier runs have stored, their `BYTES`, and those of `RESULT` entries.

        It does not change after the first use, so that the run can add what it keeps itself.
        """
        return self._totals.copy()

    def knows(self, key: str) -> bool:
        """Return whether `get` has the answer without the store."""
        return self._has_all or key in self.values or key in self._asked or key.startswith(FAILED)

    def get(self, client: Client, key: str) -> bytes | None:
        """Return the value of an entry."""
        with self._reading:
            if not self.knows(key):
                self._ask(client, key)
        return self.values.get(key)

    def read_all(self, client: Client) -> None:
        """Make `values` complete."""
        with self._reading:
            if not self._has_all:
                self._read_all(client)

    def _ask(self, client: Client, key: str) -> None:
        self._requests += 1
        if self._requests > 4 + len(self.values) // _REQUEST:
            self._read_all(client)
        else:
            self._read(client, keys_beside(key))
            if key not in self.values:  # the run has probably come to where the job stands
                self._has_all = [gate.entries for gate in client.read_gates([self._gate])] == [len(self.values)]

    def _go_on_from(self, earlier: Entries, client: Client) -> bool:
        """Take over the entries of an earlier run. Returns False if the store has lost some, as after a failover."""
        time, key = earlier.newest
        page, _ = client.read_entries(self._gate, [key])
        if [(value, at) for _, value, _, at in page] != [(earlier.values[key], time)]:
            return False
        # Copies, because the earlier run may still be going on.
        self.values, self._totals, self.newest = earlier.values.copy(), earlier._totals.copy(), (time, key)
        self.calls, self.times = earlier.calls, earlier.times.copy()
        first, limit, more = FAILED, len(earlier.failed) + 1, True
        while more:
            page, more = client.read_entries(self._gate, first=first, limit=limit)
            self._add(page)
            if more := more and page[-1][0].startswith(FAILED):
                first, limit = page[-1][0] + "\x01", 2 * limit
        return True

    def _read(self, client: Client, keys: list[str]) -> None:
        left = keys
        while left:
            page, more = client.read_entries(self._gate, left)
            self._add(page)
            left = left[left.index(page[-1][0]) + 1 :] if more else []
        self._asked.update(keys)

    def _read_all(self, client: Client) -> None:
        self._add(entries(client, self._gate))
        self._has_all = True

    def _add(self, found: Iterable[tuple[str, bytes, bool, int]]) -> None:
        for key, value, _, time in found:
            prefix = key[: key.find(" ") + 1]
            if key not in self.values:
                self._totals[RESULT if prefix == RESULT else BYTES] += len(value)
                if prefix in {STEP, UNTIL, DEADLINE}:
                    self._totals[STEP if prefix == STEP else UNTIL] += 1
            if prefix == STEP:
                self.times[key.removeprefix(STEP)] = time
            self.values[key] = value
            self.newest = max(self.newest, (time, key))
            if prefix == FAILED and value != b"{}":
                self.failed.add(key.removeprefix(FAILED))


class lazy_property[T]:  # noqa: N801 - a decorator
    """A `cached_property` for what a run derives from its entries. Unlike Python's, it has a lock for each run."""

    def __init__(self, compute: Callable[[Any], T]) -> None:
        self._compute = compute

    def __get__(self, instance: object, owner: type | None = None) -> T:
        """Compute the value, which then hides this descriptor."""
        if instance is None:
            return cast("T", self)
        values, name = vars(instance), self._compute.__name__
        with values.setdefault(f"{name} lock", new_lock()):
            if name not in values:
                values[name] = self._compute(instance)
        return cast("T", values[name])
