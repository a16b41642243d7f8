"""`Children`: the jobs that a job has started."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Generator, Iterator
    from datetime import timedelta

    from leveret._jobs.job import Ended
    from leveret._workflows.children.groups import Group

__all__ = ["MONTH", "Children"]


MONTH = 30 * 86_400
"""The default timeout of a wait, in seconds."""


class _Later[R](Protocol):
    """Awaiting it gives a list. `async for` gives the same values, and reads them in pages."""

    def __await__(self) -> Generator[Any, None, list[R]]: ...
    def __aiter__(self) -> AsyncIterator[R]: ...


class Children[R]:
    """The jobs of one `CurrentJob.start`, in the order sent. Use it only in the handler that has started them."""

    __slots__ = ("_group",)

    def __init__(self, group: Group) -> None:
        """Called by `CurrentJob.start`."""
        self._group = group

    def __len__(self) -> int:
        """Return the number of children."""
        return self._group.children

    def ids(self) -> Iterator[str]:
        """Return the ids of the children in the order sent, also while they run. `App.job` takes them.

        The iterator asks the broker, so use it inside a step's function, as when you cancel late children.
        """
        return self._group.ids()

    def ends(self, timeout: float | timedelta | None = MONTH) -> Iterator[Ended[R]]:
        """Wait until all children have finished, without a thread, and return how each has ended.

        The call waits, and the iterator reads in pages. The ends do not change afterwards, even if a dead child is
        replayed.

        Args:
            timeout: Seconds or a timedelta, counted from when the job first had to wait here. By default 30 days.
                None waits without one.

        Raises:
            TimedOut: If some children have not finished in time. They go on, and another call waits again. If the
                handler does not catch it, the job is dead.
        """
        return self._group.steps.blocking("ends", lambda *_: self._group.ends(timeout), "")

    def results(self, timeout: float | timedelta | None = MONTH) -> Iterator[R]:
        """Wait as `ends` does, and return the results. If the handler does not catch an error, the job is dead.

        Raises:
            JobFailed: That of the first child that has no result, before any result is returned. Replay the child and
                then this job to go on. That is no longer possible once the handler has gone on to another step.
            ResultMismatch: From the iterator, at a result that does not have the return type of its task.
            TimedOut: As in `ends`.
        """
        return self._group.steps.blocking("results", lambda *_: self._group.results(timeout), "")

    def ends_async(self, timeout: float | timedelta | None = MONTH) -> _Later[Ended[R]]:
        """Do what `ends` does, without blocking the event loop. Use it in `async for`, or await it for a list."""
        from leveret._workflows.children.groups import Later

        return Later(self._group, self._group.ends, timeout)

    def results_async(self, timeout: float | timedelta | None = MONTH) -> _Later[R]:
        """Do what `results` does, without blocking the event loop. Use it in `async for`, or await it for a list."""
        from leveret._workflows.children.groups import Later

        return Later(self._group, self._group.results, timeout)

    def __repr__(self) -> str:
        """Return the name and the number of children."""
        return f"<Children {self._group.name} x{len(self)}>"
