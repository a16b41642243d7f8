"""The `leveret.App` below a Celery app: its broker, and a task of Leveret's for each of the app's."""

from __future__ import annotations

import math
import re
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from functools import partial
from os import environ, getpid
from typing import TYPE_CHECKING, Any
from uuid import NAMESPACE_OID, uuid5

import leveret
from leveret._base import config
from leveret._base.job_ids import Label, is_made, shown_id, split_id
from leveret._jobs.states import UNSEEN
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import registry_of
from leveret._tasks.spec import spec_of
from leveret._types.annotations import signature_of
from leveret.celery import _flows, _periodic, _running, _walking, signals
from leveret.celery._abandoned import Abandoned
from leveret.celery._failures import revoked
from leveret.celery._imports import import_if_there
from leveret.celery._noting import doctor_goes_on
from leveret.celery._refusals import refusal
from leveret.celery._routes import routed
from leveret.celery._sending import HEADER, MOST_RETRIES, level_of, sender_for
from leveret.celery._settings import as_seconds
from leveret.celery._state import process, stored_id

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Generator, Iterable

    from leveret._admin.jobs.stored import Job

KEEP_DEAD = timedelta(days=30)
_AT_ONCE = 1000
_AFTER_REPORT, _REPORTED_JOBS = 10, 100
"""Twice the seconds between a worker's reports, and the most running jobs in one: see worker_report.hpp."""
_PLAIN = {"hard_limit", "headers", "ignore_result", "max_retries", "priority", "queue"}
"""The options that are the same for many jobs of a task."""
_BROKERS = {"amqp", "amqps", "memory", "postgres", "postgresql", "sqlite"}
_STORES = {"postgres", "postgresql", "redis", "rediss", "sqlite"}
_TLS_FILES = {"ca_certs": "cacertfile", "certfile": "certfile", "keyfile": "keyfile"}
_CHOOSE = "use postgresql://host/database, amqp://host for RabbitMQ, or sqlite:///jobs.db on one machine"


def _plain(url: str) -> tuple[str, str]:
    """Return the scheme of a URL, and the URL without the names of Celery's drivers."""
    scheme, mark, rest = url.partition("://")
    scheme = re.sub(r"^(db\+|sqla\+|sqlalchemy\+|py(?=amqp))|\+(psycopg2?|pysqlite)$", "", scheme)
    if scheme.startswith("amqp"):
        rest = re.sub(r"//(?=$|\?)", "/%2F", rest, count=1)  # Celery writes the default virtual host as //
    return scheme, scheme + mark + rest


def _with_tls(url: str, use_ssl: Any, login_method: str | None) -> str:
    """Return a URL with what `broker_use_ssl` and `broker_login_method` say. Raises Unsupported."""
    from urllib.parse import quote

    if not url.startswith("amqp"):
        if use_ssl and url.startswith("postgres"):
            raise refusal("broker_use_ssl with PostgreSQL", remedy="write sslmode=verify-full into broker_url")
        return url
    given: dict[str, Any] = dict(use_ssl) if hasattr(use_ssl, "keys") else {}
    added = [f"{name}={quote(str(path))}" for key, name in _TLS_FILES.items() if (path := given.pop(key, None))]
    if given.pop("cert_reqs", None) == 0:  # ssl.CERT_NONE
        added.append("verify=none")
    if others := [key for key, value in given.items() if value and key != "ssl_version"]:
        remedy = "leave it out; Leveret uses TLS 1.2 or newer, and checks the name of the host in broker_url"
        raise refusal(f"{others[0]} in broker_use_ssl", remedy=remedy)
    if login_method:
        added.append(f"auth_mechanism={login_method.replace('AMQPLAIN', 'PLAIN')}")
    # In front, because the parameters behind results= may be those of the store.
    address, *query = re.split(r"\?(?=\w+=)", re.sub(r"^amqp:", "amqps:", url) if use_ssl else url, maxsplit=1)
    return f"{address}?{'&'.join(added + query)}" if added or query else address


