"""Schedules: what is sent when, through changes, pauses, takeovers and clocks that are set. The test moves the time."""

import queue
import threading
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import TYPE_CHECKING, Any, cast

import leveret
import msgspec
import pytest
from leveret import cron, every
from leveret._base.clock import told_by
from leveret._base.tick_ids import message_id, tick_of
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import Group, define, encode
from leveret._types.reference_codec import decode_line
from leveret.errors import NotFound
from leveret.schedules import leader as keeper
from leveret.schedules import table as tables
from leveret.schedules.declared import Declared, defined, store_table
from leveret.schedules.lateness import LateSchedules
from leveret.schedules.scheduler import Scheduler
from leveret.schedules.state import TICKS
from leveret.testing import Engine

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SECOND = 1000
HOUR = 3600 * SECOND
DAY = 24 * HOUR
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * SECOND
numbers = count(1)


@leveret.App("memory://").task
def typed(number: int) -> None: ...


class Site:
    """A broker in memory with its leader, and a clock that tests move."""

    def __init__(self, app: leveret.App) -> None:
        self.app = app
        self.client = connection_of(app).client()
        self.now = MONDAY
        self.leader = Scheduler("")

    def declare(self, *rows: Any, at: int | None = None) -> Declared:
        """Deploy an application with these schedules."""
        version = leveret.App(connection_of(self.app).broker_url())
        version.tasks.update(self.app.tasks)
        for row in rows:
            version.schedule(*row)
        found = Declared(version)
        found.note(self.now if at is None else at, self.client)
        return found

    def sent(self) -> list[tuple[Any, int]]:
        """Return the first argument and the tick of the jobs that were sent since the last call."""
        found: list[tuple[Any, int]] = []
        for message, _, _, body in self.client.take_captured():
            job = decode_line(body.rstrip(b"\n"))
            found.append((job.args[0] if job.args else None, (tick_of(message) or 0) - MONDAY))
        return found

    def at(self, now: int) -> list[tuple[Any, int]]:
        """Let the leader look at a time, counted from Monday's midnight; return what it sends."""
        self.now = MONDAY + now
        self.leader.step(self.now, self.client)
        return self.sent()

    def run_jobs(self) -> None:
        """Run what waits."""
        self.app.worker().run_until_idle(timeout=60)


@pytest.fixture
def site() -> Iterator[Site]:
    app = leveret.App()

    @app.task
    def note(text: str = "") -> None: ...

    with connection_of(app).redirected(f"memory://schedules-{next(numbers)}"):
        site = Site(app)
        with told_by(lambda: site.now):
            yield site


def note(site: Site) -> Any:
    return site.app.tasks["note"]


def test_a_tick_is_sent_once_at_its_time(site: Site) -> None:
    site.declare(("nightly", cron("0 3 * * *"), note(site).args("a")))
    assert site.at(0) == site.at(3 * HOUR - 1) == []
    assert site.at(3 * HOUR + 5) == [("a", 3 * HOUR)]
    assert site.at(3 * HOUR + 6) == site.at(26 * HOUR) == []
    site.run_jobs()
    assert site.at(27 * HOUR) == [("a", 27 * HOUR)]


def test_the_next_leader_repeats_nothing_that_was_sent_and_not_recorded(site: Site) -> None:
    site.declare(("nightly", cron("0 3 * * *"), note(site).args("a")))
    site.at(0)
    before = [(name, value) for name, value, _ in site.client.facts(0)[2] if name.startswith(TICKS)]
    assert site.at(3 * HOUR) == [("a", 3 * HOUR)]
    for ended in (False, True):
        if ended:
            site.run_jobs()
        site.client.set_facts(before)  # as if the leader had died before it recorded the tick
        site.leader = Scheduler()
        assert site.at(3 * HOUR + 10 * SECOND) == []
    assert site.at(27 * HOUR) == [("a", 27 * HOUR)]


