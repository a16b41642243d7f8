"""Finding jobs by their arguments in all states: `App.jobs`, `leveret jobs list` and the pages of a search."""

import json
import time

import leveret
import pytest
from leveret._admin.actions.dead_jobs import Selection
from leveret._admin.jobs import search
from leveret._admin.jobs.search import Filter, find_jobs
from leveret._tasks.publishing import connection_of
from leveret.cli import main

pytestmark = pytest.mark.more

BROKERS = pytest.mark.parametrize("app", ["sqlite", "postgresql", "memory"], indirect=True)


@pytest.fixture
def app(request, url_on):
    with leveret.App(url_on(getattr(request, "param", "sqlite"))) as app:
        app.broken = True

        @app.task(max_retries=1, backoff=(0.001, 0.001))
        def ship(order: int, to: str = "") -> int:
            if (to == "nowhere" and app.broken) or (to == "again" and leveret.current_job().retry_count == 0):
                raise LookupError(to)
            return order

        @app.task(queue="mail")
        def greet(name: str) -> None: ...

        yield app


def run(app):
    app.worker(threads=1).run_until_idle(60)


def orders(app, **meant):
    return [job.args[0] for job in app.jobs(**meant)]


def listed(app, capsys, *words):
    with pytest.raises(SystemExit, match="0"):
        main(["jobs", "list", "--url", app.url, *words])
    return capsys.readouterr().out


@BROKERS
def test_an_argument_finds_its_jobs_in_all_states(app):
    ship = app.tasks["ship"]
    done = ship.send_many((order, "Ann") for order in range(904_700, 904_720))[11]
    dead, retried = ship.send(904_711, "nowhere"), ship.send(904_711, to="again")
    expired = ship.options(expires=0.001).send(904_711)
    ship.options(ignore_result=True).send(904_711)
    time.sleep(0.002)
    run(app)
    queued, scheduled = ship.send(904_711), ship.options(delay=3600).send(904_711)
    found = list(app.jobs(contains="904711"))
    assert [(job.id, job.state) for job in found[:3]] == [
        (queued.id, "queued"),
        (scheduled.id, "scheduled"),
        (dead.id, "dead"),
    ]
    assert sorted((job.id, job.state) for job in found[3:]) == sorted(
        [(done.id, "succeeded"), (retried.id, "succeeded"), (expired.id, "expired")]
    )
    assert found[3:] == [app.find_job(job.id) for job in found[3:]]
    assert [job.id for job in app.jobs(state="expired")] == [expired.id]


@BROKERS
def test_a_text_is_found_only_in_arguments_in_upper_and_lower_case(app):
    names = ["Ann", "MÜLLER", "李雷", 'say "hi"\\', "100%_a", "a\tb", "bob@example.com"]
    for name in names:
        app.tasks["greet"].options(headers={"by": "eve"}).send(name)
    app.tasks["ship"].send(1, "Ann")
    run(app)
    for name in names:
        assert orders(app, contains=name.swapcase(), task="greet") == [name]
    for text in ("greet", "eve", "mail", "retry_count", "1%a", "A_n", "'; --", "\0", "\udc80", "x" * 100_000):
        assert orders(app, contains=text) == []
    assert orders(app, contains="ann", queue="default") == orders(app, task="ship") == [1]


@BROKERS
def test_pages_have_each_finished_job_once_and_the_newest_first_while_more_finish(app):
    ship = app.tasks["ship"]
    for first in range(0, 16, 4):  # more bytes than a store reads for a page
        ship.send_many([(first, "x" * 800_000), *((order, "") for order in range(first + 1, first + 4))])
        run(app)
    assert orders(app, state="succeeded") == list(range(15, -1, -1))
    found, after = [], ""
    while after is not None:
        page = find_jobs(connection_of(app).client(), Filter(states=["succeeded"]), 7, after)
        found += [job.arguments[0] for job in page.jobs]
        after = page.next
        ship.send(-1)
        run(app)
    assert found == list(range(15, -1, -1))


def test_a_search_that_runs_out_of_time_goes_on_where_it_ended(app, monkeypatch, capsys):
    monkeypatch.setattr(search, "_AT_LEAST", 1)
    monkeypatch.setattr("leveret.cli.jobs._PAUSE", 0)
    for order in range(8):
        app.tasks["ship"].send(order, "wanted" if order in {0, 7} else "x" * 800_000)
        run(app)
    pages, after = [], ""
    while after is not None:
        page = find_jobs(connection_of(app).client(), Filter(contains="wanted"), 50, after, patience=0)
        pages.append([job.arguments[0] for job in page.jobs])
        after = page.next
    assert pages == [[7], [], [0]]
    assert listed(app, capsys, "--contains", "wanted").count("arguments") == 2, "a table for each match"
    cut = listed(app, capsys, "--contains", "wanted", "--patience", "0")
    assert cut.count("wanted") == 1
    assert "stopped after the newest finished jobs" in cut
    with pytest.raises(ValueError, match="cannot go on after"):
        find_jobs(connection_of(app).client(), Filter(states=["succeeded"]), after='["finished","","x","",0]')


