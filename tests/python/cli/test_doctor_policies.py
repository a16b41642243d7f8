"""Which policies `leveret doctor` and `leveret setup` take to apply, and which to lose or repeat jobs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from leveret.cli._policies import (
    Policy,
    advice,
    applied,
    compare,
    fitted,
    harm,
    harms,
    longest_job,
    policies,
    set_command,
)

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
        ({"delayed-retry-type": "returned"}, "mail.ordered.0"),
        ({"delayed-retry-type": "all"}, "mail.dead"),
        ({"acquired-limit": 5}, "mail"),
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
        ({"delayed-retry-type": "disabled"}, "mail"),
        ({"max-length": 10}, "mail"),
    ],
)
def test_what_is_harmless_is_not(definition: dict[str, Any], queue: str) -> None:
    assert harm(theirs(definition), queue) == []


def after_setup(*site: Policy) -> list[Policy]:
    """Return all policies after `leveret setup --queue mail`, which must leave nothing to do."""
    found = [*site, *fitted(policies(["mail"], VERSION, 7200), site)]
    wanted = fitted(policies(["mail"], VERSION, None), found)
    assert {compare(policy, found) for policy in wanted} == {"as it should be"}
    assert harms(wanted, found) == []
    return found


@pytest.mark.parametrize("priority", [-5, 0, 50])
@pytest.mark.parametrize("pattern", [".*", "^mail$", "(?<name>erlang's own"])
def test_a_harmless_policy_of_the_site_goes_on_applying(priority, pattern):
    site = theirs({"federation-upstream-set": "all"}, priority, pattern)
    found = after_setup(site)
    assert applied("mail", found) is site
    assert "theirs applies instead of leveret.mail: add {" in advice(found[1:], found)[-1]


def test_a_policy_that_the_site_adds_later_applies():
    found = [*after_setup(), theirs({})]
    assert applied("mail", found) is found[-1]
    assert "--priority=-1 " in set_command(found[0], "shop")


def test_a_harmful_policy_loses_only_its_harmful_keys():
    delayed = {"delayed-retry-type": "all", "delayed-retry-min": 1000}
    found = after_setup(theirs({"message-ttl": 1000, "max-length": 10, "target-group-size": 5, **delayed}, 7))
    ours = {"queue-leader-locator": "balanced", "consumer-timeout": 7_200_000, "target-group-size": 5}
    assert applied("mail", found).definition == {**ours, "max-length": 10}
    assert applied("mail.dead", found).definition == applied("mail.ordered.3.dead", found).definition == ours
    [gives_way, holds_up] = advice(found[1:], found)
    assert gives_way.startswith("theirs gives way to Leveret's, which copy its other keys, because its message-ttl, ")
    assert holds_up.startswith("leveret.mail limits a queue's length")


def test_copied_keys_go_when_the_policy_that_had_them_is_gone():
    found = after_setup(theirs({"message-ttl": 1000, "max-length": 10, "target-group-size": 5}, 7))[1:]
    wanted = fitted(policies(["mail"], VERSION, 7200), found)
    assert [policy.name for policy in wanted] == [policy.name for policy in found]
    assert all("it also has" in compare(policy, found) for policy in wanted)
    assert applied("mail.dead", wanted).definition == {
        "queue-leader-locator": "balanced",
        "consumer-timeout": 7_200_000,
    }


def test_a_harmless_policy_that_gives_way_with_a_harmful_one_is_named():
    found = after_setup(theirs({"message-ttl": 1000}), Policy("cap", "^mail$", {"target-group-size": 5}, 9, "all"))
    assert any(line.startswith("cap gives way") for line in advice(found[2:], found))


def test_a_policy_of_leveret_with_a_needlessly_high_priority_is_lowered():
    found = [replace(policy, priority=10) for policy in after_setup()]
    assert "its priority is 10, not -1" in compare(fitted(policies(["mail"], VERSION, None), found)[1], found)


def test_a_policy_that_harms_only_dead_jobs_goes_on_applying_to_the_others():
    site = theirs({"max-length": 10})
    found = after_setup(site)
    assert (applied("mail", found), applied("mail.dead", found).name) == (site, "leveret.mail.dead")


def test_a_policy_of_leveret_that_displaces_a_harmless_one_is_named():
    found = [theirs({}), *(replace(policy, priority=10) for policy in after_setup())]
    assert "it displaces the site's own" in compare(fitted(policies(["mail"], VERSION, None), found)[1], found)


def test_a_harmful_policy_that_the_site_adds_later_is_named():
    found = [*after_setup(), theirs({"delayed-retry-type": "all", "delayed-retry-min": 1000})]
    wanted = fitted(policies(["mail"], VERSION, None), found)
    assert all("it does not apply" in compare(policy, found) for policy in wanted)
    assert any("ordered jobs run out of order" in text for text in harms(wanted, found))


@pytest.mark.parametrize(
    ("seconds", "arguments", "expected"),
    [
        (7200, {"x-consumer-timeout": 86_400_000}, "120 minutes"),
        (None, {"x-consumer-timeout": 86_400_000}, "1,440 minutes"),
        (None, {}, "consumer_timeout in rabbitmq.conf"),
    ],
)
def test_the_shorter_timeout_of_a_queue_and_its_policy_is_told(seconds, arguments, expected):
    told = longest_job(["mail"], policies(["mail"], VERSION, seconds), VERSION, lambda _: arguments)
    assert f"jobs of mail run again after {expected}" in told


def test_from_4_3_on_the_jobs_of_a_lost_server_return_soon() -> None:
    earlier = policies(["mail"], (4, 2), 3600)
    assert compare(policies(["mail"], (4, 3), None)[1], earlier) == "consumer-disconnected-timeout is None, not 5000"


@pytest.mark.parametrize("pattern", ["strict-order$", r"priority\.low$", r"high\.with-permit\.over-1mib$"])
def test_a_policy_for_any_part_of_a_queue_is_a_rival(pattern):
    _, ours = policies(["mail"], VERSION, None)
    assert all(map(ours.matches, ours.queues))
    assert fitted([ours], [theirs({"message-ttl": 1000}, 500, pattern)])[0].priority == 501
