"""When schedules are due: the table of cases, a comparison with a plain walk over minutes, and what is refused."""

import csv
import os
import re
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from leveret._tasks.cron import cron, every

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

CASES = list(
    csv.DictReader(Path(__file__).with_name("cron_cases.tsv").read_text(encoding="utf-8").splitlines(), delimiter="\t")
)
MINUTE = timedelta(minutes=1)


def ms(moment: datetime) -> int:
    return int(moment.timestamp()) * 1000


@pytest.mark.parametrize("case", CASES, ids=lambda case: f"{case['expression']} {case['zone']} {case['start']}")
def test_the_next_three_times_are_those_of_the_table(case: dict[str, str]) -> None:
    when = cron(case["expression"], tz=case["zone"])
    wanted = [ms(datetime.fromisoformat(case[name])) for name in ("next1", "next2", "next3")]
    at = ms(datetime.fromisoformat(case["start"]))
    found = [at := when.following(at) for _ in wanted]
    assert found == wanted
    assert [when.latest(each) for each in wanted] == wanted
    assert [when.latest(each - 1) for each in wanted[1:]] == wanted[:-1]


class Field(NamedTuple):
    """A field of an expression, and the numbers that it means."""

    text: str
    values: set[int]


def fields(low: int, high: int) -> st.SearchStrategy[Field]:
    number = st.integers(low, high)
    span = st.tuples(number, number).map(sorted)
    step = st.integers(1, high - low + 1)
    part = st.one_of(
        number.map(lambda n: Field(str(n), {n})),
        span.map(lambda ends: Field(f"{ends[0]}-{ends[1]}", set(range(ends[0], ends[1] + 1)))),
        st.tuples(span, step).map(
            lambda it: Field(f"{it[0][0]}-{it[0][1]}/{it[1]}", set(range(it[0][0], it[0][1] + 1, it[1])))
        ),
    )
    several = st.lists(part, min_size=1, max_size=3).map(
        lambda parts: Field(",".join(each.text for each in parts), set().union(*(each.values for each in parts)))
    )
    return st.one_of(
        st.just(Field("*", set(range(low, high + 1)))),
        step.map(lambda n: Field(f"*/{n}", set(range(low, high + 1, n)))),
        several,
    )


def walk(expression: tuple[Field, ...], zone: ZoneInfo, start: datetime, end: datetime) -> Iterator[datetime]:
    """Go through real minutes, and give those that an expression means."""
    minutes, hours, days, months, weekdays = expression

    def matches(wall: datetime) -> bool:
        found = wall.day in days.values, wall.isoweekday() % 7 in weekdays.values
        day = all(found) if "*" in {days.text[0], weekdays.text[0]} else any(found)
        return day and wall.month in months.values and wall.hour in hours.values and wall.minute in minutes.values

    before = (start - MINUTE).astimezone(zone).replace(tzinfo=None)
    while start < end:
        local = start.astimezone(zone)
        wall = local.replace(tzinfo=None)
        skipped = before + MINUTE
        if hours.text[0] == "*":
            due = matches(wall)
        else:
            due = local.fold == 0 and matches(wall)
            while skipped < wall:
                due = due or matches(skipped)
                skipped += MINUTE
        if due:
            yield start
        before = wall
        start += MINUTE


ZONES = (
    "Europe/Berlin",
    "America/New_York",
    "Australia/Lord_Howe",
    "Pacific/Chatham",
    "America/Nuuk",
    "Africa/Cairo",
    "Antarctica/Troll",
    "Asia/Kolkata",
)


@cache
def changes(name: str) -> list[datetime]:
    """Return the days of 2027 on which a zone's clocks change, and two others."""
    zone = ZoneInfo(name)
    days = [datetime(2027, 1, 2, tzinfo=UTC) + timedelta(days=day) for day in range(360)]
    later = timedelta(days=1)
    return [day for day in days if day.astimezone(zone).utcoffset() != (day + later).astimezone(zone).utcoffset()] + [
        days[57],
        days[120],
    ]


@seed(18)
@settings(max_examples=60, deadline=None)
@given(
    st.tuples(fields(0, 59), fields(0, 23), fields(1, 31), st.just(Field("*", set(range(1, 13)))), fields(0, 6)),
    st.sampled_from(ZONES),
    st.data(),
)
def test_times_are_those_of_a_walk_over_the_minutes(
    expression: tuple[Field, ...], name: str, data: st.DataObject
) -> None:
    start = data.draw(st.sampled_from(changes(name))) - timedelta(hours=2)
    end = start + timedelta(hours=28)
    when = cron(" ".join(field.text for field in expression), tz=name)
    wanted = [ms(each) for each in walk(expression, ZoneInfo(name), start, end)]
    found: list[int] = []
    at = ms(start) - 1
    while (at := when.following(at)) < ms(end):
        found.append(at)
    assert found == wanted
    back: list[int] = []
    at = ms(end)
    while (at := when.latest(at - 1)) >= ms(start):
        back.append(at)
    assert back[::-1] == wanted


