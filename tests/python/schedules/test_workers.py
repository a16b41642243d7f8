"""Schedules while workers come and go, are suspended, and find the broker emptied. The test moves the time."""

import json
import threading
import time
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from itertools import count

import leveret
import pytest
from leveret import cron
from leveret._base.clock import told_by
from leveret._base.tick_ids import tick_of
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import Group, checksum, define_line, encode
from leveret.schedules import table as tables
from leveret.schedules.leader import Keeper
from leveret.schedules.scheduler import Scheduler
from leveret.schedules.state import ROLES, SEED
from leveret.schedules.troubles import troubles

MINUTE = 60_000
MONDAY = int(datetime(2027, 1, 4, tzinfo=UTC).timestamp()) * 1000
MINUTELY = cron("* * * * *", overlap=True)
numbers = count(1)


class Connection:
    """A worker's connection, which counts its writes, and can lack the keys and the store as RabbitMQ does."""

    def __init__(self, client, plain):
        self._client, self._plain = client, plain
        self.writes = 0

    def __getattr__(self, name):
        return getattr(self._client, name)

    def abilities(self):
        can = self._client.abilities()
        return can._replace(keeps_results=False, shows_waiting_jobs=False) if self._plain else can

    def set_facts(self, changes):
        self.writes += 1
        self._client.set_facts(changes)


class Site:
    """A broker with the schedules' side of workers."""

    def __init__(self, stack):
        self.stack = stack
        self.url = f"memory://workers-{next(numbers)}"
        self.now = MONDAY + 1000
        stack.enter_context(told_by(lambda: self.now))
        self.app = stack.enter_context(leveret.App(self.url))
        self.client = connection_of(self.app).client()
        self.running = []
        self.seen = set()

    def start(self, schedules=(), *, queue="default", task="note", module="test_workers", table=None, **settings):
        """Start a worker whose code has schedules: their names, or their arguments by name. They use its first task."""
        when = settings.pop("when", MINUTELY)
        app = self.stack.enter_context(leveret.App(self.url, schedules=table, **settings))

        def function(_text): ...

        function.__module__ = module
        note, *_ = [app.task(name=name, queue=queue)(function) for name in task.split()]
        for name in schedules:
            app.schedule(name, when, note.args(schedules[name] if isinstance(schedules, dict) else name))
        connection = Connection(connection_of(app).client(), plain=True)
        keeper = Keeper([app], connection)
        keeper.app, keeper.connection = app, connection
        self.stack.callback(lambda: keeper in self.running and keeper.stop())
        self.running.append(keeper)
        keeper.step()
        return keeper

    def stop(self, keeper):
        self.running.remove(keeper)
        keeper.stop()

    def suspend(self, keeper):
        """Let a worker do nothing, as if it were killed, and its leadership expire."""
        self.running.remove(keeper)
        for role in ("schedules", "schedules/test_workers", "schedules/shop"):
            keeper.connection.stop_leading(role)

    def empty(self):
        self.client.set_facts([(name, None) for name, _, _ in self.client.facts(0)[2]])

    def advance(self, seconds):
        """Let time pass, and return the arguments of the jobs that were sent since the last call."""
        for _ in range(seconds):
            self.now += 1000
            for keeper in self.running:
                keeper.step()
        return self.sent()

    def sent(self):
        found = []
        for stats in self.client.stats(""):
            for message in self.client.browse(stats["queue"], "ready", "", "", 1000)[0]:
                text = json.loads(message["data"])["args"][0]
                key = text, tick_of(message["id"])
                assert key not in self.seen, "a tick was sent twice"
                self.seen.add(key)
                found.append(text)
            self.client.purge(stats["queue"])
        return sorted(found)

    def until(self, condition):
        """Let the workers look, without moving the time, until the threads of their tables have done something."""
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline
            for keeper in self.running:
                keeper.step()
            time.sleep(0.005)

    def listed(self):
        return [each.name for each in self.app.schedules.list()]


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(tables, "_EVERY", 0)
    monkeypatch.setenv("LEVERET_SCHEDULES", "false")  # the tests keep them, not app.worker()
    with ExitStack() as stack:
        yield Site(stack)


@pytest.mark.parametrize("end", [Site.stop, Site.suspend])
@pytest.mark.parametrize("days", [0, 30])
def test_a_removed_or_renamed_schedule_does_not_run_at_the_next_start(site, end, days):
    old = site.start(["kept", "removed", "old name"])
    assert site.advance(61) == ["kept", "old name", "removed"]
    end(site, old)
    site.now += days * 1440 * MINUTE + MINUTE
    site.start(["kept", "new name"])
    assert site.advance(10) == ["kept"]  # its missed tick
    assert site.advance(60) == ["kept", "new name"]
    assert site.listed() == ["kept", "new name"]


