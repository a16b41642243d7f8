"""Finding finished jobs on RabbitMQ, with each kind of store and without one."""

import contextlib
import json
import uuid

import leveret
import pytest
from leveret._admin.jobs.search import Filter, find_jobs
from leveret._tasks.publishing import connection_of
from support.processes import leveret as command
from support.processes import until
from support.redis_server import RedisServer


@pytest.mark.parametrize("store", ["sqlite", "postgresql", "redis"])
def test_finished_and_dead_jobs_are_found_in_each_store(node, url_on, store):
    queue = f"finding-{uuid.uuid4().hex[:12]}"
    with contextlib.ExitStack() as stack:
        results = stack.enter_context(RedisServer()).url if store == "redis" else url_on(store)
        app = stack.enter_context(leveret.App(node.url, results=results, keep_finished=3600))

        @app.task(queue=queue, max_retries=0)
        def ship(order: int) -> float:
            return 1 / (order - 4700)

        ship.send_many((order,) for order in range(4700, 4720))
        app.worker(threads=1).run_until_idle(60)
        ship.send(4720)
        app.worker().run_until_idle(60)
        assert [job[3:5] for job in app.jobs(queue=queue, contains="4711")] == [("succeeded", (4711,))]
        assert [job[3:5] for job in app.jobs(task=ship, contains="4700")] == [("dead", (4700,))]
        found, after = [], ""
        while after is not None:
            page = find_jobs(connection_of(app).client(), Filter(states=["succeeded"]), 7, after)
            found += [job.arguments[0] for job in page.jobs]
            after = page.next
        assert found == list(range(4720, 4700, -1))
        assert page.searched == "Searched everything."


def test_the_commands_know_a_job_that_waits_for_its_next_attempt(node, url_on):
    url = f"{node.url}?results={url_on('sqlite')}"
    with leveret.App(url) as app:

        @app.task(queue=f"finding-{uuid.uuid4().hex[:12]}", backoff=lambda _: 3600)
        def ship(order: int) -> None:
            raise ConnectionError(order)

        job = ship.send(4711)
        with app.worker():
            until(lambda: getattr(app.find_job(job.id), "state", None) == "scheduled", "it waits for its retry")
    shown = json.loads(command("jobs", "show", job.id, "--url", url, "--json").stdout)["job"]
    assert (shown["state"], shown["task"], shown["arguments"]) == ("scheduled", "ship", [4711])
    assert "1 attempt failed: ConnectionError: 4711" in command("jobs", "why", job.id, "--url", url).stdout


def test_the_commands_lead_to_a_dead_job_whose_queue_has_no_worker(node, url_on):
    url, queue = f"{node.add_vhost(uuid.uuid4().hex)}?results={url_on('sqlite')}", "pay"
    with leveret.App(url) as app:
        job = app.task(name="charge", queue=queue, max_retries=0)(lambda: 1 / 0).send()
        app.worker().run_until_idle(60)
    assert "name others" in command("dead", "list", "--url", url).stdout
    assert f"leveret dead replay {job.id} --queue pay" in command("jobs", "why", job.id, "--url", url).stdout


def test_without_a_store_a_search_says_what_to_add(node):
    with leveret.App(node.url) as app:
        with pytest.raises(leveret.errors.Unsupported, match=r"cannot list succeeded jobs: .* add \?results="):
            next(app.jobs(state="succeeded"))
        assert "add ?results=" in find_jobs(connection_of(app).client(), Filter(states=["succeeded"])).searched
