"""The benchmark of a key with many strict jobs, and of a limit with many numbers."""

import sys

import pytest
from support.paths import ROOT

sys.path.insert(0, str(ROOT / "benchmarks"))

from parts import keys as part


@pytest.mark.nightly("measures")
def test_a_small_run_compares_each_figure_with_and_without_the_load():
    rows = part.measure(None, 1, lambda _: None, size=200, jobs=20)
    assert [row.not_measured for row in rows] == [""] * 16
    assert all(row.median > 0 and row.less_is_better for row in rows)
    assert [len(row.targets) for row in rows if row.name != part.WITHOUT] == [1] * 8
