"""`Middleware`: application code that runs around each job."""

from __future__ import annotations

import re
import sys
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable
    from datetime import datetime

    from leveret._jobs.job import Ended
    from leveret._tasks.current_job import CurrentJob

    _Ended = Ended[Any]
else:
    _Ended = object


class Outgoing:
    """A job that is about to be sent. `Middleware.sending` may change its headers, and give it an id.

    Attributes:
        id: The id that the application gives the job. None: Leveret makes one.
        task: The name of its task.
        queue: The queue that it goes to.
        args: The positional arguments, as they were given.
        kwargs: The keyword arguments, as they were given.
        headers: Values that travel with the job, by name. The handler reads them in `current_job().headers`.
    """

    __slots__ = ("args", "headers", "id", "kwargs", "queue", "task")
    args: tuple[Any, ...]
    headers: dict[str, Any]
    id: str | None
    kwargs: dict[str, Any]
    queue: str
    task: str

    def __init__(  # noqa: PLR0913, PLR0917 - the fields of a job
        self,
        id: str | None,  # noqa: A002 - the word for it everywhere else
        task: str,
        queue: str,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        headers: dict[str, Any],
    ) -> None:
        """Created by `send`. Do not create it yourself."""
        put = object.__setattr__
        put(self, "task", task)
        put(self, "queue", queue)
        put(self, "args", args)
        put(self, "kwargs", kwargs)
        self.id = id
        self.headers = headers

    def __setattr__(self, name: str, value: Any) -> None:
        """Set the id or the headers. Raises AttributeError for the rest, which would have no effect."""
        if name not in {"headers", "id"}:
            raise AttributeError(
                f"cannot set job.{name} in Middleware.sending: it can only give a job headers and an id; choose the "
                "rest where the job is sent"
            )
        object.__setattr__(self, name, value)

    def __repr__(self) -> str:
        """Return the task and its queue."""
        return f"<Outgoing {self.task} to {self.queue}>"


class EndedJob(_Ended):
    """A job that has finished, as `Middleware.ended` gets it: in the program's own types, whoever sent it.

    It also has `job`, `state`, `result` and `failure`, as `leveret.Ended` has them.
    """

    __slots__ = ()
    if TYPE_CHECKING:  # leveret._handlers.ended_hooks has them

        @property
        def id(self) -> str:
            """The job's id."""
            ...

        @property
        def task(self) -> str:
            """The name of its task."""
            ...

        @property
        def queue(self) -> str:
            """The queue that it came from."""
            ...

        @property
        def args(self) -> tuple[Any, ...]:
            """Its positional arguments."""
            ...

        @property
        def kwargs(self) -> dict[str, Any]:
            """Its keyword arguments."""
            ...

        @property
        def headers(self) -> dict[str, Any]:
            """Its headers."""
            ...

        @property
        def started(self) -> datetime | None:
            """When its last run began, in UTC. None if it never ran, or if its worker was killed."""
            ...

        @property
        def ended(self) -> datetime:
            """When it ended, in UTC."""
            ...

    def __repr__(self) -> str:
        """Return the task, the id and how it ended."""
        return f"<EndedJob {self.task} {self.id} {self.state}>"


class Middleware:
    """The base of classes that do something around each job. Define the methods that you need.

    Pass objects of it to `App(middleware=[…])` for all tasks, or to `@app.task(middleware=[…])` for one.
    `sending` and `ended` may be `async def`, and `running` may return an async context manager.
    """

    def sending(self, job: Outgoing) -> Awaitable[None] | None:
        """Run in the program that sends a job, once, before it is stored. An exception makes the send fail."""

    def running(self, job: CurrentJob) -> AbstractContextManager[Any] | AbstractAsyncContextManager[Any]:  # noqa: ARG002 - for subclasses
        """Return a context manager that is entered before each attempt and left after it."""
        return nullcontext()

    def ended(self, job: EndedJob) -> Awaitable[None] | None:
        """Run in a worker after a job has ended for good, however it ended. If it raises, it is tried again."""


