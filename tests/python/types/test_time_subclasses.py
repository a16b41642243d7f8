"""The times of pandas, pendulum and freezegun are subclasses, which arrive as plain times."""

from __future__ import annotations

import dataclasses
import datetime as dt
from typing import Any
from zoneinfo import ZoneInfo

import leveret
import pandas as pd
import pytest
from leveret.testing import Engine

TWICE = dt.datetime(2026, 10, 25, 2, 30, 0, 7, ZoneInfo("Europe/Berlin"), fold=1)


class Day(dt.date):
    pass


class Hour(dt.time):
    pass


@dataclasses.dataclass
class Order:
    made: dt.datetime


def echoed(value, annotation):
    def echo(given):
        return given

    echo.__annotations__ = {"given": annotation, "return": annotation}
    app = leveret.App("memory://")
    task = app.task(echo)
    with Engine(app, eager=True):
        return task.send(value).result(0)


@pytest.mark.parametrize(
    ("sent", "plain", "annotation"),
    [
        (pd.Timestamp(TWICE), TWICE, dt.datetime),
        (pd.Timestamp(TWICE), TWICE, dt.date | dt.datetime),
        (Day(2026, 1, 2), dt.date(2026, 1, 2), dt.date),
        ([Hour(1, 2)], [dt.time(1, 2)], list[dt.time]),
        ({pd.Timestamp(TWICE): 1}, {TWICE: 1}, dict[dt.datetime, int]),
        ({Day(2026, 1, 2)}, {dt.date(2026, 1, 2)}, set[dt.date]),
        (Order(pd.Timestamp(TWICE)), Order(TWICE), Order),
    ],
)
def test_a_subclass_arrives_as_the_plain_time(sent, plain, annotation):
    assert repr(echoed(sent, annotation)) == repr(echoed(sent, Any)) == repr(plain)


@pytest.mark.parametrize("value", [pd.NaT, pd.Timestamp(1)])
def test_what_no_datetime_equals_is_refused(value):
    for sent, annotation in (value, dt.datetime), ([value], Any), (Order(value), Order):
        with pytest.raises(TypeError, match="no datetime equals"):
            echoed(sent, annotation)


def test_an_annotation_that_names_the_subclass_is_refused():
    with pytest.raises(TypeError, match="Day"):
        echoed(Day(2026, 1, 2), Day)
