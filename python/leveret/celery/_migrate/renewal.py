"""Replaces the messages that stay in a quorum queue with copies.

Such a queue counts a message that is returned. RabbitMQ drops it at a limit, and Leveret's workers take the count for
a crash. A copy has no count.
"""

from __future__ import annotations

import hashlib
import pickle
import tempfile
from collections import Counter
from importlib import import_module
from typing import Any

from leveret.celery._migrate.brokers import PATIENCE
from leveret.celery._state import uuid

_MARK = "x-leveret-copied-by"
_LEFT_OUT = {"x-delivery-count", "x-acquired-count", "CC", _MARK}
"""Headers that are not copied. With `CC` the copy would reach other queues again."""


def _headers(message: Any) -> dict[str, Any]:
    return {name: value for name, value in dict[str, Any](message.headers or ()).items() if name not in _LEFT_OUT}


class Renewal:
    """The copies of one run. Its messages are those of py-amqp, because kombu's have a decompressed body."""

    def __init__(self, connection: Any, holder: Any, *, is_celerys: bool) -> None:
        """`holder` is the channel that receives the messages."""
        self._connection, self._holder, self._is_celerys = connection, holder, is_celerys
        self._channel, self._run = connection.channel(), uuid()
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - `finish` closes it
        self._held = 0
        self._seen: set[bytes] = set()
        self.copies: Counter[str] = Counter()
        """How many of this run's copies wait in each queue."""

    def is_copy(self, message: Any) -> bool:
        """Tell whether this run has published a message."""
        return bool(message.headers and message.headers.get(_MARK) == self._run)

    def is_twin(self, queue: str, message: Any) -> bool:
        """Tell whether this run has seen the same job, because a killed one has left an original and its copy."""
        job = message.properties.get("correlation_id")
        if not (
            self._is_celerys and job and (message.delivery_info["redelivered"] or _MARK in (message.headers or ()))
        ):
            return False
        digest = hashlib.sha256(repr((queue, job, sorted(_headers(message).items()), message.body)).encode()).digest()
        is_seen = digest in self._seen
        self._seen.add(digest)
        return is_seen

    def keep(self, queue: str, message: Any, *, hold: bool = False) -> None:
        """Replace a message now. With `hold`, or if its queue is full, leave that to `finish`.

        Leveret's are always held, which keeps their order. They also keep a count, because their job may have begun.
        """
        if not self._is_celerys and message.delivery_info["redelivered"]:
            return
        self.copies[queue] -= self.is_copy(message)
        headers = _headers(message) | ({_MARK: self._run} if self._is_celerys else {})
        about = message.properties | {"application_headers": headers, "user_id": None}
        copy = queue, message.delivery_tag, message.body, about
        if hold or not self._is_celerys or not self._replace(*copy):
            pickle.dump(copy, self._file)
            self._held += 1

    def _replace(self, queue: str, tag: int, body: Any, about: dict[str, Any]) -> bool:
        """Tell whether the queue has taken the copy. A kill may leave both, but each other way can lose it: ADR 85."""
        amqp = import_module("amqp")
        for _ in range(2):  # a queue that was full refuses a channel until a fifth of it is free, but not a new one
            try:
                self._channel.basic_publish_confirm(amqp.Message(body, **about), routing_key=queue, timeout=PATIENCE)
            except amqp.exceptions.MessageNacked:
                self._channel.close()
                self._channel = self._connection.channel()
            else:
                self._holder.basic_ack(tag)
                self.copies[queue] += 1
                return True
        return False

    def finish(self) -> Counter[str]:
        """Replace the messages that are held. Count by queue the copies that are refused."""
        refused = Counter[str]()
        with self._file as file:
            file.seek(0)
            for _ in range(self._held):
                queue, tag, body, about = pickle.load(file)  # noqa: S301 - `keep` has written it
                if not self._replace(queue, tag, body, about):
                    refused[queue] += 1
        return refused
