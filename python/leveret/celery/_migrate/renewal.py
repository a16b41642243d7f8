"""Replaces the messages that stay in a quorum queue with copies, at the end of a run.

Such a queue counts a message that is returned. RabbitMQ drops it at a limit that AMQP does not show, and Leveret's
workers take the count for a crash. A copy has no count.
"""

from __future__ import annotations

import hashlib
import pickle
import tempfile
from collections import Counter
from importlib import import_module
from typing import Any

from leveret.celery._migrate.brokers import PATIENCE

_MARK = "x-leveret-copied-by"
_LEFT_OUT = {"x-delivery-count", "x-acquired-count", "CC", _MARK}
"""Headers that are not copied. With `CC` the copy would reach other queues again."""


def _headers(message: Any) -> dict[str, Any]:
    return {name: value for name, value in dict[str, Any](message.headers or ()).items() if name not in _LEFT_OUT}


class Renewal:
    """The copies of one run. Its messages are those of py-amqp, because kombu's have a decompressed body."""

    def __init__(self, connection: Any, *, is_celerys: bool) -> None:
        self._connection, self._is_celerys = connection, is_celerys
        self._file = tempfile.TemporaryFile()  # noqa: SIM115 - `finish` closes it
        self._kept = 0
        self._seen: set[bytes] = set()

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

    def keep(self, queue: str, message: Any) -> None:
        """Note a message that stays. One of Leveret's keeps a count that it has, because its job may have begun."""
        if self._is_celerys or not message.delivery_info["redelivered"]:
            headers = _headers(message) | ({_MARK: "migrate"} if self._is_celerys else {})
            about = message.properties | {"application_headers": headers, "user_id": None}
            pickle.dump((queue, message.delivery_tag, message.body, about), self._file)
            self._kept += 1

    def finish(self, holder: Any) -> Counter[str]:
        """Replace the messages, which the channel `holder` has received. Count by queue the copies that are refused.

        One follows the other, so a kill leaves at most one twice. A transaction would lose one whose copy is refused.
        """
        amqp, refused = import_module("amqp"), Counter[str]()
        with self._file as file:
            channel = self._connection.channel()
            file.seek(0)
            for _ in range(self._kept):
                queue, tag, body, about = pickle.load(file)  # noqa: S301 - `keep` has written it
                try:
                    channel.basic_publish_confirm(amqp.Message(body, **about), routing_key=queue, timeout=PATIENCE)
                except amqp.exceptions.MessageNacked:
                    refused[queue] += 1
                else:
                    holder.basic_ack(tag)
        return refused
