"""Part `keys`: what a job costs next to 100,000 waiting strict jobs of another key, or 100,000 numbers of its limit.

Two brokers take turns, one with that load and one without. README.md has the method.
"""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import sys
import tempfile
from typing import TYPE_CHECKING

import leveret
from measure import Contender, NotMeasuredError, Row, compare, sharing, used_so_far
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable

SIZE, JOBS, KEYS = 100_000, 1_000, 100
"""The load, the jobs of a round, and their keys."""
NOT_REACHED = 1_000_000
LOADS = {"strict": "waiting jobs of another key", "limited": "set numbers"}
WITHOUT = "without"
MOST_GROWTH = {"µs": 1.25, "queries/100 jobs": 1.1, "buffers/job": 1.5}
"""The targets. A larger index has more levels, and each is a buffer."""
SETTINGS = ("shared_preload_libraries = pg_stat_statements", "autovacuum = off")
COUNTS = """SELECT coalesce(sum(calls), 0), coalesce(sum(shared_blks_hit + shared_blks_read), 0)
FROM pg_stat_statements WHERE userid = 'app'::regrole"""
COPY_NUMBER = """
WITH RECURSIVE keys (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM keys WHERE k + 1 < {size})
INSERT INTO entry (gate, key, failed, time, value)
SELECT gate, CAST('=' || k AS {bytes}), failed, time, value FROM entry, keys WHERE k < {size};
UPDATE gate SET entries = {size}, failed = {size} WHERE entries = 1
"""
"""Gives further keys the number of the key 0. `set_limit` would wait for the disk for each."""


def handle(key: int) -> None:
    """Do nothing, but hold up a negative key for a day."""
    if key < 0:
        leveret.current_job().sleep("a day", 86_400)


class Site:
    """A broker with a task of one kind, and a load of `size`."""

    def __init__(self, app: leveret.App, server: PostgresServer | None, kind: str, size: int) -> None:
        self._app, self._server, self._kind, self._size = app, server, kind, size
        if kind == "strict":
            self._task = app.task(name=kind, ordered="strict", key="key")(handle)
        else:
            self._task = app.task(name=kind, limit=leveret.at_most(NOT_REACHED, key="key"))(handle)

    def fill(self, database: str) -> None:
        """Add the load to the app's database or file, run a job of each key, and check that the load is there."""
        if self._kind == "strict":
            self._task.send_many([(-1,)] * (1 + self._size))
            self._run(KEYS)
            found = sum(key.waiting for key in self._app.limits())
        else:
            if self._size:
                self._set_numbers(database)
            self._run(KEYS)
            found = sum(key.most == NOT_REACHED + 1 for key in self._app.limits())
        if found != self._size:
            raise NotMeasuredError(f"there are {found:,} {LOADS[self._kind]}, not {self._size:,}")

    def _set_numbers(self, database: str) -> None:
        self._app.set_limit(self._kind, NOT_REACHED + 1, key=0)
        copy = COPY_NUMBER.format(size=self._size, bytes="bytea" if self._server else "BLOB")
        if self._server:
            self._server.sql(f"SET search_path = leveret; {copy}", database=database)
        else:  # in a process of its own, because two copies of SQLite in one process break each other's locks
            script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])"
            subprocess.run([sys.executable, "-c", script, database, copy], check=True)

    def contenders(self, jobs: int) -> list[Contender]:
        """Return a contender for each unit that the broker has."""
        broker, units = ("PostgreSQL", [*MOST_GROWTH]) if self._server else ("SQLite", ["µs"])
        name = f"{self._size:,} {LOADS[self._kind]}" if self._size else WITHOUT
        rows = {}
        for unit, what in zip(units, ("processor time", "queries", "buffers"), strict=False):
            title = f"{what} of a {self._kind} job, {broker}"
            rows[unit] = Row(
                "keys", title, name, leveret.__version__, "suite.py keys", jobs, reference=WITHOUT, unit=unit
            )
        return sharing(rows, lambda: {unit: (cost, 0.0) for unit, cost in zip(units, self._costs(jobs), strict=True)})

    def _costs(self, jobs: int) -> list[float]:
        servers = [self._server.pid] if self._server else []
        counts, used = self._counts(), used_so_far(servers)
        self._run(jobs)
        costs = [(used_so_far(servers) - used) * 1e6]
        costs += [now - then for now, then in zip(self._counts(), counts, strict=True)]
        return [cost / jobs for cost in costs]

    def _counts(self) -> list[int]:
        if not self._server:
            return []
        queries, buffers = map(int, self._server.sql(COUNTS).split("|"))
        return [100 * queries, buffers]

    def _run(self, jobs: int) -> None:
        for number in range(jobs):
            self._task.send(number % KEYS)
        if (succeeded := self._app.worker(threads=2).run_until_idle().succeeded) != jobs:
            raise NotMeasuredError(f"{succeeded:,} of {jobs:,} jobs succeeded")


def measure(_node: object, rounds: int, say: Callable[[str], None], size: int = SIZE, jobs: int = JOBS) -> list[Row]:
    """Run the part."""
    rows: list[Row] = []
    with PostgresServer(*SETTINGS) as postgresql, tempfile.TemporaryDirectory(prefix="leveret-bench-") as folder:
        postgresql.sql("CREATE EXTENSION pg_stat_statements")
        for kind, server in itertools.product(LOADS, (None, postgresql)):
            with contextlib.ExitStack() as apps:
                contenders: list[Contender] = []
                for load in (0, size):
                    say(f"keys: adding {load:,} {LOADS[kind]}")
                    name = f"{kind}_{load}" if server else f"{folder}/{kind}_{load}.db"
                    url = server.add_database(name) if server else f"sqlite:///{name}"
                    site = Site(apps.enter_context(leveret.App(url)), server, kind, load)
                    contenders += (own := site.contenders(jobs))
                    try:
                        site.fill(name)
                    except NotMeasuredError as why:
                        own[0].row.not_measured = str(why)
                    if server:
                        server.sql("VACUUM ANALYZE", database=name)  # as autovacuum would
                rows += compare(contenders, rounds, say)
    for row in rows:
        if row.name != WITHOUT and row.ratio is not None:
            most = MOST_GROWTH[row.unit]
            verdict = "met" if row.ratio <= most else "missed"
            row.targets.append(f"Target {verdict}: at most {most} times as much; measured {row.ratio}.")
    return rows
