"""Jobs that a program has sent: their state, their results, and how to cancel them."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator, Sequence
from contextlib import aclosing
from itertools import accumulate
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypeVar, cast, overload

from leveret._base.blocking import refuse_in_loop
from leveret._base.durations import seconds
from leveret._base.errors import JobFailed, ResultMismatch
from leveret._base.former_names import with_former_names
from leveret._base.job_ids import Ids, in_url, shown_id
from leveret._jobs.states import JobState

if TYPE_CHECKING:
    from datetime import timedelta

    from leveret._core import Client
    from leveret._jobs.connection import Connection
    from leveret._jobs.following import Seen
    from leveret._jobs.outcomes import Outcomes
    from leveret._options.settings import Settings

    Sent = tuple[Connection, Client, str, Settings, Any, str, int]
    """The arguments of `outcomes_of`, with the id of one message and its number of jobs."""

__all__ = ["Ended", "Job", "JobState", "JobUpdate", "Jobs", "Progress", "outcomes_of", "place_of"]


_CANCELLED_AT_ONCE = 1000


_outcomes_type: type[Outcomes] | None = None


def outcomes_of(  # noqa: PLR0913, PLR0917 - what a send knows
    connection: Connection,
    client: Client,
    task: str,
    settings: Settings,
    returns: Any,
    messages: list[tuple[str, int]],
    *,
    stored: bool = False,
) -> Outcomes:
    """Return the outcomes of a send. With `stored`, results are looked up in the store, not pushed to this program."""
    global _outcomes_type  # noqa: PLW0603 - an import that finds its module there costs as much as the rest
    if _outcomes_type is None:
        from leveret._jobs.outcomes import Outcomes

        _outcomes_type = Outcomes
    # A job that was sent before with the same idempotency key may be in another queue.
    queue = "" if stored else settings.queue
    return _outcomes_type(
        connection, client, task, queue, returns, messages, wanted=settings.want_results, stored=stored
    )


class Progress(NamedTuple):
    """How far a job is, as its handler reported it."""

    progress: float | None
    """From 0 to 1, or None if it is not known."""
    text: str
    """A text for people."""


class JobUpdate(NamedTuple):
    """What `Job.watch` yields."""

    state: JobState
    """As `Job.state` returns it."""
    progress: Progress | None
    """As `Job.progress` returns it."""


def _progress(told: str, ended: int = 0, children: int = 0) -> Progress | None:
    """Return what a handler has told as JSON, or else the share of its children that have ended."""
    if not told:
        return Progress(ended / children, f"{ended:,} of {children:,} children have ended") if children else None
    from msgspec import json

    fields = json.decode(told, type=dict[str, Any])
    return Progress(fields.get("progress"), fields.get("text", ""))


def _update(seen: Seen) -> JobUpdate:
    return JobUpdate(cast("JobState", seen.state), _progress(seen.told, *seen.children))


def _repeat(given: float | timedelta | None) -> float | None:
    repeat = None if given is None else seconds(given, "repeat")
    if repeat == 0:
        raise ValueError("cannot watch a job with repeat=0: give a time above 0, or None for changes only")
    return repeat


@with_former_names
class Job[C]:
    """A job that was sent. Any thread may use it.

    `job.result()` waits for its result. In a coroutine write `await job`.
    """

    __slots__ = ("_line", "_message", "_sent")

    def __init__(self, record: Outcomes | Sent, message: int, line: int) -> None:
        """Called by `send`."""
        self._sent = record
        self._message = message
        self._line = line

    @property
    def _outcomes(self) -> Outcomes:
        sent = self._sent
        if isinstance(sent, tuple):
            connection, client, task, settings, returns, message, jobs = sent
            sent = self._sent = outcomes_of(connection, client, task, settings, returns, [(message, jobs)])
        return sent

    @property
    def id(self) -> str:
        """The job's id: `<message id>/<line>`, which is never used again, or the one that you chose in `options`."""
        return shown_id(self._full_id)

    @property
    def _full_id(self) -> str:
        """The id as the broker has it."""
        sent = self._sent
        if isinstance(sent, tuple):
            _, _, _, _, _, message, _ = sent
            return f"{message}/{self._line}"
        return sent.job_id(self._message, self._line)

    @property
    def url_id(self) -> str:
        """The id without a slash, for URLs like `/jobs/{id}`. `app.job` and all commands accept both forms."""
        return in_url(self.id)

    @property
    def task(self) -> str:
        """The task's name."""
        return self._outcomes.task

    @property
    def queue(self) -> str:
        """The queue that the job was sent to."""
        return self._outcomes.queue

    @property
    def duplicate(self) -> bool:
        """Whether the send stored nothing, and this is an earlier job with the same id or idempotency key."""
        return self._message in self._outcomes.duplicates

    @property
    def _place(self) -> tuple[Outcomes, int, int]:
        return self._outcomes, self._message, self._line

    def state(self) -> JobState:
        """Ask the broker for the job's state, without waiting for the job.

        Returns:
            `scheduled`, `queued` or `running`. A job that waits for a thread of its worker is `running` until the
            worker has reported that it waits, which takes up to 5 s.
            `parked` while it waits for a limit, its children, a value, or the end of a sleep.
            `succeeded`, `dead`, `expired` or `cancelled` after the job has finished.
            `pending` if it has not finished and the broker cannot tell more. RabbitMQ cannot, but a job is `running`
            there once its worker has reported it, which workers do every 5 s.
            `unknown` if the broker has no trace of it: it was never sent there, or its result is not kept any more.
            For a dead job that was replayed, its state since then. With `ignore_result=True` no end is stored, so a
            job that has succeeded is `unknown`, and on RabbitMQ `pending`.
        """
        return cast("JobState", self._outcomes.state(self._message, self._line))

    async def state_async(self) -> JobState:
        """Do what `state` does, without blocking the event loop."""
        from leveret._base.step_threads import to_asking_thread

        return await to_asking_thread(self.state)

    def watch(self, *, repeat: float | timedelta | None = None) -> Generator[JobUpdate]:
        """Yield the job's state and progress: now, and the latest whenever they have changed.

        It ends after the update in which the job has finished or is `unknown`. All watchers of an app in a process
        share their queries, and see a change within about half a second. So a short state may be left out.

        Args:
            repeat: Seconds or a timedelta without a change after which the last update comes again. Use it to keep a
                connection open, or to give up: on RabbitMQ, a job whose end is not stored stays `pending`.

        Raises:
            BrokerUnavailable: If the broker cannot be reached for the first update. Later outages only delay updates.
            Closed: If the app was closed.
            NotFound: If the job's transaction was rolled back.
            RuntimeError: While that transaction is open. Also in a thread that runs an event loop: use `watch_async`.
        """
        from leveret._jobs.following import follow

        refuse_in_loop("async for update in job.watch_async()")
        return (_update(seen) for seen in follow(self._place, _repeat(repeat)))

    async def watch_async(self, *, repeat: float | timedelta | None = None) -> AsyncGenerator[JobUpdate]:
        """Do what `watch` does, without blocking the event loop."""
        from leveret._jobs.following import follow_async

        async with aclosing(follow_async(self._place, _repeat(repeat))) as changes:
            async for seen in changes:
                yield _update(seen)

    def result(self, timeout: float | timedelta | None = None) -> C:
        """Wait until the job has finished, and return its result.

        Args:
            timeout: Seconds or a timedelta. None waits forever.

        Raises:
            JobFailed: If the job finished without a result: `JobDead`, `JobExpired` or `JobCancelled`.
            ResultTimeout: If the job did not finish in time. It may still finish later.
            ResultMismatch: If the result does not have the return type of the task's signature.
            Unsupported: If the job was sent with `ignore_result=True`.
            NotFound: If no result can come: it has expired or was dropped, the job was erased, its message is gone, or
                its transaction was rolled back. That takes a few seconds to notice. A chosen id that the broker does
                not know is waited for, because any program may still send it.
            RuntimeError: While the transaction in which the job was sent is open. Also in a thread that runs an event
                loop, which this would block. Write `await job` there. The cells of a notebook may block.
        """
        limit = None if timeout is None else seconds(timeout, "timeout")
        refuse_in_loop("await job")
        row = self._outcomes.wait(self._message, self._line, limit)
        result: C = self._outcomes.value(self._message, self._line, row)
        return result

    async def result_async(self, timeout: float | timedelta | None = None) -> C:  # noqa: ASYNC109 - as result's
        """Do what `result` does, without blocking the event loop."""
        limit = None if timeout is None else seconds(timeout, "timeout")
        row = await self._outcomes.wait_async(self._message, self._line, limit)
        result: C = self._outcomes.value(self._message, self._line, row)
        return result

    def cancel(self, *, terminate: bool = False) -> bool:
        """Cancel the job: no worker starts it any more, and `result()` raises `JobCancelled`.

        If the job is running, its handler sees `current_job().cancelled` and decides what to do. The cancellation is
        stored when this returns. On RabbitMQ the job stays in its queue until a worker receives and drops it.
        Children of the job are cancelled too, and theirs. A workflow with `catch_cancel=True` first undoes its work.

        On other brokers it stays in its message if a worker has prefetched it, or if this program cannot rewrite the
        message, for example without its signing key. A worker that is cut off from the broker starts the jobs it has.

        A later job with the same id, or a replay, is not cancelled. The machines' clocks decide which is later, so keep
        them in step: otherwise a cancellation may hit the new job, or on RabbitMQ miss the current one.

        Args:
            terminate: If the job is running, raise `JobCancelled` in its handler, and kill its process 5 seconds later
                if it still runs. Other jobs of that process have one second to finish then, otherwise they run again.
                `--pool threads` and `app.worker()` raise the exception too, but cannot kill a handler. No
                workflow catches such a cancellation.

        Returns:
            True if the job was waiting and is cancelled now. False if workers were notified instead: they cancel the
            job unless it has started. A job that has finished does not change.

        Raises:
            BrokerUnavailable: If the broker cannot be reached.
            Closed: If the app was closed.
        """
        from leveret._jobs.cancelling import cancel_one

        return cancel_one(self._outcomes.connection.client(), self._full_id, terminate=terminate)

    async def cancel_async(self, *, terminate: bool = False) -> bool:
        """Do what `cancel` does, without blocking the event loop."""
        from leveret._base.step_threads import to_asking_thread

        return await to_asking_thread(self.cancel, terminate=terminate)

    def tell(self, name: str, value: object = None, *, transaction: object = None) -> bool:
        """Give the job a value that its handler gets from `current_job().receive(name)`, now or later.

        The first value for a name wins that has the type for which the handler asks. It is stored when this returns, as
        a result is, and has at most 64 MiB. On PostgreSQL, `transaction` may be a connection as for `options`: the
        value is then stored if that transaction commits.

        Returns:
            False if the value has no effect: the job has finished, the timeout of its wait has passed, or the wait has
            another value that fits. The same value again gives True. So does any value before the job waits: True then
            means stored, not taken, because the job takes only the first that fits. A dead job still takes a value, for
            its replay.

        Raises:
            NotFound: If the broker has no trace of the job. Send it first.
            TypeError, ValueError: If the name or the transaction is invalid, or the value cannot be stored exactly.
            Unsupported: If the broker cannot keep steps, or gets a `transaction` and is not PostgreSQL.
        """
        from leveret._jobs.telling import tell

        return tell(*self._place, name, value, transaction)

    async def tell_async(self, name: str, value: object = None, *, transaction: object = None) -> bool:
        """Do what `tell` does, without blocking the event loop."""
        from leveret._jobs.telling import tell_async

        return await tell_async(*self._place, name, value, transaction)

    def progress(self) -> Progress | None:
        """Ask the broker for the latest `current_job().set_progress` of the job's handler. None if there is none.

        For a job that has children and has set no progress itself, it is the share of them that have ended.

        On RabbitMQ without a SQL store, only the program that sent the job gets it, and only if it did not turn off
        results. The first call may come too early there and return None.

        Raises:
            BrokerUnavailable: If the broker cannot be reached.
            Closed: If the app was closed.
        """
        told = self._outcomes.connection.client().progress(self._full_id)
        if not told:
            from leveret._jobs.telling import ended_children

            return _progress(told, *ended_children(*self._place))
        return _progress(told)

    async def progress_async(self) -> Progress | None:
        """Do what `progress` does, without blocking the event loop."""
        from leveret._base.step_threads import to_asking_thread

        return await to_asking_thread(self.progress)

    def __await__(self) -> Generator[Any, None, C]:
        """Wait for the result without a timeout."""
        return self.result_async().__await__()

    def __repr__(self) -> str:
        """Return the task and the id."""
        return f"<Job {self.task} {self.id}>"


