"""Runs the jobs of a program in its tests: with the real engine, in the test's own process, on a clock that it moves.

Nothing is simulated. Jobs are encoded, published to a broker in memory, decoded, bound to their signatures, retried and
finished as in production. But they run only during `run_until_idle` and `advance`, one at a time and in order, and
no time passes in between.

Example:
    >>> import leveret
    >>> from leveret.testing import Engine
    >>> app = leveret.App()
    >>> @app.task
    ... def add(x: int, y: int) -> int:
    ...     return x + y
    >>> with Engine(app) as engine:
    ...     job = add.options(delay=60).send(2, 3)
    ...     assert engine.sent(add)[0].args == (2, 3)
    ...     assert engine.run_until_idle().succeeded == 0
    ...     assert engine.advance(60).succeeded == 1
    ...     job.result(0)
    5

With pytest, the fixture `leveret_engine` creates engines, and ends them with the test: `engine = leveret_engine(app)`.

Some code sends jobs and then uses what they did. For its tests, `Engine(app, eager=True)` runs each job inside its
`send`, which raises the handler's exceptions.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, Self

import msgspec

from leveret import _core
from leveret._base.blocking import without_loop_warning
from leveret._base.clock import told_by
from leveret._base.durations import milliseconds, moment
from leveret._handlers.ended_hooks import ENDED_TASK
from leveret._handlers.handler import Handlers, seeded
from leveret._structs import WorkerOptions
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import AnyApp, ordered_queues
from leveret._testing.runs import Runs
from leveret._testing.sent import Message, Sent
from leveret._testing.transactions import knowing_transactions
from leveret._types.arguments import JobLine, arguments
from leveret._types.reference_codec import decode_line, split_lines
from leveret.worker import WorkerCounts

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from os import PathLike
    from types import TracebackType

    from leveret._tasks.task import Sender
    from leveret.schedules.leader import TestKeeper

__all__ = ["Engine", "SentJob"]

_EAGER_COROUTINES = 10_000
"""In eager mode, coroutines wait for the jobs that they send, so several run at the same time."""
_numbers = count(1)
_started: list[Engine] = []
"""The running engine. There is only one clock."""


class SentJob(NamedTuple):
    """A job that was sent, as `Engine.sent` returns it."""

    id: str
    """The job's id."""
    task: str
    """The name of its task."""
    args: tuple[Any, ...]
    """The positional arguments, as the handler gets them.

    For C++ tasks they are plain JSON, where a tuple is a list and a dataclass a dict.
    """
    kwargs: dict[str, Any]
    """The keyword arguments, in the same form."""
    queue: str
    """The queue that it was sent to."""
    delay: timedelta
    """The time between sending the job and its start."""
    headers: dict[str, Any] = {}  # noqa: RUF012 - nobody changes it
    """The headers, including those from `Middleware.sending`."""


