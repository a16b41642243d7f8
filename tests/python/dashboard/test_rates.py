"""How many jobs a second the dashboard says that queues and workers have."""

from __future__ import annotations

from typing import Any

from leveret._admin.queues.listing import QueueStats
from leveret._admin.queues.workers import WorkerReport
from leveret.dashboard.rates import Rates

START = 1_797_854_400_000


def worker(key: str, started: int, count: int) -> WorkerReport:
    """A worker that has run so many jobs of the queue `mail`."""
    measures = {"queues": {"mail": {"wait": [count, 0]}}}
    return WorkerReport(key, START, started=started, succeeded=count, measures=measures)


def look(rates: Rates, now: int, waiting: int, *workers: WorkerReport) -> tuple[Any, ...]:
    found = rates.add(workers, [QueueStats("mail", ready=1, ready_jobs=waiting, delayed=0)], START + now)
    return found.came.get("mail"), found.started.get("mail"), [found.ended.get(each.key) for each in workers]


def test_rates_follow_workers_that_come_and_go() -> None:
    rates = Rates()
    assert look(rates, 0, 1000, worker("a", START - 9000, 500)) == (None, None, [None])
    assert look(rates, 2000, 990, worker("a", START - 9000, 510)) == (None, None, [None])
    assert look(rates, 10_000, 900, worker("a", START - 9000, 700)) == (10.0, 20.0, [20.0])
    # A new worker has run 100; one that was there before the first look, and reports only now, does not count.
    came = [worker("a", START - 9000, 700), worker("b", START + 11_000, 100), worker("c", START - 9000, 7000)]
    assert look(rates, 20_000, 800, *came) == (5.0, 15.0, [10.0, None, None])
    assert look(rates, 25_000, 800, worker("b", START + 11_000, 150))[2] == [10.0]


def test_old_looks_do_not_count() -> None:
    rates = Rates()
    look(rates, 0, 0, worker("a", START, 0))
    look(rates, 30_000, 0, worker("a", START, 6000))
    assert look(rates, 80_000, 0, worker("a", START, 6000)) == (0.0, 0.0, [0.0])


def test_messages_that_pile_up_give_no_rate_of_jobs() -> None:
    rates = Rates()
    for now, ready in ((0, 1), (10_000, 3)):
        found = rates.add([worker("a", START, now)], [QueueStats("mail", ready=ready)], START + now)
    assert (found.came, found.started) == ({}, {"mail": 1000.0})
