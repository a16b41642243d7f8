"""Jobs, results, steps and told values beyond 1 MiB, together with other features."""

from __future__ import annotations

import hashlib
import json
import queue
import threading
import uuid
from pathlib import Path

import leveret
import numpy as np
import pytest
from leveret._tasks.publishing import connection_of
from leveret.cli._store_owner import has_sql_store
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.more

MIB = 1 << 20
PHOTO = np.random.default_rng(1).bytes(MIB)
PAGE = 'a "long" päge\n' * 100_000


def digest(data):
    return hashlib.sha256(data).hexdigest()


def ready(broker):
    """Return the waiting messages by the ending of their queue's name."""
    found = json.loads(command("queues", broker.queue, "--url", broker.url, "--json").stdout)["queues"]
    return {each["queue"].removeprefix(broker.queue): each["ready"] for each in found if each["ready"]}


@pytest.fixture
def app(broker, tmp_path):
    if broker.url.startswith("amqp"):
        broker.url += f"?results=sqlite:///{tmp_path}/store.db"
    with leveret.App(broker.url) as made:
        yield made


def test_large_jobs_wait_in_queues_that_earlier_workers_do_not_read(app, broker):
    @app.task(queue=broker.queue)
    def size(value):
        return len(value), leveret.current_job().queue

    tensor = np.random.default_rng(1).random((3, 224, 224), np.float32)  # below 1 MiB when it is packed
    jobs = [size.send(PHOTO), size.send(tensor), size.options(priority="low").send(PAGE)]
    jobs += size.send_many([("a",), (PHOTO,), ("bc",)])
    until(lambda: ready(broker) == {"": 2, ".over-1mib": 3, ".priority.low.over-1mib": 1}, "their queues")
    with app.worker():
        assert [job.result(PATIENCE) for job in jobs] == [(n, broker.queue) for n in (MIB, 3, len(PAGE), 1, MIB, 2)]


def test_a_workflow_with_a_limit_has_large_steps_children_and_told_values(app, broker):
    @app.task(queue=broker.queue, limit=leveret.at_most(1))
    def mirror(photo: bytes) -> bytes:
        return photo[::-1]

    @app.task(queue=broker.queue)
    def flow(photo: bytes) -> bytes:
        job = leveret.current_job()
        return job.call("mirror", mirror.args(job.step("copy", bytes, photo))) + job.receive("more")

    with app.worker():
        job = flow.send(PHOTO)
        job.tell("more", PHOTO)
        assert digest(job.result(PATIENCE)) == digest(PHOTO[::-1] + PHOTO)


def test_a_large_payment_is_the_first_of_its_priority_and_is_retried_as_a_small_one(app, broker):
    @app.task(queue=broker.queue, priority="high", max_crashes=1)
    def pay(invoice: bytes) -> int:
        if len(invoice) > 1:
            raise leveret.RetryAfter(0, pay.args(b"a"))
        return leveret.current_job().retry_count

    with app.worker():
        assert pay.send(PHOTO).result(30) == 1


def test_large_jobs_keep_the_order_of_their_key(app, broker):
    sizes = []

    @app.task(queue=broker.queue, ordered=True, key="key")
    def note(key: str, data: bytes) -> None:
        sizes.append((key, len(data)))

    jobs = [note.send("k", data) for data in (b"a", PHOTO, b"bc")]
    with app.worker():
        jobs[-1].result(PATIENCE)
    assert sizes == [("k", 1), ("k", MIB), ("k", 2)]


def test_a_worker_takes_no_large_job_in_advance(app, broker):
    began, go = queue.SimpleQueue(), threading.Event()

    @app.task(queue=broker.queue)
    def hold(photo: bytes) -> None:
        began.put(len(photo))
        go.wait(PATIENCE)

    jobs = hold.send_many([(PHOTO,)] * 6)
    with app.worker(threads=2):
        try:
            assert [began.get(timeout=PATIENCE), began.get(timeout=PATIENCE)] == [MIB, MIB]
            assert ready(broker) == {".over-1mib": 4}
        finally:
            go.set()
        assert list(jobs.results(timeout=PATIENCE)) == [None] * 6


