"""Paused queues: workers take nothing from them, give back what has not begun, and go on when the pause ends."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING

import pytest
from leveret import _core
from support.processes import Broker, until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

Facts = _core.Client


pytestmark = pytest.mark.long("starts many workers or senders, or kills them again and again")


@pytest.fixture
def facts(broker: Broker) -> Iterator[Facts]:
    """A connection that pauses queues."""
    client = _core.Client(broker.url, 30.0, 65536)
    yield client
    client.close(1.0)


def pause(facts: Facts, queue: str, until_ms: int | None = None) -> None:
    """Pause a queue, as `leveret pause` does."""
    now = int(time.time() * 1000)
    facts.set_facts([(f"pause/{queue}", json.dumps({"until": until_ms, "since": now}).encode())])


def jobs(broker: Broker, numbers: range) -> list[dict[str, object]]:
    """Return jobs that note that they ran."""
    return [{"task": "effect", "args": [str(broker.effects_file), n]} for n in numbers]


def waiting(broker: Broker) -> int:
    """Return how many messages wait."""
    ready: int = broker.stats()["ready"]
    return ready


def test_a_paused_queue_keeps_its_jobs_until_it_is_resumed(broker: Broker, effects: Path, facts: Facts) -> None:
    broker.send(*jobs(broker, range(3)))
    with broker.worker(effects) as worker:
        until(lambda: len(broker.effects()) == 3, "the first jobs ran")
        pause(facts, broker.queue)
        worker.wait_log("is paused")
        broker.send(*jobs(broker, range(3, 6)))
        until(lambda: waiting(broker) == 1, "they wait in one message")
        facts.set_facts([(f"pause/{broker.queue}", None)])
        until(lambda: len(broker.effects()) == 6, "they ran")
        assert worker.stop()["succeeded"] == 6


@pytest.mark.each_broker_in_ci
def test_what_has_not_begun_goes_back_uncharged_and_what_runs_ends(broker: Broker, effects: Path, facts: Facts) -> None:
    gate = broker.folder / "gate"
    for n in range(8):
        broker.send({"task": "gated", "args": [str(broker.effects_file), n, str(gate)]})
    with broker.worker(effects, threads=1) as worker:
        until(lambda: len(broker.effects()) == 1, "the first one runs")
        # Again and again: a message that came back must never look like one that crashes workers.
        for _ in range(5):
            seen = len(worker.log)
            pause(facts, broker.queue)
            worker.wait_log("is paused", seen)
            until(lambda: waiting(broker) == 7, "the others went back")
            facts.set_facts([(f"pause/{broker.queue}", None)])
            worker.wait_log("goes on", seen)
        seen = len(worker.log)
        pause(facts, broker.queue)
        worker.wait_log("is paused", seen)
        until(lambda: waiting(broker) == 7, "the others went back")
        gate.touch()
        until(lambda: broker.stats()["running"] in {0, None}, "what ran has ended")
        assert worker.stop()["succeeded"] == 1
    facts.set_facts([(f"pause/{broker.queue}", None)])
    broker.drain(effects, threads=8)
    assert broker.times_run() == dict.fromkeys(range(8), 1)
    assert broker.dead() == []


@pytest.mark.each_broker_in_ci
def test_a_worker_whose_queues_are_paused_returns_the_job_of_a_killed_one(
    broker: Broker, effects: Path, facts: Facts
) -> None:
    broker.send({"task": "gated", "args": [str(broker.effects_file), 0, str(broker.folder / "gate")]})
    with broker.worker(effects) as killed:
        until(lambda: len(broker.effects()) == 1, "the job runs")
        pause(facts, broker.queue)
        killed.kill()
    with broker.worker(effects):
        until(lambda: waiting(broker) == 1, "the job is queued again")
        assert broker.stats()["running"] in {0, None}


def test_a_pause_ends_by_itself(broker: Broker, effects: Path, facts: Facts) -> None:
    end = time.time() + 2
    pause(facts, broker.queue, int(end * 1000))
    broker.send(*jobs(broker, range(1)))
    with broker.worker(effects):
        until(lambda: len(broker.effects()) == 1, "it ran")
        assert time.time() >= end


def test_a_burst_does_not_wait_for_a_paused_queue(broker: Broker, effects: Path, facts: Facts) -> None:
    broker.send(*jobs(broker, range(2)))
    pause(facts, broker.queue)
    with broker.worker(effects, "--burst") as worker:
        assert worker.summary()["succeeded"] == 0
        worker.wait_log("this burst leaves its jobs there")
    assert waiting(broker) == 1