def _limit_of(task: Any) -> Any:
    """Return the limit for a task's `rate_limit`. As in Celery, starts are spread evenly, except within a second."""
    count, _, unit = str(task.rate_limit or 0).partition("/")
    try:
        rate = float(count) / {"": 1, "s": 1, "m": 60, "h": 3600}[unit]
    except KeyError, ValueError:
        raise ValueError(f'invalid rate_limit {task.rate_limit!r} of "{task.name}": write 10/s, 10/m or 10/h') from None
    return leveret.at_most(math.ceil(rate), per=math.ceil(rate) / rate) if rate else None


def _mark_of(job: str, fact: str = "revoked") -> str:
    """Return the id of the cancelled job that says that this one was `revoked`, or that it was `unsent` then."""
    return f"{fact}-{uuid5(NAMESPACE_OID, job).hex}"


def refusal_of_steps() -> leveret.Unsupported:
    """Return the error for a broker that cannot keep a job that waits."""
    return refusal(
        "chains, chords, links, replace and retries with other options on RabbitMQ without a database",
        remedy="set result_backend to postgresql://host/database, or to sqlite:///path on one machine",
    )


@contextmanager
def _process_signals() -> Generator[None]:
    """Send the signals of a process that runs jobs. As in Celery, a pool of threads has none of its own."""
    main = getattr(getattr(sys.modules["__main__"], "__spec__", None), "name", "")
    is_worker = process.command != "beat" and main != "leveret._programs.scheduler"
    quiet = not is_worker or process.pool == "threads"
    if not quiet:
        if (billiard := import_if_there("billiard")) is not None:  # programs choose their GPU by this number
            billiard.current_process().index = int(environ.get(config.PROCESS_NUMBER, "0"))
        signals.worker_process_init.send(None)
    if is_worker and process.is_first("ready"):
        signals.worker_ready.send(process.worker)
    try:
        yield
    finally:
        if not quiet:
            signals.worker_process_shutdown.send(None, pid=getpid(), exitcode=0)


def lifespan_around(own: Callable[[Any], Any] | None) -> Callable[[Any], Any]:
    """Return a lifespan that sends the signals of a worker's process inside another lifespan, if there is one."""

    @contextmanager
    def plain(outer: Any) -> Generator[None]:
        with outer, _process_signals():
            yield

    @asynccontextmanager
    async def awaited(outer: Any) -> AsyncGenerator[None]:
        async with outer:
            with _process_signals():
                yield

    def lifespan(app: Any) -> Any:
        if own is None:
            return _process_signals()
        made = own(app)
        return awaited(made) if hasattr(made, "__aenter__") else plain(made)

    return lifespan


