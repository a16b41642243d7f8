"""Actions by a filter reach jobs that change their state during the search, and count each once."""

import uuid

import leveret
import pytest
from leveret._admin.actions.erasing import choose
from leveret._admin.actions.waiting_jobs import Matches, cancel_matching, count_matching
from leveret._admin.jobs.search import Filter
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, until

LATER = 1 << 62


@pytest.fixture(params=["sqlite", "postgresql"])
def app(request, url_on):
    with leveret.App("?results=".join(map(url_on, request.param.split(" with ")))) as made:
        yield made


@pytest.fixture
def flow(app):
    @app.task(queue=f"jobs-{uuid.uuid4().hex[:12]}")
    def flow(tenant: str) -> None:  # noqa: ARG001
        for turn in range(1000):
            leveret.current_job().receive(f"turn {turn}")

    return flow


class Before:
    """The app's connection. It calls a function with the arguments before each call of one method."""

    def __init__(self, app, method, function):
        self._client, self._method, self._function = connection_of(app).client(), method, function

    def __getattr__(self, name):
        def call(*args, **kwargs):
            if name == self._method:
                self._function(*args)
            return getattr(self._client, name)(*args, **kwargs)

        return call


def park(app, job):
    with app.worker(threads=1):
        until(lambda: job.state() == "parked", "it is parked")


def evading(app, job):
    """Return a connection for which a job is never in the state that is being listed."""
    turns = iter(range(1000))

    def move(_queue, state, *_more):
        if state == "parked" and job.state() == "parked":
            job.tell(f"turn {next(turns)}")
        elif state != "parked" and job.state() == "queued":
            park(app, job)

    park(app, job)
    return Before(app, "browse", move)


@pytest.mark.parametrize("backlog", [0, pytest.param(20_100, marks=pytest.mark.nightly("more than a snapshot has"))])
def test_a_job_that_evades_each_list_is_counted_and_cancelled(app, flow, backlog):
    waiting = app.task(name="later", queue=flow.queue, unique_until="end")(lambda tenant, number: (tenant, number))
    waiting.options(delay=3600).send_many(("big", number) for number in range(backlog))
    other, job = flow.send("small"), flow.send("big")
    client, meant = evading(app, job), Filter(contains="big")
    assert client.snapshot()[1] == bool(backlog)
    assert count_matching(client, meant, LATER) == Matches(backlog + 1)
    assert job.id in choose(client, meant).unfinished
    assert cancel_matching(client, meant, LATER) == Matches(backlog + 1)
    assert (job.state(), other.state()) == ("cancelled", "parked")


@pytest.mark.parametrize("app", ["sqlite", "postgresql", "rabbitmq with sqlite"], indirect=True)
def test_a_job_that_leaves_the_chosen_state_during_the_search_is_cancelled(app, flow):
    job = flow.send("big")
    assert cancel_matching(evading(app, job), Filter([flow.queue], ["parked"]), LATER) == Matches(1)
    assert job.state() == "cancelled"


def test_a_job_that_succeeds_just_before_is_not_counted_as_cancelled(app):
    mail = app.task(name="mail")(lambda: None)
    jobs = [mail.send(), mail.options(queue="unread").send()]

    def run(_ids):
        with app.worker(threads=1):
            jobs[0].result(PATIENCE)

    assert cancel_matching(Before(app, "cancel", run), Filter(tasks=["mail"]), LATER) == Matches(1)
    assert [job.state() for job in jobs] == ["succeeded", "cancelled"]


@pytest.mark.parametrize("app", ["sqlite", "postgresql", "rabbitmq with sqlite"], indirect=True)
def test_workflows_that_a_worker_keeps_moving_are_each_counted_once(app, flow):
    woken = set()

    @app.task(queue=flow.queue, max_retries=10**6, backoff=lambda _: 0.001)
    def restless() -> None:
        job = leveret.current_job()
        if job.retry_count:
            woken.add(job.id)
        job.sleep("nap", 0.01)
        raise leveret.RetryAfter(0.001)

    client, meant = connection_of(app).client(), Filter([flow.queue], tasks=["restless"], in_store=True)
    jobs = [restless.send() for _ in range(30)]
    with app.worker(threads=2):
        until(lambda: len(woken) == 30, "all have left their first messages")
        assert {sum(count_matching(client, meant, LATER)[:3]) for _ in range(10)} == {30}
        assert sum(cancel_matching(client, meant, LATER)[:3]) == 30
        until(lambda: {job.state() for job in jobs} == {"cancelled"}, "all are cancelled")
