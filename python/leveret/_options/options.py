"""The options of sends and the settings of tasks: their names, types and meanings, and the check of each value.

A new one needs a key in one of the dictionaries here, a row in `CHECKS`, and the field that this row names. If workers
act on it, the bindings and the core need it too.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias, TypedDict, cast

from leveret._base.durations import milliseconds, moment, seconds
from leveret._base.job_ids import Label, uuid_as_text
from leveret._options.headers import checked_headers
from leveret._options.keys import constant_key
from leveret._options.limits import Limit, checked_limits

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

Priority: TypeAlias = Literal["high", "normal", "low"]  # noqa: UP040 - programs call `get_args` on it
"""Which of the waiting jobs workers take first."""
UniqueUntil: TypeAlias = Literal["start", "end"]  # noqa: UP040 - programs call `get_args` on it
"""When a job releases its idempotency key: when a worker starts it, or when it has finished."""

_MOST_RETRIES = 1_000_000
_LEAST_MEMORY = 1 << 20
_LONGEST_BACKOFF = 300.0
"""The default of the longest delay in seconds, as for workers."""


class Transaction(NamedTuple):
    """The value of `transaction=`. Its type is checked at the send, because a test engine accepts any."""

    given: Any
    required: bool = True
    """False for tasks and defaults, whose jobs are sent immediately if no transaction is open."""


class _Options(TypedDict, total=False):
    """What can be set for a send, for a task in any language, and for all tasks of an app."""

    queue: str | None
    """The queue to send to. By default `default` for Python tasks, and `native` for C++ tasks and unknown ones.

    Another queue has one shard, unless you pass `shards` too.
    """
    shards: int | None
    """How many queues at the broker the jobs are spread over, from 1 to 256, if one queue is too slow.

    They are `QUEUE`, `QUEUE.shard.1` and so on. Workers find all of them. Jobs are in order only within a shard, but
    jobs with the same ordering key always are.
    """
    priority: Priority | None
    """`high`, `normal` or `low`: which of the waiting jobs workers take first.

    Even while many of high priority wait, one job in ten has a lower priority.

    The jobs of `mail` are in `mail.priority.high`, `mail` and `mail.priority.low`. Workers find a new level within half
    a second, and also sort their prefetched jobs. Dead jobs and pauses belong to `mail` as a whole.
    """
    max_retries: int | None
    """How often a failed job is retried. The default is the worker's, which is 3."""
    max_crashes: int | None
    """How often a job may crash its process, by default 3 times. With 1 it never starts twice, whatever happens."""
    deadline: float | timedelta | None
    """Seconds or a timedelta in which an attempt should finish. The handler can read it, and decides."""
    hard_limit: float | timedelta | None
    """Seconds or a timedelta after which the process that runs an attempt is killed. The attempt counts as failed."""
    expires: float | timedelta | None
    """Seconds or a timedelta after which no worker starts a job any more. Its `result()` raises `JobExpired`."""
    ignore_result: bool | None
    """Do not store results, which is cheaper. `result()` of these jobs raises `Unsupported`."""
    idempotency_window: float | timedelta | None
    """Seconds or a timedelta for which an idempotency key is reserved after the send. By default one day."""
    unique_until: UniqueUntil | None
    """Release the idempotency key earlier: when a worker starts the job, or when it has finished, after all retries.

    Without `idempotency_key`, jobs with the same arguments are duplicates. The window still applies.

    With "start" the key is free as soon as a worker takes the job, even one that does not know the task.
    """
    transaction: Any
    """A database connection or session, whose transaction stores the jobs: they exist only if it commits.

    It can be of psycopg, psycopg2, asyncpg, SQLAlchemy or Django, and the broker must be that PostgreSQL database. As a
    setting of a task or an app, it is used only while a transaction is open. False turns such a setting off.
    """


class _PythonOptions(_Options, total=False):
    """The same, for Python tasks."""

    soft_limit: float | timedelta | None
    """Seconds or a timedelta after which `SoftTimeLimit` is raised in a Python handler."""


