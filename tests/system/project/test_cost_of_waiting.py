"""The counts of benchmarks/waiting.py. Its times are left to that program."""

import sys

import pytest
from support.paths import ROOT

sys.path.insert(0, str(ROOT / "benchmarks"))

import waiting

pytestmark = [pytest.mark.long("starts workers"), pytest.mark.parametrize("broker", ["sqlite", "postgresql"])]
FULL_SIZE = pytest.mark.nightly("the full size")


def missed(figures):
    return [figure for figure in figures if not figure.met]


def test_a_step_is_one_commit(broker):
    assert missed(waiting.steps(broker, 300)) == []


@pytest.mark.nightly("measures; tests/system/postgresql/test_counts.py counts the same")
@pytest.mark.parametrize(("jobs", "seconds"), [(200, 1), (10_000, 10)])
def test_parked_jobs_cost_nothing_while_nothing_happens(broker, jobs, seconds):
    assert missed(waiting.idle(broker, jobs, seconds)) == []


@pytest.mark.parametrize("jobs", [3_000, pytest.param(100_000, marks=FULL_SIZE)])
def test_a_parent_of_many_children_runs_twice_in_little_memory(broker, jobs):
    runs, memory, *_times = waiting.children(broker, jobs)
    assert missed([runs, memory]) == []


@pytest.mark.nightly("waits for outages")
def test_no_second_has_more_starts_than_the_rate_allows_also_after_outages(broker):
    assert missed(waiting.rate(broker, 9)[::2]) == []
