"""Tasks with several limits, on each store. `tests/python/options/test_combined_limits.py` has the rules."""

from __future__ import annotations

import gzip
import re
import uuid

import leveret
import pytest
from leveret import at_most
from leveret._admin.limits.listing import find_limits, longest_waits
from leveret._tasks.publishing import connection_of
from support.compiled import compiled
from support.paths import PLUGINS, ROOT
from support.postgresql_schema import query
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.more
PLACES = at_most(2, key="tenant", name="places")
QUOTA = at_most(3, per="1h", key="tenant", name="quota")


@pytest.fixture(params=["sqlite", "postgresql", "rabbitmq"])
def url(request, url_on):
    if request.param != "rabbitmq":
        return url_on(request.param)
    return f"{request.getfixturevalue('node').add_vhost(uuid.uuid4().hex)}?results={url_on('sqlite')}"


def echo(tenant, _document=0):
    return tenant


def listed(app):
    return [(key.name, key.key, key.running, key.waiting) for key in app.limits()]


@pytest.mark.parametrize("more", [[], [at_most(1, key="_document", name="document")]])
def test_all_views_blame_the_quota_and_raising_it_lets_signed_jobs_run(url, more, monkeypatch):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "one:" + "s" * 32)
    with leveret.App(url) as app:
        bulk = app.task(name="import", limit=[PLACES, QUOTA, *more])(echo)
        chat = app.task(name="chat", limit=PLACES)(echo)
        jobs = bulk.send_many(("ä", n // 2) for n in range(20))
        assert app.worker().run_until_idle(PATIENCE).succeeded == 3
        assert listed(app) == [("quota", "ä", 0, 17)]
        assert len(list(app.jobs(waits_for="limit:quota"))) == 17
        assert [name for name, seconds in longest_waits(connection_of(app).client()).items() if seconds] == ["quota"]
        said = command("jobs", "why", jobs[19].id, "--url", url).stdout
        assert f"{'' if more else 'behind 16 jobs '}for its limit: at most 3 of quota start in 1 h for key ä" in said
        with app.worker():
            assert chat.send("ä").result(PATIENCE) == "ä"
            app.set_limit("quota", 20, key="ä")
            assert list(jobs.results(PATIENCE)) == ["ä"] * 20


def test_the_worst_key_is_that_with_most_jobs_in_lines_and_why_counts_other_lines(url):
    with leveret.App(url) as app:
        bulk = app.task(name="import", limit=[PLACES, QUOTA])(echo)
        bulk.send_many((tenant,) for tenant, count in zip("abcde", (6, 6, 6, 12, 6), strict=True) for _ in range(count))
        app.worker().run_until_idle(PATIENCE)
        found, _ = find_limits(connection_of(app).client(), names=[], key=None, waiting=True, most=1, patience=PATIENCE)
        assert [(key.info.name, key.info.key, key.info.waiting) for key in found] == [("quota", "d", 9)]
        low = bulk.options(priority="low").send_many([("d",)] * 3)
        app.worker().run_until_idle(PATIENCE)
        assert "9 jobs with another priority" in command("jobs", "why", low[2].id, "--url", url).stdout


def test_urgent_jobs_get_most_permits_of_a_raised_quota(url):
    with leveret.App(url) as app:
        bulk = app.task(name="import", limit=[at_most(99, per="1d", cost="_document"), QUOTA])(echo)
        low = bulk.options(priority="low").send_many([("ann", 1)] * 30)
        app.worker().run_until_idle(PATIENCE)
        bulk.options(priority="high").send_many([("ann", 1)] * 30)
        app.worker().run_until_idle(PATIENCE)
        app.set_limit("quota", 23, key="ann")
        assert app.worker().run_until_idle(PATIENCE).succeeded == 20
        assert 4 <= [job.state() for job in low].count("succeeded") <= 7
        app.set_limit("quota", 60, key="ann")
        assert app.worker().run_until_idle(PATIENCE).succeeded == 37


def test_a_cpp_task_combines_limits_and_a_purge_leaves_no_permit(url):
    with leveret.App(url) as app, Worker(compiled(PLUGINS / "combined.cpp"), "--url", url, "--processes", "1"):
        for _ in range(10):
            app.send_task("import", args=["ann"])
        until(lambda: listed(app) == [("quota", "ann", 0, 7)], "the quota is used up")
        assert app.send_task("chat", args=["ann"]).result(PATIENCE) == "ann"
        command("purge", "native", "--yes", "--url", url)
        gates = connection_of(app).client().read_gates
        until(lambda: not any(gate.held or gate.waiting for gate in gates(prefix="limit ")), "all permits are free")


def test_the_permits_of_lost_jobs_can_be_freed_in_lines_too(url_on):
    with leveret.App(url := url_on("postgresql")) as app:
        app.task(name="import", limit=[PLACES, QUOTA])(echo).send_many([("ann",)] * 10)
        app.worker().run_until_idle(PATIENCE)
        for (lost,) in query(url, "DELETE FROM leveret.delayed WHERE ticket IS NULL RETURNING msg"):
            query(url, "DELETE FROM leveret.body WHERE msg = %s", lost)
        assert "freed 4 permits" in command("limits", "release", "--lost", "--yes", "--url", url).stdout
        app.set_limit("quota", 20)
        assert app.worker().run_until_idle(PATIENCE).succeeded == 5


def test_the_functions_of_the_previous_release_take_the_limits_in_order(url_on):
    dump = gzip.decompress((ROOT / "tests/released/edc07ad/jobs.sql.gz").read_bytes()).decode()
    with leveret.App(url := url_on("postgresql")) as app:
        app.task(name="import", limit=[PLACES, QUOTA])(echo).send_many([("ann",)] * 10)
        for name in ("lock_for", "move_messages", "park", "most_of"):
            function = re.search(rf"FUNCTION leveret\.{name}\(.*?\$\$;", dump, re.DOTALL)[0]
            query(url, f"SET check_function_bodies = off; CREATE OR REPLACE {function}")
        assert app.worker().run_until_idle(PATIENCE).succeeded == 3
        assert listed(app) == [("places", "ann", 2, 5), ("quota", "ann", 0, 2)]
        command("setup", "--url", url)
        app.set_limit("quota", 5, key="ann")
        assert app.worker().run_until_idle(PATIENCE).succeeded == 2
        assert listed(app) == [("quota", "ann", 0, 5)]
