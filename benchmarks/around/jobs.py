"""Trivial jobs of an application with nothing around them, with headers, with stored results, or with `ended`.

BENCH_AROUND says which. The worker writes into BENCH_HEARD of how many ends it heard. Results are read by
the program that sent the jobs, when it gets a line. It prints its seconds, its processor seconds and their number.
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
        """Give it the tenant."""
        job.headers["tenant"] = "north"


class Ends(leveret.Middleware):
    """Counts the jobs of which it hears."""

    count = 0

    def ended(self, _job: leveret.EndedJob) -> None:
        """Count it."""
        self.count += 1


ENDS = Ends()


@contextmanager
def measured(_app: leveret.App) -> Iterator[None]:
    """Write of how many ends the worker heard."""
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
