"""The dashboard's answers: what it shows, what it changes, whom it refuses, and what it hides."""

from __future__ import annotations

import logging
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import leveret
import leveret.dashboard
import pytest
from leveret._admin.queues.workers import WorkerReport, reports
from leveret._tasks.publishing import connection_of
from leveret.dashboard.history import History, now_ms
from support.dashboard_requests import ask
from support.processes import until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from leveret.dashboard.wsgi import Site

CANARY = "canary-of-no-number"


def make_app(folder: Path) -> leveret.App:
    app = leveret.App(f"sqlite:///{folder}/jobs.db")

    @app.task(max_retries=0)
    def enter(user: str, password: str, *, card: dict[str, str] | None = None) -> str:
        raise PermissionError(f"{user} may not enter with {password!r} and {card}")

    @app.task(queue="quiet")
    def rest(password: str = "") -> int:
        return len(password)

    return app


@pytest.fixture
def app(tmp_path: Path) -> Iterator[leveret.App]:
    with make_app(tmp_path) as made:
        yield made


@pytest.fixture
def site(app: leveret.App, tmp_path: Path) -> Iterator[Site]:
    made = leveret.dashboard.site(app, history=tmp_path / "history.db")
    yield made
    made.close()


def fail(app: leveret.App, *arguments: Any, **more: Any) -> str:
    """Have a job of `enter` die."""
    job = app.send_task("enter", arguments, more)
    app.worker(threads=1).run_until_idle()
    return job.id


def test_a_dead_job_is_seen_replayed_and_dropped(
    app: leveret.App, site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "leveret.dashboard")
    id_ = fail(app, "ann", "x")
    (row,) = ask(site, "/data/jobs?state=dead&task=enter&error=may+not&newer=1h").json["jobs"]
    assert (row["id"], row["queue"], row["state"], row["attempts"]) == (id_, "default", "dead", 1)
    assert row["error"] == "PermissionError: ann may not enter with 'x' and None"
    job = ask(site, f"/data/job?id={quote(id_)}").json
    assert "in enter" in job["attempts"][0]["traceback"]
    assert type(job["attempts"][0]["time"]) is int
    counted = ask(site, "/act/count", {"action": "replay", "filter": {"task": "enter"}, "ids": None}).json
    assert counted["found"] == {"count": 1, "more": False}
    later = fail(app, "bob", "x")
    sent = {"filter": {"task": "enter"}, "ids": None, "until": counted["until"]}
    assert ask(site, "/act/replay", sent).json == {"done": 1}
    assert [each["id"] for each in ask(site, "/data/jobs?state=dead").json["jobs"]] == [later]
    sent = {"filter": {}, "ids": [later], "until": counted["until"] + 60_000}
    assert ask(site, "/act/drop", sent).json == {"done": 1}
    assert ask(site, "/data/jobs?state=dead").json["jobs"] == []
    assert [record.getMessage() for record in caplog.records if record.name == "leveret.dashboard"] == [
        "somebody at 127.0.0.1 replayed 1 dead job: task enter",
        f"somebody at 127.0.0.1 dropped 1 dead job: id {later}",
    ]


def test_a_waiting_job_says_why_and_can_be_cancelled(app: leveret.App, site: Site) -> None:
    job = app.send_task("rest")
    assert "quiet" in ask(site, f"/data/job?id={quote(job.id)}&queue=quiet").json["why"]
    overview = ask(site, "/data/overview").json
    assert overview["health"]["level"] == "bad"
    assert "1 job is queued" in overview["health"]["text"]
    assert ask(site, "/act/cancel", {"id": job.id, "queue": "quiet"}).json == {"state": "cancelled"}
    assert ask(site, f"/data/job?id={quote(job.id)}").json["state"] == "cancelled"


def test_jobs_that_are_due_later_are_no_backlog(app: leveret.App, site: Site) -> None:
    app.send_task("rest", delay=3600)
    overview = ask(site, "/data/overview").json
    assert overview["queues"][0]["delayed"] == 1
    assert overview["chart"]["waiting"][-1] == 0


