"""What annotations make of JSON, where msgspec alone reads none of it."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import uuid
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Annotated, Any, Literal, Self

import msgspec
import pytest
from leveret._types.decoding import decode_hook, mismatch, readable
from leveret._types.encoding import to_builtins


@dataclasses.dataclass
class Card:
    number: str


@dataclasses.dataclass
class Transfer:
    iban: str


@dataclasses.dataclass
class Abroad(Transfer):
    bic: str = "none"


@dataclasses.dataclass
class Order:
    by: Card | Transfer
    count: int = 1
    parts: list[Order | Card] = dataclasses.field(default_factory=list)


class Level(enum.IntEnum):
    HIGH = 3


class Text(str):
    __slots__ = ()


def decoder(annotation: Any) -> msgspec.json.Decoder[Any]:
    return msgspec.json.Decoder(readable(annotation), dec_hook=decode_hook)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Card | Transfer, Transfer("1")),
        (Transfer | Abroad, Transfer("1")),
        (Transfer | Abroad, Abroad("1", "2")),
        (Card | Transfer | None, None),
        (Card | Transfer | float | int, 5),
        (dict[str, str] | Card, Card("1")),
        (dict[str, str] | Card, {"a": "b"}),
        (Text | Card, Card("1")),
        (dt.date | dt.datetime, dt.date(2026, 1, 2)),
        (dt.date | dt.datetime, dt.datetime(2026, 1, 2)),  # noqa: DTZ001 - a naive one
        (str | uuid.UUID, uuid.UUID(int=7)),
        (str | uuid.UUID, "seven"),
        (Decimal | float | uuid.UUID | dt.date, 1.5),
        (int | Decimal | dt.datetime, 5),
        (int | Decimal | dt.datetime, Decimal("1.5")),
        (bytes | str, "abcd"),
        (int | Level, Level.HIGH),
        (set[int] | list[str], {1, 2}),
        (set[int] | list[str], ["a"]),
        (list[Card | Transfer], [Card("1"), Transfer("2")]),
        (tuple[Card | Transfer, ...], (Card("1"), Transfer("2"))),
        (dict[int, Card | Transfer], {5: Transfer("2")}),
        (Annotated[Card | Transfer, "how"], Transfer("1")),
        (Order, Order(Transfer("1"), 2, [Card("2"), Order(Card("3"))])),
        (Iterable[Card | Transfer], [Transfer("1")]),
    ],
)
def test_a_value_comes_back_as_the_type_that_it_was(annotation: Any, value: Any) -> None:
    back = decoder(annotation).decode(msgspec.json.encode(to_builtins(value)))
    assert (type(back), back) == (type(value), value)


def test_an_iterator_is_given_for_an_array() -> None:
    rows = decoder(Iterator[int]).decode(b"[1,2]")
    assert (next(rows), list(rows)) == (1, [2])


@pytest.mark.parametrize(
    ("annotation", "data", "path", "text"),
    [
        (
            list[Card | Transfer],
            b'[{"iban":5}]',
            "[0]",
            "none of its types fits: Card: object missing required field number; Transfer.iban: expected str, got int",
        ),
        (list[Order], b'[{"by":{"iban":"1"},"count":"x"}]', "[0].count", "expected int, got str"),
        (dict[str, Iterable[int]], b'{"a":[1,"x"]}', "[...][1]", "expected int, got str"),
    ],
)
def test_what_does_not_fit_is_named_with_its_path(annotation: Any, data: bytes, path: str, text: str) -> None:
    with pytest.raises(msgspec.ValidationError) as caught:
        decoder(annotation).decode(data)
    assert mismatch(caught.value) == (path, text)


@dataclasses.dataclass
class All:
    parts: list[All | Some]
    kind: Literal["all"] = "all"


@dataclasses.dataclass
class Some:
    parts: list[All | Some]
    kind: Literal["some"] = "some"


def test_unions_within_unions_take_no_time_that_grows_with_each_level() -> None:
    tree = All([])
    for _ in range(25):
        tree = All([Some([tree])])
    data = msgspec.json.encode(tree)
    one = decoder(All | Some)
    assert one.decode(data) == tree
    with pytest.raises(msgspec.ValidationError, match="none of its types fits"):
        one.decode(data.replace(b"[]", b"[5]"))


@pytest.mark.parametrize("annotation", [5, "Unknown", Self, Literal[1.5], dict[str, Self], Card | Self])
def test_what_can_not_be_read_is_refused(annotation: Any) -> None:
    with pytest.raises(TypeError, match=r"supported|may only"):
        readable(annotation)
