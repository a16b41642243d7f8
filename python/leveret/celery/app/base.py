"""`Celery`: the app, with its settings and its tasks."""

from __future__ import annotations

import inspect
import os
import threading
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from functools import cache, partial
from importlib import import_module
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Literal, Self, overload

from leveret.celery import _flows, _original, _sending
from leveret.celery._broker import Broker
from leveret.celery._imports import by_name, import_if_there
from leveret.celery._noting import doctor_goes_on, noted
from leveret.celery._periodic import zone_of
from leveret.celery._refusals import Refusing, refusal
from leveret.celery._rehearsal import Rehearsal
from leveret.celery._settings import Settings
from leveret.celery._state import Proxy, apps, current_app, process, running, this_thread, uuid
from leveret.celery._trees import tree
from leveret.celery.app.control import Control
from leveret.celery.app.task import Task, check_options, set_up
from leveret.celery.canvas import STARMAP, signature, starmap
from leveret.celery.exceptions import ImproperlyConfigured, NotRegistered
from leveret.celery.result import AsyncResult, EagerResults, GroupResult, ResultSet
from leveret.celery.signals import Signal

if TYPE_CHECKING:
    from collections.abc import Callable

    import leveret
    from leveret.celery._typing import BoundDecorator, Decorator, TaskOf

__all__ = ["Celery", "shared_task"]


shared: list[tuple[Callable[..., Any], dict[str, Any]]] = []
"""The functions that are tasks of all apps, each with its options."""


def _check_early(function: Any, options: dict[str, Any]) -> None:
    """Refuse a task's options in the line that gives them. Doctor names them once, when the task is made."""
    if noted.get() is None:
        check_options(options.get("name") or function.__name__, options.get)


def _task_class(given: Any) -> type:
    """Return a class of tasks, which may be given by its name. If that fails, doctor goes on with `Task`."""
    with doctor_goes_on():
        return _original.based_on(by_name(given), Task)
    return Task


class _Tasks(dict[str, Any]):
    """The tasks of an app by name."""

    def __init__(self, app: Celery) -> None:
        super().__init__()
        self.register = app.register_task

    def __missing__(self, name: str) -> Any:
        raise NotRegistered(name)


