"""Publishes to RabbitMQ in one write, and learns which messages it has refused.

A transaction cannot do that: its commit succeeds although a full quorum queue has refused a message.
"""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from importlib import import_module
from io import BytesIO
from typing import TYPE_CHECKING, Any

from leveret.celery._migrate.brokers import PATIENCE

if TYPE_CHECKING:
    from collections.abc import Generator


class Confirms:
    """RabbitMQ's answers on a channel of py-amqp, which must publish only within `together`."""

    def __init__(self, channel: Any) -> None:
        self._connection = channel.connection
        self._next = 1
        self._stored: dict[int, bool | None] = {}
        channel.events["basic_ack"].add(partial(self._answer, is_stored=True))
        channel.events["basic_nack"].add(partial(self._answer, is_stored=False))
        channel.confirm_select()

    def _answer(self, last: int, with_earlier: int, *, is_stored: bool) -> None:
        for number, known in self._stored.items():
            if known is None and (number == last or (with_earlier and number < last)):
                self._stored[number] = is_stored

    @contextmanager
    def together(self, messages: int) -> Generator[list[bool]]:
        """Send all that the block publishes at its end, or none after an error. The list tells which are stored."""
        connection, frames, stored = self._connection, BytesIO(), list[bool]()
        direct = connection.frame_writer
        connection.frame_writer = import_module("amqp.method_framing").frame_writer(connection, frames)
        try:
            yield stored
        finally:
            connection.frame_writer = direct
        self._stored = dict.fromkeys(range(self._next, self._next + messages))
        self._next += messages
        connection.transport.write(frames.getvalue())
        while None in self._stored.values():
            connection.drain_events(timeout=PATIENCE)
        stored.extend(map(bool, self._stored.values()))
