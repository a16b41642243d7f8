"""Runs a task once, with Celery's hooks and signals: for a worker, and for eager calls."""

from __future__ import annotations

import json
import logging
import socket
import time
from contextvars import ContextVar
from signal import SIGTERM
from typing import TYPE_CHECKING, Any, cast

import leveret
from leveret._admin.jobs.records import note_start
from leveret._base.job_ids import Label
from leveret._handlers.interrupts import limited
from leveret.celery import _flows, _original, _replacing, _sending, _sentry, signals, states
from leveret.celery._failures import Again, End, ExceptionInfo, end_of, marker, note_arguments, revoked
from leveret.celery._moved_jobs import MOVED_AT, MOVED_FROM, mark_begun, marker_of
from leveret.celery._progress import Report, reports, say_without_record
from leveret.celery._refusals import Refusing, refusal
from leveret.celery._settings import as_seconds
from leveret.celery._state import joins_denied, process, running, setting, uuid
from leveret.celery._trees import tree
from leveret.celery._values import arrived, for_each, sendable
from leveret.celery.exceptions import (
    EncodeError,
    Ignore,
    Reject,
    Retry,
    SoftTimeLimitExceeded,
    TimeLimitExceeded,
    WorkerLostError,
)
from leveret.celery.result import REDELIVERED, EagerResult, ResultBase
from leveret.celery.utils.time import get_exponential_backoff_interval

if TYPE_CHECKING:
    from collections.abc import Callable

FOLLOWERS = {"callbacks", "chain", "chord", "errbacks"}
"""The attributes of Celery's request that change what follows the job."""
_DERIVED: dict[str, Callable[[Context], Any]] = {
    **dict.fromkeys(("logfile", "loglevel", "origin", "reply_to", "shadow"), lambda _: None),
    "argsrepr": lambda request: repr(tuple(request.args or ())),
    "correlation_id": lambda request: request.id,
    "kwargsrepr": lambda request: repr(request.kwargs or {}),
    "properties": lambda request: {"correlation_id": request.id},
    "utc": lambda _: True,
}
"""The attributes that a request has unless a header has their name."""

_log = logging.getLogger("celery.app.trace")


class Context(Refusing):
    """`self.request`: what a task knows of its job. Headers are attributes too."""

    id: Any = None
    task: Any = None
    args: Any = None
    kwargs: Any = None
    retries = 0
    headers: Any = None
    delivery_info: Any = None
    hostname: Any = None
    parent_id: Any = None
    root_id: Any = None
    group: Any = None
    group_index: Any = None
    eta: Any = None
    expires: Any = None
    timelimit: Any = None
    time_limit: Any = None
    soft_time_limit: Any = None
    ignore_result = False
    is_eager = False
    called_directly = True

    def __init__(self, *args: Any, **values: Any) -> None:
        self.update(*args, **values)

    def update(self, *args: Any, **values: Any) -> None:
        """Set attributes, as `dict.update` does."""
        vars(self).update(*args, **values)

    def get(self, key: str, default: Any = None) -> Any:
        """Return an attribute, or the default if there is none."""
        return getattr(self, key, default)

    def __setattr__(self, name: str, value: Any) -> None:
        if name in FOLLOWERS:
            raise refusal(f"request.{name}", name)
        object.__setattr__(self, name, value)

    def __repr__(self) -> str:
        return f"<Context: {vars(self)!r}>"

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            return _DERIVED[name](self) if name in _DERIVED else super().__getattr__(name)


requests: ContextVar[tuple[tuple[Any, Context], ...]] = ContextVar("leveret.celery.requests", default=())
"""The tasks that have a request here, each with it. The last one of a task is its current one."""
entering: ContextVar[Context | None] = ContextVar("leveret.celery.entering", default=None)
"""The request of an attempt, until `Task.__call__` has taken it."""
asked: ContextVar[list[tuple[Retry, Any]] | None] = ContextVar("leveret.celery.asked", default=None)
"""The calls of `Task.retry` in this attempt: the exception, and the next job or the arguments of an eager call."""


def overrides(task: Any, method: str) -> bool:
    """Tell whether a task has a method that is not that of `Task`."""
    return getattr(getattr(task, method), "__module__", None) != "leveret.celery.app.task"


