"""Values with more than their data: an order of their own, clients, caches, and secrets that their class has read."""

from __future__ import annotations

import dataclasses
import itertools
import os
import threading
from collections import OrderedDict
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest
from leveret import _core
from leveret._types.signature import compile_signature
from leveret._types.type_tags import restored
from support.sent_values import DAY, Box, Event, travelled
from typing_extensions import TypedDict

NUMBERS = itertools.count()


def line_of(annotation: Any, value: Any) -> bytes:
    def task(value): ...

    task.__annotations__ = {"value": annotation}
    return bytes(_core.LineWriter(compile_signature(task, "t", native=False).native).line((value,), {}))


def arrivals(value: Any) -> list[Any]:
    """Return the value as an argument and as a result, with an annotation and without."""
    return [each for pair in travelled([(type(value), value), (Any, value)]) for each in pair]


@dataclasses.dataclass
class Report:
    data: dict[Any, Any]

    def __post_init__(self) -> None:
        self.lock = threading.Lock()


def test_the_parts_of_a_reordered_dict_keep_their_own_types() -> None:
    value = OrderedDict({"price": Decimal("1.5"), "code": "15", 7: DAY})
    value.move_to_end("price")
    assert travelled([(Any, value), (dict, value)]) == [(value, value)] * 2
    assert [each.data for each in arrivals(Report(value))] == [value] * 4
    del value[7]
    assert [each.data for each in arrivals(Event.model_construct(data=value))] == [value] * 4


class Booking(TypedDict):
    when: Any


def test_a_typed_dict_of_typing_extensions_keeps_the_types_of_its_parts() -> None:
    assert travelled([(Booking, {"when": DAY})]) == [({"when": DAY}, {"when": DAY})]


class Client:
    def __init__(self, host: str = "shop") -> None:
        self.host = host
        self.number = next(NUMBERS)


class Account(pydantic.BaseModel, arbitrary_types_allowed=True):
    name: str = ""
    spare: Client = pydantic.Field(default_factory=Client, exclude=True)
    _clients: Any = pydantic.PrivateAttr(default_factory=lambda: {"main": Client()})
    _write: Any = None

    def model_post_init(self, _context: Any) -> None:
        self._write = self.model_dump


class Customer(pydantic.BaseModel):
    account: Account


def test_a_class_makes_its_clients_again_although_their_numbers_differ() -> None:
    for each in arrivals(Customer(account=Account(name="Ann"))):
        assert each.account._write() == {"name": "Ann"}  # noqa: SLF001
        assert each.account._clients["main"].host == each.account.spare.host == "shop"  # noqa: SLF001


@pytest.mark.parametrize(("name", "value"), [("spare", Client("bank")), ("_write", Account().model_copy)])
def test_a_client_or_function_that_the_class_would_not_make_is_refused(name: str, value: Any) -> None:
    account = Account()
    setattr(account, name, value)
    with pytest.raises(TypeError, match=rf"args\[0\]\.{name}: a value of type \w+ would not arrive"):
        line_of(Account, account)


@dataclasses.dataclass
class Folder:
    made: Any
    inside: list[Folder]

    def __post_init__(self) -> None:
        self.year = self.made.year
        self.lock = threading.Lock()
        for each in self.inside:
            each.parent = self


def test_post_init_gets_the_types_of_fields_if_only_it_can_make_the_other_attributes() -> None:
    folder = Folder(DAY, [])
    for _ in range(12):
        folder = Folder(DAY, [folder])
    for each in arrivals(folder):
        assert (each, each.lock.locked()) == (folder, False)
        assert each.inside[0].parent is each


@pytest.mark.parametrize("cache", [threading.Lock(), "x" * (1 << 20), 1 << 70], ids=type)
def test_a_dataclass_arrives_without_an_attribute_that_cannot_travel(cache: Any) -> None:
    box = Box(1)
    box.cache = cache
    for value in (box, Report({"box": box}), Event(data={"box": box})):
        assert arrivals(value) == [value] * 4


class cached_property:  # noqa: N801 - as in Django
    def __init__(self, function: Any) -> None:
        self.function = function

    def __get__(self, instance: Any, _owner: Any = None) -> Any:
        return self if instance is None else vars(instance).setdefault(self.function.__name__, self.function(instance))


@dataclasses.dataclass
class Shop:
    opened: Any

    def __post_init__(self) -> None:
        self._token = os.environ["SHOP_TOKEN"]

    @cached_property
    def password(self) -> str:
        return self._token.upper()


class Bank(pydantic.BaseModel):
    _token: str = pydantic.PrivateAttr(default_factory=lambda: os.environ["SHOP_TOKEN"])


def test_a_secret_that_the_class_reads_itself_is_not_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHOP_TOKEN", "hush")
    shop = Shop(DAY)
    assert shop.password == "HUSH"  # noqa: S105
    for value in (shop, Bank()):
        assert b"hush" not in (line_of(type(value), value) + line_of(Any, value)).lower()
        assert [each._token for each in arrivals(value)] == ["hush"] * 4  # noqa: SLF001


@dataclasses.dataclass
class Alarm:
    def __post_init__(self) -> None:
        pytest.fail("a job has made an object that its annotation does not allow")


ALARM = ["class", f"{__name__}:Alarm"]


@pytest.mark.parametrize("annotation", [Path, UUID | str, list[Path] | int])
@pytest.mark.parametrize(
    "types", [{"is": "tuple", "each": ALARM}, {"dtype": "|O", "shape": [1], "items": {"at": {"0": ALARM}}}]
)
def test_a_job_cannot_make_objects_for_an_annotation_without_classes(annotation: Any, types: Any) -> None:
    with pytest.raises(msgspec.ValidationError):
        restored([{}], types, annotation)
