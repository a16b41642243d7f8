"""Sending single jobs: which message each job is in, and how coroutines wait for the broker's answer."""

from __future__ import annotations

import select
import threading
import weakref
from contextvars import Context
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from leveret._jobs.connection import Connection
from leveret._jobs.job import Job, outcomes_of
from leveret._tasks.current_job import current_job

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterator

    from leveret._core import Client
    from leveret._jobs.job import Sent
    from leveret._jobs.outcomes import Outcomes
    from leveret._options.settings import OneSend, Settings
    from leveret._structs import SentMany

    type _Expected = tuple[asyncio.Future[Job[Any]], SendingConnection, Client, str, Settings, Any]
    """The future of a send, and the arguments of its `Job`."""

__all__ = [
    "Connected",
    "SendingConnection",
    "Sends",
    "connection_of",
    "including",
    "load_all",
    "send_once",
    "warn_if_own",
]

_ON_THEIR_WAY = 256


def warn_if_own(job: Job[Any]) -> Job[Any]:
    """Return what a send gives, and log if that is the job which sends. No error: programs also end loops this way."""
    if job.duplicate and (own := current_job(None)) is not None and own.id == job.id:
        import logging  # not at the top: `import leveret` imports this module

        log = logging.getLogger("leveret.worker")
        log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
        log.warning(
            'a job was not sent: its sender, job %s of "%s", still has that id or key; for a next round, choose '
            'another one or unique_until="start", or use job.sleep',
            own.id,
            own.task,
            extra={"event": "own_duplicate"},
        )
    return job


class Sends:
    """The jobs that an app sends one by one. Thread-safe.

    Jobs that are sent at the same time share messages. A message's results arrive only once, so their `Job`s share
    one `Outcomes`, which is kept here until each of them has its own `Job`.
    """

    def __init__(self) -> None:
        """Create it without jobs."""
        self._lock = threading.Lock()
        self.shared: dict[str, tuple[Outcomes, int]] = {}
        """By message id: its `Outcomes`, and how many of its jobs have a `Job` already."""
        self._loops: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, LoopSends] = weakref.WeakKeyDictionary()
        self._last: LoopSends | None = None

    def job(  # noqa: PLR0913, PLR0917 - what a send knows
        self,
        connection: SendingConnection,
        client: Client,
        task: str,
        settings: Settings,
        returns: Any,
        message: str,
        line: int,
        jobs: int,
    ) -> Job[Any]:
        """Return the `Job` for one line of a message with `jobs` jobs. `line` counts from 1. Call it once per line.

        `jobs` is 0 for a job that was there already: its outcome is looked up. `line` is negative for a duplicate.
        """
        if jobs == 0:
            outcomes = outcomes_of(connection, client, task, settings, returns, [(message, 1)], stored=True)
            outcomes.duplicates = (0,) if line < 0 else ()
            return warn_if_own(Job(outcomes, 0, abs(line)))
        if not settings.want_results:  # its `Outcomes` is created when the job is first asked for something
            return Job((connection, client, task, settings, returns, message, jobs), 0, line)
        if jobs == 1:
            return Job(outcomes_of(connection, client, task, settings, returns, [(message, jobs)]), 0, line)
        with self._lock:
            known = self.shared.get(message)
            outcomes, told = known or (outcomes_of(connection, client, task, settings, returns, [(message, jobs)]), 0)
            if told + 1 == jobs:
                self.shared.pop(message, None)
            else:
                self.shared[message] = (outcomes, told + 1)
        return Job(outcomes, 0, line)

    def of_loop(self) -> LoopSends:
        """Return the sends of the running event loop."""
        import asyncio

        loop = asyncio.get_running_loop()
        sends = self._last  # the dictionary would cost a tenth of a send
        if sends is None or sends.loop() is not loop:
            sends = self._loops.get(loop)
            if sends is None:
                # Unanswered futures would keep a closed loop in memory.
                for closed in [each for each in list(self._loops) if each.is_closed()]:
                    self._loops.pop(closed, None)
                sends = self._loops[loop] = LoopSends(loop)
            self._last = sends
        return sends


