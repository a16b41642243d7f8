"""Random sites with one to three limits for each task. limit_site.py has the checks that all of these tests make."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

import pytest
from leveret import Limit, at_most

from faults.limit_site import KEYS, LEVELS, Job, Key, LimitSite, counts_each_once, random_job, random_limit

if TYPE_CHECKING:
    from collections.abc import Callable

    from faults.limit_site import Limits

WEEK = 7 * 86_400
PAUSES = (0, 0, 0.001, 0.3, 1, 7, 20)


def random_tasks(chance: Random) -> tuple[Limits, list[Limits]]:
    """Return four limits, and four tasks that share them."""
    limits = tuple(random_limit(chance, name) for name in "abyz")
    return limits, [tuple(chance.sample(limits, chance.randint(1, 3))) for _ in range(4)]


def no_limit_is_exceeded_and_each_job_ends(chance: Random) -> None:
    _, tasks = random_tasks(chance)
    cancels, changes = chance.choice((0, 0.2)), chance.choice((0, 0.2))
    with LimitSite(tasks).running() as site:
        for _ in range(40):
            job = site.send(random_job(chance, chance.choice(tasks)))
            if chance.random() < 0.5:
                site.advance(chance.choice(PAUSES))
            if chance.random() < cancels:
                site.cancel(chance.choice([*site.jobs]))
            if chance.random() < changes:
                limit, value = chance.choice(job.keys)
                site.set(Key(limit, chance.choice((value, None))), chance.choice((None, 1, 2, 9)))
        for seconds in (1, 10, 100, 100):
            site.advance(seconds)


def a_used_up_limit_blocks_no_job_that_lacks_it(chance: Random) -> None:
    limits, tasks = random_tasks(chance)
    kind = chance.choice(({"per": WEEK}, {"per": WEEK}, {"until": "end"}))
    quota = at_most(chance.randint(1, 3), key=chance.choice((None, "customer")), name="quota", **kind)
    pairs = [(quota, limit) for limit in limits]
    with LimitSite([(quota,), *tasks, *pairs]).running() as site:
        for _ in range(quota.most):
            site.send(Job((quota,), sleep=WEEK))
        site.advance(0)
        blocked, others = [], []
        for pair in pairs * 5:
            blocked.append(site.send(replace(random_job(chance, pair), customer=KEYS[0], retries=[])))
            others.append(site.send(random_job(chance, chance.choice(tasks))))
            site.advance(chance.choice(PAUSES))
        others += [site.send(Job(pair, f"new{number}")) for number, pair in enumerate(pairs) if quota.key]
        site.advance(WEEK / 2)
        assert [job for job in others if job.ended == math.inf] == []
        assert [job for job in blocked if job.starts] == []


def a_job_that_needs_several_busy_limits_does_not_starve(chance: Random) -> None:
    """Each limit has a small backlog all the time, and they are never free at the same moment."""
    span, priority = chance.choice((3, 300)), chance.choice(LEVELS)
    kinds = chance.choices(({"per": span}, {"until": "end"}), k=chance.randint(2, 3))
    limits = tuple(
        at_most(1, key=chance.choice((None, "customer", "document")), name=f"limit{number}", **kind)
        for number, kind in enumerate(kinds)
    )
    needy = Job(limits, priority=priority)
    with LimitSite([limits, *((limit,) for limit in limits)]).running() as site:
        for turn in range(150):
            for limit in limits:
                while sum(job.limits == (limit,) and not job.starts for job in site.jobs) < 2:
                    site.send(Job((limit,), priority=priority, sleep=span if limit.until else 0))
                site.advance(span / len(limits))
            if turn == 1:
                site.send(needy)
            if needy.starts:
                break
        assert needy.starts


def each_key_of_a_rate_has_the_speed_of_its_number(chance: Random) -> None:
    rate = at_most(2, per=chance.choice((1, 100)), key="customer", cost=chance.choice((None, "tokens")), name="rate")
    wide = (at_most(1, name="a"), at_most(3, key="customer", name="b"), at_most(99, per=1, key="document", name="c"))
    limits, most = (rate, *chance.sample(wide, chance.randint(0, 2))), chance.choice((1, 3, 7))
    with LimitSite([limits]).running() as site:
        jobs = {key: [site.send(Job(limits, key)) for _ in range(6 * max(most, 2))] for key in KEYS}
        site.advance(0)
        site.set(Key(rate, KEYS[0]), most)
        site.advance(5 * rate.per)
        changed, other = (
            [sum(job.starts == [1000 * rate.per * span] for job in jobs[key]) for span in range(6)] for key in KEYS
        )
        settled = 0 if most > rate.most else 2  # a lowered rate may keep its speed for one more span
        assert changed[settled:] == [most] * (6 - settled)
        assert other == [rate.most] * 6


SEEDS = {
    no_limit_is_exceeded_and_each_job_ends: 60,
    a_used_up_limit_blocks_no_job_that_lacks_it: 25,
    a_job_that_needs_several_busy_limits_does_not_starve: 10,
    each_key_of_a_rate_has_the_speed_of_its_number: 20,
}
NIGHTLY = pytest.mark.nightly("thousands of sites")


@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=NIGHTLY) for part in range(1, 30))])
@pytest.mark.parametrize("rule", SEEDS)
def test_on_random_sites(rule: Callable[[Random], None], part: int) -> None:
    for seed in range(part * SEEDS[rule], (part + 1) * SEEDS[rule]):
        try:
            rule(Random(seed))
        except AssertionError as error:
            error.add_note(f"again: {rule.__name__}(Random({seed}))")
            raise


@pytest.mark.parametrize(
    ("counted", "is_right"),
    [("abc", True), ("aad", True), ("ab", False), ("aabc", False), ("bbc", False), ("acd", False), ("abz", False)],
)
def test_a_job_must_be_counted_once_and_under_its_own_key(counted: str, *, is_right: bool) -> None:
    assert counts_each_once(Counter(counted), [["a", "b"], ["a"], ["c", "d"]]) == is_right


@pytest.mark.parametrize("limit", [at_most(1, per=1, name="a"), at_most(1, until="end", name="a")])
def test_a_site_notices_a_number_that_it_has_not_set(limit: Limit) -> None:
    def exceed() -> None:
        with LimitSite([(limit,)]).running() as site:
            site.app.set_limit("a", 2)
            site.send(Job((limit,), sleep=1))
            site.send(Job((limit,)))

    with pytest.raises(AssertionError, match=r"(?s)2 of 1 permits.*no key of a limit with its number"):
        exceed()
