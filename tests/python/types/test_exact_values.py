"""What arrives equals what was sent, or the send raises and names the argument."""

from __future__ import annotations

import contextvars
import dataclasses
import datetime as dt
import json
import subprocess
import sys
import threading
import typing
from collections.abc import Mapping, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import leveret
import msgspec
import numpy as np
import numpy.typing as npt
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as hnp
from leveret import _core
from leveret._types.signature import compile_signature
from leveret._types.type_tags import restored
from leveret.testing import Engine
from support.odd_values import odd_floats, odd_integers, odd_scalars, odd_texts
from support.sent_values import (
    DAY,
    MIXED,
    Box,
    Cents,
    Change,
    Color,
    Count,
    Crate,
    Doubled,
    Event,
    Holder,
    Level,
    LongRow,
    Mark,
    Measured,
    NamedPair,
    Page,
    Pair,
    Parcel,
    Price,
    Prices,
    Row,
    Samples,
    Scaled,
    echo_of,
    exactly,
    renamed,
    travelled,
)

TENANT = contextvars.ContextVar("tenant", default="nobody")
LINK = "https://example.org/"


class Shipment(TypedDict):
    box: Box


class Site(pydantic.BaseModel):
    link: pydantic.HttpUrl
    note: str = ""
    _lock: Any = pydantic.PrivateAttr(default_factory=threading.Lock)


class Stamped(pydantic.BaseModel):
    tenant: str = pydantic.Field(default_factory=TENANT.get, exclude=True)
    _tenant: str = pydantic.PrivateAttr(default_factory=TENANT.get)


class Hidden(pydantic.BaseModel):
    token: pydantic.SecretStr = pydantic.Field(exclude=True)


@dataclasses.dataclass
class Checked:
    size: float
    names: list[str]

    def __post_init__(self) -> None:
        self.tenant = TENANT.get()
        self.lock = threading.Lock()


def line_of(annotation: Any, value: Any, *, native: bool = False) -> dict[str, Any]:
    def task(value): ...

    task.__annotations__ = {"value": annotation}
    return json.loads(_core.LineWriter(compile_signature(task, "t", native=native).native).line((value,), {}))


def assert_exact(cases: list[tuple[Any, Any]]) -> None:
    for (_, value), (argument, result) in zip(cases, travelled(cases), strict=True):
        assert exactly(argument) == exactly(value)
        assert exactly(result) == exactly(value)


small = st.integers(0, 9)
words = st.sampled_from(["", "red", "NaN", "1.5", "2027-01-04", "YWJj", str(UUID(int=7)), "h\u00e9"])
scalar_dtypes = hnp.scalar_dtypes().filter(lambda each: each.char not in "gG")
records = st.builds(lambda one, two: np.dtype([("a", one), ("b", two, 2)]), scalar_dtypes, scalar_dtypes)
dtypes = scalar_dtypes | hnp.byte_string_dtypes() | records
shapes = hnp.array_shapes(min_dims=0, max_dims=3, min_side=0, max_side=3)
arrays = hnp.arrays(dtypes, shapes) | hnp.arrays("U4", shapes, elements=words.filter(lambda each: len(each) < 5))
leaves = (
    st.none()
    | small
    | words
    | odd_scalars
    | st.dates()
    | st.binary(max_size=3)
    | st.sampled_from([Decimal("1.10"), Color.PAIR, Level.HIGH, dt.datetime(2027, 1, 4, tzinfo=ZoneInfo("Asia/Tokyo"))])
    | scalar_dtypes.flatmap(hnp.from_dtype)
    | arrays.map(np.transpose)
)
prices = st.builds(Price, amount=st.integers(0, 1000))


def changes(inner: Any) -> Any:
    given = st.fixed_dictionaries({}, optional={"name": st.none() | words, "eMail": words})
    return given.map(lambda each: Change(**each)) | st.builds(renamed, words, inner, inner)


def boxes(inner: Any) -> Any:
    return st.builds(Box, small) | st.builds(Parcel, small, inner)


