"""A message of many jobs on RabbitMQ, one of them long, and workers that are killed."""

from __future__ import annotations

import re
import uuid
from typing import TYPE_CHECKING

import pika
from support.processes import Broker, until

if TYPE_CHECKING:
    from pathlib import Path

    from support.rabbitmq_node import RabbitNode

JOBS = 60


def messages(node: RabbitNode) -> dict[str, int]:
    """Return how many messages each queue has, those that workers have included."""
    rows = node.ctl("eval", 'rabbit_amqqueue:info_all(<<"/">>, [name, messages])')
    return {name: int(count) for name, count in re.findall(r'queue,\s*<<"([^"]+)">>}},\s*{messages,(\d+)}', rows)}


def test_of_a_killed_worker_only_the_jobs_that_it_ran_run_again(
    node: RabbitNode, tmp_path: Path, effects: Path
) -> None:
    broker = Broker(node.url, f"jobs-{uuid.uuid4().hex[:12]}", tmp_path)
    path, gate = str(broker.effects_file), tmp_path / "gate"
    short = [{"task": "effect", "args": [path, n]} for n in range(1, JOBS)]
    with broker.worker(effects, threads=1) as one, broker.worker(effects, threads=1) as other:
        broker.send({"task": "gated", "args": [path, 0, str(gate)]}, *short)
        until(lambda: len(broker.effects()) == JOBS, "the short jobs run while the long one does")
        busy = next(effect.pid for effect in broker.effects() if effect.n == 0)

        def has_left() -> bool:
            """Whether only the long job is still with its worker."""
            found = messages(node)
            own = [name for name in found if name.startswith("leveret.running.") and name.endswith(broker.queue)]
            return found[broker.queue] == 0 and [found[name] for name in own] == [1]

        until(has_left, "the long job has a message of its own")
        next(worker for worker in (one, other) if worker.pid == busy).kill()
        until(lambda: broker.times_run()[0] == 2, "the long job runs again")
        gate.touch()
        assert next(worker for worker in (one, other) if worker.pid != busy).stop()["succeeded"] == JOBS
    assert broker.times_run() == {0: 2} | dict.fromkeys(range(1, JOBS), 1)
    assert broker.dead() == []


def test_jobs_leave_a_long_one_whose_message_was_returned(node: RabbitNode, tmp_path: Path, effects: Path) -> None:
    broker = Broker(node.url, f"jobs-{uuid.uuid4().hex[:12]}", tmp_path)
    path, gate = str(broker.effects_file), tmp_path / "gate"
    broker.send({"task": "gated", "args": [path, 0, str(gate)]})
    with pika.BlockingConnection(pika.URLParameters(node.url)) as connection:
        channel = connection.channel()
        channel.basic_nack(channel.basic_get(broker.queue)[0].delivery_tag)
    with broker.worker(effects, threads=1):
        until(broker.effects, "the long job runs")
        for n in range(1, 4):
            broker.send({"task": "effect", "args": [path, n]})
        with broker.worker(effects, threads=1) as other:
            until(lambda: len(broker.effects()) == 4, "the short jobs run while the long one does")
            assert other.stop()["succeeded"] == 3  # a kill could come before their acknowledgements
            gate.touch()
    assert broker.times_run() == dict.fromkeys(range(4), 1)
