"""URLs of RabbitMQ as Celery's users have them."""

import pytest
from leveret import _core


@pytest.mark.parametrize(
    ("url", "vhost"),
    [
        ("amqp://host//", "/"),
        ("amqps://ann:p//w@one,two:5000//?heartbeat=5&results=sqlite:///jobs.db", "/"),
        ("amqp://host//shop", "/shop"),
        ("amqp://host/shop", "shop"),
    ],
)
def test_a_virtual_host_may_begin_with_a_slash(url, vhost):
    assert {server.vhost for server in _core.rabbitmq_servers(url)} == {vhost}
