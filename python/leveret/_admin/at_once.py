"""Asks about several queues at the same time: on RabbitMQ, that takes as long as asking about one."""

from __future__ import annotations

import threading
from itertools import batched
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator


def at_once[T](ask: Callable[[str], T], queues: Iterable[str], most: int) -> Iterator[tuple[str, T | Exception]]:
    """Yield each queue with its answer, or with what `ask` has raised. It asks about `most` at a time, on demand."""
    answers: dict[str, T | Exception] = {}

    def answer(queue: str) -> None:
        try:
            answers[queue] = ask(queue)
        except Exception as error:  # noqa: BLE001 - the caller raises it
            answers[queue] = error

    for some in batched(queues, most, strict=False):
        # Not a pool: Python would wait for its threads at exit, and the broker may never answer.
        threads = [threading.Thread(target=answer, args=(queue,), daemon=True) for queue in some[1:]]
        for thread in threads:
            thread.start()
        answer(some[0])
        for thread in threads:
            thread.join()
        yield from ((queue, answers[queue]) for queue in some)
