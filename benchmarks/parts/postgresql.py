"""Part `postgresql`: Leveret, Procrastinate and PgQueuer on one private server, with fsync.

In a round, each entry gets a new database. A producer sends a backlog while no worker runs. Then a worker drains it,
timed from the first job that it has run to the last. The last worker stays, for the time from commit to start. An
entry's figures are valid only if each job ran once and none is left. README.md has the reasons.
"""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
import uuid
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from environments import python_and_version
from measure import (
    LEVERET,
    Contender,
    NotMeasuredError,
    Row,
    answer_of,
    compare,
    last_lines,
    running,
    sharing,
    wait_until,
)
from parts.latency.part import percentile
from parts.peers.part import FOLDER, Effects
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

MARK = "<!-- PostgreSQL by benchmarks/suite.py -->"
SENDERS = 16
COMPARISONS = {
    "one": "one sender",
    "threads": f"{SENDERS} senders in one process",
    "transactions": f"{SENDERS} connections, a transaction for each job",
    "many": "all jobs in one call",
    "singly": "drain of jobs that were sent singly",
    "batched": "drain of jobs that were sent in one call",
    "p50": "commit to start, median",
    "p95": "commit to start, 95th percentile",
}
TIMES = ("p50", "p95")
PEERS = {
    "leveret": ([], "SELECT count(*) FROM leveret.jobs"),
    "procrastinate": (
        ["procrastinate==3.10.0", "psycopg[binary]==3.3.11"],
        "SELECT count(*) FROM procrastinate_jobs WHERE status <> 'succeeded'",
    ),
    "pgqueuer": (["pgqueuer==1.6.0", "asyncpg==0.32.0", "uvloop==0.24.0"], "SELECT count(*) FROM pgqueuer"),
}
"""For each task queue: its packages, and a query that counts its unfinished jobs."""


@dataclass(frozen=True)
class Entry:
    """A task queue with its settings.

    Each of `backlogs` has the jobs for each way to send (see steps.py), and the comparisons that its drain counts for.
    `starts` is the number of jobs for the time from commit to start.
    """

    peer: str
    backlogs: list[tuple[dict[str, int], tuple[str, ...]]]
    starts: int = 0
    variant: str = ""

    @property
    def name(self) -> str:
        """The name of its rows."""
        return f"{self.peer}, {self.variant}" if self.variant else self.peer

    @property
    def jobs(self) -> dict[str, int]:
        """The comparisons that it takes part in, with the jobs of a round."""
        found = dict.fromkeys(TIMES if self.starts else (), self.starts)
        for sends, drains in self.backlogs:
            found |= {comparison_of(how): jobs for how, jobs in sends.items()}
            found |= dict.fromkeys(drains, sum(sends.values()))
        return found


TUNED, POOLED = "tuned", "behind PgBouncer"
# The others store a row for each job however it was sent, so one drain counts for both comparisons.
BOTH = ("singly", "batched")
ENTRIES = (
    Entry(
        "leveret",
        [
            ({"threads": 8_000}, ()),
            ({"one": 600, "transactions": 2_000}, ("singly",)),
            ({"many": 500_000}, ("batched",)),
        ],
        starts=20,
    ),
    Entry("leveret", [({"one": 100}, ())], starts=20, variant=POOLED),
    Entry("procrastinate", [({"one": 80, "threads": 128, "transactions": 128, "many": 150}, BOTH)], starts=20),
    Entry("procrastinate", [({"coroutines": 128, "many": 150}, BOTH)], variant=TUNED),
    Entry("pgqueuer", [({"one": 200, "coroutines": 400, "many": 1_500}, BOTH)], starts=20),
    Entry("pgqueuer", [({"coroutines": 400, "many": 4_000}, BOTH)], variant=TUNED),
)

BEST = "the best other task queue"
TIMES_AS_FAST = {
    "threads": {BEST: 5},
    "transactions": {"procrastinate": 2},
    "many": {"procrastinate": 50},
    "singly": {"procrastinate": 20, "pgqueuer": 2},
    "batched": {BEST: 15},
}
"""Leveret's targets, as ratios of medians."""
WITHIN_MS = {("p50", "leveret"): 30, ("p95", "leveret"): 100, ("p95", f"leveret, {POOLED}"): 200}
"""Leveret's targets for the time from commit to start."""


def comparison_of(how: str) -> str:
    """Return the comparison that a way to send belongs to."""
    return "threads" if how == "coroutines" else how


def title(comparison: str) -> str:
    """Return the name of a comparison in the rows."""
    return f"{COMPARISONS[comparison]}, PostgreSQL"