def annotated(inner: Any) -> Any:
    """Return pairs of an annotation and a value. `inner` fills the places that have no annotation."""
    in_models = st.none() | small | st.dates() | prices | st.builds(Box, small) | st.tuples(words) | arrays
    in_models |= odd_scalars
    either = boxes(inner) | st.builds(Crate, small)
    kinds = [
        (Price, prices),
        (Change, changes(in_models)),
        (Event, st.builds(Event, data=st.dictionaries(words, in_models, max_size=2), change=changes(small))),
        (Event, st.builds(Event, data=st.just({}), rounded=st.floats(0, 9))),
        (Page[Price], st.builds(Page[Price], items=st.lists(prices, max_size=2))),
        (Page, st.builds(Page[dt.date], items=st.lists(st.dates(), max_size=2))),
        (Prices, st.builds(Prices, st.lists(prices, max_size=2))),
        (Measured, st.builds(Measured, values=arrays)),
        (Box, boxes(inner)),
        (Box | Crate, either),
        (Doubled, st.builds(Doubled, st.lists(small, max_size=2))),
        (Scaled, st.builds(Scaled, small, small)),
        (Holder[Box], st.builds(Holder, boxes(inner))),
        (Samples, st.builds(Samples, arrays, boxes(inner))),
        (Count, st.builds(Count, small)),
        (Row, st.builds(Row, either) | st.builds(LongRow, either, inner)),
        (Pair, st.builds(Pair, boxes(inner), inner) | st.builds(NamedPair, boxes(inner), inner)),
        (Shipment, st.fixed_dictionaries({"box": boxes(inner)})),
        (Mark, st.sampled_from(Color)),
        (np.ndarray, arrays),
        (npt.NDArray[np.float32] | list[float], hnp.arrays("f4", shapes) | st.lists(st.floats(0, 9), max_size=2)),
        (bytes | str, words | st.binary(max_size=3)),
        (UUID | Decimal | dt.date | Path | Color | str, words | st.uuids() | st.dates() | st.builds(Path, words)),
        (Level | int, small | st.just(Level.HIGH)),
        (list[dt.date] | list[str] | set[str], st.lists(words) | st.lists(st.dates()) | st.sets(words)),
        (Box | dict[str, int], boxes(inner) | st.fixed_dictionaries({"width": small})),
        (dict[int | str, int], st.dictionaries(small | words, small, max_size=2)),
        (float | str, odd_floats | odd_texts | words),
        (dict[str, int], st.dictionaries(odd_texts, odd_integers, max_size=2)),
        (dict, st.dictionaries(odd_texts | odd_integers, inner, max_size=2)),
        (Any, inner),
    ]
    return st.one_of([st.tuples(st.just(annotation), values) for annotation, values in kinds])


def contained(case: tuple[Any, Any]) -> list[tuple[Any, Any]]:
    annotation, value = case
    return [
        case,
        (Any, value),
        (list[annotation] | None, [value, value]),
        (Mapping[int, Sequence[annotation]], {7: (value,)}),
        (tuple[int, annotation], (1, value)),
    ]


INNER = annotated(leaves).map(lambda case: case[1])


@st.composite
def anything(draw: st.DrawFn) -> Any:
    return draw(draw(st.sampled_from([leaves, INNER, st.lists(leaves, max_size=2)])))


@pytest.mark.long("sends 500 random values")
@settings(derandomize=True, max_examples=100, deadline=None, suppress_health_check=list(HealthCheck))
@given(annotated(anything()))
def test_what_arrives_is_what_was_sent(case: tuple[Any, Any]) -> None:
    assert_exact(contained(case))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (np.ndarray, np.array([2, 3, 4])),
        (npt.NDArray[np.floating[Any]], np.array([[np.nan, np.inf], [-np.inf, -0.0]], ">f2")[:, ::-1]),
        (npt.ArrayLike, np.zeros((0, 3), bool)),
        (np.ndarray, np.array(1 + 2j)),
        (np.ndarray, np.array([-9223372036854, 1, "NaT"], "m8[s]")),
        (np.ndarray, np.array(["2027-01-04", "NaT"], "M8[ns]")),
        (np.ndarray, np.array(["a", "h\u00e9"], "T")),
        (np.ndarray, np.array([DAY, None, (1,)], object)),
        (
            np.ndarray,
            np.array([(1, [np.nan, 2], b"x")], np.dtype([("a", "i1"), ("b", "f4", 2), ("c", "S2")], align=True)),
        ),
        (np.float32, np.float32("nan")),
        (np.integer[Any], np.uint64(2**64 - 1)),
        (Price, Price(amount=5)),
        (Price, Price(amount=50)),
        (Change, Change(name="Ann")),
        (Event, Event(data={"on": DAY})),
        (Box, MIXED),
        (dt.datetime, dt.datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))),
        (Literal["red"] | Color, "red"),
        (typing.Sequence, (DAY,)),
        (Annotated[list[Box], msgspec.Meta(max_length=1)], [Parcel(1, None)]),
    ],
)
def test_a_value_arrives_as_it_was_sent(annotation: Any, value: Any) -> None:
    assert_exact(contained((annotation, value)))


def test_a_subclass_of_a_plain_type_is_not_converted_again() -> None:
    assert_exact([(Cents, Cents(5))])


def test_integers_of_numpy_are_integers_as_keys() -> None:
    assert travelled([(Any, {np.int64(7): 1})]) == [({7: 1}, {7: 1})]


