"""Reads ahead the dead jobs of many queues: on RabbitMQ, reading many at the same time takes as long as reading one."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from leveret._admin.at_once import at_once
from leveret._admin.queues.listing import QueueStats, has_some

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from leveret._core import Client

_AT_ONCE = 16


def ahead(client: Client, queues: Sequence[QueueStats]) -> Client:
    """Return a client that reads the first dead jobs of several queues in parallel when asked for one queue's.

    `queues` are in the order in which they will be read. A client whose broker reads dead jobs quickly stays as it is.
    """
    if not client.abilities().locks_dead_jobs:
        return client
    return cast("Client", _Ahead(client, [stats.name for stats in queues if has_some(client, stats, "dead")]))


class _Ahead:
    """Does what a client does. One thread at a time may use it, with the same question for all queues."""

    def __init__(self, client: Client, names: list[str]) -> None:
        self._client = client
        self._names = names
        self._found: dict[str, Any] = {}
        """The first pages that were read and not asked for yet, or why one could not be read."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def dead(self, queue: str, cursor: str, limit: int) -> Any:
        """Return a page of dead records, as `Client.dead` does."""
        if cursor:
            return self._client.dead(queue, cursor, limit)
        return self._ask(queue, lambda name: self._client.dead(name, "", limit))

    def find_dead(self, queue: str, ids: Sequence[str], enough: int) -> Any:
        """Return dead records by their ids, as `Client.find_dead` does."""
        return self._ask(queue, lambda name: self._client.find_dead(name, ids, enough))

    def _ask(self, queue: str, ask: Callable[[str], Any]) -> Any:
        if queue in self._names and queue not in self._found:
            at = self._names.index(queue)
            self._found.update(at_once(ask, self._names[at : at + _AT_ONCE], _AT_ONCE))
            del self._names[: at + _AT_ONCE]
        found = self._found.pop(queue, None)
        if isinstance(found, Exception):
            raise found
        return ask(queue) if found is None else found
