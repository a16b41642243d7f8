"""Opens both brokers, checks that jobs can move between them, and moves them."""

from __future__ import annotations

import os
import ssl
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

import msgspec

from leveret import _core
from leveret._admin.brokers import file_of
from leveret._admin.queues.workers import workers
from leveret._admin.wording import counted
from leveret._tasks.publishing import connection_of
from leveret.celery._flows import PASSING
from leveret.celery._loading import import_tasks
from leveret.celery._migrate.back import Back
from leveret.celery._migrate.brokers import Waiting, connected, is_rabbitmq, shown_url
from leveret.celery._migrate.celery_workers import has_had_workers, running_workers
from leveret.celery._migrate.forward import Forward
from leveret.celery._migrate.open_batches import OpenBatches
from leveret.celery._migrate.origins import remember_origin
from leveret.celery._migrate.own_broker import own_broker
from leveret.celery._migrate.queue_facts import state_of
from leveret.celery._migrate.rabbitmq import Rabbit
from leveret.celery._migrate.redis_lists import Redis
from leveret.celery._migrate.report import Report
from leveret.celery._routes import declared_queues, queues_for_key
from leveret.celery._state import uuid
from leveret.cli import _common
from leveret.errors import BrokerUnavailable, NotFound

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from leveret._structs import Server

_OF_CELERY = {"amqp", "amqps", "pyamqp", "redis", "rediss", "redis+socket", "sentinel"}


def _may_be_celerys(url: str) -> bool:
    return url.partition("://")[0] in _OF_CELERY and "results=" not in url


def _check_apart(celery: Any, url: str) -> None:
    """Raise ValueError if Leveret's URL leads to Celery's virtual host. Only the server knows all of its names."""
    if not is_rabbitmq(celery) or not url.startswith("amqp"):
        return
    channel, name = celery.default_channel, f"leveret-migrate-{uuid()}"
    channel.queue_declare(name, durable=True, auto_delete=False, arguments={"x-expires": 600_000})
    try:
        # Without the store, which would belong to this virtual host from then on.
        with _common.connected(_core.split_results(url)[0]) as client, suppress(NotFound):
            client.stats(name)
            raise ValueError("cannot migrate within one virtual host: give Leveret a virtual host of its own")
    finally:
        channel.queue_delete(name)


@contextmanager
def _through_kombu(url: str) -> Generator[Any]:
    """Give a connection to Leveret's broker if it is RabbitMQ, whose queues Leveret's own client cannot read."""
    servers = _core.rabbitmq_servers(url) if url.startswith("amqp") else []
    with ExitStack() as stack:
        connection = None
        while servers and connection is None:
            try:
                connection = stack.enter_context(_to_server(servers.pop(0), url))
            except BrokerUnavailable:
                if not servers:
                    raise
        yield connection


def _to_server(server: Server, url: str) -> AbstractContextManager[Any]:
    query = dict(parse_qsl(_core.split_results(url)[0].partition("?")[2]))
    tls = {"certfile": server.certfile or None, "keyfile": server.keyfile or None, "ca_certs": query.get("cacertfile")}
    checks = {"cert_reqs": ssl.CERT_NONE} if query.get("verify") == "none" else {}
    login = {"userid": server.user, "password": server.password, "login_method": query.get("auth_mechanism")}
    address = f"amqp://{f'[{server.host}]' if ':' in server.host else server.host}:{server.port}"
    return connected(address, {}, virtual_host=server.vhost, ssl=server.tls and tls | checks, **login)


def _revoked(file: Any) -> set[str]:
    try:
        by_worker = msgspec.json.decode(file.read(), type=dict[str, list[str]]) if file else {}
    except msgspec.DecodeError as error:
        raise ValueError(f"cannot read {file.name}: {error}; write it with `celery inspect revoked --json`") from None
    return {job for jobs in by_worker.values() for job in jobs}


