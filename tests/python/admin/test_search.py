"""Finds jobs by what is known of them, page by page, on SQLite, on PostgreSQL and in memory."""

from __future__ import annotations

import threading
import time
from typing import TYPE_CHECKING, Any

import leveret
import pytest
from leveret._admin.actions.dead_jobs import Selection, count_dead
from leveret._admin.jobs.read_ahead import ahead
from leveret._admin.jobs.search import Filter, Search, find_jobs, list_jobs
from leveret._admin.jobs.stored import records
from leveret._admin.queues.listing import QueueStats
from leveret._structs import Abilities
from leveret._tasks.publishing import connection_of
from support.processes import until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.more


@pytest.fixture(params=["sqlite", "postgresql", "memory"])
def site(request: pytest.FixtureRequest, url_on) -> Iterator[leveret.App]:
    """An app with dead jobs in two queues, and waiting ones."""
    with leveret.App(url_on(request.param)) as app:

        @app.task(max_retries=0)
        def fail(n: int) -> None:
            raise ValueError(f"Disk {n} is full")

        @app.task(max_retries=0, queue="mail")
        def greet(name: str) -> None:
            raise ConnectionError(f'no "{name}"')

        for n in range(3):
            fail.send(n)
            app.worker().run_until_idle(60)
            greet.send("ann")
            app.worker().run_until_idle(60)
        fail.send_many((n,) for n in range(10))
        greet.options(delay=3600).send("bob")
        yield app


def pages(app: leveret.App, meant: Filter, limit: int) -> list[list[tuple[str, str]]]:
    """Return queue and state of each job, page by page."""
    found: list[list[tuple[str, str]]] = []
    after = ""
    while True:
        page = find_jobs(connection_of(app).client(), meant, limit, after)
        found.append([(job.queue, job.state) for job in page.jobs])
        if page.next is None:
            return found
        after = page.next


def test_pages_have_each_job_once(site: leveret.App) -> None:
    (every,) = pages(site, Filter(), 100)
    assert every[:11] == [("default", "queued")] * 10 + [("mail", "scheduled")]
    assert every[11:] == [("mail", "dead"), ("default", "dead")] * 3, "the newest first, of all queues"
    for limit in (1, 3, 4, 10):
        some = pages(site, Filter(), limit)
        assert [job for page in some for job in page] == every
        assert all(len(page) == limit for page in some[:-1])
    ids: set[str] = set()
    after: str | None = ""
    while after is not None:
        page = find_jobs(connection_of(site).client(), Filter(), 4, after)
        ids.update(job.id for job in page.jobs)
        after = page.next
    assert len(ids) == len(every)


def test_a_list_reads_the_dead_jobs_of_each_queue_from_the_start(site: leveret.App) -> None:
    search = Search(60)
    found = list_jobs(connection_of(site).client(), Filter(states=["dead"]), 100, search)
    assert ([job.queue for job in found], search.left_out) == (["default"] * 3 + ["mail"] * 3, [])


def test_a_page_goes_on_where_the_last_one_ended_though_jobs_have_run_meanwhile(site: leveret.App) -> None:
    first = find_jobs(connection_of(site).client(), Filter(states=["queued"]), 4)
    assert first.next is not None
    site.worker(queues=["default"]).run_until_idle(60)
    assert find_jobs(connection_of(site).client(), Filter(states=["queued"]), 4, first.next).jobs == []


def test_jobs_are_chosen_by_error_task_reason_queue_and_time(site: leveret.App) -> None:
    def count(**words: object) -> int:
        return len(find_jobs(connection_of(site).client(), Filter(**words)).jobs)  # type: ignore[arg-type]

    assert count(error="disk 1 is FULL") == 1
    assert count(error='no "ann"') == 3
    assert count(error="ann", tasks=["fail"]) == 0
    assert count(tasks=["fail"]) == 13
    assert count(tasks=["fail"], states=["dead"]) == 3
    assert count(reasons=["exception"]) == 6
    assert count(queues=["mail"]) == 4
    now = time.time_ns() // 1_000_000 + 1
    assert count(newer=now) == 0
    assert count(older=now) == 17
    assert count(older=now - 3_600_000) == 0
    with pytest.raises(leveret.errors.NotFound):
        count(queues=["nothing"])
    with pytest.raises(ValueError, match="cannot go on after"):
        find_jobs(connection_of(site).client(), Filter(), after="nonsense")


def test_dead_jobs_that_died_later_are_left_out(site: leveret.App) -> None:
    client = connection_of(site).client()
    until_now = Filter(older=time.time_ns() // 1_000_000)
    time.sleep(0.002)
    site.worker(queues=["default"]).run_until_idle(60)  # ten more die
    assert count_dead(client, until_now) == (6, False)
    assert count_dead(client, Filter()) == (16, False)
    assert count_dead(client, Filter(error="disk"), most=5) == (5, True)
    assert Selection(client, until_now._replace(queues=["mail"])).run_again() == 3
    assert Selection(client, until_now).drop() == 3
    assert count_dead(client, Filter()) == (10, False)
    until(lambda: len(find_jobs(client, Filter(states=["queued"])).jobs) == 3, "the replayed ones wait")


def test_queues_of_a_broker_that_answers_late_are_read_at_once() -> None:
    together = threading.Barrier(3)

    class Late:
        def abilities(self):
            return Abilities._make([False] * len(Abilities._fields))

        def dead(self, queue: str, cursor: str, _limit: int) -> tuple[list[tuple[str, str]], bool]:
            if not cursor:
                together.wait(240)  # for the other two
            if queue == "broken":
                raise leveret.errors.NotFound(queue)
            return [(f"{cursor}1", f"{queue} {cursor}")], not cursor

    late: Any = Late()
    reader = ahead(late, [QueueStats(name, dead=1) for name in ("a", "b", "broken")])
    assert [text for _, text in records(reader, "a")] == ["a ", "a 1"]
    assert [text for _, text in records(reader, "b")] == ["b ", "b 1"]
    with pytest.raises(leveret.errors.NotFound):
        list(records(reader, "broken"))
