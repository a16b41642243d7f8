"""Limits with a cost, and holds of rates, on each store."""

from __future__ import annotations

import json
import threading
import time
import uuid

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.compiled import compiled
from support.paths import PLUGINS
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.more


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def url(request, url_on):
    if request.param != "rabbitmq":
        return url_on(request.param)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on('sqlite')}"


def test_no_span_has_more_tokens_than_the_limit(url):
    app, starts = leveret.App(url), []

    @app.task(name="ask", limit=leveret.at_most(1000, per=1, cost="tokens"))
    def ask(tokens):
        starts.append((time.monotonic(), tokens))

    costs = [400, 400, 900, 100, 1000, 1, 1]
    with app, app.worker():
        list(ask.send_many((cost,) for cost in costs).results(PATIENCE))
    assert [tokens for _, tokens in starts] == costs
    assert max(sum(tokens for at, tokens in starts if first <= at < first + 0.95) for first, _ in starts) == 1000


def test_a_hold_reaches_a_job_that_waits_in_another_worker(url):
    ran, refused, busy, go_on = [], threading.Event(), threading.Event(), threading.Event()

    def site():
        app = leveret.App(url)

        @app.task(name="ask", limit=leveret.at_most(100, per=3600, key="tenant"))
        def ask(tenant, *, refuses=False):
            if refuses:
                refused.set()
                raise leveret.RetryAfter(3600, hold_limit=True)
            if tenant == "slow":
                busy.set()
                go_on.wait(PATIENCE)
            ran.append(tenant)

        return app

    def running(tenant):
        return sum(key.running for key in first.limits() if key.key == tenant)

    with site() as first, site() as second, first.worker(queues=["one"]), second.worker(queues=["two"]):
        ask = first.tasks["ask"]
        _, held = ask.options(queue="two").send_many([("slow",), ("a",)])
        assert busy.wait(PATIENCE)
        until(lambda: running("a") == 1, "the job has its permit")
        ask.options(queue="one").send("a", refuses=True)
        assert refused.wait(PATIENCE)
        client = connection_of(first).client()
        until(lambda: any(name.startswith("hold/") for name, *_ in client.facts(0)[2]), "the hold is shared")
        with site() as third, third.worker(queues=["two"]):  # it is idle, and has not seen the refusal
            until(lambda: held.state() == "scheduled", "the job with a permit is put off")
            later = ask.options(queue="two").send("a")
            ask.options(queue="two").send("b").result(PATIENCE)
            until(lambda: later.state() == "parked", "a later job waits in the store")
        go_on.set()
    assert ran == ["b", "slow"]


def test_the_fact_of_a_hold_is_removed_after_its_end(url_on):
    app = leveret.App(url_on("sqlite"))

    @app.task(name="ask", limit=leveret.at_most(100, per=1))
    def ask():
        if not leveret.current_job().retry_count:
            raise leveret.RetryAfter(0.2, hold_limit=True)

    with app, app.worker():
        client = connection_of(app).client()
        ask.send().result(PATIENCE)
        assert client.facts(0)[0] > 0
        until(
            lambda: not [name for name, value, _ in client.facts(0)[2] if value and name.startswith("hold/")],
            "it is gone",
        )


@pytest.mark.long("compiles a plugin")
def test_cpp_counts_costs_and_holds_its_limit(url_on):
    plugin, url = compiled(PLUGINS / "costly.cpp"), url_on("sqlite")
    assert "cost='tokens'" in command("worker", plugin, "--describe").stdout
    with leveret.App(url) as app, Worker(plugin, "--url", url, "--processes", "1"):
        assert app.send_task("ask", ["a", 600]).result(PATIENCE) == 600
        too_much = app.send_task("ask", ["a", 600])
        with pytest.raises(leveret.JobDead, match="is 1001, and the whole limit is 1000"):
            app.send_task("ask", ["a", 1001]).result(PATIENCE)
        refused = app.send_task("ask", ["b", 429])
        until(lambda: refused.state() == "scheduled", "it waits for its retry")
        held = app.send_task("ask", ["b", 1])
        until(lambda: (too_much.state(), held.state()) == ("parked", "parked"), "both wait")
        keys = json.loads(command("limits", "--url", url, "--json").stdout)["limits"]
        assert [(key["key"], key["cost"], key["waiting"]) for key in keys] == [("a", "tokens", 1), ("b", "tokens", 1)]
        assert "1,000 tokens in 1 h" in " ".join(command("limits", "--url", url).stdout.split())
    command("doctor", "--url", url)


@pytest.mark.long("compiles a plugin")
def test_cpp_holds_one_limit_by_its_name(url_on):
    plugin, url = compiled(PLUGINS / "costly.cpp"), url_on("sqlite")
    with leveret.App(url) as app, Worker(plugin, "--url", url, "--processes", "1"):
        refused = app.send_task("chat", ["a", True])
        until(lambda: refused.state() == "scheduled", "it waits for its retry")
        held = app.send_task("chat", ["a", False])
        app.send_task("chat", ["b", False]).result(PATIENCE)
        until(lambda: held.state() == "parked", "the same tenant waits")