class LoopSends:
    """The sends of one event loop that wait for an answer. Only that loop's thread uses it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        import asyncio

        from leveret import _core

        self.loop = weakref.ref(loop)
        """Weak, so that this object does not keep the loop in memory."""
        self.queue = _core.SentQueue()
        self._expected: dict[int, _Expected] = {}
        self.connecting = 0
        """How many sends wait for the connection."""
        self._connect = asyncio.Lock()
        self._last = 0
        Context().run(loop.add_reader, self.queue.fileno(), self._take)  # not in that of the first job that sends

    async def connect(self, connection: SendingConnection) -> Client:
        """Connect without blocking the loop, and return the connection. Sends continue in the order of their calls."""
        import asyncio

        self.connecting += 1
        try:
            async with self._connect:  # fair
                client = connection.connected
                return await asyncio.to_thread(connection.client) if client is None else client
        finally:
            self.connecting -= 1

    def send(  # noqa: PLR0913, PLR0917 - as `job`
        self,
        connection: SendingConnection,
        client: Client,
        one: OneSend,
        task: str,
        settings: Settings,
        returns: Any,
    ) -> asyncio.Future[Job[Any]]:
        """Send one job. The future returns its `Job` when the broker has stored it. Raises as `Sender.send`."""
        loop = self.loop()
        assert loop is not None  # noqa: S101 - for the type checker: it runs
        future: asyncio.Future[Job[Any]] = loop.create_future()
        self._last = ticket = self._last + 1
        self._expected[ticket] = (future, connection, client, task, settings, returns)
        try:
            client.send_soon(*one, self.queue, ticket)
        except BaseException:
            del self._expected[ticket]
            raise
        if settings.once is not None or one.envelope.chosen_id:  # the callback has the sender's context
            future.add_done_callback(lambda done: done.cancelled() or done.exception() or warn_if_own(done.result()))
        return future

    def _take(self) -> None:
        sent: Sent | None = None  # shared by jobs of a message that were sent without results
        sent_for = ("", "")
        for ticket, message, line, jobs, error in self.queue.take():
            future, connection, client, task, settings, returns = self._expected.pop(ticket)
            if error is not None:
                if not future.done():
                    future.set_exception(error)
                continue
            # Also if the future was cancelled, because `job` must be called for each job of a message.
            if jobs == 0 or settings.want_results:
                job: Job[Any] = connection.sends.job(connection, client, task, settings, returns, message, line, jobs)
            else:
                if sent is None or sent_for != (message, task):
                    sent_for = (message, task)
                    sent = (connection, client, task, settings, returns, message, jobs)
                job = Job(sent, 0, line)
            if not future.done():
                future.set_result(job)


class SendingConnection(Connection):
    """An app's connection, with what each send needs of the app."""

    sends: Sends
    """The jobs that were sent one by one."""
    middleware: tuple[Any, ...] = ()
    """The app's middleware, which runs around each job."""
    of_worker: Connection | None = None
    """The connection to the broker from which this process's worker takes jobs, if it may not be the app's."""
    in_worker: ClassVar[bool] = False
    """Whether this process runs a worker's handlers or schedules."""

    def _begin(self) -> None:
        super()._begin()
        self.sends = Sends()


class Connected(Protocol):
    """The part of an `App` that its tasks need."""

    _connection: SendingConnection

    def load(self) -> object:
        """Import the modules that the app includes."""


connection_of: Callable[[Connected], SendingConnection] = attrgetter("_connection")
"""Returns the connection of an `App`."""

including: weakref.WeakKeyDictionary[Connected, list[str]] = weakref.WeakKeyDictionary()
"""The apps of this process, and the modules that each includes."""


def load_all(module: str) -> None:
    """Load the open apps that include a module, or else all apps, so that its tasks find theirs."""
    apps = including.copy()
    for app in [each for each in apps if module in apps[each] and not connection_of(each).is_closed] or apps:
        app.load()


def send_once(client: Client, jobs: Iterator[OneSend], duplicates: set[int], *, want_results: bool) -> SentMany:
    """Send jobs with idempotency keys, each in its own message, with up to 256 of them unanswered at a time.

    `duplicates` gets the places of the jobs that were there already.
    """
    from leveret import _core
    from leveret._structs import SentMany

    queue = _core.SentQueue()
    answered = select.poll()  # select() does not accept descriptors above 1023
    answered.register(queue, select.POLLIN)
    answers: dict[int, tuple[str, Exception | None]] = {}
    sent = 0
    failed: Exception | None = None
    raised: BaseException | None = None

    def take(most: int) -> None:
        """Wait until at most `most` messages are unanswered."""
        nonlocal failed
        while sent - len(answers) > most:
            answered.poll()
            for ticket, message, line, jobs_there, error in queue.take():
                if line < 0:
                    duplicates.add(ticket)
                answers[ticket] = (message, error)
                failed = failed or error
                if error is None and jobs_there != 0 and want_results:
                    client.forget_results([message])  # their results are looked up, as for jobs that were sent before

    try:
        for job in jobs:
            # The first job may have to declare its queue. Later ones would overtake those that wait for that.
            take(0 if sent == 1 else _ON_THEIR_WAY - 1)
            if failed is not None:
                break
            client.send_soon(*job, queue, sent)
            sent += 1
    except BaseException as error:  # noqa: BLE001 - the caller tells what was sent before it
        raised = error
    take(0)
    accepted: list[tuple[str, int]] = []
    while len(accepted) < sent and answers[len(accepted)][1] is None:
        accepted.append((answers[len(accepted)][0], 1))
    first_error = None if failed is None else answers[len(accepted)][1]
    behind = sum(1 for ticket, (_, error) in answers.items() if error is None and ticket >= len(accepted))
    return SentMany(accepted, first_error, raised, behind)