def test_a_schedule_that_a_rolling_deployment_renames_runs_under_one_name(site):
    site.start({"old name": "report"})
    site.start({"new name": "report"})
    assert site.advance(61) == ["report"]
    assert site.listed() == ["new name"]


@pytest.mark.parametrize(("end", "seconds"), [(Site.stop, 0), (Site.suspend, 60)])
def test_the_old_version_applies_again_after_a_rollback(site, end, seconds):
    site.start({"report": "old"})
    site.advance(1)
    new = site.start({"report": "new", "more": "more"})
    site.advance(1)
    site.start({"report": "old"})
    assert site.advance(60) == ["more", "new"]
    end(site, new)
    site.advance(seconds)
    assert site.advance(60) == ["old"]


@pytest.mark.parametrize(("leads", "seconds"), [(True, 1), (False, 75)])
def test_the_schedule_of_a_killed_version_stops_sooner_if_its_worker_was_the_leader(site, leads, seconds):
    often = {"when": leveret.every(seconds=1, overlap=True)}
    workers = [site.start(["kept", "removed"][: 1 + is_old], **often) for is_old in (leads, not leads)]
    assert "removed" in site.advance(3)
    site.suspend(workers[not leads])
    site.advance(seconds)
    assert set(site.advance(10)) == {"kept"}


def test_an_application_without_a_worker_sends_nothing_until_it_is_back(site):
    site.start(["post"], name="blog")
    shop = site.start(["order"], name="shop")
    assert site.advance(61) == ["order", "post"]
    site.stop(shop)
    assert site.advance(120) == ["post", "post"]
    assert site.listed() == ["order", "post"]
    site.start(["order"], name="shop")
    assert site.advance(2) == ["order"]


def test_a_part_of_an_application_that_restarts_repeats_no_tick(site):
    site.start(["mail"])
    part = site.start(["report"], task="report", queue="reports")
    assert site.advance(61) == ["mail", "report"]
    site.stop(part)
    site.advance(20)
    site.start(["report"], task="report", queue="reports")
    assert site.advance(20) == []


def test_the_schedules_of_a_worker_that_was_suspended_go_on(site):
    worker = site.start(["report"])
    other = site.start()
    assert site.advance(61) == ["report"]
    site.suspend(worker)
    site.advance(13 * 60)
    assert site.listed() == []
    site.stop(other)
    site.running.append(worker)
    assert site.advance(5) == ["report"]  # its missed tick
    assert site.advance(60) == ["report"]


def test_a_leader_that_was_suspended_repeats_no_tick_of_the_next_one(site):
    first, second = site.start(["report"]), site.start(["report"])
    site.advance(55)
    site.suspend(first)
    assert site.advance(6) == ["report"]
    site.stop(second)
    site.running.append(first)
    assert site.advance(10) == []
    assert site.advance(60) == ["report"]


def test_a_leader_that_is_suspended_while_it_sends_repeats_no_tick(site):
    class Slow(leveret.Middleware):
        def sending(self, _job):
            if not happened:
                happened.append(True)
                site.suspend(first)
                site.advance(5)
                site.stop(second)
                site.running.append(first)

    happened = []
    first, second = (site.start(["report"], middleware=[Slow()]) for _ in range(2))
    assert site.advance(70) == []
    assert len(site.seen) == 1


def test_an_emptied_broker_gets_back_schedules_pauses_and_last_runs(site):
    worker = site.start(["code", "paused"], table=lambda: [("row", MINUTELY, site.app.args("note", "row"))])
    site.start(["other"], name="other")
    site.app.schedules.add("added", MINUTELY, worker.app.args("note", "added"))
    site.app.schedules.pause("paused")
    site.until(lambda: "row" in site.listed())
    assert site.advance(61) == ["added", "code", "other", "row"]
    site.empty()
    assert site.advance(10) == []
    assert {each.name for each in site.app.schedules.list() if each.last} >= {"added", "code", "row"}
    assert site.advance(50) == ["added", "code", "other", "row"]


def test_a_broker_that_is_emptied_in_the_middle_of_a_step_gets_back_added_schedules(site, monkeypatch):
    worker = site.start(["code"])
    site.app.schedules.add("added", MINUTELY, worker.app.args("note", "added"))
    assert site.advance(61) == ["added", "code"]
    step, faults = Scheduler.step, [site.empty]

    def empty_and_step(*arguments):
        while faults:
            faults.pop()()
        return step(*arguments)

    monkeypatch.setattr(Scheduler, "step", empty_and_step)
    assert (site.advance(10), faults) == ([], [])
    assert site.advance(50) == ["added", "code"]


