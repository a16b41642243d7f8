"""Counts are of jobs: those that workers have received count as queued until they start."""

import pytest
from leveret._admin.queues.stats import QueueStats, with_held_jobs
from leveret._admin.queues.workers import HeldJobs, WorkerReport


def worker(waiting=0, running=0, threads=1, cancelled=0):
    held = HeldJobs("mail", waiting, running, cancelled)
    return WorkerReport("w", 0, queues=("mail",), threads=threads, held=(held,))


OLDER = WorkerReport("older", 0, queues=("mail",), threads=1)


@pytest.mark.parametrize(
    ("held", "workers", "queued", "running"),
    [
        (191, [worker(190, 1)], 190, 1),
        (188, [worker(190, 1)], 187, 1),  # three have finished since the report
        (0, [worker(190, 1)], 0, 0),
        (200, [worker(threads=4)], 196, 4),  # received since the report
        (100, [worker(20, 80)], 20, 80),  # coroutines need no thread
        (15, [worker(threads=2, cancelled=15)], 0, 0),
        (20, [worker(4, 1, cancelled=15)], 4, 1),
        (5, [worker(4, 1, cancelled=15)], 4, 1),  # the cancelled ones have left since the report
        (200, [], 200, 0),  # their worker is dead
        (200, [OLDER], 0, 200),
        (200, [OLDER, worker(49, 1)], 49, 151),
    ],
)
def test_reports_divide_what_the_broker_counts(held, workers, queued, running):
    stats = QueueStats("mail", 1, 7, running=int(held > 0), consumers=len(workers), running_jobs=held)
    (found,) = with_held_jobs([stats], workers)
    assert (found.ready_jobs, found.prefetched_jobs, found.running_jobs) == (7 + queued, queued, running)


@pytest.mark.parametrize(
    ("workers", "least", "running"), [([worker(9, 2)], 12, 2), ([worker(9, 2), OLDER], 12, None), ([], 3, 0)]
)
def test_a_broker_that_counts_only_messages_has_the_counts_of_reports(workers, least, running):
    (found,) = with_held_jobs([QueueStats("mail", 3, consumers=len(workers))], workers)
    assert (found.ready_jobs, found.waiting, found.running_jobs) == (None, least, running)