def test_a_queue_has_one_name_whatever_the_broker_calls_its_parts(app: leveret.App, site: Site) -> None:
    @app.task(max_retries=0, queue="books", ordered=True, key=str)
    def book(n: int) -> None:
        raise ValueError(n)

    @app.task(max_retries=0, queue="books", shards=3)
    def count(n: int) -> None:
        raise ValueError(n)

    jobs = [book.send(1), *count.send_many((n,) for n in range(4)), count.options(priority="high").send(5)]
    with app.worker(threads=2):
        until(lambda: {job.state() for job in jobs} == {"dead"}, "all have failed")
        until(lambda: len(ask(site, "/data/workers").json["workers"]) == 1, "the worker is shown")
        assert ask(site, "/data/workers").json["workers"][0]["queues"].count("books") == 1
    listed = ask(site, "/data/jobs?queue=books").json["jobs"]
    assert len(listed) == len(jobs)
    assert {job["queue"] for job in listed} == {"books"}
    for job in jobs:
        shown = ask(site, f"/data/job?id={quote(job.id)}&queue=books").json
        assert (shown["queue"], shown["state"]) == ("books", "dead")
        assert shown["why"].endswith(" --queue books")
        sent = {"filter": {"queue": "books"}, "ids": [job.id], "until": now_ms()}
        assert ask(site, "/act/replay", sent).json == {"done": 1}


def test_a_queue_is_paused_and_resumed(app: leveret.App, site: Site) -> None:
    app.send_task("rest")
    until_ = 4_102_444_800_000
    assert ask(site, "/act/pause", {"queue": "quiet", "until": until_}).json == {}
    (row,) = ask(site, "/data/queues").json["queues"]
    assert (row["queue"], row["ready_jobs"], row["paused"], row["paused_until"]) == ("quiet", 1, True, until_)
    assert ask(site, "/act/resume", {"queue": "quiet"}).json == {}
    assert ask(site, "/data/queues").json["queues"][0]["paused"] is False


def test_schedules_run_and_pause(app: leveret.App, site: Site) -> None:
    app.schedules.add("nightly", leveret.every(hours=5), app.tasks["rest"].args())
    assert ask(site, "/act/schedule", {"name": "nightly", "do": "run"}).status == 200
    assert ask(site, "/act/schedule", {"name": "nightly", "do": "pause"}).status == 200
    (row,) = ask(site, "/data/schedules").json["schedules"]
    assert (row["name"], row["when"], row["paused"]) == ("nightly", "every 5 h", True)
    assert ask(site, "/data/jobs?queue=quiet").json["found"]["count"] == 1
    assert ask(site, "/act/schedule", {"name": "no", "do": "run"}).status == 404


def test_workers_are_shown_with_what_they_run(app: leveret.App, site: Site) -> None:
    with app.worker(threads=2):
        until(lambda: bool(ask(site, "/data/workers").json["workers"]), "a worker reports")
        (worker,) = ask(site, "/data/workers").json["workers"]
    assert worker["threads"] == 2
    assert worker["running"] == []
    assert not {"measures", "key"} & worker.keys()


def remember_failure(path: Path, error: str) -> None:
    """Write a failure into a history, as a worker reports it."""
    now = now_ms()
    failure = {"job": "x", "task": "enter", "queue": "default", "time": now, "error": error, "last": True}
    measures = {"tasks": {}, "queues": {}, "failures": [failure]}
    history = History(path)
    history.add([WorkerReport("w", now, started=now - 1000, measures=measures)], 0, now)
    history.close()


ROUTES = ("about", "overview", "queues", "jobs", "jobs?state=dead", "workers", "schedules")


