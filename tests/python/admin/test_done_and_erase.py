"""Operators mark dead jobs as done, and erase finished ones: in Python, on the command line and in the dashboard."""

import json
import logging
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import leveret
import leveret.dashboard
import pytest
from leveret._admin.actions import erasing
from leveret._tasks.publishing import connection_of
from leveret.cli import main
from leveret.errors import NotFound
from support.dashboard_requests import ask
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

LATER = 2**44


@dataclass
class Receipt:
    number: int


@pytest.fixture
def app(url):
    with leveret.App(url) as app:

        @app.task(max_retries=0)
        def pay(who: str) -> Receipt:
            raise OSError(f"the bank did not answer for {who}")

        @app.task(max_retries=0)
        def greet(who: str) -> object:
            if who == "nobody":
                raise OSError("there is nobody")
            return leveret.current_job().step("compose", lambda: f"hello {who}")

        yield app


def run(app, task, *names, **options):
    jobs = [app.tasks[task].options(**options).send(name) for name in names]
    app.worker().run_until_idle(PATIENCE)
    return jobs


@pytest.fixture
def cli(url, capsys):
    def command(*words, expect=0):
        capsys.readouterr()
        with pytest.raises(SystemExit) as ended:
            main([*words, "--url", url])
        out, error = capsys.readouterr()
        assert ended.value.code == expect, (out, error)
        return error if expect else json.loads(out) if "--json" in words else out

    return command


@pytest.fixture
def site(app, tmp_path):
    made = leveret.dashboard.site(app, history=tmp_path / "history.db")
    yield made
    made.close()


def test_a_job_that_is_marked_as_done_has_the_result_and_is_not_dead(app):
    (paid,), (greeted,) = run(app, "pay", "ann", id="order-17"), run(app, "greet", "nobody")
    app.mark_done("order-17", Receipt(7))
    app.mark_done(greeted.url_id, {"sum": Decimal("1.10")})
    assert app.job(paid.id, app.tasks["pay"]).result(PATIENCE) == Receipt(7)
    assert app.job(greeted.id).result(PATIENCE) == {"sum": Decimal("1.10")}
    assert (app.find_job(paid.id).state, list(app.jobs(state="dead"))) == ("succeeded", [])


def test_a_job_that_is_marked_as_done_is_listed_although_its_record_was_gone(app, url):
    with leveret.App(url, keep_finished=0) as forgetful:
        forgetful.task(name="greet", max_retries=0)(app.tasks["greet"].__wrapped__)
        (job,) = run(forgetful, "greet", "nobody")
    app.mark_done(job.id, "hello")
    assert [(each.id, each.args) for each in app.jobs(state="succeeded")] == [(job.id, ("nobody",))]


def test_only_a_dead_job_is_marked_and_only_with_a_result_of_its_type(app):
    (dead,), (done,) = run(app, "pay", "ann"), run(app, "greet", "ann")
    queued = app.tasks["pay"].send("bob")
    for wrong in (None, "paid", Receipt("seven")):
        with pytest.raises(TypeError, match='does not fit the task "pay"'):
            app.mark_done(dead.id, wrong)
    for job, state in ((done, "succeeded"), (queued, "queued")):
        with pytest.raises(ValueError, match=f"it is not dead, but {state}"):
            app.mark_done(job.id)
    with pytest.raises(NotFound, match="order-99 as done: it is not among the dead jobs"):
        app.mark_done("order-99")
    assert [app.find_job(job.id).state for job in (dead, done, queued)] == ["dead", "succeeded", "queued"]


def test_a_workflow_goes_on_after_its_dead_payment_is_marked_as_done(app, cli):
    @app.task(max_retries=0)
    def order(who: str) -> int:
        return leveret.current_job().call("pay", app.tasks["pay"].args(who)).number

    with app.worker():
        parent = order.send("ann")
        until(lambda: parent.state() == "dead", "the parent dies of its child's failure")
    (child,) = app.jobs(task="pay", state="dead")
    app.mark_done(child.id, Receipt(7))
    cli("dead", "replay", parent.id, "--queue", "default", "--yes")
    with app.worker():
        assert app.job(parent.id).result(PATIENCE) == 7
    assert app.find_job(child.id).state == "succeeded"


