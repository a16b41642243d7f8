"""The dashboard's search in arguments, its groups of dead jobs, and what `--hide` leaves of both."""

import json
from urllib.parse import urlencode

import leveret
import leveret.dashboard
import pytest
from leveret.dashboard.redaction import Hiding
from support.dashboard_requests import ask
from support.processes import PATIENCE

TRACE = "0af7651916cd43dd8448eb211c80319c"


@pytest.fixture
def app(request, tmp_path):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db", keep_finished=getattr(request, "param", None)) as app:

        @app.task(max_retries=0)
        def fail(text: str, token: bytes | None = None) -> None:
            raise RuntimeError(text.format(token=token, **leveret.current_job().headers))

        @app.task
        def echo(user: object, token: object = None, *_more: object, note: str = "") -> list[object]:
            leveret.current_job().set_progress(0.5, f"tried {token}")
            return [user, token, {str(token): note}]

        yield app


@pytest.fixture
def site(app, tmp_path):
    """Runs the jobs, and gives a dashboard with these settings."""
    made = []

    def make(**settings):
        app.worker().run_until_idle(PATIENCE)
        made.append(leveret.dashboard.site(app, history=tmp_path / f"history{len(made)}.db", **settings))
        return made[-1]

    yield make
    for each in made:
        each.close()


def get(site, name, **query):
    answer = ask(site, f"/data/{name}?{urlencode(query)}")
    assert answer.status == 200, answer.body
    return answer.json


def test_arguments_have_their_names_and_large_integers_stay_whole(app, site):
    job = app.tasks["echo"].options(id="order-17").send(2**63 - 1, {"a": 1}, 7, note="ü")
    page = site()
    (row,) = get(page, "jobs", contains="854775807")["jobs"]
    assert (row["state"], row["call"]) == ("succeeded", 'user=9223372036854775807, token={"a": 1}, 7, note="ü"')
    texts = get(page, "job", id=job.id)["texts"]
    assert texts["arguments"] == 'user = 9223372036854775807\ntoken = {"a": 1}\n7\nnote = "ü"'
    assert texts["result"].startswith("[9223372036854775807, ")
    assert [get(page, "jobs", contains=text)["named"] for text in ("order-17", "order-18", "a b")] == [
        True,
        False,
        False,
    ]


def test_a_job_links_to_its_trace(app, site):
    job = app.tasks["echo"].options(headers={"traceparent": f"00-{TRACE}-b7ad6b7169203331-01"}).send(1)
    shown = get(site(trace_url="https://jaeger.example.com/trace/{trace_id}"), "job", id=job.id)
    assert (shown["trace"], shown["trace_url"]) == (TRACE, f"https://jaeger.example.com/trace/{TRACE}")
    assert "trace" not in get(site(hide=["traceparent"]), "job", id=job.id)
    with pytest.raises(ValueError, match="cannot link to traces"):
        site(trace_url="jaeger/trace")


def test_dead_jobs_are_counted_by_cause_and_one_cause_is_replayed(app, site):
    fail = app.tasks["fail"]
    fail.send_many((f"order {order} got HTTP {503 if order % 3 else 410}",) for order in range(1000, 1030))
    fail.send_many((f"{letter} is away",) for letter in "abcdefghijklmnopqrstuvwxyz")
    page = site()
    found = get(page, "causes")
    first, second = found["groups"][:2]
    assert (first["task"], first["cause"], first["jobs"]) == ("fail", "RuntimeError: order # got HTTP 503", 20)
    assert (second["cause"], second["jobs"]) == ("RuntimeError: order # got HTTP 410", 10)
    assert first["first"] <= first["last"] <= found["time"]
    assert (len(found["groups"]), found["other"]) == (20, {"causes": 8, "jobs": 8})
    body = {"action": "replay", "filter": {"task": "fail", "cause": second["cause"]}}
    assert ask(page, "/act/replay", body | {"until": found["time"]}).json == {"done": 10}
    assert [group["jobs"] for group in get(page, "causes", error="HTTP")["groups"]] == [20]


@pytest.mark.long("has more than 10,000 jobs die")
def test_the_count_before_a_drop_is_what_is_dropped(app, site):
    app.tasks["fail"].send_many(("no",) for _ in range(10_050))
    page = site()
    counted = ask(page, "/act/count", {"action": "drop"}).json
    assert counted["found"] == {"count": 10_050, "more": False}
    assert ask(page, "/act/drop", {"until": counted["until"]}).json == {"done": 10_050}


def test_no_search_confirms_a_hidden_value(app, site):
    app.tasks["fail"].send("ann came")
    app.tasks["fail"].options(headers={"key": "marker"}).send("ann came with {key}")
    app.tasks["fail"].send("ann came with {token}", b"marker")
    app.tasks["echo"].send("ann", "marker", note="her marker")
    open_page, page = site(), site(hide=["token", "key"])
    app.tasks["echo"].send("ann", token="marker")  # noqa: S106
    for guess in ({"contains": "mark"}, {"error": "mark"}, {"cause": "RuntimeError: ann came with marker"}):
        assert get(open_page, "jobs", **guess)["jobs"]
        assert get(page, "jobs", **guess)["jobs"] == get(page, "causes", **guess)["groups"] == []
        assert ask(page, "/act/count", {"action": "drop", "filter": guess}).json["found"]["count"] == 0
    found = get(page, "jobs", contains="ann")
    causes = get(page, "causes")
    assert len(found["jobs"]) == 5
    assert "marker" not in json.dumps([found, causes])
    for group in causes["groups"]:
        assert len(get(page, "jobs", cause=group["cause"])["jobs"]) == group["jobs"]


@pytest.mark.parametrize("app", [None, 0], indirect=True, ids=["with a record", "without a record"])
@pytest.mark.parametrize("token", ["marker", 987_654_321_987_654_321])
def test_results_and_progress_have_no_hidden_value(app, site, token):
    job = app.tasks["echo"].send("ann", token)
    assert str(token) in json.dumps(get(site(), "job", id=job.id))
    assert str(token) not in json.dumps(get(site(hide=["token"]), "job", id=job.id))


def test_arguments_for_an_older_signature_are_all_hidden(app, site):
    with leveret.App(app.url) as older:
        job = older.send_task("fail", ("s3cret", "text", "more"), queue="default")
    page = site(hide=["token"])
    shown = get(page, "job", id=job.id)
    assert shown["reason"] == "bad_arguments"
    assert "s3cret" not in json.dumps([shown, get(page, "jobs")])
    assert get(page, "jobs", contains="s3cret")["jobs"] == []


def test_failures_that_differ_only_in_hidden_texts_are_one_row(app):
    row = {"task": "fail", "other": False, "at_least": False}
    rows = [
        row | {"error": "KeyError: 'a'", "count": 4, "first": 1, "last": 9, "job": "a"},
        row | {"error": "ValueError: b", "count": 3, "first": 3, "last": 8, "job": "b"},
        row | {"error": "ValueError: c", "count": 2, "first": 2, "last": 7, "job": "c"},
    ]
    assert Hiding([], app).failures(rows) == rows
    assert Hiding(["token"], app).failures(rows) == [rows[1] | {"count": 5, "first": 2}, rows[0]]
