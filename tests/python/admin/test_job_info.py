"""`App.find_job` on SQLite, on PostgreSQL and in memory."""

import uuid
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

import leveret
import pytest


@dataclass
class Order:
    number: int
    day: date


@pytest.fixture(params=["sqlite", "postgresql", "memory"])
def url(request, url_on):
    return url_on(request.param)


@pytest.fixture
def site(url):
    with leveret.App(url) as app:
        yield app


def is_recent(time):
    return abs(datetime.now(UTC) - time) < timedelta(minutes=5)


def test_a_waiting_job_has_the_arguments_that_were_sent(site, url):
    @site.task(queue="shop")
    def ship(order: Order, *more, by=None) -> None: ...

    order, day = Order(7, date(2026, 1, 2)), date(2026, 3, 4)
    job = ship.options(headers={"tenant": "north"}, priority="high").send(order, (1, 2), by=day)
    found = site.find_job(job.url_id)
    assert is_recent(found.sent)
    assert found == leveret.JobInfo(
        job.id, "ship", "shop", "queued", (order, (1, 2)), {"by": day}, {"tenant": "north"}, 0, found.sent,
        None, None, None, ()
    )  # fmt: skip
    with leveret.App(url) as other:  # it does not have the task
        found = other.find_job(job.id)
        assert (found.args, found.kwargs) == (({"number": 7, "day": "2026-01-02"}, (1, 2)), {"by": day})


def test_a_dead_job_has_its_attempts(site):
    @site.task(max_retries=1, backoff=(0.001, 0.001))
    def fail(n: int) -> None:
        raise ValueError(f"disk {n} is full")

    chosen = uuid.uuid4()
    fail.options(id=chosen).send(3)
    site.worker().run_until_idle(60)
    found = site.find_job(chosen)
    assert (found.id, found.state, found.args, found.retry_count) == (str(chosen), "dead", (3,), 1)
    assert [each.error.partition("\n")[0] for each in found.attempts] == ["ValueError: disk 3 is full"] * 2
    assert found.worker == found.attempts[1].worker
    assert found.sent <= found.attempts[0].time <= found.finished


def test_a_job_that_was_never_sent_is_not_found(site):
    assert site.find_job(uuid.uuid4()) is None
    assert site.find_job("01936c7a-0000-7000-8000-000000000000/1") is None
    with pytest.raises(ValueError, match="invalid job id"):
        site.find_job("no id")
