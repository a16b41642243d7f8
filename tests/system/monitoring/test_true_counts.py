"""Counts of dead jobs, failures and waits are true, or say what they are."""

from __future__ import annotations

import json
import threading
import time
import uuid
from typing import TYPE_CHECKING

import leveret as package
import pika
import pytest
from leveret import _core
from leveret._admin.jobs.causes import cause_of
from leveret._admin.jobs.diagnose import why
from leveret._admin.queues.workers import reports, workers
from leveret._monitoring.broker_metrics import Reader
from leveret._tasks.publishing import connection_of
from leveret.cli import _unread_check
from support.processes import PATIENCE, leveret, until

if TYPE_CHECKING:
    from support.rabbitmq_node import RabbitNode

BROKERS = ["sqlite", "postgresql", "rabbitmq"]
CAUSES = {
    "order 4711 got HTTP 503": "order # got HTTP 503",
    "503 Server Error, status_code=410, [Errno 111]": "503 Server Error, status_code=410, [Errno 111]",
    "job 0198c2ab-abcd-7abc-8def-0123456789ab/1 at 0x7f3a, code 4711": "job #/# at #, code #",
    "größe -12 in 'A7'\nline 2": "größe # in '#'",
    "123456789 " * 50 + "€" * 99: "# " * 50 + "€" * 28,  # as many as fit into 200 bytes with the type
}


class Http404Error(Exception):
    pass


@pytest.fixture
def url(request, url_on) -> str:
    own = request.param == "rabbitmq"
    return request.getfixturevalue("node").add_vhost(uuid.uuid4().hex) if own else url_on(request.param)


def measures_after(app: package.App, dead: int) -> dict:
    """Run all jobs, and return what the worker has measured."""
    client = connection_of(app).client()
    earlier = {each.key for each in reports(client)}
    app.worker().run_until_idle(PATIENCE)

    def last():
        return [each for each in reports(client) if each.stopped and each.key not in earlier]

    until(lambda: bool(last()), "the worker's last report")
    assert last()[0].dead == dead
    return last()[0].measures


def test_a_worker_counts_all_attempts_by_the_cause_that_python_names(url_on) -> None:
    with package.App(url_on("sqlite")) as app:

        @app.task(max_retries=1, backoff=0.001)
        def fail(text: str) -> None:
            raise Http404Error(text)

        fail.send_many((text,) for text in [*CAUSES] * 30)
        causes = measures_after(app, 30 * len(CAUSES))["causes"]
    kind = causes[0]["error"].partition(" ")[0]
    assert kind.endswith("Http404Error:")
    assert {each["cause"]: each["count"] for each in causes} == {cause_of(f"{kind} {text}"): 60 for text in CAUSES}
    assert [cause_of(f"Http404Error: {text}") for text in CAUSES] == [f"Http404Error: {c}" for c in CAUSES.values()]


@pytest.mark.parametrize("url", BROKERS, indirect=True)
def test_a_replayed_job_waits_from_its_replay(url: str) -> None:
    with package.App(url) as app:

        @app.task(max_retries=0)
        def fail() -> None:
            raise ValueError

        client = connection_of(app).client()
        yesterday = f"{time.time_ns() // 1_000_000 - 86_400_000:012x}"
        id_ = f"{yesterday[:8]}-{yesterday[8:]}-7000-8000-000000000000/1"
        line = json.dumps({"task": fail.name, "id": id_, "retry_count": 0}).encode() + b"\n"
        client.send_line(line, _core.Envelope("default", want_results=False))
        assert measures_after(app, 1)["queues"]["default"]["wait_seconds"] > 86_000
        assert client.replay("default", [id_], all=False) == 1
        assert measures_after(app, 1)["queues"]["default"]["wait_seconds"] < 3600


def test_rabbitmq_counts_dead_jobs_exactly_unless_older_messages_lie_there(node: RabbitNode) -> None:
    queue = f"hooks-{uuid.uuid4().hex[:12]}"
    with package.App(node.url) as app, pika.BlockingConnection(pika.URLParameters(node.url)) as older:

        @app.task(queue=queue, max_retries=0, ignore_result=True)
        def fail() -> None:
            raise ValueError

        def dead() -> tuple[int | None, bool]:
            return next((each.dead, each.dead_at_least) for each in app.queues() if each.name == queue)

        fail.send_many([()] * 30)
        records = "".join(f'{{"id":"old/{n}","task":"fail"}}\n' for n in range(5)).encode()
        older.channel().basic_publish("", f"{queue}.dead", records, pika.BasicProperties(type="leveret.dead"))
        until(lambda: dead() == (1, True), "the older message counts as at least one job")
        shown = leveret("queues", queue, "--url", node.url).stdout
        assert shown.count("at least 1 ") == 2, shown  # ready jobs, and dead ones
        app.worker().run_until_idle(PATIENCE)
        until(lambda: dead() == (31, True), "each new dead job counts")
        connection_of(app).client().purge(f"{queue}.dead")
        fail.send_many([()] * 30)
        app.worker().run_until_idle(PATIENCE)
        until(lambda: dead() == (30, False), "the count is exact")
        older.channel().basic_publish("", queue, b"no job\n" * 10_001)
        with app.worker():
            until(lambda: dead()[1], "too many dead jobs at a time are packed, and the count says so")


@pytest.mark.parametrize("url", BROKERS, indirect=True)
def test_doctor_names_a_queue_that_nobody_reads_unless_it_is_paused(url: str) -> None:
    with package.App(url) as app:
        for queue in ("email", "held"):
            app.send_task("unknown", queue=queue)
        app.pause("held")
        status, text = _unread_check.status(url, [])
        assert (status, text.partition(";")[0]) == ("warning", "jobs wait in email, which no worker reads")
        assert _unread_check.status(url, ["held"]) == ("ok", "no jobs wait without a worker")


@pytest.mark.long("waits until a busy worker stops consuming, and for its report")
def test_a_worker_that_is_too_busy_to_consume_still_reads_its_queue(node: RabbitNode) -> None:
    release = threading.Event()
    with package.App(node.add_vhost(uuid.uuid4().hex)) as app:
        hang = app.task(name="hang", queue="slow")(lambda: release.wait(PATIENCE))
        other = app.task(name="other", queue="other")(lambda: None)
        client = connection_of(app).client()
        with app.worker(threads=1):
            try:
                hang.send()
                until(lambda: any(worker.running for worker in workers(client)), "the job is reported")
                hang.send()
                job = other.send()
                until(
                    lambda: any(row.name == "other" and row.consumers == 0 for row in app.queues()),
                    "the worker has no room",
                )
                (samples,) = (row[3] for row in Reader(client).read([]) if row[0] == "leveret_queue_consumers")
                assert ("", {"queue": "other"}, 1) in samples
                assert "and 1 worker reads it" in why(client, job.id, "other")
            finally:
                release.set()
