"""What Python asks of facts and leaders; the brokers' part is in tests/conformance."""

from __future__ import annotations

from typing import TYPE_CHECKING

import leveret
import pytest
from leveret import _core

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(params=["memory", "sqlite", "postgresql"])
def clients(request: pytest.FixtureRequest, url_on) -> Iterator[tuple[_core.Client, _core.Client]]:
    """Two connections to one broker."""
    url = url_on(request.param)
    both = _core.Client(url, 30.0, 65536), _core.Client(url, 30.0, 65536)
    yield both
    for each in both:
        each.close(1.0)


def test_facts_have_names_and_values_of_bytes(clients: tuple[_core.Client, _core.Client]) -> None:
    one, other = clients
    first, everything, facts = one.facts(0)
    # On PostgreSQL, revisions begin at the time when the schema was created.
    assert (first > 0, everything, facts) == (one.where().startswith("postgresql"), True, [])
    one.set_facts([("a/ü", b"1\0"), ("b", b"")])
    revision, everything, facts = other.facts(0)
    assert (everything, {name: value for name, value, _ in facts}) == (True, {"a/ü": b"1\0", "b": b""})
    other.set_facts([("b", None)])
    later, everything, facts = one.facts(revision)
    assert (everything, facts) == (False, [("b", None, later)])
    assert one.facts(later) == (later, False, [])
    with pytest.raises(ValueError, match="cannot set the fact"):
        one.set_facts([("", b"")])


def test_one_leads(clients: tuple[_core.Client, _core.Client]) -> None:
    one, other = clients
    assert (one.lead("x"), other.lead("x"), one.lead("x")) == (True, False, True)
    one.stop_leading("x")
    assert (other.lead("x"), one.lead("x")) == (True, False)
    other.close(1.0)
    assert one.lead("x")
    with pytest.raises(leveret.Closed):
        other.lead("x")
