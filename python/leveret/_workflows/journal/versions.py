"""The version with which a job has begun, and what a worker does whose task has a lower one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from leveret import _core
from leveret._base.clock import now
from leveret._base.errors import Reject, RetryAfter
from leveret._jobs.steps_format import RETURNED, VERSION, VERSIONS, entries, read_step
from leveret._workflows.run import Mistake, Run

if TYPE_CHECKING:
    from leveret._workflows.journal.entries import Entries

__all__ = ["Version"]

_PATIENCE = 600_000
"""Milliseconds for which a job waits for a newer worker, as `unknown_task_patience` of src/handlers/attempt.hpp."""
_SHORTEST, _LONGEST = 1, 15
"""Seconds after which a returned job is due again."""
_SHARE = 1 / 32
"""Of its wait so far, between these two. It may need many tries to reach one new worker among old ones."""
_HOUR = 3_600_000

_announced: dict[tuple[str, str], int] = {}
"""By broker and key: when this process last wrote an entry of `VERSIONS`. Writing it again keeps the gate."""


class Version:
    """The version of a job in one run."""

    def __init__(self, run: Run) -> None:
        self.number: int = run.spec.policy.version
        """That of this worker's task, and after `accept` that of the job."""
        self._run = run
        self._must_store = False

    def accept(self, found: Entries) -> Entries:
        """Take the version from the job's entries, and return them. Halts the run if the job is too new."""
        stored = int(found.values.get(VERSION, 1)) if found.values else self.number
        if stored > self.number:
            raise self._run.halt(self._too_new(stored))
        self.number, self._must_store = stored, stored > 1 and not found.values
        return found

    def store(self) -> None:
        """Store the version before the job's first entry. Until then, each run may have another one."""
        if self._must_store:
            run = self._run
            self._announce()
            earlier = run.client.keep_entry(run.gate, run.id, VERSION, b"%d" % self.number)
            if earlier is not None and int(earlier) != self.number:  # the job runs twice, and the other run was first
                raise run.halt(RetryAfter(0, charged=False))
            self._must_store = False

    def _announce(self) -> None:
        """Record that the task has jobs of this version, so that `leveret check` asks only such tasks' jobs."""
        client, key = self._run.client, f"{self.number} {self._run.job.task}"
        if now() - _announced.get((client.where(), key), 0) > _HOUR:
            client.keep_entry(VERSIONS, VERSIONS, key, b"{}")
            _announced[client.where(), key] = now()

    def _too_new(self, stored: int) -> Reject | RetryAfter:
        run = self._run
        run.mistakes.add(Mistake.newer_version)
        # A replay, or a newer worker that has run the job, changes the key. So the patience begins again.
        others = sum(not key.startswith(RETURNED) for key, _, _, _ in entries(run.client, run.gate))
        told = sum(gate.entries for gate in run.client.read_gates([_core.told_gate(run.id)]))
        key = f"{RETURNED}{run.since} {run.job.retry_count} {others + told}"
        until = b'{"until":%d}' % (now() + _PATIENCE)
        left = read_step(run.client.keep_entry(run.gate, run.id, key, until) or until).until - now()
        if left > 0:
            return RetryAfter(min(max((_PATIENCE - left) / 1000 * _SHARE, _SHORTEST), _LONGEST), charged=False)
        return Reject(
            f'cannot go on with this job of "{run.job.task}": it has begun with version {stored}, this worker has '
            f"version {self.number}, and no newer worker took it for {_PATIENCE // 60_000} minutes; deploy version "
            f"{stored} or later, and replay the job"
        )
