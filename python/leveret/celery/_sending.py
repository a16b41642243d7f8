"""Turns the options of `apply_async` into a job of Leveret's, and sends it.

A prepared job is a plain dict, so that it can be an argument of the job that walks a chain.
"""

from __future__ import annotations

import json
import os
import socket
import time
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from leveret._base.job_ids import Label
from leveret._tasks.spec import spec_of
from leveret._types.encoding import to_builtins
from leveret.celery import _sentry, signals
from leveret.celery._refusals import refusal
from leveret.celery._routes import routed
from leveret.celery._settings import as_seconds
from leveret.celery._state import running, setting, stored_id, uuid
from leveret.celery._values import for_each, sendable
from leveret.celery.result import AsyncResult

if TYPE_CHECKING:
    from collections.abc import Callable

    import leveret

type Prepared = dict[str, Any]
"""`task`, `id`, `args`, `kwargs`, Leveret's `options`, and when it was `made`, from which their durations count."""

HEADER = "celery"
"""The header with what `self.request` has, and Leveret's job has not."""
TAKER = "on_prepared"
"""The option with a function that gets the job instead of the broker, because it is the first of a chain."""
_OF_REQUEST = (
    "group_id",
    "group_index",
    "ignore_result",
    "parent_id",
    "priority",
    "root_id",
    "soft_time_limit",
    "time_limit",
)
_KNOWN = {
    *_OF_REQUEST,
    *("countdown", "eta", "expires", "headers", "leveret", "queue", "retries", "task_id"),
    # These change no outcome.
    *("MessageGroupId", "add_to_parent", "argsrepr", "compression", "confirm_timeout", "delivery_mode", "immutable"),
    *("kwargsrepr", "once", "retry", "retry_policy", "shadow", "throw", "timeout", "trail"),
}
_LONGEST = 99 * 365 * 86_400
"""Seconds for an `expires` that means "never", such as the year 9999."""
_SHORTEST = 0.001
MOST_RETRIES = 1_000_000
"""`max_retries` of a task that runs again after a crash. `max_crashes` ends its job long before."""
of_first: ContextVar[dict[str, Any] | None] = ContextVar("leveret.celery.of_first", default=None)
"""While a chain is walked: the headers that receivers have added to its first job."""
_catching: ContextVar[tuple[str, list[Prepared]] | None] = ContextVar("leveret.celery.catching", default=None)


def _aware(moment: datetime | str) -> datetime:
    found = datetime.fromisoformat(moment) if isinstance(moment, str) else moment
    return found if found.tzinfo is not None else found.replace(tzinfo=UTC)


def level_of(conf: Any, priority: Any) -> Any:
    """Return Leveret's priority for a number, by the setting `leveret_priorities`."""
    if priority is None or priority in {"high", "normal", "low"}:
        return priority
    if priority not in conf.leveret_priorities:
        raise refusal(
            f"priority={priority!r}",
            remedy="0 is first on Redis, and last on RabbitMQ; say what each number means, as in the setting "
            'leveret_priorities = {0: "high", 5: "normal", 9: "low"}',
        )
    return conf.leveret_priorities[priority]


def check_options(task: str, options: dict[str, Any]) -> None:
    """Raise for options of a send that are unknown or not supported."""
    for name in options.keys() - _KNOWN:
        if (name, options[name]) != ("serializer", "json"):
            raise refusal(f'the option {name} of "{task}"', name)
    soft = as_seconds(options.get("soft_time_limit"))
    if soft and soft > (as_seconds(options.get("time_limit")) or soft):
        raise ValueError(f'cannot send "{task}": soft_time_limit must be less than or equal to time_limit')


def _times(conf: Any, options: dict[str, Any]) -> dict[str, Any]:
    """Return Leveret's options for when a job may start."""
    found: dict[str, Any] = {}
    if countdown := as_seconds(options.get("countdown")):
        found["delay"] = max(countdown, 0)
    elif options.get("eta"):
        found["at"] = _aware(options["eta"]).astimezone(UTC)
    expires = options.get("expires", conf.task_default_expires)
    if isinstance(expires, datetime) or (isinstance(expires, str) and ":" in expires):
        expires = _aware(expires).timestamp() - time.time()
    if (seconds := as_seconds(expires)) is not None:
        found["expires"] = min(max(seconds, _SHORTEST), _LONGEST)
    return found


def _plain(task: str, headers: Any) -> dict[str, Any]:
    """Return headers as JSON values: an enum as its value, a UUID or a date as text."""
    try:
        return json.loads(json.dumps(dict(headers), default=to_builtins)) if headers else {}
    except TypeError as error:
        raise TypeError(f'cannot send "{task}" with these headers: {error}') from None


