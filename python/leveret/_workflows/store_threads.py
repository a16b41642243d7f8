"""The threads in which coroutines wait for the store.

An event loop's own threads are few, six on two cores. Only so many steps could share a round trip.
"""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["to_store_thread"]

T = TypeVar("T")

_MAX_THREADS = 64
"""Further calls wait for one of them."""


@cache
def _executor(_process: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(_MAX_THREADS, "leveret-store")


async def to_store_thread(function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Do what `asyncio.to_thread` does."""
    call = partial(function, *args, **kwargs)
    return await asyncio.get_running_loop().run_in_executor(_executor(os.getpid()), copy_context().run, call)