class Celery(Refusing):
    """An app with Celery's interface. It connects at the first send. `leveret` is the `leveret.App` below it."""

    def __init__(  # noqa: PLR0913 - the parameters are Celery's
        self,
        main: str | None = None,
        *,
        broker: str | None = None,
        backend: str | None = None,
        include: Any = None,
        task_cls: Any = None,
        autofinalize: bool = True,
        set_as_current: bool = True,
        config_source: Any = None,
        namespace: str | None = None,
        strict_typing: bool = True,
        **settings: Any,
    ) -> None:
        """Create it. Other keywords are settings."""
        for name in settings.keys() & {"amqp", "control", "events", "fixups", "loader", "log", "tasks"}:
            with doctor_goes_on():
                raise refusal(f"Celery({name}=…)", "bootsteps")
        self.main = main
        self.autofinalize = autofinalize
        self.strict_typing = strict_typing
        self.finalized = False
        self.task_cls = task_cls or getattr(type(self), "task_cls", Task)
        self.on_configure: Any = getattr(self, "on_configure", None) or Signal(name="on_configure")
        self.on_after_configure = Signal(name="on_after_configure")
        self.on_after_finalize = Signal(name="on_after_finalize")
        self.conf = Settings(self._configured)
        self.conf.use(config_source, namespace)
        given = {"broker_url": broker, "result_backend": backend, "include": include, **settings}
        self.conf.update(given.pop("changes", None) or {})
        self.conf.update({name: value for name, value in given.items() if value is not None})
        self.control = Control(self)
        self.broker = Broker(self)
        self.rehearsal = Rehearsal(self)
        self.eager_results = EagerResults()
        self.oid = uuid()
        self._lock = threading.RLock()
        self._tasks = _Tasks(self)
        self._pending: list[Callable[[], Any]] = []
        self._borrowed: set[str] = set()
        self._discover: list[tuple[Any, str | None]] = []
        self._periodic: dict[str, dict[str, Any]] = {}
        apps.add(self)
        if set_as_current:
            self.set_current()
            self.set_default()
        if os.environ.get("DJANGO_SETTINGS_MODULE") and set_as_current and import_if_there("django"):
            import_module("leveret.celery._django").turn_on(self)
        self.on_init()

    def on_init(self) -> None:
        """Run when the app is created. For derived classes."""

    def set_current(self) -> None:
        """Make it the current app of this thread."""
        this_thread.app = self

    def set_default(self) -> None:
        """Make it the current app of the threads that have none."""
        process.default_app = self

    def close(self) -> None:
        """Stop adding shared tasks to it. Its connection closes once no result needs it, and a later send opens one."""
        apps.discard(self)
        self.broker.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    # Settings

    def config_from_object(
        self, obj: Any, *, silent: bool = False, force: bool = False, namespace: str | None = None
    ) -> None:
        """Read settings from an object, a mapping, or the name of one. With `silent`, that need not exist."""
        if silent:
            with suppress(ImportError):
                self.conf.use(by_name(obj), namespace)
        else:
            self.conf.use(obj, namespace)
        if force:
            self.conf.load()

    def config_from_envvar(self, variable_name: str, *, silent: bool = False, force: bool = False) -> None:
        """Read settings from the module that an environment variable names."""
        if module := os.environ.get(variable_name):
            self.config_from_object(module, silent=silent, force=force)
        elif not silent:
            raise ImproperlyConfigured(f"cannot read the settings: set {variable_name} to the name of their module")

    def add_defaults(self, fun: Any) -> None:
        """Add a mapping, or a function that returns one, for the settings that nothing else has."""
        self.conf.add_defaults(fun)

    def _configured(self) -> None:
        if isinstance(self.on_configure, Signal):
            self.on_configure.send(self)
        else:  # a method of a derived class
            self.on_configure()
        self.on_after_configure.send(self, source=self.conf)

    @property
    def timezone(self) -> tzinfo:
        """The time zone of crontabs."""
        from zoneinfo import ZoneInfo

        zone = zone_of(self.conf)
        found: tzinfo = UTC if zone == "UTC" else ZoneInfo(zone) if isinstance(zone, str) else zone
        return found

    def now(self) -> datetime:
        """Return the time in that zone."""
        return datetime.now(self.timezone)

    # Tasks

    @property
    def Task(self) -> Any:  # noqa: N802 - the name is Celery's
        """The base class of the app's tasks. It may be replaced until they are first used."""
        if "Task" not in vars(self):
            vars(self)["Task"] = type("Task", (_task_class(self.task_cls),), {"_app": self})
        return vars(self)["Task"]

    @Task.setter
    def Task(self, base: Any) -> None:  # noqa: N802 - the name is Celery's
        vars(self)["Task"] = base

    def gen_task_name(self, name: str, module: str) -> str:
        """Return the name of a task that has none of its own."""
        return f"{self.main if module == '__main__' and self.main else module}.{name}"

    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> TaskOf[P, R]: ...
    @overload
    def task(self, /, *, base: Any, **options: Any) -> Callable[[Callable[..., Any]], Any]: ...
    @overload
    def task(self, /, *, bind: Literal[True], **options: Any) -> BoundDecorator: ...  # pyright: ignore[reportOverlappingOverload] - it has no `base`
    @overload
    def task(self, /, *, bind: Literal[False] = False, **options: Any) -> Decorator: ...  # pyright: ignore[reportOverlappingOverload] - it has no `base`
    @overload
    def task(self, function: Any = None, /, **options: Any) -> Any: ...
    def task(self, function: Any = None, /, **options: Any) -> Any:
        """Make a function a task: `@app.task` or `@app.task(bind=True)`. Unknown options become attributes."""
        if function is None:
            return partial(self.task, **options)
        _check_early(function, options)
        if options.pop("shared", True):
            shared.append((function, options))
        make = cache(partial(self._own_task, function, options))
        if self.finalized or not options.pop("lazy", True):
            return make()
        self._pending.append(make)
        return Proxy(make)

    def _own_task(self, function: Any, options: dict[str, Any]) -> Any:
        if not (self.finalized or self.autofinalize):
            raise RuntimeError(f"cannot use the task {function.__name__}: call finalize() of its app first")
        with self._lock:
            name = self.name_of(function, options)
            if name in self._borrowed:
                self._borrowed.discard(name)
                del self._tasks[name]
            return self._tasks.get(name) or self._made(function, options)

    def name_of(self, function: Any, options: dict[str, Any]) -> str:
        """Return the name of the task that a function with these options is."""
        return options.get("name") or self.gen_task_name(function.__name__, function.__module__)

    def _made(self, function: Any, options: dict[str, Any]) -> Any:
        """Make a class for a function, and add its object."""
        by_default = {key for key in vars(Task) if options.get(key) is None and key != "max_retries"}
        own = {key: value for key, value in options.items() if key not in {"base", "bind", "lazy", *by_default}}
        run = function if options.get("bind") else staticmethod(function)
        own |= {"run": run, "__wrapped__": run, "is_bound": bool(options.get("bind")), "_app": self}
        own |= {"name": self.name_of(function, options), "__doc__": function.__doc__, "__module__": function.__module__}
        base = _task_class(options.get("base") or self.Task)
        task: Any = type(function.__name__, (base,), own)()
        task.__name__, task.__qualname__ = function.__name__, getattr(function, "__qualname__", "")
        return self.register_task(task)

    def add_shared(self, function: Any, options: dict[str, Any], *, borrowed: bool = False) -> None:
        """Add a task that all apps have, unless this one has a task of that name."""
        with self._lock:
            if (name := self.name_of(function, options)) not in self._tasks:
                self._made(function, options)
                self._borrowed.update([name] if borrowed else ())

    def register_task(self, task: Any, **options: Any) -> Any:
        """Add a task that is written as a class, or an object of one. Return the object."""
        if inspect.isclass(task):
            task = _original.based_on(task, Task)()
        elif (kind := _original.based_on(type(task), Task)) is not type(task):  # pyright: ignore[reportUnknownArgumentType] - any object
            task.__class__ = kind
        for name, value in options.items():
            setattr(task, name, value)
        task.name = task.name or self.gen_task_name(type(task).__name__, type(task).__module__)
        if not self.strict_typing and "typing" not in vars(task.__class__):
            task.typing = False
        set_up(task, self)
        self._tasks[task.name] = task
        return task

    def finalize(self, *, auto: bool = False) -> None:
        """Make the tasks that were declared so far, and send `on_after_finalize`. The first use does that too."""
        with self._lock:
            if self.finalized:
                return
            if auto and not self.autofinalize:
                raise RuntimeError(f"cannot use the tasks of {self!r}: call its finalize() first")
            self.conf.check()
            if self.finalized:  # by a receiver of on_after_configure
                return  # type: ignore[unreachable]
            self.finalized = True
            try:
                for make in self._pending:
                    make()
                self.add_shared(starmap, {"name": STARMAP, "bind": True, "base": Task, "rate_limit": 0})
                for function, options in shared:
                    self.add_shared(function, options, borrowed=True)
            except BaseException:
                self.finalized = False
                raise
        self.on_after_finalize.send(self)

    @property
    def tasks(self) -> dict[str, Any]:
        """The tasks by name."""
        self.finalize(auto=True)
        return self._tasks

    @property
    def current_task(self) -> Any:
        """The task that is running here, or None."""
        return running.get()

    @property
    def current_worker_task(self) -> Any:
        """The same, unless it was called directly."""
        task = running.get()
        return None if task is None or task.request.called_directly else task

    def autodiscover_tasks(
        self, packages: Any = None, related_name: str | None = "tasks", *, force: bool = False
    ) -> None:
        """Have workers import a module of each package: of a list, a function's list, or Django's installed apps."""
        self._discover.append((packages, related_name))
        if force:
            self._import_discovered()

    def _import_discovered(self) -> None:
        while self._discover:
            packages, related = self._discover.pop(0)
            if not packages and os.environ.get("DJANGO_SETTINGS_MODULE"):
                packages = import_module("leveret.celery._django").installed_apps
            names: Any = packages() if callable(packages) else packages or ()
            for name in names:
                # INSTALLED_APPS may name the class of an app's configuration.
                package = import_if_there(name) or import_module(name.rpartition(".")[0] or name)
                if related:
                    parent = package.__name__ if hasattr(package, "__path__") else package.__package__
                    with doctor_goes_on():
                        import_if_there(f"{parent or name}.{related}")

    def import_task_modules(self) -> None:
        """Import the modules of `imports`, `include` and `autodiscover_tasks`."""
        self._import_discovered()
        for setting in (self.conf.imports, self.conf.include):
            for module in [setting] if isinstance(setting, str) else setting or ():
                with doctor_goes_on():
                    import_module(module)

    def import_default_modules(self) -> None:
        """Import those modules and make their tasks, as a worker does at its start."""
        self.import_task_modules()
        self.finalize()
        self.conf.beat_schedule = {**self.conf.beat_schedule, **self._periodic}

    @property
    def loader(self) -> SimpleNamespace:
        """What programs call on Celery's loader: `import_default_modules`."""
        return SimpleNamespace(import_default_modules=self.import_default_modules)

    def add_periodic_task(
        self, schedule: Any, sig: Any, args: Any = (), kwargs: Any = (), name: str | None = None, **options: Any
    ) -> str:
        """Add an entry to `beat_schedule`, and return its name."""
        sig = sig.clone(args, kwargs) if hasattr(sig, "keys") else signature(sig.name, args, kwargs)
        if sig.subtask_type is not None:
            raise refusal(f"a {sig.subtask_type} as a periodic task", remedy="schedule a task that sends it")
        name = name or repr(sig)
        entry = {"schedule": schedule, "task": sig.task, "args": sig.args, "kwargs": sig.kwargs}
        self._periodic[name] = {**entry, "options": {**sig.options, **options}}
        if self.conf.is_loaded:
            self.conf.beat_schedule[name] = self._periodic[name]
        return name

    # Jobs

    @property
    def leveret(self) -> leveret.App:
        """Leveret's own app, which has the broker and runs the tasks."""
        return self.broker.native

    def send_task(self, name: str, args: Any = None, kwargs: Any = None, **options: Any) -> AsyncResult:
        """Send a job by the name of its task, which this program need not have. It is never eager."""
        links = {"link": options.pop("link", None), "link_error": options.pop("link_error", None)}
        take = options.pop(_sending.TAKER, None)
        job = _sending.prepare(self, name, args, kwargs, options)
        if any(links.values()):
            if take is not None or _sending.is_catching(job["id"]):
                raise refusal(f'a link that "{name}" adds in a chain or a retry', remedy="link its signature instead")
            _flows.launch(self, {**tree({"task": name, "options": links}), "id": job["id"], "job": job})
        elif take is not None:
            take(job)
        elif not _sending.is_caught(job):
            return _sending.send(self, job, retry=options.get("retry", True))
        return _sending.result_of(self, job)

    def signature(self, *args: Any, **kwargs: Any) -> Any:
        """Return a signature of this app."""
        return signature(*args, **{**kwargs, "app": self})

    def AsyncResult(self, id: Any, **options: Any) -> Any:  # noqa: A002, N802 - the names are Celery's
        """Return the result of a job by its id."""
        return AsyncResult(id, **{**options, "app": self})

    def GroupResult(self, *args: Any, **options: Any) -> Any:  # noqa: N802 - the name is Celery's
        """Return the results of several jobs."""
        return GroupResult(*args, **{**options, "app": self})

    def ResultSet(self, results: Any) -> Any:  # noqa: N802 - the name is Celery's
        """Return the results of several jobs."""
        return ResultSet(results, self)

    def __repr__(self) -> str:
        return f"<Celery {self.main or '__main__'}>"