def translated(app: Any, task: str, given: dict[str, Any], call: Prepared | None = None) -> dict[str, Any]:
    """Return Leveret's options for those of a send. They apply also if this program does not have the task."""
    conf, known = app.conf, app.tasks.get(task)
    options = routed(app, task, given, call)
    check_options(task, options)
    if (ignored := options.get("ignore_result")) is None:
        ignored = conf.task_ignore_result if known is None else known.ignore_result
    keeps_errors = conf.task_store_errors_even_if_ignored if known is None else known.store_errors_even_if_ignored
    options["ignore_result"] = bool(ignored or not app.broker.keeps_results)
    if options.get("priority") is None:
        options["priority"] = conf.task_default_priority
    own = {name: options[name] for name in _OF_REQUEST if options.get(name) not in (None, "")}
    for name in own.keys() & {"soft_time_limit", "time_limit"}:
        own[name] = as_seconds(own[name])
    found: dict[str, Any] = {
        "queue": options["queue"],
        "headers": {**_plain(task, options.get("headers")), HEADER: own},
        "ignore_result": own["ignore_result"] and not keeps_errors,
        "priority": level_of(conf, options["priority"]),
        "retry_count": options.get("retries"),
        **_times(conf, options),
    }
    if own.get("time_limit"):
        found["hard_limit"] = own["time_limit"]
        found["max_retries"] = None if known is not None and app.broker.tells_crashes_from_limits(known) else 0
    if known is None and not conf.task_acks_late:
        found["max_crashes"] = 1
    return {**{name: value for name, value in found.items() if value is not None}, **options.get("leveret", {})}


def prepare(app: Any, task: str, args: Any, kwargs: Any, options: dict[str, Any]) -> Prepared:
    """Return a job that is ready to be sent, as the receivers of `before_task_publish` have left it."""
    job_id = str(options.get("task_id") or uuid())
    parent = running.get()
    if parent is not None and not parent.request.called_directly:
        inherited = {"parent_id": parent.request.id, "root_id": parent.request.root_id}
        if app.conf.task_inherit_parent_priority:
            inherited["priority"] = parent.request.delivery_info.get("priority")
        options = inherited | {name: value for name, value in options.items() if value is not None}
    pairs = kwargs.items() if hasattr(kwargs, "items") else kwargs  # `dict` would take a form's lists
    job: Prepared = {"task": task, "id": job_id, "args": list(args or ()), "kwargs": dict(pairs or ())}
    job |= {"options": translated(app, task, options, job), "made": time.time()}
    job["options"]["headers"] = _sentry.trace_headers(job["options"]["headers"])
    if options.get("task_id") and stored_id(job_id) != job_id:
        job["options"]["headers"][HEADER]["id"] = job_id
    if job["options"].keys() & {"at", "delay", "expires"}:
        told = _headers(job)
        job["options"]["headers"][HEADER] |= {name: told[name] for name in ("eta", "expires") if told[name]}
    publishing(job)
    return job


def _headers(job: Prepared) -> dict[str, Any]:
    """Return the headers that Celery itself would give a job."""
    options = job["options"]
    own, start = options["headers"].get(HEADER, {}), job["made"]
    eta = datetime.fromtimestamp(start + options["delay"], UTC) if "delay" in options else options.get("at")
    expires = datetime.fromtimestamp(start + options["expires"], UTC) if "expires" in options else None
    return {
        "lang": "py",
        "task": job["task"],
        "id": job["id"],
        "eta": eta and eta.isoformat(),
        "expires": expires and expires.isoformat(),
        "group": own.get("group_id"),
        "group_index": own.get("group_index"),
        "retries": options.get("retry_count", 0),
        "timelimit": (own.get("time_limit"), own.get("soft_time_limit")),
        "root_id": own.get("root_id", job["id"]),
        "parent_id": own.get("parent_id"),
        "ignore_result": own.get("ignore_result", False),
    }


def _send_signal(signal: signals.Signal, job: Prepared) -> dict[str, Any]:
    """Send one of the two signals around a send. Return the headers as its receivers have left them."""
    headers = {name: value for name, value in job["options"]["headers"].items() if name != HEADER}
    headers |= _headers(job)
    headers |= {"argsrepr": repr(tuple(job["args"])), "kwargsrepr": repr(job["kwargs"]), "shadow": None}
    headers["origin"] = f"gen{os.getpid()}@{socket.gethostname()}"
    more: dict[str, Any] = {}
    if signal is signals.before_task_publish:
        more = {"properties": {"correlation_id": job["id"]}, "declare": [], "retry_policy": None}
    body = job["args"], job["kwargs"], dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))
    signal.send(job["task"], body=body, exchange="", routing_key=job["options"]["queue"], headers=headers, **more)
    return headers


