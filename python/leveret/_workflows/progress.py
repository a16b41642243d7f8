"""Holds back the progress of a run while it repeats stored steps, because the progress would go backwards."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING

from leveret._jobs.steps_format import STEP

if TYPE_CHECKING:
    from leveret._core import JobProbe
    from leveret._workflows.journal.entries import Entries

__all__ = ["HeldProgress"]

_REPLAY_PAUSE = 1.0
"""Seconds without a call after which a run counts as having passed its stored steps."""


class HeldProgress:
    """The reports of one run."""

    def __init__(self, probe: JobProbe) -> None:
        """Begin without a report."""
        self._probe = probe
        self._report: str | None = None
        self._replayed = 0, 0.0
        """How many names the run had used at a report, and since when."""

    def report(self, report: str, names: int, entries: Entries | None) -> None:
        """Pass a report on, or hold it back. The run has used so many `names` of steps."""
        earlier, since = self._replayed
        if earlier != names and since != math.inf:
            self._replayed = _, since = names, time.monotonic()
        # Some stored steps are never met: those inside others, and those that a deployment has removed.
        is_behind = entries is not None and names < entries.totals[STEP] + len(entries.failed)
        self._report = report
        if not (is_behind and 0 <= time.monotonic() - since < _REPLAY_PAUSE):
            self.catch_up()

    def catch_up(self) -> None:
        """Pass on the last report and all later ones."""
        self._replayed = 0, math.inf
        if (report := self._report) is not None:
            self._report = None
            self._probe.set_progress(report)
