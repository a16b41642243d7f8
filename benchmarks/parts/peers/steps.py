"""The producer of part `postgresql`: `steps.py MODULE HOW=JOBS…`. It takes the steps in turn, and prints their figures.

HOW is a way to send, as in drive.py, or `paced` for five jobs a second, or one of these two, which need the module's
`send_in_transaction(number)`. That function commits, and returns the time at which it asked for the commit.

transactions   BENCH_SENDERS threads, each with its own connection, and a transaction for each job
starts         the microseconds from each commit to the start of its job; needs a running worker
"""

from __future__ import annotations

import importlib
import json
import sys
import time
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from drive import PATIENCE, in_coroutines, in_threads
from effects import SENDERS, effects

if TYPE_CHECKING:
    from collections.abc import Callable

LONGEST_PAUSE = 0.4
"""Seconds. Pauses between jobs are spread evenly up to this, so that jobs do not keep step with polls."""
WARM_UP = 3


def rate(peer: Any, how: str, jobs: int) -> float:
    """Send a warm-up job for each sender, then the jobs; return the jobs sent a second."""
    if how == "transactions":
        peer = SimpleNamespace(send=peer.send_in_transaction)
    at_once = None if how in {"one", "many"} else (in_coroutines if how == "coroutines" else in_threads)(peer)

    def send(numbers: range | list[int]) -> None:
        if at_once is not None:
            at_once([numbers[first::SENDERS] for first in range(SENDERS)])
        elif how == "many":
            peer.send_many(numbers)
        else:
            for number in numbers:
                peer.send(number)

    send([0] * SENDERS)
    began = time.perf_counter()
    send(range(1, jobs + 1))
    return jobs / (time.perf_counter() - began)


def start(send: Callable[[int], float], number: int, pause: float) -> float:
    """Send a job after a pause; return the microseconds from the time that `send` gives to its start."""
    time.sleep(pause)
    before = effects.read()
    began = send(number)
    while effects.read()[0] == before[0]:
        if time.perf_counter() - began > PATIENCE:
            sys.exit(f"job {number} did not start within {PATIENCE:.0f} s")
        time.sleep(0.0005)
    return (time.perf_counter() - began) * 1e6


def main() -> None:
    """Take the steps. `sent` and `sum` are the count and the sum of the numbers of all jobs, warm-up jobs included."""
    peer = importlib.import_module(sys.argv[1])
    getattr(peer, "open", lambda: None)()
    answer: dict[str, Any] = {"sent": 0, "sum": 0}
    for how, count in (step.split("=") for step in sys.argv[2:]):
        jobs = int(count)
        if how == "starts":
            for _ in range(WARM_UP):
                start(peer.send_in_transaction, 0, 0)
            answer[how] = [start(peer.send_in_transaction, n, LONGEST_PAUSE * n / jobs) for n in range(1, jobs + 1)]
        elif how == "paced":
            began = time.perf_counter()
            for number in range(1, jobs + 1):
                peer.send(number)
                time.sleep(max(0, began + number / 5 - time.perf_counter()))
        else:
            answer[how] = rate(peer, how, jobs)
        answer["sent"] += jobs + {"starts": WARM_UP, "paced": 0}.get(how, SENDERS)
        answer["sum"] += jobs * (jobs + 1) // 2
    peer.close()
    print(json.dumps(answer))


if __name__ == "__main__":
    main()
