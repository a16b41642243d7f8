"""The outcomes of the jobs of one send. They are fetched from the broker on demand, and shared by its `Job`s."""

from __future__ import annotations

import math
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from leveret import _core
from leveret._base.blocking import CALL_INSTEAD, tell_of_wait, wait
from leveret._base.clock import monotonic
from leveret._base.config import if_on_other_file
from leveret._base.errors import (
    Error,
    JobCancelled,
    JobDead,
    JobExpired,
    JobFailed,
    ResultMismatch,
    ResultTimeout,
    Unsupported,
)
from leveret._base.job_ids import is_made, shown_id
from leveret._jobs.receiver import LOOK_AGAIN, Kept, fetch
from leveret._jobs.result_chunks import ERASED, REPLAYED, ChunkReader, Row
from leveret._jobs.states import FINAL, FINISHED
from leveret._jobs.watch import Watch
from leveret._types.decoding import decode_hook, mismatch

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Container, Iterable, Iterator

    from leveret._core import Client, JobView
    from leveret._jobs.connection import Connection
    from leveret._jobs.receiver import Waiter
    from leveret._jobs.uncommitted import Uncommitted

_SHARED_WAIT = 0.5
"""Seconds after which a waiting thread checks whether another thread or an event loop received its result."""
_SHARED_FOR = 1.0
"""Seconds in which jobs that are looked up share their message's results. Another program may erase some of them."""
_SHORTEST_PAUSE = 0.002
"""Seconds between the first requests of a wait to a store."""
_AHEAD = 100
"""For how many jobs `look_ahead` asks the store."""
_TOLD_AFTER = 1.0
"""Seconds after which a warning is logged if a handler waits here."""


class _CalledWhenDropped(partial[None]):
    """Calls a function of the core when nothing refers to this object any more.

    No Python code may run then. Python ignores an exception in a finalizer, so Ctrl-C or an interrupt would be lost.
    """

    __del__ = partial[None].__call__


