"""Remembers in Leveret's broker where jobs have come from, which tells a mistyped way back from the right one.

Only virtual hosts and Redis databases are compared, because a server has many names.
"""

from typing import Any

from leveret.celery._migrate.brokers import is_rabbitmq
lazy from leveret._core import Client

_FACTS = "celery/origins/"


def origin_of(celery: Any) -> str:
    """Return the kind of broker of a connection of kombu, a slash, and its virtual host or database."""
    name = str(celery.virtual_host or "/")
    return f"rabbitmq/{name}" if is_rabbitmq(celery) else f"redis/{name.strip('/') or '0'}"


def remember_origin(client: Client, celery: Any) -> None:
    """Store that the site's Celery has used this connection of kombu."""
    client.set_facts([(_FACTS + origin_of(celery), b"1")])


def other_origin(client: Client, celery: Any) -> str | None:
    """Return a virtual host or database from which the site has moved, unless it has moved from this one."""
    kind, _, own = origin_of(celery).partition("/")
    start = f"{_FACTS}{kind}/"
    known = {name.removeprefix(start) for name, value, _ in client.facts(0)[2] if value and name.startswith(start)}
    return None if own in known else min(known, default=None)