@dataclass
class _ToLeveret:
    """A run from Celery to Leveret."""

    app: Any
    report: Report
    queues: list[str]
    only: bool
    revoked: set[str]
    workers_exited: bool

    def from_rabbitmq(self, celery: Any) -> None:
        conf, report = self.app.conf, self.report

        def bound(key: str) -> set[str]:  # AMQP cannot read bindings
            return queues_for_key(conf, key) or ({key} if key and state_of(celery, key) else set())

        source = Rabbit(celery, report, self.queues, bound, is_celerys=True)
        if not self.only:
            found = ", ".join(source.queues) or "none"
            report.note(f"RabbitMQ cannot list its queues; found {found}; name any others with -Q")
        self._note_unknown(source.queues)
        self._check_stopped(source.workers())
        if source.queues and not report.dry_run:
            remember_origin(connection_of(self.app.leveret).client(), celery)
        self._move(celery, source.batches, source.total(), source.close)
        if not (self.only or source.queues or report.filled_queues()):  # delayed jobs may precede their queue
            report.doubt("Celery has none of the app's queues in this virtual host; check its URL")
        if not self.workers_exited and has_had_workers(celery, conf):
            report.doubt(
                "a Celery worker that is stopping may still hold jobs, which RabbitMQ does not show; when all have "
                "exited, run the command again with --workers-exited"
            )

    def from_redis(self, celery: Any) -> None:
        conf, report = self.app.conf, self.report
        source = Redis(celery, conf, self.queues, only=self.only)
        running = running_workers(celery, conf)
        self._check_stopped([it.name for it in running if it.queues is None or any(map(source.is_wanted, it.queues))])
        self.revoked.update(source.revoked())
        with nullcontext() if report.dry_run else source.locked():
            if not report.dry_run:
                source.remember_lists()
                if source.keys.declared():
                    remember_origin(connection_of(self.app.leveret).client(), celery)
            self._move(celery, partial(source.batches, dry_run=report.dry_run), source.total())
        if not report.seen_queues():
            report.doubt(*source.keys.doubts())
        self._note_unknown({*source.keys.declared(), *report.seen_queues()})
        for name, jobs in source.unread().items():
            remedy = "give its global_keyprefix, sep or unacked_key with --transport-options, or name its queue with -Q"
            report.stays(name, None, None, f"{counted(jobs, 'job')} under an unknown key; {remedy}", jobs)

    def _note_unknown(self, known: Iterable[str]) -> None:
        if self.only and (unknown := set(self.queues).difference(known)):
            self.report.doubt(
                f"Celery has declared no queue named {', '.join(sorted(unknown))}; check the names after -Q"
            )

    def _check_stopped(self, running: list[str]) -> None:
        self.report.check_stopped(running)
        self.workers_exited |= bool(running)  # a dry run on a live site predicts the run after their exit

    def _move(
        self,
        celery: Any,
        read: Callable[[], Iterable[list[Waiting]]],
        total: int,
        close: Callable[[], None] | None = None,
    ) -> None:
        client = connection_of(self.app.leveret).client()
        wanted = set(self.queues) if self.only else None
        try:
            has_markers = client.abilities().keeps_results and not self.report.dry_run
            batches = OpenBatches(client, celery) if has_markers else None
            forward = Forward(self.app, self.report, self.revoked, batches, moves_held=self.workers_exited)
            self.report.move_all(
                read, lambda batch: forward.move([it for it in batch if it.may_be_in(wanted)]), total, close
            )
            if batches:
                batches.end()
        except PASSING as error:
            cause = str(error).partition(";")[0]
            raise BrokerUnavailable(f"{cause}; no job is lost; check DESTINATION, and run the command again") from error


def _read_queues(app: Any, own: str, *, is_back: bool) -> list[str]:
    """Return the queues that Leveret's workers read. Raises ValueError if the URL of its broker may be mistyped."""
    connection = connection_of(app.leveret)
    path = file_of(connection.absolute_url())
    is_missing = path is not None and not path.exists()
    if is_back and is_missing:
        raise ValueError(f"cannot migrate from {path}: there is no such file; check the URL of Leveret's broker")
    running = [] if is_missing else workers(connection.client())
    if not (is_back or running or connection.url == own):
        raise ValueError(
            f"cannot migrate to {connection.url}: no worker runs there, and the app's broker is {own or 'another'}; "
            "check DESTINATION, and if it is right, start a worker or set CELERY_BROKER_URL to it"
        )
    return [queue for each in running for queue in each.main_queues]


def migrate(load: Callable[[], Any], chosen: list[str], options: dict[str, Any]) -> int:
    """Run the command with the app that `load` returns, and return the exit code. `chosen` has the queues of -Q."""
    source, destination, is_back = options["source"], options["destination"], options["back"]
    celery_url, url = (destination, source) if is_back and _may_be_celerys(destination) else (source, destination)
    if not _may_be_celerys(celery_url):
        raise ValueError("cannot migrate: SOURCE must be Celery's redis:// or amqp:// URL; for the way back add --back")
    revoked = _revoked(options["revoked"])
    own = own_broker(load)
    os.environ["CELERY_BROKER_URL"] = url
    os.environ.setdefault("LEVERET_PUBLISH_DEADLINE", "30")  # a killed run holds its ids for longer than `delay` waits
    app = load()
    url = _common.shared_url(app.broker.url())
    if app.broker.find_site is not None:  # a site may name its broker in LEVERET, and then cannot have both
        del os.environ["CELERY_BROKER_URL"]
    import_tasks(app, views=True)
    connection = connection_of(app.leveret)
    connection.send_to(url)
    report = Report(dry_run=options["dry_run"], as_json=options["as_json"])
    with connected(celery_url, dict(app.conf.broker_transport_options or (), **options["transport_options"])) as celery:
        _check_apart(celery, url)
        read = _read_queues(app, own, is_back=is_back)
        of_tasks = [task.queue for task in app.leveret.tasks.values()]
        queues = chosen or [*dict.fromkeys([*declared_queues(app.conf), *of_tasks, *read])]
        if not is_back:
            if not read:
                report.note(f"no worker reads {connection.url} now; start one")
            run = _ToLeveret(app, report, queues, bool(chosen), revoked, options["workers_exited"])
            (run.from_rabbitmq if is_rabbitmq(celery) else run.from_redis)(celery)
            if read and (unread := report.filled_queues().difference(read)):
                report.note(f"no worker reads these queues now; start one with -Q {','.join(sorted(unread))}")
            return report.end(shown_url(celery), connection.url)
        with _through_kombu(url) as rabbitmq:
            back = Back(app, report, celery, queues, only=bool(chosen))
            back.run(rabbitmq)
        found = back.queues() | report.seen_queues()
        if unknown := set(chosen).difference(found, declared_queues(app.conf), of_tasks):
            report.doubt(f"Leveret has no queue named {', '.join(sorted(unknown))}; check the names after -Q")
        if not found and connection.url != own:
            report.doubt(f"{connection.url} has none of the queues, and is not the app's broker; check that URL")
        return report.end(connection.url, shown_url(celery))
