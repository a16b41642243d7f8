"""Removes the errors of erased jobs from the history, whichever program erased them.

The broker keeps no list of erased jobs. So after an erasure, all jobs that the broker does not show leave the history.
"""

from __future__ import annotations

import threading
import time
from functools import partial
from typing import TYPE_CHECKING

from leveret._admin.actions.erasing import Erasures, without_trace

if TYPE_CHECKING:
    from leveret.dashboard.broker import Broker
    from leveret.dashboard.history import History

_LATE = 15.0
"""Seconds after an erasure in which a worker's report may still bring an error of one of its jobs."""
_PAGE = 500
"""Jobs of one question."""


class Scrubber:
    """Follows the erasures at a broker. Any thread may use it."""

    def __init__(self, broker: Broker, history: History) -> None:
        self._broker = broker
        self._history = history
        self._lock = threading.Lock()
        self._erasures = Erasures()
        self._noticed = "", 0.0
        """The last erasure, and when it was first seen."""

    def look(self) -> None:
        """Scrub the history if jobs were erased. Raises broker errors."""
        with self._lock:
            last = self._broker.ask(self._erasures.last)
            if last == self._history.last_erasure():
                return
            if last != self._noticed[0]:
                self._noticed = last, time.monotonic()
            jobs, gone = self._history.failed_jobs(), set[str]()
            for start in range(0, len(jobs), _PAGE):
                gone |= self._broker.search(partial(without_trace, ids=jobs[start : start + _PAGE]))
            if gone:
                self._history.erase(gone)
            if time.monotonic() - self._noticed[1] > _LATE:
                self._history.note_erasure(last)
