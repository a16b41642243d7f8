"""Dead jobs that are put back into their queue: who asks for them hears how they are now."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import leveret
import pytest
from leveret._tasks.publishing import connection_of

if TYPE_CHECKING:
    from collections.abc import Iterator

BROKEN = "the mail server is down"


class Mail:
    """A task that fails until its server is up."""

    def __init__(self, app: leveret.App) -> None:
        """Declare it."""
        self.up = False
        self.app = app

        @app.task(max_retries=0)
        def mail(to: str) -> str:
            if not self.up:
                raise ConnectionError(BROKEN)
            return "sent to " + to

        self.task = mail

    def work(self) -> None:
        """Run what waits."""
        self.app.worker().run_until_idle(60)

    def replay(self, *jobs: leveret.Job[str]) -> None:
        """Put dead jobs back."""
        ids = [job.id for job in jobs]
        assert connection_of(self.app).client().replay("default", ids, all=False) == len(jobs)


@pytest.fixture(params=["sqlite", "postgresql", "memory"])
def mail(request: pytest.FixtureRequest, url_on) -> Iterator[Mail]:
    """The task, on each broker that keeps results."""
    with leveret.App(url_on(request.param)) as app:
        yield Mail(app)


def test_a_replayed_job_is_where_it_is_now(mail: Mail) -> None:
    job, other = mail.task.send("Ann"), mail.task.send("Bob")
    mail.work()
    with pytest.raises(leveret.JobDead, match=BROKEN):
        job.result(10)
    mail.replay(job)
    looked_up = mail.app.job(job.id)
    assert job.state() == looked_up.state() == "queued"
    with pytest.raises(leveret.ResultTimeout):
        job.result(0)
    mail.up = True
    mail.work()
    assert job.state() == looked_up.state() == "succeeded"
    assert job.result(10) == looked_up.result(10) == "sent to Ann"
    assert other.state() == "dead"


def test_a_replayed_job_that_fails_in_the_same_words_is_dead_again(mail: Mail) -> None:
    job = mail.task.send("Ann")
    looked_up = mail.app.job(job.id)
    mail.work()
    assert job.state() == looked_up.state() == "dead"
    mail.replay(job)
    assert job.state() == looked_up.state() == "queued"
    mail.work()
    for one in (job, looked_up):
        assert one.state() == "dead"
        with pytest.raises(leveret.JobDead, match=BROKEN):
            one.result(10)


def test_who_waits_for_many_gets_the_new_ends(mail: Mail) -> None:
    jobs = mail.task.send_many([("Ann",), ("Bob",), ("Cy",)])
    mail.work()
    assert {ended.state for ended in mail.app.as_completed(jobs, 10)} == {"dead"}
    mail.up = True
    mail.replay(jobs[0], jobs[2])
    mail.work()
    assert [ended.state for ended in mail.app.results(jobs, 10)] == ["succeeded", "dead", "succeeded"]

    async def collect() -> set[str | None]:
        found = {ended.result async for ended in mail.app.as_completed_async(jobs, 10)}
        assert await jobs[2].result_async(10) == "sent to Cy"
        return found

    assert asyncio.run(collect()) == {"sent to Ann", None, "sent to Cy"}


def test_a_replayed_job_that_waits_is_cancelled_at_once(mail: Mail) -> None:
    job = mail.task.send("Ann")
    mail.work()
    mail.replay(job)
    assert job.cancel()
    assert connection_of(mail.app).client().stats("default")[0]["ready"] == 0
    assert job.state() == "cancelled"


def test_a_replayed_job_runs_though_its_time_is_over(mail: Mail) -> None:
    job = mail.task.options(expires=2).send("Ann")
    mail.work()
    assert job.state() == "dead"
    never = mail.task.options(expires=1, delay=2).send("Bob")
    while never.state() != "expired":  # then the first one's time is over, too
        mail.work()
    mail.up = True
    mail.replay(job)
    mail.work()
    assert job.result(10) == "sent to Ann"