place_of: Callable[[Job[Any]], tuple[Outcomes, int, int]] = attrgetter("_place")
"""Returns a job's `Outcomes`, its message there, and its line in the message."""


class Ended[R](NamedTuple):
    """A job that has finished. If it failed, `failure` has the error that `job.result()` would raise."""

    job: Job[R]
    """The job, as `send` returned it."""
    state: JobState
    """succeeded, dead, expired or cancelled."""
    result: R | None
    """What the handler returned. None if the job failed."""
    failure: JobFailed | ResultMismatch | None
    """None if the job succeeded and its result has the return type of the task's signature."""


C = TypeVar("C", covariant=True)  # noqa: PLC0105 - the name says what it is elsewhere
"""Type checkers would infer that `Jobs` is invariant, because a slice is a list."""


class Jobs(Sequence[Job[C]]):
    """The jobs of one `send_many`, in the order sent.

    It stores an id and a count for each message, not for each job. Jobs with ordering keys take eight bytes each.
    """

    __slots__ = ("_ends", "_outcomes", "_places")

    def __init__(self, outcomes: Outcomes, places: bytes | None = None) -> None:
        """Called by `send_many`."""
        self._outcomes = outcomes
        self._ends = list(accumulate(jobs for _, jobs in outcomes.messages))
        self._places = None if places is None else memoryview(places).cast("I")
        """For jobs with ordering keys, which are spread over messages: the message and the line of each job."""

    @property
    def messages(self) -> list[tuple[str, int]]:
        """The id and the number of jobs of each message."""
        return list(self._outcomes.messages)

    @property
    def ids(self) -> Sequence[str]:
        """The ids of the jobs. Each is created when it is read."""
        return Ids(self)

    def __len__(self) -> int:
        """Return the number of jobs."""
        if self._places is not None:
            return len(self._places) // 2
        return self._ends[-1] if self._ends else 0

    @overload
    def __getitem__(self, index: int, /) -> Job[C]: ...
    @overload
    def __getitem__(self, index: slice, /) -> list[Job[C]]: ...
    def __getitem__(self, index: int | slice, /) -> Job[C] | list[Job[C]]:
        """Return a job, or the jobs of a slice."""
        if isinstance(index, slice):
            return [self[i] for i in range(*index.indices(len(self)))]
        position = index + len(self) if index < 0 else index
        if not 0 <= position < len(self):
            raise IndexError(f"cannot get job {index}: {len(self)} jobs were sent, counted from 0")
        if self._places is not None:
            return Job(self._outcomes, self._places[2 * position], self._places[2 * position + 1])
        message = bisect_right(self._ends, position)
        before = self._ends[message - 1] if message else 0
        return Job(self._outcomes, message, position - before + 1)

    def __iter__(self) -> Iterator[Job[C]]:
        """Iterate over the jobs in the order sent."""
        for message, line, _ in self._walk():
            yield Job(self._outcomes, message, line)

    def _walk(self) -> Iterator[tuple[int, int, bool]]:
        """Yield message and line of each job, and whether it is the last of its message."""
        if (places := self._places) is None:
            for message, (_, jobs) in enumerate(self._outcomes.messages):
                for line in range(1, jobs + 1):
                    yield message, line, line == jobs
            return
        left = Counter(places[::2])
        for at in range(0, len(places), 2):
            message, line = places[at], places[at + 1]
            left[message] -= 1
            yield message, line, left[message] == 0

    def cancel(self, *, terminate: bool = False) -> int:
        """Cancel all jobs, as `Job.cancel` does, and return how many were waiting and are cancelled now.

        They are cancelled in steps, the first of 1,000 jobs. After an error or Ctrl-C, some may be cancelled already.
        """
        from leveret._base.long_action import logged
        from leveret._jobs.cancelling import cancel_pages

        client, action = self._outcomes.connection.client(), logged()
        places = (map(place_of, page) for page in action.pages(self, _CANCELLED_AT_ONCE))
        pages = (([each.job_id(at, line) for each, at, line in page], ()) for page in places)
        ended = action.change(
            "cancelling", len(self), lambda: cancel_pages(client, pages, action.progress, terminate=terminate)
        )
        return action.checked("cancelled", sum(ended.values()))

    async def cancel_async(self, *, terminate: bool = False) -> int:
        """Do what `cancel` does, without blocking the event loop."""
        from leveret._base.step_threads import to_asking_thread

        return await to_asking_thread(self.cancel, terminate=terminate)

    @overload
    def results(self, timeout: float | timedelta | None = None) -> Iterator[C]: ...
    @overload
    def results(
        self, timeout: float | timedelta | None = None, *, return_exceptions: Literal[True]
    ) -> Iterator[C | JobFailed | ResultMismatch]: ...
    def results(self, timeout: float | timedelta | None = None, *, return_exceptions: bool = False) -> Iterator[Any]:
        """Wait for the results and yield them in the order sent. Results that were yielded are dropped from memory.

        Args:
            timeout: Seconds or a timedelta for all results together. None waits forever.
            return_exceptions: Yield a `JobFailed` or `ResultMismatch` in place of the result instead of raising it.

        Raises:
            JobFailed: At the first job that finished without a result, unless `return_exceptions` is set.
            ResultMismatch: At the first result with a wrong type, unless `return_exceptions` is set.
            ResultTimeout: If a job did not finish in time.
            NotFound: At the first job whose result cannot come any more, as in `Job.result`.
            Unsupported: If the jobs were sent with `ignore_result=True`.
            RuntimeError: In a thread that runs an event loop. Use `results_async` there.
        """
        limit = None if timeout is None else seconds(timeout, "timeout")
        refuse_in_loop("async for result in jobs.results_async()")
        return self._stream(limit, return_exceptions=return_exceptions)

    def _stream(self, limit: float | None, *, return_exceptions: bool) -> Iterator[Any]:
        outcomes = self._outcomes
        walk = None if self._places is None else self._walk()
        for message, line, row in outcomes.stream(limit, walk):
            try:
                result = outcomes.value(message, line, row)
            except (JobFailed, ResultMismatch) as error:
                if not return_exceptions:
                    raise
                result = error.with_traceback(None)
            yield result

    @overload
    def results_async(self, timeout: float | timedelta | None = None) -> AsyncIterator[C]: ...
    @overload
    def results_async(
        self, timeout: float | timedelta | None = None, *, return_exceptions: Literal[True]
    ) -> AsyncIterator[C | JobFailed | ResultMismatch]: ...
    def results_async(
        self,
        timeout: float | timedelta | None = None,
        *,
        return_exceptions: bool = False,
    ) -> AsyncIterator[Any]:
        """Do what `results` does, without blocking the event loop."""
        limit = None if timeout is None else seconds(timeout, "timeout")
        return self._stream_async(limit, return_exceptions=return_exceptions)

    async def _stream_async(self, limit: float | None, *, return_exceptions: bool) -> AsyncIterator[Any]:
        import asyncio

        outcomes = self._outcomes
        loop = asyncio.get_running_loop()
        deadline = None if limit is None else loop.time() + limit
        for message, line, last in self._walk():
            left = None if deadline is None else max(0.0, deadline - loop.time())
            if outcomes.lacks(message):
                await asyncio.to_thread(outcomes.look_ahead, message)
            row = await outcomes.wait_async(message, line, left)
            try:
                result = outcomes.value(message, line, row)
            except (JobFailed, ResultMismatch) as error:
                if not return_exceptions:
                    raise
                result = error.with_traceback(None)
            yield result
            if last:
                outcomes.forget(message)

    def __repr__(self) -> str:
        """Return the task and the number of jobs."""
        return f"<Jobs {self._outcomes.task} x{len(self)}>"
