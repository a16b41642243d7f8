"""Large arrays travel as their bytes, and values beyond the limit are refused before they are written."""

from __future__ import annotations

import json
import tracemalloc
import uuid
from dataclasses import dataclass
from typing import Any

import leveret
import numpy as np
import numpy.typing as npt
import pydantic
import pytest
from leveret import _core
from leveret._admin.jobs.stored import browse
from leveret._tasks.publishing import connection_of
from leveret._types.equality import is_same

pytestmark = pytest.mark.more

FLOATS = np.random.default_rng(1).random((300, 200))
"""1.1 MiB as numbers."""
MANY = np.arange(600_000)


@dataclass
class Scan:
    name: str
    pixels: np.ndarray


@dataclass
class Rows:
    rows: list[list[float]]


class Model(pydantic.BaseModel, arbitrary_types_allowed=True):
    pixels: np.ndarray


@pytest.fixture
def app():
    with leveret.App(f"memory://{uuid.uuid4().hex}") as made:
        yield made


def echo_of(app, annotation):
    def echo(value):
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return app.task(name="echo")(echo)


def stored(app, queue):
    return browse(connection_of(app).client(), queue, "queued", 1)[0].data


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        *((Any, (MANY % 999).astype(dtype)) for dtype in ("?", "i1", ">i4", "u8", "f2", "f4", "c8", "M8[ns]", "m8[s]")),
        (np.ndarray, FLOATS.T),
        (npt.NDArray[np.float64], np.where(FLOATS < 0.01, np.nan, FLOATS)),
        (np.ndarray | None, FLOATS),
        (np.ndarray | str, FLOATS),
        (list[np.ndarray], list(FLOATS) * 2),
        (Scan, Scan("a", FLOATS)),
        (Any, Scan("a", FLOATS)),
        (Model, Model(pixels=FLOATS)),
        (Any, {"loss": float("nan"), "weights": FLOATS}),
    ],
)
def test_a_large_array_is_packed_and_arrives_as_it_was_sent(app, annotation, value):
    job = echo_of(app, annotation).send(value)
    assert b'{"leveret.array":"' in stored(app, "default.over-1mib")
    with app.worker():
        assert is_same(value, job.result(60))


@pytest.mark.parametrize("annotation", [Any, dict, dict[str, dict[str, Any] | str]])
@pytest.mark.parametrize("base64", ["AQD+/wMABAA=", "no"])
def test_a_dict_that_looks_like_a_packed_array_stays_a_dict(app, annotation, base64):
    value = {"posted": {"leveret.array": "<i2", "shape": [2, 2], "base64": base64}, "text": "x" * 70_000}
    echo = echo_of(app, annotation)

    @app.task
    def flow(value):
        return leveret.current_job().step("keep", dict, value), leveret.current_job().call("echo", echo.args(value))

    with app.worker():
        assert (echo.send(value).result(60), flow.send(value=value).result(60)) == (value, (value, value))


def test_an_array_that_arrives_can_be_changed(app):
    echo = echo_of(app, Any)
    with app.worker():
        assert echo.send(FLOATS).result(60).flags.writeable


def test_an_array_whose_numbers_fit_into_a_small_job_keeps_them(app):
    echo_of(app, Any).send(FLOATS[:250])
    assert json.loads(stored(app, "default"))["args"] == [FLOATS[:250].tolist()]


@pytest.mark.parametrize(
    ("annotation", "wrap"),
    [(list[list[float]], lambda rows: rows), (Rows, Rows), (tuple[Any, list[list[float]]], lambda rows: (b"", rows))],
)
@pytest.mark.parametrize("by_name", [False, True])
def test_a_handler_that_asks_for_lists_gets_lists(app, annotation, wrap, by_name):
    echo = echo_of(app, annotation)
    with app.worker(), leveret.App(app.url) as other:
        job = (echo_of(other, Any) if by_name else echo).send(wrap(FLOATS))
        assert is_same(wrap(FLOATS.tolist()), app.job(job.id, echo).result(60))


@pytest.mark.parametrize(
    "make",
    [
        lambda: bytes(1 << 30),
        lambda: "é" * (65 << 20),
        lambda: np.zeros(1 << 27),
        lambda: np.broadcast_to(0, (10**6, 10**6)),
        lambda: Scan("a", np.zeros(1 << 27)),
        lambda: {"pages": ["x" * (1 << 20)] * 100_000},
    ],
)
def test_a_value_beyond_the_limit_is_refused_before_it_is_written(app, make):
    echo, value = echo_of(app, Any), make()
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=r'cannot send "echo": args\[0\].* 64 MiB'):
            echo.send(value)
        assert tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("unit", ["x", "é", '"', "\x01", "😀"])
@pytest.mark.parametrize("ascii_only", [False, True])
def test_a_long_text_is_cut_between_its_characters(unit, ascii_only):
    for start in range(12):
        text = "a" * start + unit * 2000
        data = json.dumps(text, ensure_ascii=ascii_only).encode()
        shown, _, size = json.loads(_core.shortened_value(data)).partition("…")
        assert (text.startswith(shown), len(shown) > 80, size) == (True, True, f" ({len(data):,} bytes)")


def test_long_lists_and_dicts_are_shown_by_their_start():
    deep = [[[[[[["x" * 5000]]]]]]]
    value = {"list": MANY[:9000].tolist(), "user": 7, "deep": deep, "dict": dict.fromkeys(map(str, range(9000)))}
    text = _core.shortened_value(json.dumps(value).encode())
    shown = json.loads(text)
    assert (len(text) < 20_000, shown["list"][:2], shown["user"]) == (True, [0, 1], 7)
    assert (shown["list"][-1], shown["dict"]["…"]) == ("… (52,890 bytes)", "… (124,890 bytes)")


@pytest.mark.parametrize("annotation", [str, str | None])
def test_bytes_are_refused_for_a_text(app, annotation):
    with pytest.raises(TypeError, match=r"args\[0\]: expected str, got bytes"):
        echo_of(app, annotation).send(b"hello")


def test_bytes_arrive_where_a_union_has_them_beside_text(app):
    job = echo_of(app, str | bytes).send(b"hello")
    with app.worker():
        assert job.result(60) == b"hello"
