"""Reads queues of RabbitMQ through kombu. A message stays in its queue until it is marked as done."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any

from leveret._admin.wording import counted
from leveret._base.queue_names import is_ordered, is_suspects
from leveret.celery._migrate.brokers import BATCH, PATIENCE, Waiting, in_one_of
from leveret.celery._migrate.queue_facts import arguments_of, counts_deliveries, state_of
from leveret.celery._migrate.renewal import Renewal

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from leveret.celery._migrate.report import Report

_DELAY = re.compile(r"^([01]\.){28,29}")
"""The start of a delayed message's routing key. Celery has 28 levels of delays, and Leveret 29."""


def _lock(connection: Any) -> None:
    """Keep other runs out until the connection closes: none would see the messages that another one holds."""
    try:
        connection.default_channel.queue_declare("leveret-migrate.lock", exclusive=True)
    except import_module("amqp").ResourceLocked:
        raise ValueError("cannot migrate: another run is moving these jobs; wait until it has finished") from None


class Rabbit:
    """Queues of RabbitMQ. The caller sees each message once: one that stays is held, or replaced by a marked copy."""

    def __init__(
        self, connection: Any, report: Report, queues: list[str], bound: Callable[[str], set[str]], *, is_celerys: bool
    ) -> None:
        """`bound` gives a routing key's queues. Raises ValueError if another run reads this virtual host."""
        _lock(connection)
        levels = "celery_delayed_" if is_celerys else "leveret.delay.32ms.v2."
        self._report, self._is_celerys = report, is_celerys
        self._counts_deliveries = cache(partial(counts_deliveries, connection))
        self._arguments = cache(partial(arguments_of, connection))
        self._open: tuple[str, list[Any]] | None = None
        """The queue and the messages of the batch that the caller has."""
        self._bound = cache(bound)
        self._connection = connection
        self._channel = connection.channel()
        self._renewal = Renewal(connection, self._channel, is_celerys=is_celerys)
        self._state = partial(state_of, connection)
        self._levels = [*takewhile(self._state, (f"{levels}{level}" for level in count()))]
        self.queues = [*filter(self._state, queues)]
        self._late: dict[str, list[Any]] = {}
        """Messages that were received at the end of a pass, for the next one."""

    def _size(self, queue: str) -> int:
        return int(getattr(self._state(queue), "message_count", 0))

    def workers(self) -> list[str]:
        """Name the workers that read the queues."""
        return [f"a consumer of {queue}" for queue in self.queues if self._state(queue).consumer_count]

    def total(self) -> int:
        """Count the messages."""
        return sum(map(self._size, self._levels + self.queues))

    def batches(self) -> Iterator[list[Waiting]]:
        """Yield the messages that wait now. The order is the one in which delayed messages move, so none is missed."""
        for queue in (*reversed(self._levels), *self.queues):
            left = size = self._size(queue)
            if size and (why := self._why_unread(queue)):
                self._report.doubt(f"{counted(size, 'message')} in {queue} not checked: {why}")
                continue
            if size and self._is_read_singly(queue):
                yield from self._singly(queue, size)
                continue
            if late := self._late.pop(queue, []):
                yield from self._batch(queue, late)
            while left and (wanted := min(left, BATCH, self._size(queue))):
                taken = self._take(queue, wanted)
                left -= len(taken)
                yield from self._batch(queue, taken)
            if size or late:
                self._flush(queue)

    def _why_unread(self, queue: str) -> str | None:
        if not self._is_celerys and is_suspects(queue):
            return "in quarantine, reading a job may count as its last crash; let a Leveret worker finish them"
        if self._is_read_singly(queue) and self._arguments(queue).get("x-delivery-limit") == 0:
            return (
                "with its x-delivery-limit of 0, RabbitMQ would drop a job if this command were killed; "
                "let a Celery worker run them"
            )
        if self._report.dry_run and self._counts_deliveries(queue):
            return "a quorum queue cannot be read without a change; the real run names the jobs that stay"
        return None

    def _is_read_singly(self, queue: str) -> bool:
        # Any message may be at a delivery limit. That of Leveret's queues is high, and leads to their dead jobs.
        return self._is_celerys and self._is_renewed(queue)

    def _singly(self, queue: str, size: int) -> Iterator[list[Waiting]]:
        """Yield the messages that this run has not seen. Its own copies in front of them go to the end again."""
        copies = self._renewal.copies
        left, passed = size - copies[queue], 0
        while left > 0 and self._size(queue) > copies[queue]:
            for message in self._take_one(queue):
                if self._renewal.is_copy(message):
                    # RabbitMQ 4.2 delivers two urgent messages for each other one. Strict priorities would never end.
                    passed += 1
                    self._renewal.keep(queue, message, hold=passed > 3 * copies[queue])
                else:
                    left, passed = left - 1, 0
                    yield from self._batch(queue, [message])

    def close(self) -> None:
        """Put back what stays, also the batch at which an error or a signal has ended the run."""
        if self._open is not None:
            queue, messages = self._open
            self._keep(queue, messages)
            if not self._is_read_singly(queue):
                while is_ordered(queue) and (wanted := min(BATCH, self._size(queue))):  # no job may overtake them
                    self._keep(queue, self._take(queue, wanted))
                self._flush(queue)
        for queue, messages in self._late.items():
            self._keep(queue, messages)
        for queue, refused in self._renewal.finish().items():
            self._report.doubt(
                f"{queue} has refused the copies of {counted(refused, 'message')}, so RabbitMQ counts a delivery, and "
                "drops them if that exceeds the delivery-limit; raise the queue's max-length before the next run"
            )

    def _flush(self, queue: str) -> None:
        # A channel passes 32 acknowledgements on to a quorum queue, and the others when those are stored. Closing it
        # loses them. Each of these calls waits for the queue's log.
        self._late[queue] = [each for _ in range(2) for each in self._take_one(queue)]

    def _is_renewed(self, queue: str) -> bool:
        # A copy would begin its delay again. At its limit, a delayed message only goes on to the next level.
        return queue not in self._levels and self._counts_deliveries(queue)

    def _keep(self, queue: str, messages: list[Any]) -> None:
        for each in messages if self._is_renewed(queue) else ():
            self._renewal.keep(queue, each)

    def _batch(self, queue: str, taken: list[Any]) -> Iterator[list[Waiting]]:
        messages: list[Any] = []
        for message in taken:
            if self._is_renewed(queue) and self._renewal.is_twin(queue, message):
                self._channel.basic_ack(message.delivery_tag)
                self._report.note(f"{queue} had the job {message.properties['correlation_id']} twice; one is removed")
            else:
                messages.append(message)
        self._open = queue, messages
        yield (batch := [self._waiting(queue, self._channel.message_to_python(each)) for each in messages])
        self._open = None
        for each in batch:
            if each.is_done:
                each.message.ack()
        self._keep(queue, [message for message, each in zip(messages, batch, strict=True) if not each.is_done])

    def _waiting(self, queue: str, message: Any) -> Waiting:
        if queue not in self._levels:
            return Waiting(queue, message)
        key = _DELAY.sub("", message.delivery_info["routing_key"])
        return in_one_of(self._bound(key), key, message, queue)

    def _take_one(self, queue: str) -> list[Any]:
        """Receive a message, if there is one. A quorum queue with a single active consumer refuses `basic_get`."""
        if self._arguments(queue).get("x-single-active-consumer") if self._is_read_singly(queue) else is_ordered(queue):
            return self._take(queue, min(self._size(queue), 1))
        return [message] if (message := self._channel.basic_get(queue)) else []

    def _take(self, queue: str, wanted: int) -> list[Any]:
        """Receive messages. Each batch has a new consumer, because held messages fill the prefetch of their own."""
        taken: list[Any] = []
        self._channel.basic_qos(0, max(wanted, 1), a_global=False)
        consumer = self._channel.basic_consume(queue, callback=taken.append)
        with suppress(TimeoutError):  # some may have expired
            while len(taken) < wanted:
                self._connection.drain_events(timeout=1)
        self._channel.basic_cancel(consumer)
        return taken

    def stream(self, name: str) -> Iterator[Any]:
        """Yield the messages of a stream from its start, and then wait for more."""
        taken: list[Any] = []
        with self._connection.channel() as channel:
            channel.basic_qos(0, BATCH, a_global=False)
            channel.basic_consume(name, callback=taken.append, arguments={"x-stream-offset": "first"})
            while True:
                self._connection.drain_events(timeout=PATIENCE)
                while taken:
                    channel.basic_ack(taken[0].delivery_tag)
                    yield channel.message_to_python(taken.pop(0))
