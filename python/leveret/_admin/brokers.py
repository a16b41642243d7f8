"""What a URL says of its broker. Prefer `Client.abilities` to asking for the kind of a broker."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from leveret._core import Client

_KINDS = {
    **dict.fromkeys(("amqp", "amqps"), "rabbitmq"),
    **dict.fromkeys(("postgres", "postgis", "pgsql", "psql", "timescale", "timescalegis"), "postgresql"),
}
"""The schemes of URLs that are not the name of their broker."""


def kind_of(url: str) -> str:
    """Return the name of a URL's broker, in lower case: `sqlite`, `postgresql`, `rabbitmq` or `memory`."""
    scheme = url.strip().partition(":")[0].partition("+")[0]  # SQLAlchemy writes postgresql+driver://
    return _KINDS.get(scheme, scheme)


def is_in_process(url: str) -> bool:
    """Tell whether a URL's broker lives in the process that uses it, so that no other can reach it."""
    return kind_of(url) == "memory"


def file_of(url: str) -> Path | None:
    """Return the file in which a URL's broker stores its jobs; None if it is not a file."""
    from urllib.parse import unquote

    from leveret import _core

    shown = _core.display_url(url)
    if not shown.startswith("sqlite:///"):
        return None
    return Path(unquote(shown.removeprefix("sqlite:///").partition("?")[0]))


def store_outage(client: Client | None) -> str:
    """Return what is wrong if RabbitMQ answers and the store next to it does not; otherwise an empty text."""
    return "" if client is None else client.store_outage()
