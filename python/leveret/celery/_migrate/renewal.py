"""Replaces messages that stay in a quorum queue with copies, before they reach its delivery limit.

RabbitMQ counts each run that has received a message, and by default version 4 drops the message after 20. AMQP does
not show a queue's limit, so a message is replaced as soon as it has a count.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

from leveret.celery._migrate.brokers import PATIENCE
from leveret.celery._state import uuid

_COPIED_BY, _COUNT = "x-leveret-copied-by", "x-delivery-count"
_LEFT_OUT = {_COUNT, "x-acquired-count", "CC"}
"""Headers that a copy lacks. With `CC` it would reach other queues again."""


def _headers(message: Any) -> dict[str, Any]:
    return dict[str, Any](message.headers or ())


class Renewal:
    """The copies of one run. Its messages are those of py-amqp, because kombu's have a decompressed body."""

    def __init__(self, connection: Any) -> None:
        self._connection, self._run = connection, uuid()
        self._published = 0
        self._unconfirmed: dict[int, Any] = {}
        """The originals, by the numbers of their copies."""
        self._channel = connection.channel()
        self._channel.confirm_select()  # a transaction would acknowledge an original although its copy is refused
        self._channel.events["basic_ack"].add(partial(self._answered, is_stored=True))
        self._channel.events["basic_nack"].add(partial(self._answered, is_stored=False))

    def has_made(self, message: Any) -> bool:
        """Tell whether a message is a copy of one that this run has seen."""
        return bool(_headers(message).get(_COPIED_BY) == self._run)

    def renew(self, queue: str, messages: list[Any]) -> None:
        """Replace those that have a count. An original is acknowledged when the queue has stored its copy."""
        for each in messages:
            if _headers(each).get(_COUNT):
                headers = {name: value for name, value in _headers(each).items() if name not in _LEFT_OUT}
                about = each.properties | {"application_headers": headers | {_COPIED_BY: self._run}, "user_id": None}
                self._published += 1
                self._unconfirmed[self._published] = each
                self._channel.basic_publish(import_module("amqp").Message(each.body, **about), routing_key=queue)
        while self._unconfirmed:
            self._connection.drain_events(timeout=PATIENCE)

    def _answered(self, last: int, multiple: int, *, is_stored: bool) -> None:
        for number in [each for each in self._unconfirmed if each == last or (multiple and each < last)]:
            original = self._unconfirmed.pop(number)
            if is_stored:
                original.channel.basic_ack(original.delivery_tag)
