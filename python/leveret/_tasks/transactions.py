"""Sending in a transaction of the application: the core makes a query, and the application's connection runs it."""

from __future__ import annotations

from array import array
from contextlib import contextmanager
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple

from leveret import _core
from leveret._base.django_care import is_set_up
from leveret._base.drivers import Driver, State, UnusableError, callers_connection, driver_class, sqlstate_of
from leveret._base.errors import PublishRefused, Unsupported
from leveret._jobs.job import Job, Jobs
from leveret._jobs.outcomes import Outcomes
from leveret._jobs.uncommitted import Uncommitted
from leveret._tasks.publishing import warn_if_own
from leveret.errors import SendManyError

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

    from leveret._options.settings import OneSend
    from leveret._tasks.spec import Spec

    type _Written = tuple[bytes, _core.Envelope]
    """A job's line, and where it goes."""
    type Made = tuple[str, list[str], list[tuple[str, int]], list[int]]
    """The fields of a `_Query` behind its jobs."""

_QUERY_BYTES = 2 << 20
"""`send_many` runs a query for this many bytes of jobs, so that it needs little memory."""
_MISSING = {"3F000", "42883"}
"""PostgreSQL's codes for a schema and a function that do not exist."""
_HAS_SCHEMA = (
    "SELECT EXISTS (SELECT FROM pg_catalog.pg_proc f JOIN pg_catalog.pg_namespace s ON s.oid = f.pronamespace "
    "WHERE f.proname = 'v1_publish_in_transaction' AND s.nspname = $1::text)"
)
_FAILED = "25P02"
_FORBIDDEN = "42501"


class _Query(NamedTuple):
    """Jobs, and what `Client.query_to_send` returns for them."""

    jobs: list[_Written]
    sql: str
    parameters: list[str]
    messages: list[tuple[str, int]]
    places: list[int]

    @property
    def doubtful_schema(self) -> str | None:
        """The name of Leveret's schema, if the app's own connection has not seen it yet. It may be missing then."""
        return None if self.parameters[0] else self.sql.split('"')[1]


in_tests: dict[object, Callable[[Spec, Any], TransactionSend]] = {}
"""By connection: what a test engine that knows transactions has in place of `TransactionSend`."""


def _maker(spec: Spec) -> Callable[[Spec, Any], TransactionSend] | None:
    connection = (spec.route or spec.find_route()).connection
    return in_tests.get(connection) if connection.is_redirected else TransactionSend


def in_transaction(spec: Spec) -> TransactionSend | None:
    """Return what sends jobs in the transaction of the settings. None if they are sent without one."""
    transaction = spec.settings.transaction
    if transaction is None or (make := _maker(spec)) is None:
        return None
    if not transaction.required and not driver_class(transaction.given)(transaction.given).is_begun():
        return None
    return make(spec, transaction.given)


async def in_transaction_async(spec: Spec) -> TransactionSend | None:
    """Do what `in_transaction` does. Under `async_to_sync`, the transaction is that of the waiting thread."""
    transaction = spec.settings.transaction
    if transaction is None or (make := _maker(spec)) is None:
        return None
    callers = await callers_connection(transaction.given)
    return in_transaction(spec) if callers is None else make(spec, callers)


def send_on_commit(spec: Spec, send: Callable[[], object]) -> None:
    """Have `send` called so that its job exists only after the commit of Django's default database."""
    if not is_set_up():
        raise Unsupported(
            f'cannot send "{spec.name}" on commit: Django is not set up in this process; call django.setup(), or write '
            f"{spec.name}.options(transaction=connection).send(...)"
        )
    transaction = spec.settings.transaction
    if transaction is not None and getattr(transaction.given, "alias", None) == "default" and in_transaction(spec):
        send()  # now, so that a crash after the commit cannot lose the job
    else:
        import_module("django.db.transaction").on_commit(send)


