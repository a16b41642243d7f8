"""`Task`: the class of which each task is an object."""

# ruff: noqa: PLR0913, PLR0917 - the parameters are Celery's

from __future__ import annotations

import inspect
import logging
import sys
from contextvars import ContextVar
from copy import deepcopy
from functools import lru_cache, partial, wraps
from importlib import import_module
from types import MethodType
from typing import TYPE_CHECKING, Any

from leveret._types.annotations import signature_of
from leveret.celery import _original, _replacing, _running, _sending, canvas, states
from leveret.celery._failures import end_of_meta
from leveret.celery._imports import by_name
from leveret.celery._noting import doctor_goes_on
from leveret.celery._progress import reports
from leveret.celery._refusals import Refusing, missing_in, refusal
from leveret.celery._routes import routed
from leveret.celery._running import Context, requests
from leveret.celery._state import current_app, joins_denied, running, setting
from leveret.celery._values import decoded, encoded, for_each, sendable
from leveret.celery.canvas import Signature
from leveret.celery.exceptions import Ignore, MaxRetriesExceededError, OperationalError, Retry
from leveret.errors import Unsupported

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from datetime import datetime

    from leveret.celery.result import AsyncResult, EagerResult

_eager_options: ContextVar[dict[str, Any] | None] = ContextVar("leveret.celery.eager_options", default=None)
"""Those of the running eager call."""

__all__ = ["BaseTask", "Context", "Task", "check_options", "set_up"]

_SENT_WITH = ("expires", "priority", "queue", "routing_key", "exchange", "soft_time_limit", "time_limit")
"""The attributes of a task that are options of each send."""
_FIXED: dict[str, Any] = {
    **dict.fromkeys(("Request", "Strategy", "pydantic", "retry_on_worker_lost")),
    **dict.fromkeys(("acks_on_failure", "acks_on_failure_or_timeout", "acks_on_timeout"), True),
    "serializer": "json",
}
"""The options that are refused with any other value. For None, any false value will do."""

_log = logging.getLogger("leveret.celery")


