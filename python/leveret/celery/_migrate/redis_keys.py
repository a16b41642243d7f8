"""What the keys of a Redis database say about Celery's settings, which the new release may no longer have."""

from __future__ import annotations

import re
from collections import defaultdict
from importlib import import_module
from itertools import islice
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_BINDINGS = "_kombu.binding."
_PAGE = 1000


class _Binding(NamedTuple):
    key: str
    pattern: str
    """Empty for a direct exchange."""
    queue: str


class RedisKeys:
    """Reads the bindings that Celery's senders and workers have written."""

    def __init__(self, connection: Any) -> None:
        channel = connection.default_channel
        self.client: Any = import_module("redis").Redis(connection_pool=channel.pool)
        """Unlike kombu's own client, it adds no prefix to keys."""
        self.prefix: str = channel.global_keyprefix
        self.used_prefixes: set[str] = set()
        self.has_other_sep = False
        """Whether a binding under `prefix` has another separator than the connection."""
        self._bindings: defaultdict[str, list[_Binding]] = defaultdict(list)
        form = re.escape(str(channel.sep)).join(("(.*?)", r"(\^.*\$|)", "(.*)"))
        for key in self.client.scan_iter(f"*{_BINDINGS}*", _PAGE, "set"):
            prefix, _, exchange = key.decode(errors="replace").partition(_BINDINGS)
            self.used_prefixes.add(prefix)
            for text in self.client.smembers(key) if prefix == self.prefix else ():
                if found := re.fullmatch(form, text.decode(errors="replace")):
                    self._bindings[exchange].append(_Binding(*found.groups()))
                else:
                    self.has_other_sep = True
        self.is_prefix_sure = "global_keyprefix" in connection.transport_options and self.prefix in self.used_prefixes
        """Whether keys under other prefixes belong to other sites."""

    def doubts(self) -> list[str]:
        """Return notes for people."""
        return [] if self.used_prefixes else ["Celery has never used this Redis database; check its URL"]

    def declared(self) -> set[str]:
        """Return the queues that have a binding."""
        return {each.queue for bindings in self._bindings.values() for each in bindings}

    def bound(self, exchange: str, key: str) -> set[str]:
        """Return the queues to which kombu would deliver a message."""
        if not exchange:
            return {key}
        bindings = self._bindings[exchange]
        return {each.queue for each in bindings if (re.match(each.pattern, key) if each.pattern else each.key == key)}

    def scan(self, start: str, kind: str, ask: Callable[[Any, bytes], object]) -> Iterator[tuple[bytes, Any]]:
        """Yield the keys of one type with this start, each with the answer to the command that `ask` gives a client."""
        keys: Iterator[bytes] = self.client.scan_iter(re.sub(r"[][*?\\]", r"\\\g<0>", start) + "*", _PAGE, kind)
        while page := list(islice(keys, _PAGE)):
            with self.client.pipeline(transaction=False) as commands:
                for key in page:
                    ask(commands, key)
                yield from zip(page, commands.execute(), strict=True)
