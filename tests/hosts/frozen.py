"""A user's test that stops time: `frozen.py LIBRARY YEAR WHEN`. Leveret is first used `before` that, or `during` it."""

from __future__ import annotations

import asyncio
import dataclasses
import datetime as dt
import sys
from zoneinfo import ZoneInfo

import freezegun
import leveret
import pytest
import time_machine

app = leveret.App("sqlite:///jobs.db", defaults={"max_retries": 0})


@dataclasses.dataclass
class Order:
    made: dt.datetime
    due: dt.date | None


@app.task
def typed(when: dt.datetime, order: Order, days: dict[dt.date, int]) -> tuple[dt.datetime, Order, dict[dt.date, int]]:
    return when, order, days


@app.task(expires=3600)
def untyped(*values):
    return values


@app.task
def flow() -> int:
    job = leveret.current_job()
    began = job.step("now", dt.datetime.now, dt.UTC)
    job.sleep("a while", 0.1)
    return began.year


def times_arrive() -> None:
    now = dt.datetime.now(ZoneInfo("Europe/Berlin"))
    sent = now, Order(now, now.date()), {now.date(): 1}
    for task in typed, untyped:
        arrived = task.send(*sent).result(60)
        assert arrived == sent, arrived
        assert arrived[0].tzinfo is arrived[1].made.tzinfo is now.tzinfo, arrived
        assert task.send(*arrived).result(60) == sent


def use() -> None:
    from leveret.testing import Engine  # noqa: PLC0415 - perhaps while time stands still

    with app:
        with pytest.raises(TimeoutError):
            untyped.send().result(0.1)
        with pytest.raises(TimeoutError):
            list(untyped.send_many([(1,), (2,)]).results(0.1))
        with pytest.raises(TimeoutError):
            asyncio.run(untyped.send().result_async(0.1))
        with app.worker():
            times_arrive()
            assert flow.send().result(60) == dt.datetime.now(dt.UTC).year
    with Engine(app, eager=True):
        times_arrive()
    with Engine(app, now=dt.datetime.now(dt.UTC)) as engine:
        job = flow.options(at=dt.datetime.now(dt.UTC) + dt.timedelta(seconds=60)).send()
        engine.advance(61)
        assert job.result(0) == engine.now.year


library, year, when = sys.argv[1:]
if when == "before":
    use()
day = dt.datetime(int(year), 6, 1, tzinfo=dt.UTC)
with freezegun.freeze_time(day, real_asyncio=True) if library == "freezegun" else time_machine.travel(day, tick=False):
    use()
use()