def backoff_after(task: Any, failures: int) -> int:
    """Return the seconds until the next attempt of a task that has `retry_backoff`."""
    most, jitter = int(getattr(task, "retry_backoff_max", 600)), getattr(task, "retry_jitter", True)
    return get_exponential_backoff_interval(int(max(1, float(task.retry_backoff))), failures - 1, most, jitter)


class _Attempt:
    """One run of a task. Use `run`."""

    def __init__(self, task: Any, request: Context, *, propagate: bool = False) -> None:
        self._task = task
        self._request = request
        self._propagate = propagate
        self.retries: list[tuple[Retry, Any]] = []
        self.end = End(states.FAILURE)

    def run(self, call: Callable[[], Any]) -> End:
        """Call the function between the hooks. Only Leveret's own exceptions and those of `propagate` are raised."""
        task, request = self._task, self._request
        about = {"task_id": request.id, "task": task, "args": request.args, "kwargs": request.kwargs}
        stack = (*requests.get(), (task, request))
        with setting(requests, stack), setting(running, task), setting(asked, self.retries):
            try:
                signals.task_prerun.send(task, **about)
                self._call(call)
                self.tell(self.end)
            finally:
                signals.task_postrun.send(task, **about, retval=self.end.value, state=self.end.state)
        return self.end

    def _call(self, call: Callable[[], Any]) -> None:
        self.end = self._outcome(call)
        if self.retries and self.end.state != states.RETRY:
            if self.end.state == states.FAILURE:
                request = self._request
                _log.error("Task %s[%s] raised after retry()", request.task, request.id, exc_info=self.end.value)
            self.end = End(states.RETRY, self.retries[-1][0])
        elif self._propagate and self.end.state in {states.FAILURE, states.RETRY}:
            raise self.end.value

    def _outcome(self, call: Callable[[], Any]) -> End:
        request = self._request
        try:
            self._task.before_start(request.id, request.args, request.kwargs)
            with setting(entering, request):
                return End(states.SUCCESS, call())
        except leveret.JobCancelled:
            raise
        except SystemExit as error:
            if request.is_eager:
                raise
            return End(states.FAILURE, _lost_by(error))
        except Exception as error:  # noqa: BLE001 - whatever the task raises
            kinds = ((Retry, states.RETRY), (Ignore, states.IGNORED), (Reject, states.REJECTED))
            return End(next((state for kind, state in kinds if _original.is_a(error, kind)), states.FAILURE), error)

    def forget(self) -> None:
        """Drop the exceptions. Their tracebacks lead back here, and that circle would keep the task's variables."""
        self.end = End(self.end.state)
        self.retries.clear()

    def _hook(self, name: str, *args: Any) -> None:
        """Call a hook. In a worker, its exception does not change how the job ends."""
        try:
            getattr(self._task, name)(*args)
        except Exception:
            if self._request.is_eager:
                raise
            _log.exception("%s of task %s[%s] has failed", name, self._request.task, self._request.id)

    def tell(self, end: End) -> None:
        """Call the hooks and send the signals of an end."""
        task, request, value = self._task, self._request, end.value
        job = request.id, request.args, request.kwargs
        if end.state == states.SUCCESS:
            self._hook("on_success", value, *job)
            signals.task_success.send(task, result=value)
        elif end.state == states.RETRY:
            info = ExceptionInfo(value)
            self._hook("on_retry", value.exc, *job, info)
            signals.task_retry.send(task, request=request, reason=value, einfo=info)
            _log.info("Task %s[%s] retry: %s", task.name, request.id, value)
        elif end.state == states.FAILURE:
            self._hook("on_failure", value, *job, ExceptionInfo(value))
            _send_failure(task, job, value)
            if isinstance(value, tuple(task.throws)):
                _log.info("Task %s[%s] raised expected: %r", task.name, request.id, value)
            else:
                _log.error("Task %s[%s] raised unexpected: %r", task.name, request.id, value, exc_info=value)
        if end.state in states.READY_STATES:
            self._hook("after_return", end.state, value, *job, None)


def _lost_by(error: SystemExit) -> WorkerLostError:
    lost = WorkerLostError(f"the task has called sys.exit({error.code!r})")
    lost.__cause__ = error
    return lost


def _send_failure(task: Any, job: tuple[Any, Any, Any], error: BaseException) -> None:
    told = dict(zip(("task_id", "args", "kwargs"), job, strict=True))
    signals.task_failure.send(task, **told, exception=error, traceback=error.__traceback__, einfo=ExceptionInfo(error))