def test_the_command_marks_jobs_after_it_has_checked_the_result_and_asked(app, cli, tmp_path, monkeypatch):
    ann, bob = run(app, "pay", "ann", "bob")
    (tmp_path / "payments.py").write_text(
        "import leveret\napp = leveret.App('memory://')\n@app.task\ndef pay(who: str) -> dict[str, int]: ...\n"
    )
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    words = ("dead", "done", "--queue", "default", "--app", "payments:app", "--contains", "ann")
    assert 'does not fit the task "pay"' in cli(*words, "--yes", expect=2)
    assert "cannot read the result as JSON" in cli(*words, "--result", "paid", "--yes", expect=2)
    words += ("--result", '{\n"number": 7}')
    assert "Cannot mark 1 dead job of default as done without confirmation" in cli(*words, expect=2)
    assert cli(*words, "--yes", "--json") | {"url": ""} == {"url": "", "queue": "default", "matched": 1, "done": 1}
    assert (app.job(ann.id).result(PATIENCE), bob.state()) == ({"number": 7}, "dead")


def test_the_dashboard_marks_a_job_as_done(app, site):
    (job,) = run(app, "pay", "ann")
    body = {"ids": [job.id], "until": LATER}
    assert ask(site, "/act/count", body | {"action": "done"}).json["found"]["count"] == 1
    assert "does not fit" in ask(site, "/act/done", body | {"result": "7"}).json["error"]
    assert ask(site, "/act/done", body | {"result": '{"number": 7}'}).json == {"done": 1}
    assert app.job(job.id, app.tasks["pay"]).result(PATIENCE) == Receipt(7)


def test_a_replay_says_that_it_left_out_a_job_whose_success_is_stored(app, cli, site, tmp_path):
    jobs = run(app, "pay", "ann", "bob", "eve")
    with closing(sqlite3.connect(tmp_path / "jobs.db", isolation_level=None)) as db:
        # A worker that was taken for crashed leaves both a dead record and a success.
        for job in jobs[:2]:
            row = (job.id.removesuffix("/1"), LATER, b'{"line":1,"result":{"number":7}}\n')
            db.execute("INSERT INTO result VALUES(NULL, '', ?, 1, 1, ?, ?)", row)
    assert ask(site, "/act/replay", {"ids": [jobs[0].id], "until": LATER}).json == {"done": 0, "succeeded": 1}
    said = cli("dead", "replay", "--queue", "default", "--task", "pay", "--yes")
    assert said == "default: 1 job will run again; left out 1 that had succeeded\n"
    assert [job.id for job in app.jobs(state="queued")] == [jobs[2].id]


