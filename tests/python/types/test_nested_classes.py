"""Classes that contain themselves."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date
from typing import Any, Literal, TypedDict

import pytest
from leveret._types.encoding import to_builtins
from support.sent_values import travelled


@dataclass
class Section:
    parts: list[Section | Quote | date]


@dataclass
class Quote:
    parts: list[Section | Quote | date]


class Row(TypedDict):
    parts: list[Row | Cell | date]
    kind: Literal["row"]


class Cell(TypedDict):
    parts: list[Row | Cell | date]
    kind: Literal["cell"]


def test_the_depth_does_not_change_how_often_a_field_is_read() -> None:
    reads: list[str] = []

    class Counting(Quote):
        def __getattribute__(self, name: str) -> Any:
            reads.append(name)
            return super().__getattribute__(name)

    to_builtins(Quote([Counting([])]))
    near = reads.count("parts")
    reads.clear()
    to_builtins(Quote([Quote([Quote([Counting([])])])]))
    assert reads.count("parts") == near


@pytest.mark.parametrize("kind", [Quote, Cell])
def test_a_deep_value_of_similar_classes_is_converted(kind: Any) -> None:
    sent: Any = "2027-01-04"
    wanted: Any = date(2027, 1, 4)
    more = {"kind": "cell"} if kind is Cell else {}
    for _ in range(30):
        sent, wanted = kind(parts=[sent], **more), kind(parts=[wanted], **more)
    assert travelled([(kind, sent)]) == [(wanted, wanted)]
