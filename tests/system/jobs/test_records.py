"""Records of jobs with worker processes, C++ workers, signed messages, and the stores next to RabbitMQ."""

import os
import threading
import uuid

import leveret
import pytest
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.records import note_start
from leveret._base.job_ids import Label
from leveret._tasks.publishing import connection_of
from support.processes import leveret as command
from support.processes import until
from support.redis_server import RedisServer

TASKS = """
import leveret

app = leveret.App("sqlite:///jobs.db", keep_finished={})

@app.task(name="echo{}")
def echo(n: int) -> int:
    return n
"""


@pytest.fixture
def redis():
    with RedisServer() as server:
        yield server.url


@pytest.mark.parametrize(
    ("pool", "words", "args"),
    [("threads", [], (7,)), ("processes", [], (7,)), ("threads", ["--keep-finished", "0"], ())],
)
def test_a_worker_of_cpp_tasks_keeps_records_unless_told_not_to(tmp_path, effects, pool, words, args):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        job = app.send_task("effect", (str(tmp_path / "effects"), 7))
        command("worker", effects, "--url", app.url, "--burst", "--pool", pool, "--name", "north", *words)
        found = app.find_job(job.id)
    assert (found.state, found.args[1:]) == ("succeeded", args)
    assert (found.worker or "").startswith("north:") == bool(args)


@pytest.mark.long("starts three workers with Python processes")
def test_the_value_of_an_app_wins_over_the_option_and_apps_must_agree(tmp_path):
    for name, kept in {"none": 0, "hour": 3600}.items():
        (tmp_path / f"{name}.py").write_text(TASKS.format(kept, kept))
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        for name, kept, option, args in [("none", 0, "1h", ()), ("hour", 3600, "0", (5,))]:
            job = app.send_task(f"echo{kept}", (5,), queue="default")
            command("worker", f"{name}:app", "--burst", "--keep-finished", option, cwd=tmp_path)
            assert app.find_job(job.id)[3:5] == ("succeeded", args)
    refused = command("worker", "none:app", "hour:app", "--burst", cwd=tmp_path, expect=2)
    assert "different values of keep_finished, 0 s and 3600 s" in refused.stderr


@pytest.mark.parametrize("store", ["sqlite", "redis"])
def test_on_rabbitmq_a_signed_job_is_known_from_its_first_start(node, tmp_path, request, monkeypatch, store):
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "one:geheim-0123456789abcdef-0123456789")
    results = f"sqlite:///{tmp_path}/results.db" if store == "sqlite" else request.getfixturevalue("redis")
    seen = []
    with leveret.App(node.url, results=results, keep_finished=3600) as app:

        @app.task(queue=f"records-{uuid.uuid4().hex[:12]}")
        def pay(n: int) -> None:
            job = leveret.current_job()
            if job.retry_count:
                note_start(app, job)
                seen.append(app.find_job(job.id))
            else:
                raise leveret.RetryAfter(n)

        soon, later = pay.options(id=uuid.uuid4()).send(0), pay.send(3600)
        assert (app.find_job(soon.id)[1:4], app.find_job(later.id)) == ((None, None, "pending"), None)
        with app.worker():
            soon.result(60)
            until(lambda: app.find_job(later.id), "the retry is recorded")
        waiting, finished = app.find_job(later.id), app.find_job(soon.id)
        assert (waiting.state, waiting.args, waiting.retry_count, len(waiting.attempts)) == ("scheduled", (3600,), 1, 1)
        assert later.state() == find_job(connection_of(app).client(), later.id).job.state == "scheduled"
        assert [(each.state, each.args, each.retry_count) for each in (*seen, finished)] == [
            ("running", (0,), 1),
            ("succeeded", (0,), 1),
        ]
        assert finished.worker == seen[0].worker
        pay.options(id=soon.id).send(1)
        assert app.find_job(soon.id)[1:4] == (None, None, "pending")


@pytest.mark.parametrize("has_store", [False, True])
def test_on_rabbitmq_a_job_with_a_chosen_id_shows_its_progress(node, tmp_path, has_store):
    go = threading.Event()
    with leveret.App(node.url, results=f"sqlite:///{tmp_path}/results.db" if has_store else None) as app:

        @app.task(queue=f"records-{uuid.uuid4().hex[:12]}")
        def export() -> None:
            leveret.current_job().set_progress(0.5, "half")
            go.wait(60)

        job = export.options(id=Label(uuid.uuid4())).send()  # as Celery's ids, which need no store
        with app.worker():
            try:
                until(lambda: job.progress() == (0.5, "half"), "the progress has come")
            finally:
                go.set()
            job.result(60)
        assert job.progress() == (0.5, "half")


def test_redis_has_no_records_by_default(node, redis):
    with leveret.App(node.url, results=redis) as app:
        task = app.task(name="echo", queue=f"records-{uuid.uuid4().hex[:12]}")(lambda n: n)
        job = task.send(1)
        with app.worker():
            job.result(60)
        assert app.find_job(job.id)[1:4] == (None, None, "succeeded")


@pytest.mark.long("waits for a worker's next report")
def test_without_a_store_rabbitmq_has_running_and_dead_jobs(node):
    go = threading.Event()
    with leveret.App(node.url) as app:

        @app.task(queue=f"records-{uuid.uuid4().hex[:12]}", max_retries=0)
        def hang(n: int) -> None:
            go.wait(60)
            raise ValueError(n)

        job = hang.send(4)
        with app.worker():
            until(lambda: app.find_job(job.id), "its worker has reported it")
            found = app.find_job(job.id)
            go.set()
            assert (found.task, found.state, found.args) == ("hang", "running", ())
            assert f":{os.getpid()}" in found.worker
            until(lambda: (found := app.find_job(job.id)) and found.state == "dead", "it is dead")
            assert app.find_job(job.id).args == (4,)
