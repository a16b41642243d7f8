"""What an idle application costs RabbitMQ, and what programs say if its policies delete dead jobs."""

from __future__ import annotations

import json
import signal
import time
import urllib.request

import leveret
import pytest
from leveret._admin.queues.listing import known_queues
from leveret._admin.queues.totals import Queues
from support.effects import Effects
from support.ports import free_port
from support.processes import Broker, Worker, python, until
from support.processes import leveret as run_leveret
from support.streams import Host

pytestmark = pytest.mark.long("has a virtual host of its own, and counts what the broker does")

LEADER = """
import sys, time
from leveret import _core
client = _core.Client(sys.argv[1], 60.0, 65536)
while True:
    print(client.lead("role"))
    time.sleep(0.5)
"""
APP = """
import leveret
app = leveret.App()

@app.task(schedule=leveret.cron("@yearly"))
def report() -> None: ...
"""


@pytest.fixture
def host(node):
    return Host(node)


def test_a_leader_stays_without_publishing_and_is_replaced_if_it_is_stopped(host):
    with python(LEADER, host.url) as leader, host.client() as other:

        def stays_silently():
            """Longer than a leader leads without a sign of life. A busy machine may need several tries."""
            before = host.published()
            answers = [(leader.stdout.readline(), other.lead("role")) for _ in range(8)]
            if answers[-1][1]:
                other.stop_leading("role")
            return set(answers) == {("True\n", False)} and host.published() == before

        assert leader.stdout.readline() == "True\n"
        until(stays_silently, "it leads without messages", 60)
        leader.send_signal(signal.SIGSTOP)
        until(lambda: other.lead("role"), "the other leads")
    # The first program looks for the stream before it creates it.
    assert host.errors() == [f"caused a channel exception not_found: no queue 'leveret.leaders' in vhost '{host.name}'"]


@pytest.mark.nightly("counts for a minute")
def test_an_idle_worker_with_schedules_and_metrics_publishes_at_most_20_messages_a_minute(host, tmp_path):
    (tmp_path / "shop.py").write_text(APP)
    port = free_port()

    def scrape(times):
        for _ in range(times):
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
                text = answer.read()
            time.sleep(5)  # the subject is what happens in a minute
        return text

    with Worker("shop:app", "--url", host.url, "--health", f"127.0.0.1:{port}", cwd=tmp_path) as worker:
        scrape(4)
        before, errors, began = host.published(), host.errors(), time.monotonic()
        assert b"leveret_workers 1" in scrape(12)
        count, minutes = host.published() - before, (time.monotonic() - began) / 60
        queues = host.node.ctl("eval", f'rabbit_amqqueue:list_names(<<"{host.name}">>)')
        connections = host.node.ctl("eval", "length(rabbit_networking:connections())")
        print(f"{count} messages in {minutes:.2f} minutes; {connections} connections; {queues}")  # noqa: T201 - for the manual
        assert count <= 20 * minutes
        assert host.errors() == errors
        worker.stop()


def test_looking_logs_no_error_and_finds_all_parts_of_a_queue(host, effects, tmp_path):
    Broker(host.url, "mail", tmp_path).drain(effects)
    with leveret.App(host.url) as app, host.client() as client:
        effect = Effects(app, "mail", ignore_result=True).effect
        effect.options(priority="high").send("/nowhere", 1)
        effect.options(queue="default").send("/nowhere", 1)
        client.declare("mail.shard.1")
        errors = host.errors()
        rows = Queues().rows(client, ["default", "native", "mail", "mail.ordered.*"])
        assert {row.name: row.ready for row in rows} == {"default": 1, "mail": 1}
        found = {stats.name for stats in known_queues(client, likely=["mail"])}
        assert found == {"default", "mail", "mail.priority.high", "mail.shard.1"}
        run_leveret("queues", "--url", host.url)
        run_leveret("dead", "list", "mail", "--url", host.url)
        assert host.errors() == errors


def test_the_log_the_list_and_the_doctor_say_that_a_policy_deletes_dead_jobs(host, effects, tmp_path):
    broker = Broker(host.url, "jobs", tmp_path)
    host.set_policy("dead$", "max-length", 50)
    with leveret.App(host.url) as app, broker.worker(effects) as worker:
        reject = Effects(app, "jobs", ignore_result=True).reject
        for _ in range(80):
            reject.send("no")
        worker.wait_log('"jobs.dead" does not grow beyond 50 messages')
        worker.stop()
    assert 'deleted dead jobs of "jobs"' in run_leveret("dead", "list", "jobs", "--url", host.url).stderr
    said = run_leveret("doctor", "--url", host.url, "--management", f"http://127.0.0.1:{free_port()}", "--json")
    [streams] = [check for check in json.loads(said.stdout)["checks"] if check["check"] == "streams"]
    assert streams["status"] == "warning"
    assert 'deleted dead jobs of "jobs"' in streams["detail"]


def test_dead_jobs_that_a_person_replays_are_not_taken_for_lost(host, effects, tmp_path):
    with (
        leveret.App(host.url) as app,
        host.client() as client,
        Broker(host.url, "jobs", tmp_path).worker(effects) as worker,
    ):
        Effects(app, "jobs", ignore_result=True).reject.send("no")
        for _ in range(5):
            until(lambda: client.replay("jobs", [], all=True) == 1, "the job is dead again")
        worker.stop()
    assert not any("dead_jobs_lost" in line for line in worker.log)
