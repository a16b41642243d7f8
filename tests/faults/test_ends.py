"""While workers are killed, every job's end is still reported, and `max_crashes=1` never starts a job twice."""

from __future__ import annotations

import os
import random
import signal
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest
from leveret._tasks.publishing import connection_of
from support.processes import LEVERET, until

from faults import ending
from faults.cast import Actor, children_of
from faults.checker import EndVerdict, check_ends
from faults.history import read_pairs
from faults.run import BROKERS

if TYPE_CHECKING:
    from pathlib import Path

ROUNDS = 12
WORKERS = 2


def send(round_: int) -> tuple[list[str], list[str]]:
    """Send jobs that end in every possible way. Return all ids, and the ids of the jobs that may start only once."""
    counts = {ending.works: 40, ending.fails: 3, ending.crashes: 1, ending.hangs: 1, ending.expires: 3}
    sent = [task.send(round_ * 100 + n).id for task, count in counts.items() for n in range(count)]
    once = [ending.once.send(round_ * 100 + n).id for n in range(20)]
    cancelled = ending.works.options(delay=1).send(0)
    cancelled.cancel()
    return [*sent, *once, cancelled.id], once


@pytest.mark.parametrize("broker", sorted(BROKERS))
def test_every_end_is_heard_and_what_may_crash_once_starts_once(
    broker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(broker)
    faulty = BROKERS[broker](tmp_path)
    faulty.start()
    monkeypatch.chdir(tmp_path)
    words = [str(LEVERET), "worker", "faults.ending:app", "--url", faulty.direct_url, "--processes", "2", "--quiet"]
    workers = [Actor(lambda: words, tmp_path / f"worker-{number}") for number in range(WORKERS)]
    sent: list[str] = []
    once: list[str] = []

    def verdict() -> EndVerdict:
        return check_ends(sent, once, read_pairs(tmp_path / ending.HEARD), read_pairs(tmp_path / ending.STARTED))

    try:
        with connection_of(ending.app).redirected(faulty.direct_url):
            for round_ in range(ROUNDS):
                before = len(read_pairs(tmp_path / ending.HEARD))
                every, single = send(round_)
                sent, once = sent + every, once + single
                until(lambda before=before: len(read_pairs(tmp_path / ending.HEARD)) > before + 5, "ends are heard")
                pid = chance.choice(workers).pid
                victims = [pid, *children_of(pid)] if pid is not None else []
                if victims:
                    with suppress(ProcessLookupError):  # it has ended by itself
                        os.kill(chance.choice(victims), signal.SIGKILL)

            # If another program holds the dead record, the replay is tried again after up to 5 minutes.
            until(lambda: not verdict().unheard, "every end is heard of", patience=900)
    finally:
        for worker in workers:
            worker.retire(120)
        faulty.stop()
    assert verdict().good, verdict()