def test_a_suspended_worker_brings_no_removed_schedule_back_to_an_emptied_broker(site):
    worker = site.start(["code"])
    site.app.schedules.add("added", MINUTELY, worker.app.args("note", "added"))
    site.advance(2)
    site.app.schedules.remove("added")
    site.empty()
    site.now += 10 * MINUTE
    assert "added" not in site.advance(61)
    assert site.listed() == ["code"]


def test_a_database_that_is_set_back_repeats_no_tick(site):
    site.start(["report"])
    site.advance(2)
    backup = [(name, value) for name, value, _ in site.client.facts(0)[2]]
    assert site.advance(60) == ["report"]
    site.client.set_facts(backup)
    site.advance(1)
    site.suspend(site.running[0])
    site.start(["report"])
    assert site.advance(10) == []


def test_idle_workers_write_at_most_four_times_a_minute_together(site):
    workers = [site.start(["report"], when=cron("@yearly"), table=list) for _ in range(5)]
    site.advance(60)
    before = sum(each.connection.writes for each in workers)
    site.advance(300)
    assert sum(each.connection.writes for each in workers) - before <= 20


class Rows:
    """An application's table. A text is a row's argument, and an exception is raised in the row's place."""

    def __init__(self, site, **rows):
        self.site, self.rows = site, rows
        self.threads = []

    def __call__(self):
        self.threads.append(threading.current_thread())
        for name, text in self.rows.items():
            if isinstance(text, Exception):
                raise text
            yield name, MINUTELY, text and self.site.app.args("note", text)

    def are(self, **rows):
        """Change the rows, and wait until a worker has taken them."""
        self.rows = rows
        calls = len(self.threads)
        self.site.until(lambda: len(self.threads) > calls + 2)


def test_rows_that_changed_while_no_worker_ran_are_not_sent_as_they_were(site):
    rows = Rows(site)
    site.start(["post"], name="blog")
    worker = site.start(name="shop", table=rows)
    rows.are(deleted="deleted", edited="old")
    assert site.advance(61) == ["deleted", "old", "post"]
    site.stop(worker)
    assert site.advance(60) == ["post"]
    rows.rows = {"away": ConnectionError("no database")}
    site.start(name="shop", table=rows)
    assert site.advance(10) == []
    rows.are(edited="new")
    assert site.advance(1) == ["new"]


def test_a_bad_row_stops_no_other_and_is_named(site):
    rows = Rows(site)
    site.start(name="shop", table=rows)
    rows.are(a="a", invalid=None, b="b", bad=ValueError("31 February"), c="c")
    assert site.advance(61) == ["a", "b"]
    (trouble,) = troubles(site.client)
    assert 'after the row "b"' in trouble
    assert trouble.endswith("ValueError: 31 February (and 1 more invalid rows)")
    metrics = {name: samples for name, _, _, samples in Reader(site.client).read([])}
    assert metrics["leveret_schedule_table_failing"] == [("", {"application": "shop"}, 1)]
    rows.are(a="a", b="b", c="c")
    assert troubles(site.client) == []
    rows.are(b="edited", bad=ValueError("31 February"), c="c")
    assert site.advance(60) == ["c", "edited"]
    assert len(set(rows.threads)) == 1


@pytest.mark.parametrize("bad", [ValueError("31 February"), None], ids=["raises", "invalid"])
@pytest.mark.parametrize("restarts", [1, 2])
def test_a_row_that_could_not_be_read_sends_its_missed_job_when_it_can(site, caplog, bad, restarts):
    rows = Rows(site)
    worker = site.start(name="shop", table=rows)
    rows.are(a="a", b="b", c="c", deleted="deleted")
    assert site.advance(61) == ["a", "b", "c", "deleted"]
    site.stop(worker)
    site.advance(60)
    rows.rows = {"a": "a", "b": bad, "c": "c"}
    sent = []
    for _ in range(restarts):
        if site.running:
            site.stop(worker)
        worker = site.start(name="shop", table=rows)
        rows.are(**rows.rows)
        sent += site.advance(10)
    assert sent == (["a"] if bad else ["a", "c"])
    assert {"a", "b", "c"} <= set(site.listed())
    assert "stay" not in caplog.text
    assert ("the unread rows wait" in troubles(site.client)[0]) == bool(bad)
    rows.are(a="a", b="b", c="c")
    assert site.advance(2) == (["b", "c"] if bad else ["b"])
    assert site.listed() == ["a", "b", "c"]