def that_define(method: str, middleware: Iterable[Middleware | Callable[..., Any]]) -> list[Any]:
    """Return the middleware that has a method of its own: sending, running or ended.

    Raises:
        TypeError: If a class was given instead of an object of it.
    """
    own = getattr(Middleware, method)
    found: list[Any] = []
    for each in middleware:
        if isinstance(each, type) and issubclass(each, Middleware):
            raise TypeError(f"cannot use the class {each.__name__} as middleware: write {each.__name__}()")
        if isinstance(each, Middleware) and getattr(type(each), method) is not own:
            found.append(each)
    return found


def checked_middleware(given: Any) -> tuple[Any, ...]:
    """Return what an app or a task has as its middleware.

    Raises:
        TypeError: If it is not a list, or has something else in it than objects of `Middleware` and functions.
    """
    if isinstance(given, Middleware) or not hasattr(given, "__iter__"):
        raise TypeError(f"middleware must be a list, such as [Tenant()], not {given!r}")
    around: tuple[Any, ...] = tuple(given)
    for each in around:
        if isinstance(each, type) or not (callable(each) or isinstance(each, Middleware)):
            raise TypeError(
                f"middleware must be objects of leveret.Middleware or functions, not {each!r}"
                + (f"; write {each.__name__}()" if isinstance(each, type) else "")
            )
        _check_methods(each)
    return around


_METHODS = ("sending", "running", "ended")


def _check_running(function: Callable[..., Any]) -> None:
    """Raise TypeError for an `async def` that does not return a context manager, because each job would fail."""
    import inspect  # not at the top: `import leveret` imports this module

    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(
            f"{getattr(function, '__qualname__', function)} cannot run around jobs, because it does not return a "
            "context manager; decorate it with contextlib.asynccontextmanager, and write `yield` where the job runs"
        )


def _check_methods(middleware: Middleware | Callable[..., Any]) -> None:
    """Raise TypeError for middleware of which a method, or all of it, would never run."""
    if not isinstance(middleware, Middleware):
        _check_running(middleware)
        return
    kind = type(middleware)
    _check_running(kind.running)
    own = [name for name in _METHODS if getattr(kind, name) is not getattr(Middleware, name)]
    others = sorted(name for name in vars(kind) if name[0] != "_" and name not in _METHODS)
    if others and not own:
        raise TypeError(
            f"{kind.__name__} would do nothing: it has {', '.join(others)}, but none of {', '.join(_METHODS)}"
        )


def ended_queue(middleware: Iterable[Middleware | Callable[..., Any]], app: object = None) -> str | None:
    """Return the queue that carries the notices of finished jobs.

    It has the app's name. Without one, it has that of the application's outermost package, so that programs with
    different parts of an application find the same queue.

    Args:
        middleware: That of a job: the app's, then its task's.
        app: The job's `App`.

    Returns:
        None if none of it defines `ended`.
    """
    listening = that_define("ended", middleware)
    if not listening:
        return None
    name = getattr(listening[0], "_ended_name", None) or getattr(app, "_name", None)
    name = name or outermost_package(type(listening[0]).__module__)
    return "leveret.ended." + re.sub(r"[^A-Za-z0-9_-]", lambda found: f"-{ord(found[0]):x}", name)


def importable(module: str) -> str:
    """Return the name by which other programs import a module: that of `__main__` is its file's."""
    if module != "__main__":
        return module
    main = sys.modules[module]
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    if spec is not None:
        return str(spec.name.removesuffix(".__main__"))
    if file is None:
        return module
    from pathlib import Path  # not at the top: `import leveret` imports this module

    path = Path(file).resolve()
    names = [path.stem]
    while (path := path.parent).joinpath("__init__.py").exists():
        names.insert(0, path.name)
    return ".".join(names)


def outermost_package(module: str) -> str:
    """Return the outermost package of a module, or the module's own name if it is in none.

    Directories without an `__init__.py` do not count: whether they are part of the name depends on where a program was
    started.
    """
    names = importable(module).split(".")
    for number in range(1, len(names)):
        package = sys.modules.get(".".join(names[:number]))
        if package is None or getattr(package, "__file__", None) is not None:
            return names[number - 1]
    return names[-1]
