"""What the dashboard, the command line and programs see of workflows, and do to them, on each broker."""

import uuid
from contextlib import closing
from urllib.parse import urlencode

import leveret
import leveret.dashboard
import pytest
from leveret._tasks.publishing import connection_of
from support.dashboard_requests import ask
from support.processes import PATIENCE, until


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