class Engine:
    """Runs an app's jobs in a test. Use it in a `with` block, or through the fixture `leveret_engine`.

    Inside the block, the app's jobs go to a broker in memory that belongs to the engine, whatever the app's URL is. The
    app's lifespan is entered at the start and left at the end.

    The engine has its own clock: delays, retries, sleeps and timeouts wait until `advance` lets time pass. Handlers
    that use `time` and `datetime` see the real time.

    With `eager`, each send raises only the errors of its own jobs, and `send_many` the first. The error is `JobDead`
    for a C++ task, or a result that cannot be stored. Children run inside their parent's send, and their errors go to
    the parent. Jobs that a handler sends run inside that handler, but an `async def` handler needs `send_async` for
    this: otherwise the job runs later, and the outer send raises its error. A job also runs after its send if its queue
    is paused, or a job with its ordering key is running.
    """

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        app: AnyApp,
        *,
        queues: Sequence[str] | None = None,
        plugins: Sequence[str | PathLike[str]] = (),
        seed: int = 1,
        log_level: str = "error",
        eager: bool = False,
        now: datetime | None = None,
        transactions: bool = False,
    ) -> None:
        """Create it.

        Args:
            app: The app whose tasks are run.
            queues: The queues to take jobs from. By default the queues of the tasks.
            plugins: Compiled C++ tasks to run as well. Without its plugin a job stays in its queue, with a warning.
            seed: For the random part of retry delays. The same seed leads to the same times.
            log_level: The lowest level of log lines on standard error: debug, info, warning or error.
            eager: Run each job inside its `send`, with its retries, and raise the exception of its last attempt there.
                Any thread may send. Nothing waits: the clock moves past delays and `RetryAfter`. Exceptions are
                retried only if the task sets `max_retries`, and then immediately. A sleep passes immediately too.
                At a `receive` the send returns, and the job goes on inside `tell` or `cancel`.
            now: The time at the start, a datetime with a time zone. By default the computer's time.
            transactions: Send a job with `transaction=` only when that commits, and not after a rollback. By default it
                is sent immediately, because Django's `TestCase` never commits. It needs Django's connection, a session
                of SQLAlchemy, or without `eager` a connection of psycopg 3.

        Raises:
            ValueError: If `now` has no time zone.
        """
        self._eager = eager
        self._transactions = transactions
        self._now = None if now is None else moment(now, "now")
        self._app = app
        self._connection = connection_of(app)
        self._queues = list(queues or ())
        self._plugins = [str(plugin) for plugin in plugins]
        self._seed = seed
        self._log_level = log_level
        self._stack = ExitStack()
        self._worker: _core.TestWorker | None = None
        self._keeper: TestKeeper | None = None
        self._thread = 0
        self._runs = Runs(eager=eager)
        self._messages = Sent(app, {}, ())
        self._lock = threading.Lock()
        self._sent: list[SentJob] = []
        self._read = 0
        """How many of the messages have their jobs in `_sent`."""
        self._parameters: dict[str, Any] = {}

    def __enter__(self) -> Self:
        """Start it.

        Raises:
            ValueError: If there is no task to run, or another engine of this process is running.
        """
        from random import Random

        from leveret.schedules.leader import TestKeeper

        if _started:
            raise ValueError("cannot start this engine: another one runs; leave its with block first")
        if not (self._app.load() or self._plugins):
            raise ValueError(
                f"cannot start this engine: {self._app!r} has no tasks; import the modules that declare them, or name "
                "them in App(include=[...])"
            )
        url = f"memory://leveret-testing-{next(_numbers)}"
        with ExitStack() as stack:
            stack.enter_context(self._connection.redirected(url))
            if self._transactions:
                stack.enter_context(knowing_transactions(self._connection))
            concurrency = _EAGER_COROUTINES if self._eager else 1
            handlers = stack.enter_context(Handlers([self._app], concurrency=concurrency, told=self._runs.judge))
            for handler in handlers:
                self._runs.watch(handler)
            self._parameters = {handler.name: handler.parameters for handler in handlers}
            self._connection.client()  # the broker exists only while a program is connected
            options = WorkerOptions(
                url,
                self._plugins,
                self._queues,
                log_level=self._log_level,
                ordered_by_tasks=ordered_queues(self._app),
                ended_queues=handlers.ended_queues,
                keep_finished=self._connection.seconds_to_keep(),
            )
            worker = _core.TestWorker(options, handlers, self._seed, self._now, nests=self._eager)
            stack.callback(worker.close)
            stack.enter_context(told_by(worker.wall))
            if self._eager:
                stack.enter_context(without_loop_warning())  # a send blocks the loop here, as it should
                stack.enter_context(self._connection.sending_eagerly(self._runs))
            self._keeper = TestKeeper(self._app, worker.wall(), handlers.context)
            self._connection.engine_thread = threading.get_ident()
            stack.callback(setattr, self._connection, "engine_thread", 0)
            seeded.append(Random(self._seed).uniform)  # noqa: S311 - no secret
            stack.callback(seeded.clear)
            _started.append(self)
            stack.callback(_started.clear)
            self._stack = stack.pop_all()
        self._worker = worker
        self._thread = threading.get_ident()
        self._messages = Sent(self._app, worker.tasks(), self._queues)
        self._sent, self._read = [], 0
        self._runs.start(worker, self._messages)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None, /
    ) -> None:
        """End it. Jobs that did not run are lost."""
        self._runs.stop()
        self._worker = None
        self._stack.close()

    def run_until_idle(self) -> WorkerCounts:
        """Run all jobs that are due, and the jobs that they send. Return the outcomes. No time passes.

        Jobs run one at a time, so a handler that waits for another job's result gets `ResultTimeout`. A run that parks
        its job is not counted. `KeyboardInterrupt` and the exceptions with which pytest ends a test are raised in the
        test, after all jobs have run.

        Raises:
            RuntimeError: If a handler calls it, or a job asks for uncounted retries without a delay 10,000 times.
        """
        return self._run(lambda worker: worker.run_until_idle())

    def advance(self, time: float | timedelta) -> WorkerCounts:
        """Let seconds or a timedelta pass, and run everything that becomes due, each job at its own time.

        This includes schedules: `advance(86_400)` runs a nightly job once.

        Returns:
            The outcomes of these jobs, and of those that were due before.
        """
        by = milliseconds(time, "time")
        return self._run(lambda worker: self._pass(worker, by))

    def _pass(self, worker: _core.TestWorker, by: int) -> None:
        """Let milliseconds pass, and send the jobs of schedules on the way."""
        end = worker.wall() + by
        assert self._keeper is not None  # noqa: S101 - for the type checker: it runs
        self._keeper.read()
        while (due := self._keeper.step(worker.wall())) is not None and due <= end:
            worker.advance(due - worker.wall())
        worker.advance(end - worker.wall())

    def _run(self, jobs: Callable[[_core.TestWorker], None]) -> WorkerCounts:
        worker = self._running()
        if self._thread != threading.get_ident():
            raise RuntimeError("cannot use this engine in this thread: it belongs to the one that started it")
        if self._runs.in_handler:
            raise RuntimeError(
                "cannot run this engine's jobs from one of them: one runs at a time, the others after it"
            )
        before = worker.counts()
        self._runs.run(partial(jobs, worker))
        after = worker.counts()
        return WorkerCounts(**{name: after[name] - before[name] for name in WorkerCounts._fields})

    @property
    def now(self) -> datetime:
        """The engine's time in UTC: the computer's time at the start plus the time that `advance` added."""
        return datetime.fromtimestamp(self._running().wall() / 1000, UTC)

    def sent(self, task: Sender[..., Any] | str | None = None) -> list[SentJob]:
        """Return the jobs sent since the start, by the test and by handlers, in order; run or not.

        Args:
            task: Only those of this task, or of the task of this name.
        """
        self._running()
        with self._lock:
            for message in self._messages.messages()[self._read :]:
                self._sent += self._jobs_of(message)
                self._read += 1
        wanted = task if isinstance(task, str) or task is None else task.name
        return [job for job in self._sent if wanted is None or job.task == wanted]

    def _jobs_of(self, message: Message) -> Iterator[SentJob]:
        delay = timedelta(milliseconds=message.delay_ms)
        for number, line in enumerate(split_lines(message.lines), 1):
            job = decode_line(line)
            if job.task != ENDED_TASK:
                name = job.id or f"{message.id}/{number}"
                carried = msgspec.json.decode(line, type=JobLine)
                args, kwargs = arguments(carried, self._parameters.get(job.task, ()))
                yield SentJob(name, job.task, args, kwargs, message.queue, delay, carried.headers or {})

    def _running(self) -> _core.TestWorker:
        if self._worker is None:
            raise RuntimeError("cannot use this engine: it does not run; use it in a with block, or by leveret_engine")
        return self._worker

    def __repr__(self) -> str:
        """Return its app."""
        return f"<Engine of {self._app!r}>"
