"""Why a job waits or did not run, with real workers: what the brokers can tell, and what they cannot."""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

import pytest
from support.paths import APPS
from support.processes import Broker, Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path

    from support.rabbitmq_node import RabbitNode


pytestmark = pytest.mark.long("starts many workers or senders, or kills them again and again")


@pytest.fixture(autouse=True)
def _apps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers find the tasks of `apps/`."""
    monkeypatch.setenv("PYTHONPATH", str(APPS))


def work(broker: Broker) -> Worker:
    return broker.worker("chores:app", threads=1, pool="processes")


def send(broker: Broker, task: str, *args: object, queue: str = "") -> str:
    words = (task, json.dumps(args), "--url", broker.url, "--queue", queue or broker.queue)
    return leveret("send", *words).stdout.strip()


def why(broker: Broker, job: str, *words: str) -> str:
    return leveret("jobs", "why", job, "--url", broker.url, *words).stdout.strip()


@pytest.mark.each_broker_in_ci
def test_a_job_waits_for_a_worker_runs_and_survives_its_worker(broker: Broker) -> None:
    job = send(broker, "until_stopped", str(broker.effects_file), 1)
    named = ("--queue", broker.queue)
    start = f"no worker is running. Start one: leveret worker MODULE:APP --queue {broker.queue}"
    until(lambda: start in why(broker, job, *named), "no worker of an earlier test is shown any more")
    with work(broker) as worker:
        until(lambda: len(broker.effects()) == 1, "it runs")
        until(lambda: why(broker, job, *named).startswith("It has been running since"), "its worker has reported it")
        until(lambda: why(broker, job).endswith(f":{worker.pid}."), "it is found without its queue")
        elsewhere = send(broker, "note", str(broker.effects_file), 2, queue=f"{broker.queue}-nobody")
        until(
            lambda: (
                f"1 running worker reads {broker.queue}" in why(broker, elsewhere, "--queue", f"{broker.queue}-nobody")
            ),
            "the answer names what is read instead",
        )
        worker.kill()
    gone = "Its worker is gone. It starts again by itself"
    if broker.url.startswith("sqlite"):
        assert why(broker, job).startswith(gone)
    elif broker.url.startswith("postgresql"):
        until(lambda: why(broker, job).startswith(gone), "the server has noticed the closed connection")
    with work(broker) as worker:
        until(lambda: len(broker.effects()) == 2, "it runs again")
        worker.stop()


def test_rabbitmq_names_a_queue_that_no_worker_has_ever_read(node: RabbitNode, tmp_path: Path) -> None:
    broker = Broker(node.add_vhost(f"unread-{os.getpid()}"), "mistyped", tmp_path)
    told = why(broker, send(broker, "note", "a path"))
    assert 'The queue "mistyped" has 1 waiting message, and no worker reads it' in told


def test_rabbitmq_says_what_it_cannot_show(node: RabbitNode, tmp_path: Path) -> None:
    queue = f"why-{os.getpid()}"
    broker = Broker(node.url, queue, tmp_path)
    job = send(broker, "note", "a path and no number")
    assert why(broker, job, "--queue", f"{queue}-none").endswith(": no job was sent there.")
    leveret("pause", queue, "--url", broker.url)
    told = why(broker, job, "--queue", queue)
    assert told.startswith(f'RabbitMQ does not show single waiting jobs. The queue "{queue}" has 1 waiting message')
    assert told.endswith(f"leveret resume {queue}")
    leveret("resume", queue, "--url", broker.url)
    with work(broker):
        until(lambda: "It has been dead" in why(broker, job, "--queue", queue), "its arguments do not fit")
    told = why(broker, job, "--queue", queue)
    assert "because its arguments do not fit the task: " in told
    assert f"leveret dead replay {job} --queue {queue}" in told
