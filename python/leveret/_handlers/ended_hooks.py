"""Tells middleware about finished jobs.

Every transaction that finishes jobs also publishes notices: jobs of the task `leveret.ended`, each for up to 128 jobs
that finished together. A worker of the application runs them here.
"""

from __future__ import annotations

import functools
import inspect
import logging
from contextlib import suppress
from contextvars import copy_context
from datetime import UTC, datetime
from itertools import repeat
from operator import length_hint
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from leveret import _core
from leveret._base.clock import now
from leveret._base.errors import Error, Reject, RetryAfter
from leveret._base.job_ids import shown_id
from leveret._handlers.tracebacks import LONGEST_MESSAGE, cut, headline
from leveret._jobs.ended_errors import EndedError
from leveret._jobs.job import Job
from leveret._jobs.last_start import last_start
from leveret._jobs.outcomes import Outcomes
from leveret._jobs.result_chunks import ChunkReader, Row
from leveret._options.settings import Policy, Settings
from leveret._tasks.current_job import current_job
from leveret._tasks.middleware import EndedJob, that_define
from leveret._tasks.publishing import SendingConnection, connection_of
from leveret._tasks.spec import spec_of
from leveret._tasks.task import Task
from leveret._types.arguments import JobLine, Parameter, arguments
from leveret._workflows.children.descendants import unfinished_groups
from leveret.errors import JobFailed, ResultMismatch

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from leveret._base.awaiting import GetLoop
    from leveret._tasks.registry import AnyApp


ENDED_TASK = "leveret.ended"

_MOST_RETRIES = 30
"""With these delays the retries last about an hour, to outlast an outage of the application's database."""
_DELAYS = (1.0, 300.0)
_LONGEST = 0.1
"""Seconds after which the remaining jobs of a notice become separate notices, so that all threads share them."""

_DESCENDANTS_PATIENCE = 60_000
"""Milliseconds for which the notice of a cancelled job waits for its children, and theirs."""

_WHY_CUT = (
    "the job and its result did not fit into one message; raise RabbitMQ's max_message_size, and upgrade older workers"
)

_log = logging.getLogger("leveret.worker")


class _Entry(msgspec.Struct, gc=False, omit_defaults=True):
    """One job of a notice; or several that succeeded at their first attempt, in lists of equal length."""

    line: int = 0
    state: str = "succeeded"
    reason: str = ""
    error: str = ""
    attempts: int = 0
    started: int | None = None
    result: msgspec.Raw = msgspec.Raw()
    value_type: msgspec.Raw = msgspec.Raw()
    job: msgspec.Raw = msgspec.Raw()
    lines: list[int] = []
    results: msgspec.Raw = msgspec.Raw()
    jobs: msgspec.Raw = msgspec.Raw()
    cut: bool = False
    """Whether the result, or more, is left out."""
    whole: str = ""
    """The entry as JSON, if it is nested too deeply for a notice."""
    read: Any = None
    """The decoded `job` or `jobs`, as a list."""
    values: Any = None
    """`result` or `results` as a list, once it was asked for."""

    def sent(self, place: int) -> JobLine:
        """Return what one of the jobs carries."""
        if self.read is None:
            self.read = _read_lines(self.jobs) if self.lines else [_read_line(self.job if bytes(self.job) else b"{}")]
        found: JobLine | list[msgspec.Raw] = self.read[place]
        return found if isinstance(found, JobLine) else JobLine(found)

    def value(self, place: int) -> msgspec.Raw:
        """Return the result of one of the jobs."""
        if self.values is None:
            self.values = _read_results(self.results) if self.lines else [self.result]
        found: msgspec.Raw = self.values[place]
        return found

    def alone(self, place: int) -> _Entry:
        """Return an entry for one of the jobs."""
        if self.whole:
            return _Entry(self.line, self.state, cut=True, whole=self.whole)
        if not self.lines:
            return msgspec.structs.replace(self, read=None, values=None)
        job = msgspec.Raw(msgspec.json.encode(self.sent(place)))
        return _Entry(self.lines[place], started=self.started, result=self.value(place), job=job)


