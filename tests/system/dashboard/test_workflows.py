"""What the dashboard, the command line and programs see of workflows, and do to them, on each broker."""

import json
import time
import uuid
from contextlib import closing
from urllib.parse import urlencode

import leveret
import leveret.dashboard
import pytest
from leveret._admin.jobs import steps
from leveret._tasks.publishing import connection_of
from leveret.testing import Engine
from support.dashboard_requests import ask
from support.processes import PATIENCE, until
from support.processes import leveret as run


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq with sqlite"])
def app(request, url_on):
    with leveret.App("?results=".join(map(url_on, request.param.split(" with ")))) as made:
        yield made


@pytest.fixture
def queue():
    return f"jobs-{uuid.uuid4().hex[:12]}"


@pytest.fixture
def site(app, tmp_path):
    made = leveret.dashboard.site(app, history=tmp_path / "history.db")
    yield made
    made.close()


def get(site, name, **query):
    answer = ask(site, f"/data/{name}?{urlencode(query)}")
    assert answer.status == 200, answer.body
    return answer.json


def act(site, action, **body):
    """Count and then act, as the page does. Return both answers."""
    counted = ask(site, "/act/count", {"action": action, **body}).json
    return counted, ask(site, f"/act/{action}", {"until": counted["until"], **body}).json


def reach(state, *jobs):
    until(lambda: all(job.state() == state for job in jobs), f"they are {state}")


def test_lists_and_actions_keep_to_a_version(app, queue, site):
    def flow(fails) -> None:
        leveret.current_job().step("first", int)
        assert not fails
        leveret.current_job().receive("decision")

    old, new = (app.task(name=f"flow{n}", version=n, queue=queue, max_retries=0)(flow) for n in (1, 2))
    parked, dead = ([task.send(fails) for task in (old, new)] for fails in (False, True))
    with app.worker(threads=1):
        reach("parked", *parked)
        reach("dead", *dead)
    meant = {"queue": queue, "version": "2"}
    assert [job["id"] for job in get(site, "jobs", **meant)["jobs"]] == [parked[1].id, dead[1].id]
    assert [group["task"] for group in get(site, "causes", **meant)["groups"]] == ["flow2"]
    counted, done = act(site, "drop", filter=meant)
    assert (counted["found"]["count"], done["done"]) == (1, 1)
    assert act(site, "cancel-all", filter=meant | {"state": "parked"})[1]["waiting"] == 1
    assert [job["id"] for job in get(site, "jobs", queue=queue)["jobs"]] == [parked[0].id, dead[0].id]
    for wrong in ("0", "two", "-1"):
        assert b"use a whole number from 1" in ask(site, f"/data/jobs?version={wrong}").body


def test_jobs_of_a_task_that_is_no_longer_ordered_are_named(app, queue, tmp_path):
    def book(account: str) -> None: ...

    with leveret.App(connection_of(app).broker_url()) as before:
        before.task(queue=queue, ordered=True, key="account")(book).send("ann")
    today = app.task(queue=queue)(book)
    with app.worker(threads=1):
        today.send("bob").result(PATIENCE)
        with closing(leveret.dashboard.site(app, history=tmp_path / "history.db")) as site:
            overview = get(site, "overview")
    assert [row["unread"] for row in overview["queues"] if row["queue"] == queue] == [[f"{queue}.ordered.*"]]
    assert overview["health"]["level"] == "bad"


def command(app, *words):
    return json.loads(run(*words, "--url", connection_of(app).broker_url(), "--json").stdout)


def test_parked_jobs_are_told_apart_and_only_the_first_answer_to_a_wait_counts(app, queue, site):
    @app.task(queue=queue, limit=leveret.at_most(1, per=3600))
    def rare() -> None: ...

    @app.task(queue=queue)
    def flow(how: str) -> object:
        job = leveret.current_job()
        if how == "sleep":
            job.sleep("nap", 3600)
        if how == "children":
            job.start("both", [rare.args(), rare.args()]).results()
        return [job.receive("by: ann"), job.receive("by: bob")]

    jobs = {how: flow.send(how) for how in ("answer", "sleep", "children")}
    asked = jobs["answer"]
    with app.worker(threads=1):
        until(lambda: len(list(app.jobs(queue=queue, state="parked"))) == 4, "all wait")
        listed = [job["waits_for"] for job in get(site, "jobs", queue=queue, state="parked")["jobs"]]
        assert sorted(listed) == ["answer:by: ann", "children", "limit:rare", "sleep:nap"]
        for how, job in jobs.items():
            assert [each.id for each in app.jobs(queue=queue, waits_for=how)] == [job.id]
        assert get(site, "jobs", queue=queue, waits="answer:by")["jobs"] == []
        assert act(site, "cancel-all", filter={"queue": queue, "waits": "sleep:nap"})[1]["waiting"] == 1
        shown = {"id": asked.id, "parked_since": get(site, "job", id=asked.id)["parked_since"]}
        assert b"with its quotes" in ask(site, "/act/tell", shown | {"value": "yes"}).body
        assert ask(site, "/act/tell", shown | {"value": str(2**63 - 1)}).status == 200
        until(lambda: app.workflow(asked.id).waits_for == "answer:by: bob", "its next wait")
        assert b"this wait has already ended" in ask(site, "/act/tell", shown | {"value": "false"}).body
        (found,) = command(app, "jobs", "list", queue, "--waits-for", "answer:by: bob")["jobs"]
        app.job(found["id"]).tell("by: bob", 2)
        assert asked.result(PATIENCE) == [2**63 - 1, 2]
    with pytest.raises(ValueError, match="use answer, children, sleep or limit"):
        app.jobs(waits_for="")


