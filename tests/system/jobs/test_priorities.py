"""Jobs of high and low priority: others give way to them, whether they wait or were taken ahead, and none starves."""

from __future__ import annotations

import dataclasses
from collections import Counter
from typing import TYPE_CHECKING

import pytest
from support.processes import Broker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path


pytestmark = pytest.mark.long("lets time pass that is the point")

HIGH, NORMAL, LOW = 10_000, 20_000, 30_000


def of_priority(broker: Broker, priority: str) -> Broker:
    """Return the queue for jobs of a priority."""
    return dataclasses.replace(broker, queue=f"{broker.queue}.priority.{priority}")


def jobs(broker: Broker, first: int, count: int, milliseconds: int = 0) -> list[dict[str, object]]:
    """Return jobs that note that they ran, and take some time."""
    path = str(broker.effects_file)
    return [{"task": "spin", "args": [path, first + n, milliseconds * 1000]} for n in range(count)]


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_high_ones_start_first_and_leave_one_start_in_ten_to_others(broker: Broker, effects: Path, pool: str) -> None:
    of_priority(broker, "high").send(*jobs(broker, HIGH, 2_000, milliseconds=2))
    of_priority(broker, "low").send(*jobs(broker, LOW, 500, milliseconds=2))
    broker.send(*jobs(broker, NORMAL, 500, milliseconds=2))
    with broker.worker(effects, threads=1, pool=pool) as worker:
        until(lambda: len(broker.effects()) == 3_000, "all have run")
        assert worker.stop()["succeeded"] == 3_000
    ran = [effect.n // 10_000 * 10_000 for effect in broker.effects()]
    # The queues reach the worker one after another: what counts is the time in which it has jobs of all.
    begin = max(ran.index(kind) for kind in (HIGH, NORMAL, LOW))
    end = len(ran) - max(ran[::-1].index(kind) for kind in (HIGH, NORMAL, LOW))
    tens = [Counter(ran[n : n + 10]) for n in range(begin, end - 10)]
    assert len(tens) > 100
    # Not all: a worker returns what has waited for long to RabbitMQ, and receives it again.
    assert sum(ten == {HIGH: 8, NORMAL: 1, LOW: 1} for ten in tens) > len(tens) / 2


@pytest.mark.each_broker_in_ci
def test_what_becomes_of_them_belongs_to_their_queue(broker: Broker, effects: Path) -> None:
    high = of_priority(broker, "high")
    high.send({"task": "reject", "args": ["no"]})
    # A retry keeps the priority: an hour later, in the same queue.
    high.send({"task": "later", "args": [3_600_000]})
    assert broker.drain(effects)["dead"] == 1
    assert [(job["queue"], job["task"]) for job in broker.dead()] == [(broker.queue, "reject")]
    assert high.stats()["delayed"] in {1, None}  # RabbitMQ does not say
    assert broker.stats()["delayed"] in {0, None}

    leveret("dead", "replay", "--all", "--yes", "--url", broker.url, "--queue", broker.queue)
    assert broker.drain(effects)["dead"] == 1

    leveret("pause", broker.queue, "--url", broker.url)
    high.send(*jobs(broker, HIGH, 3))
    assert broker.drain(effects)["succeeded"] == 0
    leveret("resume", broker.queue, "--url", broker.url)
    assert broker.drain(effects)["succeeded"] == 3


def test_a_worker_that_starts_begins_with_the_high_ones(broker: Broker, effects: Path) -> None:
    broker.send(*jobs(broker, NORMAL, 200))
    of_priority(broker, "high").send(*jobs(broker, HIGH, 5))
    assert broker.drain(effects, threads=1)["succeeded"] == 205
    assert broker.effects()[0].n == HIGH