@pytest.mark.parametrize(
    ("expression", "place", "why"),
    [
        ("0 0 30 2 *", "30", "there is no such day"),
        ("0 0 31 4,6 *", "31", "there is no such day"),
        ("60 * * * *", "60", "the minute must be from 0 to 59"),
        ("*/0 * * * *", "*/0", 'the minute has the step "0"'),
        ("*/90 * * * *", "*/90", 'the minute has the step "90"'),
        ("0 5-24 * * *", "5-24", "the hour must be from 0 to 23"),
        ("0 L * * *", "L", "the hour must be from 0 to 23"),
        ("24:00", "24:00", "it must have 5 fields"),
        ("0 0 * * 8", "8", "the day of the week must be from 0 to 7 or sun to sat"),
        ("0 0 * foo *", "foo", "the month must be from 1 to 12 or jan to dec"),
        ("7/20 * * * *", "7/20", 'write "7-59/20"'),
        ("0,, * * * *", "", "the minute must be from 0 to 59"),
        ("0 0 * *", "0 0 * *", "it must have 5 fields"),
        ("0 0 0 * * *", "0 0 0 * * *", "it must have 5 fields"),
        ("", "", "it must have 5 fields"),
        ("@reboot", "@reboot", "the short forms are @hourly, "),
    ],
)
def test_an_error_names_the_field_and_marks_the_place(expression: str, place: str, why: str) -> None:
    with pytest.raises(ValueError, match="invalid schedule") as raised:
        cron(expression)
    head, line, marks = str(raised.value).split("\n")
    assert why in head
    assert line[marks.index("^") : marks.index("^") + len(place)] == place
    assert marks.count("^") == max(1, len(place))


@pytest.mark.parametrize(
    ("make", "error", "why"),
    [
        (lambda: cron("@daily", tz="Europe/Berln"), ValueError, 'did you mean "Europe/Berlin"'),
        (lambda: cron("@daily", tz="../etc/passwd"), ValueError, "there is no time zone"),
        (lambda: cron(cast("Any", 5)), TypeError, "cron takes a text"),
        (lambda: cron("@daily", tz="GMT+2"), ValueError, r'\+2 hours from UTC are "Etc/GMT-2"'),
        (lambda: cron("@daily", tz="utc"), ValueError, 'did you mean "UTC"'),
        (lambda: cron("@daily", tz="localtime"), ValueError, "differs between machines"),
        (lambda: cron("@daily", tz=cast("Any", None)), TypeError, "tz must be the name"),
        (lambda: cron("@daily", overlap=cast("Any", "no")), TypeError, "overlap must be True or False"),
        (every, ValueError, r"at least 0\.1 seconds"),
        (lambda: every(seconds=10**400), ValueError, "at most 100 years"),
        (lambda: every(cast("Any", 20)), TypeError, r"every\(seconds=20\)"),
        (lambda: every(seconds=-1), ValueError, "at least 0 seconds"),
        (lambda: every(seconds=float("nan")), ValueError, "at least 0 seconds"),
        (lambda: every(seconds=cast("Any", "20")), TypeError, "seconds must be a number"),
        (lambda: every(seconds=1, missed=-1), ValueError, "missed must be at least 0"),
    ],
)
def test_what_makes_no_sense_is_refused(make: Callable[[], Any], error: type[Exception], why: str) -> None:
    with pytest.raises(error, match=why):
        make()


@pytest.mark.parametrize(
    ("expression", "place", "instead"),
    [
        ("0 12 ? * MON", "?", 'write "*" instead'),
        ("0 0 * * 5L", "5L", "L only as a day of the month"),
        ("0 0 * * mon#1", "mon#1", "W and # are not supported"),
        ("H * * * *", "H", "every(hours=1)"),
        ("0 0 12 * * ?", "0 0 12 * * ?", "leave out fields for seconds and years"),
        ("0 9 * * mon, fri", "0 9 * * mon, fri", "leave out the spaces"),
        ("TZ=Asia/Tokyo 0 9 * * *", "TZ=Asia/Tokyo 0 9 * * *", "--tz"),
        ("Mon..Fri 09:00", "Mon..Fri 09:00", "30 9 * * mon-fri"),
        ("daily", "daily", '"@daily"'),
        ("@every 5m", "@every 5m", "every(minutes=5)"),
    ],
)
def test_what_other_programs_have_is_marked_with_what_to_write_here(expression: str, place: str, instead: str) -> None:
    with pytest.raises(ValueError, match=re.escape(instead)) as raised:
        cron(expression)
    _, line, marks = str(raised.value).split("\n")
    assert line.strip() == expression
    assert line[marks.index("^") : marks.rindex("^") + 1] == place
    found = re.search('write "([^*"]+)"', str(raised.value))
    if found is not None:  # it is right
        assert cron(expression.replace(place, found[1]))


