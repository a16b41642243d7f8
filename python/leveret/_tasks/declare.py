"""How functions become tasks: the checks of `app.task` and `leveret.task`, and the tasks that no app has yet."""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypedDict, Unpack, cast, overload
from weakref import WeakKeyDictionary

from leveret._base.durations import milliseconds
from leveret._options.idempotency import Once
from leveret._options.keys import declared_key
from leveret._options.options import CommonSettings, DefaultSettings, SendOptions, check_names, checked
from leveret._options.settings import OF_POLICY, Policy, Settings
from leveret._tasks.middleware import Middleware, checked_middleware, importable, that_define
from leveret._tasks.sender import Sender
from leveret._tasks.spec import Spec, spec_of
from leveret._tasks.task import NativeTask, Task
from leveret._types.batches import batching_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from contextlib import AbstractContextManager

    from leveret._tasks.cron import When
    from leveret._tasks.current_job import CurrentJob
    from leveret._tasks.publishing import Connected


MOST_NAME_BYTES = 255


class _OwnSettings(TypedDict, total=False):
    """What can be set only for one task. These are checked against its function, not by `CHECKS`."""

    key: str | Callable[..., str | int] | None
    """The ordering key of a job: the name of a parameter, or a function that gets the arguments and returns the key."""
    idempotency_key: str | Callable[..., str | int] | None
    """Prevents duplicates of jobs with the same key. It is given like `key`."""
    middleware: Sequence[Middleware | Callable[[CurrentJob], AbstractContextManager[Any]]] | None
    """The middleware of this task. It runs inside the app's."""
    schedule: When | Sequence[When] | None
    """When its jobs are sent automatically: `cron(…)` or `every(…)`, or a list of them."""


class NativeSettings(CommonSettings, _OwnSettings, total=False):
    """The keyword arguments of `App.native` and `leveret.native`: how the jobs of a C++ task are sent."""

    ordered: bool | Literal["strict"] | None
    """With True, jobs with the same `key` run one after another in the order sent, with any number of workers.

    With `"strict"`, a job also keeps its turn through retries and waits, and keys never wait for each other.
    """


class TaskSettings(NativeSettings, DefaultSettings, total=False):
    """The keyword arguments of `App.task` and `leveret.task`: how jobs are sent, and how a Python worker runs them."""

    version: int | None
    """The version of a workflow's code, 1 by default. A job keeps the one with which it began, as `CurrentJob.version`.

    A worker whose task has a lower version returns such a job to its queue. After 10 minutes of that, the job is dead.
    """
    catch_cancel: bool | None
    """With True, a workflow that is cancelled or expires runs again to undo its work, after its children have ended.

    Its first unfinished call then raises `JobCancelled` or `JobExpired`. Not with `ordered=True`.
    """


class TaskDecorator(Protocol):
    """What `app.task(…)` returns: a decorator that makes a function a `Task`."""

    def __call__[**P, C](self, function: Callable[P, C], /) -> Task[P, C]:
        """Make the task."""
        ...


class NativeDecorator(Protocol):
    """What `app.native(…)` returns: a decorator that makes a function a `NativeTask`."""

    def __call__[**P, C](self, function: Callable[P, C], /) -> NativeTask[P, C]:
        """Make the task."""
        ...


class _AppSettings(Protocol):
    """What an app sets for all of its tasks: a part of its `Registry`."""

    defaults: dict[str, Any]
    full_names: bool


