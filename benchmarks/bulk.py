"""The rates of jobs that are sent in bulk, for the README and the manual. Two parts of the suite measure them."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from measure import Row

MARK = "<!-- bulk by benchmarks/suite.py -->"
SHOWN = {
    "as many at once as it can, SQLite": "from send to run: `send_many` and a Python worker",
    "5,000,000 jobs in messages of 64 KiB stored, SQLite": "`send_many` stores, while no worker runs",
    "5,000,000 jobs in messages of 64 KiB drained, SQLite": "a C++ worker runs from a backlog",
}
"""The comparisons, and what the table calls Leveret's row of each."""
SENDS_MARK = "<!-- ways to send by benchmarks/suite.py -->"
SENDS = {
    "one by one": "one thread",
    "one by one, 64 senders at once": "64 threads",
    "as many at once as it can": "`send_many`",
}
"""The same for the ways to send. Each has a comparison on each broker."""


def _medians(rows: list[Row]) -> dict[str, str]:
    """Return Leveret's median in each comparison, rounded to two digits."""
    ours = [row for row in rows if row.name == "leveret" and row.rates]
    return {row.comparison: row.rounded for row in ours}


def table(rows: list[Row]) -> str:
    """Return the table of SHOWN."""
    lines = ["| trivial jobs without results, on SQLite | jobs a second |", "| --- | ---: |"]
    ours = _medians(rows)
    lines += [f"| {name} | {ours[each]} |" for each, name in SHOWN.items() if each in ours]
    return "\n".join([*lines, ""])


def sends_table(rows: list[Row]) -> str:
    """Return the table of SENDS."""
    lines = ["| jobs a second, sent and run without results | SQLite | RabbitMQ |", "| --- | ---: | ---: |"]
    ours = _medians(rows)
    for each, name in SENDS.items():
        rates = [ours.get(f"{each}, {broker}", "not measured") for broker in ("SQLite", "RabbitMQ")]
        lines.append(f"| {name} | {' | '.join(rates)} |")
    return "\n".join([*lines, ""])
