"""What type checkers know of the tasks that `task` and `shared_task` return. Programs never import it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Concatenate, Protocol

from leveret.celery.app.task import Task

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret.celery.result import AsyncResult


class TaskOf[**P, R](Task):
    """A task with the parameters and the result of its function."""

    __name__: str
    __wrapped__: Callable[P, R]
    run: Callable[P, R]  # pyright: ignore[reportIncompatibleMethodOverride] - narrower
    __call__: Callable[P, R]  # pyright: ignore[reportIncompatibleMethodOverride] - narrower
    delay: Callable[P, AsyncResult]  # pyright: ignore[reportIncompatibleMethodOverride] - narrower
    delay_on_commit: Callable[P, None]  # pyright: ignore[reportIncompatibleMethodOverride] - narrower


class Decorator(Protocol):
    """What `task(…)` returns."""

    def __call__[**P, R](self, function: Callable[P, R], /) -> TaskOf[P, R]:
        """Make the function a task."""
        ...


class BoundDecorator(Protocol):
    """What `task(bind=True)` returns."""

    def __call__[**P, R](self, function: Callable[Concatenate[Any, P], R], /) -> TaskOf[P, R]:
        """Make the function a task, which is its first argument."""
        ...