def declare(kind: Any, name: str | None, given: Mapping[str, Any], function: Any, registry: _AppSettings | None) -> Any:
    """Make a function a task of `kind` (Task or NativeTask) without an app, and check all that can be checked now.

    Raises:
        TypeError: If it is not a plain function, or if a setting does not exist.
        ValueError: If the name or a setting is invalid.
    """
    from leveret._base.lazy_imports import resolve_in_module
    from leveret._types.late_modules import loaders

    if isinstance(function, (Task, NativeTask)):
        raise TypeError(f'cannot make a task of "{function.name}": it is a task already; decorate the plain function')
    code = getattr(function, "__code__", None)
    if isinstance(function, (staticmethod, classmethod)) or code is None:
        raise TypeError(f"cannot make a task of {function!r}: it is not a function; use def, async def or lambda")
    owner = function.__qualname__.rpartition(".")[0].rpartition(".")[2]  # a class, or one like "<locals>"
    if owner.isidentifier() or hasattr(function, "__self__"):
        raise TypeError(
            f'cannot make a task of "{function.__qualname__}": it is a method, and its object cannot be sent; '
            "use a function outside the class, and pass the data as arguments"
        )
    native = issubclass(kind, NativeTask)
    shown = name or function.__name__
    known = (NativeSettings if native else TaskSettings).__optional_keys__
    if native and "limit" in given:
        raise TypeError(
            f'cannot make "{shown}" a task: there is no setting limit; workers apply limits, so give it where the C++ '
            "code adds the task: .limit(leveret::at_most(2))"
        )
    check_names(given, known, f'cannot make "{shown}" a task: there is no setting')
    place = f"{code.co_filename}:{code.co_firstlineno}"
    made = kind(None, function, shown, Settings(""), place)
    spec = spec_of(made)
    spec.given = {"name": name, **given}
    try:
        spec.middleware = checked_middleware(given.get("middleware") or ())
    except TypeError as error:
        raise TypeError(f'cannot make "{shown}" a task: {error}') from None
    if native:
        _check_native(shown, spec.middleware)
    configure(spec, registry)
    if given.get("schedule") is not None:
        spec.schedule = _due(given["schedule"], function, spec.name, typed=spec.typed)
    loaders[function.__module__] = partial(resolve_in_module, function.__module__)
    return made


def _due(given: Any, function: Any, task: str, *, typed: bool) -> tuple[When, ...]:
    """Return when a task is due by its setting `schedule`. Raises TypeError if it is not a schedule."""
    from leveret._tasks.cron import Cron, Every
    from leveret._types.annotations import signature_of

    found: tuple[Any, ...] = tuple(given) if type(given) in {list, tuple} else (given,)
    for when in found:
        if not isinstance(when, (Cron, Every)):
            raise TypeError(f'schedule must be cron("0 9 * * *") or every(seconds=20), or a list of them, not {when!r}')
    try:
        signature_of(function, typed=typed).bind()
    except TypeError as error:
        raise TypeError(
            f"its schedule gives it no arguments, but there is a {error}; give the parameter a default, or write "
            f'app.schedule("{task}", when, {task}.args(...))'
        ) from None
    return found


def _check_native(name: str, middleware: tuple[Any, ...]) -> None:
    """Raise TypeError for middleware that would never do anything for a C++ task, such as a lock."""
    for each in middleware:
        if each not in that_define("sending", middleware) and each not in that_define("ended", middleware):
            shown = type(each).__name__ if isinstance(each, Middleware) else getattr(each, "__name__", repr(each))
            raise TypeError(
                f'cannot make "{name}" a task: {shown} runs around Python handlers, and this task is in C++; do the '
                "same in the C++ function, or define sending or ended"
            )


def configure(spec: Spec, registry: _AppSettings | None) -> None:
    """Set a task's name and settings: its own ones, or else the app's.

    Raises:
        ValueError: If the name or a setting is invalid.
    """
    given, function, native = spec.given, spec.function, spec.native
    name = given["name"]
    if name is None:
        name = function.__name__
        if registry is not None and registry.full_names and not native:  # C++ tasks have no module
            name = f"{importable(function.__module__)}.{name}"
    if not name or len(name.encode("utf-8", "surrogatepass")) > MOST_NAME_BYTES:
        raise ValueError(f"cannot make a task named {name!r}: a name must have 1 to {MOST_NAME_BYTES} bytes")
    own = {key: value for key, value in given.items() if value is not None}
    try:
        given = own if registry is None else _merged(registry.defaults, own)
        settings, policy = _split(given, native=native)
        _check_batching(settings, given, function, name)
        settings = _keyed(settings, given, function, name)
        _check_limits(policy, settings, function, name, own="limit" in own)
        _check_catch(policy, settings)
    except (TypeError, ValueError) as error:
        raise type(error)(f'cannot make "{name}" a task: {error}') from None
    spec.policy = policy
    spec.typed = policy.typed
    spec.settle(name, settings)


