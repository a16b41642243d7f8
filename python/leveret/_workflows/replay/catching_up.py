"""Lets the branches in a timeout come to their stored outcomes before it raises, because the fallback may need them.

A stored timeout takes no time, but the code between the steps of other branches does.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from typing import TYPE_CHECKING

from leveret._base.step_threads import to_store_thread
from leveret._jobs.steps_format import FAILED, STEP
from leveret._workflows.journal.entries import lazy_property
from leveret._workflows.journal.step_errors import read_entry
from leveret._workflows.run import Mistake

if TYPE_CHECKING:
    from leveret._workflows.journal.journal import Journal
    from leveret._workflows.run import Run

__all__ = ["CatchingUp"]

_SPARE = 10
"""Seconds for which a branch is waited for, in addition to twice the time that it has taken in an earlier run."""
_POLL_INTERVAL = 0.01

_Timeout = str | tuple[str, str]
"""The name of a `job.timeout`, or the call site and the first call of another timeout."""


class CatchingUp:
    """For one run."""

    def __init__(self, run: Run, journal: Journal) -> None:
        self._run, self._journal = run, journal

    @lazy_property
    def _outcomes(self) -> dict[_Timeout, list[tuple[str, float, bool]]]:
        """The name of each, the seconds that a run has taken to get it, and whether that was in a branch."""
        entries, found = self._journal.entries, defaultdict[_Timeout, list[tuple[str, float, bool]]](list)
        entries.read_all(self._run.client)
        for key, value in entries.values.copy().items():
            if key.startswith((STEP, FAILED)) and not ((entry := read_entry(value)).timed_out or entry.cancelled_after):
                around: list[tuple[_Timeout, int]] = [*entry.within.items(), *((each, 0) for each in entry.blocks)]
                for timeout, taken in around:
                    found[timeout].append((key.partition(" ")[2], taken / 1000, entry.is_in_branch))
        return found

    async def unmet(self, block: _Timeout, *, is_in_branch: bool) -> dict[str, float]:
        """Return the outcomes in a timeout to which other branches than the caller's may be on their way."""
        outcomes = self._outcomes if "_outcomes" in vars(self) else await to_store_thread(lambda: self._outcomes)
        found = outcomes.get(block, ())
        return {name: taken for name, taken, its in found if (its or is_in_branch) and not self._has_met(name)}

    def _has_met(self, name: str) -> bool:
        return name in self._run.names or name in self._run.waits

    async def wait(self, unmet: dict[str, float], taken: float = 0) -> None:
        """Wait until the run has come to these outcomes. Give up at last, because a deployment may have dropped one."""
        until = time.monotonic() + 2 * max(taken, *unmet.values()) + _SPARE
        while not all(map(self._has_met, unmet)):
            if until < time.monotonic():
                self._run.mistakes.add(Mistake.timed_out_before_steps)
                return
            await asyncio.sleep(_POLL_INTERVAL)
