"""Schedules and programs that lack the application's code, ids that middleware chooses, and how late schedules are."""

from __future__ import annotations

import os
import threading
import time
from datetime import UTC, datetime
from itertools import count

import leveret
import pytest
from leveret import cron, every
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import define
from leveret.errors import NotFound
from leveret.schedules import run_now as runs
from leveret.schedules.declared import Declared
from leveret.schedules.lateness import LateSchedules
from leveret.schedules.middleware import line_of
from leveret.schedules.scheduler import Scheduler
from leveret.testing import Engine

HOUR = 3_600_000
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * 1000
numbers = count(1)


class Tenant(leveret.Middleware):
    """Names a tenant, and gives jobs ids."""

    job_id: str | None = None

    def sending(self, job: leveret.Outgoing) -> None:
        if job.args == ("nobody",):
            raise LookupError("no tenant")
        job.headers["tenant"] = "acme"
        job.id = self.job_id


def test_a_program_without_the_code_has_a_worker_send_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "_PATIENCE", 120.0)
    url = f"memory://asked-{next(numbers)}"
    app = leveret.App(url, middleware=[Tenant()])
    ran: list[tuple[str, datetime | None]] = []
    done = threading.Event()

    @app.task
    def report(text: str) -> None:
        job = leveret.current_job()
        ran.append((f"{text} {job.headers['tenant']}", job.tick))
        done.set()

    app.schedule("nightly", cron("0 3 1 1 *"), report.args("a"))
    app.schedule("wrong", cron("0 3 1 1 *"), report.args("nobody"))
    day = datetime(2027, 1, 4, tzinfo=UTC)
    with app, leveret.App(url) as page:
        Declared(app).note(time.time_ns() // 1_000_000, connection_of(app).client())
        with app.worker():
            job = page.schedules.run("nightly", at=day)
            assert done.wait(60)
            assert ran == [("a acme", day)]
            assert job.result(timeout=60) is None
            with pytest.raises(leveret.Error, match='cannot run the schedule "wrong": no tenant'):
                page.schedules.run("wrong")
            listed = {each.name: each for each in page.schedules.list()}
            assert (listed["nightly"].last, listed["nightly"].last_job) == (day, job.id)


def test_nobody_runs_what_a_program_asked_for_that_has_died() -> None:
    app = leveret.App(f"memory://asked-{next(numbers)}", middleware=[Tenant()])

    @app.task(schedule=cron("@daily"))
    def report() -> None: ...

    with app:
        client = connection_of(app).client()
        Declared(app).note(MONDAY, client)
        client.set_facts([("schedule-ask/a", b'{"name":"report","tick":0,"since":0}')])
        leader = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
        leader.step(MONDAY, client)
        assert app.worker().run_until_idle(timeout=60).succeeded == 0
        assert not [name for name, value, _ in client.facts(0)[2] if name.startswith("schedule-ask/") and value]


def test_without_a_worker_of_the_application_the_error_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runs, "_PATIENCE", 0.2)
    app = leveret.App(f"memory://asked-{next(numbers)}", middleware=[Tenant()])

    @app.task(schedule=cron("@daily"))
    def report() -> None: ...

    with app, leveret.App(connection_of(app).broker_url()) as page:
        Declared(app).note(MONDAY, connection_of(app).client())
        with pytest.raises(NotFound, match="no worker of that application has answered"):
            page.schedules.run("report")
        page.schedules.pause("report")  # which needs no code
        assert page.schedules.list()[0].paused


@pytest.mark.parametrize("constant", [False, True])
def test_jobs_whose_ids_middleware_chooses_know_their_tick_and_run_one_at_a_time(constant: bool) -> None:  # noqa: FBT001
    tenant = Tenant()
    app = leveret.App(middleware=[tenant])
    ran: list[tuple[str, datetime | None]] = []

    @app.task(schedule=cron("0 * * * *"))
    def report() -> None:
        job = leveret.current_job()
        ran.append((job.id, job.tick))

    with Engine(app, now=datetime(2027, 1, 4, 0, 30, tzinfo=UTC)) as engine:
        for hour in (1, 2, 3):
            tenant.job_id = "report" if constant else f"report-{hour}"
            engine.advance(3600)
            (listed,) = app.schedules.list()
            assert (listed.last_job, listed.last_state, listed.left_out) == (tenant.job_id, "succeeded", {})
    assert [tick and tick.hour for _, tick in ran] == [1, 2, 3]
    assert len({job for job, _ in ran}) == (1 if constant else 3)


