"""Reads and writes the entries of a job. leveret._jobs.steps_format lists their keys.

The first value that is stored under a key stays, so two runs of a job at the same time get the same value.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

import msgspec

from leveret._base.blocking import new_lock
from leveret._base.clock import now
from leveret._base.errors import ResultMismatch, Unsupported
from leveret._jobs.steps_format import FAILED, STEP, UNTIL, read_step
from leveret._workflows.journal.entries import BYTES, Entries
from leveret._workflows.journal.missing_classes import MissingClasses
from leveret._workflows.journal.other_runs import OtherRuns
from leveret._workflows.journal.versions import Version
from leveret._workflows.waiting import final

if TYPE_CHECKING:
    from leveret._jobs.step_values import Codec
    from leveret._jobs.steps_format import Kind, Step
    from leveret._workflows.run import Run

__all__ = ["Journal"]

_MOST_STEPS = 10_000
"""Of a job. It may also have that many deadlines of waits and of `job.timeout`."""
_MOST_BYTES = 256 << 20


class Journal:
    """That of a job, for one run. Thread-safe. Its methods may wait for the store."""

    def __init__(self, run: Run) -> None:
        self.version = Version(run)
        self.classes = MissingClasses(run)
        self.other_runs = OtherRuns(run)
        self.loaded: Entries | None = None
        """`entries`, if they have been read."""
        self.copies: dict[str, bytes] = {}
        """The newest `result` entry, until it is stored."""
        self.can_read_ahead = inspect.iscoroutinefunction(run.spec.function)
        """Whether a later run would. For a plain handler, only async middleware does."""
        self.is_read_ahead = False
        self.was_read_late = False
        """Whether a timeout of the handler has ended a call before that had its entry."""
        self._run = run
        self._reading = new_lock()
        self._counting = new_lock()
        self._added = {STEP: 0, UNTIL: 0, BYTES: 0}
        """What this run has added to `Entries.totals`."""

    @property
    def entries(self) -> Entries:
        """What earlier runs have stored. The first use reads it, and raises Unsupported, or as `Version.accept`."""
        if self.loaded is None:
            with self._reading:
                self.loaded = self.loaded or self._load()
        return self.loaded

    def _load(self) -> Entries:
        run, began = self._run, now()
        try:
            found = self.version.accept(run.through_outages(lambda: Entries(run.connection, run.client, run.gate)))
        except Unsupported as error:
            raise final(error) from None
        self.other_runs.watch(found, began)
        return found

    def read_ahead(self) -> None:
        """Read all entries before the handler begins, so that its timeouts need no time for that."""
        self.entries.read_all(self._run.client)
        self.is_read_ahead = True

    def knows(self, key: str) -> bool:
        """Return whether `read` returns without asking the store."""
        return self.loaded is not None and self.loaded.knows(key)

    def read(self, key: str) -> bytes | None:
        """Return the value of an entry."""
        entries = self.entries
        if entries.knows(key):
            return entries.values.get(key)
        self.other_runs.refresh()  # afterwards, their entries would look like those of earlier runs
        return self._run.through_outages(lambda: entries.get(self._run.client, key))

    def find(self, key: str) -> Step | None:
        """Return an entry."""
        value = self.read(key)
        return None if value is None else read_step(value)

    def write(self, key: str, value: bytes, *, failed: bool = False) -> bytes | None:
        """Store an entry, and return the value that was there first. Only a `failed` one is replaced."""
        run = self._run
        run.through_outages(self.version.store)
        if key.startswith(FAILED) and not self.other_runs.allow_failure(key):
            return None  # the run ends before its next new call
        is_new = self.other_runs.before_write(key)
        earlier = run.through_outages(lambda: run.client.keep_entry(run.gate, run.id, key, value, failed))
        self.other_runs.after_write(key, value, earlier, is_new=is_new)
        return earlier

    def put(self, key: str, value: Step) -> Step:
        """Store an entry, and return the one that was stored first."""
        data = msgspec.json.encode(value)
        return read_step(self.write(key, data) or data)

    def put_step(self, kind: Kind, name: str, members: bytes) -> Step | None:
        """Store a JSON object as a step. Return the step of another run if that was first."""
        data = b'{"kind":"%s",%s' % (kind.encode(), members[1:])
        self.add_bytes(kind, name, len(data))
        earlier = self.write(STEP + name, data)
        self._run.advance()
        return None if earlier is None else self.of_kind(read_step(earlier), kind, name)

    def of_kind(self, stored: Step, kind: Kind, name: str) -> Step:
        """Return a step. Raises if another method has stored it."""
        if stored.kind != kind:
            why = f"an earlier run has used that name for job.{stored.kind}; choose another"
            raise self._run.refusal(kind, name, why)
        return stored

    def value(self, kind: Kind, name: str, stored: Step, codec: Codec) -> Any:
        """Return the result of a step. Raises ResultMismatch if it does not have the codec's type."""
        try:
            if stored.value_type is None:
                return codec.read(stored)
            with self.classes.reading(name, stored.overrides, converts=kind == "receive"):
                return codec.read(stored)
        except TypeError as error:
            raise self._run.refusal(kind, name, f"what is kept has another type: {error}", ResultMismatch) from None

    # The quota

    def reserve(self, prefix: str, kind: Kind, name: str) -> None:
        """Count a new step or deadline. Raises if the job has too many."""
        with self._counting:
            if self.entries.totals[prefix] + self._added[prefix] >= _MOST_STEPS:
                what = "steps" if prefix == STEP else "waits and timeouts"
                raise self._run.refusal(kind, name, f"a job has at most {_MOST_STEPS:,} {what}; go on in a new job")
            self._added[prefix] += 1

    def add_bytes(self, kind: Kind, name: str, size: int) -> None:
        """Count the size of a new step. Raises if the steps are too large together."""
        with self._counting:
            if self.entries.totals[BYTES] + self._added[BYTES] + max(size, 1) > _MOST_BYTES:
                limit = f"the steps of a job have at most {_MOST_BYTES >> 20} MiB together"
                raise self._run.refusal(kind, name, f"{limit}; store large values elsewhere, or go on in a new job")
            self._added[BYTES] += size

    def add_steps(self, count: int) -> None:
        """Count a stored failure as a step, or with -1 give back what a step that has failed has reserved."""
        with self._counting:
            self._added[STEP] += count