@pytest.mark.parametrize(
    ("annotation", "value", "arrives"),
    [
        (list[float], np.array([1, 2]), [1.0, 2.0]),
        (Sequence[float], np.array([1.5]), [1.5]),
        (list[float | None], np.array([np.nan]), [np.nan]),
        (Sequence[float | str], np.array([np.nan]), [np.nan]),
        (float, np.float32(0.5), 0.5),
        (npt.NDArray[np.float32], [1, 2.5], np.array([1, 2.5], np.float32)),
        (np.ndarray, [[2, 3, 4]], np.array([[2, 3, 4]])),
        (np.float32, 1, np.float32(1)),
        (list[Box], (Parcel(1, DAY), {"width": 2}), [Parcel(1, DAY), Box(2)]),
        (Price, {"amount": 5}, Price(amount=5)),
        (Page[Price], {"items": [Price(amount=5)]}, Page[Price](items=[Price(amount=5)])),
        (Crate, Box(1), Crate(1)),
        (dict[str, Any], Parcel(1, DAY), {"width": 1, "content": DAY}),
        (str, DAY, "2027-01-04"),
        (dt.datetime | str, "2027-01-04T00:00:00Z", dt.datetime(2027, 1, 4, tzinfo=dt.UTC)),
    ],
)
def test_an_annotation_converts_a_value_of_another_type(annotation: Any, value: Any, arrives: Any) -> None:
    assert exactly(travelled([(annotation, value)])) == exactly([(arrives, arrives)])


def test_what_cannot_be_sent_is_made_again_by_the_class() -> None:
    (site, _), (checked, _) = travelled([(Site, Site(link=LINK)), (Checked, Checked(1, ("a",)))])
    assert (str(site.link), site.model_fields_set, site._lock.locked()) == (LINK, {"link"}, False)  # noqa: SLF001
    assert (checked.size, checked.names, checked.lock.locked()) == (1.0, ["a"], False)


class Tree(pydantic.BaseModel):
    children: list[Tree]
    _parent: Any = None

    def model_post_init(self, _context: Any) -> None:
        for each in self.children:
            each._parent = self  # noqa: SLF001 - of this class


def test_a_deep_tree_whose_parts_refer_to_their_parents_arrives() -> None:
    tree = Tree(children=[])
    for _ in range(20):
        tree = Tree(children=[tree])
    ((got, _),) = travelled([(Tree, tree)])
    assert got.model_dump() == tree.model_dump()
    assert got.children[0]._parent is got  # noqa: SLF001


def test_what_a_class_took_from_its_surroundings_is_the_senders() -> None:
    app, got = leveret.App("memory://"), []
    task = echo_of(app, tuple[Stamped, Checked], got)
    with Engine(app) as engine:
        token = TENANT.set("north")
        task.send((Stamped(), Checked(1.0, [])))
        TENANT.reset(token)
        engine.run_until_idle()
    ((model, checked),) = got
    assert (model.tenant, model._tenant, checked.tenant) == ("north",) * 3  # noqa: SLF001


def local_parcel() -> Box:
    @dataclasses.dataclass
    class Local(Box):
        pass

    return Local(1)


def nested(levels: int) -> Any:
    return DAY if levels == 0 else [0, nested(levels - 1)]


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (Any, [np.ma.array([1], mask=[True])], r"\[0\]: only plain arrays .* MaskedArray; send value.filled\(\)"),
        (np.ndarray, np.zeros(1, [("a", "i4")]).view(np.recarray), r": only plain arrays .* numpy.asarray"),
        (Any, np.ones(1, np.longdouble), r": JSON cannot have all digits of float128; convert it with astype"),
        (Any, np.zeros(100, "U1000000"), r": an array of shape .* is too large"),
        (npt.NDArray[np.float32], np.ones(1), r": its dtype is float64, .* use astype"),
        (npt.NDArray[np.int8], [1.5], r": expected int8 in range, got float"),
        (npt.NDArray[np.int8], [300], r": expected int8 in range, got int"),
        (np.ndarray, [[1], [1, 2]], r": expected an array of shape \(2, 1\)"),
        (np.ndarray, [1, "a"], r": expected elements of one type"),
        (np.ndarray, 5, r": expected array, got int"),
        (np.float32, [1], r": expected float32 in range, got list"),
        (Sequence[float | str], np.array([1j]), r": its elements can be sent only"),
        (Hidden, Hidden(token="hush"), r"\.token: a value of type SecretStr would not arrive"),  # noqa: S106
        (Change, renamed("Ann", 1, threading.Lock()), r"\._seen: a value of type lock would not arrive"),
        (Any, nested(70), r": its types do not fit into a job"),
        (list[Box], [local_parcel()], r"\[0\]: a worker cannot import the class .*Local"),
        (Box, Parcel("wide", 1), r"\.width: expected int, got str"),
        (Checked, Checked("wide", []), r"\.size: expected float, got str"),
        (Change, Change.model_construct(name=DAY.year), r": 1 validation error for Change"),
        (Annotated[list[Box], msgspec.Meta(max_length=1)], [Parcel(1, 1)] * 2, r": expected array of length <= 1"),
    ],
    ids=lambda each: each if type(each) is str else "",
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_what_would_not_arrive_is_refused_by_name(annotation: Any, value: Any, text: str) -> None:
    with pytest.raises((TypeError, ValueError), match=rf'cannot send "t": args\[0\]{text}'):
        line_of(annotation, value)


