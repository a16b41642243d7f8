"""Values of types that JSON does not have, sent where no annotation says what they are."""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import json
import pathlib
import uuid
from decimal import Decimal
from ipaddress import ip_address
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import leveret
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from leveret import _core
from leveret._tasks.publishing import connection_of
from leveret._types.describing import describer_of
from leveret._types.reference_codec import decode_line
from leveret._types.signature import any_signature, compile_signature
from leveret._types.type_tags import restored
from leveret.testing import Engine
from support.paths import ROOT

ZONE = ZoneInfo("Europe/Berlin")
FIRST = dt.datetime(2, 1, 1)  # noqa: DTZ001 - hypothesis adds the zones
LAST = dt.datetime(9998, 1, 1)  # noqa: DTZ001 - the same
VECTORS = ROOT / "contracts/vectors/types.jsonl"


class Color(enum.Enum):
    RED = "red"
    PAIR = (1, 2)
    DAY = dt.date(2026, 1, 2)


class Size(enum.IntEnum):
    SMALL = 1


class Point(NamedTuple):
    x: int
    y: Any


@dataclasses.dataclass
class Order:
    id: int
    due: dt.date
    more: dict[Any, Any]


def _exactly(value: Any) -> Any:
    """Return a value with its type, and those of its parts: 1 == 1.0 == True, and times of two zones may be equal."""
    if isinstance(value, dict):
        return dict, [(_exactly(key), _exactly(each)) for key, each in value.items()]
    if isinstance(value, (set, frozenset)):
        return type(value), {repr(_exactly(each)) for each in value}
    if isinstance(value, (list, tuple)):
        return type(value), [_exactly(each) for each in value]
    if isinstance(value, Order):
        return Order, [_exactly(each) for each in vars(value).values()]
    if isinstance(value, (dt.datetime, dt.time)) and value.utcoffset() == value.replace(fold=0).utcoffset():
        value = value.replace(fold=0)  # it says nothing where the clock does not change
    return type(value), repr(value)


def _read(line: bytes) -> list[Any]:
    """Return the arguments of a job's line as a handler without annotations gets them."""
    job = decode_line(line.removesuffix(b"\n"))
    types = job.value_types.get("args", {})
    return [restored(value, types[str(i)]) if str(i) in types else value for i, value in enumerate(job.args)]


def _arrived(*values: Any) -> list[Any]:
    """Return what a handler without annotations gets."""
    app = leveret.App("memory://")
    got: list[Any] = []

    @app.task
    def take(x) -> None:  # type: ignore[no-untyped-def]
        got.append(x)

    with Engine(app) as engine:
        for value in values:
            take.send(value)
        assert engine.run_until_idle().succeeded == len(values)
    return got


plain = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"]))
)
zones = (
    st.none()
    | st.just(dt.UTC)
    | st.just(ZONE)
    | st.builds(lambda m: dt.timezone(dt.timedelta(minutes=m)), st.integers(-900, 900))
)
typed = (
    st.datetimes(FIRST, LAST, timezones=zones, allow_imaginary=True)
    | st.dates()
    | st.times()
    | st.timedeltas()
    | st.decimals(allow_nan=False)
    | st.uuids()
    | st.binary()
    | st.sampled_from(
        [*Color, *Size, pathlib.Path("a/b"), pathlib.PurePosixPath("/"), ip_address("::1"), bytearray(b"x")]
    )
)
keys = st.text(st.characters(exclude_categories=["Cs"])) | st.integers(-(2**63), 2**63 - 1) | st.uuids() | st.dates()


