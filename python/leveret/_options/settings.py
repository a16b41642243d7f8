"""How jobs of a task are sent, and how workers run them: the settings of tasks, checked."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from leveret._base.job_ids import Label
from leveret._base.queue_names import STRICT, ordered_queue
from leveret._options.headers import NO_HEADERS
from leveret._options.idempotency import Once
from leveret._options.options import CHECKS, checked

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from leveret._core import Envelope, LineWriter
    from leveret._options.idempotency import Claim
    from leveret._options.keys import KeyOf
    from leveret._options.limits import Limit
    from leveret._options.options import Priority, Transaction
    from leveret._types.signature import Compiled

__all__ = ["NO_POLICY", "OF_POLICY", "OneSend", "Policy", "Settings"]


class Settings(NamedTuple):
    """How jobs are sent: what `options` and declarations set."""

    queue: str
    max_retries: int | None = None
    delay_ms: int = 0
    deadline_ms: int | None = None
    expires_ms: int | None = None
    want_results: bool = True
    ordered: bool | Literal["strict"] = False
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
    retries_of_task: bool = False
    """Whether `max_retries` is from a declaration and not from a send. A worker then prefers its own task's."""
    transaction: Transaction | None = None
    """It stays the last one: see `Spec.find_route`."""

    def declared(self) -> Settings:
        """Return these settings as those of a task. Raises TypeError if `transaction` is not a connection."""
        if self.transaction is None:
            return self._replace(retries_of_task=True)
        from leveret._base.drivers import driver_class

        driver_class(self.transaction.given)
        return self._replace(retries_of_task=True, transaction=self.transaction._replace(required=False))

    def key_of(self, task: str) -> KeyOf:
        """Return the function that gives a job's ordering key. Raises ValueError if there is none."""
        if self.key is None:
            raise ValueError(
                f'cannot send "{task}": the task is ordered, and this job has no key; declare key="PARAMETER" or '
                f"key=FUNCTION, or send it with {task}.options(key=...)"
            )
        return self.key

    def envelope(
        self,
        ended: str = "",
        key: str | None = None,
        claim: Claim | None = None,
        chosen_id: str = "",
        message: str = "",
    ) -> Envelope:
        """Return where and when jobs are sent. `ended` is the queue for notices, and `key` a job's ordering key."""
        from leveret import _core

        queue, shards = self.destination(key)
        return _core.Envelope(
            queue,
            delay_ms=self.delay_ms,
            at_ms=self.at_ms,
            want_results=self.want_results,
            shards=shards,
            claim=claim,
            ended=ended,
            max_crashes=self.max_crashes,
            chosen_id=chosen_id,
            id_is_label=isinstance(chosen_id, Label),
            message_id=message,
            strict_key=key if key and self.ordered == "strict" else "",
        )

    def destination(self, key: str | None = None) -> tuple[str, int]:
        """Return the queue of the priority or of an ordering key, and its number of shards."""
        if key is None and self.priority == "normal":
            return self.queue, self.shards
        from leveret import _core

        if key is None:
            return _core.priority_queue(self.queue, self.priority), 1
        return self.queue + STRICT if self.ordered == "strict" else _core.ordered_queue(self.queue, key), 1

    def writer(self, compiled: Compiled) -> LineWriter:
        """Return the object that writes jobs as JSON."""
        from leveret import _core

        fields = {
            "retry_count": self.retry_count,
            "max_retries": self.max_retries,
            "retries_of_task": True if self.retries_of_task and self.max_retries is not None else None,
            "deadline_ms": self.deadline_ms,
            "hard_limit_ms": self.hard_limit_ms,
            "soft_limit_ms": self.soft_limit_ms,
            "headers": dict(self.headers) if self.headers else None,
        }
        given = {name: value for name, value in fields.items() if value is not None}
        return _core.LineWriter(compiled.native, given, self.expires_ms)

    def changed(self, **given: Any) -> Settings:
        """Return these settings with the options that are not None. Raises TypeError or ValueError for wrong ones."""
        once = (
            given.pop("idempotency_key", None),
            given.pop("idempotency_window", None),
            given.pop("unique_until", None),
            given.pop("replace", None),
        )
        changes = checked(given)
        if "delay_ms" in changes:
            if "at_ms" in changes:
                raise ValueError("delay and at cannot be combined: give one of them")
            changes["at_ms"] = None
        elif "at_ms" in changes:
            changes["delay_ms"] = 0
        changes["retries_of_task"] = self.retries_of_task and "max_retries" not in changes
        if "queue" in changes:
            changes.setdefault("shards", 1)
        if once != (None, None, None, None):
            changes["once"] = (self.once or Once()).changed(*once)
        new = self._replace(**changes)
        if "shards" in changes or changes.get("ordered"):
            new.check_queues()
        if "key" in changes and not new.ordered:
            raise ValueError("key= is only for tasks that are declared with ordered=True")
        _check_replace(new)
        _check_strict(new)
        if new.priority != "normal":
            if new.ordered:
                raise ValueError(
                    f"an ordered job cannot have {new.priority} priority, because jobs of a key run in the order of "
                    "their sends; leave out ordered or priority"
                )
            new.destination()  # which checks the priority and the name of its queue
        return new

    def check_queues(self) -> None:
        """Raise ValueError if the name of the queue is invalid, or that of one of its shards or ordered queues."""
        from leveret import _core

        _core.check_queue_name(self.queue)
        _core.check_shards(self.queue, max(0, min(self.shards, 2**31)))
        if self.ordered == "strict":
            _core.check_queue_name(self.destination("")[0])
        elif self.ordered:
            _core.check_queue_name(ordered_queue(self.queue, _core.ordered_shards - 1))


def _check_strict(settings: Settings) -> None:
    if settings.ordered == "strict" and (settings.delay_ms or settings.at_ms):
        raise ValueError(
            "a job in strict order takes its place when it is sent, so it cannot have delay= or at=; let it sleep with "
            "job.sleep(name, seconds), or let a delayed job send it"
        )


def _check_replace(settings: Settings) -> None:
    """Raise ValueError if a job with these settings is to replace another one, and cannot."""
    if settings.once is None or not settings.once.replace:
        return
    if settings.once.until != "start":
        raise ValueError(
            'replace=True needs a key that tells which job to replace until that starts: give unique_until="start", '
            "and idempotency_key= unless only the time changes"
        )
    if settings.id is not None:
        raise ValueError("replace=True cannot be combined with id=, because the waiting job keeps its id")
    if settings.ordered:
        raise ValueError("replace=True is not for ordered tasks, because the job would lose its place")
    if settings.transaction is not None:
        raise ValueError(
            "replace=True cannot be part of a transaction: give transaction=False, and send after the commit"
        )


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
    limits: tuple[Limit, ...] = ()
    version: int = 1
    catches_cancel: bool = False

    def rejects(self, error: BaseException) -> bool:
        """Tell whether a job is dead after this exception, however many retries are left."""
        retried = BaseException if self.retry_on is None else self.retry_on
        return isinstance(error, self.reject_on) or not isinstance(error, retried)


NO_POLICY = Policy()
OF_POLICY = frozenset(name for name, (field, _) in CHECKS.items() if field in Policy._fields)
"""The settings of tasks that make their `Policy`."""


class OneSend(NamedTuple):
    """One job that is ready to be sent: the arguments of `Client.send`."""

    writer: LineWriter
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    envelope: Envelope
    fields: dict[str, Any] | None = None
    """More members of the job's line."""

    def line(self) -> bytes:
        """Return the job as JSON, with a line feed."""
        return self.writer.line(self.args, self.kwargs, self.fields)
