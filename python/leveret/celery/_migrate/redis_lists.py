"""Reads Celery's messages in Redis. A message stays where it is until it is marked as done."""

from __future__ import annotations

import json
import re
from contextlib import contextmanager, suppress
from importlib import import_module
from itertools import islice
from typing import TYPE_CHECKING, Any

from leveret.celery._migrate.brokers import BATCH, PATIENCE, Waiting, in_one_of
from leveret.celery._migrate.redis_keys import RedisKeys
from leveret.celery._routes import queues_for_key

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator

_OF_CONTROL = re.compile(r"pidbox|celeryev\.")
_RESULTS = "celery-task-meta-"
_PLAIN_LIST = "leveret-migrate.plain-list"
"""This key exists if a run has found jobs of Celery in the plain list of a queue."""


def _is_job(message: Any) -> bool:
    """Tell a job from a result or an event without decoding it. Protocol 1 has its fields in the body."""
    return message is not None and ("task" in message.headers or "timelimit" in str(message.body))


class Redis:
    """Celery's lists, and the hash `unacked`, which has the messages that workers have taken."""

    def __init__(self, connection: Any, conf: Any, queues: list[str], *, only: bool) -> None:
        """Find the lists of the queues. Unless `only` these are wanted, also those of Celery's other queues."""
        self._conf, self._connection = conf, connection
        self._channel = connection.default_channel
        self.keys = keys = RedisKeys(connection)
        self._client = keys.client
        self._unacked: str = keys.prefix + self._channel.unacked_key
        self._only = set(queues) if only else None
        self._known = keys.declared().union(queues)
        self._stayed: set[int] = set()
        """The hashes of the messages that earlier passes have left."""

    def is_wanted(self, queue: str) -> bool:
        """Tell whether the jobs of a queue are to move."""
        return self._only is None or queue in self._only

    def _scan(self, kind: str, ask: Callable[[Any, bytes], object]) -> Iterator[tuple[bytes, str, Any]]:
        """Yield the keys that may have jobs of this site, each with its text and the answer to `ask`."""
        start = self.keys.prefix if self.keys.is_prefix_sure else ""
        others = tuple(each for each in self.keys.used_prefixes if self.keys.is_prefix_sure and len(each) > len(start))
        for key, answer in self.keys.scan(start, kind, ask):
            name = key.decode(errors="replace")
            is_of_other = name.startswith(others) and not self._queue_of(name, self._known)
            if not (is_of_other or _OF_CONTROL.search(name)):
                yield key, name, answer

    def _queue_of(self, name: str, queues: set[str]) -> str | None:
        """Return the queue that has a list of this name, for any priority."""
        if not name.startswith(self.keys.prefix):
            return None
        name = name.removeprefix(self.keys.prefix)
        queue = name if name in queues else re.sub(rf"{re.escape(self._channel.sep)}\d+$", "", name)
        return queue if queue in queues else None

    def _lists(self) -> dict[bytes, str | None]:
        """Return the wanted lists with their queues. None: it has another prefix or separator, or an unknown queue."""
        found: dict[bytes, str | None] = {}
        for key, name, oldest in self._scan("list", lambda client, key: client.lindex(key, -1)):
            message = self._message(oldest)
            route: dict[str, str] = message.delivery_info if _is_job(message) else {}
            bound = self.keys.bound(route.get("exchange", ""), route.get("routing_key", "")) if route else set[str]()
            if queue := self._queue_of(name, bound) or self._queue_of(name, self._known):
                found |= {key: queue} if self.is_wanted(queue) else {}
            elif _is_job(message) and (
                self._only is None or any(each in name and (not bound or each in bound) for each in self._only)
            ):
                found[key] = None
        return found

    def _has_plain_list(self) -> bool:
        return any(queue and key == (self.keys.prefix + queue).encode() for key, queue in self._lists().items())

    def reads_plain_lists(self) -> bool:
        """Tell whether Celery's `priority_steps` are known to include 0. Without it, Celery ignores plain lists."""
        if steps := self._connection.transport_options.get("priority_steps"):
            return 0 in steps
        return self._has_plain_list() or bool(self._client.exists(self.keys.prefix + _PLAIN_LIST))

    def remember_lists(self) -> None:
        """Store for the way back that there is a plain list, because Redis deletes a list that is empty."""
        if self._has_plain_list():
            self._client.set(self.keys.prefix + _PLAIN_LIST, "")

    def unread(self) -> dict[str, int]:
        """Count the jobs that may be wanted, under keys that the transport options do not explain."""
        found = {key: self._client.llen(key) for key, queue in self._lists().items() if queue is None}
        for key, name, (cursor, some) in self._scan("hash", lambda client, key: client.hscan(key, count=1)):
            is_of_jobs = any(_is_job(self._held(text).message) for text in islice(some.values(), 1))
            if name != self._unacked and (is_of_jobs or (cursor and not some)):  # a page of HSCAN may be empty
                held = (self._held(text) for _, text in self._client.hscan_iter(key, count=BATCH))
                found[key] = sum(_is_job(each.message) and each.may_be_in(self._only) for each in held)
        return {key.decode(errors="replace"): jobs for key, jobs in found.items() if jobs}

    def revoked(self) -> Iterator[str]:
        """Yield the ids that are revoked, if the result backend is in the same database."""
        start = self.keys.prefix + _RESULTS
        for key, text in self.keys.scan(start, "string", lambda client, key: client.getrange(key, 0, 20)):
            if text.startswith(b'{"status": "REVOKED"'):
                yield key.decode().removeprefix(start)

    def _message(self, text: bytes | str) -> Any:
        with suppress(Exception):  # the list may have anything
            return self._channel.message_to_python(import_module("kombu.utils.json").loads(text))
        return None

    def total(self) -> int:
        """Count the messages."""
        sizes = [self._client.llen(key) for key, queue in self._lists().items() if queue]
        return int(self._client.hlen(self._unacked) + sum(sizes))

    def _held(self, text: bytes) -> Waiting:
        try:
            message, exchange, key = json.loads(text)
            bound, of_app = self.keys.bound(exchange, key), queues_for_key(self._conf, key)
        except TypeError, ValueError:
            return Waiting(self._unacked, None)
        found = in_one_of(bound & of_app or bound or of_app, key, self._message(json.dumps(message)), self._unacked)
        found.is_held = True
        return found

    @contextmanager
    def locked(self) -> Generator[None]:
        """Keep other runs out. Raises ValueError if one moves these jobs."""
        # A subscription serves as the lock, because it ends when its process is killed.
        with self._client.pubsub() as presence:
            presence.subscribe(name := f"leveret-migrate:{self._connection.virtual_host}:{self.keys.prefix}")
            presence.get_message(timeout=PATIENCE)
            if self._client.pubsub_numsub(name)[0][1] > 1:
                raise ValueError("cannot migrate: another run is moving these jobs; wait until it has finished")
            yield

    def batches(self, *, dry_run: bool) -> Iterator[list[Waiting]]:
        """Yield the messages that no earlier pass has left, oldest first. Workers return theirs to the lists."""
        held = (each for each in self._client.hscan_iter(self._unacked, count=BATCH) if hash(each) not in self._stayed)
        while entries := {entry: self._held(entry[1]) for entry in islice(held, BATCH)}:
            yield list(entries.values())
            self._stayed.update(hash(entry) for entry, each in entries.items() if not each.is_done)
            if done := [tag for (tag, _), each in entries.items() if each.is_done]:
                index = self.keys.prefix + self._channel.unacked_index_key
                self._client.pipeline().hdel(self._unacked, *done).zrem(index, *done).execute()
        for key, queue in self._lists().items():
            if queue:
                yield from self._of_list(key, queue, dry_run=dry_run)

    def _of_list(self, key: bytes, queue: str, *, dry_run: bool) -> Iterator[list[Waiting]]:
        size = self._client.llen(key)
        for start in range(0, size, BATCH):
            skipped = start if dry_run else 0
            texts = self._client.lrange(key, -skipped - min(BATCH, size - start), -skipped - 1)[::-1]
            batch = [None if hash((key, it)) in self._stayed else Waiting(queue, self._message(it)) for it in texts]
            yield [each for each in batch if each]
            if not dry_run:
                self._remove(key, texts, batch)

    def _remove(self, key: bytes, texts: list[bytes], batch: list[Waiting | None]) -> None:
        """Remove the oldest messages of a list. Those that stay go to its other end, and so keep their order."""
        with self._client.pipeline() as changes:
            for text, each in zip(texts, batch, strict=True):
                if each and each.is_done:
                    changes.lrem(key, -1, text)
                else:
                    self._stayed.add(hash((key, text)))
                    changes.rpoplpush(key, key)
            changes.execute()