@overload
def shared_task[**P, R](function: Callable[P, R], /) -> TaskOf[P, R]: ...
@overload
def shared_task(*, base: Any, **options: Any) -> Callable[[Callable[..., Any]], Any]: ...
@overload
def shared_task(*, bind: Literal[True], **options: Any) -> BoundDecorator: ...  # pyright: ignore[reportOverlappingOverload] - it has no `base`
@overload
def shared_task(*, bind: Literal[False] = False, **options: Any) -> Decorator: ...  # pyright: ignore[reportOverlappingOverload] - it has no `base`
@overload
def shared_task(function: Any = None, /, **options: Any) -> Any: ...
def shared_task(function: Any = None, /, **options: Any) -> Any:
    """Make a function a task of all apps, in a module that imports none. It stands for that of the current app."""
    if function is None:
        return partial(shared_task, **options)
    options.pop("shared", None)
    _check_early(function, options)
    shared.append((function, options))
    for app in list(apps):
        if app.finalized:
            app.add_shared(function, options)

    def find() -> Any:
        app = current_app()
        return app.tasks[app.name_of(function, options)]

    return Proxy(find)


def _default_app() -> Celery:
    app = Celery("default", set_as_current=False)
    app.set_default()
    return app


process.make_app = _default_app


# In Celery, `app.GroupResult` is a class.
vars(Celery.GroupResult)["restore"] = GroupResult.restore
