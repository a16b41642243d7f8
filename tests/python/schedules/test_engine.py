"""Schedules in a test engine that starts at another date than the computer's."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import leveret
import pytest
from leveret import cron
from leveret.testing import Engine


@pytest.mark.parametrize("year", [2020, 2040])
def test_all_times_are_those_of_the_engine(year: int) -> None:
    app = leveret.App()
    ran: list[tuple[str, datetime | None]] = []

    @app.task(schedule=cron("0 * * * *"))
    def note(text: str = "hourly") -> None:
        ran.append((text, leveret.current_job().tick))

    def advance(hours: float) -> list[tuple[str, int | None]]:
        ran.clear()
        engine.advance(timedelta(hours=hours))
        return [(text, tick and tick.hour) for text, tick in ran]

    start = datetime(year, 6, 1, 0, 30, tzinfo=UTC)
    with Engine(app, now=start) as engine:
        note.options(at=start + timedelta(hours=2)).send("at")
        app.schedules.add("daily", cron("@daily"), note.args("daily"))
        assert advance(1) == [("hourly", 1)]
        assert advance(1) == [("hourly", 2), ("at", None)]
        app.schedules.pause("note")
        assert app.schedules.list()[1].paused
        assert advance(2) == []
        app.schedules.resume("note")
        assert advance(1) == [("hourly", 5)]
        app.schedules.run("daily")
        assert advance(0) == [("daily", 5)]
        app.pause("default", until=start + timedelta(hours=7))
        assert advance(1) == []
        assert advance(2) == [("hourly", 6), ("hourly", 8)]
        assert sorted(advance(16)) == [("daily", 0), ("hourly", 0), *(("hourly", hour) for hour in range(9, 24))]


def test_a_job_knows_its_time_in_the_zone_of_its_schedule() -> None:
    app = leveret.App()
    ran: list[str] = []

    @app.task
    def note() -> None:
        job = leveret.current_job()
        ran.append(f"{job.local_tick} {job.tick} {job.headers}")

    app.schedule("month", cron("0 23 L * *", tz="America/New_York"), note.options(headers={"by": "me"}).args())
    app.schedule("utc", cron("0 0 2 * *"), note.args())
    with Engine(app, now=datetime(2027, 2, 20, tzinfo=UTC)) as engine:
        note.send()
        engine.advance(timedelta(days=11))
    assert ran == [
        "None None {}",
        "2027-02-28 23:00:00-05:00 2027-03-01 04:00:00+00:00 {'by': 'me'}",
        "2027-03-02 00:00:00+00:00 2027-03-02 00:00:00+00:00 {}",
    ]
