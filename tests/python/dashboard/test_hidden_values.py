"""`--hide` leaves no hidden value in any answer, also none of another job."""

import json
from contextlib import closing
from dataclasses import dataclass
from typing import Literal
from urllib.parse import urlencode

import leveret
import leveret.dashboard
import pytest
from leveret._core import Envelope
from leveret._tasks.publishing import connection_of
from leveret.celery import Celery
from support.dashboard_requests import ask
from support.processes import leveret as run
from support.processes import until

SECRET = "Canary"  # noqa: S105


@dataclass
class Login:
    user: str
    token: str = ""


@pytest.fixture
def app(tmp_path):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        yield app


def answers(app, folder, ids, hide=()):
    """Return all that the dashboard shows of some jobs, by question."""
    questions = [(name, {}) for name in ("overview", "workers", "jobs", "causes", "limits")]
    questions += [
        ("jobs", {"state": "succeeded"}),
        *((name, {"id": each}) for each in ids for name in ("job", "steps")),
    ]
    found = {}
    with closing(leveret.dashboard.site(app, history=folder / f"history{len(hide)}.db", hide=hide)) as site:
        for name, query in questions:
            answer = ask(site, path := f"/data/{name}?{urlencode(query)}")
            assert answer.status == 200, answer.body
            found[path] = answer.json
            groups = [step["group"]["id"] for step in answer.json.get("steps", ()) if "group" in step]
            questions += [("children", {"group": group}) for group in groups]
        for guess in ("error", "contains") if hide else ():
            assert ask(site, f"/data/jobs?{guess}={SECRET}").json["jobs"] == []
    return found


def check_hidden(app, folder, *ids, hide=("token",)):
    assert SECRET in json.dumps([*answers(app, folder, ids).values()])
    found = answers(app, folder, ids, hide)
    assert {path: answer for path, answer in found.items() if SECRET in json.dumps(answer)} == {}
    return found


@pytest.mark.parametrize("knows_tasks", [True, False])
@pytest.mark.parametrize("how", ["raise", "each", "result"])
def test_a_job_of_a_batch_task_does_not_show_its_neighbours(app, tmp_path, how, knows_tasks):
    @app.batch_task(size=2, wait=60, max_retries=1, backoff=lambda _: 3600)
    def log_in(logins: list[Login]) -> list[str]:
        if how == "raise":
            raise ValueError(logins)
        return [ValueError(logins) if how == "each" else str(logins) for _ in logins]

    job, _ = log_in.send_many([(Login("ann"),), (Login("bob", SECRET),)])
    app.worker().run_until_idle(60)
    with app if knows_tasks else leveret.App(connection_of(app).broker_url()) as shown:
        check_hidden(shown, tmp_path, job.id)


def test_the_key_of_a_limit_is_no_part_of_a_hidden_argument(app, tmp_path):
    @app.batch_task(size=1, limit=leveret.at_most(1, per=3600, key="user"))
    def log_in(logins: list[Login]) -> None: ...

    jobs = log_in.send_many([(Login(SECRET),)] * 2)
    app.worker().run_until_idle(60)
    check_hidden(app, tmp_path, jobs[1].id, hide=["logins"])


@pytest.mark.parametrize("where", ["argument", "field", "header", "number"])
@pytest.mark.parametrize(
    "key", [SECRET + "-7", f"https://api.test/?key={SECRET}-7", "x" * 194 + SECRET + "-7"], ids=len
)
def test_the_key_of_a_limit_does_not_show_a_hidden_value_within_it(app, tmp_path, where, key):
    @app.task(name="fetch", limit=leveret.at_most(1, per=3600, key="url"))
    def fetch(url: str, token: str = "", login: Login | None = None) -> None: ...

    token = SECRET + "-7"
    arguments = (key, token if where == "argument" else "", Login("ann", token) if where == "field" else None)
    if where == "number":
        app.set_limit("fetch", 2, key=key)
    else:
        fetch.options(headers={"token": token} if where == "header" else {}).send_many([arguments] * 2)
    fetch.send_many([("harmless", token)] * 2)
    app.worker().run_until_idle(60)
    assert {each["key"] for each in check_hidden(app, tmp_path)["/data/limits?"]["limits"]} == {"harmless", "(hidden)"}


@pytest.mark.parametrize("text", ["{}", "{}: refused", "eyJhbGci.eyJzdWIi.{}"])
def test_the_start_of_a_rejection_is_not_taken_for_a_type(app, tmp_path, text):
    @app.task
    def log_in(token: str) -> None:
        leveret.current_job().step("first", int)
        raise leveret.Reject(text.format(token))

    job = log_in.send(SECRET)
    app.worker().run_until_idle(60)
    check_hidden(app, tmp_path, job.id)


def test_errors_do_not_show_arguments_that_a_retry_has_replaced(app, tmp_path):
    @app.task
    def log_in(token: str) -> None:
        try:
            raise PermissionError(token)  # noqa: TRY301
        except PermissionError:
            raise leveret.RetryAfter(3600, log_in.args("next"))  # noqa: B904 - as people write it

    job = log_in.send(SECRET)
    app.worker().run_until_idle(60)
    assert app.find_job(job.id).attempts[0].error == f"run again after 3600 s: PermissionError: {SECRET}"
    check_hidden(app, tmp_path, job.id)


