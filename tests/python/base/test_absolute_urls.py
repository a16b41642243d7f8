"""The paths in a broker's URL become absolute."""

import pytest
from leveret._base.config import Surroundings

SITE = Surroundings("/srv/a&b%", {"HOME": "/users/ann"})


@pytest.mark.parametrize(
    ("url", "absolute"),
    [
        ("sqlite:///jobs.db?sync=full", "sqlite:////srv/a&b%25/jobs.db?sync=full"),
        ("sqlite:///~/jobs.db", "sqlite:////users/ann/jobs.db"),
        ("amqps://h?cacertfile=ca.pem&heartbeat=5", "amqps://h?cacertfile=/srv/a%26b%25/ca.pem&heartbeat=5"),
        ("amqp://h?results=sqlite%3A%2F%2F%2Fs.db", "amqp://h?results=sqlite:////srv/a%26b%2525/s.db"),
        (
            "amqp://h?results=postgresql://h/d?sslcert=c&sslkey=k",
            "amqp://h?results=postgresql://h/d?sslcert=/srv/a%26b%25/c&sslkey=/srv/a%26b%25/k",
        ),
    ],
)
def test_relative_paths_start_at_the_directory(url, absolute):
    assert SITE.absolute(url) == SITE.absolute(absolute) == absolute


@pytest.mark.parametrize(
    "url",
    [
        "sqlite:///",
        "sqlite:///:memory:",
        "postgresql://h/d?sslrootcert=system&sslcert=%2Fetc%2Fc&sslkey=engine:key&passfile=",
        "amqp://h?results=redis%3A//:p%2540@h",
    ],
)
def test_what_is_no_relative_path_stays(url):
    assert SITE.absolute(url) == url
