"""The calls of a test that run jobs: `run_until_idle`, `advance`, and in eager mode each send.

Eager sends may come from many threads at the same time, and from handlers. Each runs whatever is ready, so a job may
run on another sender's thread. Retries and errors are therefore noted by job id, and each send collects its own.
"""

from __future__ import annotations

import asyncio
import threading
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.job_ids import shown_id, split_id
from leveret._handlers.ended_hooks import ENDED_TASK
from leveret._handlers.handler import REJECTED, RETRY_AFTER, Handler, Verdict
from leveret._jobs.steps_format import sent_children
from leveret._tasks.current_job import current, current_job
from leveret._tasks.publishing import connection_of
from leveret._testing.sent import Sent, level_of_caller
from leveret._types.reference_codec import split_lines
from leveret._workflows.waiting import Wait, leaves
from leveret.errors import JobDead, Reject, RetryAfter, Waiting

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Generator, Sequence

    from leveret._core import Client, PendingJob, TestWorker


MOST_RETRIES = 10_000
"""How many retries a job may ask for during one call, if the test does not decide when they end."""
_MOST_THREADS = 100
"""While this many coroutines wait for their sends, the jobs of further ones run after their sends."""
_OF_CALL = ""
"""In place of a job id, for an error that `run_until_idle` or `advance` raises."""
_MEANT_FOR_JOBS = (Exception, Reject, RetryAfter, Waiting, SystemExit, GeneratorExit, asyncio.CancelledError)


class _Run:
    """One call that runs jobs."""

    def __init__(self, older: int) -> None:
        self.older = older
        """It leaves this many earlier messages to other calls, because their handlers may be waiting for it."""
        self.jobs: list[str] = []
        """The ids of the jobs whose errors it raises."""
        self.interruption: BaseException | None = None
        """An exception that was meant for the test and reached a handler: Ctrl-C, a timeout, `pytest.fail`."""


class _OfThread(threading.local):
    def __init__(self) -> None:
        self.runs: list[_Run] = []
        """Each inside a handler of the previous one."""
        self.failed: str | None = None
        """The job whose plain function has just raised."""


class _Settled(msgspec.Struct):
    """The line of a retry, or the record of a dead job."""

    id: str = ""
    task: str | None = None
    reason: str = ""
    error: str = ""
    errors: list[msgspec.Raw] = []


class _InTurn:
    """The `PendingJob` of a coroutine. Its end lets the next coroutine of its message start."""

    def __init__(self, pending: PendingJob, turn: threading.Lock) -> None:
        self._pending = pending
        self._turn = turn
        self.must_wait = pending.must_wait

    def end_if_cancelled(self) -> bool:
        ended = self._pending.end_if_cancelled()
        if ended:
            self._turn.release()
        return ended

    def succeeded(self, result: object) -> None:
        self._pending.succeeded(result)
        self._turn.release()

    def failed(self, error: BaseException) -> None:
        self._pending.failed(error)
        self._turn.release()


def _as_sent(job: str) -> tuple[str, int, int]:
    """Return what the core would answer to the send of a job."""
    return *split_id(job), 1


class _EagerClient:
    """The app's connection in eager mode. Each job runs before the call that sent it returns."""

    def __init__(self, client: Client, runs: Runs) -> None:
        self.__wrapped__ = client
        self._runs = runs

    def tell(self, job: str, name: str, value: bytes) -> None:
        """Keep a value for a job, and let the job go on."""

        def tell() -> tuple[str, int, int]:
            self.__wrapped__.tell(job, name, value)
            return _as_sent(job)

        self._runs.send(tell, tells=True)

    def cancel(self, ids: Sequence[str], *args: Any, **kwargs: Any) -> list[bool]:
        """Cancel jobs, and let their undos and their parents go on. Inside a handler, these run after it."""
        ended = self.__wrapped__.cancel(ids, *args, **kwargs)
        self._go_on(ids if ended else ())
        return ended

    def cancel_further(self, whole: _core.Canceller, *, is_complete: bool) -> bool:
        """Do the same after the last step of a cancellation."""
        has_more = self.__wrapped__.cancel_further(whole, is_complete)
        self._go_on([*whole.ended()] if is_complete and not has_more else ())
        return has_more

    def _go_on(self, cancelled: Sequence[str]) -> None:
        for job in () if current_job(None) else cancelled:
            self._runs.send(partial(_as_sent, job), tells=True)

    def __getattr__(self, name: str) -> Any:
        """Return an attribute of the connection. Methods that send also run the jobs."""
        found = getattr(self.__wrapped__, name)
        if not name.startswith("send") or name.endswith("soon"):
            return found

        def send(*args: Any, **kwargs: Any) -> Any:
            return self._runs.send(partial(found, *args, **kwargs))

        return send


