"""The processor time of a job with 10 MB, next to a plain insert, read and delete of the same bytes.

    python benchmarks/large.py [--rounds 3] [--jobs 10] [sqlite] [postgresql]

It counts the sender, a worker with one process, and the database's server.
"""

from __future__ import annotations

import argparse
import os
import runpy
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))

import numpy as np
import psycopg
from measure import LEVERET, processor_seconds, tree
from support.postgresql_server import PostgresServer

TASKS = """
import leveret, numpy
app = leveret.App()

@app.task(name="size")
def size(data: bytes) -> int:
    return len(data)

@app.native
def native_size(data: bytes) -> int: ...

@app.native
def total(values: numpy.ndarray) -> float: ...
"""
PLUGIN = """
#include <leveret/worker.hpp>
#include <numeric>
#include <vector>
LEVERET_TASKS(tasks) {
  tasks.add("native_size", [](const std::vector<std::byte>& data) { return data.size(); });
  tasks.add("total", [](const std::vector<double>& all) { return std::accumulate(all.begin(), all.end(), 0.0); });
}
"""
PLAIN = "insert, read and delete 10 MB"


def measure(broker: str, folder: Path, rounds: int, jobs: int) -> dict[str, list[float]]:
    """Return the milliseconds of processor time for one job of each case, in each round."""
    data, values = os.urandom(10**7), np.random.default_rng(1).random(2_500_000)
    with ExitStack() as stack:
        database: Any
        if broker == "sqlite":
            url, mark = f"sqlite:///{folder}/jobs.db", "?"
            database = stack.enter_context(closing(sqlite3.connect(folder / "plain.db", isolation_level=None)))
            database.execute("PRAGMA journal_mode = WAL")
            database.execute("CREATE TABLE plain (data blob)")
        else:
            url, mark = stack.enter_context(PostgresServer(fsync=True)).url, "%b"
            database = stack.enter_context(psycopg.connect(url, autocommit=True)).cursor(binary=True)
            database.execute("CREATE TABLE plain (data bytea)")

        def plain() -> None:
            database.execute(f"INSERT INTO plain VALUES ({mark})", [data])  # noqa: S608 - a placeholder
            database.execute("SELECT data FROM plain").fetchall()
            database.execute("DELETE FROM plain")

        os.environ["LEVERET_URL"] = url
        tasks = runpy.run_path(str(folder / "tasks.py"))
        stack.enter_context(tasks["app"])
        words = [LEVERET, "worker", "tasks:app", "./plugin.so", "--processes", "1"]
        worker = subprocess.Popen(words, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        stack.callback(stack.enter_context(worker).terminate)
        cases = {
            PLAIN: plain,
            "10 MB of bytes to Python": lambda: tasks["size"].send(data).result(60),
            "10 MB of bytes to C++": lambda: tasks["native_size"].send(data).result(60),
            "an array of 20 MB to C++": lambda: tasks["total"].send(values).result(60),
        }
        found: dict[str, list[float]] = {name: [] for name in cases}
        for name, case in [*cases.items()] * rounds:
            case()
            before = processor_seconds(tree(os.getpid()))
            for _ in range(jobs):
                case()
            found[name].append((processor_seconds(tree(os.getpid())) - before) * 1000 / jobs)
    return found


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("brokers", nargs="*", default=["sqlite", "postgresql"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=10)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "tasks.py").write_text(TASKS)
        (folder / "plugin.cpp").write_text(PLUGIN)
        subprocess.run([LEVERET, "build", "plugin.cpp", "-o", "plugin.so"], cwd=folder, check=True, capture_output=True)
        for broker in given.brokers:
            found = measure(broker, folder, given.rounds, given.jobs)
            for case, times in found.items():
                ratio, spread = median(times) / median(found[PLAIN]), f"{min(times):.0f} to {max(times):.0f}"
                print(f"{broker:<11} {case:<30} {median(times):5.0f} ms ({spread}), {ratio:.1f} times the first")


if __name__ == "__main__":
    main()
