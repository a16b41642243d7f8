"""Redis and RabbitMQ, read through kombu. A message stays in its queue until it is marked as done."""

from __future__ import annotations

import json
import re
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from itertools import count, islice, takewhile
from typing import TYPE_CHECKING, Any

from leveret.celery._imports import import_if_there
from leveret.celery._routes import queue_for_key
from leveret.errors import BrokerUnavailable, Unsupported

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

BATCH = 256
"""Messages that are read, stored and removed together."""
_PATIENCE = 30
_PING = 5
"""Seconds, for a server and for Celery's workers."""
_DELAY = re.compile(r"^([01]\.){28,29}")
"""The start of a delayed message's routing key. Celery has 28 levels of delays, and Leveret 29."""


@dataclass
class Waiting:
    """A message of a batch."""

    queue: str
    message: Any
    """Kombu's `Message`. None if it cannot be read."""
    is_done: bool = False
    """Whether to remove it when the next batch is asked for."""


@contextmanager
def connected(url: str, options: dict[str, Any], **more: Any) -> Generator[Any]:
    """Give a connection of kombu. Its errors inside the block become BrokerUnavailable, without the password."""
    for package in ("kombu",) if "amqp" in url.partition(":")[0] else ("kombu", "redis"):
        if import_if_there(package) is None:
            raise Unsupported(f"cannot migrate without the package {package}: install it with pip")
    kombu = import_module("kombu")
    options = {"socket_timeout": _PATIENCE, "read_timeout": _PATIENCE, "write_timeout": _PATIENCE, **options}
    try:
        connection = kombu.Connection(url, transport_options=options, connect_timeout=_PATIENCE, **more)
    except (TypeError, ValueError):  # its text may have a part of the password
        raise ValueError("cannot read the URL of Celery's broker: percent-encode / ? # in its password") from None
    errors = (*connection.connection_errors, *connection.channel_errors, kombu.exceptions.KombuError)
    try:
        connection.ensure_connection(max_retries=0)
        yield connection
    except errors as error:
        if isinstance(error, BrokenPipeError) or type(error).__module__.startswith("leveret"):
            raise
        remedy = "no job is lost; check the server and its URL, and run the command again"
        raise BrokerUnavailable(f"cannot use {connection.as_uri()}: {error}; {remedy}") from error
    finally:
        with suppress(*errors):
            connection.release()


def state_of(connection: Any, queue: str) -> Any:
    """Return the counts of a queue of RabbitMQ. If it is missing, return None: that resets the default channel."""
    with suppress(import_module("amqp").NotFound):
        return connection.default_channel.queue_declare(queue, passive=True)
    return None


def check_redis_prefix(connection: Any) -> list[str]:
    """Raise ValueError if Celery uses this Redis database only with other key prefixes. Return doubts for people."""
    channel = connection.default_channel
    keys = import_module("redis").Redis(connection_pool=channel.pool).scan_iter("*_kombu.binding.*", 1000)
    prefixes = {key.decode(errors="replace").partition("_kombu.binding.")[0] for key in keys}
    if prefixes and channel.global_keyprefix not in prefixes:
        raise ValueError(
            f'cannot migrate: Celery has its queues there under the key prefix "{min(prefixes)}"; '
            "give its global_keyprefix with --transport-options"
        )
    return [] if prefixes else ["Celery has never used this Redis database; check its URL"]


class Rabbit:
    """Queues of RabbitMQ. Messages that stay are held until the connection closes, so each is seen once."""

    def __init__(self, connection: Any, conf: Any, queues: list[str], levels: str) -> None:
        """`levels` is the name of the queues with delayed messages, without their number."""
        self._conf = conf
        self._connection = connection
        self._channel = connection.channel()
        self._state = partial(state_of, connection)
        self._levels = [*takewhile(self._state, (f"{levels}{level}" for level in count()))]
        self.queues = [*filter(self._state, queues)]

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
            while wanted := min(left, BATCH, self._size(queue)):
                batch = [Waiting(self._target(queue, each), each) for each in self._take(queue, wanted)]
                left -= len(batch)
                yield batch
                for each in batch:
                    if each.is_done:
                        each.message.ack()
            # A channel passes 32 acknowledgements on to a quorum queue, and the others when those are stored. Closing
            # it loses them. Each of these calls waits for the queue's log.
            for _ in range(2 if size else 0):
                self._channel.basic_get(queue)

    def _target(self, queue: str, message: Any) -> str:
        key = message.delivery_info["routing_key"]
        return queue_for_key(self._conf, _DELAY.sub("", key)) if queue in self._levels else queue

    def _take(self, queue: str, wanted: int) -> list[Any]:
        """Receive messages. Each batch has a new consumer, because held messages fill the prefetch of their own."""
        taken: list[Any] = []
        self._channel.basic_qos(0, wanted, a_global=False)
        consumer = self._channel.basic_consume(queue, callback=taken.append)
        with suppress(TimeoutError):  # some may have expired
            while len(taken) < wanted:
                self._connection.drain_events(timeout=1)
        self._channel.basic_cancel(consumer)
        return [*map(self._channel.message_to_python, taken)]

    def stream(self, name: str) -> Iterator[Any]:
        """Yield the messages of a stream from its start, and then wait for more."""
        taken: list[Any] = []
        with self._connection.channel() as channel:
            channel.basic_qos(0, BATCH, a_global=False)
            channel.basic_consume(name, callback=taken.append, arguments={"x-stream-offset": "first"})
            while True:
                self._connection.drain_events(timeout=_PATIENCE)
                while taken:
                    channel.basic_ack(taken[0].delivery_tag)
                    yield channel.message_to_python(taken.pop(0))