def test_a_result_that_would_not_arrive_makes_the_job_dead() -> None:
    app = leveret.App("memory://")
    task = app.task(name="give")(lambda: {"a": renamed("Ann", 1, threading.Lock())})
    with Engine(app) as engine:
        job = task.send()
        engine.run_until_idle()
        with pytest.raises(leveret.JobDead, match=r"bad_result: result\.a\._seen: a value of type lock"):
            job.result(0)


@pytest.mark.parametrize(
    ("annotation", "value", "form"),
    [
        (np.ndarray, np.array([[1, 2]], np.int8), [[1, 2]]),
        (Price, Price(amount=5), {"amount": 500}),
        (Change, renamed("Ann", 1, 2), {"name": "Ann", "mail": None, "reason": "why", "extra": 1}),
        (Box | Crate, Crate(1), {"width": 1}),
    ],
)
def test_other_languages_get_plain_json(annotation: Any, value: Any, form: Any) -> None:
    assert line_of(annotation, value)["args"] == [form]
    assert "value_types" in line_of(annotation, value)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Box, Box(1)),
        (Change, Change(name="Ann", eMail=None)),
        (list[Box | Price], [Box(1)]),
        (list[UUID | str], ["seven"]),
    ],
)
def test_a_value_that_json_is_enough_for_has_no_type(annotation: Any, value: Any) -> None:
    assert "value_types" not in line_of(annotation, value)


@pytest.mark.parametrize(("annotation", "value"), [(Any, [1, {"a": None}]), (list[int], [1]), (Box | int, 1)])
def test_plain_values_are_not_examined(annotation: Any, value: Any) -> None:
    def task(value): ...

    task.__annotations__ = {"value": annotation}
    writer = _core.LineWriter(compile_signature(task, "t", native=False).native)
    called = []
    sys.setprofile(lambda frame, event, _: event == "call" and called.append(frame.f_code.co_name))
    try:
        writer.line((value,), {})
    finally:
        sys.setprofile(None)
    assert called in ([], ["check"])


def test_a_worker_with_another_version_of_a_class_validates_it() -> None:
    class Longer(Change):
        age: int

    class Wider(Change):
        age: int = 7

    line = line_of(Change, Change(name="Ann"))
    form, types = line["args"][0], line["value_types"]["args"]["0"]
    assert exactly(restored(form, types, Wider)) == exactly(Wider(name="Ann"))
    with pytest.raises(msgspec.ValidationError, match="age"):
        restored(form, types, Longer)


def test_an_invalid_object_arrives_only_where_no_annotation_refuses_it() -> None:
    invalid = Samples(np.ones(1), Box("wide"))
    assert_exact([(Any, invalid)])
    line = line_of(Any, invalid)
    with pytest.raises(msgspec.ValidationError, match="Expected `int`, got `str`"):
        restored(line["args"][0], line["value_types"]["args"]["0"], Samples)


def test_a_subclass_that_the_worker_lacks_is_read_as_the_annotation(caplog: pytest.LogCaptureFixture) -> None:
    assert restored({"width": 1, "more": 2}, ["class", "antigravity:Parcel"], Box) == Box(1)
    assert "antigravity" not in sys.modules
    assert "'antigravity:Parcel' is read as support.sent_values:Box" in caplog.text


def test_a_job_cannot_name_a_class_that_the_annotation_does_not_allow() -> None:
    types = {"is": ["class", "support.sent_values:Crate"], "state": {"keep": True, "unchecked": True}}
    assert exactly(restored({"width": 1}, types, Box)) == exactly(Box(1))


def test_a_small_job_cannot_become_a_huge_array() -> None:
    with pytest.raises(ValueError, match="too large"):
        restored([""] * 100, {"dtype": "<U100000000", "shape": [100]})


def test_numpy_is_not_imported_without_an_array() -> None:
    program = (
        "import sys, datetime, leveret\n"
        "app = leveret.App('memory://')\n"
        "echo = app.task(name='echo')(lambda value: value)\n"
        "with app.worker(): echo.send((datetime.date.today(),)).result(60)\n"
        "assert 'numpy' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