class Outcomes:
    """The outcomes of the jobs of one send. Thread-safe.

    The results of a message are requested when one of them is needed, and kept in `Kept`. `stream` drops the results
    that it has yielded.
    """

    uncommitted: Uncommitted | None = None
    """Set if the jobs were sent in a transaction."""
    by_id = False
    """Whether the program has only named the job, which may not exist."""
    duplicates: Container[int] = ()
    """The messages that are those of earlier jobs with the same key or id."""

    def __init__(  # noqa: PLR0913, PLR0917 - what a send knows
        self,
        connection: Connection,
        client: Client,
        task: str,
        queue: str,
        returns: Any,
        messages: list[tuple[str, int]],
        *,
        wanted: bool,
        stored: bool = False,
    ) -> None:
        """Create them for a send.

        Args:
            connection: That of the app that sent the jobs.
            client: The client that they were sent over. The broker pushes their results to it.
            task: The task's name, for error messages.
            queue: The queue's name, for error messages.
            returns: The type of a result.
            messages: The id and the number of jobs of each message, in order.
            wanted: Whether the jobs were sent with results turned on.
            stored: Look up results in the store instead of waiting until they are pushed.
        """
        self.connection = connection
        self.task = task
        self.queue = queue
        self.messages = messages
        self.wanted = wanted
        self._client = client
        self._stored = stored
        self._returns = returns
        self._generation = connection.generation
        if wanted and not stored:
            self._forget = _CalledWhenDropped(client.forget_results, [message for message, _ in messages])
            """Tells the connection to drop the results when no `Job` refers to them any more."""

    @property
    def kept(self) -> Kept:
        """The results that have arrived. Created at the first request, because most sends are never asked for results.

        Jobs of one message that are looked up one by one share it, so that each chunk is parsed only once.
        """
        kept: Kept | None = self.__dict__.get("_asked")
        if kept is not None:
            return kept
        kept = Kept(self.messages, self._returns)
        if self._stored and len(self.messages) == 1:
            key = (self.messages[0][0], id(self._returns))
            earlier = self.connection.looked_up.get(key, kept)
            kept = self.connection.looked_up[key] = earlier if kept.made - earlier.made < _SHARED_FOR else kept
        # No lock is needed, because setdefault is atomic.
        shared: Kept = self.__dict__.setdefault("_asked", kept)
        return shared

    def job_id(self, message: int, line: int) -> str:
        """Return a job's id. `message` counts from 0, `line` from 1."""
        return f"{self.messages[message][0]}/{line}"

    # Waiting

    def wait(self, message: int, line: int, timeout: float | None) -> Row[Any]:
        """Wait for the outcome of one job for up to `timeout` seconds, and return it.

        Raises:
            NotFound: If no result can come any more.
            ResultTimeout: If the job did not finish in time.
            Unsupported: If the job was sent with `ignore_result=True`.
        """
        self.check_wanted(message, line)
        self.check_committed(message, line)
        timeout = self.connection.patience(timeout)
        deadline = None if timeout is None else monotonic() + timeout
        self.kept.notice_fork()
        replayed = False
        began = monotonic()
        told_at = began + _TOLD_AFTER
        watch = Watch(self, message, line)
        while not (watch.is_due() and (row := watch.look())):
            left = _SHARED_WAIT if deadline is None else min(deadline - monotonic(), _SHARED_WAIT)
            with self.kept.lock:
                row = self.kept.find(message, line)
                part = self.kept.part(message)
                if row is None or replayed:
                    if left <= 0:
                        row = None
                        break
                    replayed = False
                    if part.taking:
                        # Another thread is requesting this message, and wakes this one.
                        self.kept.changed.wait(left)
                        continue
                    part.taking = True
                    row = None
            if row is not None:
                row = self.latest(message, {line: row})[line]
                if row.state != REPLAYED:
                    return row
                replayed = True
                continue
            try:
                chunks = self._take(message, left, monotonic() - began)
            finally:
                with self.kept.lock:
                    part.taking = False
                    self.kept.changed.notify_all()
            self.kept.store(message, chunks)
            if monotonic() > told_at:
                told_at = math.inf
                tell_of_wait(self.task)
        return row or self._last_look(message, line, timeout or 0)

    def _last_look(self, message: int, line: int, timeout: float) -> Row[Any]:
        """Return the outcome of a job whose wait has timed out, or raise ResultTimeout."""
        row = self.look(message, line)
        if row is not None:
            return row
        view = self.connection.client().look_up(self.job_id(message, line), starts=False)
        row = self.end_in(message, line, view)
        if row is None:
            raise ResultTimeout(self.timeout_text(message, line, timeout, view))
        return row

    def end_in(self, message: int, line: int, view: JobView) -> Row[Any] | None:
        """Return the outcome of a job that a look-up has found finished. A dead or cancelled job may have no result."""
        if view.state not in FINISHED:
            return None
        if view.state == "succeeded":
            return self.look(message, line)
        return Row(line, state=view.state, reason=view.reason, error=view.error, attempts=view.attempts)

    def was_sent(self, message: int) -> bool:
        """Return whether the broker has certainly had a message: this program has sent and committed it."""
        return not self.by_id and (self.uncommitted is None or self.uncommitted.is_known(message))

    def look(self, message: int, line: int) -> Row[Any] | None:
        """Return the outcome of one job if it has arrived or is in the broker's store, otherwise None.

        The store is asked too, because the outcome may still be on its way to this program.
        """
        self.kept.notice_fork()
        with self.kept.lock:
            row = self.kept.find(message, line)
        if row is None:
            self._ask(message)
            with self.kept.lock:
                row = self.kept.find(message, line)
        if row is not None:
            row = self.latest(message, {line: row})[line]
        return None if row is None or row.state == REPLAYED else row

    def _ask(self, message: int) -> None:
        """Fetch the outcomes of a message that have arrived at this connection or are in the broker's store."""
        if self.connection.client().abilities().keeps_results:
            fetch(self.connection.client(), [(self, message)], None)
        elif self._is_pushed(message):
            with self.kept.lock:  # a thread that waits for this message must get it itself
                if self.kept.part(message).taking:
                    return
            fetch(self._client, [(self, message)], 0)

    def latest(self, message: int, rows: dict[int, Row[Any]]) -> dict[int, Row[Any]]:
        """Return the current outcomes of a message's jobs. A dead job may have been replayed and then succeeded.

        A job that was replayed and has not finished since is `replayed`. So is a job whose id was used again, and a
        dead job that was erased. The broker is asked if that may be so. If it cannot be reached, the known outcomes are
        returned.
        """
        if not any(self.may_pass(message, row) for row in rows.values()):
            return rows
        found: dict[int, Row[Any]] = {}
        with suppress(Error):
            client = self.connection.client()
            if client.abilities().keeps_results:
                reader = ChunkReader(self._returns)
                chunks = [chunk for _, _, _, chunk in client.fetch_results([self.messages[message][0]])]
                for chunk in chunks:
                    reader.read(chunk, max(rows), found, replays=True)
                for line, row in rows.items():
                    if line in found and found[line].state == ERASED:
                        found[line] = Row(line, state=REPLAYED) if row.state == "dead" else row
                if any(row.state == "dead" and found.get(line, row).state in FINAL for line, row in rows.items()):
                    self.kept.refresh(message, chunks)  # the store may lose that end
            else:
                self._ask(message)
                found = dict(self.known(message, rows))
        return {line: found.get(line, row) if self.may_pass(message, row) else row for line, row in rows.items()}

    def may_pass(self, message: int, row: Row[Any]) -> bool:
        """Return whether another outcome may follow: a dead job can be replayed, and a chosen id can be reused."""
        return row.state == "dead" or not is_made(self.messages[message][0])

    def state(self, message: int, line: int) -> str:
        """Return a job's state, as `Job.state` describes it."""
        row = self.look(message, line) if self.wanted else None
        return self.connection.client().look_up(self.job_id(message, line)).state if row is None else row.state

    def known(self, message: int, lines: Iterable[int]) -> list[tuple[int, Row[Any]]]:
        """Return the lines whose outcomes have arrived, each with its outcome."""
        kept = self.kept
        kept.notice_fork()
        with kept.lock:
            found = [(line, kept.find(message, line)) for line in lines]
        return [(line, row) for line, row in found if row is not None]

    def source(self, message: int) -> tuple[Client, bool]:
        """Return the connection that has a message's outcomes, and whether they must be looked up in the store."""
        self.kept.notice_fork()
        stored = self._is_stored(message)
        return (self.connection.client() if stored else self._client), stored

    def _take(self, message: int, seconds: float, waited: float) -> list[bytes]:
        """Wait up to `seconds` for outcomes of one message, and return the new ones. A short wait asks more often."""
        ids = [self.messages[message][0]]
        if not self._is_stored(message):
            return [chunk for _, _, _, chunk in wait(lambda limit: self._client.take_results(ids, limit), seconds)]
        # The store returns everything that it has each time, so known chunks are left out.
        chunks = self.kept.unknown(message, [chunk for _, _, _, chunk in self.connection.client().fetch_results(ids)])
        if not chunks:
            time.sleep(min(seconds, LOOK_AGAIN, _SHORTEST_PAUSE + waited / 8))
        return chunks

    def _is_pushed(self, message: int) -> bool:
        """Return whether the broker still pushes these results to this program."""
        return not self._stored and self._generation == self.connection.generation and message not in self.kept.given

    def _is_stored(self, message: int) -> bool:
        """Return whether results must be looked up in the store. Raises Unsupported if there is none."""
        if self._stored or self._is_pushed(message):
            return self._stored
        client = self.connection.client()
        if not client.abilities().keeps_results:
            gone = (
                "results() has returned it already"
                if message in self.kept.given
                else "the connection that it was sent over is closed"
            )
            raise Unsupported(
                f'cannot get the result of a job of "{self.task}": {gone}, and {client.where()} does not keep results; '
                "read it earlier, or keep results in a store: App(results=...)"
            )
        return True

    def expect(self, message: int, line: int, waiter: Waiter) -> Row[Any] | None:
        """Return one job's outcome if it has arrived. Otherwise pass it to `waiter` when it arrives.

        With line 0, `waiter` is an `Arrivals`, which is notified of everything that arrives for the message.
        """
        import asyncio

        self.kept.notice_fork()
        with self.kept.lock:
            row = self.kept.find(message, line) if line else None
            if row is not None:
                return row
            self.kept.part(message).waiters.append((line, asyncio.get_running_loop(), waiter))
            pushed = self._is_pushed(message)
        self.connection.pump.add(self._client if pushed else None, self, message)
        return None

    async def wait_async(self, message: int, line: int, timeout: float | None) -> Row[Any]:  # noqa: ASYNC109 - the API's word
        """Do what `wait` does, without blocking the event loop."""
        import asyncio

        self.check_wanted(message, line)
        await self.check_committed_async(message, line)
        timeout = self.connection.patience(timeout)
        future: asyncio.Future[Row[Any]] = asyncio.get_running_loop().create_future()
        row = self.expect(message, line, future)
        if row is not None and not self.may_pass(message, row):
            return row
        watch = Watch(self, message, line)
        try:
            async with asyncio.timeout(timeout):
                while not (watch.is_due() and (end := await asyncio.to_thread(watch.look))):
                    if row is None:
                        await asyncio.wait((future,), timeout=watch.seconds_left())
                        if not future.done():
                            continue
                        row = future.result()
                    if not self.may_pass(message, row):
                        return row
                    latest = (await asyncio.to_thread(self.latest, message, {line: row}))[line]
                    if latest.state != REPLAYED:
                        return latest
                    await asyncio.sleep(LOOK_AGAIN)
                return end
        except TimeoutError:
            pass
        finally:
            future.cancel()
        return await asyncio.to_thread(self._last_look, message, line, timeout or 0)

    # Reading outcomes

    def value(self, message: int, line: int, row: Row[Any]) -> Any:
        """Return the result of an outcome, or raise its `JobFailed`."""
        if row.state == "succeeded":
            result = row.result
            if type(result) is msgspec.Raw:
                return self._converted(message, line, result)
            return result
        raise self.failure(message, line, row)

    def _converted(self, message: int, line: int, raw: msgspec.Raw) -> Any:
        try:
            return msgspec.json.decode(raw, type=self._returns, dec_hook=decode_hook)
        except Exception as error:  # noqa: BLE001 - a type's own code may raise anything
            path, text = mismatch(error)
            raise ResultMismatch(
                f'the result of job "{shown_id(self.job_id(message, line))}" '
                f'does not have the return type of "{self.task}": '
                f"result{path}: {text}; correct the annotation or the worker's task"
            ) from None

    def failure(self, message: int, line: int, row: Row[Any]) -> JobFailed:
        """Return the error for a job that did not succeed."""
        job = shown_id(self.job_id(message, line))
        attempts = f"after {row.attempts} attempt{'s' if row.attempts != 1 else ''}"
        if row.state == "expired":
            how = f" {attempts}, the last of which failed: {row.error}" if row.attempts else " before a worker took it"
            return JobExpired(f"{self.named(job)} expired{how}", job, self.task)
        if row.state == "cancelled":
            return JobCancelled(f"{self.named(job)} was cancelled", job, self.task)
        text = f"{self.named(job)} is dead {attempts}: {row.reason}"
        if row.error:
            text += f": {row.error}"
        return JobDead(text, job, self.task, row.reason, row.error, row.attempts)

    def stream(
        self, timeout: float | None, places: Iterator[tuple[int, int, bool]] | None = None
    ) -> Iterator[tuple[int, int, Row[Any]]]:
        """Yield message, line and outcome of every job in order. Drop the outcomes of each message after its last job.

        Args:
            timeout: Seconds for all jobs together.
            places: The order: for each job its message, its line, and whether it is the last one of the message.
        """
        self.kept.notice_fork()
        deadline = None if timeout is None else monotonic() + timeout
        if places is not None:
            for message, line, last in places:
                left = None if deadline is None else max(0.0, deadline - monotonic())
                yield message, line, self.wait(message, line, left)
                if last:
                    self.forget(message)
            return
        for message, (_, jobs) in enumerate(self.messages):
            part = self.kept.part(message)
            rows = part.rows
            for line in range(1, jobs + 1):
                row = rows.get(line)
                if row is None:
                    if self.lacks(message):
                        self.look_ahead(message)
                    row = self.wait(message, line, None if deadline is None else max(0.0, deadline - monotonic()))
                    rows = part.rows
                yield message, line, row
            self.forget(message)

    def lacks(self, message: int) -> bool:
        """Return whether a message of one job has no outcome yet that the store may have."""
        with self.kept.lock:
            return (
                self.wanted and self._stored and self.messages[message][1] == 1 and not self.kept.part(message).chunks
            )

    def look_ahead(self, message: int) -> None:
        """Fetch the outcomes of this message and the next ones together. Each job with a key has its own message."""
        ahead = range(message, min(message + _AHEAD, len(self.messages)))
        fetch(self.connection.client(), [(self, each) for each in ahead if self.lacks(each)], None)

    def forget(self, message: int) -> None:
        """Drop a message's outcomes, because all were returned."""
        with self.kept.lock:
            part = self.kept.parts.pop(message, None)
            if part is not None and part in self.kept.recent:
                self.kept.recent.remove(part)
            self.kept.given.add(message)

    # Error messages

    def check_wanted(self, message: int, line: int) -> None:
        """Raise Unsupported if the jobs were sent with `ignore_result=True`."""
        if not self.wanted:
            raise Unsupported(
                f"cannot get the result of {self.named(self.job_id(message, line))}: it was sent with "
                "ignore_result=True; send it without that option"
            )

    def check_committed(self, message: int, line: int) -> None:
        """Raise RuntimeError while the transaction of a job is open, and NotFound after its rollback."""
        if self.uncommitted is not None and not self.uncommitted.is_known(message):
            job = self.named(self.job_id(message, line))
            client = self.connection.client()
            self.uncommitted.check(client, message, job, lambda: self.state(message, line) != "unknown")

    async def check_committed_async(self, message: int, line: int) -> None:
        """Do what `check_committed` does, without blocking the event loop."""
        if self.uncommitted is not None and not self.uncommitted.is_known(message):
            import asyncio

            await asyncio.to_thread(self.check_committed, message, line)

    def timeout_text(self, message: int, line: int, timeout: float, view: JobView | None = None) -> str:
        """Return the message of a `ResultTimeout`."""
        job = self.job_id(message, line)
        if self.connection.engine_thread:
            return (
                f"no result of {self.named(job)}: it has not run yet, since a test engine runs jobs one at a time, "
                "when the test calls run_until_idle() or advance()"
            )
        head = f"no result of {self.named(job)} within {timeout:g} s"
        try:
            client = self.connection.client()
            why = client.why_no_result(view or client.look_up(job, starts=False), self.task, self.queue)
            if _core.running_job() is not None:
                return f"{head}{why}. This wait holds a thread that the job may need; {CALL_INSTEAD}"
            remedy = if_on_other_file(client.where()) if self.queue else ""  # only a sender is told of workers
            reports = [msgspec.json.decode(body) for _, _, body in client.known("worker", "")] if remedy else []
            return head + why + (remedy if all(each["state"] == "stopped" for each in reports) else "")
        except Exception as error:  # noqa: BLE001 - said instead
            return f"{head}: {error}"

    def named(self, job: str) -> str:
        """Return how error messages name a job. The task is not known if another program sent the job."""
        return f'job "{shown_id(job)}" ("{self.task}")' if self.task else f'job "{shown_id(job)}"'