def test_of_missed_ticks_the_latest_runs_however_late(site: Site) -> None:
    site.declare(
        ("any", cron("0 3 * * *"), note(site).args("any")),
        ("hour", cron("0 3 * * *", missed=3600), note(site).args("hour")),
        ("none", cron("0 3 * * *", missed=0), note(site).args("none")),
    )
    site.at(0)
    site.leader = Scheduler()
    assert site.at(9 * DAY + 5 * HOUR) == [("any", 9 * DAY + 3 * HOUR)]
    site.run_jobs()
    site.leader = Scheduler()
    late = site.at(11 * DAY + 3 * HOUR + HOUR // 2)
    assert sorted(late) == [("any", 11 * DAY + 3 * HOUR), ("hour", 11 * DAY + 3 * HOUR)]
    site.run_jobs()
    assert len(site.at(12 * DAY + 3 * HOUR + 5 * SECOND)) == 3  # a takeover's seconds are not a missed tick
    listed = {each.name: each for each in site.app.schedules.list()}
    assert listed["none"].left_out == {"missed": 2}


def test_new_and_changed_schedules_do_not_run_at_once(site: Site) -> None:
    site.at(0)
    site.declare(("nightly", cron("0 3 * * *"), note(site).args("a")), at=MONDAY + 4 * HOUR)
    assert site.at(5 * HOUR) == []
    site.declare(("nightly", cron("0 4 * * *"), note(site).args("b")), at=MONDAY + 6 * HOUR)
    assert site.at(6 * HOUR) == site.at(27 * HOUR) == []
    assert site.at(28 * HOUR) == [("b", 28 * HOUR)]


def test_an_old_worker_that_restarts_does_not_bring_its_definition_back(site: Site) -> None:
    old = ("nightly", cron("0 3 * * *"), note(site).args("old"))
    site.declare(old)
    site.at(0)
    new = site.declare(("nightly", cron("0 3 * * *"), note(site).args("new")), at=MONDAY + 1)
    site.declare(old, at=MONDAY + 2)
    assert site.at(3 * HOUR) == [("new", 3 * HOUR)]
    assert new.schedules


def test_what_no_worker_declares_any_more_is_forgotten_after_ten_minutes_while_others_live(site: Site) -> None:
    minute = 60 * SECOND
    site.declare(("old", cron("0 3 * * *"), note(site).args("old")))
    site.at(0)
    assert site.at(HOUR) == []
    assert [each.name for each in site.app.schedules.list()] == ["old"]  # nobody is there
    new = site.declare(("new", cron("0 3 * * *"), note(site).args("new")))
    for at in range(60, 75):
        new.note(MONDAY + at * minute, site.client)
        site.at(at * minute)
    assert [each.name for each in site.app.schedules.list()] == ["new"]


@pytest.mark.parametrize(("days", "is_paused"), [(29, True), (31, False)])
def test_the_pause_of_a_removed_schedule_stays_for_30_days(site: Site, days: int, *, is_paused: bool) -> None:
    site.declare(("old", cron("0 3 * * *"), note(site).args("old")))
    site.app.schedules.pause("old")
    new = site.declare(("new", cron("0 3 1 1 *"), note(site).args("new")))
    for start in (HOUR, days * DAY):
        for at in range(start, start + HOUR // 3, HOUR // 60):
            new.note(MONDAY + at, site.client)
            site.at(at)
    left = [name for name, value, _ in site.client.facts(0)[2] if name.endswith("/old") and value]
    assert sorted(left) == (["schedule-gone/old", "schedule-pause/old"] if is_paused else [])


def test_the_last_schedule_of_an_application_goes_too_when_its_code_has_none(site: Site) -> None:
    minute = 60 * SECOND
    site.declare(("old", cron("0 3 * * *"), note(site).args("old")))
    site.at(0)
    new = site.declare(at=MONDAY + minute)
    for at in range(1, 30):
        new.note(MONDAY + at * minute, site.client)
        site.at(at * minute)
    assert site.app.schedules.list() == []
    assert not [name for name, value, _ in site.client.facts(0)[2] if name.startswith("schedules/") and value]


def test_schedules_of_an_application_that_is_gone_can_be_removed(site: Site) -> None:
    rows = [(name, cron("0 3 * * *"), note(site).args(name)) for name in ("a", "b")]
    site.declare(*rows)
    with pytest.raises(ValueError, match="it is in the code of"):
        site.app.schedules.remove("a")
    for name, _, _ in site.client.facts(0)[2]:
        if name.startswith("schedules-alive/"):
            site.client.set_facts([(name, b"0")])
    site.app.schedules.remove("a")
    assert [each.name for each in site.app.schedules.list()] == ["b"]
    site.declare(*rows)  # the application is back
    assert [each.name for each in site.app.schedules.list()] == ["a", "b"]


@pytest.mark.parametrize(
    ("rows", "why"),
    [
        (None, r"schedules must be rows of \(name, when, task.args"),
        ([("a", cron("@daily"))], r"a schedule must be \(name, when, task.args"),
        ([(5, cron("@daily"), None)], "name must be a text, not 5"),
        ([("a", cron("@daily"), cast("Any", typed).args("x"))], 'cannot schedule "a": cannot send "typed": args'),
        ([("a", "@daily", None)], "it must be due by cron"),
        ([("a", cron("@daily"), None)], "its job must be made by task.args"),
    ],
)
def test_rows_that_make_no_sense_are_refused(rows: Any, why: str) -> None:
    with pytest.raises(TypeError, match=why):
        defined(rows)


def test_a_tick_is_left_out_while_the_last_job_waits_however_long(site: Site) -> None:
    site.declare(
        ("alone", every(hours=1), note(site).args("alone")),
        ("beside", every(hours=1, overlap=True), note(site).args("beside")),
    )
    site.at(0)
    first = site.at(HOUR)
    assert sorted(text for text, _ in first) == ["alone", "beside"]
    assert [text for text, _ in site.at(2 * HOUR)] == ["beside"]
    (alone, _) = site.app.schedules.list()
    assert (alone.left_out, alone.why, alone.last_state) == ({"running": 1}, "running", "queued")
    site.run_jobs()
    assert sorted(text for text, _ in site.at(3 * HOUR)) == ["alone", "beside"]
    assert [text for text, _ in site.at(28 * HOUR)] == ["beside"]
    site.run_jobs()
    assert sorted(text for text, _ in site.at(29 * HOUR)) == ["alone", "beside"]


def test_ticks_of_a_pause_were_not_missed(site: Site) -> None:
    schedules = site.app.schedules
    site.declare(("hourly", cron("0 * * * *"), note(site).args("a")))
    site.at(0)
    facts = site.client.facts(0)[2]
    assert any(name == "tick/hourly" for name, _, _ in facts)
    schedules.pause("hourly")
    assert schedules.list()[0].paused
    (pause,) = [value for name, value, _ in site.client.facts(0)[2] if name == "schedule-pause/hourly"]
    assert pause is not None
    site.client.set_facts([("schedule-pause/hourly", b'{"since":%d,"until":%d}' % (MONDAY, MONDAY + 90 * 60 * SECOND))])
    site.leader = Scheduler()
    assert site.at(HOUR) == site.at(HOUR + HOUR * 3 // 4) == []
    assert site.at(2 * HOUR) == [("a", 2 * HOUR)]


def test_nothing_runs_twice_when_the_clock_is_set_back(site: Site) -> None:
    site.declare(("often", cron("*/10 * * * *", overlap=True), note(site).args("a")))
    site.at(HOUR - 1)
    assert site.at(HOUR) == [("a", HOUR)]
    for minutes in range(31, 61):
        assert site.at(minutes * 60 * SECOND) == []
    assert site.at(HOUR + 10 * 60 * SECOND) == [("a", HOUR + 10 * 60 * SECOND)]


def test_a_clock_that_was_days_ahead_stops_no_schedule(site: Site) -> None:
    site.declare(("hourly", cron("0 * * * *", overlap=True), note(site).args("a")))
    site.at(HOUR)
    assert site.at(9 * DAY) == [("a", 9 * DAY)]
    assert site.at(2 * HOUR + 1) == []
    assert site.at(3 * HOUR) == [("a", 3 * HOUR)]
    site.at(9 * DAY)
    site.leader = Scheduler()
    assert site.at(4 * HOUR + 1) == []
    assert site.at(5 * HOUR) == [("a", 5 * HOUR)]


def test_schedules_are_added_changed_and_removed_while_workers_run(site: Site) -> None:
    schedules = site.app.schedules
    site.declare(("hourly", cron("0 * * * *"), note(site).args("code")))
    site.at(0)
    schedules.add("hourly", cron("30 * * * *"), note(site).args("mine"))
    schedules.add("more", cron("30 * * * *"), note(site).args("more"))
    assert [each.source for each in schedules.list()] == ["added", "added"]
    with pytest.raises(NotFound, match='there is no schedule "hourl"; did you mean "hourly"'):
        schedules.pause("hourl")
    schedules.remove("hourly")
    schedules.remove("more")
    assert [each.source for each in schedules.list()] == ["code"]
    with pytest.raises(ValueError, match="it is in the code of"):
        schedules.remove("hourly")


def test_a_schedule_that_is_removed_and_added_again_is_not_paused(site: Site) -> None:
    schedules = site.app.schedules
    site.declare(("in code", cron("30 * * * *"), note(site).args("a")))
    for name in ("in code", "alone"):
        schedules.add(name, cron("30 * * * *"), note(site).args("a"))
        schedules.run(name)
        schedules.pause(name)
        schedules.remove(name)
    schedules.add("alone", cron("30 * * * *"), note(site).args("a"))
    alone, in_code = schedules.list()
    assert (alone.paused, alone.last_job) == (False, None)
    assert in_code.paused  # it goes on when somebody resumes it


def test_a_schedule_whose_times_are_not_known_here_holds_no_other_up(site: Site) -> None:
    site.declare(("hourly", cron("0 * * * *"), note(site).args("a")))
    stored = [define(name, cron("@daily"), note(site).args(name)) for name in ("zone", "later")]
    stored = [msgspec.structs.replace(each, tz="Mars/Base") for each in stored]
    for each in stored:
        site.app.schedules.store(each)
    assert site.at(0) == []
    assert site.at(HOUR) == [("a", HOUR)]
    site.leader = Scheduler()
    assert site.at(HOUR + 1) == []
    (_, later, zone) = site.app.schedules.list()
    assert (zone.next, zone.left_out) == (None, {"failed": 1})
    assert zone.why == 'failed: there is no time zone "Mars/Base"; write one such as Europe/Berlin'
    assert later.next is None
    assert LateSchedules(site.client).seconds(MONDAY / SECOND + 3600)["zone"] == 3600
    site.app.schedules.store(msgspec.structs.replace(stored[1], tz="Europe/Berlin"))
    site.leader = Scheduler()  # one that knows the zone
    site.run_jobs()
    site.at(2 * HOUR)
    site.run_jobs()
    assert ("later", 23 * HOUR) in site.at(23 * HOUR)


def test_applications_that_share_a_broker_may_have_schedules_of_one_name(site: Site) -> None:
    def deploy(application: str, text: str, queue: str, at: int) -> None:
        job = note(site).options(queue=queue).args(text)
        group = Group("code", application, MONDAY + at, [define("hourly", cron("0 * * * *", overlap=True), job)])
        site.client.set_facts([(f"schedules/{application}/{text}", encode(group))])

    deploy("shop", "shop", "shop", 0)
    site.at(0)
    assert site.at(HOUR) == [("shop", HOUR)]
    site.run_jobs()
    deploy("blog", "blog", "blog", HOUR)
    assert site.at(HOUR + 1) == []
    assert [each.name for each in site.app.schedules.list()] == ["hourly", "shop.hourly"]
    assert sorted(site.at(2 * HOUR)) == [("blog", 2 * HOUR), ("shop", 2 * HOUR)]
    site.run_jobs()
    deploy("blog", "blog, version 2", "posts", 2 * HOUR)  # one application has its newest alone
    deploy("shop_2", "shop, renamed", "shop", 2 * HOUR)
    assert sorted(site.at(3 * HOUR)) == [("blog, version 2", 3 * HOUR), ("shop, renamed", 3 * HOUR)]
    site.run_jobs()
    site.app.schedules.add("hourly", cron("0 * * * *"), note(site).args("added"))
    assert sorted(site.at(4 * HOUR)) == [("added", 4 * HOUR), ("shop, renamed", 4 * HOUR)]


def test_a_tick_is_left_out_while_a_job_runs_that_somebody_has_sent_by_hand(site: Site) -> None:
    site.declare(("hourly", cron("0 * * * *"), note(site).args("a")))
    site.at(SECOND)
    site.app.schedules.run("hourly")
    assert [text for text, _ in site.sent()] == ["a"]
    assert site.at(HOUR) == []
    (listed,) = site.app.schedules.list()
    assert (listed.left_out, listed.why) == ({"running": 1}, "running: the job of leveret schedules run")
    site.run_jobs()
    assert site.at(2 * HOUR) == [("a", 2 * HOUR)]


def test_a_schedule_runs_now_for_any_time(site: Site) -> None:
    site.declare(("nightly", cron("0 3 * * *"), note(site).args("a")))
    site.at(0)
    day = datetime.fromtimestamp(MONDAY / SECOND, UTC)
    job = site.app.schedules.run("nightly", at=day)
    assert site.sent() == [("a", 0)]
    site.run_jobs()
    assert job.state() == "succeeded"
    (listed,) = site.app.schedules.list()
    assert (listed.last, listed.last_job, listed.last_state) == (day, job.id, "succeeded")


def test_the_rows_of_a_table_replace_each_other(site: Site) -> None:
    rows = [("a", cron("0 * * * *"), note(site).args("a")), ("b", cron("0 * * * *"), note(site).args("b"))]
    site.app.rows = lambda: rows
    store_table(site.app, defined(rows), MONDAY, site.client)
    site.at(0)
    assert sorted(site.at(HOUR)) == [("a", HOUR), ("b", HOUR)]
    site.run_jobs()
    store_table(site.app, defined(rows[:1]), site.now, site.client)
    assert site.at(2 * HOUR) == [("a", 2 * HOUR)]
    with pytest.raises(ValueError, match='two schedules "a"'):
        defined([rows[0], rows[0]])


def test_rows_that_are_as_they_were_are_defined_once_and_each_change_counts(site: Site) -> None:
    earlier: dict[str, Any] = {}
    mutable: list[int] = []

    def line_of(*args: Any) -> Any:
        (found,) = defined([("a", cron("0 * * * *"), note(site).args(*args))], earlier)
        return found

    assert line_of("x") is line_of("x")
    assert line_of("y").line != line_of("x").line
    untyped: Any = leveret.App(connection_of(site.app).broker_url()).task(name="any")(lambda value: value)
    lines = []
    for value in (1, True, 1.0, mutable, mutable):
        mutable.append(1)
        (found,) = defined([("a", cron("0 * * * *"), untyped.args(value))], earlier)
        lines.append(found.line)
    assert len(set(lines)) == len(lines)


def test_a_job_that_expires_does_so_from_its_sending_on(site: Site) -> None:
    task = note(site).options(expires=60)
    found = define("a", cron("@daily"), task.args('{"'))
    assert decode_line(found.body(5_000).rstrip(b"\n")).expires_at == 65_000
    assert decode_line(found.body(5_000).rstrip(b"\n")).args == ['{"']


def test_a_ticks_id_has_its_time_and_others_have_none() -> None:
    assert tick_of(message_id("nightly", MONDAY) + "/1") == MONDAY
    assert message_id("nightly", MONDAY) != message_id("weekly", MONDAY)
    assert tick_of("01936c7a-0000-7000-8000-000000000000/1") is None
    assert tick_of("order-17") is None


def test_the_test_engine_runs_the_nightly_report_once() -> None:
    app = leveret.App()
    ticks: list[datetime | None] = []

    @app.task(schedule=[cron("0 3 * * *"), every(days=1)])
    def report() -> None:
        ticks.append(leveret.current_job().tick)

    with Engine(app) as engine:
        assert {each.name for each in app.schedules.list()} == {"report", "report-2"}
        assert engine.advance(86_400).succeeded == 2
        assert engine.advance(timedelta(days=2)).succeeded == 4
        nightly = [tick for tick in ticks if tick is not None and (tick.hour, tick.minute) == (3, 0)]
        assert len(nightly) >= 3


def test_a_worker_in_a_program_keeps_schedules_also_those_added_later() -> None:
    app = leveret.App(f"memory://schedules-{next(numbers)}")
    ran: queue.SimpleQueue[str] = queue.SimpleQueue()

    @app.task
    def note(text: str) -> None:
        ran.put(text)

    with app.worker():
        app.schedules.add("often", every(seconds=0.1), note.args("added"))
        assert ran.get(timeout=60) == "added"
    app.schedule("declared", every(seconds=0.1), note.args("declared"))
    with app, app.worker():
        app.schedules.remove("often")
        while ran.get(timeout=60) != "declared":
            pass


class Table:
    """An application's own table of schedules, and what ran of them."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(keeper, "_STEP", 0.02)
        monkeypatch.setattr(tables, "_EVERY", 0.05)
        self.app = app = leveret.App(f"memory://schedules-{next(numbers)}", schedules=self.read)
        self.calls: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.ran: queue.SimpleQueue[tuple[str, datetime | None]] = queue.SimpleQueue()
        self.answer: Callable[[], list[str]] = lambda: ["first"]

        @app.task
        def note(text: str) -> None:
            self.ran.put((text, leveret.current_job().tick))

        self.note = note
        app.schedule("code", every(seconds=0.1), note.args("code"))

    def read(self) -> list[Any]:
        self.calls.put(None)
        return [(name, every(seconds=0.1), self.note.args(name)) for name in self.answer()]

    def goes_on(self, name: str) -> None:
        """Wait until a schedule has run for a time that is still to come."""
        now = datetime.now(UTC)
        while True:
            ran, tick = self.ran.get(timeout=60)
            if ran == name and tick is not None and tick > now:
                return


def test_the_last_answer_of_a_table_holds_while_its_function_raises(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    table = Table(monkeypatch)

    def fail() -> list[str]:
        raise OSError("the database is away")

    with table.app, table.app.worker():
        table.goes_on("first")
        table.answer = fail
        for _ in range(table.calls.qsize() + 4):  # each call comes after the answer to the one before was taken
            table.calls.get(timeout=60)
        table.goes_on("first")
        table.goes_on("code")
        errors = [record.getMessage() for record in caplog.records if "table of schedules" in record.getMessage()]
        assert errors == [
            "cannot read the application's table of schedules, the last ones stay: OSError: the database is away"
        ]
        table.answer = lambda: ["second"]
        table.goes_on("second")
        assert [each.name for each in table.app.schedules.list()] == ["code", "second"]


def test_a_tables_function_that_hangs_is_called_again_and_holds_nothing_up(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(tables, "_LIMIT", 0.5)
    table = Table(monkeypatch)
    hangs, go_on = threading.Event(), threading.Event()

    def hang() -> list[str]:
        table.answer = lambda: ["second"]
        hangs.set()
        go_on.wait(60)
        return ["late"]

    with table.app, table.app.worker():
        table.goes_on("first")
        table.answer = hang
        assert hangs.wait(60)
        table.goes_on("code")
        table.goes_on("second")
        assert "the function has not answered for" in caplog.text
        go_on.set()
        for _ in range(table.calls.qsize() + 4):
            table.calls.get(timeout=60)
        assert [each.name for each in table.app.schedules.list()] == ["code", "second"]


def test_a_schedule_with_wrong_arguments_stops_the_worker_from_starting() -> None:
    app = leveret.App(f"memory://schedules-{next(numbers)}")

    @app.task
    def note(text: str) -> None: ...

    wrong: Any = note
    app.schedule("wrong", every(seconds=1), wrong.args(1, 2))
    worker = app.worker()
    with pytest.raises(TypeError, match="note"):
        worker.start()
    assert "stopped" in repr(worker)


@pytest.mark.parametrize(
    ("schedule", "error", "why"),
    [
        ("0 3 * * *", TypeError, r"schedule must be cron"),
        (every, TypeError, r"schedule must be cron"),
    ],
)
def test_a_schedule_that_is_none_is_refused_where_it_stands(schedule: Any, error: type[Exception], why: str) -> None:
    app = leveret.App("memory://")
    with pytest.raises(error, match=why):
        app.task(schedule=schedule)(lambda: None)


def test_a_task_that_needs_arguments_cannot_have_a_schedule_of_its_own() -> None:
    app = leveret.App("memory://")
    with pytest.raises(TypeError, match=r'give the parameter a default, or write app\.schedule\("add", when, add'):

        @app.task(schedule=every(seconds=1))
        def add(x: int) -> None: ...


def test_a_tick_that_was_sent_and_not_recorded_is_not_repeated_days_later() -> None:
    app = leveret.App()

    @app.task(schedule=cron("@monthly"))
    def invoice() -> None: ...

    with Engine(app, now=datetime(2027, 1, 31, tzinfo=UTC)) as engine:
        client = connection_of(app).client()
        before = [(name, value) for name, value, _ in client.facts(0)[2] if name.startswith(TICKS)]
        assert engine.advance(timedelta(days=5)).succeeded == 1
        client.set_facts(before)  # as if the only worker had been killed before it recorded the tick
        Scheduler("").step(int(engine.now.timestamp() * SECOND), client)
        assert engine.run_until_idle().succeeded == 0
