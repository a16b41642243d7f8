"""PostgreSQL URLs as people paste them. What is shown of them, also in an error, never has a password."""

from __future__ import annotations

import random
from urllib.parse import quote

import pytest
from leveret._core import display_url


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("postgres://ann:secret@db/shop", "ann@db/shop"),
        ("postgresql+asyncpg://ann:secret@db:6543/shop?schema=jobs", "ann@db:6543/shop?schema=jobs"),
        (" postgresql://ann:secret@db/shop\n", "ann@db/shop"),
        ("postgresql://ann:s@e:c/r#e%t?@db/shop", "ann@db/shop"),
        ("postgresql://ann@company:secret@db/shop", "ann@company@db/shop"),
        ("postgresql://ann:secret@a:5432,[::1]:5433/shop", "ann@a:5432,[::1]:5433/shop"),
        ("postgresql://db/shop?password=secret&sslmode=require&sslpassword=secret", "db/shop?sslmode=require"),
        ("postgresql://db/shop?scram_client_key=secret&scram_server_key=secret", "db/shop"),
        ("postgresql://db/shop?user=ann@company&password=se@cret", "db/shop?user=ann@company"),
        ("postgresql:///shop?host=/run/postgresql", "/shop?host=/run/postgresql"),
        ("postgresql://%2Frun%2Fpostgresql/shop?", "%2Frun%2Fpostgresql/shop"),
        ("postgresql://", ""),
    ],
)
def test_a_url_is_shown_without_its_password(url, shown):
    assert display_url(url) == f"postgresql://{shown}"


@pytest.mark.parametrize(
    ("url", "remedy"),
    [
        ("postgresql://ann:secret/shop", "its port is not a number"),
        ("postgresql://ann:secret@::1/shop", "in brackets"),
        ("postgresql://ann:se?c=secret@db/shop", "%3F"),
        ("postgresql://ann:12?c=secret@db/shop", "%3F"),
        ("postgresql://ann:12?c=secret&currentSchema=d@db/shop", "%3F"),
        ("postgresql://db/shop?password=a&secret", "%26"),
        ("postgresql://ann:secret@db/shop?schema=My-App", "lower-case letters"),
        ("postgresql://ann:secret@db/shop?schema=" + "a" * 64, "1 to 63"),
        ("postgresql://ann:secret%00@db/shop", "zero byte"),
        ("postgresql://ann:secret@db/shop?results=redis://cache", "results= is for RabbitMQ"),
        ("postgresql://ann:secret@db/shop?poll_ms=1s", "from 20 to 5000"),
        ("postgresql://ann:secret@db/shop?pooler=yes", "can only be session"),
        ("host=db password=secret", "no scheme"),
        ("jdbc:postgresql://db/shop?password=secret", "postgresql://"),
    ],
)
def test_a_url_that_cannot_be_read_is_refused_with_the_remedy(url, remedy):
    with pytest.raises(ValueError, match=remedy) as caught:
        display_url(url)
    assert "secret" not in str(caught.value)


def test_no_password_shows_whatever_signs_it_has():
    chance = random.Random(1)  # noqa: S311 - the same cases in each run
    hidden = ["zq", "ZQ", "73"]
    for _ in range(5_000):
        password = "".join(chance.choices([*hidden, *hidden, *"@:/?#&=%,[]+ "], k=chance.randint(1, 10)))
        rest = chance.choice(["db", "db:5432/shop", "a,b/shop?sslmode=require"])
        escaped = quote(password, safe="")
        assert display_url(f"postgresql://ann:{escaped}@{rest}") == f"postgresql://ann@{rest}"
        assert display_url(f"postgresql://db?password={escaped}") == "postgresql://db"
        try:
            said = display_url(f"postgresql://ann:{password}@{rest}")
        except ValueError as error:
            said = str(error)
        assert not any(part in said for part in hidden), password
