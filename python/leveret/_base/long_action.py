"""Shows the progress of a change of many jobs, and lets Ctrl-C stop it between two steps."""

from __future__ import annotations

import logging
import signal
import threading
import time
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING

from leveret import _core

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence


_FIRST_PAGE, _LARGEST_PAGE = 16, 5000
_STEP = 0.2
"""Seconds that a page may take longer than the quickest one, which has shown the fixed cost of a request."""


class LongAction:
    """One action on many jobs. Any thread may stop it by `progress.stop()`."""

    def __init__(self, show: Callable[[str], object] | None = None, every: float = 2.0) -> None:
        """Make it. `show` gets a line of progress `every` so many seconds, and then an empty one."""
        self._show = show
        self._every = every
        self._doing = "finding"
        self._total: int | None = None
        self.progress = _core.ActionProgress()
        self.has_begun = False
        """Whether it may have changed a job."""

    @property
    def stopped(self) -> bool:
        """Whether it was asked to stop."""
        return self.progress.stopped

    @property
    def line(self) -> str:
        """Its progress, for people."""
        of = "" if self._total is None or self._total < self.progress.jobs else f" of {self._total:,}"
        return f"{'stopping' if self.stopped else self._doing} jobs: {self.progress.jobs:,}{of}"

    def find[T](self, search: Callable[[], T]) -> T:
        """Return what a function finds that changes nothing. Ctrl-C raises KeyboardInterrupt immediately."""
        return self._run("finding", None, search)

    def change[T](self, doing: str, total: int | None, work: Callable[[], T]) -> T:
        """Return what a function has done. Ctrl-C stops it after its step; a second one raises KeyboardInterrupt."""
        is_main = threading.current_thread() is threading.main_thread()
        takes_ctrl_c = self._show and is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler
        if takes_ctrl_c:
            signal.signal(signal.SIGINT, self._on_ctrl_c)
        try:
            self.has_begun = True
            return self._run(doing, total, work)
        except BaseException:  # also that of a program's own signal handler
            self.progress.stop()
            raise
        finally:
            if takes_ctrl_c:
                signal.signal(signal.SIGINT, signal.default_int_handler)

    def pages[T](self, items: Sequence[T], first: int = _FIRST_PAGE) -> Iterator[Sequence[T]]:
        """Yield parts of a list until it is stopped. Their size follows the time that the caller needs for them."""
        start, size, quickest = 0, min(first, _LARGEST_PAGE), float("inf")
        while start < len(items) and not self.stopped:
            began, before, page = time.monotonic(), self.progress.jobs, items[start : start + size]
            yield page
            took = time.monotonic() - began
            quickest = min(quickest, took)
            self.progress.jobs = max(self.progress.jobs, before + len(page))  # the caller may have counted them
            start += size
            size = min(max(int(size * _STEP / max(took - quickest, _STEP / 4)), _FIRST_PAGE), _LARGEST_PAGE)

    def checked(self, did: str, jobs: int) -> int:
        """Return a number of changed jobs. If it was stopped, raise a KeyboardInterrupt that has this number."""
        if self.stopped:
            raise KeyboardInterrupt(f"{did} {jobs:,} of the jobs, and left the others unchanged: repeat it to go on")
        return jobs

    def _on_ctrl_c(self, *_signal: object) -> None:
        if self.stopped:
            raise KeyboardInterrupt
        self.progress.stop()

    def _run[T](self, doing: str, total: int | None, work: Callable[[], T]) -> T:
        """Run a function on a thread, because Python handles no signal while the core blocks."""
        self._doing, self._total, self.progress.jobs = doing, total, 0
        if self._show is None or not threading.main_thread().is_alive():  # no thread can start while Python exits
            return work()
        answer: Future[T] = Future()

        def run() -> None:
            try:
                answer.set_result(work())
            except BaseException as error:  # noqa: BLE001 - raised below
                answer.set_exception(error)

        threading.Thread(target=run, name="leveret-action", daemon=True).start()
        began = shown = time.monotonic()
        while not wait([answer], 0.1).done:
            if time.monotonic() - shown >= self._every:
                shown = time.monotonic()
                self._show(self.line)
        if shown > began:
            self._show("")
        return answer.result()


def logged() -> LongAction:
    """Return an action for a program's call. Its progress is logged."""
    return LongAction(lambda line: logging.getLogger("leveret.actions").info(line) if line else None)