class TransactionSend:
    """One call that sends in a transaction."""

    _client: _core.Client
    _driver: Driver

    def __init__(self, spec: Spec, given: Any) -> None:
        self._spec = spec
        self._given = given
        self._connection, _, self._returns, _ = spec.route or spec.find_route()
        self._messages: list[tuple[str, int]] = []
        self._places = array("I")
        self._uncommitted = Uncommitted()
        self._raised: Exception | None = None
        """What ended the jobs of `send_many`."""

    def send(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Job[Any]:
        """Do what `Sender.send` describes."""
        self._begin(self._connection.client(), "send_async")
        one = self._spec.prepared(args, kwargs)
        self._run(self._query([self._written(one)]))
        return warn_if_own(Job(self._outcomes(one.envelope.queue), 0, 1))

    async def send_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Job[Any]:
        """Do what `Sender.send_async` describes."""
        import asyncio

        await self._begin_async()
        one = await self._spec.prepared_async(args, kwargs)
        jobs = [self._written(one)]
        made = self._made(jobs, wait=False)
        await self._run_async(_Query(jobs, *made) if made else await asyncio.to_thread(self._query, jobs))
        return warn_if_own(Job(self._outcomes(one.envelope.queue), 0, 1))

    def send_many(self, jobs: Iterator[OneSend]) -> Jobs[Any]:
        """Do what `Sender.send_many` describes."""
        self._begin(self._connection.client(), "send_many_async")
        while query := self._next_query(jobs):
            self._run(query)
        return self._jobs()

    async def send_many_async(self, jobs: Iterator[OneSend]) -> Jobs[Any]:
        """Do what `Sender.send_many_async` describes."""
        import asyncio

        from leveret._base.awaiting import callers_loop

        def next_query(loop: asyncio.AbstractEventLoop) -> _Query | None:
            callers_loop.set(loop)  # async middleware runs there
            return self._next_query(jobs)

        await self._begin_async()
        while query := await asyncio.to_thread(next_query, asyncio.get_running_loop()):
            await self._run_async(query)
        return self._jobs()

    async def _begin_async(self) -> None:
        import asyncio

        client = self._connection.connected
        if client is None:
            client = await asyncio.to_thread(self._connection.client)
        self._begin(client)

    def _begin(self, client: _core.Client, async_method: str = "") -> None:
        """Check what can be checked without a query. A caller that cannot await names the method that can."""
        name = self._spec.name
        if not client.abilities().has_transactions:
            raise Unsupported(
                f'cannot send "{name}" in a transaction: the broker {client.where()} is not PostgreSQL; use the '
                "application's database as the broker, or leave out transaction= and send after the commit"
            )
        self._take(client, async_method)
        state = self._driver.state()
        if state not in {"open", "idle"}:
            raise self._unusable(state)

    def _take(self, client: _core.Client, async_method: str) -> None:
        """Set the client and the driver."""
        name = self._spec.name
        try:
            kind = driver_class(self._given)
        except TypeError as error:
            raise TypeError(f'cannot send "{name}": {error}') from None
        if kind.is_async and async_method:
            raise TypeError(
                f'cannot send "{name}" in this transaction: its connection is async; use: await '
                f"{name}.options(transaction=…).{async_method}(…)"
            )
        self._client, self._driver = client, kind(self._given)

    def _written(self, one: OneSend) -> _Written:
        return one.line(), one.envelope

    def _made(self, jobs: list[_Written], *, wait: bool) -> Made | None:
        return self._client.query_to_send(jobs, wait)

    def _query(self, jobs: list[_Written]) -> _Query:
        made = self._made(jobs, wait=True)
        assert made is not None  # noqa: S101 - for the type checker: it has waited
        return _Query(jobs, *made)

    def _renewed(self, query: _Query) -> _Query:
        """Return a query again that found no schema, or another one. The app creates it, or learns its id."""
        for queue in {envelope.queue for _, envelope in query.jobs}:
            self._client.declare(queue)
        return self._query(query.jobs)

    def _next_query(self, jobs: Iterator[OneSend]) -> _Query | None:
        """Return the query for the next jobs. None after the last job, and after one that cannot be sent."""
        written: list[_Written] = []
        size = 0
        try:
            while size < _QUERY_BYTES and self._raised is None and (one := next(jobs, None)):
                written.append(self._written(one))
                size += len(written[-1][0])
        except Exception as error:  # noqa: BLE001 - raised after the jobs before it
            self._raised = error
        try:
            return self._query(written) if written else None
        except Exception as error:  # noqa: BLE001 - as above
            self._raised = error
            return None

    def _run(self, query: _Query) -> None:
        answer = self._answer(query)
        if answer is None:
            query = self._renewed(query)
            answer = self._answer(query)
        self._note(query, answer)

    async def _run_async(self, query: _Query) -> None:
        import asyncio

        answer = await self._answer_async(query)
        if answer is None:
            query = await asyncio.to_thread(self._renewed, query)
            answer = await self._answer_async(query)
        self._note(query, answer)

    def _answer(self, query: _Query) -> Any:
        with self._explained():
            if (schema := query.doubtful_schema) and not self._driver.run(_HAS_SCHEMA, [schema]):
                return None
            return self._driver.run(query.sql, query.parameters)

    async def _answer_async(self, query: _Query) -> Any:
        if not self._driver.is_async:
            # It blocks the loop. On another thread, the query of a cancelled coroutine could run after the rollback,
            # in the next transaction.
            return self._answer(query)
        with self._explained():
            if (schema := query.doubtful_schema) and not await self._driver.run(_HAS_SCHEMA, [schema]):
                return None
            return await self._driver.run(query.sql, query.parameters)

    def _note(self, query: _Query, answer: str | bytes | None) -> None:
        """Add the jobs of a query that has run. psycopg returns bytes from a database without an encoding."""
        if answer is None:
            raise self._unusable("foreign")
        transaction, _, holders = (answer.decode() if isinstance(answer, bytes) else answer).partition(" ")
        messages, places = query.messages, query.places
        before = len(self._messages)
        self._messages += messages
        self._uncommitted.transactions += [transaction] * len(messages)
        for index, job in _core.read_key_holders(holders).items():
            self._messages[before + index] = (job.rpartition("/")[0], 1)
            self._uncommitted.duplicates.add(before + index)
        places[::2] = [before + message for message in places[::2]]
        self._places.extend(places)

    def _outcomes(self, queue: str) -> Outcomes:
        """Return the outcomes of the jobs. Results are looked up, so that the client keeps nothing after a rollback."""
        spec = self._spec
        outcomes = Outcomes(
            self._connection,
            self._client,
            spec.name,
            "" if self._uncommitted.duplicates else queue,  # the earlier job may be in another queue
            self._returns,
            self._messages,
            wanted=spec.settings.want_results,
            stored=True,
        )
        outcomes.uncommitted, outcomes.duplicates = self._uncommitted, self._uncommitted.duplicates
        return outcomes

    def _jobs(self) -> Jobs[Any]:
        """Return the jobs of `send_many`, or raise SendManyError."""
        settings = self._spec.settings
        if settings.ordered:
            sent: Jobs[Any] = Jobs(self._outcomes(""), self._places.tobytes())
        else:
            sent = Jobs(self._outcomes(settings.envelope().queue))
        if self._raised is None:
            return sent
        raise SendManyError(
            f'cannot send job {len(sent)} of "{self._spec.name}" (counted from 0): {self._raised}; the {len(sent)} '
            "jobs before it are in the transaction, and none after it",
            len(sent),
            sent,
        ) from self._raised

    @contextmanager
    def _explained(self) -> Generator[None]:
        """Explain errors of the set-up. Others stay the driver's, because applications retry by their class."""
        try:
            yield
        except UnusableError as error:
            raise self._unusable(error.state) from None
        except Exception as error:
            code = sqlstate_of(error)
            if code in _MISSING or code == _FAILED:
                raise self._unusable("failed" if code == _FAILED else "foreign") from error
            if code == _FORBIDDEN:
                raise PublishRefused(
                    f'cannot send "{self._spec.name}" in this transaction: the role of its connection may not send to '
                    f"{self._client.where()}; roll back, and let the owner of Leveret's schema run: "
                    "SELECT SCHEMA.allow('ROLE', 'sender')"
                ) from error
            raise

    def _unusable(self, state: State) -> ValueError:
        why = {
            "autocommit": f"its connection is in autocommit mode and has no open transaction; {self._driver.begin}",
            "failed": "it has failed; roll it back, and send in a new one",
            "closed": "its connection is closed, or back in its pool; send before the transaction ends",
            "foreign": (
                f"its connection leads to another database than the broker {self._client.where()}; give the app and "
                "the connection the same database, or use leveret.testing.Engine in tests"
            ),
        }[state]
        return ValueError(f'cannot send "{self._spec.name}" in this transaction: {why}')