def times(when, count):
    at = ms(datetime(2027, 12, 2, tzinfo=UTC))
    return [at := when.following(at) for _ in range(count)]


@pytest.mark.parametrize(
    ("expression", "same"),
    [
        ("0 9 * * FRI-MON", "0 9 * * 5,6,0,1"),
        ("0 9 * * fri-tue/2", "0 9 * * 5,0,2"),
        ("0 9 * * sat-sun", "0 9 * * 6,0"),
        ("0 9 * * 7-2", "0 9 * * 0-2"),
        ("0 22-2 * * *", "0 22,23,0,1,2 * * *"),
        ("0 21-6/2 * * *", "0 21,23,1,3,5 * * *"),
        ("0 9 30-2 nov-feb *", "0 9 30,31,1,2 11,12,1,2 *"),
        ("9:00", "0 9 * * *"),
        ("23:05", "5 23 * * *"),
    ],
)
def test_ranges_go_over_the_end_and_a_time_of_day_is_daily(expression, same):
    assert times(cron(expression), 40) == times(cron(same), 40)


@pytest.mark.parametrize(
    ("expression", "days"),
    [
        ("0 23 L * *", ["2027-12-31", "2028-01-31", "2028-02-29", "2028-03-31", "2028-04-30"]),
        ("0 23 15,l 2 *", ["2028-02-15", "2028-02-29", "2029-02-15", "2029-02-28"]),
    ],
)
def test_l_is_the_last_day_of_the_month(expression, days):
    when = cron(expression, tz="America/New_York")
    found = times(when, len(days))
    assert [f"{datetime.fromtimestamp(at / 1000, ZoneInfo(when.tz)):%F}" for at in found] == days
    assert [when.latest(at - 1) for at in found[1:]] == found[:-1]


def test_without_time_zone_data_utc_works_and_other_zones_name_the_package():
    program = (
        "import sys; sys.modules['tzdata'] = None; from leveret import cron\n"
        "print(cron('0 3 * * *').following(0)); cron('0 3 * * *', tz='Europe/Berlin')"
    )
    environment = {**os.environ, "PYTHONTZPATH": ""}
    ran = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert ran.stdout == "10800000\n"
    assert ran.stderr.endswith("this system has no time zone data; pip install tzdata\n")


def test_names_may_be_longer_and_time_zones_objects() -> None:
    at = ms(datetime(2027, 1, 1, tzinfo=UTC))
    for long, short in (("0 9 * january,sept Monday-friday", "0 9 * 1,9 1-5"), ("0 9 * * sun-sun", "0 9 * * 0")):
        found = [at, at]
        for _ in range(30):
            found = [cron(text).following(each) for text, each in zip((long, short), found, strict=True)]
            assert found[0] == found[1]
    assert cron("@daily", tz=ZoneInfo("Europe/Berlin")) == cron("@daily", tz="Europe/Berlin")
    assert cron("@daily", tz=UTC) == cron("@daily")


def test_schedules_of_the_same_times_are_equal() -> None:
    assert cron("@daily") == cron("0  0 * * *") != cron("@daily", tz="Europe/Berlin")
    assert cron("0 9 * * MON-FRI") == cron("0 9 * * mon-fri")
    assert every(seconds=90) == every(minutes=1.5) != every(seconds=90, overlap=True)
    assert every(timedelta(minutes=1.5)) == every(timedelta(minutes=1), seconds=30) == every(seconds=90)
    assert every(seconds=1, overlap=cast("Any", 1)).overlap is True  # as SQLite has it
    assert len({cron("@daily"), cron("@daily"), every(days=1)}) == 2


def test_equal_distances_lie_on_a_grid_from_1970() -> None:
    when = every(seconds=20)
    assert [when.following(at, 7_000) for at in (0, 7_000, 26_999, 27_000)] == [7_000, 27_000, 27_000, 47_000]
    assert [when.latest(at, 7_000) for at in (7_000, 26_999)] == [7_000, 7_000]
    assert str(when) == "every 20 s"
    assert str(every(days=7)) == "every 7 d"
    assert str(cron("0 9 * * mon-fri", tz="Europe/Berlin")) == "0 9 * * mon-fri (Europe/Berlin)"
