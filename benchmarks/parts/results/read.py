"""Sends jobs, waits for a line on standard input, and reads all results in one loop, like read.cpp."""

from __future__ import annotations

import sys
import time

import leveret

with leveret.App() as app:

    @app.native
    def work(id: int, value: int) -> int:  # noqa: A002 - the plugin's parameter name
        """Run in the C++ plugin."""
        raise NotImplementedError

    jobs = work.send_many((n, n) for n in range(int(sys.argv[1])))
    print("sent", flush=True)
    sys.stdin.readline()
    begin = time.perf_counter()
    total = 0
    for each in jobs.results(timeout=600):
        total += each
    print(time.perf_counter() - begin, total, flush=True)