def _split(given: Mapping[str, Any], *, native: bool) -> tuple[Settings, Policy]:
    """Return how a task's jobs are sent and how they are run. Leaves out defaults that such a task cannot have."""
    names = (NativeSettings if native else TaskSettings).__optional_keys__ - _OwnSettings.__optional_keys__
    sending = {name: value for name, value in given.items() if name in names - OF_POLICY}
    running = {name: value for name, value in given.items() if name in names & OF_POLICY}
    if native:  # Python workers read the limit from their own task
        sending["hard_limit"] = given.get("hard_limit")
    return Settings("native" if native else "default").changed(**sending).declared(), Policy(**checked(running))


def _merged(defaults: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
    """Return the app's defaults with a task's own settings. Drops a default that contradicts one of the task's."""
    given = {**defaults, **own}
    if own.get("ordered") and "priority" not in own:
        given.pop("priority", None)
    limits = {"soft_limit", "hard_limit"}
    if len(limits & own.keys()) == 1 and limits <= given.keys():
        soft, hard = (milliseconds(given[limit], limit) for limit in ("soft_limit", "hard_limit"))
        if soft >= hard:
            del given[(limits - own.keys()).pop()]
    return given


def check_defaults(defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings for all tasks of an app. Raises TypeError or ValueError for wrong ones."""
    if not hasattr(defaults, "keys"):
        raise TypeError(f"cannot create an app: defaults must be a dict of settings, not {type(defaults).__name__}")
    check_names(defaults, DefaultSettings.__optional_keys__, "cannot create an app: defaults has no setting")
    try:
        _split(defaults, native=False)
    except (TypeError, ValueError) as error:
        raise type(error)(f"cannot create an app: defaults: {error}") from None
    return {key: value for key, value in defaults.items() if value is not None}


def unknown_task(app: Connected, name: Any, defaults: Mapping[str, Any]) -> Sender[..., Any]:
    """Return the sender for a task of which only the name is known, with the app's defaults.

    Raises:
        TypeError, ValueError: If it cannot be a task's name.
    """
    if not isinstance(name, str):
        remedy = f"; write {name.name}.send(...)" if isinstance(name, Sender) else ""
        raise TypeError(f"cannot send a job by {name!r}: a task's name must be a str{remedy}")
    if not name or len(name.encode("utf-8", "surrogatepass")) > MOST_NAME_BYTES:
        raise ValueError(f"cannot send a task named {name!r}: a name must have 1 to {MOST_NAME_BYTES} bytes")
    from leveret._types.signature import any_signature

    options = {key: value for key, value in defaults.items() if key in SendOptions.__optional_keys__}
    settings = Settings("native").changed(**options).declared()
    sender: Sender[..., Any] = Sender(app, cast("Any", None), name, settings)
    spec_of(sender).compile_as(any_signature(name))
    return sender


def _keyed(settings: Settings, given: Mapping[str, Any], function: Any, name: str) -> Settings:
    """Return the settings with the declared keys. Raises TypeError or ValueError for wrong ones."""
    if given.get("key") is not None:
        if not settings.ordered:
            raise ValueError("key= is only for ordered tasks: add ordered=True, or leave out key=")
        settings = settings._replace(key=declared_key(given["key"], function, name))
    if given.get("idempotency_key") is not None:
        key = declared_key(given["idempotency_key"], function, name, "idempotency_key")
        settings = settings._replace(once=(settings.once or Once())._replace(key=key))
    return settings


def _check_limits(policy: Policy, settings: Settings, function: Any, name: str, *, own: bool) -> None:
    """Raise ValueError if a task cannot have its limits. If they are not its `own`, they are the app's default."""
    other = "" if own else "; the limit is a default of the app, and limit=[] turns it off for this task"
    for limit in policy.limits:
        if settings.ordered is True:
            raise ValueError(
                "an ordered task cannot have a limit, because its jobs would overtake each other; leave out limit=, or "
                f'use ordered="strict"{other}'
            )
        for setting, parameter in (("key", limit.key), ("cost", limit.cost)):
            try:
                if parameter is not None:
                    _check_value(parameter, function, name, setting)
            except ValueError as error:
                raise ValueError(f"{limit!r}: {error}{other}") from None


def _check_catch(policy: Policy, settings: Settings) -> None:
    if policy.catches_cancel and settings.ordered is True:
        raise ValueError(
            "an ordered task cannot have catch_cancel=True, because later jobs would overtake its undo; leave one out, "
            'or use ordered="strict"'
        )


def _check_value(name: str, function: Any, task: str, setting: str) -> None:
    """Raise ValueError unless workers can read a value of this name from the task's jobs."""
    if batching_of(function) is None:
        declared_key(name, function, task, setting)
    else:
        from leveret._options.job_values import described_value

        described_value(function, name, setting)


def _check_batching(settings: Settings, given: Mapping[str, Any], function: Any, name: str) -> None:
    """Raise ValueError for a setting that a batch task cannot have."""
    if (batching := batching_of(function)) is None:
        return
    if settings.ordered:
        raise ValueError("a batch task cannot be ordered, because its jobs run together; leave out ordered=")
    if settings.max_crashes == 1:
        raise ValueError(
            "a batch task cannot have max_crashes=1, because one job's crash would end the others of its call; give 2"
        )
    if "version" in given:
        raise ValueError("a batch task cannot have steps, so it has no version; leave out version=")
    if given.get("catch_cancel"):
        raise ValueError("a batch task cannot have steps, so it has nothing to undo; leave out catch_cancel=")
    if batching.group_by is not None:
        _check_value(batching.group_by, function, name, "group_by")


_lock = threading.Lock()
_shared: dict[str, list[Task[..., Any] | NativeTask[..., Any]]] = {}
_watchers: list[Callable[[str], None]] = []


def watch_shared(watcher: Callable[[str], None]) -> None:
    """Call a function with each module that has declared a task without an app, and after each further such task."""
    with _lock:
        _watchers.append(watcher)
        modules = list(_shared)
    for module in modules:
        watcher(module)


def shared_tasks(module: str) -> list[Task[..., Any] | NativeTask[..., Any]]:
    """Return the tasks that a module declared without an app."""
    with _lock:
        return list(_shared.get(module, ()))


def share(kind: Any, name: str | None, given: Mapping[str, Any], function: Any) -> Any:
    """Make a function a task that an app can include. Raises as `declare`."""
    made = declare(kind, name, given, function, None)
    spec_of(made).derived = WeakKeyDictionary()
    with _lock:
        tasks = _shared.setdefault(function.__module__, [])
        # A module that is imported again, or reloaded, declares its tasks again.
        module = function.__globals__
        place = spec_of(made).place
        tasks[:] = [
            task for task in tasks if spec_of(task).function.__globals__ is module and spec_of(task).place != place
        ]
        tasks.append(made)
    for watcher in _watchers:
        watcher(function.__module__)
    return made


@overload
def task[**P, C](function: Callable[P, C], /) -> Task[P, C]: ...
@overload
def task(*, name: str | None = None, **settings: Unpack[TaskSettings]) -> TaskDecorator: ...
def task(function: Any = None, /, *, name: str | None = None, **settings: Unpack[TaskSettings]) -> Any:
    """Make a Python function a task, like `App.task`, in a module that does not import the app.

    The app gets the task by `App(include=[…])`.

    Example:
        >>> import leveret
        >>> @leveret.task
        ... def add(x: int, y: int) -> int:
        ...     return x + y
        >>> app = leveret.App("memory://", include=[__name__])
        >>> job = add.send(2, 3)
    """
    if function is None:
        return partial(share, Task, name, settings)
    return share(Task, name, settings, function)


@overload
def native[**P, C](function: Callable[P, C], /) -> NativeTask[P, C]: ...
@overload
def native(*, name: str | None = None, **settings: Unpack[NativeSettings]) -> NativeDecorator: ...
def native(function: Any = None, /, *, name: str | None = None, **settings: Unpack[NativeSettings]) -> Any:
    """Declare a task whose code is in C++, like `App.native`, in a module that does not import the app."""
    if function is None:
        return partial(share, NativeTask, name, settings)
    return share(NativeTask, name, settings, function)
