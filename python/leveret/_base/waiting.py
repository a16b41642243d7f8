"""What exceptions mean for a job with steps: some ask it to wait, and after some no retry can help."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeVar

from leveret._base.errors import Waiting

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["final", "is_final", "is_wait", "leaves"]

E = TypeVar("E", bound=BaseException)


def leaves(error: Any) -> Iterator[BaseException]:
    """Yield the exception, or those of a group, as a TaskGroup raises it."""
    if issubclass(type(error), BaseExceptionGroup):
        for each in error.exceptions:
            yield from leaves(each)
    else:
        yield error


def is_wait(error: BaseException | None) -> bool:
    """Tell whether an exception says only that its job has to wait."""
    return all(isinstance(each, Waiting) for each in leaves(error))


def final(error: E) -> E:
    """Mark an error that each retry would meet again. If the handler does not catch it, its job is dead."""
    vars(error)["_is_final"] = True
    return error


def is_final(error: BaseException) -> bool:
    """Tell whether `final` has marked an exception, or one in its group."""
    return any("_is_final" in vars(each) for each in leaves(error))
