"""Part `snapshot`: the buffers that a job costs PostgreSQL while an old snapshot keeps all deleted rows.

Senders and workers are those of part `usual`. README.md has the method.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

import psycopg
from measure import Contender, Row, compare
from parts import usual as usual_part
from parts.usual import AWA, OURS, PGQUEUER, POSTGRESQL, USUAL, WARM_UP, Entry
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable

MARK = "<!-- an old snapshot by benchmarks/suite.py -->"
TITLE = "the last jobs behind an old snapshot, PostgreSQL"
JOBS = 50_000
STRETCHES = 20
SECONDS = 90
"""After this time, no further stretch begins."""
MOST_GROWTH = 1.5
"""Leveret's target for the last stretch against the first. A larger index has more levels."""
ENTRIES = [
    each for each in usual_part.TWO_PROCESSES if each.broker == POSTGRESQL and each.peer in {OURS, PGQUEUER, AWA}
]


class Round(usual_part.Round):
    """One measurement of an entry."""

    def points(self, server: PostgresServer) -> list[tuple[float, float]]:
        """Return for each stretch the jobs so far, and the buffers for each of its jobs."""
        found: list[tuple[float, float]] = []
        each = JOBS // STRETCHES // USUAL
        with self._own_queue(), self._producer("site_senders.py") as senders, contextlib.ExitStack() as stack:
            self._step(senders, "send", 1, 1)
            self._start_workers(stack)
            self._step(senders, "send", USUAL, WARM_UP)
            self._executed(self._sent)
            report = stack.enter_context(psycopg.connect(self._url))
            report.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1")
            deadline, total = time.monotonic() + SECONDS, self._buffers(server)
            for stretch in range(1, STRETCHES + 1):
                self._step(senders, "send", USUAL, each)
                self._executed(self._sent)
                before, total = total, self._buffers(server)
                found.append((stretch * USUAL * each, round((total - before) / (USUAL * each), 1)))
                if time.monotonic() > deadline:
                    break
        self._check_each_ran_once()
        return found

    def _buffers(self, server: PostgresServer) -> int:
        rows = f"pg_stat_statements JOIN pg_database d ON d.oid = dbid AND datname = '{self._database}'"
        return int(server.sql(f"SELECT sum(shared_blks_hit + shared_blks_read) FROM {rows}"))  # noqa: S608 - our text


def contender(entry: Entry, server: PostgresServer, folder: Path) -> Contender:
    """Return an entry's row. Its points are those of the last round."""
    python, version, failure = usual_part.installed(entry.peer)
    row = Row("snapshot", TITLE, entry.name, version, "suite.py snapshot", JOBS, not_measured=failure)
    row.unit = "buffers/job"

    def once() -> tuple[float, float]:
        row.points = Round(entry, python, {POSTGRESQL: server}, folder).points(server)
        jobs, buffers = row.points[-1]
        row.cut = len(row.points) < STRETCHES
        row.note = f"cut after {jobs:,} jobs" if row.cut else ""
        return buffers, 0.0

    return Contender(row, once)


def table(rows: list[Row]) -> str:
    """Return the summary for the manual."""
    lines = ["![Buffers for each job behind an old snapshot](../images/snapshot.svg)\n"]
    lines += ["| | jobs | buffers a job, at first | at the end |", "| --- | ---: | ---: | ---: |"]
    for row in rows:
        if row.part == "snapshot" and row.rates:
            (_, first), (jobs, last) = row.points[0], row.points[-1]
            lines.append(f"| {row.name} | {jobs:,}{', cut' if row.cut else ''} | {first:,.0f} | {last:,.0f} |")
    return "\n".join(lines) + "\n"


def measure(_node: object, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    with (
        PostgresServer("shared_preload_libraries = pg_stat_statements", fsync=True) as server,
        tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary,
    ):
        server.sql("CREATE EXTENSION pg_stat_statements")
        rows = compare([contender(entry, server, Path(temporary)) for entry in ENTRIES], rounds, say)
    for row in rows:
        if row.name.startswith(OURS.name) and row.rates:
            growth = row.points[-1][1] / row.points[0][1]
            verdict = "met" if growth <= MOST_GROWTH else "missed"
            row.targets.append(f"Target {verdict}: at most {MOST_GROWTH} times the first jobs; measured {growth:.2f}.")
    return rows