def test_a_row_that_the_function_skips_before_it_raises_sends_its_missed_job_later(site):
    rows = Rows(site)
    site.start(name="shop", table=rows)
    rows.are(a="a", b="b")
    assert site.advance(61) == ["a", "b"]
    rows.are(b="b", end=ValueError("a: 31 February"))
    assert site.advance(65) == ["b"]
    rows.are(a="a", b="b")
    assert site.advance(2) == ["a"]


def test_a_row_whose_key_cannot_be_computed_stops_no_other(site):
    @site.app.task(ordered=True, key=lambda text: {"a": 1, "c": 3}[text])
    def keyed(text): ...

    site.start(table=lambda: [(text, MINUTELY, keyed.args(text)) for text in "abc"])
    site.until(lambda: troubles(site.client))
    assert site.listed() == ["a", "c"]
    assert 'cannot schedule "b": KeyError' in troubles(site.client)[0]


def test_the_next_worker_keeps_the_rows_while_the_database_is_away(site):
    rows = Rows(site)
    first, _ = (site.start(name="shop", table=rows) for _ in range(2))
    rows.are(a="a")
    site.advance(2)
    rows.are(away=ConnectionError("no database"))
    site.stop(first)
    rows.are(away=ConnectionError("no database"))
    assert site.advance(120) == ["a", "a"]


def test_a_table_whose_connection_stays_broken_gets_a_new_thread(site, monkeypatch):
    monkeypatch.setattr(tables, "_LIMIT", 0.05)
    rows = Rows(site, away=ConnectionError("closed"))
    site.start(table=rows)
    site.until(lambda: len(set(rows.threads)) > 1)


def test_a_worker_without_the_table_leaves_it_to_one_that_has_it(site):
    rows = Rows(site)
    site.start(["code"], name="shop")
    site.start(["code"], name="shop", table=rows)
    rows.are(a="a")
    assert site.advance(61) == ["a", "code"]


def test_the_table_is_read_inside_the_lifespan(site):
    tenant, events = ContextVar("tenant"), []

    @contextmanager
    def lifespan(_app):
        tenant.set("acme")
        events.append("entered")
        yield
        events.append("left")

    worker = site.start(lifespan=lifespan, table=lambda: [(tenant.get(), MINUTELY, site.app.args("note", "a"))])
    site.until(lambda: site.listed() == ["acme"])
    site.stop(worker)
    assert events == ["entered", "left"]


@pytest.mark.parametrize("shared", [{"schedules": ["cleanup"]}, {"table": list}], ids=["name", "table"])
def test_a_second_application_of_the_same_name_is_refused(site, shared):
    def start(who, **settings):
        names = dict.fromkeys(shared.get("schedules", ()), f"{who} cleanup")
        return site.start(names | {who: who}, task=who, queue=who, table=shared.get("table"), **settings)

    start("shop")
    blog = start("blog")
    with pytest.raises(ValueError, match=r"App\(name="):
        site.advance(3)
    site.stop(blog)
    start("blog", name="blog")
    cleanups = ["blog cleanup", "shop cleanup"] if "schedules" in shared else []
    assert site.advance(61) == sorted(["blog", "shop", *cleanups])


def test_applications_with_one_task_in_common_are_two_applications(site):
    site.start(["cleanup"], task="cleanup order", queue="shop")
    site.start(["cleanup"], task="cleanup post", queue="blog")
    with pytest.raises(ValueError, match=r"App\(name="):
        site.advance(3)


@pytest.mark.parametrize(
    "changed",
    [{"queue": "new"}, {"queue": "new", "task": "a b c d"}, {"queue": "new", "task": "a b d"}, {"task": "d e f"}],
    ids=["queues", "queues and a new task", "queues and a renamed task", "tasks"],
)
def test_a_rolling_deployment_may_change_all_queues_or_all_tasks(site, changed, caplog):
    old = site.start({"cleanup": "old"}, task="a b c", table=list)
    site.advance(20)
    site.start({"cleanup": "new"}, **{"task": "a b c", **changed}, table=list)
    assert site.advance(41) == ["new"]
    assert caplog.text.count("App(name=") == 2  # once by each
    site.stop(old)
    assert site.advance(60) == ["new"]


def test_parts_of_an_application_that_share_only_the_table_run_together(site):
    for part in ("mail", "reports"):
        site.start([part], task=part, queue=part, module=f"shop.{part}", table=list)
    assert site.advance(61) == ["mail", "reports"]