def stored(folder):
    """Return all rows of the broker, without the reports of workers."""
    with closing(sqlite3.connect(folder / "jobs.db")) as db:
        tables = [name for (name,) in db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'")]
        return repr([db.execute(f"SELECT * FROM {name}").fetchall() for name in tables if name != "report"])  # noqa: S608


def test_erased_jobs_leave_nothing_and_the_others_of_their_message_stay(app, tmp_path, monkeypatch):
    monkeypatch.setattr("leveret._base.long_action._LARGEST_PAGE", 2)
    app.tasks["greet"].send_many([("ann@example.com",), ("bob",), ("ann@example.com",)])
    run(app, "pay", "ann@example.com", id="order-17")
    assert "ann@example.com" in stored(tmp_path)
    assert app.erase(contains="ANN@example.com") == 3
    assert "ann@example.com" not in stored(tmp_path)
    (bob,) = app.jobs()
    assert (bob.args, app.job(bob.id).result(PATIENCE), app.find_job("order-17")) == (("bob",), "hello bob", None)


@pytest.mark.parametrize("has_seen_it_done", [False, True])
def test_the_sender_of_an_erased_job_does_not_get_its_error_again(app, has_seen_it_done):
    (job,) = run(app, "pay", "ann")
    assert job.state() == "dead"
    app.mark_done(job.id, Receipt(7))
    if has_seen_it_done:
        assert job.state() == "succeeded"
    app.erase(job.id)
    if has_seen_it_done:
        assert (job.state(), job.result(PATIENCE)) == ("succeeded", Receipt(7))
    else:
        assert job.state() == "unknown"
        with pytest.raises(NotFound, match="was erased"):
            job.result(PATIENCE)


def test_no_replay_is_advised_for_a_dropped_job(app, cli):
    (job,) = run(app, "pay", "ann")
    assert "leveret dead replay" in cli("jobs", "why", job.id)
    cli("dead", "drop", job.id, "--queue", "default", "--yes")
    assert cli("jobs", "why", job.id).endswith("for ann. It was dropped, so it cannot be replayed: send a new job.\n")


def test_named_jobs_that_cannot_be_erased_are_an_error(app, cli):
    ann, bob = run(app, "greet", "ann", "bob")
    queued = app.tasks["greet"].options(id="order-17").send("eve")
    with pytest.raises(ValueError, match=r"the job order-17: only finished jobs .*; 1 other job was erased"):
        app.erase([queued.id, ann.url_id])
    with pytest.raises(NotFound, match="has no finished job with such an id"):
        app.erase("order-99")
    assert "only finished jobs" in cli("jobs", "erase", "order-17", "--yes", expect=2)
    assert "cannot be combined" in cli("jobs", "erase", bob.id, "--task", "greet", "--yes", expect=2)
    assert "Missing JOBs" in cli("jobs", "erase", "--yes", expect=2)
    assert [(job.id, job.state) for job in app.jobs()] == [("order-17", "queued"), (bob.id, "succeeded")]


def test_the_command_erases_what_matches_and_names_unfinished_jobs(app, cli):
    run(app, "greet", "ann", "bob")
    (dead,) = run(app, "pay", "ann", id="order-17")
    queued = app.tasks["greet"].send("ann")
    assert "Cannot erase 2 jobs without confirmation" in cli("jobs", "erase", "--contains", "ann", expect=2)
    assert cli("jobs", "erase", dead.id, "--yes") == "erased 1 job\n"
    answer = cli("jobs", "erase", "--contains", "ann", "--yes", "--json")
    assert (answer["erased"], answer["unfinished"], answer["unknown"]) == (1, [queued.id], [])
    assert cli("jobs", "erase", "--contains", "ann").startswith("erased 0 jobs\nleft 1 job that had not finished")
    assert [(job.args, job.state) for job in app.jobs()] == [(("ann",), "queued"), (("bob",), "succeeded")]


@pytest.mark.parametrize("by", ["the dashboard", "another program"])
def test_the_history_of_the_dashboard_loses_the_errors_of_erased_jobs(app, site, tmp_path, caplog, by):
    def failures():
        return {row["error"].rpartition(" ")[2]: row["count"] for row in ask(site, "/data/overview").json["failures"]}

    run(app, "pay", "annabel", "bob")
    until(lambda: failures() == {"annabel": 1, "bob": 1}, "the history has both errors")
    if by == "the dashboard":
        body = {"filter": {"contains": "annabel"}}
        counted = ask(site, "/act/count", body | {"action": "erase"}).json
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            assert ask(site, "/act/erase", body | {"until": counted["until"]}).json == {"done": 1, "unfinished": 0}
        assert ("erased 1 job" in caplog.text, "annabel" in caplog.text) == (True, False)
    else:
        app.erase(contains="annabel")
    until(lambda: failures() == {"other": 1, "bob": 1}, "one error has gone, and its count stays")
    assert not any(b"annabel" in file.read_bytes() for file in tmp_path.glob("history.db*"))


@pytest.mark.long("waits for three reports of a worker")
def test_the_reports_of_a_running_worker_lose_the_error_of_an_erased_job(app):
    def reported():
        return repr(connection_of(app).client().known("worker", ""))

    with app.worker():
        job = app.tasks["pay"].send("ann@example.com")
        until(lambda: "ann@example.com" in reported(), "the error is reported")
        app.erase(job.id)
        until(lambda: "ann@example.com" not in reported(), "the error is gone")
        assert '"dead":1' in reported()


def test_forgetting_passes_over_jobs_that_cannot_be_erased(app):
    (done,), queued = run(app, "greet", "ann"), app.tasks["greet"].send("bob")
    for id_ in (done.id, queued.id, "order-99"):
        erasing.forget(connection_of(app).client(), id_)
    assert [job.id for job in app.jobs()] == [queued.id]


def test_a_look_up_gets_no_erased_result_from_a_neighbour_in_its_batch(app, cli):
    ann, bob, cem = app.tasks["greet"].send_many([("ann",), ("bob",), ("cem",)])
    app.worker().run_until_idle(PATIENCE)
    neighbour = app.job(ann.id)
    assert neighbour.result(PATIENCE) == "hello ann"
    app.erase(bob.id)
    erased = app.job(bob.id)
    assert erased.state() == "unknown"
    cli("jobs", "erase", cem.id, "--yes")
    until(lambda: app.job(cem.id).state() == "unknown", "the results that `erased` has read are not shared any more")


def test_an_action_leaves_a_value_in_another_case_alone(app):
    greet = app.tasks["greet"]
    jobs = {who: greet.send(who) for who in ("acme", "ACME", "Acme")}
    app.worker().run_until_idle()
    assert len(list(app.jobs(contains="who=ACME"))) == 3
    app.erase(contains="WHO=ACME")
    assert {job.id for job in app.jobs(contains="who=acme")} == {jobs["acme"].id, jobs["Acme"].id}
