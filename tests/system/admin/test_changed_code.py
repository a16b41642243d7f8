"""New code meets the jobs in the store of RabbitMQ."""

from __future__ import annotations

import json

import leveret
import pytest
from leveret._admin.actions.waiting_jobs import run_now
from support.processes import PATIENCE, until
from support.processes import leveret as command
from support.store_site import open_site

pytestmark = pytest.mark.long("has a virtual host and a store of its own, and starts workers")


def test_the_check_reads_the_store_and_a_job_goes_on_without_its_receive(node, tmp_path):
    (tmp_path / "tasks.py").write_text("import leveret\napp = leveret.App()")
    with open_site(node, f"sqlite:///{tmp_path}/s.db", tmp_path) as site:
        ask = site.app.task(name="ask", queue="flows", version=2)(lambda: leveret.current_job().receive("answer"))
        parked = ask.send()
        with site.app.worker(threads=1):
            until(lambda: parked.state() == "parked", "its wait")
        assert [job.id for job in site.app.jobs(version=2)] == [parked.id]
        _, due, _ = (ask.options(delay=delay).send() for delay in (3600, 3600, 0))
        run_now(site.client, due.id)

        words = ("check", "tasks:app", "--waiting", "--json", "--url")
        said = json.loads(command(*words, site.url, cwd=tmp_path, expect=1).stdout)
        assert [(each["reason"], each["jobs"]) for each in said["problems"]] == [("unknown_task", 3)]
        assert "still in RabbitMQ, which does not show them: about 1 message" in said["unseen"][-1]
        assert "with a SQL store" in command(*words, site.host.url, cwd=tmp_path, expect=2).stderr

        run_now(site.client, parked.id)
        with leveret.App(site.url) as new:
            new.task(name="ask", queue="flows", version=3)(lambda: leveret.current_job().version)
            with new.worker(threads=1):
                assert (parked.result(PATIENCE), due.result(PATIENCE)) == (2, 3)
