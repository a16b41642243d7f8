"""Reading results that any program may have written."""

from __future__ import annotations

import dataclasses
import json
import logging
from typing import Any

import msgspec
import pytest
from leveret._jobs.result_chunks import ChunkReader
from support.paths import ROOT
from support.schema import Schema

MOST_LINES = 1_048_576


def read(chunk: bytes, jobs: int = 5, returns: Any = Any) -> dict[int, Any]:
    """Return what each line's job gave: its result, or how it ended."""
    outcomes: dict[int, Any] = {}
    ChunkReader(returns).read(chunk, jobs, outcomes)
    return {line: row.result if row.state == "succeeded" else row.state for line, row in outcomes.items()}


def test_each_kind_of_line_is_read() -> None:
    chunk = (
        b'{"line":1,"results":[1,"b"]}\n{"line":3,"count":2,"result":null}\n'
        b'{"line":5,"state":"dead","reason":"rejected","error":"no","attempts":1}\n'
    )
    assert read(chunk) == {1: 1, 2: "b", 3: None, 4: None, 5: "dead"}


def test_the_first_outcome_counts() -> None:
    assert read(b'{"line":2,"result":1}\n{"line":1,"count":3,"result":null}\n{"line":3,"result":2}') == {
        1: None,
        2: 1,
        3: None,
    }


@pytest.mark.parametrize("line", [-5, 0, 1, 4_000_000_000])
@pytest.mark.parametrize("count", [-1, 0, 2, 4_294_967_295, 2**62])
def test_no_line_is_believed_that_the_message_does_not_have(line: int, count: int) -> None:
    found = read(json.dumps({"line": line, "count": count, "result": None}).encode(), 3)
    assert set(found) == set(range(1, 4)) & set(range(line, min(line + count, 10)))


def test_no_message_is_believed_to_have_more_lines_than_one_may_have() -> None:
    found = read(b'{"line":1,"count":4294967295,"result":null}', 4_294_967_295)
    assert (len(found), max(found)) == (MOST_LINES, MOST_LINES)
    schema = json.loads((ROOT / "contracts" / "result.schema.json").read_text(encoding="utf-8"))
    valid = Schema(schema).accepts
    assert valid({"line": 1, "count": MOST_LINES, "result": None})
    assert not valid({"line": 1, "count": MOST_LINES + 1, "result": None})


@pytest.mark.parametrize(
    "broken",
    [
        b'{"line":1,"count":"3","result":null}',
        b'{"line":"1","result":null}',
        b'{"result":1}',
        b"[]",
        b'{"line":1,"res',
        pytest.param(b'{"line":1,"result":' + b"[" * 2_000_000 + b"]" * 2_000_000 + b"}", id="deeper than the stack"),
        b'{"line":1}',
        b'{"line":1,"count":2}',
    ],
)
def test_a_line_that_says_nothing_costs_no_other(broken: bytes, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING, "leveret.results"):
        assert read(b'{"line":2,"result":7}\n' + broken + b'\n{"line":3,"result":8}\n') == {2: 7, 3: 8}
    assert [record.message[:9] for record in caplog.records] == ["ignored a"]


@dataclasses.dataclass
class Price:
    currency: str

    def __post_init__(self) -> None:
        {"EUR": 1}[self.currency]


def test_a_type_that_refuses_a_result_refuses_it_alone() -> None:
    found = read(b'{"line":1,"result":{"currency":"USD"}}\n{"line":2,"result":{"currency":"EUR"}}', 2, Price)
    assert found[2] == Price("EUR")
    assert isinstance(found[1], msgspec.Raw)
