"""Trivial jobs in four variants: plain, with headers, with stored results, or with an `ended` hook.

BENCH_AROUND selects the variant. The worker writes the number of `ended` calls to BENCH_HEARD. The program that sent
the jobs waits for a line of input and then reads the results. It prints the elapsed seconds, its processor seconds and
the number of results.
"""

from __future__ import annotations

import os
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import leveret

if TYPE_CHECKING:
    from collections.abc import Iterator

AROUND = os.environ["BENCH_AROUND"]
BATCH_BYTES = int(os.environ["BENCH_BATCH_BYTES"])


class Tenant(leveret.Middleware):
    """Gives each job a header."""

    def sending(self, job: leveret.Outgoing) -> None:
        """Add the tenant header."""
        job.headers["tenant"] = "north"


class Ends(leveret.Middleware):
    """Counts finished jobs."""

    count = 0

    def ended(self, _job: leveret.EndedJob) -> None:
        """Count it."""
        self.count += 1


ENDS = Ends()


@contextmanager
def measured(_app: leveret.App) -> Iterator[None]:
    """Write the number of finished jobs that the worker counted."""
    yield
    Path(os.environ["BENCH_HEARD"]).write_text(str(ENDS.count))


AROUND_EACH = {"headers": [Tenant()], "ended": [ENDS]}
app = leveret.App(middleware=AROUND_EACH.get(AROUND, []), lifespan=measured, batch_bytes=BATCH_BYTES)


@app.task(queue="around", ignore_result=AROUND not in {"results", "results read"})
def add(x: int, y: int) -> int:
    """Do as little as a job can."""
    return x + y


if __name__ == "__main__":
    sent = add.send_many((number, 1) for number in range(int(sys.argv[1])))
    print("sent", flush=True)
    sys.stdin.readline()
    if AROUND == "results read":
        begin, used = time.perf_counter(), time.process_time()
        results = sum(1 for _ in sent.results())
        print(time.perf_counter() - begin, time.process_time() - used, results)