_read_entry = msgspec.json.Decoder(_Entry).decode
_read_line = msgspec.json.Decoder(JobLine).decode
_read_lines = msgspec.json.Decoder(list[JobLine | list[msgspec.Raw]]).decode
_read_results = msgspec.json.Decoder(list[msgspec.Raw]).decode


class _Notice(msgspec.Struct, omit_defaults=True):
    """The argument of the task `leveret.ended`."""

    message: str
    ended: int
    jobs: list[_Entry]
    task: str = ""
    queue: str = ""


class _About(NamedTuple):
    """What is known of a task whose jobs have ended."""

    tell: Callable[[EndedJob], None]
    """Calls the application's `ended` methods."""
    connection: SendingConnection
    results: ChunkReader
    returns: Any
    parameters: Sequence[Parameter]
    by_place: Sequence[Callable[[Any], Any]]
    """The decoders of the parameters that may be given by position."""


class _Ended(EndedJob, msgspec.Struct, gc=False):
    """A job of a notice as middleware gets it. Most attributes are computed on first use."""

    notice: _Notice
    about: _About
    entry: _Entry
    place: int
    """The job's index in its entry."""
    state: Any  # pyright: ignore[reportIncompatibleVariableOverride] - only to type checkers a tuple
    known: Any = None
    """The attributes computed so far, by name."""

    def __dir__(self) -> list[str]:
        """List what `EndedJob` describes, without the fields that it is computed from."""
        internal = {"about", "entry", "known", "line", "notice", "place", "was_running"}
        return [name for name in dir(type(self)) if name not in internal]

    @property
    def line(self) -> int:
        """The job's number in its message."""
        return self.entry.lines[self.place] if self.entry.lines else self.entry.line

    @property
    def id(self) -> str:
        return shown_id(f"{self.notice.message}/{self.line}")

    @property
    def task(self) -> str:
        return self.notice.task

    @property
    def queue(self) -> str:
        return self.notice.queue

    @property
    def started(self) -> datetime | None:
        time = self.entry.started or last_start(self.id, self.state, bytes(self.entry.job))
        return None if time is None else _time(time)

    @property
    def was_running(self) -> bool:
        """Whether it has ended during a run, and not before or between runs."""
        return self.entry.started is not None

    @property
    def ended(self) -> datetime:
        return _time(self.notice.ended)

    @property
    def args(self) -> tuple[Any, ...]:
        found: tuple[Any, ...] = self._made("args")
        return found

    @property
    def kwargs(self) -> dict[str, Any]:
        found: dict[str, Any] = self._made("kwargs")
        return found

    @property
    def headers(self) -> dict[str, Any]:
        found: dict[str, Any] = self._made("headers")
        return found

    @property
    def job(self) -> Job[Any]:  # pyright: ignore[reportIncompatibleVariableOverride] - as above
        found: Job[Any] = self._made("job")
        return found

    @property
    def result(self) -> Any:
        return self._made("result")

    @property
    def failure(  # pyright: ignore[reportIncompatibleVariableOverride] - as above
        self,
    ) -> JobFailed | ResultMismatch | None:
        found: JobFailed | ResultMismatch | None = self._made("failure")
        return found

    def _made(self, name: str) -> Any:
        known = self.known
        if known is None:
            known = self.known = {}
        if name not in known:
            if name == "job":
                known["job"] = Job(self._outcomes(), 0, self.line)
            elif name in {"result", "failure"}:
                known["result"], known["failure"] = self._outcome()
            else:
                sent = self.entry.sent(self.place)
                known["args"], known["kwargs"] = self._arguments(sent)
                known["headers"] = sent.headers or {}
        return known[name]

    def _arguments(self, sent: JobLine) -> tuple[tuple[Any, ...], dict[str, Any]]:
        args, by_place = sent.args or [], self.about.by_place
        if sent.kwargs is None and sent.value_types is None and len(args) <= len(by_place):
            try:  # the usual case, in a third of the time
                return tuple([read(each) for read, each in zip(by_place, args, strict=False)]), {}
            except Exception:  # noqa: BLE001, S110 - a type's own code may raise anything; what does not fit is read below
                pass
        return arguments(sent, self.about.parameters)

    def _outcomes(self) -> Outcomes:
        # Not through `app.job`, which refuses brokers that keep no results. The notice has all the data.
        notice, about = self.notice, self.about
        client = about.connection.client()
        kept = client.abilities().keeps_results
        messages = [(notice.message, self.line)]
        return Outcomes(
            about.connection, client, notice.task, notice.queue, about.returns, messages, wanted=kept, stored=kept
        )

    def _outcome(self) -> tuple[Any, JobFailed | ResultMismatch | None]:
        entry, number = self.entry, self.line
        if self.state != "succeeded":
            row: Row[Any] = Row(
                number, state=self.state, reason=entry.reason, error=entry.error, attempts=entry.attempts
            )
            return None, self._outcomes().failure(0, number, row)
        if entry.cut:
            return None, ResultMismatch(f'cannot give `ended` the result of job "{self.id}": {_WHY_CUT}')
        value, kind = bytes(entry.value(self.place)), bytes(entry.value_type)
        if not value:
            return None, None
        said = b'"value_type":%b,' % kind if kind else b""
        found: dict[int, Row[Any]] = {}
        self.about.results.read(b'{"line":%d,%b"result":%b}' % (number, said, value), number, found)
        result = found[number].result
        if type(result) is msgspec.Raw:
            try:
                result = self._outcomes().value(0, number, found[number])
            except ResultMismatch as error:
                return None, error
        return result, None


