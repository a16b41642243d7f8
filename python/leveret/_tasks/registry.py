"""What an app declares: its tasks, those of the modules that it includes, its schedules and its lifespan."""

from __future__ import annotations

import re
import sys
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from leveret._base.durations import milliseconds
from leveret._tasks.declare import check_defaults, configure, declare, shared_tasks, unknown_task, watch_shared
from leveret._tasks.publishing import Connected, connection_of, including
from leveret._tasks.spec import spec_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager, AbstractContextManager
    from datetime import timedelta
    from types import ModuleType

    from leveret._tasks.cron import When
    from leveret._tasks.task import Args, NativeTask, Sender, Task

    type Row = tuple[str, When, Args[Any]]
    """A schedule as programs give it: its name, when it is due, its job."""

__all__ = [
    "AnyApp",
    "Registry",
    "checked_name",
    "has_schedules",
    "is_from_cell",
    "ordered_queues",
    "registry_of",
    "sender_of",
]


class AnyApp(Connected, Protocol):
    """An `App`, for the modules that cannot import it. `connection_of` and `registry_of` return its parts."""

    _registry: Registry

    @property
    def tasks(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """As `App.tasks`."""
        ...

    def load(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """Do what `App.load` describes."""
        ...


registry_of: Callable[[AnyApp], Registry] = attrgetter("_registry")
"""Returns the registry of an `App`."""


def checked_name(name: object) -> str | None:
    """Return the name of an app. Raises ValueError if it is invalid."""
    # Schedules that belong to no application are stored under "added".
    if name is None or (isinstance(name, str) and re.fullmatch(r"[A-Za-z0-9_-]{1,64}", name) and name != "added"):
        return name
    raise ValueError(f'cannot create an app named {name!r}: use 1 to 64 letters, digits, "_" and "-", but not "added"')


class Registry:
    """What an app declares. It does not keep its app, so that an app without tasks closes with its last reference."""

    def __init__(  # noqa: PLR0913 - as App
        self,
        *,
        include: Sequence[str | ModuleType],
        lifespan: Callable[[Any], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]] | None,
        schedules: Callable[[], Iterable[Row]] | None,
        defaults: Mapping[str, Any] | None,
        full_names: bool,
        keep_dead: float | timedelta | None,
    ) -> None:
        """Check the arguments, which `App` describes."""
        if isinstance(include, str):
            raise TypeError(f"include must be a list of modules or their names, not {include!r}; write [{include!r}]")
        self._include = list(include)
        self.before_load: Callable[[], object] = lambda: None
        """Declares the tasks that the app gets from elsewhere."""
        self.lifespan = lifespan
        """The context that a worker process enters at its start."""
        self.defaults = check_defaults(defaults or {})
        """The settings of tasks that have none of their own."""
        self.full_names = full_names
        """Whether tasks have their module in their name."""
        self.keep_dead_ms = None if keep_dead is None else milliseconds(keep_dead, "keep_dead")
        """After how long workers delete dead jobs. None: never."""
        self.tasks: dict[str, Task[..., Any] | NativeTask[..., Any]] = {}
        """The tasks by name; those of `include` as soon as they are loaded."""
        self._imports: dict[str, object] = {}
        """For each task, the `__spec__` of its module when it was defined. Reloading gives a module another one."""
        if schedules is not None and not callable(schedules):
            raise TypeError(
                "cannot create an app: schedules must be a function that returns rows of (name, when, task.args(...)), "
                f"not {type(schedules).__name__}"
            )
        self.rows = schedules
        """Gives the schedules of the application's own table."""
        self.scheduled: dict[str, Row] = {}
        """What `App.schedule` declared."""

    def begin(self, app: Connected) -> None:
        """Give a new app the tasks of the included modules that are imported already."""
        for module in self._include:
            if not isinstance(module, str) or module in sys.modules:
                self._bind(app, module if isinstance(module, str) else module.__name__)
        including[app] = [each if isinstance(each, str) else each.__name__ for each in self._include]

    def load(self, app: Connected) -> None:
        """Import the included modules, and give the app their tasks. Raises as `App.load`."""
        from importlib import import_module

        self.before_load()
        for module in self._include:
            if isinstance(module, str):
                import_module(module)
            self._bind(app, module if isinstance(module, str) else module.__name__)

    def include_all(self, app: Connected) -> None:
        """Give the app all tasks that are declared without an app, now and later. The app is never freed."""
        watch_shared(lambda module: self._bind(app, module))

    def declare(self, app: Connected, kind: Any, name: str | None, given: Mapping[str, Any], function: Any) -> Any:
        """Make a function a task of the app. Raises as `App.task`."""
        made = declare(kind, name, given, function, self)
        spec_of(made).bind(app)
        self._add(app, made)
        return made

    def _add(self, app: Connected, made: Task[..., Any] | NativeTask[..., Any]) -> None:
        """Note a task by its name. Raises ValueError if the name is taken, unless the same code runs again."""
        module = spec_of(made).function.__module__
        imported = getattr(sys.modules.get(module), "__spec__", None)
        first = self.tasks.setdefault(made.name, made)  # atomic, so it needs no lock
        if first is not made:
            earlier = self._imports.get(made.name, imported)
            reloaded = spec_of(first).function.__module__ == module and earlier is not imported
            if not (reloaded or _is_corrected(first, made)):
                raise ValueError(
                    f'cannot add a second task "{made.name}": one is defined at {spec_of(first).place}, the other at '
                    f"{spec_of(made).place}; rename one, or give it another name=..."
                )
            self.tasks[made.name] = made
        self._imports[made.name] = imported
        connection_of(app).tasks_changed()

    def _bind(self, app: Connected, module: str) -> None:
        """Give the app the tasks that a module declared without an app. An open app takes those of a closed one."""
        tasks = shared_tasks(module)
        for task in tasks:
            former = task.app
            if former is app or (former is not None and connection_of(app).is_closed):
                continue
            spec_of(task).bind(app)
            if former is not None:
                registry_of(former).tasks.pop(task.name, None)
            configure(spec_of(task), self)
            known = self.tasks.get(task.name)
            if known is not None and known not in tasks and spec_of(known).function.__module__ == module:
                del self.tasks[task.name]  # left from an earlier import of the module
            self._add(app, task)


def _written(task: Sender[..., Any]) -> Any:
    """Return a task's function without its decorators."""
    from inspect import unwrap

    return unwrap(spec_of(task).function)


def is_from_cell(task: Sender[..., Any]) -> bool:
    """Tell whether a task was defined in a notebook or an interactive shell: in `__main__`, but not in its file."""
    function = _written(task)
    names = getattr(function, "__globals__", {})
    return names.get("__name__") == "__main__" and function.__code__.co_filename != names.get("__file__")


def _is_corrected(first: Sender[..., Any], second: Sender[..., Any]) -> bool:
    """Tell whether a cell defines the task of an earlier cell again. Each text of a cell has its own file name."""
    if not (is_from_cell(first) and is_from_cell(second)):
        return False
    old, new = _written(first).__code__, _written(second).__code__
    return bool(old.co_filename != new.co_filename or old.co_firstlineno == new.co_firstlineno)


def sender_of(app: AnyApp, name: str) -> Sender[..., Any]:
    """Return the app's task of this name, or a sender that needs only the name."""
    registry = registry_of(app)
    return registry.tasks.get(name) or unknown_task(app, name, registry.defaults)


def has_schedules(app: AnyApp) -> bool:
    """Tell whether a worker must look after schedules or old dead jobs."""
    registry = registry_of(app)
    if registry.keep_dead_ms is not None or registry.rows or registry.scheduled:
        return True
    return any(spec_of(task).schedule for task in app.load().values())


def ordered_queues(*apps: AnyApp) -> list[str]:
    """Return the queues of the apps' ordered tasks."""
    tasks = [task for app in apps for task in list(app.load().values())]  # another thread may declare a task
    return sorted({task.queue for task in tasks if spec_of(task).settings.ordered is True})
