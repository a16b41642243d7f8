"""Connections of kombu to Redis and RabbitMQ, and the messages that are read from them."""

from __future__ import annotations

import socket
import ssl
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING, Any

from leveret.celery._imports import import_if_there
from leveret.errors import BrokerUnavailable, Unsupported

if TYPE_CHECKING:
    from collections.abc import Generator

BATCH = 256
"""Messages that are read, stored and removed together."""
PATIENCE = 30
"""Seconds to wait for a server."""


@dataclass
class Waiting:
    """A message of a batch."""

    queue: str
    message: Any
    """Kombu's `Message`. None if it cannot be read."""
    is_done: bool = False
    """Whether to remove it when the next batch is asked for."""
    is_held: bool = False
    """Whether a worker has taken it, and has not acknowledged it."""
    unrouted: str | None = None
    """Its routing key, if that does not lead to exactly one known queue. `queue` is then the place where it waits."""

    def may_be_in(self, queues: set[str] | None) -> bool:
        """Tell whether it may belong to one of these queues. None means all."""
        return queues is None or self.unrouted is not None or self.queue in queues


def in_one_of(queues: set[str], key: str, message: Any, place: str) -> Waiting:
    """Return a message that waits in a `place` outside its queue, and whose routing key leads to `queues`."""
    return Waiting(min(queues), message) if len(queues) == 1 else Waiting(place, message, unrouted=key)


def is_rabbitmq(connection: Any) -> bool:
    """Tell RabbitMQ from Redis."""
    return bool(connection.transport.driver_type == "amqp")


def shown_url(connection: Any) -> str:
    """Return the URL for people. Kombu puts stars in the place of a password, also if there is none."""
    url = str(connection.as_uri())
    return url if connection.password else url.replace("//:**@", "//").replace(":**@", "@")


def _checking_tls(connection: Any) -> dict[str, Any]:
    """Return TLS options that check the server's certificate and name, unless the URL says otherwise."""
    given = dict[str, Any]({} if connection.ssl is True else connection.ssl)
    tls = {"cert_reqs": ssl.CERT_REQUIRED} | {name.removeprefix("ssl_"): value for name, value in given.items()}
    checks_name = tls.pop("check_hostname", True) and tls["cert_reqs"] != ssl.CERT_NONE
    if is_rabbitmq(connection):
        return tls | ({"server_hostname": connection.hostname} if checks_name else {})
    return {f"ssl_{name}": value for name, value in tls.items()} | {"ssl_check_hostname": checks_name}


@contextmanager
def connected(url: str, options: dict[str, Any], **more: Any) -> Generator[Any]:
    """Give a connection of kombu. Its errors inside the block become BrokerUnavailable, without the password."""
    for package in ("kombu",) if "amqp" in url.partition(":")[0] else ("kombu", "redis"):
        if import_if_there(package) is None:
            raise Unsupported(f"cannot migrate without the package {package}: install it with pip")
    kombu = import_module("kombu")
    options = {"socket_timeout": PATIENCE, "read_timeout": PATIENCE, "write_timeout": PATIENCE, **options}
    # py-amqp's default ends the connection in the middle of a batch if a busy server reads nothing for a second.
    options.setdefault("socket_settings", {socket.TCP_USER_TIMEOUT: PATIENCE * 1000})
    options["confirm_publish"] = False  # it would wait for each message
    more.setdefault("ssl", url.startswith(("rediss:", "amqps:")))
    try:
        connection = kombu.Connection(url, transport_options=options, connect_timeout=PATIENCE, **more)
    except KeyError, TypeError, ValueError:  # its text may have a part of the password
        remedy = "check its parameters, and percent-encode / ? # in its password"
        raise ValueError(f"cannot read the URL of Celery's broker: {remedy}") from None
    if connection.ssl:
        connection.ssl = _checking_tls(connection)
    errors = (*connection.connection_errors, *connection.channel_errors, kombu.exceptions.KombuError)
    try:
        connection.ensure_connection(max_retries=0)
        yield connection
    except errors as error:
        if isinstance(error, BrokenPipeError) or type(error).__module__.startswith("leveret"):
            raise
        remedy = "no job is lost; check the server and its URL, and run the command again"
        if "CERTIFICATE_VERIFY_FAILED" in str(error):
            remedy = "name its authority with ?ssl_ca_certs=FILE in the URL, or trust any with ?ssl_cert_reqs=none"
        raise BrokerUnavailable(f"cannot use {shown_url(connection)}: {error}; {remedy}") from error
    finally:
        with suppress(*errors):
            connection.release()