def _request(task: Any, headers: Any, **values: Any) -> Context:
    """Return a request. A header does not hide an attribute of `Context`."""
    request = Context({name: value for name, value in headers.items() if not hasattr(Context, name)})
    vars(request).update(values, task=task.name, headers=headers, called_directly=False)
    vars(request).update(hostname=process.node or socket.gethostname(), root_id=request.root_id or request.id)
    return request


def apply(task: Any, args: Any, kwargs: Any, options: dict[str, Any]) -> EagerResult:
    """Run a task in this thread, with its retries and its callbacks. Nothing waits."""
    app, above = task.app, running.get()
    outer = Context() if above is None else above.request
    throw = app.conf.task_eager_propagates if options.get("throw") is None else options["throw"]
    facts = {"id": options.get("task_id") or uuid(), "parent_id": outer.id, "root_id": outer.root_id, "is_eager": True}
    facts["ignore_result"] = options.get("ignore_result", False)
    way = {"is_eager": True} | {name: options.get(name) for name in ("exchange", "priority", "routing_key")}
    retries = options.get("retries") or 0
    while True:
        args, kwargs = tuple(args or ()), dict(kwargs or {})
        request = _request(task, options.get("headers") or {}, args=args, kwargs=kwargs, retries=retries, **facts)
        request.delivery_info = way
        attempt = _Attempt(task, request, propagate=throw)
        try:
            attempt.run(lambda: task(*args, **kwargs))  # noqa: B023 - it is called immediately
            if not attempt.retries:
                return _eager_result(task, request, attempt.end, options)
            (args, kwargs), retries = attempt.retries[-1][1], retries + 1
        finally:
            attempt.forget()


def _eager_result(task: Any, request: Context, end: End, options: dict[str, Any]) -> EagerResult:
    """Keep the end of an eager call, and call its callbacks."""
    app = task.app
    if end.state == states.FAILURE:
        end = end._replace(traceback=ExceptionInfo(end.value).traceback)
    if end.state != states.IGNORED:
        app.eager_results.forget(request.id)  # what `update_state` has said
        if task.store_eager_result and not task.ignore_result:
            app.eager_results.keep(request.id, end)
    _call_back(app, request, end, options)
    result = EagerResult(request.id, end.value, end.state, end.traceback, task.name)
    result.app = app
    return result


def _call_back(app: Any, request: Context, end: End, options: dict[str, Any]) -> None:
    """Call the callbacks of an eager call. As in Celery, those of a success are sent unless all calls are eager."""
    if not any(options.get(name) for name in ("callbacks", "link", "link_error")):
        return
    node = tree({"task": request.task, "options": {name: options.get(name) for name in ("link", "link_error")}})
    links, errbacks = options.get("callbacks") or (node["links"], node["errbacks"])
    if end.state == states.SUCCESS:
        for link in links:
            (_flows.run_eagerly if app.conf.task_always_eager else _flows.launch)(app, link, (end.value,))
    elif end.state == states.FAILURE:
        _flows.call_errbacks(app, errbacks, request, end)
        for errback in _flows.sent_errbacks(app, errbacks):
            _flows.run_eagerly(app, errback, (request.id,))


def _of_job(task: Any, job: Any, args: Any, kwargs: dict[str, Any]) -> Context:
    """Return the request for a job that is running or has ended."""
    headers, (args, kwargs) = dict(job.headers), for_each(arrived, args, kwargs)
    own = headers.pop(_sending.HEADER, {})
    way = {"exchange": "", "routing_key": job.queue, "priority": own.get("priority")}
    way["redelivered"] = kwargs.pop(REDELIVERED, False)
    hard = own.get("time_limit") or as_seconds(task.time_limit)
    soft = own.get("soft_time_limit") or as_seconds(task.soft_time_limit)
    request = _request(task, headers, id=own.get("id", job.id), args=args, kwargs=kwargs, root_id=own.get("root_id"))
    vars(request).update(delivery_info=way, time_limit=hard, soft_time_limit=soft, timelimit=[hard, soft])
    vars(request).update(parent_id=own.get("parent_id"), group=own.get("group_id"), group_index=own.get("group_index"))
    vars(request).update(eta=own.get("eta"), expires=own.get("expires"))
    if (ignored := own.get("ignore_result")) is None:
        ignored = task.ignore_result or not task.app.broker.keeps_results
    request.ignore_result = ignored
    return request


