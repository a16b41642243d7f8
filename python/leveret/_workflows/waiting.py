"""What exceptions mean for a job with steps: some ask it to wait, and after some no retry can help."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from leveret import _core
from leveret._base.errors import TimedOut, Waiting

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = [
    "Wait",
    "among",
    "deadline_of",
    "final",
    "has_begun",
    "is_final",
    "is_wait",
    "leaves",
    "of_deadline",
    "wait_of",
]


_SOONEST, _LATEST = 1000, 3_600_000
"""Milliseconds after which a job looks at the waits of its other branches."""


class Wait(NamedTuple):
    """What a job waits for: `job_wait` of src/gates/waits.hpp, as `bindings/handlers.cpp` reads it."""

    steps: str
    gate: str
    entries: int
    first: str
    behind: str
    due: int


def among(chosen: Wait, waits: Iterable[Wait], idle: int, now: int) -> Wait:
    """Return how a job waits whose branches have several waits. It has stored no step for `idle` milliseconds.

    A job is parked at one gate. An answer may take weeks, or need another branch's next step. So a job with a
    `receive` beside another wait also runs from time to time.
    """
    gates = {each[1:-1] for each in waits}
    unseen = [each for each in gates if each != chosen[1:-1] and each[0] != chosen.steps]
    if not unseen or not any(_core.kind_of_gate(each[0]) is _core.GateKind.TOLD for each in gates):
        return chosen
    return chosen._replace(due=min(chosen.due, now + min(max(idle // 4, _SOONEST), _LATEST)))


def leaves(error: Any) -> Iterator[BaseException]:
    """Yield the exception, or those of a group, as a TaskGroup raises it."""
    if issubclass(type(error), BaseExceptionGroup):
        for each in error.exceptions:
            yield from leaves(each)
    else:
        yield error


def is_wait(error: BaseException | None) -> bool:
    """Return whether an exception says only that its job has to wait."""
    return all(isinstance(each, Waiting) for each in leaves(error))


def wait_of(steps: str, error: BaseException | None) -> Waiting | None:
    """Return the first `Waiting`, if an exception says only that the job with this gate of steps has to wait."""
    first = next(leaves(error))
    if not (isinstance(first, Waiting) and is_wait(error)):
        return None
    return first if any(isinstance(each, Wait) and each.steps == steps for each in first.args) else None


def final[E: BaseException](error: E) -> E:
    """Mark an error that each retry would meet again. If the handler does not catch it, its job is dead."""
    vars(error)["_is_final"] = True
    return error


def is_final(error: BaseException) -> bool:
    """Return whether `final` has marked an exception, or one in its group."""
    return any("_is_final" in vars(each) for each in leaves(error))


def of_deadline[E: BaseException](error: E, deadline: str, *, has_begun: bool = True) -> E:
    """Mark the TimedOut of a `job.timeout`. The marks are stored with the failure."""
    vars(error).update(_deadline=deadline, _has_begun=has_begun)
    return error


def deadline_of(error: BaseException) -> str:
    """Return the name of the `job.timeout` that has raised an error, or an empty text."""
    return str(vars(error).get("_deadline", "")) if isinstance(error, TimedOut) else ""


def has_begun(error: BaseException) -> bool:
    """Return False if a deadline has kept the call that raised an error from beginning."""
    return bool(vars(error).get("_has_begun", True))
