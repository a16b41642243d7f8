"""`Spec`: what Leveret knows of a task. `Task` and `Sender` show users a small part of it."""

from __future__ import annotations

import sys
from operator import attrgetter, is_
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Protocol

from leveret._base.errors import Unsupported
from leveret._options.headers import NO_HEADERS, checked_headers
from leveret._options.options import check_id, stored_id
from leveret._options.settings import NO_POLICY, OneSend
from leveret._tasks.current_job import current_job
from leveret._tasks.middleware import Outgoing, ended_queue, that_define
from leveret._tasks.publishing import connection_of, including, load_all

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from weakref import WeakKeyDictionary

    from leveret._core import Envelope, LineWriter
    from leveret._jobs.connection import Connection
    from leveret._options.settings import Policy, Settings
    from leveret._tasks.cron import When
    from leveret._tasks.publishing import Connected, SendingConnection
    from leveret._types.signature import Compiled


class _Route(NamedTuple):
    """What each send of a task needs."""

    connection: SendingConnection
    writer: LineWriter
    returns: Any
    """The type of results."""
    ended: str
    """The queue for notices of finished jobs. Empty if there are none."""


class _Sender(Protocol):
    _spec: Spec


spec_of: Callable[[_Sender], Spec] = attrgetter("_spec")
"""Returns the spec of a task, or of what its `options` returned."""