@pytest.mark.parametrize(("queue", "sent"), [("shop", ["kept"]), ("blog", ["kept", "removed", "row"])])
def test_an_application_that_gets_its_name_at_an_upgrade_ends_only_its_own_old_schedules(site, queue, sent):
    for key, source, name in (("0123456789abcdef", "code", "removed"), ("table", "table", "row")):
        line = json.dumps({"task": "note", "args": [name], "retry_count": 0}).encode()
        group = Group(source, "test_workers", site.now, [define_line(name, MINUTELY, "note", queue, line)])
        site.client.set_facts([(f"schedules/test_workers/{key}", encode(group))])
    site.start(["kept"], queue="shop", name="shop")
    assert site.advance(61) == sent
    site.app.schedules.remove("row")
    assert "row" not in site.listed()


def test_a_version_with_other_tasks_and_queues_starts_when_the_old_one_has_stopped(site):
    site.suspend(site.start({"cleanup": "old"}, task="old", queue="old"))
    site.start({"cleanup": "new"}, task="new", queue="new")
    assert site.advance(61) == ["new"]


@pytest.mark.parametrize("name", ["", "a/b", "added", 5, "x" * 65])
def test_a_name_that_cannot_be_stored_is_refused(name):
    with pytest.raises(ValueError, match="cannot create an app named"):
        leveret.App(name=name)


@pytest.mark.parametrize("plain", [False, pytest.param(True, marks=pytest.mark.long("waits for a report"))])
def test_no_job_starts_beside_one_that_has_run_for_days_through_takeovers(site, plain):
    app = site.stack.enter_context(leveret.App(site.url))
    began, finish = [], threading.Event()

    @app.task(schedule=cron("* * * * *"))
    def sync():
        began.append(True)
        finish.wait(120)

    def take_over():
        for keeper in list(site.running):
            site.suspend(keeper)
        keeper = Keeper([app], Connection(connection_of(app).client(), plain))
        keeper.connection = connection_of(app).client()
        site.running.append(keeper)

    def step(minutes):
        site.now += minutes * MINUTE
        site.running[0].step()
        return site.app.schedules.list()[0]

    take_over()
    step(0)
    job = step(1).last_job
    take_over()
    assert step(1).last_job == job  # it waits
    with app.worker(threads=2) as worker:
        site.stack.callback(finish.set)
        site.until(lambda: began and (not plain or any(each.running for each in app.workers())))
        for minutes in (1, 3 * 1440):
            take_over()
            assert step(minutes).last_job == job
        finish.set()
        worker.stop()
    assert step(1).last_job != job


@pytest.mark.long("declares 2,000 tasks")
def test_a_small_part_of_a_large_application_is_not_taken_for_another(site):
    tasks = sorted((f"task{number}" for number in range(2000)), key=checksum)
    site.start(["cleanup"], task=" ".join(tasks), queue="all")
    site.start(["cleanup"], task=" ".join(tasks[-3:]), queue="part")
    assert site.advance(61) == ["cleanup"]


def test_applications_with_more_tasks_than_checksums_are_told_apart(site, monkeypatch):
    monkeypatch.setattr("leveret.schedules.declared._MOST_CHECKSUMS", 2)
    site.start(["cleanup"], task="a b c d", queue="shop")
    site.start(["cleanup"], task="e f g h", queue="blog")
    with pytest.raises(ValueError, match=r"App\(name="):
        site.advance(3)


@pytest.mark.parametrize("source", ["code", "table"])
def test_schedules_that_are_too_large_for_one_fact_all_run(site, source):
    texts = {name: name * 300_000 for name in "abcde"}
    if source == "code":
        site.start(texts)
    else:
        rows = Rows(site)
        site.start(table=rows)
        rows.are(**texts)
    assert site.advance(61) == sorted(texts.values())


def test_a_long_error_of_the_table_is_cut(site):
    rows = Rows(site)
    site.start(name="shop", table=rows)
    rows.are(a="a", bad=ValueError("x" * 2_000_000))
    assert site.advance(61) == ["a"]
    (trouble,) = troubles(site.client)
    assert 800 < trouble.count("x") < 1000


def test_only_the_first_leader_chooses_how_the_times_of_every_are_moved(site):
    # Another worker has just become the leader of schedules without an application, and is about to store its seed.
    assert site.client.lead("schedules")
    site.client.set_facts([(ROLES + "schedules", b"another")])
    site.start(["a"])
    site.advance(1)
    assert SEED not in [name for name, _, _ in site.client.facts(0)[2]]
    site.client.set_facts([(SEED, b"chosen")])
    site.client.stop_leading("schedules")
    assert site.advance(60) == ["a"]
    assert [value for name, value, _ in site.client.facts(0)[2] if name == SEED] == [b"chosen"]
