"""The handler's work, which is the same for every peer.

A handler adds 1 and the job's number to its own counters in a memory-mapped file. So the suite can see at any time how
many jobs ran, and whether each ran once. This costs only about 0.2 µs per job.

This file uses only the standard library, because it runs in each peer's environment.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import threading
from pathlib import Path

URL = os.environ.get("BENCH_URL", "")
QUEUE = os.environ.get("BENCH_QUEUE", "bench")
RESULTS = os.environ.get("BENCH_RESULTS", "")
"""Where results are stored for the producer to read: a Redis URL, or `broker`. If empty, results are not stored."""
SENDERS = int(os.environ.get("BENCH_SENDERS", "1"))
"""The number of concurrent senders."""
TUNED = os.environ.get("BENCH_VARIANT") == "tuned"
"""Whether a peer on PostgreSQL uses settings for speed instead of its defaults."""
POOLED = os.environ.get("BENCH_VARIANT") == "behind PgBouncer"
UNSENT = int(os.environ.get("BENCH_UNSENT", "-1"))
"""The number of a job that its sender pretends to have sent: for the test of the suite."""
LOST = int(os.environ.get("BENCH_LOST", "-1"))
"""The number of a job that the worker pretends to have executed: for the test of the suite."""
WRONG = int(os.environ.get("BENCH_WRONG", "-1"))
"""The number of a job that returns a wrong result: for the test of the suite."""
SLOTS = 1024


class Effects:
    """Counters of executed jobs. Each process has a slot of two 64-bit words: count and sum.

    Word 0 is the number of slots taken, word 1 unused.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._process = 0
        self._slot = 0
        self._lock = threading.Lock()
        self._words = self._map()

    def _map(self) -> memoryview:
        with Path(self._path).open("r+b") as file:
            return memoryview(mmap.mmap(file.fileno(), 16 * (SLOTS + 1))).cast("Q")

    @staticmethod
    def create(path: str) -> Effects:
        """Make the file, empty."""
        Path(path).write_bytes(bytes(16 * (SLOTS + 1)))
        return Effects(path)

    def _take(self) -> int:
        with Path(self._path).open("r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            self._words[0] += 1
            return 2 * self._words[0]

    def ran(self, number: int) -> None:
        """Count a job that was executed. Threads may call it at the same time."""
        with self._lock:
            if self._process != os.getpid():  # the first time in a process that was forked
                self._process, self._slot = os.getpid(), self._take()
            self._words[self._slot] += 1
            self._words[self._slot + 1] += number

    def read(self) -> tuple[int, int]:
        """Return how many jobs were executed so far, and the sum of their numbers."""
        words = self._words[2 : 2 * self._words[0] + 2]
        return sum(words[0::2]), sum(words[1::2])


effects = Effects(os.environ["BENCH_EFFECTS"]) if "BENCH_EFFECTS" in os.environ else None


def ran(number: int) -> int:
    """Count a job, and return its result."""
    if effects is not None and number != LOST:
        effects.ran(number)
    return number + 1 if number == WRONG else number
