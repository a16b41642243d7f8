"""A Python job splits a range of numbers, C++ workers find the primes of each part, and the job merges what they found.

    leveret build examples/primes/sieve.cpp
    leveret worker sieve.so
    python examples/primes/primes.py [LIMIT]

Start as many C++ workers as you like, and stop or kill them while it runs. The broker is LEVERET_URL, or a SQLite file.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass

import leveret

PART = 5_000_000

app = leveret.App()


@dataclass
class Found:
    """The primes of a range. `gap` is the largest distance between two neighbours."""

    count: int = 0
    first: int = 0
    last: int = 0
    gap: int = 0

    def followed_by(self, other: Found) -> Found:
        """Return the primes of this range and the next one."""
        if not (self.count and other.count):
            return self if self.count else other
        return Found(
            self.count + other.count, self.first, other.last, max(self.gap, other.first - self.last, other.gap)
        )


@app.native
def sieve(start: int, stop: int) -> Found:
    """Find the primes from `start` up to but not including `stop`."""
    raise NotImplementedError


@app.task(queue="primes")
def survey(limit: int) -> Found:
    """Find the primes below `limit`. It holds no thread while its children run."""
    ranges = (sieve.args(start, min(start + PART, limit)) for start in range(0, limit, PART))
    merged = Found()
    for part in leveret.current_job().start("parts", ranges).results():
        merged = merged.followed_by(part)
    return merged


def main() -> None:
    """Send the job, run it in a worker of this program, and show its progress."""
    limit = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000_000
    job = survey.send(limit)
    with app.worker(threads=1):
        while True:
            try:
                found = job.result(timeout=0.5)
                break
            except leveret.ResultTimeout:
                if (done := job.progress()) is not None:
                    print(f"{done.progress:.0%}", flush=True)
    print(f"{found.count:,} primes below {limit:,}; the largest gap between them is {found.gap}")


if __name__ == "__main__":
    with app:
        main()
