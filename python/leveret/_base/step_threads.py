"""The threads in which coroutines run what blocks."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from concurrent import futures
from contextvars import copy_context
from functools import cache, partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["start_step", "store_outcome", "to_asking_thread", "to_store_thread", "to_store_thread_or_here"]


_STORE_THREADS = 64
"""Further calls wait for one of them. An event loop's own are too few to share a round trip: six on two cores."""


@cache
def _executor(_process: int, threads: int, name: str) -> futures.Executor:
    return futures.ThreadPoolExecutor(threads, name)


def _submit[T](threads: int, name: str, function: Callable[[], T]) -> futures.Future[T]:
    """Call a function in a thread. If this raises, the function never runs.

    An executor that cannot start a thread keeps the call, and its next free thread would make it.
    """
    context, deciding, is_accepted = copy_context(), threading.Lock(), False

    def run() -> Any:
        with deciding:
            return context.run(function) if is_accepted else None

    with deciding:
        future = _executor(os.getpid(), threads, name).submit(run)
        is_accepted = True
    return future


def start_step[T](function: Callable[[], T]) -> futures.Future[T]:
    """Call the plain function of a step in a thread, with the caller's context variables."""
    return _submit(sys.maxsize, "leveret-step", function)


def _start_at_store[T](function: Callable[..., T], *args: Any) -> asyncio.Future[T]:
    return asyncio.wrap_future(_submit(_STORE_THREADS, "leveret-store", partial(function, *args)))


async def to_store_thread[T](function: Callable[..., T], *args: Any) -> T:
    """Do what `asyncio.to_thread` does, for a function that waits for the store."""
    return await _start_at_store(function, *args)


async def to_asking_thread[T](function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
    """Do the same for a call about a job that was sent. No step waits for these threads."""
    return await asyncio.wrap_future(_submit(_STORE_THREADS, "leveret-ask", partial(function, *args, **kwargs)))


async def to_store_thread_or_here[T](function: Callable[..., T], *args: Any) -> T:
    """Do what `to_store_thread` does, but block the event loop if there is no thread."""
    try:
        started = [_start_at_store(function, *args)]
    except RuntimeError:
        return function(*args)
    return await started.pop()  # in a variable, its exception would keep this frame in a circle


async def store_outcome[T](function: Callable[[], T], abandoned: list[futures.Future[Any]], *, must_run: bool) -> T:
    """Do what `to_store_thread` does. If the caller is cancelled and the function goes on, it is added to `abandoned`.

    `must_run`: it runs even then, and blocks the event loop if there is no thread.
    """
    try:
        started = [_submit(_STORE_THREADS, "leveret-store", function)]
    except RuntimeError:
        if must_run:
            return function()
        raise
    try:
        return await asyncio.wrap_future(started[0])
    except asyncio.CancelledError:
        if not started[0].cancel():
            abandoned += started
        elif must_run:
            abandoned.append(_submit(_STORE_THREADS, "leveret-store", function))
        raise
    finally:
        started.clear()
