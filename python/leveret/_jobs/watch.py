"""Ends a wait for a result that will never come. `src/jobs/result_watch.hpp` has the rules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from leveret import _core
from leveret._base.clock import monotonic
from leveret._base.greenlets import yielding

if TYPE_CHECKING:
    from leveret._jobs.connection import Connection
    from leveret._jobs.result_chunks import Row


class _Outcomes(Protocol):
    """What this module needs of `outcomes.Outcomes`."""

    connection: Connection

    def job_id(self, message: int, line: int) -> str: ...
    def named(self, job: str) -> str: ...
    def was_sent(self, message: int) -> bool: ...
    def end_in(self, message: int, line: int, view: _core.JobView) -> Row[Any] | None: ...


class Watch[R: _Outcomes]:
    """Looks up a job now and then during one wait. A short wait asks nothing."""

    __slots__ = ("_first", "_watch", "place")

    def __init__(self, outcomes: R, message: int, line: int) -> None:
        """Create it when the wait begins."""
        self.place = outcomes, message, line
        self._first = monotonic() + _core.first_look
        self._watch: _core.ResultWatch | None = None

    def seconds_left(self) -> float:
        """Return the time until `is_due` may be true."""
        return max(0.0, self._first - monotonic() if self._watch is None else self._watch.seconds_to_look)

    def is_due(self) -> bool:
        """Tell whether to call `look` now. This does not block."""
        return monotonic() >= self._first and self._started().take_turn()

    def look(self) -> Row[Any] | None:
        """Return the job's outcome if it has finished. Raises NotFound if no result can come any more."""
        outcomes, message, line = self.place
        view = yielding(self._started().look, outcomes.connection.client())
        return None if view is None else outcomes.end_in(message, line, view)

    def _started(self) -> _core.ResultWatch:
        if self._watch is None:
            outcomes, message, line = self.place
            job = outcomes.job_id(message, line)
            self._watch = _core.ResultWatch(job, outcomes.named(job), outcomes.was_sent(message))
        return self._watch
