"""Opens both brokers, checks that jobs can move between them, and moves them."""

from __future__ import annotations

import os
import ssl
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl

import msgspec

from leveret import _core
from leveret._admin.wording import counted
from leveret._admin.workers import workers
from leveret._tasks.publishing import connection_of
from leveret.celery._flows import PASSING
from leveret.celery._loading import import_tasks
from leveret.celery._migrate.back import Back
from leveret.celery._migrate.brokers import Rabbit, Redis, connected
from leveret.celery._migrate.forward import Forward
from leveret.celery._migrate.report import Report
from leveret.celery._routes import declared_queues
from leveret.celery._state import uuid
from leveret.cli import _common
from leveret.errors import BrokerUnavailable, NotFound

if TYPE_CHECKING:
    from collections.abc import Callable

_OF_CELERY = {"amqp", "amqps", "pyamqp", "redis", "rediss", "redis+socket", "sentinel"}


def _may_be_celerys(url: str) -> bool:
    return url.partition("://")[0] in _OF_CELERY and "results=" not in url


def _check_apart(celery: Any, url: str) -> None:
    """Raise ValueError if Leveret's URL leads to Celery's virtual host. Only the server knows all of its names."""
    if celery.transport.driver_type != "amqp" or not url.startswith("amqp"):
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


def _through_kombu(url: str) -> AbstractContextManager[Any]:
    """Return a connection to Leveret's broker if it is RabbitMQ, whose queues Leveret's own client cannot read."""
    if not url.startswith("amqp"):
        return nullcontext()
    server, query = _core.rabbitmq_servers(url)[0], dict(parse_qsl(_core.split_results(url)[0].partition("?")[2]))
    tls = {"certfile": server.certfile or None, "keyfile": server.keyfile or None, "ca_certs": query.get("cacertfile")}
    checks = {} if query.get("verify") == "none" else {"cert_reqs": ssl.CERT_REQUIRED, "server_hostname": server.host}
    login = {"userid": server.user, "password": server.password, "login_method": query.get("auth_mechanism")}
    address = f"amqp://{f'[{server.host}]' if ':' in server.host else server.host}:{server.port}"
    return connected(address, {}, virtual_host=server.vhost, ssl=server.tls and tls | checks, **login)


def _revoked(file: Any) -> set[str]:
    try:
        by_worker = msgspec.json.decode(file.read(), type=dict[str, list[str]]) if file else {}
    except msgspec.DecodeError as error:
        raise ValueError(f"cannot read {file.name}: {error}; write it with `celery inspect revoked --json`") from None
    return {job for jobs in by_worker.values() for job in jobs}


def _forward(app: Any, report: Report, celery: Any, queues: list[str], *, only: bool, revoked: set[str]) -> None:  # noqa: PLR0913 - from the command line
    source: Rabbit | Redis
    if celery.transport.driver_type == "amqp":
        source = Rabbit(celery, app.conf, queues, "celery_delayed_")
        batches = source.batches()
        if not only:
            found = ", ".join(source.queues) or "none"
            report.notes.append(f"RabbitMQ cannot list its queues; found {found}; name any others with -Q")
    else:
        source = Redis(celery, app.conf, queues, only=only)
        batches, revoked = source.batches(dry_run=report.dry_run), revoked | source.revoked
        for name, jobs in source.unread.items():
            remedy = "give its global_keyprefix and sep with --transport-options, or name its queue with -Q"
            report.stays(name, None, None, f"a list of {counted(jobs, 'job')} without a known queue; {remedy}", jobs)
    report.check_stopped(source.workers())
    forward = Forward(app, report, revoked)
    for batch in report.over(batches, source.total()):
        try:
            forward.move([each for each in batch if not only or each.queue in queues])
        except PASSING as error:
            cause = str(error).partition(";")[0]
            raise BrokerUnavailable(f"{cause}; no job is lost; check DESTINATION, and run the command again") from error


def migrate(load: Callable[[], Any], chosen: list[str], options: dict[str, Any]) -> int:
    """Run the command with the app that `load` returns, and return the exit code. `chosen` has the queues of -Q."""
    source, destination, is_back = options["source"], options["destination"], options["back"]
    celery_url, url = (destination, source) if is_back and _may_be_celerys(destination) else (source, destination)
    if not _may_be_celerys(celery_url):
        raise ValueError("cannot migrate: SOURCE must be Celery's redis:// or amqp:// URL; for the way back add --back")
    revoked = _revoked(options["revoked"])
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
        if is_back:
            _common.client(url, must_exist=True).close(0)
        read = [queue for each in workers(connection.client()) for queue in each.main_queues]
        of_tasks = [task.queue for task in app.leveret.tasks.values()]
        queues = chosen or [*dict.fromkeys([*declared_queues(app.conf), *of_tasks, *read])]
        if not is_back:
            report.notes += [] if read else [f"no worker reads {connection.url} now; check that URL, and start one"]
            _forward(app, report, celery, queues, only=bool(chosen), revoked=revoked)
            return report.end(celery.as_uri(), connection.url)
        with _through_kombu(url) as own:
            Back(app, report, celery, queues, only=bool(chosen)).run(own)
        return report.end(connection.url, celery.as_uri())
