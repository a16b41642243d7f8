"""`Sender`: how jobs of a task are sent."""

from __future__ import annotations

import itertools
import sys
from typing import TYPE_CHECKING, Any, ClassVar, Generic, ParamSpec, Protocol, TypeVar, TypeVarTuple, cast, overload

from leveret._base.blocking import warn_in_loop
from leveret._base.errors import Unsupported
from leveret._jobs.job import Job, Jobs, outcomes_of
from leveret._options.headers import NO_HEADERS, checked_headers, headers_field
from leveret._options.options import SendOptions, check_id, check_names, id_field
from leveret._options.settings import OneSend
from leveret._tasks.middleware import Outgoing, ended_queue, that_define
from leveret._tasks.publishing import load_all
from leveret.errors import SendManyError

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
    from typing import TypeAlias, Unpack

    from leveret._core import LineWriter
    from leveret._options.idempotency import Once
    from leveret._options.settings import Settings
    from leveret._tasks.publishing import SendingConnection
    from leveret._types.signature import Compiled

    _Route: TypeAlias = tuple[SendingConnection, LineWriter, Any, bool, str, int, bool, int]
    """App, writer, type of results, whether all jobs go alike, and of the settings: queue, delay in ms, whether results
    are wanted, shards. A tuple, because reading one attribute of the settings costs as much as unpacking it all."""

__all__ = ["Args", "Sender"]

P = ParamSpec("P")
R = TypeVar("R")
C = TypeVar("C", covariant=True)  # noqa: PLC0105 - the name says what it is elsewhere
Ts = TypeVarTuple("Ts")


class Args(Generic[P]):
    """The arguments of one job for `send_many` or a schedule, made by `task.args(…)`, checked like a call."""

    __slots__ = ("fields", "keywords", "positional", "sender")

    def __init__(
        self,
        positional: tuple[Any, ...],
        keywords: dict[str, Any],
        sender: Sender[P, Any] | None = None,
        fields: str = "",
    ) -> None:
        """Called by `task.args`. Do not call it directly."""
        self.positional = positional
        self.keywords = keywords
        self.sender = sender
        self.fields = fields
        """More members of the job's line. For this package's own use."""


def _raising(error: BaseException) -> Iterator[Args[Any]]:
    """Return an iterator that raises an error when its first job is read."""

    def fail(_: None) -> Args[Any]:
        raise error

    return map(fail, (None,))


class _Positional(Protocol[*Ts, C]):
    def _fn(self, *args: *Ts) -> C: ...


