"""What an application does around the jobs of its schedules, and how long it keeps dead ones."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, timedelta
from itertools import count
from typing import Any

import leveret
import pytest
from leveret import cron
from leveret._admin.actions.retention import OldDead
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import application_of
from leveret._types.reference_codec import decode_line
from leveret.schedules.declared import Declared
from leveret.schedules.leader import Keeper
from leveret.schedules.middleware import line_of
from leveret.schedules.scheduler import Scheduler
from leveret.testing import Engine

HOUR = 3_600_000
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * 1000
numbers = count(1)


class Around(leveret.Middleware):
    """Hears of ended jobs."""

    def ended(self, job: leveret.Ended) -> None: ...


class Tenant(leveret.Middleware):
    """Names a tenant, unless there is none."""

    tenant: str | None = "acme"

    def sending(self, job: leveret.Outgoing) -> None:
        if self.tenant is None:
            raise LookupError("no tenant")
        job.headers["tenant"] = [self.tenant, job.task, *map(repr, job.args)]


def test_middleware_sees_each_ticks_job_before_it_is_sent() -> None:
    tenant = Tenant()
    app = leveret.App(middleware=[tenant])

    @app.task
    def report(day: date) -> None: ...

    app.schedule(
        "hourly", cron("0 * * * *", overlap=True), report.options(headers={"by": "beat"}).args(date(2027, 1, 4))
    )
    with connection_of(app).redirected(f"memory://around-{next(numbers)}"):
        client = connection_of(app).client()
        Declared(app).note(MONDAY, client)
        leader = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
        leader.step(MONDAY, client)
        for hour, name in enumerate(["acme", None, "other"], 1):
            tenant.tenant = name
            leader.step(MONDAY + hour * HOUR, client)
            if name is None:
                (listed,) = app.schedules.list()
                assert (listed.left_out, listed.why) == ({"failed": 1}, "failed: no tenant")
        sent = [decode_line(body.rstrip(b"\n")) for _, _, _, body in client.take_captured()]
    assert [job.args for job in sent] == [["2027-01-04"]] * 2
    assert [job.headers for job in sent] == [
        {"by": "beat", "tenant": [name, "report", "datetime.date(2027, 1, 4)"]} for name in ("acme", "other")
    ]


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"headers": {"by": "beat"}},
        {"expires": 60, "headers": {"by": "beat"}},
        {"priority": "high"},
        {"priority": "low", "queue": "mail"},
        {"queue": "mail", "soft_limit": 5, "hard_limit": 10},
        {"max_retries": 3, "retry_count": 1},
        {"shards": 4},
    ],
    ids=str,
)
def test_a_schedule_sends_the_job_that_send_does(options: dict[str, Any]) -> None:
    app = leveret.App(middleware=[Around()])

    @app.task(max_crashes=2)
    def report(day: date) -> None: ...

    sender = report.options(**options)
    app.schedule("hourly", cron("0 * * * *"), sender.args(date(2027, 1, 4)))
    with Engine(app, now=datetime(2027, 1, 4, 0, 30, tzinfo=UTC)):
        client = connection_of(app).client()
        sender.send(date(2027, 1, 4))
        ((_, queue, _, sent),) = client.take_captured()
        leader = Scheduler("")
        leader.step(MONDAY, client)
        leader.step(MONDAY + HOUR, client)
        ((_, scheduled_to, _, scheduled),) = client.take_captured()
    fields, wanted = json.loads(scheduled), json.loads(sent)
    assert scheduled.count(b'"headers"') == sent.count(b'"headers"')
    assert (fields.pop("expires_at", None) is None) == (wanted.pop("expires_at", None) is None)
    assert (scheduled_to.partition(".shard.")[0], fields) == (queue.partition(".shard.")[0], wanted)


def test_only_a_leader_that_has_the_application_sends_what_its_middleware_sees() -> None:
    app = leveret.App(f"memory://around-{next(numbers)}", middleware=[Tenant()])

    @app.task
    def report() -> None: ...

    app.schedule("hourly", cron("0 * * * *"), report.args())
    with app:
        client = connection_of(app).client()
        Declared(app).note(MONDAY, client)
        others, ours = Scheduler("", frozenset({"", "other"})), Scheduler("", frozenset({application_of(app)}))
        assert others.step(MONDAY, client) is None
        assert ours.step(MONDAY, client) == MONDAY + HOUR
        assert len(others) == 0
        assert len(ours) == 1


def test_dead_jobs_go_when_the_app_keeps_them_no_longer() -> None:
    app = leveret.App(f"memory://around-{next(numbers)}", keep_dead=timedelta(days=30))

    @app.task(max_retries=0)
    def fail() -> None:
        raise ValueError("no")

    with app:
        jobs = [fail.send() for _ in range(3)]
        app.worker().run_until_idle(timeout=60)
        assert {job.state() for job in jobs} == {"dead"}
        assert Keeper([app], connection_of(app).client()).has_work()
        assert app.keep_dead_ms is not None
        old = OldDead(app, app.keep_dead_ms, connection_of(app).client())
        now = int(datetime.now(UTC).timestamp() * 1000)
        assert old.drop(now + 29 * 24 * HOUR) == 0
        assert old.drop(now + 31 * 24 * HOUR) == 3
        assert connection_of(app).client().dead("default", "", 10) == ([], False)
