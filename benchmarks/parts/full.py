"""Part `full`: what it costs to ask a broker that has 800,000 jobs, and one that has a tenth of them.

The full one has 300,000 queued, 300,000 scheduled, 100,000 dead and 100,000 parked jobs behind 50,000 keys. Each round
has a new connection, so no count is cached. Processor time includes the server's. PostgreSQL counts the queries itself;
on SQLite they are the client's calls.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from typing import TYPE_CHECKING, NamedTuple

import leveret
from measure import Row, used_so_far
from support.full_broker import Asker, Size, asker, counted_calls, fill, questions, send_samples
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.rabbitmq_node import RabbitNode

COMMAND = "python benchmarks/suite.py full"
FULL = Size()
CAUSES = "page causes"
"""It reads the error of each dead job. That is a search in text, and has no target."""
STATES = 200
"""A round asks so often for a job's state."""
MOST_GROWTH = 2
"""Of the processor time for a job's state."""
MOST_MS = 1000
STATEMENTS = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE userid = 'app'::regrole"


class Cost(NamedTuple):
    """Of one answer, in each round."""

    queries: list[float]
    wall_ms: list[float]
    processor_ms: list[float]


def cost_of(
    question: Callable[[Asker], object], url: str, server: PostgresServer | None, rounds: int, repeats: int
) -> Cost:
    """Ask a question `repeats` times in each round."""
    cost, servers = Cost([], [], []), [server.pid] if server else []
    for _ in range(rounds):
        with asker(url) as new, counted_calls() as calls:
            statements = int(server.sql(STATEMENTS)) if server else 0
            used, began = used_so_far(servers), time.perf_counter()
            for _ in range(repeats):
                question(new)
            cost.wall_ms.append((time.perf_counter() - began) * 1000 / repeats)
            cost.processor_ms.append((used_so_far(servers) - used) * 1000 / repeats)
            cost.queries.append((int(server.sql(STATEMENTS)) - statements if server else calls.total()) / repeats)
    return cost


def target(name: str, tenth: Cost, whole: Cost) -> str:
    """Return whether a question has met its target."""
    few, many = ([statistics.median(figures) for figures in cost] for cost in (tenth, whole))
    if name.startswith("state"):
        wanted, is_met = f"at most {MOST_GROWTH} times the processor time", many[2] <= MOST_GROWTH * few[2]
    else:
        wanted, is_met = "the same queries, in under a second", many[0] == few[0] and many[1] < MOST_MS
    return f"{name}: {wanted}: {'met' if is_met else 'MISSED'}"


def rows_of(broker: str, sizes: list[int], costs: dict[str, list[Cost]]) -> list[Row]:
    """Return a comparison for each kind of figure."""
    rows: list[Row] = []
    figures = [("queries", "queries", 1), ("wall time", "µs", 1000), ("processor time", "µs", 1000)]
    for place, (what, unit, factor) in enumerate(figures):
        for name, pair in costs.items():
            for jobs, cost in zip(sizes, pair, strict=True):
                row = Row("full", f"{what}, {broker}", f"{name}, {jobs:,} jobs", leveret.__version__, COMMAND, jobs)
                row.unit, row.rates = unit, [figure * factor for figure in cost[place]]
                rows.append(row)
            tenth, whole = rows[-2:]
            whole.reference, whole.ratio = tenth.name, whole.median / tenth.median if tenth.median else None
            if what == "processor time" and name != CAUSES:
                whole.targets = [target(name, *pair)]
    return rows


def measure_broker(
    url: str, server: PostgresServer | None, rounds: int, say: Callable[[str], None], size: Size
) -> list[Row]:
    """Fill a broker in two steps, and ask it after each."""
    broker, tenth = "PostgreSQL" if server else "SQLite", size.divided(10)
    rest = Size(*(whole - part for whole, part in zip(size, tenth, strict=True)))
    asked = questions(send_samples(url)) | {CAUSES: lambda new: new.page("causes")}
    costs: dict[str, list[Cost]] = {name: [] for name in asked}
    for added, first_key in ((tenth, 0), (rest, tenth.parked // 2)):
        say(f"{broker}: adding {sum(added):,} jobs")
        fill(url, added, first_key)
        if server:
            server.sql("VACUUM ANALYZE")  # as autovacuum would, which must not run during a measurement
        for name, question in asked.items():
            say(f"{broker}: {name}")
            costs[name].append(cost_of(question, url, server, rounds, STATES if name.startswith("state") else 1))
    return rows_of(broker, [sum(tenth), sum(size)], costs)


def measure(_node: RabbitNode | None, rounds: int, say: Callable[[str], None], size: Size = FULL) -> list[Row]:
    """Run the part."""
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as folder:
        rows = measure_broker(f"sqlite:///{folder}/jobs.db", None, rounds, say, size)
    with PostgresServer("shared_preload_libraries = pg_stat_statements") as server:
        server.sql("CREATE EXTENSION pg_stat_statements")
        return rows + measure_broker(server.url, server, rounds, say, size)