def test_the_error_of_a_plain_object_does_not_show_its_fields(app, tmp_path):
    source = "import leveret\napp = leveret.App()\n@app.task\ndef log_in(login: dict): raise leveret.Reject(login)"
    (tmp_path / "tasks.py").write_text(source)
    app.task(name="log_in")(lambda login: login)
    line = json.dumps({"user": "ann", "token": SECRET}).encode() + b"\n"
    connection_of(app).client().send_blocks([(line, 1)], Envelope("default"))
    run(
        "worker", "tasks:app", "--url", app.url, "--default-task", "log_in", "--burst", "--processes", "1", cwd=tmp_path
    )
    (job,) = app.jobs(state="dead")
    check_hidden(app, tmp_path, job.id)


@pytest.mark.parametrize("size", [0, 1 << 20], ids=["small", "too large to read"])
def test_a_wait_shows_neither_its_name_nor_its_type(app, tmp_path, size):
    @app.task
    def confirm(token: str, _text: str) -> None:
        leveret.current_job().receive(f"confirm {token}", type=Literal[token])

    job = confirm.send(SECRET, "x" * size)
    app.worker().run_until_idle(60)
    since = check_hidden(app, tmp_path, job.id)[f"/data/job?{urlencode({'id': job.id})}"]["parked_since"]
    with closing(leveret.dashboard.site(app, history=tmp_path / "h.db", hide=["token"])) as site:
        refused = ask(site, "/act/tell", {"id": job.id, "parked_since": since, "value": "7"})
    assert "the job waits for another type" in refused.json["error"]
    assert SECRET not in refused.json["error"]


@pytest.mark.parametrize("has_steps", [True, False])
def test_the_error_of_ended_is_hidden_like_that_of_the_job(app, tmp_path, has_steps):
    class Undo(leveret.Middleware):
        def ended(self, job):
            raise leveret.Reject(f"no {job.args}")

    @app.task(middleware=[Undo()])
    def log_in(token: str) -> None:
        if has_steps:
            leveret.current_job().step("first", len, token)

    job = log_in.send(SECRET)
    app.worker().run_until_idle(60)
    shown = check_hidden(app, tmp_path, job.id)[f"/data/job?{urlencode({'id': job.id})}"]
    assert "Reject: no ('(hidden)',)" in shown["why"]


def test_ids_that_are_made_of_hidden_values_are_not_shown_with_other_jobs(app, tmp_path):
    @app.task(limit=leveret.at_most(1, until="end"))
    def log_in(token: str) -> None:  # noqa: ARG001
        leveret.current_job().receive("code")

    @app.task
    def connect(token: str) -> None:
        leveret.current_job().start(
            "both", [log_in.options(id=each).args(token) for each in (token, "second")]
        ).results()

    connect.options(id=f"connect-{SECRET}").send(SECRET)
    app.worker().run_until_idle(60)
    until(lambda: app.job("second").state() == "parked", "it waits for the permit")
    found = check_hidden(app, tmp_path, "second", f"connect-{SECRET}")
    (children,) = (answer["children"] for answer in found.values() if "children" in answer)
    assert [child["id"] for child in children] == ["(hidden)", "second"]
    assert found["/data/job?id=second"]["parent"] == "connect-(hidden)"


@pytest.mark.parametrize("end", ["result", "error", "wait"])
@pytest.mark.parametrize("source", ["parent", "step", "sibling"])
def test_a_value_that_is_hidden_in_one_job_is_hidden_in_its_relatives(app, tmp_path, source, end):
    ids = []

    @app.task(limit=leveret.at_most(1, per=3600, key="url"))
    def fetch(url: str, _note: str) -> str:
        ids.append(leveret.current_job().id)
        if end == "error":
            raise leveret.Reject(url)
        return url if end == "result" else leveret.current_job().receive(url)

    @app.task
    def relay(text: str) -> list:
        return [*leveret.current_job().start(text, [fetch.args(f"/?key={text}", "harmless")]).results()]

    @app.task
    def log_in(token: str) -> None: ...

    @app.task
    def connect(token: str, _text: str) -> list:  # noqa: ARG001
        job = leveret.current_job()
        job.step("token" if source == "step" else "other", str, SECRET)
        children = [relay.options(id=f"relay-{SECRET}").args(SECRET), log_in.args(SECRET * (source == "sibling"))]
        return [*job.start("both", children).results()]

    job = connect.send(SECRET * (source == "parent"), SECRET)
    app.worker().run_until_idle(60)
    found = check_hidden(app, tmp_path, job.id, f"relay-{SECRET}", ids[0])
    assert found[f"/data/job?{urlencode({'id': ids[0]})}"]["arguments"] == ["/?key=(hidden)", "harmless"]


def test_a_child_beyond_the_relatives_that_are_read_hides_the_value_of_its_parent(app, tmp_path):
    @app.task
    def fetch(_url: str) -> None: ...

    @app.task
    def connect(token: str) -> None:
        leveret.current_job().start("all", [fetch.options(id=f"child-{n}").args(token) for n in range(60)]).results()

    connect.send(SECRET)
    app.worker().run_until_idle(60)
    check_hidden(app, tmp_path, "child-59")


@pytest.mark.parametrize("how", ["sent by a task", "first of a chain", "later in a chain"])
def test_celery_tasks_do_not_show_the_hidden_values_of_their_sender_or_their_chain(tmp_path, how):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with Celery("shop", broker=url, backend=url, set_as_current=False) as celery:
        echo = celery.task(name="echo", shared=False)(lambda text: text)

        @celery.task(shared=False)
        def log_in(_user, token):
            echo.apply_async([token], task_id="echo")
            return token

        {
            "sent by a task": log_in.s("ann", SECRET),
            "first of a chain": log_in.s("ann", SECRET) | echo.s(),
            "later in a chain": echo.s("ann") | log_in.s(SECRET),
        }[how].delay()
        celery.leveret.worker().run_until_idle(60)
        check_hidden(celery.leveret, tmp_path, "echo")
