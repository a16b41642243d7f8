"""The table of docs/tasks/types.md: a name on the page, an annotation, a value, and a task of plugins/types.cpp."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta, timezone
from datetime import time as clock_time
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, Optional, TypedDict
from uuid import UUID

import msgspec
import pydantic


class Color(enum.Enum):
    RED = "red"
    GREEN = "green"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 5


@dataclasses.dataclass
class Data:
    x: int
    y: float = 0.0
    label: str | None = None


class Struct(msgspec.Struct):
    x: int
    y: float = 0.0
    label: str | None = None


class Typed(TypedDict):
    x: int
    y: float
    label: str | None


class Model(pydantic.BaseModel):
    x: int
    y: float = 0.0
    label: str | None = None


class Named(NamedTuple):
    number: int
    text: str


class Nested(msgspec.Struct):
    when: datetime
    colors: list[Color]
    by_name: dict[str, Data]


AWARE = datetime(2026, 1, 2, 3, 4, 5, 678901, tzinfo=timezone(timedelta(hours=2)))
CASES: list[tuple[str, Any, Any, str]] = [
    ("int", int, -(2**63), "integer"),
    ("int", int, 2**63 - 1, "integer"),
    ("int", int, 2**64 - 1, "unsigned"),
    ("float", float, 0.1, "number"),
    ("float", float, 3.0, "number"),
    ("bool", bool, True, "boolean"),
    ("str", str, 'h\u00e9 \U0001f407 " \\ \x00', "text"),
    ("None", None, None, "nothing"),
    ("Optional", Optional[int], None, "maybe"),  # noqa: UP045 - both spellings are in use
    ("Optional", int | None, 3, "maybe"),
    ("union", int | str, "x", "either"),
    ("union", int | str, 7, "either"),
    ("Literal", Literal["red", "green"], "green", "color"),
    ("Literal", Literal[1, 5], 5, "level"),
    ("Enum", Color, Color.RED, "color"),
    ("Enum", Level, Level.HIGH, "level"),
    ("list", list[int], [1, 2, 3], "integers"),
    ("list", Sequence[int], [1, 2], "integers"),
    ("tuple", tuple[int, ...], (1, 2), "integers"),
    ("tuple", tuple[int, str], (1, "a"), "pair"),
    ("NamedTuple", Named, Named(1, "a"), "pair"),
    ("set", set[int], {4}, "integers"),
    ("set", frozenset[int], frozenset({4}), "integers"),
    ("dict", dict[str, int], {"a": 1, "b": 2}, "counts"),
    ("dataclass", Data, Data(1, 2.5, "l"), "point"),
    ("Struct", Struct, Struct(1, 2.5), "point"),
    ("TypedDict", Typed, {"x": 1, "y": 2.5, "label": None}, "point"),
    ("pydantic", Model, Model(x=1, y=2.5, label="l"), "point"),
    ("dataclass", list[Data], [Data(1), Data(2, 0.5)], "points"),
    ("datetime", datetime, AWARE, "text"),
    ("datetime", datetime, datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC), "text"),
    ("datetime", datetime, datetime(2026, 1, 2, 3, 4, 5), "text"),  # noqa: DTZ001 - naive stays naive
    ("date", date, date(2026, 1, 2), "text"),
    ("time", clock_time, clock_time(3, 4, 5), "text"),
    ("timedelta", timedelta, timedelta(days=1, microseconds=1), "text"),
    ("UUID", UUID, UUID("01936c7a-0000-7000-8000-000000000000"), "text"),
    ("Decimal", Decimal, Decimal("1.10"), "text"),
    ("bytes", bytes, b"\x00\xff", "text"),
    ("Annotated", Annotated[int, msgspec.Meta(ge=0)], 3, "integer"),
    ("Struct", Nested, Nested(AWARE, [Color.GREEN], {"a": Data(1)}), "anything"),
    ("Any", Any, {"a": [1, 2.5, None, "x"]}, "anything"),
]