class _Setting:
    """An attribute of tasks whose default is a setting of their app, as it is at the moment."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, task: Any, owner: Any = None) -> Any:
        return None if task is None else task.app.conf.value(self._name)


class Task(Refusing):
    """A task. `delay` calls `apply_async`; a worker calls the object, which calls `run`. All can be overridden."""

    name: Any = None
    typing = True
    """Whether `apply_async` checks the number and the names of the arguments."""
    max_retries: int | None = 3
    default_retry_delay: Any = 180
    throws: tuple[type[BaseException], ...] = ()
    """The exceptions that are logged as expected ones."""
    expires: Any = None
    priority: Any = None
    leveret: Any = None
    """Settings of Leveret's own for this task, such as `{"limit": leveret.at_most(2)}`."""
    is_bound = False
    """Whether it was declared with `bind=True`."""
    acks_late: Any = _Setting("task_acks_late")
    ignore_result: Any = _Setting("task_ignore_result")
    rate_limit: Any = _Setting("task_default_rate_limit")
    reject_on_worker_lost: Any = _Setting("task_reject_on_worker_lost")
    soft_time_limit: Any = _Setting("task_soft_time_limit")
    store_eager_result: Any = _Setting("task_store_eager_result")
    store_errors_even_if_ignored: Any = _Setting("task_store_errors_even_if_ignored")
    time_limit: Any = _Setting("task_time_limit")
    track_started: Any = _Setting("task_track_started")
    MaxRetriesExceededError = MaxRetriesExceededError
    OperationalError = OperationalError
    _app: Any = None
    _check: Callable[..., None] | None = None

    @property
    def app(self) -> Any:
        """The task's app."""
        return self._app or current_app()

    @app.setter
    def app(self, app: Any) -> None:
        self._app = app

    def _get_app(self) -> Any:
        """Return `app`. Libraries such as celery-once call this."""
        return self.app

    @classmethod
    def on_bound(cls, app: Any) -> None:
        """Run when a task of this class is added to an app."""

    def run(self, *args: Any, **kwargs: Any) -> Any:
        """Do the work."""
        raise NotImplementedError(f"cannot run {self.name}: define the method run")

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        """Call `run` in this thread."""
        if _running.entering.get() is self.request:  # an attempt, which has its request already
            with setting(_running.entering, None):
                return self.run(*args, **kwargs)
        request = Context(vars(self.request), args=args, kwargs=kwargs)
        with setting(requests, (*requests.get(), (self, request))), setting(running, self):
            return self.run(*args, **kwargs)

    # The request

    @property
    def request(self) -> Any:
        """What is known of the job that is running. Outside of a job, `called_directly` is true."""
        for task, request in reversed(requests.get()):
            if task is self:
                return request
        return vars(self).get("_no_request") or vars(self).setdefault("_no_request", Context())

    def push_request(self, *args: Any, **values: Any) -> None:
        """Give the task a request until `pop_request`, for tests."""
        requests.set((*requests.get(), (self, Context(*args, **{**vars(self.request), **values}))))

    def pop_request(self) -> None:
        """Remove the last request."""
        stack = requests.get()
        last = [place for place, (task, _) in enumerate(stack) if task is self][-1:]
        requests.set(tuple(each for place, each in enumerate(stack) if place not in last))

    # Sending

    def delay(self, /, *args: Any, **kwargs: Any) -> AsyncResult:
        """Send a job with these arguments."""
        return self.apply_async(args, kwargs)

    def apply_async(
        self,
        args: Any = None,
        kwargs: Any = None,
        task_id: Any = None,
        producer: Any = None,
        link: Any = None,
        link_error: Any = None,
        shadow: Any = None,  # noqa: ARG002 - it only names a job in Celery's logs
        **options: Any,
    ) -> AsyncResult:
        """Send a job. With `task_always_eager`, run it instead."""
        app = self.app
        app.finalize(auto=True)
        if not isinstance(args or (), (list, tuple)) or not hasattr(kwargs or {}, "keys"):
            raise TypeError(f'cannot send "{self.name}": args must be a list or a tuple, and kwargs a dict')
        if self.typing and self._check is not None:
            try:
                self._check(len(args or ()), *(kwargs or ()))
            except TypeError as error:
                raise TypeError(f'cannot send "{self.name}": {error}') from None
        options = _own_options(self) | {name: value for name, value in options.items() if value is not None}
        options |= {"producer": producer} if producer is not None else {}
        if app.conf.task_always_eager and not _sending.is_catching(task_id):
            _sending.check_options(self.name, routed(app, self.name, options))
            sent = Signature(self, args, kwargs, options, link=link, link_error=link_error)
            app.rehearsal.check_send(sent, is_final=True)
            app.rehearsal.check_id(self.name, task_id)
            args, kwargs = for_each(_copied, args or (), kwargs or {})
            with setting(joins_denied, True):  # noqa: FBT003 - the variable's value
                return self.apply(args, kwargs, task_id=task_id, link=link, link_error=link_error, **options)
        options.setdefault("ignore_result", self.ignore_result)
        result: AsyncResult = app.send_task(
            self.name, args, kwargs, task_id=task_id, link=link, link_error=link_error, **options
        )
        return result

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        """Call `delay` when the transaction of Django's default database commits."""
        import_module("django.db.transaction").on_commit(partial(self.delay, *args, **kwargs))

    def apply_async_on_commit(self, *args: Any, **options: Any) -> None:
        """Call `apply_async` when the transaction of Django's default database commits."""
        import_module("django.db.transaction").on_commit(partial(self.apply_async, *args, **options))

    def apply(self, args: Any = None, kwargs: Any = None, **options: Any) -> EagerResult:
        """Run the task in this thread, with its hooks, signals and retries. With `throw`, raise its exception."""
        with setting(_eager_options, options):
            result = _running.apply(self, args, kwargs, options)
        try:
            if self.app.conf.task_always_eager and result.successful():
                self.app.rehearsal.check_result(self, result.result)
            return result
        finally:
            del result  # the traceback of its exception would keep this frame in a circle

    def AsyncResult(self, task_id: Any, **options: Any) -> Any:  # noqa: N802 - the name is Celery's
        """Return the result of a job by its id."""
        return self.app.AsyncResult(task_id, **options)

    def signature(self, args: Any = None, kwargs: Any = None, options: Any = None, **more: Any) -> Signature:
        """Return the task with arguments and options, to be sent later."""
        return Signature(self, args, kwargs, options, **more)

    subtask = signature

    def s(self, /, *args: Any, **kwargs: Any) -> Signature:
        """Return a signature with these arguments."""
        return self.signature(args, kwargs)

    def si(self, /, *args: Any, **kwargs: Any) -> Signature:
        """Return a signature that takes no more arguments, such as the result before it in a chain."""
        return self.signature(args, kwargs, immutable=True)

    def map(self, it: Iterable[Any]) -> Signature:
        """Return a signature of one job that calls the task with each value."""
        return canvas.xmap(self.s(), it)

    def starmap(self, it: Iterable[Any]) -> Signature:
        """Return a signature of one job that calls the task with each tuple of arguments."""
        return canvas.xstarmap(self.s(), it)

    def chunks(self, it: Iterable[Any], n: int) -> canvas.chunks:
        """Return a group of jobs that each call the task with `n` of the tuples of arguments."""
        return canvas.chunks(self.s(), it, n)

    # Retries

    def retry(
        self,
        args: Any = None,
        kwargs: Any = None,
        exc: BaseException | None = None,
        throw: bool = True,  # noqa: FBT001, FBT002 - as in Celery
        eta: datetime | None = None,
        countdown: float | None = None,
        max_retries: int | None = None,
        **options: Any,
    ) -> Retry:
        """Have the job run again when this attempt ends, and raise `Retry`. Catching that changes nothing.

        Raises:
            MaxRetriesExceededError: After the last retry, unless `exc` is given. Then that is raised.
            Unsupported: If that is the cause, because each attempt would do its work again and then meet it.
        """
        retry: Retry | None
        try:
            if isinstance(cause := exc or sys.exception(), Unsupported):
                raise cause
            request = self.request
            if request.called_directly:
                raise exc or Retry("Task can be retried")
            args, kwargs = _next_arguments(self, args, kwargs)
            most = self.max_retries if max_retries is None else max_retries
            if most is not None and request.retries + 1 > float(most):
                text = f"Can't retry {self.name}[{request.id}] args:{tuple(args or ())} kwargs:{kwargs}"
                raise exc or _original.exception_class(self.MaxRetriesExceededError)(
                    text, task_args=args, task_kwargs=kwargs
                )
            if eta is None and countdown is None:
                countdown = self.default_retry_delay
            retry = _original.exception_class(Retry)(exc=exc, when=eta or countdown)
            asked, following = _running.asked.get(), (args, kwargs)
            if asked is not None:
                times = {"countdown": countdown, "eta": eta}
                if request.is_eager and self.app.conf.task_always_eager:
                    sent = _own_options(self) | (_eager_options.get() or {})
                    self.app.rehearsal.check_retry(Signature(self, args, kwargs, options | times), sent)
                asked.append((retry, following if request.is_eager else self._next_job(args, kwargs, times, options)))
            if throw:
                raise retry
            return retry
        finally:
            exc = cause = retry = None  # their tracebacks would keep this frame and the task's variables in a circle

    def _next_job(self, args: Any, kwargs: Any, times: dict[str, Any], given: dict[str, Any]) -> Any:
        """Prepare the next attempt by `apply_async`, as in Celery. Other options need a new job."""
        request = self.request
        kept = {"queue": request.delivery_info["routing_key"], "priority": request.delivery_info["priority"]}
        kept |= {name: request.get(name) for name in ("headers", "ignore_result", "soft_time_limit", "time_limit")}
        if changed := {name: value for name, value in given.items() if value not in (None, kept.get(name))}:
            self.app.broker.check_steps()
            kept |= {"group_id": request.group, "group_index": request.group_index}
        options = {**kept, **changed, **times, "task_id": request.id, "retries": request.retries + 1}
        job, _ = _sending.caught(request.id, partial(self.apply_async, args, dict(kwargs or {}), **options))
        return job and job | {"is_new": bool(changed)}

    def replace(self, sig: Any) -> Any:
        """Run a signature in this job's place, and raise `Ignore`. An eager call returns its result instead.

        The job waits for it without a thread, and passes through its own queue again to take over its result. If the
        job's `expires` passes before that, it is REVOKED, although the signature goes on.
        """
        return self.on_replace(canvas.maybe_signature(sig, self.app))

    def on_replace(self, sig: Any) -> Any:
        """Do the work of `replace`. An override may change the signature first."""
        if self.request.is_eager or self.request.called_directly:
            if self.request.is_eager and self.app.conf.task_always_eager:
                self.app.rehearsal.check_send(sig, waits=True)
            return sig.apply().get(disable_sync_subtasks=False)
        _replacing.replace(self.app, self.request, sig)
        raise _original.exception_class(Ignore)("Replaced by new task")

    # Hooks

    def before_start(self, task_id: str, args: Any, kwargs: Any) -> None:
        """Run before each attempt."""

    def on_success(self, retval: Any, task_id: str, args: Any, kwargs: Any) -> None:
        """Run after the task has returned, before its result is stored."""

    def on_retry(self, exc: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Run after an attempt that has asked for another."""

    def on_failure(self, exc: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Run after an exception or a hard time limit."""

    def after_return(self, status: str, retval: Any, task_id: str, args: Any, kwargs: Any, einfo: Any) -> None:
        """Run after `on_success` and `on_failure`."""

    def update_state(self, task_id: Any = None, state: Any = None, meta: Any = None, **_more: Any) -> None:
        """Give a running job a state of its own, with a value for `AsyncResult.info`. It stays after `Ignore`."""
        request, end = self.request, end_of_meta(str(state or states.PENDING), meta)
        job = task_id or request.id
        if (report := reports.get(str(job))) is not None:
            report.say(end)
        elif request.is_eager:
            self.app.eager_results.keep(str(job), end)
        elif job is not None:
            _log.warning("cannot set the state of job %s: it does not run in this process; let its own task do it", job)

    def __repr__(self) -> str:
        return f"<@task: {self.name}>"


BaseTask = Task


def _copied(value: Any) -> Any:
    """Return an argument for an eager call. As through a broker, the task cannot change the caller's value."""
    try:
        return deepcopy(value)
    except TypeError:  # it has a lock or a connection, which its JSON may leave out
        return decoded(encoded(sendable(value)))


def _next_arguments(task: Task, args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Return the arguments of a retry. The job's own stay, unless the same parameter is given in the other way."""
    request = task.request
    if (args is None) == (kwargs is None):
        return (request.args, request.kwargs) if args is None else (args, kwargs)
    found = signature_of(task.run).parameters.values()
    places = {each.name: place for place, each in enumerate(found) if each.kind is each.POSITIONAL_OR_KEYWORD}
    if args is not None:
        old = dict[str, Any](request.kwargs or ())
        return args, {name: value for name, value in old.items() if places.get(name, len(args)) >= len(args)}
    own, kwargs = list[Any](request.args or ()), dict(kwargs)
    for name, place in places.items():
        if place < len(own):
            own[place] = kwargs.pop(name, own[place])
    return own, kwargs


def _own_options(task: Task) -> dict[str, Any]:
    """Return the options of a send that the task itself has. Those of the settings apply in the worker."""
    kind, own = type(task), vars(task)
    names = [name for name in _SENT_WITH if name in own or getattr(kind, name, None) is not None]
    return {name: value for name in names if (value := getattr(task, name)) is not None}


def check_options(name: str, option: Callable[[str], Any]) -> None:
    """Raise Unsupported for an option of a task that would change an outcome, and that is not followed."""
    for key, allowed in _FIXED.items():
        value = option(key)
        if value not in (None, allowed) and (value or allowed is not None):
            with doctor_goes_on():
                if key == "Strategy" and option("flush_every"):
                    raise refusal(f'Batches for the task "{name}"', remedy="declare it with @app.leveret.batch_task")
                raise refusal(f'{key} of the task "{name}"', key)
    if option("backend") is not None:
        with doctor_goes_on():
            raise refusal(f'the backend of the task "{name}"', remedy="all tasks of an app share one store")


def _annotate(task: Task, given: Any) -> None:
    """Set the attributes of `task_annotations`: the first for this task, and then the first for all tasks."""
    sources = [by_name(each) for each in (given if type(given) in {list, tuple} else [given] if given else [])]
    sources = [each() if isinstance(each, type) else each for each in sources]
    own = (each.get(task.name) if hasattr(each, "keys") else getattr(each, "annotate", _none)(task) for each in sources)
    common = (each.get("*") if hasattr(each, "keys") else getattr(each, "annotate_any", _none)() for each in sources)
    for found in (own, common):
        attributes: dict[str, Any] = next(filter(None, found), dict[str, Any]())
        for name, value in attributes.items():
            if name.startswith("@"):
                raise refusal(f'the annotation "{name}"', remedy="override the method in a Task class")
            setattr(task, name, MethodType(value, task) if inspect.isfunction(value) else value)


def _none(*_task: object) -> None:
    return None


def set_up(task: Task, app: Any) -> None:
    """Make an object a task of an app. Raises Unsupported for its options."""
    with doctor_goes_on():
        _annotate(task, app.conf.task_annotations)
    check_options(task.name, lambda key: inspect.getattr_static(task, key, None))
    if inspect.iscoroutinefunction(task.run):
        with doctor_goes_on():
            raise refusal(f'the async function "{task.name}"', remedy="declare it with @app.leveret.task")
    task.app = app
    parameters = signature_of(task.run, typed=False)

    @lru_cache  # binding is slow, and a task is sent with few shapes of arguments
    def check(count: int, *names: str) -> None:
        parameters.bind(*[None] * count, **dict.fromkeys(names))

    vars(task)["_check"] = check
    if getattr(task, "autoretry_for", None) and "_orig_run" not in vars(task):
        vars(task).update(_orig_run=task.run, run=_retrying(task))
    task.on_bound(app)


def _retrying(task: Any) -> Callable[..., Any]:
    """Return a `run` that calls `retry` after the exceptions of `autoretry_for`."""

    @wraps(task.run)
    def run(*args: Any, **kwargs: Any) -> Any:
        try:
            return task._orig_run(*args, **kwargs)  # noqa: SLF001 - tests patch it under this name
        except (Ignore, Retry, *getattr(task, "dont_autoretry_for", ())):  # type: ignore[misc]  # classes that the task names
            raise
        except tuple(task.autoretry_for) as error:
            if _original.is_a(error, Ignore):
                raise
            options = dict(getattr(task, "retry_kwargs", {}))
            if float(getattr(task, "retry_backoff", 0) or 0):
                options["countdown"] = _running.backoff_after(task, task.request.retries + 1)
            raise task.retry(exc=error, **options)  # noqa: B904 - `retry` raises, with this error as its context

    return run


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