class Round:
    """One measurement of an entry, with its own database and job counters. `address` is a URL without a database."""

    def __init__(self, entry: Entry, python: str, server: PostgresServer, address: str, folder: Path) -> None:
        self._entry, self._python, self._server, self._folder = entry, python, server, folder
        self._database = f"bench_{uuid.uuid4().hex[:8]}"
        self._log = folder / f"{self._database}.log"
        self._effects = Effects.create(str(folder / self._database))
        self._sent = self._sum = 0
        self.environ = {
            **{name: value for name, value in os.environ.items() if not name.startswith(("LEVERET_", "BENCH_", "PG"))},
            "BENCH_URL": f"{address}/{self._database}",
            "BENCH_EFFECTS": str(folder / self._database),
            "BENCH_SENDERS": str(SENDERS),
            "BENCH_VARIANT": entry.variant,
            "PYTHONPATH": str(FOLDER),
        }

    def run(self) -> dict[str, float]:
        """Return the figure for each of the entry's comparisons."""
        entry = self._entry
        figures: dict[str, float] = {}
        with self._own_database():
            for sends, drains in entry.backlogs:
                rates = self._produce(sends)
                figures |= {comparison_of(how): rates[how] for how in sends}
                # Autovacuum would not come in time, and without statistics a query may get a bad plan.
                self._server.sql("ANALYZE", role="app", database=self._database)
                before = self._effects.read()[0]
                with running(self._worker(), self._log, self.environ, self._folder):
                    first, began = self._executed(before + 1)
                    last, ended = self._executed(self._sent)
                    figures |= dict.fromkeys(drains, (last - first) / (ended - began))
                    if entry.starts and sends is entry.backlogs[-1][0]:
                        starts = self._produce({"starts": entry.starts})["starts"]
                        figures |= {name: percentile(starts, int(name[1:])) for name in TIMES}
                self._check()
        return figures

    @contextlib.contextmanager
    def _own_database(self) -> Generator[None]:
        self._server.add_database(self._database)
        try:
            yield
        finally:
            self._server.sql(f"DROP DATABASE {self._database} WITH (FORCE)")

    def _worker(self, *leverets_options: str) -> list[str]:
        if self._entry.peer == "leveret":
            return [LEVERET, "worker", "leveret_peer:app", "--url", self.environ["BENCH_URL"], *leverets_options]
        return [self._python, "-m", f"{self._entry.peer}_peer"]

    def _produce(self, steps: dict[str, int]) -> dict[str, Any]:
        module = "leveret_postgresql_peer" if self._entry.peer == "leveret" else f"{self._entry.peer}_peer"
        command = [self._python, str(FOLDER / "steps.py"), module, *(f"{how}={jobs}" for how, jobs in steps.items())]
        answer: dict[str, Any] = answer_of(command, environ=self.environ, cwd=self._folder)
        self._sent += answer["sent"]
        self._sum += answer["sum"]
        return answer

    def _executed(self, count: int) -> tuple[int, float]:
        """Wait until at least `count` jobs have run; return how many have, and the time."""
        if not wait_until(lambda: self._effects.read()[0] >= count, self._effects.read):
            done = self._effects.read()[0]
            raise NotMeasuredError(f"{done:,} of {self._sent:,} jobs were executed; {last_lines(self._log)}")
        return self._effects.read()[0], time.perf_counter()

    def _check(self) -> None:
        count, total = self._effects.read()
        if (count, total) != (self._sent, self._sum):
            raise NotMeasuredError(f"of {self._sent:,} jobs {count:,} were executed, not all of them once")
        if left := int(self._server.sql(PEERS[self._entry.peer][1], database=self._database)):
            raise NotMeasuredError(f"{left:,} jobs were left in the database")


def contenders(entry: Entry, server: PostgresServer, folder: Path) -> list[Contender]:
    """Return an entry's rows."""
    address = (server.pooler() if entry.variant == POOLED else server.url).removesuffix("/app")
    python, version, failure = python_and_version(entry.peer, PEERS[entry.peer][0])
    rows = {
        name: Row("postgresql", title(name), entry.name, version, "suite.py postgresql", jobs, not_measured=failure)
        for name, jobs in entry.jobs.items()
    }
    for comparison, row in rows.items():
        row.reference, row.unit = "procrastinate", "µs" if comparison in TIMES else "jobs/s"

    def run() -> dict[str, tuple[float, float]]:
        return {name: (figure, 0.0) for name, figure in Round(entry, python, server, address, folder).run().items()}

    return sharing(rows, run)


def measured(rows: list[Row], comparison: str) -> dict[str, Row]:
    """Return the rows of a comparison that have figures, by name."""
    return {row.name: row for row in rows if row.comparison == title(comparison) and not row.not_measured}


def judge(rows: list[Row]) -> None:
    """Note in Leveret's rows whether they meet their targets."""
    for comparison, targets in TIMES_AS_FAST.items():
        found = measured(rows, comparison)
        ours = found.pop("leveret", None)
        medians = {name: row.median for name, row in found.items()}
        if all(row.rates for row in rows if row.comparison == title(comparison)) and medians:
            medians[BEST] = max(medians.values())
        for other, least in targets.items():
            if ours is not None and other in medians:
                ratio = ours.median / medians[other]
                verdict = "met" if ratio >= least else "missed"
                ours.targets.append(f"Target {verdict}: at least {least} times {other}; measured {ratio:,.1f}.")
    for (comparison, name), most in WITHIN_MS.items():
        if (ours := measured(rows, comparison).get(name)) is not None:
            verdict = "met" if ours.median <= most * 1000 else "missed"
            ours.targets.append(f"Target {verdict}: {name} within {most} ms; measured {ours.median / 1000:,.1f}.")


def table(rows: list[Row]) -> str:
    """Return the medians as one table of Markdown."""
    heading = "| PostgreSQL | Leveret | behind PgBouncer | Procrastinate | tuned | PgQueuer | tuned |"
    lines = [heading, "| --- |" + " ---: |" * len(ENTRIES)]
    for comparison, name in COMPARISONS.items():
        found = {
            row.name: f"{row.median / 1000:,.1f} ms" if comparison in TIMES else f"{row.median:,.0f}"
            for row in measured(rows, comparison).values()
        }
        lines.append(f"| {name} | {' | '.join(found.get(entry.name, '') for entry in ENTRIES)} |")
    return "\n".join(lines) + "\n"


def measure(_node: object, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    with PostgresServer(fsync=True) as server, tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        rows = compare([each for entry in ENTRIES for each in contenders(entry, server, Path(temporary))], rounds, say)
    judge(rows)
    return [row for comparison in COMPARISONS for row in rows if row.comparison == title(comparison)]
