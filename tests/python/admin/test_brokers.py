"""Each decision rests on the capability that it is about."""

from __future__ import annotations

from leveret._admin.actions.dead_jobs import count_dead
from leveret._admin.jobs.search import Filter, find_jobs
from leveret._tasks.publishing import connection_of


class Unlisted:
    """A client of a broker that cannot list its queues, and can do all else."""

    def __init__(self, client):
        self._client = client

    def __getattr__(self, name):
        return getattr(self._client, name)

    def abilities(self):
        return self._client.abilities()._replace(lists_queues=False)


def test_a_broker_that_cannot_list_its_queues_still_shows_the_newest_dead_jobs_first(app):
    @app.task(max_retries=0)
    def fail(n: int) -> None:
        raise ValueError(n)

    for n in range(3):
        fail.send(n)
        app.worker().run_until_idle(60)
    client = Unlisted(connection_of(app).client())
    page = find_jobs(client, Filter())
    assert [job.arguments for job in page.jobs] == [[2], [1], [0]]
    assert page.searched == "Searched default, native and the queues that workers read."
    assert count_dead(client, Filter()) == (3, False)