def ended_task(
    apps: Iterable[AnyApp], parameters: Mapping[str, Sequence[Parameter]], queue: str, loop: GetLoop
) -> Task[..., Any]:
    """Return the task that tells the apps' middleware of ended jobs.

    Args:
        apps: The apps of this process. Their tasks are loaded.
        parameters: Those of each Python task, by its name.
        queue: The queue of the notices.
        loop: Runs the `ended` methods that are async.
    """
    apps = list(apps)
    known = {task.name: spec_of(task) for app in apps for task in list(app.tasks.values())}
    of_apps = [each for app in apps for each in connection_of(app).middleware]

    @functools.cache
    def about(name: str) -> _About | None:
        spec = known.get(name)
        # A job of a task that only other programs have concerns each app that listens.
        around = of_apps if spec is None else spec.all_middleware()
        functions = [_plain(each.ended, loop) for each in that_define("ended", around)]
        if not functions:
            return None
        returns = Any if spec is None else spec.compiled().returns
        taken = parameters.get(name, ())
        return _About(
            functions[0] if len(functions) == 1 else functools.partial(_tell, functions),
            connection_of(apps[0] if spec is None else spec.app),
            ChunkReader(returns),
            returns,
            taken,
            [decode for kind, _, _, decode, _ in taken if kind in {"positional_only", "positional"}],
        )

    def ended(notice: _Notice) -> None:
        of_task = about(notice.task)
        if of_task is None:
            return
        jobs = _jobs_of(notice, of_task)
        if _has_running_descendants(jobs):
            raise each_alone(notice, jobs) if len(jobs) > 1 else RetryAfter(_pause_of(notice), charged=False)
        if len(jobs) == 1:
            _call_alone(jobs[0])
            return
        left = iter(jobs)
        try:
            _core.call_each(of_task.tell, left, copy_context(), _LONGEST)
        except (Exception, Reject, RetryAfter) as error:
            failed, *others = jobs[-length_hint(left) - 1 :]
            _log_failure(failed, error)
            raise each_alone(notice, [failed, *others]) from error
        if length_hint(left):
            raise each_alone(notice, list(left))

    def each_alone(notice: _Notice, jobs: list[_Ended]) -> RetryAfter:
        """Return an exception that splits these jobs into one notice each, so that no job delays the others."""
        left = msgspec.structs.replace(notice, jobs=[job.entry.alone(job.place) for job in jobs])
        return RetryAfter(0, made.args(msgspec.json.decode(msgspec.json.encode(left))), charged=False)

    made: Task[..., Any] = Task(
        None, ended, ENDED_TASK, Settings(queue, max_retries=_MOST_RETRIES), __file__, Policy(backoff=_DELAYS)
    )
    return made


