"""What commands show of PostgreSQL: one kind of broker, no passwords, approximate counts, and workers by name."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from urllib.request import urlopen

import leveret as library
import pytest
from leveret import _core, dashboard
from leveret._admin.brokers import kind_of
from leveret._admin.jobs import diagnose
from leveret._admin.jobs.lookup import find_job
from leveret._admin.queues.listing import list_queues
from leveret._admin.queues.totals import Queues
from leveret._admin.queues.workers import workers
from leveret._tasks.publishing import connection_of
from leveret.cli.queues import queue_columns
from support.postgresql_server import new_schema
from support.processes import LEVERET, leveret, until

PASSWORD = "canary-8"  # noqa: S105 - of a role of a private server
STORE = f"postgresql://web@db/shop?schema=x&password={PASSWORD}&sslmode=require"


@pytest.fixture
def secret_url(postgres):
    name = new_schema()
    postgres.add_role(name, PASSWORD, "IN ROLE app")
    return f"postgres://{name}@127.0.0.1:{postgres.port}/app?password={PASSWORD}&schema={name}"


class Counting:
    """A client that notes how often the broker must count."""

    def __init__(self, client):
        self.client, self.counted = client, 0

    def __getattr__(self, name):
        return getattr(self.client, name)

    def stats(self, queue, *, counts=True):
        self.counted += counts
        return self.client.stats(queue, counts)


@pytest.mark.parametrize("scheme", ["postgresql", "postgres", "postgresql+psycopg"])
def test_all_schemes_are_one_kind(scheme):
    assert kind_of(f"{scheme}://db/shop") == "postgresql"


def test_a_store_keeps_its_parameters_however_it_is_given():
    for app in (library.App("amqp://mq", results=STORE), library.App(f"amqp://mq?results={STORE}")):
        assert _core.split_results(connection_of(app).broker_url()) == ("amqp://mq", STORE)
        assert app.url == "amqp://mq, results in postgresql://web@db/shop?schema=x&sslmode=require"


@pytest.mark.parametrize(
    "words",
    [["backup", STORE, "new.db"], ["recover", f"postgres://web:{PASSWORD}@db/shop"], ["doctor", STORE], [STORE]],
)
def test_an_error_does_not_repeat_the_password_of_a_misplaced_url(words):
    said = leveret(*words, expect=2).stderr
    assert PASSWORD not in said
    assert ("pg_dump" in said) == (words[0] in {"backup", "recover"})


@pytest.mark.long("starts a worker with child processes")
def test_ps_and_the_log_do_not_show_a_password_in_a_parameter(secret_url, effects):
    words = [LEVERET, "worker", effects, "--url", secret_url, "--pool", "processes"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as worker:
        try:
            with library.App(secret_url) as app:
                until(lambda: bool(app.workers()), "the worker runs")
            children = [
                pid for file in Path(f"/proc/{worker.pid}/task").glob("*/children") for pid in file.read_text().split()
            ]
            lines = [Path(f"/proc/{pid}/cmdline").read_text() for pid in (worker.pid, *children)]
        finally:
            worker.terminate()
        said = worker.communicate()[0]
    assert children
    assert "?password=********&schema=" in lines[0]
    assert "postgresql://" in said
    assert PASSWORD not in "".join([*lines, said])


@pytest.mark.long("runs the demo and the benchmark")
@pytest.mark.parametrize("command", ["demo", "bench"])
def test_demo_and_bench_run_and_show_no_password(secret_url, command):
    done = leveret(command, "--url", secret_url, "--jobs", "300", "--json")
    assert json.loads(done.stdout)["url"].startswith("postgresql://")
    assert PASSWORD not in done.stdout + done.stderr


def test_the_dashboard_and_its_history_show_no_password(secret_url, tmp_path):
    with library.App(secret_url) as app, dashboard.serve(app, port=0, history=tmp_path / "history.db") as page:

        def read(name):
            with urlopen(f"{page.address}data/{name}") as answer:  # noqa: S310 - this test's own server
                return answer.read().decode()

        app.send_task("greet", queue="mail")
        until(lambda: '"mail"' in read("queues"), "the queue is shown")
        assert json.loads(read("about"))["broker"].startswith("postgresql://")
        assert PASSWORD not in "".join(map(read, ["about", "queues", "jobs", "job?id=" + app.send_task("greet").id]))
    assert not any(PASSWORD.encode() in file.read_bytes() for file in tmp_path.glob("history.db*"))


def test_counts_from_an_earlier_question_are_marked(postgres):
    schema = new_schema()
    with library.App(f"{postgres.url}?schema={schema}") as app:
        app.send_task("greet", queue="mail")
        client = connection_of(app).client()
        postgres.sql(
            f"INSERT INTO {schema}.dead (queue, id, record) SELECT 'mail', '', '' FROM generate_series(1, 12000)"  # noqa: S608
        )
        [queue] = list_queues(client)
        assert (queue.dead, queue.as_json()["approximate"]) == (12_000, False)
        assert queue_columns([queue])["dead"] == [12_000]
        until(lambda: Queues().rows(client, [])[0].approximate, "the dashboard's row is marked")
        until(lambda: queue_columns(list_queues(client))["dead"] == ["~12,000"], "it is marked")
        assert queue_columns(list_queues(client))["queued"] == [1]


def test_a_job_is_found_without_counting_also_among_many_queues(postgres):
    with library.App(postgres.new_url()) as app:
        jobs = {"queued": app.send_task("greet", queue="mail"), "scheduled": app.send_task("greet", delay=3600)}
        client = Counting(connection_of(app).client())
        for _ in range(2):
            for state, job in jobs.items():
                assert job.state() == find_job(client, job.id, "mail").job.state == state
            assert not client.counted
            for number in range(20):
                client.declare(f"empty-{number}")


def test_why_tells_workers_with_one_process_id_apart(postgres):
    schema = new_schema()
    with library.App(f"{postgres.url}?schema={schema}") as app:
        app.task(name="greet")(lambda: None)
        client = connection_of(app).client()
        job = app.send_task("greet", queue="unread")
        with app.worker(), app.worker():
            until(lambda: len(workers(client)) == 2, "both have reported")
            second = workers(client)[1].name
            # A worker has received the message, and has not started its job.
            postgres.sql(
                f"SET search_path = {schema}; WITH taken AS (DELETE FROM ready RETURNING *) "  # noqa: S608
                "INSERT INTO leased SELECT msg, owner, seq, jobs, bytes, 0, 0, false, queue FROM taken, owner "
                f"WHERE name = '{second}'"
            )
            assert diagnose.why(client, job.id).startswith(f"Worker {second} has received it")