@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_the_name_of_a_wait_does_not_give_away_a_hidden_value(app, tmp_path):
    job = app.task(name="ask")(lambda: (own := leveret.current_job()).receive(own.step("token", str, "s3cret"))).send()
    with app.worker(), closing(leveret.dashboard.site(app, history=tmp_path / "h.db", hide=["token"])) as site:
        reach("parked", job)
        shown = get(site, "job", id=job.id)
        assert "s3cret" not in str([shown, get(site, "jobs")])
        assert ask(site, "/data/jobs?waits=answer:s3cret").status == 400
        ask(site, "/act/tell", {"id": job.id, "parked_since": shown["parked_since"], "value": "7"})
        assert job.result(PATIENCE) == 7


@pytest.mark.parametrize("by", ["page", pytest.param("command", marks=pytest.mark.long("waits for replayed children"))])
def test_one_replay_takes_the_dead_descendants_that_are_still_needed(app, queue, site, by):
    broken = [1]

    @app.task(queue=f"{queue}-parts", max_retries=0)
    def leaf() -> int:
        assert not broken
        return 7

    @app.task(queue=queue)
    def middle() -> int:
        return leveret.current_job().call("leaf", leaf.options(id="needed").args())

    @app.task(queue=queue)
    def top() -> int:
        job = leveret.current_job()
        list(job.start("optional", [leaf.options(id="handled").args()]).ends())
        return job.call("middle", middle.args())

    job = top.send()
    with app.worker(threads=1):
        reach("dead", job)
        until(lambda: len(list(app.jobs(queue=queue, state="dead"))) == 2, "its record is stored")
        assert app.workflow(app.workflow("needed").parent).parent == job.id
        broken.clear()
        if by == "page":
            counted, done = act(site, "replay", filter={"queue": queue}, ids=[job.id], with_children=True)
            assert [(each["task"], each["jobs"]) for each in counted["children"]] == [("middle", 1), ("leaf", 1)]
            assert (counted["found"]["count"], done["done"]) == (1, 3)
        else:
            done = command(app, "dead", "replay", "--queue", queue, "--all", "--with-children", "--yes")
            assert (done["matched"], done["replayed"]) == (3, 3)
        assert job.result(PATIENCE) == 7
    assert app.job("handled").state() == "dead"
    assert get(site, "job", id=app.workflow("needed").parent)["parent"] == job.id


@pytest.mark.parametrize("app", ["memory"], indirect=True)
def test_waits_and_children_have_their_durations(app, monkeypatch):
    part = app.task(name="part")(lambda: None)

    @app.task
    def flow() -> None:
        job = leveret.current_job()
        job.sleep("nap", 60)
        job.start("parts", [part.options(delay=delay).args() for delay in (30, 10)]).results()
        job.receive("decision")

    def took(step, part):
        return part.ended and round((part.ended - step.began).total_seconds())

    def shown_end():
        return steps.steps_of(connection_of(app).client(), f"job {job.id} 0", 9).steps[1].ended

    with Engine(app) as engine:
        job = flow.send()
        for seconds, expected in ((5, [None]), (70, [60, None]), (115, [60, 30])):
            engine.advance(seconds)
            assert [took(step, step) for step in app.workflow(job.id).steps] == expected
        assert round((engine.now - app.workflow(job.id).parked_since).total_seconds()) == 100
        job.tell("decision")
        engine.run_until_idle()
        _, parts, decision = app.workflow(job.id).steps
        assert [took(decision, decision), *(took(parts, child) for child in parts.children)] == [100, 30, 10]
        assert shown_end() == round(parts.ended.timestamp() * 1000)
        monkeypatch.setattr(steps, "_TIMED_BYTES", 801)
        assert (shown_end(), app.workflow(job.id).steps[1]) == (None, parts)


@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_a_step_has_the_duration_of_its_function(app, site):
    @app.task
    async def flow() -> None:
        await leveret.current_job().step_async("scan", time.sleep, 0.05)

    jobs = [flow.send(), app.task(name="plain")(lambda: leveret.current_job().step("scan", time.sleep, 0.05)).send()]
    app.worker().run_until_idle(PATIENCE)
    for job in jobs:
        (step,) = get(site, "steps", id=job.id)["steps"]
        assert step["ended"] - step["began"] >= 50
