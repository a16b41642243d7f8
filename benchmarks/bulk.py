"""The rates of jobs that are sent in bulk, for the README and the manual. Two parts of the suite measure them."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from measure import Row

MARK = "<!-- bulk by benchmarks/suite.py -->"
SHOWN = {
    "as many at once as it can, SQLite": "`send_many` sends, and a Python worker runs",
    "5,000,000 jobs in messages of 64 KiB drained, SQLite": "a C++ worker runs from a backlog",
}
"""The comparisons, and what the table calls Leveret's row of each."""


def table(rows: list[Row]) -> str:
    """Return the table, with medians that are rounded to two digits."""
    lines = ["| trivial jobs without results, on SQLite | jobs a second |", "| --- | ---: |"]
    ours = {row.comparison: row.median for row in rows if row.name == "leveret" and row.rates}
    lines += [f"| {name} | {float(f'{ours[each]:.2g}'):,.0f} |" for each, name in SHOWN.items() if each in ours]
    return "\n".join([*lines, ""])
