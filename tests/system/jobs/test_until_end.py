"""Permits that last until their job has ended, on each store."""

from __future__ import annotations

import json
import subprocess
import sys
import uuid

import leveret
import pytest
from leveret._admin.actions.purge import purge
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

ONE = leveret.at_most(1, key="tenant", until="end", name="flows")


@pytest.fixture(params=["memory", "sqlite", "postgresql", "rabbitmq"])
def url(request, url_on):
    if request.param != "rabbitmq":
        return url_on(request.param)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on('sqlite')}"


def flows(url, limit=ONE):
    app = leveret.App(url)

    @app.task(name="flow", limit=limit, max_retries=1)
    def flow(tenant):
        order = leveret.current_job().receive("order")
        if order == "retry":
            raise leveret.RetryAfter(3600)
        if order == "die":
            raise leveret.Reject("no")
        return tenant

    return app


def hold(app, tenant, **options):
    """Return a job that has the tenant's permit and waits, and one that needs only the permit."""
    client = connection_of(app).client()

    def wait_at(job, gate):
        until(lambda: (client.look_up(job.id).message or {}).get("gate", "").startswith(gate), f"it waits at {gate}")
        return job

    first = wait_at(app.tasks["flow"].options(**options).send(tenant), "told ")
    second = app.tasks["flow"].send(tenant)
    second.tell("order")
    return first, wait_at(second, "limit ")


def test_each_kind_of_end_frees_the_permit(url):
    with flows(url) as app, app.worker(queues=["default", "other"], log_level="error"):
        ends = {
            "success": lambda job: job.tell("order"),
            "death": lambda job: job.tell("order", "die"),
            "cancel": lambda job: job.cancel(),
            "purge": lambda _: purge(connection_of(app).client(), "other"),
        }
        for tenant in [*ends, "cancel of a retry", "purge of a retry"]:
            first, second = hold(app, tenant, queue="other")
            if "retry" in tenant:
                first.tell("order", "retry")
                until(lambda first=first: first.state() == "scheduled", "it waits for its retry")
            assert [(key.running, key.waiting) for key in app.limits() if key.key == tenant] == [(1, 1)]
            with pytest.raises((ValueError, leveret.Error), match="finished"):  # so no permit outlives an erased job
                app.erase(first.id)
            ends[tenant.split()[0]](first)
            assert second.result(PATIENCE) == tenant
        until(lambda: not list(app.limits()), "no permit is left")


def test_a_deployment_that_drops_the_limit_frees_the_permits_of_parked_jobs(url):
    with flows(url) as app:
        with app.worker():
            jobs = {tenant: hold(app, tenant) for tenant in "ab"}
        with leveret.App(url) as another:
            another.task(name="unrelated")(lambda: None)
            another.worker().run_until_idle(PATIENCE)
        assert [(key.running, key.waiting) for key in app.limits()] == [(1, 1)] * 2
        with flows(url, limit=[]) as deployed, deployed.worker():
            for tenant, (_, second) in jobs.items():
                assert second.result(PATIENCE) == tenant
            until(lambda: not list(app.limits()), "no permit is left")
            for tenant, (first, _) in jobs.items():
                first.tell("order")
                assert first.result(PATIENCE) == tenant


def test_the_command_shows_the_kind_of_limit_and_the_oldest_wait(url_on):
    url = url_on("sqlite")
    with flows(url) as app, app.worker():
        hold(app, "ann")
    command = [sys.executable, "-m", "leveret", "limits", "--url", url]
    (key,) = json.loads(subprocess.check_output([*command, "--json"]))["limits"]
    assert (key["until"], key["per"]) == ("end", None)
    assert key["waiting_since"] >= key["oldest"][0]["since"]
    assert b"1 until end" in subprocess.check_output(command)


@pytest.mark.long("parks 5,000 jobs")
def test_of_5000_workflows_only_four_have_begun_when_the_first_ends_and_another_tenant_passes_them(url):
    app, events = leveret.App(url), []

    @app.task(name="child")
    def child(tenant):
        if tenant == "big":
            leveret.current_job().receive("go")

    @app.task(name="ingest", limit=leveret.at_most(4, key="tenant", until="end"))
    def ingest(tenant, n):
        job = leveret.current_job()
        job.step("begin", events.append, n)
        job.call("child", child.options(id=f"child-{n}").args(tenant))
        return len(events)

    with app, app.worker(threads=4):
        jobs = ingest.send_many(("big", n) for n in range(5000))
        ingest.send("small", 5000).result(PATIENCE)
        until(lambda: [(key.running, key.waiting) for key in app.limits()] == [(4, 4996)], "all are parked")
        until(lambda: len(events) == 5, "four have begun")
        slow = app.job(f"child-{min(events)}")
        until(lambda: slow.state() == "parked", "the child waits")
        first = jobs[min(events)]
        slow.tell("go")
        assert first.result(PATIENCE) == 5
