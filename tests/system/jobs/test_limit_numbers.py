"""Numbers that are set at run time, and priorities at limits, on each store."""

from __future__ import annotations

import json
import uuid

import leveret
import pytest
from leveret import at_most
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


def model(url, limit):
    app, asked = leveret.App(url), []

    @app.task(name="ask", limit=limit)
    def ask(tenant, tokens=1):
        asked.append((tenant, tokens))

    return app, ask, asked


def listed(url):
    keys = json.loads(command("limits", "--url", url, "--json").stdout)["limits"]
    return [(key["key"], key["most"], key["is_set"], key["in_code"]) for key in keys]


def test_raising_a_rate_lets_the_oldest_jobs_out_now(url):
    app, ask, asked = model(url, at_most(2, per="1d", key="tenant", name="model"))
    with app:
        app.set_limit("model", 1, key="idle")
        ask.send_many((tenant, number) for tenant in ("ä\\", 17) for number in range(9))
        assert app.worker().run_until_idle(PATIENCE).succeeded == 4
        asked.clear()
        command("limits", "set", "model", "7", "--key", "ä\\", "--url", url)
        app.set_limit("model", 3)
        app.worker().run_until_idle(PATIENCE)
        assert asked == [*(("ä\\", number) for number in range(2, 7)), (17, 2)]
        assert listed(url) == [
            ("17", 3, True, 2),
            ("ä\\\\", 7, True, 2),
            (None, 3, True, None),
            ("idle", 1, True, None),
        ]
        assert "7 in 1 d (set; code: 2)" in " ".join(command("limits", "--url", url).stdout.split())
        for said in ("model is reset\n", "model had no number to reset\n"):
            assert command("limits", "reset", "model", "--url", url).stdout == said
        for key in ("idle", "ä\\", "never set"):
            app.reset_limit("model", key=key)
        assert listed(url) == [("17", 2, False, 2), ("ä\\\\", 2, False, 2)]


def test_urgent_jobs_go_first_and_the_estimate_counts_costs(url):
    app, ask, asked = model(url, at_most(1000, per="1h", cost="tokens"))
    with app:
        low = ask.options(priority="low").send_many([("low", 500)] * 24)
        app.worker().run_until_idle(PATIENCE)
        ask.options(priority="high").send_many([("high", 500)] * 4)
        app.worker().run_until_idle(PATIENCE)
        said = command("jobs", "why", low[23].id, "--url", url).stdout
        assert "behind 23 jobs for its limit: at most 1,000 tokens of ask start in 1 h" in said
        with app.worker():
            until(lambda: "in about 12 h" in command("jobs", "why", low[23].id, "--url", url).stdout, "it estimates")
        asked.clear()
        app.set_limit("ask", 3000)
        app.worker().run_until_idle(PATIENCE)
        assert asked == [("high", 500)] * 4


def test_a_number_holds_for_a_cpp_task_and_survives_a_recovery(tmp_path):
    plugin, url = compiled(PLUGINS / "limited.cpp"), f"sqlite:///{tmp_path}/jobs.db"
    with leveret.App(url) as app, Worker(plugin, "--url", url, "--processes", "1"):
        app.send_task("render").result(PATIENCE)
        second = app.send_task("render")
        until(lambda: second.state() == "parked", "it waits for an hour")
        assert "known limits are: render" in command("limits", "set", "rendr", "2", "--url", url, expect=2).stderr
        app.set_limit("render", 2, key="ann")
        second.result(PATIENCE)
    command("recover", tmp_path / "jobs.db", "--to", tmp_path / "new.db")
    assert listed(f"sqlite:///{tmp_path}/new.db") == [("ann", 2, True, None)]
