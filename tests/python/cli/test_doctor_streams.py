"""What `leveret doctor` says of brokers and policies that cannot keep Leveret's streams."""

from __future__ import annotations

import pytest
from leveret.cli._policies import Policy, fitted, harms, policies
from leveret.cli._streams import amazon_host

WANTED = policies(["mail"], (4, 2), None)


@pytest.mark.parametrize("apply_to", ["all", "queues", "streams"])
@pytest.mark.parametrize("definition", [{"max-age": "7D"}, {"max-length-bytes": 1_000_000}])
def test_a_policy_that_shortens_streams_is_named_and_setup_overrides_it(definition, apply_to):
    theirs = Policy("theirs", ".*", definition, 20, apply_to)
    said = "; ".join(harms(WANTED, [theirs]))
    assert "cancelled jobs may run" in said
    assert "may delete pauses, schedules and priorities" in said
    assert harms(WANTED, [theirs, *fitted(WANTED, [theirs])]) == []


def test_a_policy_for_other_kinds_of_queues_does_not_shorten_streams():
    assert harms(WANTED, [Policy("theirs", ".*", {"max-age": "7D"}, 20, "quorum_queues")]) == []


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("amqps://a:b@b-1.mq.eu-west-1.amazonaws.com:5671/shop", "b-1.mq.eu-west-1.amazonaws.com"),
        ("amqps://one,b-1.mq.us-east-2.on.aws", "b-1.mq.us-east-2.on.aws"),
        ("amqps://ec2-1.compute.amazonaws.com", ""),
        ("amqp://b.mq.x.on.aws:secret@rabbit.mq.example.org", ""),
    ],
)
def test_amazon_mq_is_known_by_its_host(url, host):
    assert amazon_host(url) == host