@pytest.mark.parametrize("knows_tasks", [True, False])
def test_hidden_arguments_are_in_no_answer(tmp_path: Path, knows_tasks: bool) -> None:  # noqa: FBT001
    with make_app(tmp_path) as app:
        dead = [
            fail(app, "ann", CANARY),
            fail(app, "ann", password=CANARY),
            fail(app, "ann", "x", card={"Number": CANARY}),
            app.tasks["enter"].options(headers={"token": CANARY}).send("ann", CANARY).id,
        ]
        fail(app, "ann", "x")
        waiting = app.send_task("rest", (CANARY,))
        shown = app if knows_tasks else leveret.App(connection_of(app).broker_url())
        remember_failure(tmp_path / "h.db", f"PermissionError: ann may not enter with {CANARY}")
        site = leveret.dashboard.site(shown, history=tmp_path / "h.db", hide=["PASSWORD", "number", "token"])
        paths = [*ROUTES, *(f"job?id={quote(id_)}" for id_ in [*dead, waiting.id])]
        bodies = {path: ask(site, f"/data/{path}") for path in paths}
        assert {path: answer.status for path, answer in bodies.items() if answer.status != 200} == {}
        assert [path for path, answer in bodies.items() if CANARY in answer.body.decode()] == []
        job = bodies[f"job?id={quote(dead[0])}"].json
        assert job["arguments"] == (["ann", "(hidden)"] if knows_tasks else ["(hidden)", "(hidden)"])
        assert "PermissionError" in job["error"]
        errors = {(each["error"], each["search"]) for each in bodies["overview"].json["failures"]}
        assert errors == {("PermissionError: (hidden)", "PermissionError: ")}
        site.close()
        # Without hiding it is in the answers, so that the test can see it.
        site = leveret.dashboard.site(app, history=tmp_path / "h.db")
        assert CANARY in ask(site, f"/data/job?id={quote(dead[0])}").body.decode()
        site.close()


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("127.0.0.1:8580", 200),
        ("localhost", 200),
        ("LocalHost:1", 200),
        ("[::1]:8580", 200),
        ("192.168.1.7:8580", 200),
        ("jobs.example.com", 200),
        ("jobs.example.com.:443", 200),
        ("evil.example.com", 403),
        ("jobs.example.com.evil.org", 403),
        ("localhost.evil.org", 403),
        ("127.0.0.1.evil.org", 403),
        ("127.0.0.1:8580@evil.org", 403),
        ("", 403),
        ("[::1", 403),
        ("127.0.0.1:x", 403),
    ],
)
def test_only_known_hosts_get_an_answer(app: leveret.App, tmp_path: Path, host: str, status: int) -> None:
    site = leveret.dashboard.site(app, history=tmp_path / "h.db", allow_hosts=["jobs.example.com"])
    for path in ("/", "/data/about"):
        answer = ask(site, path, HTTP_HOST=host)
        assert answer.status == status
        assert status == 200 or "--allow-host" in answer.json["error"]
    site.close()


@pytest.mark.parametrize(
    ("environ", "status"),
    [
        ({}, 200),
        ({"HTTP_SEC_FETCH_SITE": ""}, 200),  # no browser
        ({"HTTP_SEC_FETCH_SITE": "", "HTTP_ORIGIN": "http://127.0.0.1:8580"}, 200),
        ({"HTTP_SEC_FETCH_SITE": "", "HTTP_ORIGIN": "http://127.0.0.1:9999"}, 403),
        ({"HTTP_SEC_FETCH_SITE": "", "HTTP_ORIGIN": "null"}, 403),
        ({"HTTP_SEC_FETCH_SITE": "cross-site", "HTTP_ORIGIN": "http://127.0.0.1:8580"}, 403),
        ({"HTTP_SEC_FETCH_SITE": "same-site"}, 403),
        ({"HTTP_X_LEVERET": ""}, 403),
        ({"CONTENT_TYPE": "text/plain"}, 415),
        ({"HTTP_HOST": "evil.example.com", "HTTP_ORIGIN": "http://evil.example.com"}, 403),
    ],
)
def test_actions_of_other_sites_are_refused(app: leveret.App, site: Site, environ: dict[str, str], status: int) -> None:
    app.send_task("rest")
    answer = ask(site, "/act/pause", {"queue": "quiet"}, **environ)
    assert answer.status == status, answer.body
    assert ask(site, "/data/queues").json["queues"][0]["paused"] is (status == 200)


@pytest.mark.parametrize(
    "environ",
    [
        {"REMOTE_ADDR": "10.0.0.7"},
        {"HTTP_X_FORWARDED_FOR": "10.0.0.7"},
        {"HTTP_FORWARDED": "for=x"},
        {"REMOTE_ADDR": ""},
    ],
)
def test_without_a_login_only_this_machine_gets_data(site: Site, environ: dict[str, str]) -> None:
    answer = ask(site, "/data/about", **environ)
    assert answer.status == 403
    assert "--user" in answer.json["error"]


def test_read_only_refuses_all_changes(app: leveret.App, tmp_path: Path) -> None:
    site = leveret.dashboard.site(app, history=tmp_path / "h.db", read_only=True)
    for name in ("replay", "drop", "cancel", "pause", "resume", "schedule"):
        answer = ask(site, f"/act/{name}", {"queue": "quiet", "id": "x", "name": "x", "until": 1})
        assert (answer.status, "--read-only" in answer.json["error"]) == (403, True)
    assert ask(site, "/data/about").json["read_only"] is True
    site.close()


