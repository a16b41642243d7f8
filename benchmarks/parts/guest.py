"""Part `guest`: what 30 workers of Leveret, Procrastinate and PgQueuer cost a PostgreSQL server while little happens.

Queries are counted by pg_stat_statements, with those of the sender, and without those inside functions.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

from environments import python_and_version
from measure import Contender, NotMeasuredError, Row, compare, last_lines, medians, running, sharing, wait_until
from parts.postgresql import PEERS, Entry, Round
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable

MARK = "<!-- idle workers by benchmarks/suite.py -->"
WORKERS = 30
SECONDS = 20
"""For the end of the workers' start, for the idle time, and for the jobs."""
SETTINGS = ("shared_preload_libraries = pg_stat_statements", "autovacuum = off", "checkpoint_timeout = 1d")
"""Vacuum and checkpoints would add WAL to whichever round they meet."""
TARGETS = {"queries/s": ("idle", 15), "bytes/s": ("WAL while idle", 600), "queries/job": ("five jobs a second", 12)}


class QuietRound(Round):
    """One measurement of a task queue."""

    def figures(self) -> dict[str, float]:
        """Return a figure for each unit of `TARGETS`."""

        def listeners() -> int:
            return self._sum_of_calls("query ILIKE 'LISTEN%' AND query NOT LIKE '% news\"'")

        with self._own_database(), contextlib.ExitStack() as workers:
            self._produce({"one": 1})
            for _ in range(WORKERS):
                before = listeners()
                workers.enter_context(running(self._worker("--processes", "1"), self._log, self.environ, self._folder))
                if not wait_until(lambda before=before: listeners() > before, listeners):  # type: ignore[misc]
                    raise NotMeasuredError(f"a worker did not start; {last_lines(self._log)}")
            time.sleep(SECONDS)
            first = self._counts()
            time.sleep(SECONDS)
            second = self._counts()
            jobs = round(5 * SECONDS)
            self._produce({"paced": jobs})
            self._executed(self._sent)
            busy = self._counts()[0] - second[0]
            workers.close()
            self._check()
        queries, wal, seconds = (after - before for before, after in zip(first, second, strict=True))
        return {"queries/s": queries / seconds, "bytes/s": wal / seconds, "queries/job": busy / jobs}

    def _sum_of_calls(self, condition: str) -> int:
        rows = f"pg_stat_statements JOIN pg_database d ON d.oid = dbid AND datname = '{self._database}'"
        return int(self._server.sql(f"SELECT coalesce(sum(calls), 0) FROM {rows} WHERE {condition}"))  # noqa: S608

    def _counts(self) -> tuple[float, float, float]:
        wal = int(self._server.sql("SELECT pg_current_wal_insert_lsn() - '0/0'"))
        return self._sum_of_calls("true"), wal, time.perf_counter()


def contenders(peer: str, server: PostgresServer, folder: Path) -> list[Contender]:
    """Return the rows of a task queue."""
    python, version, failure = python_and_version(peer, PEERS[peer][0])
    server.sql("CREATE EXTENSION IF NOT EXISTS pg_stat_statements")

    def run() -> dict[str, tuple[float, float]]:
        one = QuietRound(Entry(peer, []), python, server, server.url.removesuffix("/app"), folder)
        one.environ["BENCH_SENDERS"] = "1"
        return {unit: (figure, 0.0) for unit, figure in one.figures().items()}

    titles = {unit: f"{WORKERS} workers, {name}, PostgreSQL" for unit, (name, _) in TARGETS.items()}
    rows = {
        unit: Row("guest", title, peer, version, "suite.py guest", 0, not_measured=failure, unit=unit)
        for unit, title in titles.items()
    }
    return sharing(rows, run)


def table(rows: list[Row]) -> str:
    """Return the summary for the manual."""
    return medians([row for row in rows if row.part == "guest"])


def measure(_node: object, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    with PostgresServer(*SETTINGS) as server, tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        rows = compare([each for peer in PEERS for each in contenders(peer, server, Path(temporary))], rounds, say)
    for row in rows:
        if row.name == "leveret" and not row.not_measured:
            most = TARGETS[row.unit][1]
            verdict = "met" if row.median <= most else "missed"
            row.targets.append(f"Target {verdict}: at most {most}; measured {row.median:,.1f}.")
    return [row for unit in TARGETS for row in rows if row.unit == unit]
