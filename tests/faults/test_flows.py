"""Steps, children, waits and limits through faults. `make soak` makes longer runs."""

from __future__ import annotations

import pytest

from faults.flow_run import BROKERS, one, parse
from faults.flows import DEATHS

IN_CI = ("sqlite", "postgresql")


@pytest.mark.parametrize("broker", IN_CI)
def test_flows_and_limits_hold_when_jobs_and_workers_are_killed(broker: str) -> None:
    report = one(broker, "kills", parse(["--seconds", "2"]))
    assert report.broken == []
    assert report.faults.total() > len(DEATHS)


@pytest.mark.nightly("builds a core with fault points, and waits until a suspended worker has lost its jobs")
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("faults", ["kills", "points", "outages"])
@pytest.mark.parametrize("broker", list(BROKERS))
def test_flows_and_limits_hold_through_all_faults(broker: str, faults: str) -> None:
    report = one(broker, faults, parse([]))
    assert report.broken == []
    assert report.faults.total() > 5