class Spec:
    """A task's function and settings, or the same with other options. Thread-safe."""

    imports_as_workers_do: ClassVar[bool] = False
    """Whether this process imports apps by name. Workers then have all tasks that it declares outside of jobs."""
    native = False
    """Whether C++ runs the task."""
    typed = True
    """Whether the function's annotations count."""
    middleware: tuple[Any, ...] = ()
    """The task's middleware, which runs inside the app's."""
    sending: Sequence[Any] = ()
    """The middleware that wants to see each job before it is sent. Known once there is a route."""
    route: _Route | None = None
    envelope: Envelope | None = None
    """Set with the route if all jobs go alike, so that none has to be `prepared`."""
    derived: WeakKeyDictionary[Spec, tuple[Spec, Mapping[str, Any]]] | None = None
    """All that `options` has made of a task whose app may change, each with its origin and its options."""
    _compiled: Compiled | None = None

    # These are set for declared tasks only.
    place: str
    """The file and line of the function."""
    given: Mapping[str, Any]
    """The settings of its declaration."""
    declared_in_job = False
    """Known only with `imports_as_workers_do`."""
    policy: Policy = NO_POLICY
    """How workers run it."""
    schedule: tuple[When, ...] = ()
    """When its jobs are sent automatically."""

    def __init__(
        self, owner: Connected | Spec | None, function: Callable[..., Any], name: str, settings: Settings
    ) -> None:
        """Create it. `owner` is the app, if there is one yet, or the spec that `options` makes this one from."""
        self._owner = owner
        self.function = function
        self.name = name
        self.settings = settings
        if isinstance(owner, Spec):
            self.native, self.typed, self.middleware = owner.native, owner.typed, owner.middleware
            self._compiled, self.derived = owner._compiled, owner.derived  # noqa: SLF001 - a Spec
        elif self.imports_as_workers_do and "leveret._core" in sys.modules:
            self.declared_in_job = current_job(None) is not None

    @property
    def app(self) -> Any:
        """The `App` that sends the jobs. None for a task of `leveret.task` that no app has included yet."""
        owner = self._owner
        return owner.app if isinstance(owner, Spec) else owner

    @property
    def has_options(self) -> bool:
        """Whether `options` made it."""
        return isinstance(self._owner, Spec)

    def all_middleware(self) -> list[Any]:
        """Return the app's middleware, then the task's own."""
        app = self.app
        return [*(() if app is None else connection_of(app).middleware), *self.middleware]

    def bind(self, app: Connected) -> None:
        """Set the app of a task that was declared with `leveret.task`. Raises ValueError if an open app has it."""
        if self.app is not None and self.app is not app and not connection_of(self.app).is_closed:
            raise ValueError(
                f'cannot include "{self.name}" ({self.place}) in {app!r}: {self.app!r} includes it already; '
                "a task has one app at a time: call close() of that app first, or import it where you need it"
            )
        self._owner = app

    def _including_app(self) -> Any:
        load_all(self.function.__module__)
        return self.app

    def _connection(self) -> SendingConnection:
        """Return the app's connection. Raises Unsupported if there is no app."""
        app = self.app
        if app is None:
            from leveret._base.lazy_imports import find_through_callers

            app = find_through_callers(self._including_app)
        if app is None:
            module = self.function.__module__
            remedy = f'write App(include=["{module}"])'
            if module == "__main__":  # in a worker, `__main__` is another program
                remedy = "declare it with @app.task, or move it to a module of its own and include that in an app"
            raise Unsupported(f'cannot send "{self.name}": no app includes it; {remedy}')
        return connection_of(app)

    def worker_connection(self) -> Connection:
        """Return the connection to the broker from which this process's worker takes the task's jobs."""
        own = self._connection()
        return own.of_worker or own

    def returns_of(self, task: str) -> Any:
        """Return the type of the results of another task at that broker. Any if no app of this process has the task."""
        apps: list[Any] = [self.app, *including]
        url = self.worker_connection().broker_url()
        known = (app.tasks[task] for app in apps if task in app.tasks and connection_of(app).broker_url() == url)
        declared = next(known, None)
        return Any if declared is None else spec_of(declared).compiled().returns

    def settle(self, name: str, settings: Settings) -> None:
        """Take the name and the settings that its app gives a task."""
        self.name, self.settings = name, settings
        self._compiled = self.route = self.envelope = None
        if self.derived is None or self.has_options:
            return
        for reference in self.derived.keyrefs():  # a copy, in which each spec comes after its origin
            if (spec := reference()) is not None:
                origin, given = self.derived[spec]
                spec.middleware, spec.typed = self.middleware, self.typed
                spec.settle(name, origin.settings.changed(**given))

    def outgoing(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], headers: Mapping[str, Any], queue: str
    ) -> Outgoing | None:
        """Run `Middleware.sending` for a job that is about to be sent.

        Returns:
            The changed job, with headers that can be sent. None if no middleware defines `sending`.
        """
        if self.route is None:
            self.find_route()
        if not self.sending:
            return None
        job = Outgoing(self.settings.id, self.name, queue, args, kwargs, dict(headers))
        for each in self.sending:
            if hasattr(pending := each.sending(job), "__await__"):
                self._wait_for(pending)
        return self._checked(job)

    def _wait_for(self, pending: Any) -> None:
        """Run an async `sending` for a caller that cannot await it."""
        from leveret._base.awaiting import awaited, loop_for_sending  # not at the top: it imports asyncio

        loop = loop_for_sending(self.app)
        if loop is None:
            pending.close()
            raise RuntimeError(
                f'cannot send "{self.name}" here: its async middleware needs the event loop that this call blocks; '
                f"use: await {self.name}.send_async(…)"
            )
        current_job(None)  # puts the job into the context, where the loop's thread finds it
        awaited(pending, loop)

    def _checked(self, job: Outgoing) -> Outgoing:
        """Return a job after its middleware. Raises TypeError or ValueError if its headers or its id cannot be sent."""
        try:
            job.headers = dict(checked_headers(job.headers))
            if job.id is not None:
                job.id = check_id(job.id)
        except (TypeError, ValueError) as error:
            raise type(error)(f'cannot send "{self.name}": {error}') from None
        return job

    def address(self) -> tuple[str, int]:
        """Return the queue for notices of finished jobs (empty if none), and the crash limit (0 for the default)."""
        around = [*self._connection().middleware, *self.middleware]
        return ended_queue(around, self.app) or "", self.settings.max_crashes

    def ordering_key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str | None:
        """Return a job's ordering key. None if the task is not ordered."""
        return self.settings.key_of(self.name)(args, kwargs) if self.settings.ordered else None

    def prepared(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> OneSend:
        """Run a job's middleware, and return what is sent. Raises as `send`."""
        route = self.route or self.find_route()
        if self.envelope is not None:
            return OneSend(route.writer, args, kwargs, self.envelope)
        key = self.ordering_key(args, kwargs)
        job = None
        if self.sending:
            route.writer.line(args, kwargs)  # middleware never sees a job that cannot be sent
            job = self.outgoing(args, kwargs, self.settings.headers, self.settings.queue)
        return self._one_send(route, args, kwargs, key, job)

    async def prepared_async(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> OneSend:
        """Do what `prepared` does, and await async middleware in the caller's task."""
        route = self.route or self.find_route()
        key = self.ordering_key(args, kwargs)
        job = None
        if self.sending:
            route.writer.line(args, kwargs)
            job = Outgoing(self.settings.id, self.name, self.settings.queue, args, kwargs, dict(self.settings.headers))
            for each in self.sending:
                if hasattr(pending := each.sending(job), "__await__"):
                    await pending
            self._checked(job)
        return self._one_send(route, args, kwargs, key, job)

    def _one_send(
        self, route: _Route, args: tuple[Any, ...], kwargs: dict[str, Any], key: str | None, job: Outgoing | None
    ) -> OneSend:
        """Return what is sent. `job` is what middleware has made of it, if there is any."""
        settings = self.settings
        fields: dict[str, Any] = {"headers": job.headers} if job is not None and job.headers else {}
        chosen = settings.id if job is None else job.id
        if chosen is not None:
            fields["id"] = stored_id(chosen)
        claim = None
        if settings.once is not None and settings.once.claims:
            claim = settings.once.claim(self.name, self.function, route.writer, args, kwargs)
        return OneSend(route.writer, args, kwargs, settings.envelope(route.ended, key, claim, chosen or ""), fields)

    def accept(self, sender: _Sender) -> None:
        """Raise ValueError if `send_many` would drop something of arguments that a sender made.

        `bindings/send_many.cpp` calls it too.
        """
        other = spec_of(sender)
        if other is self:
            return
        if other.name != self.name:
            raise ValueError(
                f'cannot send "{self.name}" with arguments of "{other.name}": pass {self.name}.args(...), or send '
                "them with their own task"
            )
        if other.has_options:
            raise ValueError(
                f'cannot send "{self.name}" with options for single jobs: send each with its own, or write '
                f"{self.name}.options(...).send_many(...) for all of them; ids may differ if the first job has one"
            )

    def compiled(self) -> Compiled:
        """Return the signature, compiled at the first use: annotations may name types defined after the task."""
        compiled = self._compiled
        if compiled is None and isinstance(self._owner, Spec):
            compiled = self._compiled = self._owner.compiled()  # a task may be sent only through `options`
        elif compiled is None:
            from leveret._types.signature import compile_signature

            compiled = compile_signature(self.function, self.name, native=self.native, typed=self.typed)
            self._compiled = compiled
            self._warn_if_nested()
        return compiled

    def compile_as(self, compiled: Compiled) -> None:
        """Set the signature of a task of which only the name is known."""
        self._compiled = compiled

    def _warn_if_nested(self) -> None:
        """Log a warning if the function is nested: workers in other processes may not find it."""
        app = self.app
        if self.native or "<locals>" not in self.function.__qualname__ or "leveret.worker" in sys.modules:
            return
        if self.imports_as_workers_do and not self.declared_in_job:
            return
        if app is not None and not connection_of(app).broker_url().startswith("memory:"):
            import logging  # not at the top: `import leveret` imports this module

            logging.getLogger("leveret").warning(
                'the task "%s" is defined inside a function. Workers do not have it, unless that function is called '
                "when they import the module, and its jobs are never run. Define it at the top level of the module",
                self.name,
            )

    def find_route(self) -> _Route:
        """Collect what each `send` needs, at the first one. It changes only with the task's app."""
        connection = self._connection()
        compiled = self.compiled()
        s = self.settings
        owner = self._owner
        if s.transaction and isinstance(owner, Spec) and all(map(is_, s[:-1], owner.settings, strict=False)):
            # Only the transaction differs, as it does for each request.
            route = owner.route or owner.find_route()
            self.sending, self.route = owner.sending, route
            return self.route
        around = [*connection.middleware, *self.middleware]
        self.sending = that_define("sending", around)
        # What middleware may change is written for each job.
        fixed = s._replace(headers=NO_HEADERS) if self.sending else s
        route = _Route(connection, fixed.writer(compiled), compiled.returns, ended_queue(around, self.app) or "")
        differ = s.ordered or s.once or s.priority != "normal" or s.id is not None or s.transaction or self.sending
        self.envelope = None if differ else s.envelope(route.ended)
        self.route = route
        return route
