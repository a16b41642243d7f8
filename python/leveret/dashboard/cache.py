"""Answers that all viewers share. Each is computed on demand, at most every 2 seconds.

An answer that stays slow is cached longer, so that an open page takes at most a small part of the broker's time.
"""

from __future__ import annotations

import threading
import time
from collections import OrderedDict
from typing import TYPE_CHECKING, Any

from leveret.dashboard.errors import Refused

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable


_SECONDS = 2.0
_SHARE = 10
"""An answer is cached for at least this many times as long as the quicker of the last two took to compute."""
_MOST = 64
"""Answers that are kept: viewers may have many filters."""


class Shared[T]:
    """One cached answer. Failures are cached too, so that a broker in trouble is not asked more often."""

    def __init__(self, read: Callable[[], T]) -> None:
        """Take the function that computes the answer."""
        self._read = read
        self._lock = threading.Lock()
        self._until = 0.0
        self._took = 0.0
        self._changes = 0
        self._found: Any = None
        self._failed: Exception | None = None

    def get(self) -> T:
        """Return the answer. Callers wait while another thread computes it.

        After a timeout, the broker is not asked again until it has answered, so that threads do not pile up.
        """
        with self._lock:
            asking = self._failed.asking if isinstance(self._failed, Refused) else None
            if time.monotonic() >= self._until and not (asking and asking.is_alive()):
                changes, begun = self._changes, time.monotonic()
                try:
                    self._found, self._failed = self._read(), None
                except Exception as error:  # noqa: BLE001 - raised below, for each caller
                    self._failed = error
                # Changes made during the read may be missing from the answer.
                now = time.monotonic()
                took = 0.0 if self._failed is not None else now - begun  # a broker may be back soon
                # One slow read says little: it may have connected, or a starting worker has kept the broker busy.
                cost, self._took = _SHARE * min(took, self._took), took
                self._until = now + max(_SECONDS, cost) if changes == self._changes else 0.0
            if self._failed is not None:
                raise self._failed.with_traceback(None)
            found: T = self._found
            return found

    def forget(self) -> None:
        """Discard the cached answer, because something has changed."""
        self._changes += 1
        self._until = 0.0


class SharedAnswers[T]:
    """Answers to different questions."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._answers: OrderedDict[Hashable, Shared[T]] = OrderedDict()

    def get(self, question: Hashable, read: Callable[[], T]) -> T:
        """Return the answer to a question, which `read` computes."""
        with self._lock:
            answer = self._answers.setdefault(question, Shared(read))
            self._answers.move_to_end(question)
            while len(self._answers) > _MOST:
                self._answers.popitem(last=False)
        return answer.get()

    def forget(self) -> None:
        """Discard all cached answers, because something has changed."""
        with self._lock:
            self._answers.clear()