def test_a_leader_that_takes_over_sends_no_job_with_a_chosen_id_twice() -> None:
    tenant = Tenant()
    app = leveret.App(f"memory://asked-{next(numbers)}", middleware=[tenant])

    @app.task(schedule=cron("0 * * * *"))
    def report() -> None: ...

    with app:
        client = connection_of(app).client()
        Declared(app).note(MONDAY, client)
        leader = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
        leader.step(MONDAY, client)
        before = [(name, value) for name, value, _ in client.facts(0)[2] if name.startswith("tick/")]
        for seconds, name in ((0, "first"), (5, "second")):
            tenant.job_id = name
            leader.step(MONDAY + HOUR + seconds * 1000, client)
            client.set_facts(before)  # as if it had died before it recorded the tick
            leader = Scheduler("", line_of=lambda definition, tick: line_of(app, definition, tick))
        assert app.worker().run_until_idle(timeout=60).succeeded == 1


def test_options_that_would_let_a_schedule_run_once_are_refused() -> None:
    app = leveret.App("memory://")

    @app.task
    def report() -> None: ...

    with pytest.raises(ValueError, match='cannot all have the id "x"'):
        define("a", cron("@daily"), report.options(id="x").args())
    with pytest.raises(ValueError, match='add unique_until="end"'):
        define("a", cron("@daily"), report.options(idempotency_key="x").args())


def test_how_late_schedules_are() -> None:
    app = leveret.App(f"memory://asked-{next(numbers)}")

    @app.task
    def note() -> None: ...

    with app:
        client = connection_of(app).client()
        late = LateSchedules(client)
        leader = Scheduler("")

        def at(minutes: int) -> float:
            return late.seconds(MONDAY / 1000 + minutes * 60)["hourly"]

        assert late.seconds() == {}
        app.schedule("hourly", cron("0 * * * *"), note.args())
        Declared(app).note(MONDAY, client)
        assert (at(30), at(61)) == (0, 60)  # no worker keeps it
        leader.step(MONDAY, client)
        assert (at(30), at(61)) == (0, 60)
        leader.step(MONDAY + HOUR, client)
        assert at(65) == 300  # its job waits
        leader.step(MONDAY + 2 * HOUR, client)
        app.worker().run_until_idle(timeout=60)
        assert at(125) == 300  # it was left out at 2
        leader.step(MONDAY + 3 * HOUR, client)
        app.worker().run_until_idle(timeout=60)
        assert at(185) == 0
        assert at(241) == 60
        app.schedules.pause("hourly")
        assert late.seconds(time.time() + 30 * 365 * 86_400)["hourly"] == 0


def test_every_schedule_has_a_next_time_in_the_test_kit() -> None:
    app = leveret.App()

    @app.task(schedule=[every(hours=1), cron("@daily")])
    def report() -> None: ...

    with Engine(app):
        assert all(each.next for each in app.schedules.list())


def test_a_schedule_holds_a_job_of_up_to_1_mib() -> None:
    app = leveret.App(f"memory://large-{next(numbers)}")
    sizes: list[int] = []
    measure = app.task(name="measure")(lambda data: sizes.append(len(data)))
    with Engine(app) as engine:
        with pytest.raises(ValueError, match=r'cannot schedule "photo": .* at most 1 MiB'):
            app.schedules.add("photo", every(seconds=60), measure.args(os.urandom(800_000)))
        app.schedules.add("photo", every(seconds=60), measure.args(os.urandom(780_000)))
        engine.advance(60)
    assert sizes == [780_000]