def _call_alone(job: _Ended) -> None:
    """Call the `ended` methods for the only job of a notice. Record their failure, or that it is over."""
    try:
        job.about.tell(job)
    except (Exception, Reject, RetryAfter) as error:
        if not isinstance(error, RetryAfter) or error.charged:
            _record(job, cut(headline(error), LONGEST_MESSAGE), is_last=isinstance(error, Reject))
        raise
    if current_job().retry_count:
        _record(job, "", is_last=False)


def _record(job: _Ended, error: str, *, is_last: bool) -> None:
    notice, connection = current_job(), job.about.connection
    head = EndedError(now(), notice.queue, notice.id, notice.retry_count + 1, is_last or notice.last_attempt, error)
    with suppress(Error):  # the worker's log has the failure too
        client = (connection.of_worker or connection).client()
        if client.abilities().keeps_records and not client.look_up(f"{job.notice.message}/{job.line}").erased:
            client.keep_record(job.notice.message, job.line, msgspec.json.encode(head) + b"\n")


def _jobs_of(notice: _Notice, about: _About) -> list[_Ended]:
    jobs: list[_Ended] = []
    for told in notice.jobs:
        entry = _completed(told, notice) if told.cut else told
        places = range(len(entry.lines) or 1)
        jobs += map(_Ended, repeat(notice), repeat(about), repeat(entry), places, repeat(entry.state))
    return jobs


def _has_running_descendants(jobs: list[_Ended]) -> bool:
    """Tell whether the notice of cancelled jobs must wait, so that no undo in `ended` comes before a child's effect."""
    cancelled = {f"{job.notice.message}/{job.line}": job.notice.ended for job in jobs if job.state == "cancelled"}
    if not cancelled or now() >= jobs[0].notice.ended + _DESCENDANTS_PATIENCE:
        return False
    client = jobs[0].about.connection.client()
    return client.abilities().keeps_gates and any(unfinished_groups(client, cancelled))


def _pause_of(notice: _Notice) -> float:
    """Return the seconds until the next look for descendants."""
    return min(max((now() - notice.ended) / 4000, 0.1), 2)


def _completed(entry: _Entry, notice: _Notice) -> _Entry:
    """Return all that is known of an entry from which something is left out. Warns if that part is lost."""
    if entry.whole:
        return msgspec.structs.replace(_read_entry(entry.whole), whole=entry.whole)
    _log.warning(
        "`ended` gets this job without its result, and perhaps without its arguments: %s",
        _WHY_CUT,
        extra={"event": "ended_cut", "job": shown_id(f"{notice.message}/{entry.line}")},
    )
    return entry


def _log_failure(job: EndedJob, error: BaseException) -> None:
    """Log a failure of `ended` that splits a notice. The worker logs the later ones, which count as attempts."""
    if not isinstance(error, RetryAfter):
        extra = {"event": "ended_failed", "job": job.id}
        _log.info("`ended` failed, and is tried again: %s", headline(error), extra=extra)


def _plain(method: Callable[[EndedJob], Any], loop: GetLoop) -> Callable[[EndedJob], None]:
    """Return a function that calls an `ended` method, and awaits what it returns."""

    def call(job: EndedJob) -> None:
        if (pending := method(job)) is not None and inspect.isawaitable(pending):
            from leveret._base.awaiting import awaited

            awaited(pending, loop())

    return call


def _tell(functions: Iterable[Callable[[EndedJob], None]], job: EndedJob) -> None:
    """Call each function with the job, also if another one fails."""
    failures: list[Exception] = []
    for function in functions:
        try:
            function(job)
        except Exception as error:  # noqa: BLE001 - the other functions are still called
            failures.append(error)
    if len(failures) == 1:
        raise failures[0]
    if failures:
        raise ExceptionGroup(f"`ended` failed in several middleware for {job.task} {job.id}", failures)


@functools.lru_cache(maxsize=128)
def _time(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, UTC)