@BROKERS
def test_a_job_that_was_replayed_or_whose_id_was_used_again_is_found_once(app):
    ship = app.tasks["ship"]
    ship.send_many([(1, "nowhere"), (2, "again"), (3, "")])
    for order in (4, 5):
        ship.options(id="order").send(order)
        run(app)
    app.broken = False
    assert Selection(connection_of(app).client(), Filter()).run_again() == 1
    run(app)
    assert sorted(orders(app)) == [1, 2, 3, 5]
    assert [job.id for job in app.jobs(contains="5")] == ["order"]
    assert ship.options(id="order").send(6).cancel()
    assert orders(app, state="cancelled") == [6]
    assert sorted(orders(app)) == [1, 2, 3, 6]


@BROKERS
def test_jobs_that_are_cancelled_while_they_wait_are_found_as_cancelled(app):
    ship = app.tasks["ship"]
    alone, unrecorded = ship.options(delay=3600).send(4711, "Ann"), ship.options(ignore_result=True).send(4712)
    shared = ship.send_many([(4713,), (4714,)])
    assert [job.cancel() for job in (alone, unrecorded, shared[0])] == [True] * 3
    assert orders(app, state="queued") == [4714]
    for last in ("queued", "succeeded"):
        found = sorted((job.args[0], job.state) for job in app.jobs(contains="471"))
        assert found == [(4711, "cancelled"), (4713, "cancelled"), (4714, last)]
        assert app.find_job(alone.id)[1:5] == ("ship", "default", "cancelled", (4711, "Ann"))
        assert app.find_job(shared[0].id)[1:5] == ("ship", "default", "cancelled", (4713,))
        run(app)


@pytest.mark.parametrize("broker", ["sqlite", "postgresql", "memory"])
def test_a_cancellation_keeps_no_arguments_if_the_app_keeps_none(url_on, broker):
    with leveret.App(url_on(broker), keep_finished=0) as app:
        job = app.send_task("ship", (4711,), queue="default")
        assert job.cancel()
        assert app.find_job(job.id)[3:5] == ("cancelled", ())


def test_a_name_and_a_value_find_only_that_argument(app, capsys):
    ship = app.tasks["ship"]
    ship.send_many([(4711, "ΚΩΝΣΤΑΝΤΙΝΟΣ"), (14711, "a=b"), (1, "4711")])
    ship.send(order=4711, to="Ann")
    app.send_task("unknown", (2, {"lines": [{"order": 4711}]}), queue="other")
    for _ in ("waiting", "finished"):
        assert len(list(app.jobs(contains="order=4711"))) == 3
        assert [len(list(app.jobs(task=ship, contains=text))) for text in ('to = "ann"', "to=ANN", "to=An")] == [
            1,
            1,
            0,
        ]
        assert orders(app, contains="a=b") == [14711]
        assert orders(app, contains="ΚΩΝΣ") == [4711]
        without_app = json.loads(listed(app, capsys, "--contains", "order=4711", "--json"))["jobs"]
        assert len(without_app) == 4
        run(app)


def test_the_command_lists_finished_jobs_only_if_asked(app, capsys):
    jobs = app.tasks["ship"].send_many((order,) for order in range(4710, 4715))
    run(app)
    assert listed(app, capsys).startswith("no jobs")
    (job,) = json.loads(listed(app, capsys, "--state", "succeeded", "--contains", "4711", "--json"))["jobs"]
    assert (job["id"], job["state"], job["task"], job["arguments"]) == (jobs[1].id, "succeeded", "ship", [4711])
    assert job["started"] <= job["finished"] == job["time"]
    table = listed(app, capsys, "--contains", "4711")
    assert jobs[1].id in table
    assert time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(job["time"] // 1000)) in table
    assert listed(app, capsys, "--contains", "4711", "--older", "1h").startswith("no such jobs")
    assert "more than these 2 finished jobs" in listed(app, capsys, "--state", "succeeded", "--limit", "2")


def test_the_commands_that_change_jobs_choose_them_by_an_argument(app):
    ship = app.tasks["ship"]
    ship.send_many([ship.args(1, "nowhere"), ship.args(order=2, to="nowhere")])
    run(app)
    ship.send_many([ship.args(order=2, to="Ann"), ship.args(3, "Ann")])
    for words in (["dead", "drop"], ["jobs", "cancel-all"]):
        with pytest.raises(SystemExit, match="0"):
            main([*words, "--queue", "default", "--contains", "order=2", "--yes", "--url", app.url])
    assert (orders(app, state="dead"), orders(app, state="queued")) == ([1], [3])


def test_wrong_arguments_are_refused_at_the_call(app):
    with pytest.raises(ValueError, match="cannot list jobs that are 'done': use queued"):
        app.jobs(state="done")
    with pytest.raises(TypeError, match="contains must be a str, not int"):
        app.jobs(contains=4711)


@pytest.mark.nightly("runs a million jobs")
@pytest.mark.parametrize("app", ["sqlite", "postgresql"], indirect=True)
def test_the_oldest_of_a_million_finished_jobs_is_found(app):
    app.tasks["ship"].send_many((order,) for order in range(10**15, 10**15 + 1_000_000))
    app.worker().run_until_idle(600)
    assert orders(app, contains=str(10**15)) == [10**15]