def publishing(job: Prepared) -> None:
    """Send `before_task_publish`, and give the job the headers that its receivers have added.

    Celery sends a step from within the one before it, where receivers still find the context of the web request. The
    job that walks a chain lacks that context, so what they leave out there comes from the chain's first job.
    """
    if not signals.before_task_publish.has_listeners(job["task"]):
        return
    headers, old = _send_signal(signals.before_task_publish, job), job["options"]["headers"]
    for name, value in _headers(job).items():
        if headers.pop(name, value) != value:
            what = f'a receiver of before_task_publish that changes the header "{name}"'
            raise refusal(what, remedy="give apply_async that option, or override it in a Task class")
    for name in ("argsrepr", "kwargsrepr", "origin", "shadow"):
        headers.pop(name, None)
    for name, first in (of_first.get() or {}).items():
        if name not in old:
            given: Any = headers.get(name)
            are_dicts = hasattr(first, "keys") and hasattr(given, "keys")
            headers[name] = first | given if are_dicts else first if given is None else given
    job["added"] = sorted(headers.keys() - old.keys())
    job["options"]["headers"] = _plain(job["task"], headers) | {name: old[name] for name in (HEADER,) if name in old}


def added_headers(job: Prepared) -> dict[str, Any]:
    """Return the headers that `publishing` has given a job."""
    return {name: job["options"]["headers"][name] for name in job.get("added", ())}


def announce(job: Prepared) -> None:
    """Send `after_task_publish`."""
    if "stands_in" not in job and signals.after_task_publish.has_listeners(job["task"]):
        _send_signal(signals.after_task_publish, job)


def sender_for(native: leveret.App, task: str, options: dict[str, Any]) -> Any:
    """Return Leveret's sender of a task, with Leveret's options."""
    declared: Any = native.args(task).sender
    sender = declared.options(**options)
    spec = spec_of(sender)
    if spec.settings.max_retries == MOST_RETRIES:  # the worker decides: only it knows of its --time-limit
        spec.settings = spec.settings._replace(max_retries=None)
    return sender


def call_of(app: Any, job: Prepared) -> leveret.Args[Any]:
    """Return a prepared job as Leveret's `start` takes it."""
    options = job["options"]
    app.broker.check_queue(options["queue"])
    for name in options.keys() & {"delay", "expires"}:
        options = {**options, name: max(options[name] - max(time.time() - job["made"], 0), _SHORTEST)}
    sender = app.broker.sender(job["task"], options).options(id=Label(stored_id(job["id"])))
    args, kwargs = for_each(sendable, job["args"], job["kwargs"])
    call: leveret.Args[Any] = sender.args(*args, **kwargs)
    return call


def result_of(app: Any, job: Prepared) -> AsyncResult:
    """Return the result of a job that is sent, or will be."""
    result = AsyncResult(job["id"], app=app)
    result.is_of_send = True
    result.ignored = job["options"]["headers"][HEADER]["ignore_result"] and app.broker.keeps_results
    return result


def refusal_of_id(task: str, job: str) -> ValueError:
    """Return the error for a `task_id` that is in use."""
    return ValueError(
        f'cannot send "{task}": an unfinished job has the id "{job}"; choose another task_id, or wait for that job'
    )


def send(app: Any, job: Prepared, *, retry: bool) -> AsyncResult:
    """Send a job. Raises ValueError if an unfinished job has its id. With `retry`, wait for a lost connection."""
    call: Any = call_of(app, job)
    result = result_of(app, job)
    if not retry:
        app.broker.check_connected(job["task"])
    with _sentry.publishing(job["task"]):
        sent = call.sender.send(*call.positional, **call.keywords)
    result.sent = None if job["options"]["ignore_result"] else sent
    if sent.duplicate:
        if sent.id == stored_id(job["id"]):
            raise refusal_of_id(job["task"], job["id"])
        result.id = sent.id  # the job that has its idempotency key
    else:
        announce(job)
    return result


def caught(job_id: str, apply_async: Callable[[], object]) -> tuple[Prepared | None, object]:
    """Call a task's own `apply_async`, and keep the job with this id from being sent. Return it, and the answer."""
    jobs: list[Prepared] = []
    with setting(_catching, (job_id, jobs)):
        answer = apply_async()
    return jobs[-1] if jobs else None, answer


def is_catching(job_id: object) -> bool:
    """Tell whether `caught` waits for the job with this id."""
    catching = _catching.get()
    return catching is not None and catching[0] == job_id


def is_caught(job: Prepared) -> bool:
    """Hand a job over to `caught` if that waits for it, and tell whether it does."""
    catching = _catching.get()
    if catching is None or catching[0] != job["id"]:
        return False
    catching[1].append(job)
    return True
