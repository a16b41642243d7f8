"""A cluster of three with RabbitMQ's default settings and a store: jobs go on without any one of its servers."""

from __future__ import annotations

import os
import time
from contextlib import suppress

import leveret
import pytest
from support.processes import PATIENCE, Worker, python, until
from support.rabbitmq_cluster import RabbitCluster

TASKS = """
import os, time, leveret
app = leveret.App()

@app.task
def write(file: str, n: int) -> int:
    while not os.path.exists(file):
        time.sleep(0.05)
    with open(file, "a") as lines:
        print(n, file=lines)
    return n

@app.task(schedule=leveret.every(seconds=2))
def tick() -> None:
    open(f"tick-{leveret.current_job().tick.timestamp():.0f}", "w").close()
"""
NEW_SENDER = """
import os, sys, leveret
app = leveret.App(sys.argv[1])
for n in range(int(sys.argv[3])):
    app.send_task("write", [sys.argv[2], n], queue="default")
os._exit(0)  # its queue of results stays
"""
JOBS = 200
"""More than a worker prefetches."""


@pytest.fixture(scope="module")
def cluster():
    with RabbitCluster(defaults=True) as running:
        yield running


@pytest.fixture
def url(cluster, tmp_path):
    """The URL of all servers and a store, at which a worker runs."""
    url = f"{cluster.url}&results=sqlite:///{tmp_path}/store.db"
    (tmp_path / "tasks.py").write_text(TASKS)
    with Worker("tasks:app", "--threads", "2", cwd=tmp_path, environment={**os.environ, "LEVERET_URL": url}) as worker:
        until(lambda: has_ticked(tmp_path, 0), "the schedule runs")
        yield url
        print(*(line for line in worker.log if " info " not in line), sep="\n")


def has_ticked(folder, since):
    return any(int(file.name.removeprefix("tick-")) > since for file in folder.glob("tick-*"))


def runs_a_job(app):
    with suppress(leveret.Error, TimeoutError):
        return app.send_task("write", [os.devnull, 7], queue="default").result(timeout=5) == 7
    return False


def test_jobs_and_schedules_go_on_when_the_cluster_has_dropped_a_frozen_server(cluster, url, tmp_path):
    frozen = cluster.leader_of("default")
    with leveret.App(url) as app:
        until(lambda: runs_a_job(app), "jobs run")
        frozen.pause()
        began = time.time()
        try:
            until(lambda: runs_a_job(app), "jobs run again", 2 * PATIENCE)
            print(f"\njobs run after {time.time() - began:.0f} s")
            until(lambda: has_ticked(tmp_path, began + 2), "the schedule runs again")
            print(f"the schedule runs after {time.time() - began:.0f} s")
            until(lambda: cluster.running_for(cluster.others(frozen)[0]) == 2, "the cluster has dropped the server")
            began, job = time.time(), app.send_task("write", [os.devnull, 8], queue="other")
            with Worker("tasks:app", "--queue", "other", "--url", url, cwd=tmp_path):
                assert job.result(2 * PATIENCE) == 8
                print(f"a new worker runs its first job after {time.time() - began:.0f} s")
        finally:
            frozen.kill()  # by default, RabbitMQ does not mend a partition
            frozen.start()


def test_jobs_go_on_while_each_server_in_turn_is_killed_with_a_new_sender_on_it(cluster, url, tmp_path):
    """RabbitMQ 4 refuses messages to a lost server's queue of results. RabbitMQ 3.10 returns them as unroutable."""
    for node in cluster.nodes:
        file = tmp_path / node.name
        with python(NEW_SENDER, url.replace(cluster.url, cluster.url_of("", [node])), str(file), str(JOBS)) as sender:
            assert sender.wait(PATIENCE) == 0
        node.kill()
        file.touch()
        until(lambda: len(set(file.read_text().split())) == JOBS, "the lost sender's jobs have run")  # noqa: B023
        with leveret.App(url) as app:
            until(lambda: runs_a_job(app), "another sender gets a result")
        node.start()
        until(cluster.is_whole, "the server is back")
