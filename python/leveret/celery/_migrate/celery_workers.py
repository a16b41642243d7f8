"""Asks Celery's running workers which queues they read, which tasks they have, and which format they accept.

A worker applies `accept_content` to remote control too, so it answers only a question in a format that it accepts.
Answers come without an exchange. Kombu's `Mailbox` would write a binding, which breaks Celery if `sep` is wrong.
"""

from __future__ import annotations

import pickletools
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any

from leveret.celery._migrate.brokers import is_rabbitmq
from leveret.celery._migrate.formats import DECODED, FORMATS, accepted, installed
from leveret.celery._state import uuid

_FIRST_WAIT, _SECOND_WAIT, _QUIET, _POLL = 5, 25, 1, 0.02
"""Seconds: for answers in the likely format; in any format; for one more worker on RabbitMQ; between two looks."""
_TASKS, _QUEUES = "registered", "active_queues"


@dataclass
class Worker:
    """What a worker has answered. `queues` and `tasks` are None if it answers with a serializer of its own."""

    name: str
    formats: set[str] = field(default_factory=set[str])
    """Empty if it has not answered."""
    queues: set[str] | None = None
    tasks: set[str] | None = None


def _exchange(conf: Any) -> str:
    return f"{conf.get('control_exchange', 'celery')}.pidbox"


def has_had_workers(connection: Any, conf: Any) -> bool:
    """Tell whether a virtual host of RabbitMQ has an exchange that workers declare when they start."""
    return any(_has_exchange(connection, name) for name in (_exchange(conf), conf.get("event_exchange", "celeryev")))


def _has_exchange(connection: Any, name: str) -> bool:
    with suppress(import_module("amqp").NotFound):
        connection.default_channel.exchange_declare(name, "fanout", passive=True)
        return True
    return False


def running_workers(connection: Any, conf: Any, *, by_plain_list: bool = False) -> list[Worker]:
    """Return the workers that listen to remote control. One that has got SIGTERM no longer does.

    With `by_plain_list`, the answer of a worker on Redis arrives only if its `priority_steps` include 0.
    """
    if is_rabbitmq(connection) and not _has_exchange(connection, _exchange(conf)):
        return []
    likely, *others = dict.fromkeys(accepted(conf) + installed())
    with connection.channel() as channel:
        if by_plain_list:
            channel.priority_steps = [0]
        survey = _Survey(channel, _exchange(conf), is_amqp=is_rabbitmq(connection))
        survey.ask([likely], _FIRST_WAIT)
        survey.ask(others, _SECOND_WAIT)  # only if needed: a worker logs each question that it refuses
        return survey.workers()


def _names_in(answer: Any, method: str) -> tuple[str, set[str]]:
    """Return a worker's name, and its tasks or queues. A pickle is not loaded: all of its strings count."""
    if answer.content_type == FORMATS["pickle"]:
        node, *names = [value for _, value, _ in pickletools.genops(answer.body) if isinstance(value, str)]
    else:
        answer.accept = DECODED
        [(node, found)] = answer.decode().items()
        names = [each["name"] if method == _QUEUES else each for each in found]
    return node, {name.partition(" [")[0] for name in names}  # a task is followed by its rate limit


class _Survey:
    def __init__(self, channel: Any, exchange: str, *, is_amqp: bool) -> None:
        self._channel, self._exchange, self._inbox = channel, exchange, f"leveret-migrate-{uuid()}.pidbox"
        self._producer = import_module("kombu").Producer(channel)
        self._answered: dict[str, Worker] = {}
        self._tasks: dict[str, set[str] | None] = {}
        self._unreadable: Counter[str] = Counter()
        self._quiet = _QUIET if is_amqp else 0
        self._expected = 1
        if is_amqp:  # it does not count the listeners, but returns a question that has none
            channel.queue_declare(self._inbox, exclusive=True)
            channel.events["basic_return"].add(self._expect_none)
        else:  # workers ignore an empty message, and Redis answers with their number
            channel.exchange_declare(exchange, "fanout")
            self._expected = channel.client.publish(f"{channel.keyprefix_fanout}{exchange}", "")

    def _expect_none(self, *_returned: object) -> None:
        self._expected = 0

    def _missing(self) -> int:
        return max(self._expected - len(self._answered), 0)

    def workers(self) -> list[Worker]:
        return [*self._answered.values(), *[Worker("a worker that does not answer")] * self._missing()]

    def ask(self, formats: list[str], seconds: float) -> None:
        """Ask in these formats and wait for the answers, unless all workers have answered."""
        if not self._missing():
            return
        reply_to = {"exchange": "", "routing_key": self._inbox}
        for name in formats:
            for method in (_TASKS, _QUEUES):
                question = {"method": method, "ticket": f"{method} {name}", "reply_to": reply_to}
                self._producer.publish(question, exchange=self._exchange, serializer=name, mandatory=True)
        deadline, settled = time.monotonic() + seconds, 0.0
        while True:
            if message := self._channel.basic_get(self._inbox, no_ack=True):
                self._read(self._channel.message_to_python(message))
                settled = time.monotonic() + self._quiet
            elif time.monotonic() >= (deadline if self._missing() else settled):
                return
            else:
                time.sleep(_POLL)

    def _read(self, message: Any) -> None:
        ticket = message.headers["ticket"]
        method, name = ticket.split()
        names: set[str] | None
        try:
            node, names = _names_in(message, method)
        except Exception:  # noqa: BLE001 - from any decoder; a worker answers with its `task_serializer`
            self._unreadable[ticket] += 1
            node, names = f"worker {self._unreadable[ticket]}", None
        if method == _TASKS:
            self._tasks[node] = names
        else:
            self._answered.setdefault(node, Worker(node, queues=names, tasks=self._tasks.get(node))).formats.add(name)