class Runs:
    """Runs the jobs of one engine. Thread-safe."""

    def __init__(self, *, eager: bool) -> None:
        """Create it. Call `watch` for each handler, and then `start`."""
        self._eager = eager
        self._thread = _OfThread()
        self._changed = threading.Condition()
        self._started: tuple[TestWorker, Sent] | None = None
        self._running = 0
        self._threads = 0
        self._warnings: list[str] = []
        """Of handlers. The test's own thread gives them, so that a filter that makes them errors fails the test."""
        # These are by job id, and are emptied whenever no call runs.
        self._errors: dict[str, BaseException] = {}
        self._due: dict[str, int] = {}
        self._left: dict[str, list[str]] = {}
        """The jobs that a job has sent."""
        self._asked: Counter[str] = Counter()
        self._turns: dict[str, threading.Lock] = {}
        """By message id."""
        self._parents: dict[str, str] = {}
        """In eager mode, by the ids of children. Their errors are for their parents, not for a send."""

    def start(self, worker: TestWorker, sent: Sent) -> None:
        """Begin to run jobs."""
        self._started = worker, sent

    def stop(self) -> None:
        """Run no more jobs, and wait for the sends of other threads."""
        with self._changed:
            self._started = None
            self._changed.wait_for(lambda: self._running == 0)

    @property
    def in_handler(self) -> bool:
        """Whether this thread is running jobs already."""
        return bool(self._thread.runs)

    @contextmanager
    def _run(self) -> Generator[tuple[_Run, TestWorker, Sent] | None]:
        """Count a call that runs jobs. Yields None after `stop`."""
        with self._changed:
            started = self._started
            run = _Run(started[0].received() if started is not None and self._running else 0)
            self._running += 1
        try:
            yield None if started is None else (run, *started)
        finally:
            with self._changed:
                self._running -= 1
                if self._running == 0:
                    for notes in (self._errors, self._due, self._left, self._asked, self._turns):
                        notes.clear()
                    self._changed.notify_all()

    def _work(self, run: _Run, jobs: Callable[[], object]) -> None:
        """Call a function that runs handlers on this thread."""
        self._thread.runs.append(run)
        try:
            with _outside_the_loop():
                jobs()
        finally:
            self._thread.runs.pop()
        if run.interruption is not None:
            raise run.interruption
        while self._warnings and not self._thread.runs and current.get(None) is None:
            warnings.warn(self._warnings.pop(0), RuntimeWarning, stacklevel=level_of_caller())

    def run(self, jobs: Callable[[], object]) -> None:
        """Call a function of the engine that runs jobs. Errors of jobs are not raised, but endless retries are."""
        with self._run() as parts:
            if parts is not None:
                run, worker, sent = parts
                self._work(run, jobs)
                self._collect(run, worker)
                sent.warn_of_jobs_left()
                if (error := self._errors.get(_OF_CALL)) is not None:
                    raise error

    # Eager sends

    def around(self, client: Client) -> Any:
        """Return a connection whose sends run their jobs."""
        return _EagerClient(client, self)

    def send[T](self, publish: Callable[[], T], *, tells: bool = False) -> T:
        """Call a function of the core that sends, run its jobs, and raise the first error of their last attempts.

        A function that `tells` a job something answers as if it had sent that job.
        """
        with self._run() as parts:
            answer = publish()
            if parts is None:
                return answer
            run, worker, sent = parts
            parent = current_job(None)
            with self._changed:
                for message, lines in _lines(answer, sent):
                    jobs = [shown_id(f"{message}/{line}") for line in lines]
                    run.jobs += self._with_parents(jobs[0]) if tells else jobs
                    if jobs and not tells:
                        self._parents.pop(jobs[0], None)  # a chosen id may be used again
                        if delay := sent.delay_ms(message):
                            self._due[jobs[0]] = worker.wall() + delay
                # The parent's send finishes the jobs that this one cannot, such as those of its ordering key.
                if parent is not None:
                    self._left.setdefault(parent.id, []).extend(run.jobs)
            if _in_loop_of_jobs():
                return answer
            self._work(run, partial(self._finish, run, worker))
            sent.warn_of_jobs_left()
            errors = [self._errors.pop(job) for job in run.jobs if job in self._errors and job not in self._parents]
            if errors:
                raise errors[0]
            return answer

    def _with_parents(self, job: str) -> list[str]:
        """Return a job, its parent, and so on."""
        found = [job]
        while (parent := self._parents.get(found[-1])) is not None and parent not in found:
            found.append(parent)
        return found

    async def send_async[T](self, send: Callable[[], T]) -> T:
        """Call a function that sends eagerly. It blocks the caller's event loop, unless jobs need that loop."""
        if not _in_loop_of_jobs() or self._threads == _MOST_THREADS:
            return send()
        self._threads += 1
        thread = ThreadPoolExecutor(1)  # the loop's own threads could all be waiting for jobs that need one more
        try:
            return await asyncio.get_running_loop().run_in_executor(thread, copy_context().run, send)
        finally:
            self._threads -= 1
            thread.shutdown(wait=False)

    def _finish(self, run: _Run, worker: TestWorker) -> None:
        """Run the jobs of a send, and move the clock to their delays and retries."""
        worker.run_until_idle(run.older)
        for _ in range(MOST_RETRIES + 2):
            due = self._collect(run, worker)
            if due is None or run.interruption is not None:
                return
            worker.advance(max(0, due - worker.wall()), run.older)
        raise _endless("a job")

    def _collect(self, run: _Run, worker: TestWorker) -> int | None:
        """Note what the worker has settled. Return when the last of a call's jobs is due, or None if none waits."""
        with self._changed:
            again, dead = worker.take_settled()
            for due, lines in again:
                for line in split_lines(lines):
                    self._due[shown_id(msgspec.json.decode(line, type=_Settled).id)] = due
            for record in dead:  # only for C++ tasks, and for values that do not fit, there is no exception yet
                job = msgspec.json.decode(record, type=_Settled)
                name, task = shown_id(job.id), job.task or ""
                text = f'job "{name}" ("{task}") is dead: {job.reason}: {job.error}'
                self._errors.setdefault(name, JobDead(text, name, task, job.reason, job.error, len(job.errors)))
            for name in run.jobs:  # it grows
                run.jobs += self._left.pop(name, ())
            return max((self._due.pop(name) for name in run.jobs if name in self._due), default=None)

    # Attempts

    def _warn(self, text: str, _event: str) -> None:
        self._warnings.append(text)

    def watch(self, handler: Any) -> None:
        """Change a `Handler` so that `judge` knows the job of each exception."""
        handler.warn = self._warn
        if handler.spawn is not None:  # a coroutine is judged in its own context
            if self._eager:
                handler.spawn = partial(self._spawn, handler.spawn)
            return
        limited, failed = handler.with_soft_limit, handler.failed

        def watched(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
            job = current_job().id
            try:
                return function(*args, **kwargs)
            except BaseException:
                self._thread.failed = job
                raise

        def without_watched(error: BaseException, *attempt: Any) -> Any:
            trace = error.__traceback__
            return failed(error.with_traceback(trace and trace.tb_next), *attempt)

        handler.function = partial(watched, handler.function)
        handler.with_soft_limit = lambda ms: partial(watched, limited(ms))  # pyright: ignore[reportUnknownLambdaType]
        handler.failed = without_watched

    def _spawn(
        self, spawn: Callable[..., None], coroutine: Coroutine[Any, Any, Any], context: Context, pending: PendingJob
    ) -> None:
        """Start a coroutine after the previous one of its message has finished. Jobs that it sends need not wait."""
        turn = self._turns.setdefault(context[current].id.partition("/")[0], threading.Lock())
        turn.acquire()
        spawn(coroutine, context, _InTurn(pending, turn))

    def _follow(self, handler: Handler, job: str, wait: Wait) -> None:
        """Let an eager send move the clock past its job's sleep, and finish the children for which the job waits."""
        if not self._eager:
            return
        with self._changed:
            if wait.gate == wait.steps:
                self._due[job] = wait.due
            elif _core.kind_of_gate(wait.gate) is _core.GateKind.ENDS and self._started is not None:
                worker, sent = self._started
                client = connection_of(handler.spec.app).client()
                for message in sent_children(client, _core.group_of_gate(wait.gate)):
                    children = [shown_id(f"{message.root}/{line + 1}") for line in range(message.jobs)]
                    self._parents |= dict.fromkeys(children, job)
                    self._left.setdefault(job, []).extend(children)
                    if delay := sent.delay_ms(message.root):
                        self._due[children[0]] = worker.wall() + delay

    def judge(self, handler: Handler, error: BaseException, verdict: Verdict, last_attempt: bool) -> Verdict:  # noqa: FBT001 - of Handler
        """Note the exception of an attempt, and return the verdict on its job."""
        thread = self._thread
        running = current.get(None)
        job, thread.failed = thread.failed or ("" if running is None else running.id), None
        outcome, _, delay, following = verdict
        if following is not None and (following.wait is not None or following.ends):
            if following.wait is not None:
                self._follow(handler, job, following.wait)
            return verdict
        if thread.runs and not all(isinstance(each, _MEANT_FOR_JOBS) for each in leaves(error)):
            thread.runs[-1].interruption = error
        asked = isinstance(error, RetryAfter) and outcome == RETRY_AFTER
        charged = following is None or (following.charged and following.limited)
        if asked and not charged and (self._eager or delay == 0):
            self._asked[job] += 1
            if self._asked[job] > MOST_RETRIES:
                self._errors[job] = self._errors[_OF_CALL] = endless = _endless(f'"{handler.name}"')
                return Verdict(REJECTED, str(endless))
        if not self._eager:
            return verdict
        return self._judge_eagerly(handler, job, error, verdict, is_last=last_attempt and charged)

    def _judge_eagerly(
        self, handler: Handler, job: str, error: BaseException, verdict: Verdict, *, is_last: bool
    ) -> Verdict:
        """Let a job be retried without a delay, and keep the exception of its last attempt for the sender."""
        thread = self._thread
        outcome, text, delay, following = verdict
        asked = isinstance(error, RetryAfter) and outcome == RETRY_AFTER
        if not asked and outcome != REJECTED:
            retried = handler.max_retries >= 0 and handler.name != ENDED_TASK and not isinstance(error, RecursionError)
            outcome, delay = RETRY_AFTER if retried else REJECTED, 0
        if outcome == REJECTED or is_last:
            if asked:  # the handler that sent this job must not raise it too
                error = RuntimeError(f'"{handler.name}" asked for another attempt after its last one: {error}')
            self._errors[job] = error
            if handler.name == ENDED_TASK and thread.runs:  # no send has made this job
                thread.runs[-1].jobs.append(job)
        return Verdict(outcome, text, delay, following)


def _endless(who: str) -> RuntimeError:
    return RuntimeError(
        f"{who} has asked for {MOST_RETRIES:,} retries during one call, so the test engine gives up; let the test "
        "provide what the job waits for, or run it step by step with engine.advance(seconds) and without eager=True"
    )


def _lines(answer: Any, sent: Sent) -> list[tuple[str, range]]:
    """Return the messages and lines of the jobs that a function of the core has sent."""
    if isinstance(answer[0], str):
        message, line, jobs = answer
        # 0: the job was there already, or it has a chosen id.
        return [(message, range(line, line + 1))] if jobs or sent.take_stored(message) else []
    return [(message, range(1, jobs + 1)) for message, jobs in answer[0]]


def _in_loop_of_jobs() -> bool:
    """Return whether this thread runs the engine's coroutines. No job could finish while it waits."""
    return threading.current_thread().name == "leveret-coroutines"


@contextmanager
def _outside_the_loop() -> Generator[None]:
    """Run without an event loop in this thread for a while, as in a worker, because handlers may start one.

    Uses the functions that asyncio provides for other event loops.
    """
    loop = asyncio._get_running_loop()  # noqa: SLF001 - documented
    if loop is None:
        yield
        return
    task = asyncio.current_task()
    if task is not None:
        asyncio.tasks._leave_task(loop, task)  # noqa: SLF001 - documented
    asyncio._set_running_loop(None)  # noqa: SLF001 - documented
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)  # noqa: SLF001 - documented
        if task is not None:
            asyncio.tasks._enter_task(loop, task)  # noqa: SLF001 - documented
