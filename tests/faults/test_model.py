"""The model test: a few fixed days with real brokers, and many in memory. `make soak` lives through new ones."""

from __future__ import annotations

import tempfile
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from faults.day import plan_of, report
from faults.engine_day import EngineDay
from faults.model import live_days, plan_for
from faults.rules import judge

if TYPE_CHECKING:
    from faults.plan import Plan

SEEDS = {
    "sqlite": (0, 1, 2, 3),
    "postgresql": (0, 1, 2, 3),
    "rabbitmq": (0, 1, 2, 3),
    "rabbitmq+store": (0, 1, 2, 3),
    "rabbitmq+redis": (0, 1, 2, 3),
}
"""Odd ones have faults."""

plans = st.randoms(use_true_random=False).map(lambda chance: plan_of(chance, "memory", faults=False))


@pytest.mark.nightly("takes minutes, and what coincides in a day differs from run to run")
@pytest.mark.timeout(1800)
def test_fixed_days_keep_the_rules() -> None:
    days = [(setup, seed) for setup, seeds in reversed(SEEDS.items()) for seed in seeds]
    outcomes = list(live_days(days, parallel=8, slack=2))
    failures = [outcome.failure for outcome in outcomes if outcome.failure]
    assert not failures, "\n\n".join(failures)
    assert [bool(outcome.faults) for outcome in outcomes] == [seed % 2 == 1 for _, seed in days]
    assert sum(outcome.jobs for outcome in outcomes) > 1000


@pytest.mark.nightly("takes minutes, and what coincides in a day differs from run to run")
@pytest.mark.timeout(1800)
def test_fixed_days_with_a_deployment_keep_the_rules() -> None:
    days = [(setup, seed) for setup in ("rabbitmq+store", "postgresql", "sqlite") for seed in SEEDS[setup]]
    failures = [outcome.failure for outcome in live_days(days, parallel=4, slack=2, deploy=True) if outcome.failure]
    assert not failures, "\n\n".join(failures)


@pytest.mark.nightly("takes minutes, and what coincides in a day differs from run to run")
@pytest.mark.timeout(1800)
def test_fixed_days_with_several_limits_keep_the_rules() -> None:
    days = {
        (setup, next(seed for seed in count(first, 2) if action in plan_for(setup, seed).actions))
        for setup in ("rabbitmq+store", "postgresql", "sqlite")
        for action, first in (("a crowd", 1), ("use up a quota", 1), ("cancel a campaign", 0))
    }
    failures = [outcome.failure for outcome in live_days(sorted(days), parallel=4, slack=2) if outcome.failure]
    assert not failures, "\n\n".join(failures)


def live_in_memory(plan: Plan) -> None:
    with tempfile.TemporaryDirectory() as folder:
        day = EngineDay(plan, Path(folder))
        day.live()
        story = day.story()
    verdict = judge(story)
    assert not verdict.breaches, report(story, verdict)


@settings(max_examples=40, derandomize=True, deadline=None, suppress_health_check=list(HealthCheck))
@given(plans)
def test_days_in_memory_keep_the_rules(plan: Plan) -> None:
    live_in_memory(plan)


@pytest.mark.nightly("thousands of new days")
@pytest.mark.timeout(3600)
@settings(max_examples=5000, deadline=None, suppress_health_check=list(HealthCheck), print_blob=True)
@given(plans)
def test_new_days_in_memory_keep_the_rules(plan: Plan) -> None:
    live_in_memory(plan)
