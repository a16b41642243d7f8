"""`Sender`: how jobs of a task are sent."""

from __future__ import annotations

import itertools
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, cast, overload

from leveret._base.blocking import warn_in_loop
from leveret._base.former_names import with_former_names
from leveret._jobs.job import Job, Jobs, outcomes_of
from leveret._options.options import SendOptions, check_names
from leveret._options.settings import OneSend
from leveret._tasks.spec import Spec, spec_of
from leveret.errors import SendManyError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Iterator
    from typing import Unpack

    from leveret._options.settings import Settings
    from leveret._tasks.publishing import Connected
    from leveret._tasks.transactions import TransactionSend

__all__ = ["Args", "Sender"]


@with_former_names
class Args[**P]:
    """The arguments of one job for `send_many`, a schedule or a child, made by `task.args(…)`, checked like a call.

    Attributes:
        positional: The positional arguments.
        keywords: The keyword arguments.
        sender: The task that made it, or what its `options` returned.
    """

    __slots__ = ("_fields", "keywords", "positional", "sender")

    def __init__(
        self,
        positional: tuple[Any, ...],
        keywords: dict[str, Any],
        sender: Sender[P, Any] | None = None,
        fields: dict[str, Any] | str | None = "",
    ) -> None:
        """Called by `task.args`. Do not call it directly."""
        self.positional = positional
        self.keywords = keywords
        self.sender = sender
        self._fields = fields
        """More members of the job's line. `bindings/send_many.cpp` reads them."""


if TYPE_CHECKING:

    class _TypedArgs[**P, C](Args[P]):
        """For type checkers: an `Args` that knows what its task returns, for `CurrentJob.call` and `start`."""

        def _returned(self) -> C: ...


def _raising(error: BaseException) -> Iterator[Args[Any]]:
    """Return an iterator that raises an error when its first job is read."""

    def fail(_: None) -> Args[Any]:
        raise error

    return map(fail, (None,))


def _id_of(job: Any) -> str | None:
    """Return the id that `options` has given to one job of `send_many`."""
    sender: Any = getattr(job, "sender", None) if type(job) is Args else None
    return None if sender is None else spec_of(sender).settings.id


def _begin_with_id(jobs: Iterable[Any]) -> tuple[bool, Iterable[Any]]:
    """Return whether the first job has a chosen id, and all jobs."""
    rest = iter(jobs)
    try:
        first = list(itertools.islice(rest, 1))
    except BaseException as error:  # noqa: BLE001 - raised again where the jobs are read
        return False, _raising(error)
    return any(map(_id_of, first)), itertools.chain(first, rest)


class _Positional[*Ts, C](Protocol):
    def _fn(self, *args: *Ts) -> C: ...


