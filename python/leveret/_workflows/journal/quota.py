"""The limits on the number and the size of a job's steps."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from leveret._base.blocking import new_lock
from leveret._jobs.steps_format import STEP, UNTIL
from leveret._workflows.journal.entries import BYTES

if TYPE_CHECKING:
    from leveret._jobs.steps_format import Kind
    from leveret._workflows.journal.entries import Entries

__all__ = ["Quota"]

_MOST_STEPS = 10_000
"""Of a job. It may also have that many deadlines of waits."""
_MOST_BYTES = 256 << 20


class _Steps(Protocol):
    """What is needed of `Steps`."""

    @property
    def entries(self) -> Entries: ...
    def refusal(self, kind: Kind, name: str, why: str) -> Exception: ...


class Quota:
    """Counts what one run adds to the steps that earlier runs have stored. Thread-safe."""

    def __init__(self, steps: _Steps) -> None:
        self._steps = steps
        self._lock = new_lock()
        self._counts = {STEP: 0, UNTIL: 0}
        self._bytes = 0

    def reserve(self, prefix: str, kind: Kind, name: str) -> None:
        """Count a new step or deadline. Raises if the job has too many."""
        with self._lock:
            if self._steps.entries.totals[prefix] + self._counts[prefix] >= _MOST_STEPS:
                what = "steps" if prefix == STEP else "waits"
                raise self._steps.refusal(kind, name, f"a job has at most {_MOST_STEPS:,} {what}; go on in a new job")
            self._counts[prefix] += 1

    def add_bytes(self, kind: Kind, name: str, size: int) -> None:
        """Count the size of a new step. Raises if the steps are too large together."""
        with self._lock:
            if self._steps.entries.totals[BYTES] + self._bytes + max(size, 1) > _MOST_BYTES:
                raise self._steps.refusal(
                    kind,
                    name,
                    f"the steps of a job have at most {_MOST_BYTES >> 20} MiB together; store large values elsewhere, "
                    "or go on in a new job",
                )
            self._bytes += size

    def release_step(self) -> None:
        """Give back the quota of a step that has failed."""
        with self._lock:
            self._counts[STEP] -= 1

    def count_failure(self) -> None:
        """Count a failure that is stored as a step."""
        with self._lock:
            self._counts[STEP] += 1
