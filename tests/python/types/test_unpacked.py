"""`*args: *tuple[A, B]` and `**kwargs: Unpack[Options]`."""

from datetime import date
from typing import NotRequired, TypedDict, Unpack

import leveret
import pytest
from leveret.testing import Engine

DAY = date(2027, 1, 2)


class Options(TypedDict):
    end: date
    seats: NotRequired[int]


def book(guest: str, *stay: *tuple[int, date], **options: Unpack[Options]):
    return guest, stay, options


@pytest.fixture
def app():
    with leveret.App("memory://") as app:
        yield app


def test_each_value_is_converted(app, caplog):
    task = app.task(name="book")(book)
    with Engine(app) as engine:
        job = task.send("Ada", 7, str(DAY), end=str(DAY), other=DAY)
        engine.run_until_idle()
        assert job.result(0) == ("Ada", (7, DAY), {"end": DAY, "other": DAY})
    assert "not checked" not in caplog.text


@pytest.mark.parametrize(
    ("stay", "options", "error"),
    [
        ((7, 8), {"end": DAY}, "expected date"),
        ((7,), {"end": DAY}, r'"stay\[1\]" is missing'),
        ((7, DAY, 9), {"end": DAY}, "takes 3"),
        ((7, DAY), {}, '"end" is missing'),
        ((7, DAY), {"end": DAY, "seats": "two"}, "seats.*expected int"),
    ],
)
def test_a_send_checks_each_value(app, stay, options, error):
    with pytest.raises(TypeError, match=error):
        app.task(name="book")(book).send("Ada", *stay, **options)
