"""A day on `memory://`, with the test engine as its worker and its clock. It takes some hundredths of a second."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import leveret
from leveret.testing import Engine

from faults.application import Site
from faults.day import Day

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from faults.day import Sent
    from faults.lives import Story
    from faults.plan import Plan

EVENING = 60
"""Seconds in which all retries, delays and sleeps are over."""


class EngineDay(Day):
    """Jobs run only while the day waits, and take no time."""

    def __init__(self, plan: Plan, folder: Path) -> None:
        """Prepare it."""
        super().__init__(plan, folder, Site(folder, "memory://", plan.declared, takes_time=False))
        self._engine = Engine(self.app)
        self._awaited: list[Sent] = []
        self._chains: dict[str, Any] = {}

    def live(self) -> None:
        """Live through the day."""
        with self._engine:
            super().live()

    def watch(self, jobs: list[Sent]) -> None:
        """Look for their results whenever time has passed."""
        self._awaited += jobs

    def watch_chain(self, name: str, result: Any) -> None:
        """Do the same."""
        self._chains[name] = result

    def wait(self, seconds: float) -> None:
        """Advance the clock."""
        self._engine.advance(seconds)
        self._awaited = [job for job in self._awaited if not self._has_ended(job)]
        for name in [name for name, result in self._chains.items() if result.ready()]:
            result = self._chains.pop(name)
            self.note_end(name, "succeeded" if result.successful() else "", result.result)

    def wait_for(self, is_there: Callable[[Story], object]) -> None:
        """Let all that can run do so, unless the ledger says it already."""
        if not is_there(self.story()):
            self.wait(EVENING)

    def _has_ended(self, job: Sent) -> bool:
        try:
            (ended,) = self.app.results([job.handle], timeout=0)
        except leveret.ResultTimeout as error:
            # With the engine no wait lasts, so that of a job which is gone ends in this way.
            if is_gone := job.handle.state() == "unknown":
                self.note_end(job.name, "", error)
            return is_gone
        self.note_end(job.name, ended.state, ended.failure)
        return True

    def stand_still(self, *, last: bool = False) -> None:
        """Let all that can run do so, and look."""
        self.wait(EVENING)
        self.note_all(self.look(last=last)[0])
