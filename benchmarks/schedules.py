"""What schedules cost, by processor time, and how soon a tick's job starts.

    python benchmarks/schedules.py [--url amqp://…] [--schedules 10000]

The worker's own scheduler process is the leader. First, one schedule is due every second, to measure the time from a
tick to the start of its job. Then many schedules are due at every full minute, to measure the processor seconds of one
such tick and when its last job starts. Between those ticks it measures the share of a core, and the extra memory
compared with a single schedule. Without `--url` the jobs are in a SQLite file.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from measure import LEVERET, last_lines, processor_seconds, running, tree

if TYPE_CHECKING:
    from collections.abc import Iterator

APP = """
import os, time
import leveret
from leveret import cron, every

app = leveret.App()
runs = os.open("runs", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@app.task(queue="bench-schedules")
def note(number: int) -> None:
    os.write(runs, b"%.3f %.3f\\n" % (leveret.current_job().tick.timestamp(), time.time()))

for number in range(COUNT):
    app.schedule(f"schedule-{number}", WHEN, note.args(number))
"""
SECONDS = 20
BURSTS = 3


class Leader:
    """A worker whose scheduler process is the leader."""

    def __init__(self, folder: Path, worker: int) -> None:
        """Wait for the scheduler process."""
        self._runs = folder / "runs"
        while not (found := [pid for pid in tree(worker) if b"leveret._programs.scheduler" in _words(pid)]):
            time.sleep(0.1)
        (self._process,) = found

    def seconds(self) -> float:
        """Return the processor seconds that it has used."""
        return processor_seconds([self._process])

    def megabytes(self) -> float:
        """Return the process's private memory in megabytes."""
        lines = Path(f"/proc/{self._process}/smaps_rollup").read_text().splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith("Private_")) * 1024 / 1e6

    def runs(self, since: float = 0) -> list[tuple[float, float]]:
        """Return the tick and start time of each job whose tick is not before `since`."""
        if not self._runs.exists():
            return []
        rows = [line.split() for line in self._runs.read_text().splitlines()]
        return [(float(tick), float(start)) for tick, start in rows if float(tick) >= since]


def _words(process: int) -> bytes:
    try:
        return Path(f"/proc/{process}/cmdline").read_bytes()
    except OSError:  # the process has exited
        return b""


@contextmanager
def leader(url: str | None, count: int, when: str) -> Iterator[Leader]:
    """Run a worker with so many schedules."""
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        folder = Path(temporary)
        (folder / "beat.py").write_text(APP.replace("COUNT", str(count)).replace("WHEN", when))
        environ = {name: value for name, value in os.environ.items() if not name.startswith("LEVERET_")}
        environ["LEVERET_URL"] = url or f"sqlite:///{folder}/queue.db"
        command = [LEVERET, "worker", "beat:app", "--processes", "1", "--quiet"]
        with running(command, folder / "log", environ, folder) as worker:
            try:
                yield Leader(folder, worker.pid)
            finally:
                print(last_lines(folder / "log"), end="")


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--url")
    parser.add_argument("--schedules", type=int, default=10_000)
    chosen = parser.parse_args()
    with leader(chosen.url, 1, "every(seconds=1)") as one:
        while len(one.runs()) < SECONDS:
            time.sleep(0.5)
        late = sorted(start - tick for tick, start in one.runs()[1:])
        alone = one.megabytes()
    print(f"a tick's job starts after {statistics.median(late) * 1000:.0f} ms, at most {late[-1] * 1000:.0f} ms")
    with leader(chosen.url, chosen.schedules, 'cron("* * * * *")') as many:
        for _ in range(BURSTS):
            minute = (time.time() // 60 + 1) * 60
            time.sleep(max(0.0, minute - 1 - time.time()))
            before = many.seconds()
            while len(runs := many.runs(minute)) < chosen.schedules:
                time.sleep(0.5)
            used, last = many.seconds() - before, max(start for _, start in runs) - minute
            print(f"{chosen.schedules:,} due at once: {used:.2f} processor seconds; the last starts {last:.2f} s on")
        before = many.seconds()
        time.sleep(SECONDS)
        share = (many.seconds() - before) / SECONDS
        print(f"idle: {share:.2%} of a core, {many.megabytes() - alone:.0f} MB more than with one schedule")


if __name__ == "__main__":
    main()
