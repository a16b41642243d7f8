"""The part of the benchmarks that runs one Celery program on Celery and on `leveret.celery`."""

import sys

import pytest
from support.paths import ROOT

sys.path[:0] = [str(ROOT / "benchmarks")]

import measure  # noqa: E402 - beside the suite
from parts import celery as celery_part  # noqa: E402 - beside the suite
from parts.peers import part as peers_part  # noqa: E402 - beside the suite


@pytest.mark.nightly("starts a worker and RabbitMQ")
@pytest.mark.parametrize("name", celery_part.NOTES)
def test_each_row_counts_its_jobs(name, node, tmp_path):
    assert celery_part.run(name, peers_part.Servers(node), tmp_path, [], jobs=20)[0] > 0


def test_the_row_says_whether_its_targets_are_met():
    ours = measure.Row("celery", "", "ours", "", "", 1, rates=[150, 200, 250], ratio=1.5, cpu_s_per_million=600)
    celery_part.judge(ours, measure.Row("celery", "", "", "", "", 1, cpu_s_per_million=1000))
    assert ours.targets == [
        "Target met: faster than celery; measured 1.50 times.",
        "Target missed: less than 0.5 of its processor time; measured 0.60.",
    ]
    assert celery_part.table([ours]).splitlines()[2:] == ["| ours | 200 | 50% | 600 µs |"]
