"""The readers of durations, sizes and times: whatever way a value is written, it is read as that value or refused."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from leveret._base.config import KEYS, bytes_of
from leveret._base.durations import seconds_of
from leveret._base.times import time_of

SPACE = st.sampled_from(["", " "])
END = st.sampled_from(["", " ", "\r", "\r\n", "\t", "\xa0"])
CASE = st.sampled_from([str.lower, str.upper, str.title])
NUMBER = st.decimals(0, 5000, places=2) | st.integers(0, 5000).map(Decimal)
TIME_UNITS = {
    604_800: ["w", "week", "weeks"],
    86_400: ["d", "day", "days"],
    3600: ["h", "hr", "hour", "hours"],
    60: ["m", "min", "mins", "minute", "minutes"],
    1: ["s", "sec", "second", "seconds"],
    Decimal("0.001"): ["ms", "milliseconds"],
}
SIZE_UNITS = {
    f"{letter}{i}{b}": (1024 if i else 1000) ** power
    for power, letter in enumerate("KMGT", 1)
    for i in ("", "i")
    for b in ("", "B")
}


@given(st.data(), st.sets(st.sampled_from(list(TIME_UNITS)), min_size=1))
def test_a_duration_is_the_sum_of_its_parts(data, units) -> None:
    text, total = "", Decimal(0)
    for unit in sorted(units, reverse=True):
        number, name = data.draw(NUMBER), data.draw(st.sampled_from(TIME_UNITS[unit]))
        text += f"{data.draw(SPACE)}{number}{data.draw(SPACE)}{name if name == 'm' else data.draw(CASE)(name)}"
        total += number * unit
    assert seconds_of(text + data.draw(END)) == pytest.approx(float(total), rel=1e-12)


@pytest.mark.parametrize(
    "text",
    [
        "",
        " ",
        "m",
        "-5m",
        "-1",
        "nan",
        "inf",
        "5M",
        "1mo",
        "1y",
        "1,5h",
        "1h30",
        "5m5m",
        "30s1h",
        "5:00",
        "1.2.3s",
        "5 5",
    ],
)
def test_what_is_not_clearly_a_duration_is_refused(text) -> None:
    assert seconds_of(text) is None


@given(NUMBER, SPACE, st.sampled_from(list(SIZE_UNITS)), CASE, END)
def test_a_size_is_its_number_times_its_unit(number, space, unit, case, end) -> None:
    assert abs(bytes_of(f"{number}{space}{case(unit)}{end}") - number * SIZE_UNITS[unit]) <= 1


@pytest.mark.parametrize("text", ["", "G", "1.5", "1,5GB", "1,500MB", "-1G", "1iB", "1GBB", "1G 5M", "1e9", "9" * 400])
def test_what_is_not_clearly_a_size_is_refused(text) -> None:
    assert bytes_of(text) is None


@given(st.text("0123456789.,:-+ mMsShdGiBTZ\r\0é\ud800", max_size=12))
def test_no_text_makes_a_reader_fail_in_another_way(text) -> None:
    assert (seconds_of(text) or 0) >= 0
    assert (bytes_of(text) or 0) >= 0
    try:
        found = time_of(f"2027-03-29 {text}")
    except ValueError:
        return
    assert found.utcoffset() is not None


@pytest.mark.parametrize(
    ("name", "typed", "value"),
    [
        ("grace", "30s", 30),
        ("linger", "5ms", 0.005),
        ("publish_deadline", "1min", 60),
        ("max_memory", "512Mi", 512 << 20),
        ("max_memory", "1G", 10**9),
        ("max_memory", "536870912", 512 << 20),
        ("max_memory_per_child", "300", 300),
        ("max_memory_per_child", "1.5GiB", 1536),
        ("batch_bytes", "64KiB", 65_536),
        ("log_level", "INFO", "info"),
        ("log_level", "WARN", "warning"),
        ("log_format", "JSON", "json"),
        ("schedules", "False", False),
        ("queue", "a, b", ["a", "b"]),
        ("default_task", "work", "work"),
    ],
)
def test_a_setting_is_read_alike_from_a_variable_and_from_the_project(name, typed, value) -> None:
    key = KEYS[name]
    assert key.read(typed, "pyproject.toml") == key.read(f"{typed}\r", key.variable) == value


@given(
    st.datetimes(datetime(2000, 1, 1), datetime(2099, 1, 1)),  # noqa: DTZ001 - the zone comes below
    st.sampled_from(["%Y-%m-%dT", "%Y-%m-%d ", "%Y/%m/%d  ", "%Y-%-m-%-d, ", "%Y%m%dT", "%G-W%V-%uT"]),
    st.sampled_from(["%H:%M", "%-H:%M", "%H.%M", "%H%M", "%H:%M:%S", "%H.%M.%S", "%H:%M:%S.%f", "%-I:%M %p", "%-I%p"]),
    st.sampled_from(
        [("Z", 0), (" UTC", 0), (" utc", 0), ("+02:00", 120), (" -0330", -210), (" GMT+2", 120), (" Asia/Tokyo", 540)]
    ),
    END,
)
@example(datetime(2027, 1, 1), "%Y-%m-%dT", "%-I%p", ("Z", 0), "")  # noqa: DTZ001 - as above
def test_a_time_is_read_as_it_was_written(moment, day, clock, zone, end) -> None:
    left_out = {
        name: 0 for name, sign in (("minute", "%M"), ("second", "%S"), ("microsecond", "%f")) if sign not in clock
    }
    meant = moment.replace(tzinfo=timezone(timedelta(minutes=zone[1])), **left_out)
    assert time_of(moment.strftime(day + clock) + zone[0] + end) == meant


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("2027-03-29 09:00", "has no time zone"),
        ("2027-03-29 09.5 UTC", "is not a time"),
        ("2027-03-29 09:30.5 UTC", "is not a time"),
        ("2027-03-29-05:00 UTC", "is not a time"),
        ("2027-03-29 13:00 pm UTC", "is not a time"),
        ("2027-02-30 09:00 UTC", "is not a time"),
        ("01/02/2027 09:00 UTC", "is not a time"),
        ("2027-03-29 09:00 CEST", 'knows no time zone "CEST"'),
        ("2027-03-29T09:00Z Europe/Berlin", "two time zones that differ"),
        ("2027-03-28 02:30 Europe/Berlin", "the clocks skip it"),
        ("2027-10-31 02:30 Europe/Berlin", r"use 2027-10-31T02:30:00\+02:00 or 2027-10-31T02:30:00\+01:00"),
    ],
)
def test_what_is_not_exactly_one_time_is_refused(text, said) -> None:
    with pytest.raises(ValueError, match=said):
        time_of(text)


def test_an_offset_chooses_between_the_two_hours_of_a_night() -> None:
    found = time_of("2027-10-31T02:30+01:00[Europe/Berlin]")
    assert (found.astimezone(UTC).hour, found.tzinfo) == (1, ZoneInfo("Europe/Berlin"))
