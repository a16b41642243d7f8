"""Part `celery`: one Celery program, on Celery and on `leveret.celery`.

One thread calls `delay` for each job, and a worker with two processes runs them, as in the part `peers`. The broker is
RabbitMQ, which both have. The processor time is that of the sender, the worker and the broker.
"""

from __future__ import annotations

import functools
import statistics
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING

from measure import PYTHON, Contender, Row, compare
from parts.peers.part import PROCESSES, Peer, Round, Servers

if TYPE_CHECKING:
    from collections.abc import Callable

    from support.rabbitmq_node import RabbitNode

JOBS = 2_000
MARK = "<!-- Celery by benchmarks/suite.py -->"
OURS = "leveret.celery"
REFERENCE = "celery"
NOTES = {
    OURS: "quorum queue, confirms, no job starts twice",
    REFERENCE: "quorum queue, confirms, early acknowledgement",
    "celery, unconfirmed": "its defaults: a classic queue, and `delay` does not wait until the job is stored",
}
MOST_PROCESSOR_TIME = 0.5
"""The target, as a share of Celery's."""


def run(name: str, servers: Servers, folder: Path, own: list[float], jobs: int = JOBS) -> tuple[float, float]:
    """Return the rate and the processor seconds of one round. Add those of sender and worker alone to `own`."""
    package, _, variant = name.partition(", ")
    words = ("-A", "moved_peer", "worker", "-c", PROCESSES, "--loglevel", "ERROR", "--without-gossip")
    peer = Peer("moved", package, module=(*package.split("."), *words))
    one = Round(peer, PYTHON, servers, folder)
    one.environ |= {"BENCH_PACKAGE": package, "BENCH_VARIANT": variant, "C_FORCE_ROOT": "1"}
    rate, used = one.run("one", jobs)
    own.append(used - one.of_servers)
    return rate, used


def judge(ours: Row, theirs: Row) -> None:
    """Note in the row of `leveret.celery` whether it meets its targets."""
    if ours.ratio is None or not (ours.cpu_s_per_million and theirs.cpu_s_per_million):
        return
    share = ours.cpu_s_per_million / theirs.cpu_s_per_million
    for is_met, text in (
        (ours.ratio > 1, f"faster than celery; measured {ours.ratio:.2f} times"),
        (share < MOST_PROCESSOR_TIME, f"less than {MOST_PROCESSOR_TIME} of its processor time; measured {share:.2f}"),
    ):
        ours.targets.append(f"Target {'met' if is_met else 'missed'}: {text}.")


def table(rows: list[Row]) -> str:
    """Return the summary for the manual."""
    lines = ["| | jobs a second | spread | processor time for a job |", "| --- | ---: | ---: | ---: |"]
    measured = [row for row in rows if row.part == "celery" and row.rates]
    for row in measured:
        spread = (max(row.rates) - min(row.rates)) / row.median
        lines.append(f"| {row.name} | {row.median:,.0f} | {spread:.0%} | {row.cpu_s_per_million or 0:,.0f} µs |")
    return "\n".join([*lines, ""])


def measure(node: RabbitNode, rounds: int, say: Callable[[str], None]) -> list[Row]:
    """Run the part."""
    with tempfile.TemporaryDirectory(prefix="leveret-bench-") as temporary:
        contenders = []
        own: dict[str, list[float]] = {name: [] for name in NOTES}
        for name, note in NOTES.items():
            installed = version("leveret" if name == OURS else "celery")
            row = Row("celery", "the same Celery program, RabbitMQ", name, installed, "suite.py celery", JOBS, note)
            row.reference = REFERENCE
            contenders.append(Contender(row, functools.partial(run, name, Servers(node), Path(temporary), own[name])))
        rows = compare(contenders, rounds, say)
    judge(*rows[:2])
    if rows[0].targets:
        share = statistics.median(own[OURS]) / statistics.median(own[REFERENCE])
        rows[0].targets.append(f"Sender and worker alone, without RabbitMQ, take {share:.2f} of Celery's time.")
    return rows
