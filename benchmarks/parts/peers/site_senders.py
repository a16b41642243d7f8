"""The senders of part `usual`: `site_senders.py MODULE`, with a module as for drive.py.

It imports the module once, and forks single-threaded senders, as a web server does. Each line of its input is
`STEP SENDERS JOBS`: so many senders take the step at the same time, each with the jobs 1 to JOBS. It answers with a
list of the microseconds that each job took.

send    one job after another; the time of each send
calm    each job after a pause; the time from its send to its start
read    sends nothing; in place of times, the result of the last job
"""

from __future__ import annotations

import importlib
import json
import multiprocessing
import sys
import time
from typing import TYPE_CHECKING, Any

from drive import PATIENCE
from steps import start

if TYPE_CHECKING:
    from multiprocessing.connection import Connection

LONGEST_PAUSE = 0.1
"""Seconds. Pauses are spread evenly up to this, so that jobs do not keep step with polls."""


def serve(peer: Any, orders: Connection) -> None:
    """Connect, and take steps until this process is ended."""
    last = None

    def send(number: int) -> float:
        nonlocal last
        began = time.perf_counter()
        last = peer.send(number)
        return began

    def timed(number: int) -> float:
        began = send(number)
        return (time.perf_counter() - began) * 1e6

    getattr(peer, "open", lambda: None)()
    while True:
        step, jobs = orders.recv()
        if step == "read":
            orders.send(list(peer.results([last], PATIENCE)))
            continue
        numbers = range(1, jobs + 1)
        orders.send([start(send, n, LONGEST_PAUSE * n / jobs) if step == "calm" else timed(n) for n in numbers])


def main() -> None:
    """Pass each step to the senders. A sender is started when a step first needs it."""
    peer = importlib.import_module(sys.argv[1])
    forking = multiprocessing.get_context("fork")
    senders: list[Connection] = []
    for step, count, jobs in map(str.split, sys.stdin):
        while len(senders) < int(count):
            ours, theirs = forking.Pipe()
            forking.Process(target=serve, args=(peer, theirs), daemon=True).start()
            theirs.close()
            senders.append(ours)
        for sender in senders[: int(count)]:
            sender.send((step, int(jobs)))
        print(json.dumps([took for sender in senders[: int(count)] for took in sender.recv()]), flush=True)


if __name__ == "__main__":
    main()
