"""What a worker holds is bounded by bytes, whatever the messages' sizes."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import leveret as package
import pytest
from support.paths import APPS
from support.processes import PATIENCE, Broker

if TYPE_CHECKING:
    from leveret._options.options import Priority


pytestmark = pytest.mark.long("measures")

LARGEST = 1 << 20
JOBS = 1_000
MOST_MEMORY = 256_000_000


def most_resident(pid: int) -> int:
    """Return the most memory that a process ever held, in bytes."""
    status = Path(f"/proc/{pid}/status").read_text()
    kib = next(line.split()[1] for line in status.splitlines() if line.startswith("VmHWM:"))
    return int(kib) * 1024


@pytest.mark.parametrize(
    "priorities", [pytest.param(("normal",), marks=pytest.mark.nightly("sends 1 GiB")), ("low", "normal", "high")]
)
@pytest.mark.nightly("takes up to a minute, and CI has no time for it")
def test_a_thousand_messages_of_the_largest_size_take_bounded_memory(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, priorities: tuple[Priority, ...]
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(APPS))
    with package.App(broker.url) as app:

        @app.task(queue=broker.queue)
        def weigh(data: str) -> int:
            raise NotImplementedError

        data = "x" * (LARGEST - len('{"task":"weigh","args":[""],"retry_count":0}\n'))
        jobs: list[package.Job[int]] = []
        for priority in priorities:
            sent = weigh.options(priority=priority).send_many((data,) for _ in range(JOBS // len(priorities)))
            assert len(sent.messages) == len(sent), "each fills a message"
            jobs += sent
        # By the number of messages it might hold all of them.
        with broker.worker("chores:app", "--max-memory", "256MB", "--prefetch", "1000", pool="processes") as worker:
            weighed = [ended.result for ended in app.results(jobs, timeout=2 * PATIENCE)]
            held = most_resident(worker.pid)
            counts = worker.stop()
    assert weighed == [len(data)] * len(jobs)
    assert counts["succeeded"] == len(jobs)
    assert held < MOST_MEMORY, f"{held / 1e6:.0f} MB"
