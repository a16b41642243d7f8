"""The part of the benchmarks in which jobs flow behind an old snapshot."""

import sys

import pytest
from support.paths import ROOT

sys.path.insert(0, str(ROOT / "benchmarks"))

from parts import snapshot as part

pytestmark = pytest.mark.nightly("measures")


@pytest.mark.parametrize(("seconds", "jobs", "cell"), [(600, [40, 80], "80"), (0, [40], "40, cut")])
def test_each_stretch_is_counted_until_the_time_is_over(monkeypatch, seconds, jobs, cell):
    for name, value in {"JOBS": 80, "STRETCHES": 2, "SECONDS": seconds, "ENTRIES": part.ENTRIES[:1]}.items():
        monkeypatch.setattr(part, name, value)
    [row] = part.measure(None, 1, lambda _: None)
    assert (row.not_measured, [done for done, _ in row.points]) == ("", jobs)
    assert all(10 < buffers < 1_000 for _, buffers in row.points)
    assert f"| leveret, PostgreSQL | {cell} |" in part.table([part.Row.from_json(row.as_json())])