def _is_for_apply_async(task: Any, headers: dict[str, Any]) -> bool:
    """Tell whether a schedule has sent a job, and the task has an `apply_async` that must see it first."""
    own = headers.get(_sending.HEADER)
    return ("periodic_task_name" in headers if own is None else "due" in own) and overrides(task, "apply_async")


def _say(app: Any, job: leveret.CurrentJob, end: End) -> None:
    """Say the state of a job that has not finished."""
    if not app.broker.keeps_records():
        say_without_record(job, end)
    elif end.state == states.STARTED:  # the worker records a retry
        note_start(app.leveret, job)


def _storable(task: Any, value: Any) -> Any:
    """Return a result as it is stored. If hooks will hear of it, raise now if it cannot be stored."""
    value = json.loads(json.dumps(value.as_tuple())) if isinstance(value, ResultBase) else value
    hooks = ("after_return", "on_failure", "on_success")
    is_heard = signals.task_success.has_listeners(task) or signals.task_failure.has_listeners(task)
    if is_heard or any(overrides(task, hook) for hook in hooks):
        try:
            task.app.leveret.tasks[_flows.SKIP].check(sendable(value))
        except (TypeError, ValueError) as error:
            raise EncodeError(f'cannot store the result of "{task.name}": {str(error).partition(": ")[2]}') from None
    return value


def _end_after_hard_limit(task: Any, job: leveret.CurrentJob, request: Context) -> None:
    """Raise TimeLimitExceeded if Leveret has retried the job because of that, and not because of a crash."""
    if not (job.retry_count and request.time_limit and task.app.broker.tells_crashes_from_limits(task)):
        return
    found = task.app.leveret.find_job(job.id)
    cause = found.attempts[-1].error.partition("\n")[0] if found is not None and found.attempts else ""
    if cause.endswith("was killed for it") and not cause.startswith("run again"):
        error = TimeLimitExceeded(cause)
        _tell_of_hard_limit(task, request, error)
        raise error


def _tell_of_hard_limit(task: Any, request: Context, error: TimeLimitExceeded) -> None:
    with setting(requests, ((task, request),)):
        _Attempt(task, request).tell(End(states.FAILURE, error))


