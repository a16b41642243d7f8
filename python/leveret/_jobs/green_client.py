"""The connection of programs that use gevent."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any

from leveret import _core
from leveret._base.blocking import is_green, original
from leveret._base.errors import Closed
from leveret._base.greenlets import yielding, yielding_send

if TYPE_CHECKING:
    from collections.abc import Callable

_SENDS = {"send", "send_blocks", "send_in_order", "send_line", "send_many"}
"""They call the program's iterators and encoders, which must stay in its greenlet. Only their waits get a thread."""
_IMMEDIATE = {
    *("abandon", "abilities", "forget_results", "health", "send_line_soon", "send_soon", "set_waiter"),
    *("sorts_records", "store_outage", "take_captured", "where"),
    "take_results",  # `blocking.wait` calls it without a time to wait
}
"""All other methods may wait for a server."""


def client_class(url: str) -> type[_core.Client]:
    """Return the class for a connection. gevent may patch the program later, so its import is what counts."""
    return _green_class() if "gevent" in sys.modules and not url.startswith("memory:") else _core.Client


@cache
def _green_class() -> type[_core.Client]:
    class GreenClient(_core.Client):
        _was_opened = False

        def __init__(self, *args: Any, **kwargs: Any) -> None:
            yielding(super().__init__, *args, **kwargs)
            self.set_waiter(yielding_send)
            self._was_opened = True

        def __del__(self) -> None:
            """Close on a thread, because the destructor would wait for a silent server, and cannot yield."""
            if self._was_opened and not sys.is_finalizing() and is_green():
                with suppress(Closed, RuntimeError):  # it is the parent's, or no thread can start
                    if self.health()[0] != "closed":
                        original("start_new_thread")(_core.Client.close, (self, 0))

    for name in vars(_core.Client).keys() - _SENDS - _IMMEDIATE:
        if not name.startswith("_"):
            setattr(GreenClient, name, _yielding_method(getattr(_core.Client, name)))
    return GreenClient


def _yielding_method(method: Callable[..., object]) -> Callable[..., object]:
    def call(*args: object, **kwargs: object) -> object:
        return yielding(method, *args, **kwargs)

    return call
