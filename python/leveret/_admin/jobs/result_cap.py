"""The cap on the results and records in a SQL store, and what it has dropped: see `src/transports/result_cap.hpp`."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from leveret._base.errors import Error, Unsupported

if TYPE_CHECKING:
    from leveret._core import Client

_CAP = "cap on results"
_DROPPED = "dropped results"
_DROPPED_ARGUMENTS = "dropped arguments"
_DEFAULT = 1 << 30
_STAYS = 1000 * 365 * 86_400_000


class ResultCap(NamedTuple):
    """What the store says."""

    cap_bytes: int
    dropped_bytes: int
    """Before their time. It is 0 again 7 days after the last drop, and when the cap is set."""
    last_drop: int | None
    """Milliseconds since 1970."""

    def __str__(self) -> str:
        text = f"results and records of finished jobs may have {self.cap_bytes / 2**20:,.0f} MiB"
        if self.last_drop is None:
            return text
        when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(self.last_drop / 1000))
        return (
            f"{text}, so the oldest {self.dropped_bytes / 2**20:,.1f} MiB were dropped before their time, last at "
            f"{when}; raise the cap with leveret retention --cap, or lower keep_finished"
        )

    def added_to(self, text: str) -> str:
        """Return a text with a sentence about the cap, if that has lately dropped something."""
        stem = text.removesuffix(".")
        return f"{stem}. The {self}{text.removeprefix(stem)}" if self.dropped_bytes else text


def read_cap(client: Client) -> ResultCap:
    """Ask the store. Raises Unsupported unless it is SQLite or PostgreSQL."""
    if not client.abilities().keeps_gates:
        raise Unsupported(
            f"cannot use a cap on results: {client.where()} has no SQL store; Redis is limited by its maxmemory"
        )
    dropped, last, _ = map(int, (client.exchange(_DROPPED, "", "", 0) or "0 0 0").split())
    return ResultCap(int(client.exchange(_CAP, "", "", 0) or _DEFAULT), dropped, last if dropped else None)


def with_drops(client: Client, text: str) -> str:
    """Do what `ResultCap.added_to` does, if the store has a cap and lets this role see it."""
    with suppress(Error):
        return read_cap(client).added_to(text)
    return text


def set_cap(client: Client, size: int) -> None:
    """Set the cap for all programs of the store, and forget what the earlier one has dropped."""
    for key, value in ((_CAP, str(size)), (_DROPPED, ""), (_DROPPED_ARGUMENTS, "")):
        found = client.exchange(key, "", "", 0)
        while found != value:
            found = client.exchange(key, found, value, _STAYS)