def handle(task: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Run a job in a worker, and end it as Leveret's handlers do."""
    job = leveret.current_job()
    if (replacement := _replacing.earlier(job)) is not None:
        return _replacing.result_of(replacement)
    request = _of_job(task, job, args, kwargs)
    request.retries = job.retry_count
    _end_after_hard_limit(task, job, request)
    own = job.headers.get(_sending.HEADER, {})
    if MOVED_FROM in own and not mark_begun(task.app, marker_of(request.id, own[MOVED_FROM]), own.get(MOVED_AT, 0)):
        return marker(End(states.IGNORED))
    if "passes" in own and _flows.is_revoked(task.app, request.id):  # only the jobs of trees have that key
        signals.task_revoked.send(task, request=request, terminated=False, signum=None, expired=False)
        return revoked()
    if _is_for_apply_async(task, job.headers):
        options = {**own.get("due", {}), "queue": job.queue, "headers": request.headers}
        task.apply_async(tuple(request.args), request.kwargs, **options)
        return None
    attempt = _Attempt(task, request)
    with _sentry.processing(request), setting(_replacing.started, []):
        try:
            return _run(task, job, request, attempt, is_kept=own.get("passes") or not request.ignore_result)
        except (leveret.RetryAfter, leveret.Waiting) as error:  # not a failure of the span
            again = error
        finally:
            attempt.forget()
    try:
        raise again
    finally:
        del again  # its traceback would keep this frame in a circle


def _run(task: Any, job: leveret.CurrentJob, request: Context, attempt: _Attempt, *, is_kept: bool) -> Any:
    """Run an attempt in a worker. No variable here may hold its exception: see `_Attempt.forget`."""
    if not request.ignore_result and task.track_started:
        _say(task.app, job, End(states.STARTED))
    soft = request.soft_time_limit
    function = limited(task, soft, _original.exception_class(SoftTimeLimitExceeded)) if soft else task

    def call() -> Any:
        value = function(*request.args, **request.kwargs)
        return _storable(task, value) if is_kept and not attempt.retries else value

    began = time.monotonic()
    reports[request.id] = report = Report(job)
    try:
        with setting(joins_denied, process.pool == "prefork"):
            attempt.run(call)
    finally:
        if reports.get(request.id) is report:  # its replacement may run in another thread
            del reports[request.id]
    state = attempt.end.state
    following = attempt.retries[-1][1] if attempt.retries else None
    if following is not None and following["is_new"] and not _replacing.started.get():
        _replacing.replace_by_job(task.app, following)
    if started := _replacing.started.get():
        return _replacing.result_of(started[0])
    if state == states.SUCCESS:
        _log.info("Task %s[%s] succeeded in %.3fs", task.name, request.id, time.monotonic() - began)
        return sendable(attempt.end.value, is_result=True) if is_kept else None
    if following is not None:
        raise _again(task, job, attempt.retries[-1][0], following) from attempt.retries[-1][0].exc
    if state in {states.IGNORED, states.RETRY}:
        return marker(End(state, report.last if state == states.IGNORED else None))
    if state == states.REJECTED and attempt.end.value.requeue and task.acks_late:
        mark = {} if task.leveret else {REDELIVERED: True}
        raise leveret.RetryAfter(0, task.app.leveret.args(task.name, *job.args, **job.kwargs | mark), charged=False)
    note_arguments(attempt.end.value)
    _sentry.failing(
        attempt.end.value, is_expected=state == states.REJECTED or isinstance(attempt.end.value, tuple(task.throws))
    )
    raise attempt.end.value


def _again(task: Any, job: leveret.CurrentJob, retry: Retry, following: _sending.Prepared) -> leveret.RetryAfter:
    """Return the exception that makes a job run again, as `Task.retry` has prepared it."""
    options = following["options"]
    due = options["at"].timestamp() if "at" in options else following["made"] + options.get("delay", 0)
    if not following["options"]["headers"][_sending.HEADER]["ignore_result"]:
        _say(task.app, job, End(states.RETRY, retry.exc or retry))
    _sending.announce(following)
    args, kwargs = for_each(sendable, following["args"], following["kwargs"])
    arguments = task.app.leveret.args(task.name, *args, **kwargs)
    again = Again(max(due - time.time(), 0), arguments, limited=False)
    again.reason = retry.exc or retry
    return again


class Ids(leveret.Middleware):
    """Does for the jobs of schedules what `apply_async` does for others."""

    def __init__(self, task: Any) -> None:
        self._task = task

    def sending(self, job: leveret.Outgoing) -> None:
        """Give a job without an id a UUID, and send the signals."""
        if job.id is not None:
            return
        job.id = Label(uuid())
        if not _is_for_apply_async(self._task, job.headers):
            prepared: _sending.Prepared = {"task": job.task, "id": job.id, "args": job.args, "kwargs": job.kwargs}
            prepared |= {"options": {"queue": job.queue, "headers": job.headers}, "made": time.time()}
            _sending.publishing(prepared)
            job.headers = prepared["options"]["headers"]
            _sending.announce(prepared)


class Ends(leveret.Middleware):
    """Tells of the ends that no attempt has seen: a crash, a hard limit, an expiry or a cancellation."""

    def __init__(self, task: Any) -> None:
        self._task = task

    @staticmethod
    def is_needed(task: Any) -> bool:
        """Tell whether anybody listens. Otherwise workers need not send notices."""
        if signals.task_failure.has_listeners(task) or signals.task_revoked.has_listeners(task):
            return True
        return overrides(task, "on_failure") or overrides(task, "after_return")

    def ended(self, job: leveret.EndedJob) -> None:
        """Send the signal, and call the hooks that Celery calls."""
        if job.state == "succeeded" or getattr(job.failure, "type", None) is not None:
            return
        task, error = self._task, end_of(None, job.failure).value
        request = _of_job(task, job, job.args, job.kwargs)
        told = request.id, request.args, request.kwargs
        if job.state != "dead":
            forced = job.state == "cancelled" and cast("Any", job).was_running
            signum, expired = (SIGTERM if forced else None), job.state == "expired"
            signals.task_revoked.send(task, request=request, terminated=forced, signum=signum, expired=expired)
            return
        if isinstance(error, TimeLimitExceeded):
            _tell_of_hard_limit(task, request, error)
            return
        with setting(requests, ((task, request),)):
            _send_failure(task, told, error)
