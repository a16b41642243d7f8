"""Headers travel in a job's line, equal to what was given, or the send says which of them cannot."""

from __future__ import annotations

import json
from typing import Any
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st
from leveret._options.headers import checked_headers
from leveret._options.settings import Settings
from leveret._types.signature import any_signature

_TEXTS = st.text(st.characters(exclude_categories=["Cs"]))
_NUMBERS = st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False, allow_infinity=False)
_VALUES = st.recursive(
    st.none() | st.booleans() | _NUMBERS | _TEXTS,
    lambda inner: st.lists(inner) | st.dictionaries(_TEXTS, inner),
    max_leaves=10,
)


@given(st.dictionaries(_TEXTS, _VALUES))
def test_headers_arrive_equal(headers: dict[str, Any]) -> None:
    line = Settings("default").changed(headers=headers).writer(any_signature("t")).line((), {})
    assert json.loads(line).get("headers", {}) == headers
    assert line.count(b"\n") == 1


@pytest.mark.parametrize(
    ("headers", "error", "text"),
    [
        (["tenant"], TypeError, "headers must be a dict, not list"),
        ({"tenant": uuid4()}, TypeError, r"headers\['tenant'\]: a header must be a JSON value, not UUID"),
        ({"tenant": ("a",)}, TypeError, "not tuple"),
        ({1: "ann"}, TypeError, "the names must be str, not int"),
        ({"a": [{"b": float("nan")}]}, ValueError, r"headers\['a'\]\[0\]\['b'\]: JSON has no nan"),
        ({"a": 2**64}, ValueError, "does not fit in 64 bits"),
        ({"a": "\ud800"}, ValueError, "half of a character pair"),
    ],
)
def test_headers_that_would_change_are_refused(headers: Any, error: type[Exception], text: str) -> None:
    with pytest.raises(error, match=text):
        checked_headers(headers)