@with_former_names
class Sender[**P, C]:
    """Sends jobs of one task with fixed options. `Task` is one, and `options` returns others. Thread-safe."""

    def __init__(
        self, owner: Connected | Sender[P, C] | None, function: Callable[P, C], name: str, settings: Settings
    ) -> None:
        """Called by `app.task`, `app.native` and `options`."""
        self._spec: Spec = Spec(owner._spec if isinstance(owner, Sender) else owner, function, name, settings)  # noqa: SLF001 - a Sender

    @property
    def name(self) -> str:
        """The task's name."""
        return self._spec.name

    @property
    def app(self) -> Any:
        """The `App` that sends the jobs. None for a task of `leveret.task` that no app has included yet."""
        return self._spec.app

    def _fn(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Run the function. Type checkers take the task's signature from here."""
        result: C = self._spec.function(*args, **kwargs)
        return result

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> None:
            """Raise AttributeError, and say what to write instead of Celery's methods."""
            from leveret._base.celery_hints import method_instead_of

            remedy = method_instead_of(name, getattr(self.__dict__.get("_spec"), "name", "task"))
            text = f"{type(self).__name__!r} object has no attribute {name!r}{remedy}"
            raise AttributeError(text, name=name, obj=self)

    @property
    def queue(self) -> str:
        """The queue that the jobs are sent to."""
        return self._spec.settings.queue

    def args(self, *args: P.args, **kwargs: P.kwargs) -> _TypedArgs[P, C]:
        """Return the arguments of one job, as `Args`: for a child, a schedule, or `send_many` with named arguments."""
        return Args(args, kwargs, self)  # type: ignore[return-value]

    def options(self, **options: Unpack[SendOptions]) -> Sender[P, C]:
        """Return a sender with other options: `task.options(delay=60).send(…)`.

        Args:
            **options: How the jobs are sent: `queue`, `delay`, `priority`, `headers` and the other keys of
                `SendOptions`. None leaves an option as it is.

        Raises:
            TypeError: If an option is unknown, or a value has the wrong type.
            ValueError: If a value is out of range, such as a negative delay.
        """
        spec = self._spec
        try:
            check_names(options, SendOptions.__optional_keys__, "there is no option")
            settings = spec.settings.changed(**options)
        except (TypeError, ValueError) as error:
            raise type(error)(f'cannot send "{spec.name}" with these options: {error}') from None
        sender: Sender[P, C] = Sender(self, spec.function, spec.name, settings)
        if spec.derived is not None:
            spec.derived[sender._spec] = spec, options
        if spec.route is not None and options.keys() == {"id"}:  # no part of a route has the id
            sender._spec.sending = spec.sending
            sender._spec.route = spec.route
        return sender

    @overload
    def send[R](self: Sender[P, Coroutine[Any, Any, R]], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def send[R](self: Sender[P, R], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    def send(self, *args: Any, **kwargs: Any) -> Any:
        """Send one job. When this returns, the broker has stored it.

        Other Python threads run while this waits for the broker. An event loop does not: write `await send_async(…)` in
        coroutines.

        Raises:
            TypeError: If the arguments do not match the signature, or cannot be written as JSON. Nothing was sent.
            ValueError: If a value cannot be sent exactly, such as NaN for a task in C++. Nothing was sent.
                Also if the connection of `transaction=` has no usable transaction in the broker's database.
            BrokerUnavailable: If the broker cannot be reached.
            PublishRefused: If the broker refused the job.
            PublishUnknown: If the broker did not answer in time (`publish_deadline`). The job may or may not be stored.
            Unsupported: If the job has an idempotency key and the broker cannot store it: RabbitMQ without `results=`.
                Also for `transaction=` on another broker than PostgreSQL.
            Closed: If the app was closed.
        """
        warn_in_loop("send_async")
        spec = self._spec
        route = spec.route or spec.find_route()
        settings = spec.settings
        if spec.envelope is None:
            if settings.transaction is not None and (inside := self._in_transaction()):
                return inside.send(args, kwargs)
            return self._send_prepared(spec.prepared(args, kwargs))
        connection, returns = route.connection, route.returns
        client = connection.client()
        message, line, jobs = client.send(route.writer, args, kwargs, spec.envelope)
        if settings.want_results:
            return connection.sends.job(connection, client, spec.name, settings, returns, message, line, jobs)
        job: Job[Any] = Job((connection, client, spec.name, settings, returns, message, jobs), 0, line)
        return job

    def _in_transaction(self) -> TransactionSend | None:
        """Return what sends in the transaction of the settings. None if jobs are sent without one."""
        from leveret._tasks.transactions import in_transaction

        return in_transaction(self._spec)

    async def _in_transaction_async(self) -> TransactionSend | None:
        from leveret._tasks.transactions import in_transaction_async

        return await in_transaction_async(self._spec)

    def send_on_commit(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Send one job if the transaction of Django's default database commits. Outside of one, send it immediately.

        Raises:
            TypeError, ValueError: As in `send`, and before the commit. Errors of the broker come from the commit.
            Unsupported: If Django is not set up.
        """
        from leveret._tasks.transactions import send_on_commit

        self.check(*args, **kwargs)
        sender: Any = self
        send_on_commit(self._spec, lambda: sender.send(*args, **kwargs))

    def _send_prepared(self, one: OneSend) -> Job[Any]:
        """Send a job whose middleware has run."""
        spec = self._spec
        connection, _, returns, _ = spec.route or spec.find_route()
        client = connection.client()
        sent = client.send(*one)
        settings = spec.settings._replace(queue=one.envelope.queue)
        return connection.sends.job(connection, client, spec.name, settings, returns, *sent)

    @overload
    async def send_async[R](self: Sender[P, Coroutine[Any, Any, R]], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    async def send_async[R](self: Sender[P, R], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    async def send_async(self, *args: Any, **kwargs: Any) -> Any:
        """Do what `send` does, without blocking the event loop.

        Jobs that coroutines send at the same time share messages, so thousands of them cost little more than one.
        Cancelling the coroutine does not cancel the job.
        """
        spec = self._spec
        connection, writer, returns, _ = spec.route or spec.find_route()
        settings = spec.settings
        if spec.envelope is not None:
            one = OneSend(writer, args, kwargs, spec.envelope)
        elif settings.transaction is not None and (inside := await self._in_transaction_async()):
            return await inside.send_async(args, kwargs)
        else:
            one = await spec.prepared_async(args, kwargs)
            settings = settings._replace(queue=one.envelope.queue)
        if connection.eager_sends is not None:
            return await connection.eager_sends.send_async(partial(self._send_prepared, one))
        sends = connection.sends.of_loop()
        client = connection.connected
        if client is None or sends.connecting:
            client = await sends.connect(connection)
        return await sends.send(connection, client, one, spec.name, settings, returns)

    @overload
    def send_many[R](self: Sender[P, Coroutine[Any, Any, R]], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    def send_many[R](self: Sender[P, R], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    def send_many[*Ts, R](self: _Positional[*Ts, Coroutine[Any, Any, R]], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    @overload
    def send_many[*Ts, R](self: _Positional[*Ts, R], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    def send_many(self, jobs: Any, /) -> Any:
        """Send many jobs in large messages. When this returns, the broker has stored all of them.

        Args:
            jobs: An iterable of argument tuples, or of what `task.args(…)` returns. It is read while jobs are sent, so
                it may be longer than memory. `task.options(id=…).args(…)` gives a job its id. Then the first job needs
                one too, and each job has a message of its own.

        Raises:
            SendManyError: If a job could not be sent, or the iterable raised an exception. All jobs before `index` are
                stored, and none after it. `__cause__` is the error that `send` would raise. Jobs with ordering keys go
                to several queues: there the message says how many jobs after `index` are stored.
            TypeError: If `jobs` is not iterable.
            Closed: If the app was closed.
        """
        warn_in_loop("send_many_async")
        spec = self._spec
        connection, writer, returns, ended = spec.route or spec.find_route()
        settings = spec.settings
        self._check_many()
        if settings.transaction is not None and (inside := self._in_transaction()):
            return inside.send_many(self._each_prepared(jobs))
        client = connection.client()
        envelope = settings.envelope(ended)
        queue = envelope.queue
        duplicates: set[int] = set()
        ones: Iterator[OneSend] | None = None
        have_ids, jobs = _begin_with_id(jobs)
        is_strict = settings.ordered == "strict"
        if have_ids or is_strict or (settings.once is not None and settings.once.claims):
            ones = self._each_prepared(jobs)
        elif spec.sending:
            ones, jobs = self._prepared_many(jobs)
        if ones is not None:
            from leveret._tasks.publishing import send_once

            send = partial(send_once, client, ones, duplicates, want_results=settings.want_results)
            if is_strict:
                send = partial(client.send_in_order, ((one.line(), one.envelope) for one in ones), duplicates)
                queue = settings.destination("")[0]
            eager = connection.eager_sends
            done = send() if eager is None else eager.send(send)
        elif settings.ordered:
            done = client.send_many(writer, jobs, envelope, Args, spec, settings.key_of(spec.name))
            queue = ""  # several
        else:
            done = client.send_many(writer, jobs, envelope, Args, spec, None)
        settings = settings._replace(queue=queue)
        outcomes = outcomes_of(connection, client, spec.name, settings, returns, done.messages, stored=ones is not None)
        outcomes.duplicates = duplicates
        sent: Jobs[Any] = Jobs(outcomes, done.places)
        cause = done.failed or done.raised
        if cause is None:
            return sent
        if not isinstance(cause, Exception):
            raise cause  # Ctrl-C and the like
        index = len(sent)
        which = " with other keys" if settings.ordered or ones is not None else ""
        after = f"and {done.behind} jobs{which} after it" if done.behind else "and none after it"
        raise SendManyError(
            f'cannot send job {index} of "{spec.name}" (counted from 0): {cause}; the {index} jobs before it are '
            f"stored, {after}",
            index,
            sent,
        ) from cause

    @overload
    async def send_many_async[R](self: Sender[P, Coroutine[Any, Any, R]], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    async def send_many_async[R](self: Sender[P, R], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    async def send_many_async[*Ts, R](
        self: _Positional[*Ts, Coroutine[Any, Any, R]], jobs: Iterable[tuple[*Ts]], /
    ) -> Jobs[R]: ...
    @overload
    async def send_many_async[*Ts, R](self: _Positional[*Ts, R], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    async def send_many_async(self, jobs: Any, /) -> Any:
        """Do what `send_many` does, without blocking the event loop. Another thread reads `jobs`."""
        import asyncio

        from leveret._base.awaiting import callers_loop

        sender = self
        if self._spec.settings.transaction is not None:
            if inside := await self._in_transaction_async():
                self._check_many()
                return await inside.send_many_async(self._each_prepared(jobs))
            sender = self.options(transaction=False)  # the other thread has other connections

        def send(loop: asyncio.AbstractEventLoop) -> Any:
            callers_loop.set(loop)  # async middleware runs there
            return sender.send_many(jobs)

        return await asyncio.to_thread(send, asyncio.get_running_loop())

    def check(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Raise what `send` would raise for these arguments. Sends nothing, and does not connect to the broker.

        Raises:
            TypeError, ValueError: As in `send`.
        """
        spec = self._spec
        writer = (spec.route or spec.find_route()).writer
        writer.line(args, kwargs)
        settings = spec.settings
        settings.destination(spec.ordering_key(args, kwargs))
        if settings.once is not None and settings.once.claims:
            settings.once.claim(spec.name, spec.function, writer, args, kwargs)

    def _check_many(self) -> None:
        """Raise ValueError if all jobs of `send_many` would have the same id or idempotency key."""
        settings = self._spec.settings
        if settings.id is not None:
            raise ValueError(
                f'cannot send many jobs of "{self.name}" with one id: only the first would be stored; '
                f"give each its own: {self.name}.send_many({self.name}.options(id=...).args(...) for ...)"
            )
        if settings.once is not None and settings.once.constant:
            raise ValueError(
                f'cannot send many jobs of "{self.name}" with one idempotency key: only the first would be stored; '
                "declare idempotency_key=PARAMETER or FUNCTION, or send each with its own"
            )

    def _given(self, job: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments of one job of `send_many`."""
        if isinstance(job, Args):
            if job.sender is not None and job.sender is not self:
                self._spec.accept(cast("Any", job.sender))
            return job.positional, job.keywords
        if isinstance(job, tuple):
            return cast("Any", job), {}
        raise TypeError(
            f'cannot send "{self.name}": each job must be a tuple of arguments or {self.name}.args(...), not '
            f"{type(job).__name__}; for one argument write (x,)"
        )

    def _each_prepared(self, jobs: Iterable[Any]) -> Iterator[OneSend]:
        """Run the middleware of each job of `send_many` when it is read."""
        return (self._prepared(job) for job in jobs)

    def _prepared(self, job: Any) -> OneSend:
        """Run the middleware of one job. Its id is the only option that it may have of its own."""
        if (chosen := _id_of(job)) is not None and job.sender.name == self.name:
            task = self.app.tasks.get(self.name, self)
            others = spec_of(job.sender).settings._replace(id=None)
            if others in (self._spec.settings, spec_of(task).settings):
                return spec_of(self.options(id=chosen)).prepared(job.positional, job.keywords)
        return self._spec.prepared(*self._given(job))

    def _prepared_many(self, jobs: Iterable[Any]) -> tuple[Iterator[OneSend] | None, Iterable[Args[Any]]]:
        """Run the middleware of many jobs while they are sent.

        Returns:
            The jobs one by one if middleware gives them ids, since each needs a message of its own. Otherwise None, and
            jobs that can share messages.
        """
        ones = self._each_prepared(jobs)
        try:
            first = next(ones, None)
        except BaseException as error:  # noqa: BLE001 - raised again where the jobs are read
            return None, _raising(error)
        if first is None:
            return None, ()
        each = itertools.chain((first,), ones)
        return (each, ()) if first.envelope.chosen_id else (None, map(self._sharing, each))

    def _sharing(self, one: OneSend) -> Args[Any]:
        """Return a job that can share a message."""
        if one.envelope.chosen_id:
            raise ValueError(
                f'cannot send "{self.name}": options or Middleware.sending set job.id for this job, but not for the '
                "first of the same send_many; set it for all of them or for none"
            )
        return Args(one.args, one.kwargs, None, one.fields)

    def __repr__(self) -> str:
        """Return the task's name and queue."""
        return f"<{type(self).__name__} {self.name} on {self.queue}>"
