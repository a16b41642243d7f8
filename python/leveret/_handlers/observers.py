"""Code outside of the application that watches the jobs of a process: traces, and Sentry's SDK.

Both do nothing until a program uses them. `leveret.otel.instrument` adds traces to `watching`. Sentry needs no call:
its SDK is used if the process has loaded it.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from contextvars import Context
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, cast

from leveret._base.errors import Reject, RetryAfter
from leveret._base.job_ids import shown_id
from leveret._options.settings import NO_POLICY, Policy
from leveret._tasks.current_job import CurrentJob

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from leveret._tasks.middleware import Middleware

# leveret_outcome of leveret/abi.h.
_SUCCEEDED = 0
_FAILED = 1
_RETRY_AFTER = 3

watching: list[Middleware] = []
"""Middleware around each job that this process runs, outside that of applications."""
flushes: list[Callable[[], object]] = []
"""Functions that send everything before a process exits."""


def _has_sentry() -> bool:
    return hasattr(sys.modules.get("sentry_sdk"), "isolation_scope")  # version 1 has none


class BadArguments(Exception):  # noqa: N818 - named after the job's reason
    """The arguments of a job do not fit its task's signature."""


class BadResult(Exception):  # noqa: N818 - as above
    """The result of a handler cannot be stored."""


def refused(task: str, job: str, reason: str, why: str) -> None:
    """Report a job that is dead with `bad_arguments` or `bad_result`. `bindings/watched.cpp` calls it."""
    if _has_sentry():
        from leveret._handlers.sentry import capture_refused

        capture_refused(task, shown_id(job), (BadArguments if reason == "bad_arguments" else BadResult)(why))


def watchers(policy: Policy) -> list[Any]:
    """Return the middleware that watches the jobs of a task with this policy."""
    if not _has_sentry():
        return list(watching)
    from leveret._handlers.sentry import Failures, flush_events

    if flush_events not in flushes:
        flushes.append(flush_events)
    return [Failures(policy), *watching]


def flush() -> None:
    """Send everything that is still stored. Call it before a process exits."""
    for each in flushes:
        each()


def native_watchers() -> Callable[..., NativeAttempt] | None:
    """Return the function for the start of each attempt of a C++ task. None if nothing watches."""
    around = watchers(NO_POLICY)
    return partial(NativeAttempt, around) if around else None


class NativeFailure(Exception):  # noqa: N818 - the handler failed, not Python
    """The failure of a C++ handler."""


@lru_cache(256)
def _failure_of(kind: str) -> type[NativeFailure]:
    """Return a class with the name of a C++ exception, by which Sentry and traces group failures."""
    return type(kind, (NativeFailure,), {"__module__": "builtins"})


def _failure(text: str) -> NativeFailure:
    """Return an exception for the error text of a C++ handler."""
    said, found, _ = text.partition("\n\nTraceback")
    kind, colon, message = said.partition(": ")
    return _failure_of(kind)(message) if found and colon else NativeFailure(text)


class _Ended:
    """The outcome of a job, with the interface of `JobProbe`."""

    def __init__(self) -> None:
        self.is_cancelled = self.is_stopping = False

    def cancelled(self) -> bool:
        return self.is_cancelled

    def stopping(self) -> bool:
        return self.is_stopping


class NativeAttempt:
    """Runs middleware around an attempt of a C++ task. `bindings/watched.cpp` creates it before the attempt."""

    def __init__(  # noqa: PLR0913, PLR0917 - what the extension module knows of a job
        self,
        around: Sequence[Any],
        id: str,  # noqa: A002 - the word for it everywhere else
        task: str,
        queue: str,
        retry_count: int,
        headers: bytes | None,
        last_attempt: bool,  # noqa: FBT001 - the extension module calls it
    ) -> None:
        """Enter the middleware."""
        self._ended = cast("Any", _Ended())
        self._stack = ExitStack()
        self._context = Context()
        job = CurrentJob(id, task, queue, retry_count, None, self._ended, (), {}, headers, last_attempt)
        for each in around:
            self._context.run(self._stack.enter_context, each.running(job))
        passed_on: list[tuple[dict[str, str], dict[str, str]]] = [
            self._context.run(each.passed_on) for each in around if hasattr(each, "passed_on")
        ]
        one, many = passed_on[0] if passed_on else ({}, {})
        import msgspec  # a worker's own process does not need it

        self.one = msgspec.json.encode(one).decode() if one else ""
        """The headers of jobs that the handler sends one by one, as JSON."""
        self.many = msgspec.json.encode(many).decode() if many else ""
        """The headers of jobs that the handler sends in a batch."""

    def end(self, outcome: int, text: str, cancelled: bool, stopping: bool) -> None:  # noqa: FBT001 - as above
        """Leave the middleware."""
        self._ended.is_cancelled, self._ended.is_stopping = cancelled, stopping
        error: BaseException | None = None
        if outcome == _RETRY_AFTER:
            error = RetryAfter(0)
        elif outcome != _SUCCEEDED:
            error = _failure(text) if outcome == _FAILED else Reject(text)
        self._context.run(self._stack.__exit__, type(error) if error else None, error, None)