class Redis:
    """Celery's lists in Redis, and `unacked`, which has the messages of workers that were killed."""

    def __init__(self, connection: Any, conf: Any, queues: list[str], *, only: bool) -> None:
        """Find the lists of the queues. Unless `only` these are wanted, also those of all that Celery has declared."""
        self._conf = conf
        self._connection = connection
        self._channel = channel = connection.default_channel
        self._client = import_module("redis").Redis(connection_pool=channel.pool)  # kombu's prefixes only some commands
        self._prefix: str = channel.global_keyprefix
        self._unacked = self._prefix + channel.unacked_key
        bindings = [] if only else [self._client.smembers(key) for key in self._scan("_kombu.binding.", "set")]
        sep = re.escape(channel.sep)  # between routing key, pattern and queue; a direct exchange has no pattern
        declared = sorted(
            re.sub(f".*{sep}{sep}|.*{sep}", "", each.decode(), count=1) for own in bindings for each in own
        )
        self.queues = [each for each in dict.fromkeys(queues + declared) if not re.search("pidbox|^celeryev", each)]
        self._lists: dict[bytes, str] = {}
        self.unread: dict[str, int] = {}
        """The lengths of other lists with jobs. They have another prefix or separator, or no declared queue."""
        for key in self._scan("", "list"):
            name = key.decode(errors="replace").removeprefix(self._prefix)
            queue = name if name in self.queues else re.sub(rf"{sep}\d+$", "", name)
            if queue in self.queues:
                self._lists[key] = queue
            elif not only and "task" in getattr(self._message(self._client.lindex(key, -1)), "headers", ()):
                self.unread[name] = self._client.llen(key)
        self.revoked = set(self._revoked())
        """The ids that are revoked, if the result backend is in the same database."""

    def _scan(self, start: str, kind: str) -> Iterator[bytes]:
        pattern = re.sub(r"[][*?\\]", r"\\\g<0>", self._prefix + start) + "*"
        found: Iterator[bytes] = self._client.scan_iter(pattern, 1000, kind)
        return found

    def _revoked(self) -> Iterator[str]:
        keys = self._scan("celery-task-meta-", "string")
        while page := list(islice(keys, 1000)):
            with self._client.pipeline(transaction=False) as starts:
                for key in page:
                    starts.getrange(key, 0, 20)
                for key, start in zip(page, starts.execute(), strict=True):
                    if start.startswith(b'{"status": "REVOKED"'):
                        yield key.decode().partition("celery-task-meta-")[2]

    def _message(self, text: bytes | str) -> Any:
        with suppress(Exception):  # the list may have anything
            return self._channel.message_to_python(import_module("kombu.utils.json").loads(text))
        return None

    def workers(self) -> list[str]:
        """Name the workers that read the queues. One that does not answer may read any."""
        channel, name = self._channel, self._conf.get("control_exchange", "celery")
        # Workers ignore an empty message, and Redis answers with their number.
        if listening := channel.client.publish(f"{channel.keyprefix_fanout}{name}.pidbox", ""):
            mailbox = import_module("kombu.pidbox").Mailbox(name, type="fanout", accept=["json"])(self._connection)
            replies = mailbox.multi_call("active_queues", timeout=_PING, limit=listening)
            read = {node: {each["name"] for each in queues} for reply in replies for node, queues in reply.items()}
            silent = ["a worker that does not answer"] * (len(replies) < listening)
            return [node for node, queues in read.items() if not queues.isdisjoint(self.queues)] + silent
        return []

    def total(self) -> int:
        """Count the messages."""
        return int(self._client.hlen(self._unacked) + sum(map(self._client.llen, self._lists)))

    def _held(self, text: bytes) -> Waiting:
        try:
            message, exchange, key = json.loads(text)
            return Waiting(queue_for_key(self._conf, key) if exchange else key, self._message(json.dumps(message)))
        except (TypeError, ValueError):
            return Waiting(self._unacked, None)

    def batches(self, *, dry_run: bool) -> Iterator[list[Waiting]]:
        """Yield the messages that wait now, oldest first. Raises ValueError if another run moves them."""
        # A subscription serves as the lock, because it ends when its process is killed.
        with self._client.pubsub() as presence:
            if not dry_run:
                presence.subscribe(name := f"leveret-migrate:{self._connection.virtual_host}:{self._prefix}")
                presence.get_message(timeout=_PATIENCE)
                if self._client.pubsub_numsub(name)[0][1] > 1:
                    raise ValueError("cannot migrate: another run is moving these jobs; wait until it has finished")
            yield from self._batches(dry_run=dry_run)

    def _batches(self, *, dry_run: bool) -> Iterator[list[Waiting]]:
        held = self._client.hscan_iter(self._unacked, count=BATCH)
        while entries := {tag: self._held(text) for tag, text in islice(held, BATCH)}:
            yield list(entries.values())
            if done := [tag for tag, each in entries.items() if each.is_done]:
                index = self._prefix + self._channel.unacked_index_key
                self._client.pipeline().hdel(self._unacked, *done).zrem(index, *done).execute()
        for key, queue in self._lists.items():
            size = self._client.llen(key)
            for start in range(0, size, BATCH):
                skipped = start if dry_run else 0
                texts = self._client.lrange(key, -skipped - min(BATCH, size - start), -skipped - 1)[::-1]
                yield (batch := [Waiting(queue, self._message(text)) for text in texts])
                if not dry_run:
                    self._remove(key, texts, batch)

    def _remove(self, key: bytes, texts: list[bytes], batch: list[Waiting]) -> None:
        """Remove the oldest messages of a list. Those that stay go to its other end, and so keep their order."""
        with self._client.pipeline() as changes:
            for text, each in zip(texts, batch, strict=True):
                if each.is_done:
                    changes.lrem(key, -1, text)
                else:
                    changes.rpoplpush(key, key)
            changes.execute()