def test_the_site_that_mounts_it_names_the_user(
    app: leveret.App, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "leveret.dashboard")
    site = leveret.dashboard.site(app, history=tmp_path / "h.db", user=lambda environ: environ.get("site.user"))
    assert ask(site, "/data/about").status == 403
    assert ask(site, "/data/about", **{"site.user": "ann"}).json["user"] == "ann"
    assert ask(site, "/act/pause", {"queue": "quiet"}, **{"site.user": "ann", "REMOTE_ADDR": "10.0.0.7"}).status == 200
    assert caplog.messages == ["ann paused the queue quiet"]
    site.close()


def test_answers_have_tags_and_headers_that_protect(site: Site) -> None:
    first = ask(site, "/")
    assert b"<html" in first.body.lower()
    assert "default-src 'none'" in first.headers["Content-Security-Policy"]
    assert "frame-ancestors 'none'" in first.headers["Content-Security-Policy"]
    assert first.headers["X-Content-Type-Options"] == "nosniff"
    again = ask(site, "/", HTTP_IF_NONE_MATCH=first.headers["ETag"])
    assert (again.status, again.body) == (304, b"")
    assert ask(site, "", SCRIPT_NAME="/tools/jobs").headers["Location"] == "jobs/"


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("/nothing", 404),
        ("/../site.py", 404),
        ("/data/nothing", 404),
        ("/data/jobs?state=happy", 400),
        ("/data/jobs?colour=red", 400),
        ("/data/jobs?newer=soon", 400),
        ("/data/jobs?after=x", 400),
        ("/data/jobs?queue=nowhere", 404),
        ("/data/job", 400),
        ("/data/job?id=01936c7a-0000-7000-8000-000000000000/1", 404),
        ("/data/overview?span=year", 400),
    ],
)
def test_bad_requests_get_a_sentence(site: Site, path: str, status: int) -> None:
    answer = ask(site, path)
    assert answer.status == status, answer.body
    assert len(answer.json["error"]) > 10


@pytest.mark.parametrize(
    ("name", "body", "status"),
    [
        ("nothing", {}, 404),
        ("replay", {"filter": {}, "ids": None}, 400),
        ("replay", {"filter": {}, "ids": [], "until": 1}, 400),
        ("replay", {"filter": {"queue": 3}, "ids": None, "until": 1}, 400),
        ("count", {"action": "run"}, 400),
        ("cancel", {}, 400),
        ("pause", {"queue": ""}, 400),
        ("pause", {"queue": "a b\n"}, 400),
        ("pause", {"queue": "quiet", "until": 1}, 400),
        ("pause", {"queue": "quiet", "until": 10**30}, 400),
        ("schedule", {"name": "x", "do": "dance"}, 400),
        ("login", {"user": "a", "password": "b"}, 404),
        ("pause", [], 400),
    ],
)
def test_bad_actions_get_a_sentence(site: Site, name: str, body: object, status: int) -> None:
    answer = ask(site, f"/act/{name}", body)
    assert answer.status == status, answer.body
    assert len(answer.json["error"]) > 10


def test_a_dead_job_of_which_only_the_result_is_left_has_a_page(app, site):
    id_ = fail(app, "ann", "x")
    connection_of(app).client().purge("default.dead")
    job = ask(site, f"/data/job?id={quote(id_)}").json
    assert (job["state"], job["reason"], job["attempts"]) == ("dead", "exception", [])


def test_one_slow_look_does_not_hide_a_new_worker_but_two_spare_the_broker(app, site, monkeypatch):
    passed = []
    monkeypatch.setattr("leveret.dashboard.cache.time", SimpleNamespace(monotonic=lambda: sum(passed)))
    monkeypatch.setattr("leveret.dashboard.poller.reports", lambda client: passed.append(4) or reports(client))
    monkeypatch.setattr("leveret.dashboard.poller.Watch.start", lambda _: None)

    def said_later():
        passed.append(2)
        return ask(site, "/data/overview").json["health"]["text"]

    assert "No worker is running" in said_later()
    with app.worker():
        until(lambda: reports(connection_of(app).client()), "the worker has reported")
        assert "All is well" in said_later()
    said_later()
    assert passed == [2, 4, 2, 4, 2]
