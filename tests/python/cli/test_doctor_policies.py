"""Which policies `leveret doctor` and `leveret setup` take to apply, and which to lose or repeat jobs."""

from __future__ import annotations

from typing import Any

import pytest
from leveret.cli._policies import Policy, compare, harm, harms, longest_job, policies, set_command, winning

VERSION = (4, 2)


def theirs(definition: dict[str, Any], priority: int = 0, pattern: str = ".*", apply_to: str = "all") -> Policy:
    """Return a policy of somebody else's."""
    return Policy("theirs", pattern, definition, priority, apply_to)


@pytest.mark.parametrize(
    ("definition", "queue"),
    [
        ({"message-ttl": 1000}, "mail"),
        ({"message-ttl": 1000}, "leveret.delay.32ms.v2.0"),
        ({"expires": 1000}, "mail"),
        ({"delivery-limit": 5}, "mail.dead"),
        ({"delivery-limit": 0}, "mail"),
        ({"consumer-timeout": 60_000}, "mail"),
        ({"overflow": "drop-head"}, "mail"),
        ({"max-length": 10}, "mail.dead"),
        ({"max-length-bytes": 10}, "mail.dead"),
    ],
)
def test_what_loses_or_repeats_jobs_is_named(definition: dict[str, Any], queue: str) -> None:
    [text] = harm(theirs(definition), queue)
    [(key, value)] = definition.items()
    assert text.startswith(f"{key} {value} ")


@pytest.mark.parametrize(
    ("definition", "queue"),
    [
        ({"queue-leader-locator": "balanced", "ha-mode": "all"}, "mail"),
        ({"delivery-limit": 1000}, "mail"),
        ({"delivery-limit": -1}, "mail"),
        ({"consumer-timeout": 7_200_000}, "mail"),
        ({"overflow": "reject-publish"}, "mail"),
        ({"max-length": 10}, "mail"),
    ],
)
def test_what_is_harmless_is_not(definition: dict[str, Any], queue: str) -> None:
    assert harm(theirs(definition), queue) == []


def test_a_policy_wins_over_those_for_the_same_queues_only() -> None:
    [_, ours] = policies(["mail"], VERSION, 60)
    assert winning(ours, []).priority == 10
    assert winning(ours, [theirs({}, 10)]).priority == 11
    assert winning(ours, [theirs({}, 50, r"\.dead$")]).priority == 51
    assert winning(ours, [theirs({}, 50, "^invoices")]).priority == 10
    assert winning(ours, [theirs({}, 50, apply_to="classic_queues")]).priority == 10
    assert winning(ours, [theirs({}, 50, "(?<name>erlang's own")]).priority == 51
    assert "--priority 11 " in set_command(winning(ours, [theirs({}, 10)]), "shop")


def test_only_the_policy_that_applies_is_told() -> None:
    wanted = policies(["mail"], VERSION, 7200)
    found = [*wanted, theirs({"expires": 1000}, 9)]
    assert [compare(policy, found) for policy in wanted] == ["as it should be"] * 2
    assert harms(wanted, found) == []
    assert "jobs of mail run again after 120 minutes" in longest_job(wanted, found, VERSION)
    found[-1] = theirs({"expires": 1000}, 10)
    assert all("it does not apply" in compare(policy, found) for policy in wanted)


def test_from_4_3_on_the_jobs_of_a_lost_server_return_soon() -> None:
    earlier = policies(["mail"], (4, 2), 3600)
    assert compare(policies(["mail"], (4, 3), None)[1], earlier) == "consumer-disconnected-timeout is None, not 5000"


@pytest.mark.parametrize("pattern", ["strict-order$", r"priority\.low$", r"high\.with-permit\.over-1mib$"])
def test_a_policy_for_any_part_of_a_queue_is_a_rival(pattern):
    _, ours = policies(["mail"], VERSION, None)
    assert all(map(ours.matches, ours.queues))
    assert winning(ours, [theirs({"message-ttl": 1000}, 500, pattern)]).priority == 501
