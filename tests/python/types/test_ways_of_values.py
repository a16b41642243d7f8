"""A value arrives as it was sent on each way that a job can take."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import leveret
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.sent_values import MIXED, Box, Price, echo_of, exactly

if TYPE_CHECKING:
    from pathlib import Path


def test_by_name_in_a_batch_and_without_the_task() -> None:
    app, got = leveret.App("memory://"), []
    task = echo_of(app, Box, got)
    with Engine(app) as engine:
        one, many = task.send(value=MIXED), task.send_many([(MIXED,), (Box(1),), (MIXED,)])
        by_name = app.send_task(task.name, [MIXED], queue=task.queue)
        engine.run_until_idle()
        results = [one.result(0), *many.results(0), by_name.result(0)]
    assert exactly(got) == exactly(results) == exactly([MIXED, MIXED, Box(1), MIXED, MIXED])


def test_eagerly_and_to_middleware() -> None:
    got: list[Any] = []

    class Listening(leveret.Middleware):
        def sending(self, job: leveret.Outgoing) -> None:
            got.extend(job.args)

        def ended(self, job: leveret.Ended) -> None:
            got.extend([*job.args, job.result])

    app = leveret.App("memory://", middleware=[Listening()])
    task = echo_of(app, Box, got)
    with Engine(app, eager=True) as engine:
        got.append(task.send(MIXED).result(0))
        engine.run_until_idle()
        got.extend(engine.sent(task)[0].args)
    assert exactly(got) == exactly([MIXED] * 6)


def test_in_retries_and_after_a_replay(tmp_path: Path) -> None:
    got: list[Any] = []
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:

        @app.task(max_retries=2, backoff=lambda _: 0)
        def pay(price: Price, box: Box) -> None:
            got.append((price, box))
            if len(got) == 2:
                raise leveret.RetryAfter(0, pay.args(price, box=box))
            if len(got) < 4:
                raise ConnectionError

        job = pay.send(Price(amount=5), MIXED)
        app.worker().run_until_idle(120)
        assert connection_of(app).client().replay("default", [job.id], all=False) == 1
        app.worker().run_until_idle(120)
    assert exactly(got) == exactly([(Price(amount=5), MIXED)] * 4)


def test_from_a_schedule() -> None:
    app, got = leveret.App("memory://"), []
    task = echo_of(app, Box, got)
    app.schedule("hourly", leveret.cron("0 * * * *"), task.args(MIXED))
    with Engine(app) as engine:
        engine.advance(3600)
    assert exactly(got) == exactly([MIXED])
