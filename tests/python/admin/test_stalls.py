"""For how long jobs have waited in a queue while none started."""

from __future__ import annotations

import pytest
from leveret._admin.queues.listing import Queue
from leveret._admin.queues.stalls import Stalls
from leveret._admin.queues.workers import WorkerReport


def worker(key: str, mail: int, other: int = 0) -> WorkerReport:
    return WorkerReport(key, 0, measures={"queues": {"mail": {"wait": [mail]}, "other": {"wait": [other]}}})


@pytest.mark.parametrize(
    ("queue", "workers", "now", "stalls"),
    [
        (Queue("mail", 9), [worker("a", 7, other=99)], 100, {"mail": 100}),
        (Queue("mail", 5), [worker("new", 0)], 100, {"mail": 100}),
        (Queue("mail", 5), [worker("a", 8)], 100, {"mail": 0}),
        (Queue("mail", 5), [WorkerReport("older", 0, queues=("mail",), succeeded=1)], 100, {"mail": 0}),
        (Queue("mail", 4), [worker("a", 7)], 100, {"mail": 0}),
        (Queue("mail", 5), [worker("a", 7)], 1000, {"mail": 0}),  # nobody has looked
        (Queue("mail", 5, paused=True), [worker("a", 7)], 100, {}),
        (Queue("mail", 0), [worker("a", 7)], 100, {}),
    ],
)
def test_a_stall_lasts_until_a_job_starts(queue, workers, now, stalls) -> None:
    seen = Stalls()
    assert seen.add([Queue("mail", 5)], [worker("a", 7)], 0) == {"mail": 0}
    assert seen.add([queue], workers, now) == stalls