class SendOptions(_PythonOptions, total=False):
    """The keyword arguments of `task.options` and `App.send_task`. None leaves an option as it is.

    They are `at`, `deadline`, `delay`, `expires`, `hard_limit`, `headers`, `id`, `idempotency_key`,
    `idempotency_window`, `ignore_result`, `key`, `max_crashes`, `max_retries`, `priority`, `queue`, `replace`,
    `retry_count`, `shards`, `soft_limit`, `transaction` and `unique_until`.
    """

    delay: float | timedelta | None
    """Seconds or a timedelta until workers may start the jobs. RabbitMQ rounds it up to 32 ms."""
    at: datetime | None
    """When workers may start the jobs, instead of `delay`: a datetime with a time zone. A past time means now."""
    key: str | int | UUID | None
    """The ordering key of these jobs, instead of the declared one. Only for `ordered` tasks."""
    idempotency_key: str | int | UUID | None
    """If a job of this task was sent with the same key within the window, `send` stores nothing and returns that job.

    At most 255 bytes.

    That job keeps its arguments, queue and delay, and has no result if it was erased or sent with `ignore_result`. A
    replay reserves the key again if it is free, and runs in any case. Jobs with such keys or with chosen ids share no
    messages, so `send_many` is slower with them.
    """
    headers: Mapping[str, Any] | None
    """JSON values that travel with the jobs, such as `{"tenant": "ann"}`. Handlers read `current_job().headers`."""
    id: str | UUID | None
    """The id of one job, such as `order-17`, instead of one that Leveret makes. `app.job("order-17")` finds the job.

    If a job with this id has not finished yet, `send` stores nothing and returns that job. On RabbitMQ without
    `results=` it sends another one. At most 250 bytes, without white space, slashes and quotes.

    It may be a `UUID`, but Leveret's own ids look like version 7, so give `key.hex` for those. If `idempotency_key` or
    `unique_until` is set, that decides which jobs are duplicates. A `Job` stands for the newest job of its id. If you
    replay a dead job while a later one has its id, both run, and the first result counts.
    """
    replace: bool | None
    """With True, a job with the same key that waits in the broker gets this send's arguments, time and options.

    It keeps its id, so all its senders get one result. If a worker has it already, a new job takes the key. It needs
    `unique_until="start"`, and on RabbitMQ a SQL store. Not with `id`, `ordered` or `transaction`.
    """
    retry_count: int | None
    """How many attempts count as failed already, from 0. For a handler that sends retries of itself."""


class CommonSettings(_Options, total=False):
    """What can be set for a task in any language, and for all tasks of an app."""

    typed: bool | None
    """With False, annotations do not count: arguments and results keep the types that they have when they are sent."""


class DefaultSettings(CommonSettings, _PythonOptions, total=False):
    """The keys of `App(defaults=…)`: settings for all tasks and for `send_task`. A task's own setting wins."""

    backoff: float | timedelta | tuple[float | timedelta, float | timedelta] | Callable[[int], float] | None
    """How long a failed job waits for the next attempt. The wait is random, between 0 and a limit.

    A number of seconds or a timedelta is the limit after the first failure. It doubles with each further failure, up to
    300 s, or up to the second value of a tuple. A function gets the number of failures, 1 after the first, and returns
    the seconds to wait. By default the worker's limit applies, from 1 s on.

    If the function raises, the worker logs the error and uses the default.
    """
    retry_on: type[BaseException] | tuple[type[BaseException], ...] | None
    """An exception class or a tuple of them. Only these are retried."""
    reject_on: type[BaseException] | tuple[type[BaseException], ...] | None
    """An exception class or a tuple of them. These make the job dead immediately."""
    idle_limit: float | timedelta | None
    """As `hard_limit`, for the time without `set_progress`."""
    memory_limit: int | str | None
    """As `hard_limit`, for the memory of the process: bytes, or a text like `"500MB"`.

    The worker measures the resident memory ten times a second, without shared memory and programs that the job started.
    If several jobs run in the process, it blames the one during which the process grew most.
    """
    limit: Limit | Sequence[Limit] | None
    """How many jobs run or start over all workers: `at_most(…)`, or a list of them. Not with `ordered=True`.

    As a default of an app, it applies to each Python task that has no `limit` of its own. `limit=[]` turns it off.
    """


def _queue(value: Any, name: str) -> str:
    """Return a queue's name in a form that C++ can check."""
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    return value.encode(errors="backslashreplace").decode()  # a lone surrogate becomes a text that is refused


def _ordered(value: Any, name: str) -> Any:
    if type(value) is not bool and value != "strict":
        raise TypeError(f'{name} must be True or False, or "strict", not {value!r}')
    return value


def _bool(value: Any, name: str) -> bool:
    if type(value) is not bool:
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return value


def _int(value: Any, name: str) -> int:
    if type(value) is not int:
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    return value


def _count(value: Any, name: str, least: int = 0) -> int:
    number = _int(value, name)
    if not least <= number <= _MOST_RETRIES:
        raise ValueError(f"{name} must be from {least} to {_MOST_RETRIES}, not {number}")
    return number


def _positive(value: float | timedelta, name: str) -> int:
    """Return a duration in milliseconds. Raises ValueError if it is 0."""
    number = milliseconds(value, name)
    if number == 0:
        raise ValueError(f"{name} must be more than 0 seconds")
    return number


def _priority(value: Any, name: str) -> str:
    """Refuse numbers, which Celery's priorities are. C++ checks the word, together with the name of its queue."""
    if not isinstance(value, str):
        raise TypeError(f'{name} must be "high", "normal" or "low", not {value!r}')
    return value


def _until(value: str, name: str) -> str:
    if value not in {"start", "end"}:
        raise ValueError(f'{name} must be "start" or "end", not {value!r}')
    return value


