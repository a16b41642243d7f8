"""The tasks of an app: its own, and those of the modules that it includes."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

from leveret._base.durations import milliseconds
from leveret._tasks.declare import check_defaults, configure, shared_tasks
from leveret._tasks.middleware import checked_middleware
from leveret._tasks.publishing import SendingConnection, including

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager, AbstractContextManager
    from datetime import timedelta
    from types import ModuleType

    from leveret._tasks.current_job import CurrentJob
    from leveret._tasks.middleware import Middleware
    from leveret._tasks.schedule import Row
    from leveret._tasks.task import NativeTask, Task

__all__ = ["Registry", "ordered_queues"]


class Registry(SendingConnection):
    """The base of `App` that has its tasks, its lifespan and its middleware: what workers need of an app."""

    def __init__(  # noqa: PLR0913 - as App
        self,
        url: str | None,
        *,
        include: Sequence[str | ModuleType],
        lifespan: Callable[[Any], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]] | None,
        middleware: Sequence[Middleware | Callable[[CurrentJob], AbstractContextManager[Any]]],
        schedules: Callable[[], Iterable[Row]] | None,
        defaults: Mapping[str, Any] | None,
        full_names: bool,
        keep_dead: float | timedelta | None,
        **connection: Any,
    ) -> None:
        """Make it; the arguments are those of `App`, and `connection` is what `Connection` takes."""
        super().__init__(url, **connection)
        if isinstance(include, str):
            raise TypeError(f"include must be a list of modules or their names, not {include!r}; write [{include!r}]")
        self._include = list(include)
        self.lifespan = lifespan
        """The context that a worker process enters at its start. For this package's own use."""
        try:
            self.middleware = checked_middleware(middleware)
        except TypeError as error:
            raise TypeError(f"cannot create an app: {error}") from None
        """The middleware that runs around each job. For this package's own use."""
        self.defaults = check_defaults(defaults or {})
        """The settings of tasks that have none of their own. For this package's own use."""
        self.full_names = full_names
        """Whether tasks have their module in their name. For this package's own use."""
        self.keep_dead_ms = None if keep_dead is None else milliseconds(keep_dead, "keep_dead")
        """After how long workers delete dead jobs. None: never. For this package's own use."""
        self.tasks: dict[str, Task[..., Any] | NativeTask[..., Any]] = {}
        """The tasks by name; those of `include` as soon as they are loaded."""
        if schedules is not None and not callable(schedules):
            raise TypeError(
                "cannot create an app: schedules must be a function that returns rows of (name, when, task.args(...)), "
                f"not {type(schedules).__name__}"
            )
        self.rows = schedules
        """Gives the schedules of the application's own table. For this package's own use."""
        self.scheduled: dict[str, Row] = {}
        """What `App.schedule` declared. For this package's own use."""
        for module in self._include:
            if not isinstance(module, str) or module in sys.modules:
                self._bind(module if isinstance(module, str) else module.__name__)
        including.add(self)

    def _add(self, made: Task[..., Any] | NativeTask[..., Any]) -> None:
        """Note a task by its name. Raises ValueError if the name is taken."""
        with self._lock:
            first = self.tasks.setdefault(made.name, made)
        if first is not made:
            raise ValueError(
                f'cannot add a second task "{made.name}": one is defined at {first.place}, the other at {made.place}; '
                "rename one, or give it another name=..."
            )

    def load(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """Import the modules of `include` that were named, and return all tasks by name.

        Raises:
            ImportError: Or whatever importing them raises.
            ValueError: If two tasks have one name, or a task belongs to another app.
        """
        from importlib import import_module

        for module in self._include:
            if isinstance(module, str):
                import_module(module)
                self._bind(module)
            else:
                self._bind(module.__name__)
        return self.tasks

    def has_schedules(self) -> bool:
        """Tell whether a worker must look after schedules or old dead jobs. For this package's own use."""
        if self.keep_dead_ms is not None:
            return True
        return bool(self.rows or self.scheduled or any(task.schedule for task in self.load().values()))

    def _bind(self, module: str) -> None:
        """Add the tasks that a module declared without an app to this app."""
        tasks = shared_tasks(module)
        for task in tasks:
            if task.app is self:
                continue
            task.bind(self)
            configure(task, self)
            known = self.tasks.get(task.name)
            if known is not None and known not in tasks and known.function.__module__ == module:
                del self.tasks[task.name]  # left from an earlier import of the module
            self._add(task)


def ordered_queues(*apps: Registry) -> list[str]:
    """Return the queues of the apps' ordered tasks."""
    tasks = [task for app in apps for task in app.load().values()]
    return sorted({task.settings.queue for task in tasks if task.settings.ordered})