class Sender(Generic[P, C]):
    """Sends jobs of one task with fixed settings. `Task` is one, and `options` returns others. Thread-safe."""

    native: ClassVar[bool] = False
    """Whether C++ runs the task. For this package's own use."""

    def __init__(
        self, owner: SendingConnection | Sender[P, C] | None, function: Callable[P, C], name: str, settings: Settings
    ) -> None:
        """Called by `app.task`, `app.native` and `options`."""
        self._owner = owner
        self._compiled: Compiled | None = None
        self._route: _Route | None = None
        self.function = function
        """The decorated function. For this package's own use."""
        self.settings = settings
        """How jobs are sent. For this package's own use."""
        self.name = name
        """The task's name."""
        self.middleware: tuple[Any, ...] = ()
        """The task's middleware, which runs inside the app's. For this package's own use."""
        self._sending: list[Any] = []
        """The middleware that wants to see each job before it is sent."""
        self.typed = True
        """Whether the function's annotations count. For this package's own use."""
        self._derived: list[tuple[Sender[P, C], Mapping[str, Any]]] = []
        """What `options` returned while the task had no app, and with which options."""

    @property
    def app(self) -> Any:
        """The `App` that sends the jobs. None for a task of `leveret.task` that no app has included yet."""
        owner = self._owner
        return owner.app if isinstance(owner, Sender) else owner

    @property
    def has_options(self) -> bool:
        """Whether `options` made it. For this package's own use."""
        return isinstance(self._owner, Sender)

    def _sending_app(self) -> SendingConnection:
        """Return the app. Raises Unsupported if there is none."""
        app: SendingConnection | None = self.app
        if app is None:
            load_all()
            app = self.app
        if app is None:
            module = self.function.__module__
            remedy = f'write App(include=["{module}"])'
            if module == "__main__":  # in a worker, `__main__` is another program
                remedy = "declare it with @app.task, or move it to a module of its own and include that in an app"
            raise Unsupported(f'cannot send "{self.name}": no app includes it; {remedy}')
        return app

    def _fn(self, *args: P.args, **kwargs: P.kwargs) -> C:
        """Run the function. Type checkers take the task's signature from here."""
        return self.function(*args, **kwargs)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> None:
            """Raise AttributeError, and say what to write instead of Celery's methods."""
            from leveret._base.celery_hints import method_instead_of

            remedy = method_instead_of(name, self.__dict__.get("name", "task"))
            text = f"{type(self).__name__!r} object has no attribute {name!r}{remedy}"
            raise AttributeError(text, name=name, obj=self)

    @property
    def queue(self) -> str:
        """The queue that the jobs are sent to."""
        return self.settings.queue

    def args(self, *args: P.args, **kwargs: P.kwargs) -> Args[P]:
        """Return the arguments of one job, for a schedule, or for `send_many` if jobs leave out or name arguments."""
        return Args(args, kwargs, self)

    def options(self, **options: Unpack[SendOptions]) -> Sender[P, C]:
        """Return a sender with other options: `task.options(delay=60).send(…)`.

        Args:
            **options: How the jobs are sent: `queue`, `delay`, `priority`, `headers` and the other keys of
                `SendOptions`. None leaves an option as it is.

        Raises:
            TypeError: If an option is unknown, or a value has the wrong type.
            ValueError: If a value is out of range, such as a negative delay.
        """
        try:
            check_names(options, SendOptions.__optional_keys__, "there is no option")
            settings = self.settings.changed(**options)
        except (TypeError, ValueError) as error:
            raise type(error)(f'cannot send "{self.name}" with these options: {error}') from None
        sender: Sender[P, C]
        if self.native:
            sender = _NativeSender(self, self.function, self.name, settings)
        else:
            sender = Sender(self, self.function, self.name, settings)
        sender.middleware, sender.typed = self.middleware, self.typed
        sender._compiled = self._compiled
        if self.app is None:
            self._derived.append((sender, options))
        return sender

    def settle(self, name: str, settings: Settings) -> None:
        """Take the name and the settings that its app gives a task. For this package's own use."""
        self.name, self.settings = name, settings
        self._compiled = self._route = None
        derived, self._derived = self._derived, []
        for sender, given in derived:
            sender.middleware, sender.typed = self.middleware, self.typed
            sender.settle(name, settings.changed(**given))

    @overload
    def send(self: Sender[P, Coroutine[Any, Any, R]], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    def send(self: Sender[P, R], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    def send(self, *args: Any, **kwargs: Any) -> Any:
        """Send one job. When this returns, the broker has stored it.

        Other Python threads run while this waits for the broker. An event loop does not: write `await send_async(…)` in
        coroutines.

        Raises:
            TypeError: If the arguments do not match the signature, or cannot be written as JSON. Nothing was sent.
            ValueError: If a value cannot be sent exactly, such as NaN or an integer above 2^64. Nothing was sent.
            BrokerUnavailable: If the broker cannot be reached.
            PublishRefused: If the broker refused the job.
            PublishUnknown: If the broker did not answer in time (`publish_deadline`). The job may or may not be stored.
            Unsupported: If the job has an idempotency key and the broker cannot store it: RabbitMQ without `results=`.
            Closed: If the app was closed.
        """
        warn_in_loop("send_async")
        app, writer, returns, each_alike, queue, delay_ms, want_results, shards = self._route or self._find_route()
        settings = self.settings
        if not each_alike:
            one = self.prepared(args, kwargs)
            client = app.client()
            sent = client.send(
                writer,
                args,
                kwargs,
                one.queue,
                one.delay_ms,
                want_results,
                one.claim,
                one.shards,
                one.fields,
                one.chosen_id,
            )
            return app.sends.job(app, client, self.name, settings._replace(queue=one.queue), returns, *sent)
        client = app.client()
        message, line, jobs = client.send(writer, args, kwargs, queue, delay_ms, want_results, None, shards)
        if want_results:
            return app.sends.job(app, client, self.name, settings, returns, message, line, jobs)
        job: Job[Any] = Job((app, client, self.name, settings, returns, message, jobs), 0, line)
        return job

    @overload
    async def send_async(self: Sender[P, Coroutine[Any, Any, R]], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    @overload
    async def send_async(self: Sender[P, R], *args: P.args, **kwargs: P.kwargs) -> Job[R]: ...
    async def send_async(self, *args: Any, **kwargs: Any) -> Any:
        """Do what `send` does, without blocking the event loop.

        Jobs that coroutines send at the same time share messages, so thousands of them cost little more than one.
        Cancelling the coroutine does not cancel the job.
        """
        app, writer, returns, each_alike, queue, delay_ms, _, shards = self._route or self._find_route()
        if app.eager:
            return self.send(*args, **kwargs)
        settings = self.settings
        if each_alike:
            one = OneSend(writer, args, kwargs, queue, delay_ms, None, shards)
        else:
            one = self.prepared(args, kwargs)
            settings = settings._replace(queue=one.queue)
        sends = app.sends.of_loop()
        client = app.connected
        if client is None or sends.connecting:
            client = await sends.connect(app)
        return await sends.send(app, client, one, self.name, settings, returns)

    @overload
    def send_many(self: Sender[P, Coroutine[Any, Any, R]], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    def send_many(self: Sender[P, R], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    def send_many(self: _Positional[*Ts, Coroutine[Any, Any, R]], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    @overload
    def send_many(self: _Positional[*Ts, R], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    def send_many(self, jobs: Any, /) -> Any:
        """Send many jobs in large messages. When this returns, the broker has stored all of them.

        Args:
            jobs: An iterable of argument tuples, or of what `task.args(…)` returns. It is read while jobs are sent, so
                it may be longer than memory.

        Raises:
            SendManyError: If a job could not be sent, or the iterable raised an exception. All jobs before `index` are
                stored, and none after it. `__cause__` is the error that `send` would raise. Jobs with ordering keys go
                to several queues: there the message says how many jobs after `index` are stored.
            TypeError: If `jobs` is not iterable.
            Closed: If the app was closed.
        """
        warn_in_loop("send_many_async")
        app, writer, returns, *_ = self._route or self._find_route()
        settings = self.settings.timed()
        if settings.id is not None:
            raise ValueError(
                f'cannot send many jobs of "{self.name}" with one id: only the first would be stored; '
                "send each with its own, or set job.id in Middleware.sending"
            )
        client = app.client()
        behind = 0
        places: bytes | None = None
        stored = False
        ones: Iterator[OneSend] | None = None
        if settings.once is not None and settings.once.claims:
            self._check(settings.once)
            ones = (self.prepared(*self._given(job)) for job in jobs)
        elif self._sending:
            ones, jobs = self._prepared_many(jobs)
        if ones is not None:
            stored = True
            from leveret._tasks.publishing import send_once

            accepted, failed, raised, behind = send_once(client, ones, want_results=settings.want_results)
        elif settings.ordered:
            key = settings.key_of(self.name)
            accepted, places, failed, raised, behind = client.send_many_keyed(
                writer, jobs, Args, self, key, settings.queue, settings.delay_ms, settings.want_results
            )
            settings = settings._replace(queue="")  # several
        else:
            accepted, failed, raised = client.send_many(
                writer, jobs, Args, self, settings.queue, settings.delay_ms, settings.want_results, settings.shards
            )
        outcomes = outcomes_of(app, client, self.name, settings, returns, accepted, stored=stored)
        sent: Jobs[Any] = Jobs(outcomes, places)
        if failed is None and raised is None:
            return sent
        if failed is None and raised is not None and not isinstance(raised, Exception):
            raise raised  # Ctrl-C and the like
        cause = failed or raised
        index = len(sent)
        after = f"and {behind} jobs with other keys after it" if behind else "and none after it"
        raise SendManyError(
            f'cannot send job {index} of "{self.name}" (counted from 0): {cause}; the {index} jobs before it are '
            f"stored, {after}",
            index,
            sent,
        ) from cause

    @overload
    async def send_many_async(self: Sender[P, Coroutine[Any, Any, R]], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    async def send_many_async(self: Sender[P, R], jobs: Iterable[Args[P]], /) -> Jobs[R]: ...
    @overload
    async def send_many_async(
        self: _Positional[*Ts, Coroutine[Any, Any, R]], jobs: Iterable[tuple[*Ts]], /
    ) -> Jobs[R]: ...
    @overload
    async def send_many_async(self: _Positional[*Ts, R], jobs: Iterable[tuple[*Ts]], /) -> Jobs[R]: ...
    async def send_many_async(self, jobs: Any, /) -> Any:
        """Do what `send_many` does, without blocking the event loop. Another thread reads `jobs`."""
        import asyncio

        return await asyncio.to_thread(self.send_many, jobs)

    def check(self, *args: P.args, **kwargs: P.kwargs) -> None:
        """Raise what `send` would raise for these arguments. Sends nothing, and does not connect to the broker.

        Raises:
            TypeError, ValueError: As in `send`.
        """
        writer = (self._route or self._find_route())[1]
        writer.line(args, kwargs)
        settings = self.settings.placed(self.name, args, kwargs)
        if settings.once is not None and settings.once.claims:
            settings.once.claim(self.name, self.function, writer, args, kwargs)

    def outgoing(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], headers: Mapping[str, Any], queue: str
    ) -> Outgoing | None:
        """Run `Middleware.sending` for a job that is about to be sent. For this package's own use.

        Returns:
            The changed job, with headers that can be sent. None if no middleware defines `sending`.
        """
        if self._route is None:
            self._find_route()
        if not self._sending:
            return None
        job = Outgoing(self.settings.id, self.name, queue, args, kwargs, dict(headers))
        for each in self._sending:
            each.sending(job)
        try:
            job.headers = dict(checked_headers(job.headers))
            if job.id is not None:
                check_id(job.id)
        except (TypeError, ValueError) as error:
            raise type(error)(f'cannot send "{self.name}": {error}') from None
        return job

    def address(self) -> tuple[str, int]:
        """Return the queue for notices of finished jobs (empty if none), and the crash limit (0 for the default).

        For this package's own use.
        """
        return ended_queue([*self._sending_app().middleware, *self.middleware]) or "", self.settings.max_crashes

    def prepared(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> OneSend:
        """Run a job's middleware, and return what is sent. Raises as `send`. For this package's own use."""
        writer = (self._route or self._find_route())[1]
        settings = self.settings.placed(self.name, args, kwargs)
        chosen, fields = settings.id, ""
        if self._sending:
            writer.line(args, kwargs)  # middleware never sees a job that cannot be sent
            job = self.outgoing(args, kwargs, settings.headers, self.settings.queue)
            if job is not None:
                chosen, fields = job.id, headers_field(job.headers)
        if chosen is not None:
            fields += id_field(chosen)
        claim = None
        if settings.once is not None and settings.once.claims:
            claim = settings.once.claim(self.name, self.function, writer, args, kwargs)
        return OneSend(
            writer, args, kwargs, settings.queue, settings.delay_ms, claim, settings.shards, fields, chosen or ""
        )

    def accept(self, other: Sender[..., Any]) -> None:
        """Raise ValueError if `send_many` would drop something of arguments that another sender made.

        For this package's own use.
        """
        if other.name != self.name:
            raise ValueError(
                f'cannot send "{self.name}" with arguments of "{other.name}": pass {self.name}.args(...), or send '
                "them with their own task"
            )
        if other.has_options:
            raise ValueError(
                f'cannot send "{self.name}" with options for single jobs: send each with its own, or write '
                f"{self.name}.options(...).send_many(...) for all of them"
            )

    def _check(self, once: Once) -> None:
        """Raise ValueError if all jobs would have the same key."""
        if once.constant:
            raise ValueError(
                f'cannot send many jobs of "{self.name}" with one idempotency key: only the first would be stored; '
                "declare idempotency_key=PARAMETER or FUNCTION, or send each with its own"
            )

    def _given(self, job: Any) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments of one job of `send_many`."""
        if isinstance(job, Args):
            if job.sender is not None and job.sender is not self:
                self.accept(cast("Any", job.sender))
            return job.positional, job.keywords
        if isinstance(job, tuple):
            return cast("Any", job), {}
        raise TypeError(
            f'cannot send "{self.name}": each job must be a tuple of arguments or {self.name}.args(...), not '
            f"{type(job).__name__}; for one argument write (x,)"
        )

    def _prepared_many(self, jobs: Iterable[Any]) -> tuple[Iterator[OneSend] | None, Iterable[Args[Any]]]:
        """Run the middleware of many jobs while they are sent.

        Returns:
            The jobs one by one if middleware gives them ids, since each needs a message of its own. Otherwise None, and
            jobs that can share messages.
        """
        ones = (self.prepared(*self._given(job)) for job in jobs)
        try:
            first = next(ones, None)
        except BaseException as error:  # noqa: BLE001 - raised again where the jobs are read
            return None, _raising(error)
        if first is None:
            return None, ()
        each = itertools.chain((first,), ones)
        return (each, ()) if first.chosen_id else (None, map(self._sharing, each))

    def _sharing(self, one: OneSend) -> Args[Any]:
        """Return a job that can share a message."""
        if one.chosen_id:
            raise ValueError(
                f'cannot send "{self.name}": Middleware.sending set job.id for this job, but not for the first of the '
                "same send_many; set it for all of them or for none"
            )
        return Args(one.args, one.kwargs, None, one.fields)

    def compiled(self) -> Compiled:
        """Return the signature, compiled at the first use: annotations may name types defined after the task.

        For this package's own use.
        """
        compiled = self._compiled
        if compiled is None:
            from leveret._types.signature import compile_signature

            compiled = compile_signature(self.function, self.name, native=self.native, typed=self.typed)
            self._compiled = compiled
            self._warn_if_nested()
        return compiled

    def compile_as(self, compiled: Compiled) -> None:
        """Set the signature of a task of which only the name is known. For this package's own use."""
        self._compiled = compiled

    def _warn_if_nested(self) -> None:
        """Log a warning if the function is nested: workers in other processes may not find it."""
        app = self.app
        if self.native or "<locals>" not in self.function.__qualname__ or "leveret.worker" in sys.modules:
            return
        if app is not None and not app.broker_url().startswith("memory:"):
            import logging  # not at the top: `import leveret` imports this module

            logging.getLogger("leveret").warning(
                'the task "%s" is defined inside a function. Workers do not have it, unless that function is called '
                "when they import the module, and its jobs are never run. Define it at the top level of the module",
                self.name,
            )

    def _find_route(self) -> _Route:
        """Collect what each `send` needs, at the first one. It never changes, because a task keeps its app."""
        app = self._sending_app()
        compiled = self.compiled()
        s = self.settings
        around = [*app.middleware, *self.middleware]
        self._sending = that_define("sending", around)
        # What middleware may change is written for each job.
        writer = (s._replace(headers=NO_HEADERS) if self._sending else s).writer(compiled, ended_queue(around) or "")
        each_alike = not (
            s.ordered or s.once or s.at_ms is not None or s.id is not None or s.priority != "normal" or self._sending
        )
        self._route = route = (app, writer, compiled.returns, each_alike, s.queue, s.delay_ms, s.want_results, s.shards)
        return route

    def __repr__(self) -> str:
        """Return the task's name and queue."""
        return f"<{type(self).__name__} {self.name} on {self.queue}>"


class _NativeSender(Sender[P, C]):
    """Sends jobs of a native task with settings of their own."""

    native = True