@pytest.mark.long("more dead jobs than a page has room for")
@pytest.mark.each_broker_in_ci
@pytest.mark.nightly("takes up to a minute, and CI has no time for it")
def test_large_dead_jobs_are_listed_by_their_start_and_replayed_whole(app, broker):
    mended = threading.Event()

    @app.task(queue=broker.queue, max_retries=0)
    def edit(user: str, page: dict[str, str]) -> str:
        if not mended.is_set():
            raise OSError(user)
        return page["text"]

    def shown(*words):
        text = command(*words, "--url", broker.url).stdout
        assert len(text) < 50_000
        return text

    page = {"text": PAGE * 4, "title": "Last words"}
    with app.worker():
        jobs = edit.send_many([("ann", page)] * 4)
        until(lambda: all(job.state() == "dead" for job in jobs), "their deaths")
        client = connection_of(app).client()
        in_a_page = 4 if broker.url.startswith("amqp") and not has_sql_store(broker.url) else 2
        until(lambda: len(client.dead(broker.queue, "", 100)[0]) == in_a_page, "their records, which follow results")
        assert shown("dead", "list", "--queue", broker.queue).count("OSError") == 4
        assert "(7,200,002 bytes)" in shown("dead", "show", jobs[0].id, "--queue", broker.queue)
        assert app.find_job(jobs[0].id).args == ("ann", page)
        mended.set()
        assert client.replay(broker.queue, [], all=True) == 4
        until(lambda: all(app.job(job.id).state() == "succeeded" for job in jobs), "their replays")
    assert digest(app.job(jobs[3].id).result(PATIENCE).encode()) == digest(page["text"].encode())
    text = shown("jobs", "show", jobs[0].id)
    assert (text.count("(7,200,002 bytes)"), "Last words" in text) == (2, True)


def test_a_large_job_is_cancelled_and_purged_with_its_queue(app, broker):
    task = app.task(name="size", queue=broker.queue)(lambda photo: len(photo))  # noqa: PLW0108 - len has no signature
    first, second = task.send(PHOTO), task.send(PHOTO)
    first.cancel()
    command("purge", broker.queue, "--yes", "--url", broker.url)
    for job in (first, second):
        with pytest.raises(leveret.JobCancelled):
            job.result(PATIENCE)
    assert ready(broker) == {}


@pytest.mark.long("changes RabbitMQ's limit")
def test_what_rabbitmq_would_refuse_is_refused_when_it_is_sent_also_as_a_child(node, tmp_path):
    set_size = "application:set_env(rabbit, max_message_size, {0}), persistent_term:put(max_message_size, {0})."
    node.ctl("eval", set_size.format(2 * MIB))
    try:
        app, name = leveret.App(f"{node.url}?results=sqlite:///{tmp_path}/store.db"), uuid.uuid4().hex

        @app.task(queue=name)
        def size(photo: bytes) -> int:
            return len(photo)

        @app.task(queue=name, max_retries=0)
        def flow(times: int) -> int:
            return leveret.current_job().call("size", size.args(PHOTO * times))

        with app, app.worker():
            with pytest.raises(leveret.PublishRefused, match="max_message_size"):
                size.send(PHOTO * 2)
            with pytest.raises(leveret.JobDead, match="max_message_size"):
                flow.send(2).result(PATIENCE)
            assert flow.send(1).result(PATIENCE) == MIB
    finally:
        node.ctl("eval", set_size.format(128 * MIB))


@pytest.mark.nightly
@pytest.mark.long("2 GB of jobs")
def test_200_jobs_of_10_mb_pass_through_a_worker_that_has_few_of_them(broker, tmp_path, monkeypatch):
    (tmp_path / "sizes.py").write_text(
        f"import leveret\napp = leveret.App()\n@app.task(name='size', queue={broker.queue!r})\n"
        "def size(text: str) -> int:\n    return len(text)\n"
    )
    monkeypatch.chdir(tmp_path)
    with leveret.App(broker.url) as app:
        jobs = app.task(name="size", queue=broker.queue)(lambda text: text).send_many([("x" * 10**7,)] * 200)
        with Worker("sizes:app", "--url", broker.url, "--processes", "2") as worker:
            assert list(jobs.results(timeout=10 * PATIENCE)) == [10**7] * 200
            status = Path(f"/proc/{worker.pid}/status").read_text()
    assert int(status.split("VmHWM:")[1].split()[0]) << 10 < 300 * MIB
