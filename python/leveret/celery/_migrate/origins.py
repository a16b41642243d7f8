"""Remembers in Leveret's broker where jobs have come from, which tells a mistyped way back from the right one.

Only virtual hosts and Redis databases are compared, because a server has many names.
"""

from typing import Any

from leveret.celery._migrate.brokers import is_rabbitmq
lazy from leveret._core import Client


def _fact(celery: Any) -> tuple[str, str]:
    name = str(celery.virtual_host or "/")
    if is_rabbitmq(celery):
        return "celery/origins/rabbitmq/", name
    return "celery/origins/redis/", name.strip("/") or "0"


def remember_origin(client: Client, celery: Any) -> None:
    """Store that the site's Celery has used this connection of kombu."""
    client.set_facts([("".join(_fact(celery)), b"1")])


def other_origin(client: Client, celery: Any) -> str | None:
    """Return a virtual host or database from which the site has moved, unless it has moved from this one."""
    start, own = _fact(celery)
    known = {name.removeprefix(start) for name, value, _ in client.facts(0)[2] if value and name.startswith(start)}
    return None if own in known else min(known, default=None)
