"""How jobs of a task are sent, and how workers run them: the settings of tasks, checked."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeAlias, cast

from leveret._base.durations import due_in, milliseconds, moment, seconds
from leveret._options.headers import NO_HEADERS, checked_headers, headers_field
from leveret._options.idempotency import Once
from leveret._options.keys import constant_key

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from datetime import datetime, timedelta

    from leveret._core import LineWriter
    from leveret._options.idempotency import Claim
    from leveret._options.keys import KeyOf
    from leveret._types.signature import Compiled

    Backoff: TypeAlias = float | timedelta | tuple[float | timedelta, float | timedelta] | Callable[[int], float]
    _Exceptions: TypeAlias = type[BaseException] | tuple[type[BaseException], ...]

Priority: TypeAlias = Literal["high", "normal", "low"]

__all__ = ["NO_POLICY", "OneSend", "Policy", "Priority", "Settings"]

_MOST_RETRIES = 1_000_000
_LEAST_MEMORY = 1 << 20


class Settings(NamedTuple):
    """How jobs are sent: what `options` and declarations set."""

    queue: str
    max_retries: int | None = None
    delay_ms: int = 0
    deadline_ms: int | None = None
    expires_ms: int | None = None
    want_results: bool = True
    ordered: bool = False
    key: KeyOf | None = None
    """Returns the ordering key of a job. None if each send must give it in `options`."""
    once: Once | None = None
    """How duplicate jobs are prevented. None if they are not."""
    shards: int = 1
    """How many queues at the broker the jobs are spread over."""
    at_ms: int | None = None
    """When workers may start the jobs, in milliseconds since 1970. Replaces `delay_ms`."""
    hard_limit_ms: int | None = None
    """Set for native tasks and single sends. Python workers read the limits from their own tasks."""
    soft_limit_ms: int | None = None
    """As `hard_limit_ms`."""
    retry_count: int = 0
    """For a handler that sends a retry of itself."""
    max_crashes: int = 0
    """How often a job may crash its process. 0 uses the worker's limit."""
    id: str | None = None
    """The id that the application chose for one job."""
    priority: Priority = "normal"
    headers: Mapping[str, Any] = NO_HEADERS
    """Values that travel with the jobs."""

    def key_of(self, task: str) -> KeyOf:
        """Return the function that gives a job's ordering key. Raises ValueError if there is none."""
        if self.key is None:
            raise ValueError(
                f'cannot send "{task}": the task is ordered, and this job has no key; declare key="PARAMETER" or '
                f"key=FUNCTION, or send it with {task}.options(key=...)"
            )
        return self.key

    def placed(self, task: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Settings:
        """Return the settings for one job: its delay from now, and the queue of its ordering key."""
        new = self.timed()
        if not self.ordered:
            return new
        from leveret import _core

        return new._replace(queue=_core.ordered_queue(self.queue, self.key_of(task)(args, kwargs)), shards=1)

    def writer(self, compiled: Compiled, ended: str = "") -> LineWriter:
        """Return the object that writes jobs as JSON. `ended` is the queue for notices that they finished."""
        from leveret import _core

        fields = {
            "retry_count": self.retry_count,
            "max_retries": self.max_retries,
            "deadline_ms": self.deadline_ms,
            "hard_limit_ms": self.hard_limit_ms,
            "soft_limit_ms": self.soft_limit_ms,
        }
        text = "".join(f',"{name}":{value}' for name, value in fields.items() if value is not None)
        text += headers_field(self.headers)
        return _core.LineWriter(compiled.native, text, self.expires_ms, ended, self.max_crashes)

    def timed(self) -> Settings:
        """Return the settings for jobs that are sent now: a delay instead of a time, and the queue of the priority."""
        new = self if self.at_ms is None else self._replace(delay_ms=due_in(self.at_ms))
        if self.priority == "normal":
            return new
        from leveret import _core

        return new._replace(queue=_core.priority_queue(self.queue, self.priority), shards=1)

    def _located(
        self, queue: str | None, key: str | int | None, *, ordered: bool | None, shards: int | None
    ) -> Settings:
        """Return these settings with another queue, ordering key or number of shards."""
        new = self
        if ordered is not None:
            if type(ordered) is not bool:
                raise TypeError(f"ordered must be True or False, not {ordered!r}")
            new = new._replace(ordered=ordered)
        if queue is not None:
            new = new._replace(queue=_name(queue), shards=1)
        if shards is not None:
            if type(shards) is not int:
                raise TypeError(f"shards must be an int, not {type(shards).__name__}")
            from leveret import _core

            _core.check_shards(new.queue, max(0, min(shards, 2**31)))
            new = new._replace(shards=shards)
        if queue is not None or ordered:
            from leveret import _core

            _core.check_queue_name(new.queue)
            if new.ordered:
                _core.check_queue_name(f"{new.queue}.ordered.{_core.ordered_shards - 1}")
        if key is not None:
            if not new.ordered:
                raise ValueError("key= is only for tasks that are declared with ordered=True")
            new = new._replace(key=constant_key(key))
        return new

    def due(self, delay: float | timedelta | None, at: datetime | None) -> Settings:
        """Return these settings with another delay or time."""
        if at is None:
            return self if delay is None else self._replace(delay_ms=milliseconds(delay, "delay"), at_ms=None)
        if delay is not None:
            raise ValueError("delay and at cannot be combined: give one of them")
        return self._replace(delay_ms=0, at_ms=moment(at, "at"))

    def changed(  # noqa: PLR0913 - all that `options` takes
        self,
        *,
        queue: str | None = None,
        max_retries: int | None = None,
        delay: float | timedelta | None = None,
        at: datetime | None = None,
        deadline: float | timedelta | None = None,
        expires: float | timedelta | None = None,
        ignore_result: bool | None = None,
        ordered: bool | None = None,
        key: str | int | None = None,
        idempotency_key: str | int | None = None,
        idempotency_window: float | timedelta | None = None,
        unique_until: str | None = None,
        shards: int | None = None,
        headers: Mapping[str, Any] | None = None,
        id: str | None = None,  # noqa: A002 - the word for it everywhere else
        soft_limit: float | timedelta | None = None,
        hard_limit: float | timedelta | None = None,
        retry_count: int | None = None,
        max_crashes: int | None = None,
        priority: Priority | None = None,
    ) -> Settings:
        """Return these settings with the arguments that are not None. Raises TypeError or ValueError for wrong ones."""
        level: Any = priority  # Celery's priorities are numbers
        if level is not None and not isinstance(level, str):
            raise TypeError(f'priority must be "high", "normal" or "low", not {level!r}')
        new = self._located(queue, key, ordered=ordered, shards=shards)
        soft, hard = _limits(soft_limit, hard_limit)
        changes: dict[str, Any] = {
            "max_retries": None if max_retries is None else _count(max_retries, "max_retries", 0),
            "retry_count": None if retry_count is None else _count(retry_count, "retry_count", 0),
            "max_crashes": None if max_crashes is None else _count(max_crashes, "max_crashes", 1),
            "deadline_ms": None if deadline is None else _positive(deadline, "deadline"),
            "expires_ms": None if expires is None else _positive(expires, "expires"),
            "soft_limit_ms": soft,
            "hard_limit_ms": hard,
            "want_results": None if ignore_result is None else not ignore_result,
            "headers": None if headers is None else checked_headers(headers),
            "id": None if id is None else check_id(id),
            "priority": priority,
        }
        new = new.due(delay, at)._replace(**{name: value for name, value in changes.items() if value is not None})
        if new.priority != "normal":
            if new.ordered:
                raise ValueError(
                    f"an ordered job cannot have {new.priority} priority, because jobs of a key run in the order of "
                    "their sends; leave out ordered or priority"
                )
            new.timed()  # which checks the priority and the name of its queue
        if not (idempotency_key is None and idempotency_window is None and unique_until is None):
            once = (new.once or Once()).changed(idempotency_key, idempotency_window, unique_until)
            new = new._replace(once=once)
        return new


def _name(queue: Any) -> str:
    """Return a queue's name in a form that C++ can check. Raises TypeError if it is not a str."""
    if not isinstance(queue, str):
        raise TypeError(f"queue must be a str, not {type(queue).__name__}")
    return queue.encode(errors="backslashreplace").decode()  # a lone surrogate becomes a text that is refused


def check_id(chosen: Any) -> str:
    """Return an id that the application chose for a job. Raises TypeError or ValueError if it cannot be one."""
    id_field(chosen)
    return str(chosen)


def id_field(chosen: Any) -> str:
    """Return the member of a job's line with the id that the application chose, and a comma before it."""
    import json  # not at the top: `import leveret` imports this module

    from leveret import _core

    if not isinstance(chosen, str):
        raise TypeError(f"id must be a str, not {type(chosen).__name__}")
    job = _core.chosen_job_id(chosen.encode(errors="backslashreplace").decode())
    return ',"id":' + json.dumps(job, ensure_ascii=False)


def _count(value: Any, name: str, least: int) -> int:
    if type(value) is not int:
        raise TypeError(f"{name} must be an int, not {type(value).__name__}")
    if not least <= value <= _MOST_RETRIES:
        raise ValueError(f"{name} must be from {least} to {_MOST_RETRIES}, not {value}")
    return value


def _limits(
    soft_limit: float | timedelta | None, hard_limit: float | timedelta | None
) -> tuple[int | None, int | None]:
    """Return both time limits in milliseconds. Raises ValueError if the soft one is not shorter."""
    soft = None if soft_limit is None else _positive(soft_limit, "soft_limit")
    hard = None if hard_limit is None else _positive(hard_limit, "hard_limit")
    if soft is not None and hard is not None and soft >= hard:
        raise ValueError(
            f"soft_limit must be shorter than hard_limit: it is {soft / 1000:g} s, and hard_limit {hard / 1000:g} s"
        )
    return soft, hard


def _positive(value: float | timedelta, name: str) -> int:
    """Return a duration in milliseconds. Raises ValueError if it is 0."""
    number = milliseconds(value, name)
    if number == 0:
        raise ValueError(f"{name} must be more than 0 seconds")
    return number


class Policy(NamedTuple):
    """How workers run a Python task."""

    backoff: tuple[float, float] | Callable[[int], float] | None = None
    """The first and the longest delay in seconds, or a function of the retry count. None uses the worker's."""
    retry_on: tuple[type[BaseException], ...] | None = None
    reject_on: tuple[type[BaseException], ...] = ()
    soft_limit_ms: int | None = None
    hard_limit_ms: int | None = None
    memory_limit: int | None = None
    """Bytes that the process may take while it runs a job of this task."""
    idle_limit_ms: int | None = None
    """How long a handler may run without `set_progress`."""
    typed: bool = True
    """Whether the function's annotations count."""

    @classmethod
    def of(  # noqa: PLR0913 - each is named at the call
        cls,
        *,
        backoff: Backoff | None = None,
        retry_on: _Exceptions | None = None,
        reject_on: _Exceptions | None = None,
        soft_limit: float | timedelta | None = None,
        hard_limit: float | timedelta | None = None,
        memory_limit: int | str | None = None,
        idle_limit: float | timedelta | None = None,
        typed: bool | None = None,
    ) -> Policy:
        """Return the policy of these settings. Raises TypeError or ValueError if one is invalid."""
        soft, hard = _limits(soft_limit, hard_limit)
        if typed is not None and type(typed) is not bool:
            raise TypeError(f"typed must be True or False, not {typed!r}")
        return cls(
            _backoff(backoff),
            None if retry_on is None else _exceptions(retry_on, "retry_on"),
            () if reject_on is None else _exceptions(reject_on, "reject_on"),
            soft,
            hard,
            None if memory_limit is None else _size(memory_limit, "memory_limit"),
            None if idle_limit is None else _positive(idle_limit, "idle_limit"),
            typed is not False,
        )

    def rejects(self, error: BaseException) -> bool:
        """Tell whether a job is dead after this exception, however many retries are left."""
        retried = BaseException if self.retry_on is None else self.retry_on
        return isinstance(error, self.reject_on) or not isinstance(error, retried)


NO_POLICY = Policy()

_LONGEST_BACKOFF = 300.0
"""The default of the longest delay in seconds, as for workers."""


def _backoff(given: Any) -> tuple[float, float] | Callable[[int], float] | None:
    """Return (base, cap) in seconds, or the callable."""
    if given is None:
        return None
    if callable(given):
        return cast("Callable[[int], float]", given)
    pair: tuple[Any, ...] = given if issubclass(type(given), tuple) else (given, _LONGEST_BACKOFF)
    if len(pair) != 2:  # noqa: PLR2004 - a pair
        raise ValueError(f"backoff must be a duration, or a tuple of the first and the longest duration, not {given!r}")
    found = seconds(pair[0], "backoff"), seconds(pair[1], "the longest backoff")
    if found[0] == 0:
        raise ValueError("backoff must be more than 0 seconds")
    return found[0], max(found)


def _size(given: Any, name: str) -> int:
    """Return a number of bytes, or a text such as "500 MB", in bytes."""
    from leveret._base.config import bytes_of

    found = bytes_of(given) if isinstance(given, str) else given if type(given) is int else None
    if found is None or found < _LEAST_MEMORY:
        raise ValueError(f'{name} must be a number of bytes from 1 MiB, or a text like "500MB", not {given!r}')
    return found


def _exceptions(given: Any, name: str) -> tuple[type[BaseException], ...]:
    """Return the given exception class or classes as a tuple."""
    classes: tuple[Any, ...] = given if issubclass(type(given), tuple) else (given,)
    for each in classes:
        if not isinstance(each, type) or not issubclass(each, BaseException):
            raise TypeError(f"{name} must be an exception class or a tuple of them, not {each!r}")
    return classes


class OneSend(NamedTuple):
    """One job that goes in a message of its own, ready to be sent."""

    writer: LineWriter
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    queue: str
    delay_ms: int
    claim: Claim | None
    shards: int
    fields: str = ""
    """More members of the job's line, as JSON with a comma before each."""
    chosen_id: str = ""
    """The id that the application chose."""
