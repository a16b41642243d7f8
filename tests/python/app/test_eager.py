"""leveret.testing with `eager=True`: jobs run where they are sent."""

from __future__ import annotations

import asyncio
from datetime import UTC, date, datetime, timedelta
from typing import Any

import leveret
import pytest
from leveret.testing import Engine


def test_send_runs_the_job_and_those_that_it_sends() -> None:
    """Values go through the codec, and a handler may wait for what it sends."""
    app = leveret.App()

    @app.task
    def following(day: date) -> date:
        return day + timedelta(1)

    @app.task
    def twice(day: date) -> date:
        return following.send(following.send(day).result(0)).result(0)

    with Engine(app, eager=True) as engine:
        assert twice.send(date(2026, 1, 2)).result(0) == date(2026, 1, 4)
        assert [job.args for job in engine.sent(following)] == [(date(2026, 1, 2),), (date(2026, 1, 3),)]
    assert app.eager is False


def test_send_raises_what_the_handler_raised() -> None:
    """After one attempt, unless the task itself says how often it is retried."""
    attempts: list[int] = []
    app = leveret.App()

    @app.task
    def once() -> None:
        attempts.append(1)
        raise ValueError("wrong")

    @app.task(max_retries=2, backoff=100)
    def flaky(good: int) -> int:
        attempts.append(1)
        if len(attempts) < good:
            raise ConnectionError(len(attempts))
        return len(attempts)

    @app.task
    def outer() -> str:
        try:
            once.send()
        except ValueError as error:
            return str(error)
        return "nothing was raised"

    with Engine(app, eager=True) as engine:
        with pytest.raises(ValueError, match="wrong"):
            once.send()
        assert len(attempts) == 1
        attempts.clear()
        assert flaky.send(3).result(0) == 3
        attempts.clear()
        with pytest.raises(ConnectionError, match="3"):
            flaky.send(4)
        assert outer.send().result(0) == "wrong"
        assert engine.advance(1000).retried == 0


def test_retries_that_the_handler_asks_for_come_at_once() -> None:
    """Up to the limit, if they are counted."""
    app = leveret.App()
    runs: list[int] = []

    @app.task
    def build(run: int = 1) -> int:
        runs.append(run)
        if run < 3:
            raise leveret.RetryAfter(60, build.args(run=run + 1))
        return run

    @app.task
    def poll() -> int:
        runs.append(0)
        if len(runs) < 50:
            raise leveret.RetryAfter(60, charged=False)
        return leveret.current_job().retry_count

    @app.task
    def never() -> None:
        raise leveret.RetryAfter(60)

    with Engine(app, eager=True):
        assert build.send().result(0) == 3
        assert runs == [1, 2, 3]
        assert poll.send().result(0) == 0
        with pytest.raises(RuntimeError, match="after its last one"):
            never.send()


def test_delays_are_not_waited_for() -> None:
    """The clock moves past them, from the date at which it started."""
    app = leveret.App()

    @app.task
    def work() -> None: ...

    start = datetime(2027, 1, 4, 9, tzinfo=UTC)
    with Engine(app, eager=True, now=start) as engine:
        assert engine.now == start
        assert work.options(delay=3600).send().state() == "succeeded"
        assert engine.now == start + timedelta(hours=1)


def test_coroutines_send_eagerly_too() -> None:
    """`send_async` of an async view, and an async task."""
    app = leveret.App()

    @app.task
    async def double(x: int) -> int:
        return 2 * x

    @app.task
    def fail() -> None:
        raise ValueError("no")

    async def view() -> None:
        assert await (await double.send_async(4)) == 8
        with pytest.raises(ValueError, match="no"):
            await fail.send_async()

    with Engine(app, eager=True):
        asyncio.run(view())


def test_many_jobs_and_middleware() -> None:
    """Each of them runs, and its end is heard of before `send_many` returns."""
    ended: list[Any] = []

    class Ends(leveret.Middleware):
        def sending(self, job: leveret.Outgoing) -> None:
            job.headers["by"] = "test"

        def ended(self, job: leveret.EndedJob) -> None:
            ended.append((job.task, job.state, job.args, job.result, job.headers))

    app = leveret.App(middleware=[Ends()])

    @app.task
    def next_day(day: date) -> date:
        return day + timedelta(1)

    with Engine(app, eager=True) as engine:
        next_day.send_many([(date(2026, 1, 1),), (date(2026, 1, 2),)])
        assert [job.headers for job in engine.sent()] == [{"by": "test"}] * 2
    assert ended == [
        ("next_day", "succeeded", (date(2026, 1, 1),), date(2026, 1, 2), {"by": "test"}),
        ("next_day", "succeeded", (date(2026, 1, 2),), date(2026, 1, 3), {"by": "test"}),
    ]