class Broker:
    """Makes the `leveret.App` at its first use, and declares the tasks there. Thread-safe."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._lock = threading.RLock()
        self._native: leveret.App | None = None
        self._made_for: object = None
        self._declared: set[str] = set()
        self._own_queues: set[str] = set()
        self._senders: dict[str, tuple[dict[str, Any], Any]] = {}
        self.find_site: Callable[[], leveret.App] | None = None
        """Returns the app of the Django site, which is then used instead."""

    @property
    def name(self) -> str:
        """The app's name, as Leveret allows it."""
        return re.sub(r"[^A-Za-z0-9_-]", "-", self._app.main or "celery")[:64]

    @property
    def keeps_results(self) -> bool:
        """Whether jobs have results. As in Celery, they have none without a `result_backend`."""
        return bool(self._app.conf.result_backend)

    def url(self) -> str:
        """Return the broker's URL for Leveret, with its store. Raises Unsupported if it cannot be used."""
        conf = self._app.conf
        if not conf.broker_url:
            of_site = ', or LEVERET = {"database": "default"} for the site\'s own PostgreSQL' if self.find_site else ""
            what = f'the app "{self._app.main or "__main__"}" without a broker'
            where = f" in {environ.get('DJANGO_SETTINGS_MODULE', 'the settings')}" if self.find_site else ""
            raise refusal(what, remedy=f"set broker_url{where}{of_site}; {_CHOOSE}")
        scheme, url = _plain(str(conf.broker_url))
        if scheme not in _BROKERS or not isinstance(conf.broker_url, str) or ";amqp" in url:
            kind = "several URLs" if scheme in _BROKERS or not isinstance(conf.broker_url, str) else scheme
            raise refusal(f"{kind} as the broker", remedy=f"Leveret cannot keep its jobs there; {_CHOOSE}")
        url = _with_tls(url, conf.broker_use_ssl, conf.broker_login_method)
        kind, store = self.store()
        if not scheme.startswith("amqp") or kind not in _STORES or "results=" in url:
            return url
        from urllib.parse import quote

        return f"{url}{'&' if '?' in url else '?'}results={quote(store, safe='/:')}"

    def store(self) -> tuple[str, str]:
        """Return the scheme and the URL of `result_backend`. Raises Unsupported for other kinds of backends."""
        kind, store = _plain(str(self._app.conf.result_backend or "rpc://"))
        if kind not in _STORES | _BROKERS | {"cache+memory", "rpc"}:
            raise refusal(
                f"the result backend {kind}",
                remedy="set result_backend to the broker's URL, and result_expires to how long it should keep results",
            )
        return kind, store

    @property
    def native(self) -> leveret.App:
        """The app, with all tasks that are known by now. Another `broker_url` gives another app."""
        conf = self._app.conf
        tasks = self._app.tasks  # finalizes the app, before the lock is taken
        wanted = conf.broker_url, conf.result_backend, conf.broker_use_ssl
        with self._lock:
            if self.find_site is not None:
                native = self.find_site()
            elif self._native is not None and self._made_for == wanted:
                native = self._native
            else:
                native = leveret.App(self.url(), name=self.name, keep_dead=KEEP_DEAD, lifespan=lifespan_around(None))
                self._made_for = wanted
            self.declare(native, tasks)
            return native

    def release(self) -> None:
        """Give up the connection, unless it is that of a Django site."""
        if self._native is not None and self.find_site is None:
            connection_of(self._native).release()

    def declare(self, native: leveret.App, known: dict[str, Any] | None = None) -> None:
        """Give an app the tasks and the schedules that it does not have yet."""
        with self._lock:
            if native is not self._native:
                self._app.conf.check()
                self.store()
                self._give_defaults(native)
                registry_of(native).before_load = partial(self._declare_if_current, native)
                self._native, self._declared, self._own_queues, self._senders = native, set(), set(), {}
            tasks: dict[str, Any] = known or self._app.tasks
            if len(self._declared) != len(tasks):
                for name in sorted(tasks.keys() - self._declared):
                    with doctor_goes_on():
                        self._declare(native, tasks[name])
                    self._declared.add(name)
            if _flows.WALK not in native.tasks:
                self._declare_own(native)

    def _declare_if_current(self, native: leveret.App) -> None:
        """Threads may still load an app that another `broker_url` has replaced. That must not bring it back."""
        with self._lock:
            if native is self._native:
                self.declare(native)

    def _give_defaults(self, native: leveret.App) -> None:
        """Say how long results stay, and how long a send waits for a server. In a worker it may wait long."""
        conf = self._app.conf
        is_server = _plain(str(conf.broker_url))[0].startswith(("amqp", "postgres"))
        connection: Any = connection_of(native)
        in_worker = process.command or connection.in_worker
        if is_server and not in_worker and config.lookup("publish_deadline").source == config.DEFAULT:
            connection._publish_deadline = connection._publish_deadline or conf.seconds_to_send()  # noqa: SLF001 - a site's app is made before the settings are read
        if connection.seconds_to_keep() is None:
            connection.keep_finished = conf.seconds_to_keep()

    def load(self) -> leveret.App:
        """Import all tasks, declare the schedules, and return the app. Only workers and beat need that."""
        self._app.import_default_modules()
        native = self.native
        _periodic.declare(self._app, native)
        return native

    def tells_crashes_from_limits(self, task: Any) -> bool:
        """Tell whether a task with a hard limit runs again after its process has crashed.

        Leveret then retries after the limit as well. The next attempt looks the cause up, and ends the job.
        """
        if not (task.acks_late and task.reject_on_worker_lost) or self._native is None:
            return False
        return not connection_of(self._native).broker_url().startswith("amqp")

    def _declare(self, native: leveret.App, task: Any) -> None:
        app, name = self._app, task.name

        def handler(*args: Any, **kwargs: Any) -> Any:
            return _running.handle(app.tasks[name], args, kwargs)

        handler.__module__, handler.__qualname__ = type(task).__module__, name.rpartition(".")[2]
        vars(handler)["passes_to"] = task.run  # its parameters name the arguments in searches and for `--hide`
        own = dict(task.leveret or {})
        if own and not _running.overrides(task, "__call__"):  # keys and limits name the task's parameters
            vars(handler)["__signature__"] = signature_of(task.run)
        route = routed(app, name, {"queue": getattr(task, "queue", None), "priority": task.priority})
        hard = as_seconds(task.time_limit) or None
        expires = task.expires or app.conf.task_default_expires
        repeats = task.acks_late and (not hard or self.tells_crashes_from_limits(task))
        middleware: list[Any] = [_running.Ids(task), *own.pop("middleware", ())]
        settings: dict[str, Any] = {
            "queue": route["queue"],
            "priority": level_of(app.conf, route.get("priority")),
            "expires": expires if isinstance(expires, (int, float, timedelta)) else None,
            "hard_limit": hard,
            "limit": None if app.conf.worker_disable_rate_limits else _limit_of(task),
            "typed": False,
            "max_crashes": None if task.acks_late else 1,
            "max_retries": MOST_RETRIES if repeats else 0,  # only for crashes
            "reject_on": BaseException if repeats else None,
            "backoff": partial(_running.backoff_after, task) if repeats and getattr(task, "retry_backoff", 0) else None,
            "middleware": middleware + ([_running.Ends(task)] if _running.Ends.is_needed(task) else []),
        }
        if own.keys() & {"max_retries", "retry_on", "reject_on"}:
            del settings["reject_on"], settings["max_retries"], settings["backoff"]
        native.task(name=name, **settings | own)(handler)

    def _declare_own(self, native: leveret.App) -> None:
        """Declare the tasks of chains. They may always run again."""

        def walk(chain: Any, root: Any, parent: Any) -> Any:
            return _walking.walk(self._app, chain, root, parent)

        def skip(told: Any) -> Any:
            """Stand in for a task that is left out. The result says why."""
            if job := leveret.current_job().headers.get(HEADER, {}).get("revoked"):
                self._end_if_waiting(job)
            return told

        settings: dict[str, Any] = {"queue": self._app.conf.task_default_queue, "typed": False, "limit": []}
        settings |= {"max_retries": 100, "max_crashes": 100, "reject_on": (TypeError, ValueError, leveret.Unsupported)}
        walk.__qualname__, skip.__qualname__ = "walk", "skip"
        for name in (_flows.WALK, _flows.WALK_PACKED):
            native.task(name=name, middleware=[Abandoned(self._app)], **settings)(walk)
        native.task(name=_flows.SKIP, **settings)(skip)

    def sender(self, task: str, options: dict[str, Any]) -> Any:
        """Return the sender for jobs that will get an id. Making it takes long, so a task keeps its last plain one."""
        native = self.native
        last = self._senders.get(task)
        if last is not None and last[0] == options:
            return last[1]
        sender = sender_for(native, task, options)
        spec = spec_of(sender)
        spec.middleware = tuple(each for each in spec.middleware if not isinstance(each, _running.Ids))
        spec.find_route()
        if task in self._declared and options.keys() <= _PLAIN and options["headers"].keys() == {HEADER}:
            self._senders[task] = options, sender
        return sender

    def purge(self, queues: Iterable[str]) -> tuple[int, str]:
        """Delete the jobs that wait in queues. Return how many, and what stays.

        Raises Unsupported for a queue of Celery's.
        """
        from leveret._admin.actions.purge import purge, stays_scheduled
        from leveret._base.long_action import logged

        for queue in (names := list(queues)):
            self.check_queue(queue)
        client, action = connection_of(self.native).client(), logged()
        stays = stays_scheduled(client) if names else ""
        counts = (purge(client, queue, action).jobs for queue in names if not action.stopped)
        return action.checked("deleted", action.change("deleting", None, lambda: sum(counts))), stays

    def refusal_of_queue(self, queue: str) -> leveret.Unsupported | None:
        """Return the error for a queue of RabbitMQ that exists although Leveret has not declared it."""
        connection = connection_of(self.native)
        with suppress(leveret.NotFound, leveret.PublishRefused):  # a sender may lack the permission to look
            with suppress(leveret.NotFound):
                connection.client().stats(f"{queue}.dead")  # Leveret declares this one only with its own queue
                return None
            connection.client().stats(queue)
            name = "task_default_queue" if queue == self._app.conf.task_default_queue else "task_routes"
            return refusal(
                f'the queue "{queue}" of {connection.url}',
                remedy=f"Leveret has not declared it, so it may be Celery's; choose another name with the setting "
                f"{name}, give Leveret a virtual host of its own, or delete the queue once it is empty",
            )
        return None

    def check_queue(self, queue: str) -> None:
        """Raise Unsupported for a queue of RabbitMQ that Leveret has not declared. Each name is checked once."""
        if queue in self._own_queues:
            return
        connection = connection_of(self.native)
        if connection.broker_url().startswith("amqp"):
            connection.client().declare(queue)
            if error := self.refusal_of_queue(queue):
                raise error
        self._own_queues.add(queue)

    def check_connected(self, task: str) -> None:
        """Raise BrokerUnavailable if the connection to RabbitMQ is lost at the moment."""
        connection = connection_of(self.native)
        state, detail = connection.client().health()
        if state == "connecting" and connection.broker_url().startswith("amqp"):
            raise leveret.BrokerUnavailable(f'cannot send "{task}" with retry=False: {detail}; send it again later')

    def keeps_records(self) -> bool:
        """Tell whether `find_job` knows that a job has started or is retried. Otherwise its progress says so."""
        connection = connection_of(self.native)
        return bool((connection.of_worker or connection).client().abilities().keeps_records)

    def check_steps(self) -> None:
        """Raise Unsupported if the broker cannot keep a job that waits."""
        if not connection_of(self.native).client().abilities().keeps_gates:
            raise refusal_of_steps()

    def cancel(self, job: str, *, terminate: bool) -> None:
        """Cancel a job by its id. That needs no store, unlike `App.job`."""
        job = stored_id(job)
        native, (message, line) = self.native, split_id(job)
        client = connection_of(native).client()
        if client.cancel([f"{message}/{line}"], terminate)[0] or is_made(message) or not client.abilities().keeps_gates:
            return
        # A chain may send the job later, and a cancellation does not apply to later jobs. So leave a mark, which the
        # chain looks for after its send, and the job before it starts. Then cancel again: the send may have come first.
        stand_in = native.tasks[_flows.SKIP].options(transaction=False)
        stand_in.options(id=Label(_mark_of(job)), delay=60).send(None).cancel()
        view = client.look_up(f"{message}/{line}", quick=True)
        if view.state == "pending" and view.traced:
            # It waits in RabbitMQ, or has started since its worker's last report. The next report tells which.
            stand_in.options(delay=_AFTER_REPORT, priority="high", headers={HEADER: {"revoked": job}}).send(None)
        elif view.state in UNSEEN:
            stand_in.options(id=Label(_mark_of(job, "unsent")), delay=60).send(None).cancel()
            # So that its state is REVOKED. On RabbitMQ that takes a worker, so this job must not wait.
            stand_in.options(id=Label(job), priority="high").send(revoked())
        client.cancel([f"{message}/{line}"], terminate)

    def _end_if_waiting(self, job: str) -> None:
        """Make a revoked job REVOKED before RabbitMQ delivers it. Not if it may be running, or was sent again."""
        native = self.native
        if any(len(worker.running) >= _REPORTED_JOBS for worker in native.workers()):
            return
        if native.job(job).state() == "pending" and not connection_of(native).client().is_id_held(job):
            key = leveret.current_job().id  # with a key of its own, this job leaves the id free
            native.tasks[_flows.SKIP].options(id=job, idempotency_key=key, priority="high").send(revoked())

    def was_revoked_unsent(self, job: Job) -> bool:
        """Tell whether a chain has sent this job after its revocation. Such a job never runs its task."""
        if job.task != _flows.SKIP and "passes" not in job.headers.get(HEADER, {}):
            return False
        return bool(connection_of(self.native).client().fetch_results([_mark_of(shown_id(job.id), "unsent")]))

    def cancelled(self, jobs: list[str]) -> set[str]:
        """Return those of the ids that `cancel` was called with, as the broker has them."""
        client, found = connection_of(self.native).client(), set[str]()
        for start in range(0, len(jobs), _AT_ONCE):
            marks = {_mark_of(job): job for job in map(stored_id, jobs[start : start + _AT_ONCE])}
            found.update(marks[each[0]] for each in client.fetch_results(list(marks)))
        return found
