"""The benchmark of a full broker."""

import sys

import pytest
from support.full_broker import Size
from support.paths import ROOT

sys.path.insert(0, str(ROOT / "benchmarks"))

from parts import full as part


@pytest.mark.nightly("fills two brokers")
def test_ten_times_the_jobs_take_the_same_queries():
    rows = part.measure(None, 1, lambda _: None, Size(11_000, 11_000, 2_000, 2_200))
    queries = [row for row in rows if row.unit == "queries" and not row.name.startswith(part.CAUSES)]
    assert {row.comparison for row in queries} == {"queries, SQLite", "queries, PostgreSQL"}
    assert [(row.comparison, row.name) for row in queries if row.ratio not in {None, 1}] == []