def _backoff(value: Any, name: str) -> tuple[float, float] | Callable[[int], float]:
    """Return (base, cap) in seconds, or the callable."""
    if callable(value):
        return cast("Callable[[int], float]", value)
    pair: tuple[Any, ...] = value if issubclass(type(value), tuple) else (value, _LONGEST_BACKOFF)
    if len(pair) != 2:  # noqa: PLR2004 - a pair
        raise ValueError(f"{name} must be a duration, or a tuple of the first and the longest duration, not {value!r}")
    found = seconds(pair[0], name), seconds(pair[1], f"the longest {name}")
    if found[0] == 0:
        raise ValueError(f"{name} must be more than 0 seconds")
    return found[0], max(found)


def _size(value: Any, name: str) -> int:
    """Return a number of bytes, or a text such as "500 MB", in bytes."""
    from leveret._base.config import bytes_of

    found = bytes_of(value) if isinstance(value, str) else value if type(value) is int else None
    if found is None or found < _LEAST_MEMORY:
        raise ValueError(f'{name} must be a number of bytes from 1 MiB, or a text like "500MB", not {value!r}')
    return found


def _exceptions(value: Any, name: str) -> tuple[type[BaseException], ...]:
    """Return the given exception class or classes as a tuple."""
    classes: tuple[Any, ...] = value if issubclass(type(value), tuple) else (value,)
    for each in classes:
        if not isinstance(each, type) or not issubclass(each, BaseException):
            raise TypeError(f"{name} must be an exception class or a tuple of them, not {each!r}")
    return classes


def check_id(chosen: Any) -> str:
    """Return an id that the application chose for a job. Raises TypeError or ValueError if it cannot be one."""
    stored_id(chosen)
    return chosen if isinstance(chosen, Label) else str(chosen)


def stored_id(chosen: Any) -> str:
    """Return the `id` in the line of a job whose id the application chose. Raises as `check_id`."""
    from leveret import _core

    chosen = uuid_as_text(chosen)
    if not isinstance(chosen, str):
        raise TypeError(f"id must be a str, not {type(chosen).__name__}")
    return _core.chosen_job_id(chosen.encode(errors="backslashreplace").decode())


CHECKS: dict[str, tuple[str, Callable[[Any, str], Any]]] = {
    "at": ("at_ms", moment),
    "backoff": ("backoff", _backoff),
    "catch_cancel": ("catches_cancel", _bool),
    "deadline": ("deadline_ms", _positive),
    "delay": ("delay_ms", milliseconds),
    "expires": ("expires_ms", _positive),
    "hard_limit": ("hard_limit_ms", _positive),
    "headers": ("headers", lambda value, _: checked_headers(value)),
    "id": ("id", lambda value, _: check_id(value)),
    "idempotency_key": ("key", constant_key),
    "idempotency_window": ("window_ms", _positive),
    "idle_limit": ("idle_limit_ms", _positive),
    "ignore_result": ("want_results", lambda value, _: not value),
    "key": ("key", constant_key),
    "limit": ("limits", checked_limits),
    "max_crashes": ("max_crashes", partial(_count, least=1)),
    "max_retries": ("max_retries", _count),
    "memory_limit": ("memory_limit", _size),
    "ordered": ("ordered", _ordered),
    "priority": ("priority", _priority),
    "queue": ("queue", _queue),
    "reject_on": ("reject_on", _exceptions),
    "replace": ("replace", _bool),
    "retry_count": ("retry_count", _count),
    "retry_on": ("retry_on", _exceptions),
    "shards": ("shards", _int),
    "soft_limit": ("soft_limit_ms", _positive),
    "transaction": ("transaction", lambda value, _: None if value is False else Transaction(value)),
    "typed": ("typed", _bool),
    "unique_until": ("until", _until),
    "version": ("version", partial(_count, least=1)),
}
"""For each option: its field in `Settings`, `Policy` or `Once`, and what makes the field of its value and its name."""


def checked(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields for the options that are not None. Raises TypeError or ValueError for wrong values."""
    fields: dict[str, Any] = {}
    for name, value in given.items():
        if value is not None:
            field, check = CHECKS[name]
            fields[field] = check(value, name)
    soft, hard = fields.get("soft_limit_ms"), fields.get("hard_limit_ms")
    if soft is not None and hard is not None and soft >= hard:
        raise ValueError(
            f"soft_limit must be shorter than hard_limit: it is {soft / 1000:g} s, and hard_limit {hard / 1000:g} s"
        )
    return fields


def check_names(given: Mapping[str, Any], known: Collection[str], complaint: str) -> None:
    """Raise TypeError with the complaint, the names that are not known, and what to write instead, if there are any."""
    if unknown := given.keys() - known:
        from leveret._base.celery_hints import instead_of

        raise TypeError(f"{complaint} {', '.join(sorted(unknown))}; {instead_of(unknown, known)}")