def _nested(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    hashable = plain | st.dates() | st.tuples(st.dates(), st.integers(0, 9))
    return (
        st.lists(inner, max_size=4)
        | st.lists(inner, max_size=4).map(tuple)
        | st.sets(hashable, max_size=4)
        | st.frozensets(hashable, max_size=4)
        | st.dictionaries(keys, inner, max_size=4).filter(lambda found: len({str(key) for key in found}) == len(found))
        | st.builds(Point, st.integers(0, 9), inner)
        | st.builds(Order, st.integers(0, 9), st.dates(), st.dictionaries(st.integers(0, 9), inner, max_size=2))
    )


@settings(derandomize=True, max_examples=300, deadline=None)
@example([dt.datetime(2000, 1, 1, fold=1, tzinfo=ZONE), dt.datetime(2026, 10, 25, 2, fold=1, tzinfo=ZONE)])
@given(st.lists(st.recursive(plain | typed, _nested, max_leaves=12), min_size=1, max_size=5))
def test_what_is_read_is_what_was_written(values: list[Any]) -> None:
    assert _exactly(_read(_core.LineWriter(any_signature("t").native).line(tuple(values), {}))) == _exactly(values)


def test_a_handler_gets_what_was_sent() -> None:
    due = dt.date(2026, 1, 2)
    values = [due, (1, {due}), {7: b"hare"}, Color.PAIR, Order(7, due, {8: (due,)}), [Point(1, None)], "plain", None]
    assert _exactly(_arrived(*values)) == _exactly(values)


@settings(derandomize=True, max_examples=200, deadline=None)
@given(st.recursive(plain, lambda inner: st.lists(inner) | st.dictionaries(st.text("abc$_"), inner), max_leaves=12))
def test_plain_values_have_no_mark(value: Any) -> None:
    line = json.loads(_core.LineWriter(any_signature("t").native).line((value,), {}))
    assert line == {"task": "t", "args": [value], "retry_count": 0}


def test_data_that_looks_like_a_type_is_data() -> None:
    values = [
        {"value_types": {"args": {"0": "date"}}},
        {"is": "tuple", "each": "date"},
        [["enum", "shop:Color"]],
        "date",
    ]
    assert _arrived(*values) == values


def test_a_time_keeps_its_zone_where_clocks_change() -> None:
    for hour in (dt.datetime(2026, 10, 25, 2, 30, tzinfo=ZONE, fold=fold) for fold in (0, 1)):
        (got,) = _arrived(hour)
        assert (got.tzinfo, got.fold, got.timestamp()) == (ZONE, hour.fold, hour.timestamp())


def test_a_time_before_standard_time_is_as_it_was() -> None:
    early = dt.datetime(1893, 1, 1, tzinfo=ZONE)  # 0:53:28 from UTC
    (got,) = _arrived(early)
    assert (got, got.replace(tzinfo=None)) == (early, early.replace(tzinfo=None))


def test_a_class_that_no_worker_finds_is_refused_at_send() -> None:
    class Hidden(enum.Enum):
        A = (1, 2)

    writer = _core.LineWriter(any_signature("t").native)
    with pytest.raises(
        TypeError, match=r'cannot send "t": args\[1\]\[0\]\.x: a worker cannot import the class .*Hidden'
    ):
        writer.line((1, [{"x": Hidden.A}]), {})


def test_annotations_count_more_than_types() -> None:
    app = leveret.App("memory://")
    got: list[Any] = []

    @app.task
    def take(day: str, when: dt.datetime, more: dict[str, Any], rows: list[Any] | None, order: Order) -> None:
        got.extend((day, when, more, rows, order))

    due = dt.date(2026, 1, 2)
    now = dt.datetime(2026, 1, 2, tzinfo=dt.UTC)
    rest = ({"7": due, "x": (1,)}, [{due}], Order(1, due, {7: (due,)}))
    with Engine(app) as engine:
        take.send("2026-01-02", now, *rest)
        # As a program sends it that knows the name alone: every value has its type then.
        client = connection_of(app).client()
        writer = _core.LineWriter(any_signature("take").native)
        client.send(writer, (due, now, *rest), {}, _core.Envelope("default", want_results=False))
        assert engine.run_until_idle().succeeded == 2
    assert got == ["2026-01-02", now, *rest] * 2


def test_what_an_annotation_says_is_not_said_again() -> None:
    def said(_a: dt.date, _b: tuple[int, dt.date], _c: dict[int, Color]) -> None: ...

    line = _core.LineWriter(compile_signature(said, "t", native=False).native).line(
        (dt.date(2026, 1, 2), (1, dt.date(2026, 1, 2)), {1: Color.RED}), {}
    )
    assert b"value_types" not in line


@pytest.mark.parametrize(
    ("annotation", "keeps"),
    [
        (int, False),
        (list[int], False),
        (dict, True),
        (list[dict[str, Any]], True),
        (Order, True),
        (Point | None, True),
        (Size, False),
    ],
)
def test_open_annotations_are_known(annotation: Any, *, keeps: bool) -> None:
    assert describer_of(annotation).is_needed is keeps


def test_golden_vectors_hold() -> None:
    names = {
        "datetime": dt,
        "Decimal": Decimal,
        "UUID": uuid.UUID,
        "pathlib": pathlib,
        "ZoneInfo": ZoneInfo,
        "ip_address": ip_address,
    }
    found = 0
    for text in VECTORS.read_text().splitlines():
        vector = json.loads(text)
        value = eval(vector["python"], names)  # noqa: S307 - the project's own file
        assert _exactly(restored(vector["value"], vector["type"])) == _exactly(value), vector["name"]
        line = json.loads(_core.LineWriter(any_signature("t").native).line((value,), {}))
        assert line["args"] == [vector["value"]], vector["name"]
        assert line.get("value_types", {"args": {"0": None}})["args"]["0"] == vector["type"], vector["name"]
        found += 1
    assert found > 15


@pytest.mark.parametrize(
    "kind", ["tomorrow", ["text", "os:system"], {"is": ["text", "subprocess:Popen"]}, {"at": 7}, 7]
)
def test_a_type_that_nobody_knows_is_refused_with_its_argument(kind: Any) -> None:
    """What others write runs no code, and costs their own job alone."""
    with pytest.raises((ValueError, TypeError, AttributeError)):
        restored(["x"] if isinstance(kind, dict) else "x", kind)


def test_a_class_is_looked_for_in_loaded_modules_alone() -> None:
    assert restored({"a": 1}, ["class", "antigravity:Order"]) == {"a": 1}
    assert restored("ls", ["class", "os:system"]) == "ls"


def test_results_keep_their_types_too() -> None:
    app = leveret.App("memory://results")

    @app.task
    def give(x):  # type: ignore[no-untyped-def]
        return x

    @app.task
    async def give_later(x):  # type: ignore[no-untyped-def]
        return x

    due = dt.date(2026, 1, 2)
    values = [due, (1, {due}), {7: b"hare"}, Color.PAIR, Order(7, due, {8: (due,)}), "plain", None, [1]]
    with app, app.worker():
        for task in (give, give_later):
            assert _exactly([task.send(value).result(timeout=60) for value in values]) == _exactly(values)
            assert _exactly(list(task.send_many([(value,) for value in values]).results(timeout=60))) == _exactly(
                values
            )
