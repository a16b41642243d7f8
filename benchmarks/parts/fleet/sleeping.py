"""The handlers' work and the sender's loop, which all task queues of part `fleet` share. Standard library only."""

import json
import os
import sys
import time
from pathlib import Path
lazy from collections.abc import Callable

URL = os.environ["BENCH_URL"]
THREADS = int(os.environ["BENCH_THREADS"])
Jobs = list[tuple[int, float]]
"""The number and the seconds of each job."""


def length(seconds: float) -> float:
    """Return how long a job sleeps. After a run was cut, the rest of its jobs take no time."""
    return 0 if Path("cut").exists() else seconds


def record(*numbers: int) -> None:
    """Write down that jobs have finished."""
    with Path("ends").open("a") as file:
        file.write("".join(f"{number} {time.monotonic()} {os.getpid()}\n" for number in numbers))


def sleep(number: int, seconds: float) -> None:
    """Do a job."""
    time.sleep(length(seconds))
    record(number)


def serve(send: Callable[[str, Jobs], object]) -> None:
    """Send the jobs of each line of the input, and print a line whenever the next may come."""
    print(flush=True)
    for kind, lengths in map(json.loads, sys.stdin):
        send(kind, list(enumerate(lengths)))
        print(flush=True)
