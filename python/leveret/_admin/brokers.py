"""Names for what brokers differ in. Prefer them to asking for the kind of a broker."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from leveret._core import Client

__all__ = ["Abilities", "abilities", "file_of", "is_in_process", "kind_of", "store_outage"]

_KINDS = {
    **dict.fromkeys(("amqp", "amqps"), "rabbitmq"),
    **dict.fromkeys(("postgres", "postgis", "pgsql", "psql", "timescale", "timescalegis"), "postgresql"),
}
"""The schemes of URLs that are not the name of their broker."""


class Abilities(NamedTuple):
    """What a broker can tell."""

    lists_queues: bool
    """It can name all its queues. Otherwise each is asked for by name, and the broker logs those that are missing."""
    shows_waiting_jobs: bool
    """Jobs that wait or run can be read. Dead jobs can be read at every broker."""
    has_true_counts: bool
    """A count of 0 means that there is nothing, and the count of dead jobs is one of jobs, not of messages."""
    numbers_dead_jobs: bool
    """The cursor of a dead job is a number that rises across all queues, and the newest can be read first.

    A job with a lower number may appear later, so a cursor is only for paging: it does not tell which jobs are new.
    """
    locks_dead_jobs: bool
    """One program at a time can read the dead jobs of a queue, and that takes some tenths of a second."""
    keeps_results: bool
    """Any program can look up how a job ended."""
    keeps_progress: bool
    """Any program can look up the progress of a job."""
    keeps_gates: bool
    """It has steps, children and limits. Parked and scheduled jobs can be read, even if other waiting jobs cannot."""


def abilities(client: Client) -> Abilities:
    """Return what the broker of a connection can tell. This does not ask the broker."""
    can = client.capabilities()
    # A broker that cannot browse shows dead jobs by consuming and returning them. Its counts miss them for that time.
    browses = can["browse_live"]
    return Abilities(
        lists_queues=can["list_queues"],
        shows_waiting_jobs=browses,
        has_true_counts=browses,
        numbers_dead_jobs=browses,
        locks_dead_jobs=not browses,
        keeps_results=can["fetch"],
        keeps_progress=can["job_reports"],
        keeps_gates=can["gates"],
    )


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
