"""Thousands of dead jobs, on each broker: each is listed, counted and changed once, and one is found quickly."""

from __future__ import annotations

import json
import shutil
import sqlite3
import time
import uuid
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import leveret
import pika
import pytest
from leveret import _core
from leveret._admin.actions.dead_jobs import Selection, count_dead, dead_with_id, list_dead
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.search import Filter, Search, find_jobs
from leveret._tasks.publishing import connection_of
from support.amqp_proxy import DELIVER, GET_OK, AmqpProxy
from support.paths import ROOT
from support.processes import PATIENCE, until
from support.processes import leveret as command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from leveret._core import Client
    from support.amqp_proxy import Frame
    from support.rabbitmq_node import RabbitNode

pytestmark = pytest.mark.long("thousands of dead jobs")

CAUSES = ["address is gone", "partner is down"]
LINE = '{"task":"hook","retry_count":0}'


class DeadQueue:
    """A dead queue on RabbitMQ, and a client whose received messages are counted."""

    def __init__(self, channel: Any) -> None:
        self.name = f"jobs-{uuid.uuid4().hex[:12]}"
        self.channel = channel
        self.received = 0
        self.at_message: Callable[[], None] = lambda: None
        self.client: Client
        self.proxy: AmqpProxy

    def on_frame(self, frame: Frame, send: Callable[[Frame], None]) -> None:
        if frame.method in {DELIVER, GET_OK} and f"{self.name}.dead".encode() in frame.payload:
            self.received += 1
            self.at_message()
        send(frame)

    def fill(self, messages: int, each: int = 1, root: str | None = None, line: str = LINE) -> list[str]:
        """Publish dead jobs as workers do. Return their ids."""
        root = root or f"01936c7a-0000-7000-8000-{uuid.uuid4().hex[:12]}"
        before = self.count()
        ids = [f"{root}/{n + 1}" for n in range(messages * each)]
        same = {"task": "hook", "queue": self.name, "reason": "exception"}
        rest = {"attempts": [], "body": line, "died": time.time_ns() // 1_000_000}
        for first in range(0, len(ids), each):
            records = ({"id": ids[n], **same, "error": CAUSES[n % 2], **rest} for n in range(first, first + each))
            self.publish("".join(json.dumps(record, separators=(",", ":")) + "\n" for record in records))
        until(lambda: self.count() == before + messages, "the broker has the dead jobs")
        return ids

    def publish(self, text: str) -> None:
        self.channel.basic_publish("", f"{self.name}.dead", text.encode(), pika.BasicProperties(type="leveret.dead"))

    def count(self) -> int:
        return self.channel.queue_declare(f"{self.name}.dead", passive=True).method.message_count

    def meant(self, **words: Any) -> Filter:
        return Filter(queues=[self.name], **words)

    def listed(self, **words: Any) -> list[str]:
        return [job.id for job in list_dead(self.client, self.meant(**words), 1_000_000, Search(1.0))]


@pytest.fixture
def dead(node: RabbitNode) -> Iterator[DeadQueue]:
    """An empty dead queue."""
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.port, heartbeat=0)) as other:
        queue = DeadQueue(other.channel())
        with AmqpProxy(node, queue.on_frame) as queue.proxy, leveret.App(queue.proxy.url) as app:
            queue.client = connection_of(app).client()
            queue.client.declare(queue.name)
            yield queue


@pytest.mark.parametrize(
    ("messages", "each"), [(600, 8), pytest.param(20_000, 10, marks=pytest.mark.nightly("200,000 dead jobs"))]
)
def test_a_filter_finds_each_job_once_in_one_pass(dead: DeadQueue, messages: int, each: int) -> None:
    ids = dead.fill(messages, each)
    assert dead.listed() == ids
    assert dead.received == messages
    assert count_dead(dead.client, dead.meant(error=CAUSES[1]), len(ids)) == (len(ids) // 2, False)
    chosen = Selection(dead.client, dead.meant(error=CAUSES[1]))
    assert (chosen.count, chosen.run_again()) == (len(ids) // 2,) * 2
    assert dead.received == 4 * messages
    assert dead.client.stats(dead.name)[0]["ready"] == len(ids) // 2
    assert dead.listed() == ids[::2]


def test_listings_change_neither_the_order_nor_the_count(dead: DeadQueue) -> None:
    ids = dead.fill(100)
    for _ in range(3):
        assert dead.listed() == ids
        assert dead.client.stats(dead.name)[0]["dead"] == 100


def test_a_page_goes_on_behind_the_last_one_though_jobs_in_front_are_gone(dead: DeadQueue) -> None:
    ids = dead.fill(50, 2)
    first = find_jobs(dead.client, dead.meant(), 40)
    assert dead.client.drop_dead(dead.name, ids[:10], all=False) == 10
    second = find_jobs(dead.client, dead.meant(), 100, first.next or "")
    assert [job.id for job in first.jobs + second.jobs] == ids


@pytest.mark.parametrize("verb", ["show", "replay", "drop"])
def test_a_command_for_one_job_stops_at_the_first_match(dead: DeadQueue, verb: str) -> None:
    ids = dead.fill(1000)
    command("dead", verb, ids[5], "--queue", dead.name, "--url", dead.proxy.url, *["--yes"] * (verb != "show"))
    assert dead.received <= 256
    assert dead.listed() == [each for each in ids if verb == "show" or each != ids[5]]


def test_a_replay_that_loses_its_connection_runs_each_job_once(dead: DeadQueue) -> None:
    ids = dead.fill(600)
    dead.at_message = lambda: dead.proxy.cut() if dead.received == 300 else None
    assert dead.client.replay(dead.name, ids[1::2], all=False) == 300
    assert dead.client.stats(dead.name)[0]["ready"] == 300
    assert sorted(dead.listed()) == sorted(ids[::2])


def test_a_record_that_an_interrupted_listing_left_twice_is_one_job(dead: DeadQueue) -> None:
    (job,) = dead.fill(1)
    dead.publish(dead.client.dead(dead.name, "", 1)[0][0][1])
    until(lambda: dead.count() == 2, "the broker has the copy")
    assert dead.listed() == [job]
    assert Selection(dead.client, dead.meant(tasks=["hook"])).run_again() == 1
    assert (dead.count(), dead.client.stats(dead.name)[0]["ready"]) == (0, 1)


def record_again(dead: DeadQueue, **changes: object) -> None:
    record = json.loads(dead.client.dead(dead.name, "", 1)[0][0][1])
    dead.publish(json.dumps(record | {"died": record["died"] + 1} | changes, separators=(",", ":")) + "\n")
    until(lambda: dead.count() == 2, "the broker has the second record")


def test_a_death_that_two_workers_have_recorded_is_replayed_once(dead: DeadQueue) -> None:
    dead.fill(1)
    record_again(dead, reason="crashed")
    assert dead.client.replay(dead.name, [], all=True) == 1
    assert (dead.count(), dead.client.stats(dead.name)[0]["ready"]) == (0, 1)


def test_a_listing_removes_the_second_record_of_a_death(dead: DeadQueue) -> None:
    ids = dead.fill(1)
    record_again(dead)
    assert (dead.listed(), dead.count()) == (ids, 1)


@pytest.mark.parametrize(
    "changes",
    [
        {"body": '{"task":"hook","retry_count":0,"id_since":17}'},
        {"body": '{"task":"hook","retry_count":0,"args":[1]}'},
        {"reason": "unsigned"},
    ],
    ids=["after a replay", "other arguments", "a forgery"],
)
def test_another_death_under_the_same_id_stays(dead: DeadQueue, changes: dict[str, str]) -> None:
    ids = dead.fill(1)
    record_again(dead, **changes)
    assert (dead.listed(), dead.count()) == (ids * 2, 2)


def test_a_death_of_a_job_with_a_chosen_id_is_replayed_once(dead: DeadQueue) -> None:
    dead.fill(1, root="order-17", line='{"task":"hook","id":"order-17/1","retry_count":0,"id_since":17}')
    record_again(dead)
    assert dead.client.replay(dead.name, ["order-17/1"], all=False) == 1
    assert dead.count() == 0


def test_an_id_with_quotes_is_found(dead: DeadQueue) -> None:
    ids = dead.fill(2, root='say "no"\\')
    assert Selection(dead.client, dead.meant(ids=ids[1:])).drop() == 1
    assert dead.listed() == ids[:1]


def test_a_listing_ends_if_counted_messages_are_deleted(dead: DeadQueue) -> None:
    ids = dead.fill(300)
    dead.at_message = lambda: dead.channel.queue_purge(f"{dead.name}.dead") if dead.received == 256 else None
    assert dead.listed() == ids[:256]


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "memory", "rabbitmq"])
def test_a_filter_leaves_another_dead_job_of_the_same_id(url_on, kind: str) -> None:
    url, queue = url_on(kind), f"jobs-{uuid.uuid4().hex[:12]}"
    with leveret.App(url) as app:

        @app.task(queue=queue, max_retries=0)
        def hook(cause: str) -> None:
            raise RuntimeError(cause)

        client = connection_of(app).client()
        for cause in CAUSES:
            line = {"task": hook.name, "id": "order-17", "args": [cause], "retry_count": 0, "max_retries": 0}
            assert client.send_line(json.dumps(line).encode() + b"\n", _core.Envelope(queue, want_results=False))
            app.worker(queues=[queue]).run_until_idle(PATIENCE)
        assert Selection(client, Filter(queues=[queue], error=CAUSES[1])).drop() == 1
        (left,) = list_dead(client, Filter(queues=[queue]), 10, Search(1.0))
        assert left.error.startswith(f"RuntimeError: {CAUSES[0]}")


def test_the_error_filter_skips_source_lines_and_reads_causes() -> None:
    with leveret.App(f"memory://{uuid.uuid4().hex}") as app:

        @app.task(max_retries=0)
        def hook(n: int) -> None:
            raise RuntimeError(["address is gone", "partner is down"][n]) from OSError(f"cause {n}")

        hook.send_many([(0,), (1,), (1,)])
        app.worker().run_until_idle(PATIENCE)
        words = ["address is gone", "partner is down", "raise Runtime", "cause 0"]
        assert [count_dead(connection_of(app).client(), Filter(error=each))[0] for each in words] == [1, 2, 0, 1]


def bytes_read(url: str, ask: Callable[[leveret.App, Client], object]) -> int:
    """Count what a new connection to a SQLite file reads for a question, which must have an answer."""

    def so_far() -> int:
        return int(Path("/proc/self/io").read_text().split()[1])

    with leveret.App(url) as app:
        client = connection_of(app).client()
        before = so_far()
        assert ask(app, client)
        return so_far() - before


@pytest.mark.parametrize("jobs", [10_000, pytest.param(200_000, marks=pytest.mark.nightly("200,000 dead jobs"))])
def test_sqlite_reads_few_pages_for_one_dead_job(tmp_path: Path, jobs: int) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with leveret.App(url) as app:

        @app.task(max_retries=0, ignore_result=True)
        def hook(n: int) -> None:
            raise leveret.Reject(CAUSES[n % 2])

        ids = [job.id for job in hook.send_many((n,) for n in range(jobs))]
        app.worker().run_until_idle(10 * PATIENCE)
    middle = ids[jobs // 2]
    for ask in (
        lambda _, client: next(dead_with_id(client, middle, "default")),
        lambda _, client: find_job(client, middle),
        lambda _, client: Selection(client, Filter(ids=[middle], tasks=[hook.name])).run_again(),
        lambda _, client: Selection(client, Filter(ids=ids[-1:])).drop(),
    ):
        assert bytes_read(url, ask) < 500_000
    with leveret.App(url) as app:
        assert Selection(connection_of(app).client(), Filter(error=CAUSES[1])).drop() == jobs // 2 - 1


def test_the_state_of_a_waiting_job_does_not_read_its_queue(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with leveret.App(url) as app:

        @app.task(max_crashes=1)  # each job has a message of its own
        def pay(_order: int) -> None: ...

        last = list(pay.send_many((order,) for order in range(30_000)))[-1].id
    assert bytes_read(url, lambda app, _: app.job(last).state() == "queued") < 200_000


def test_a_file_of_a_release_gets_the_index_and_keeps_its_version(tmp_path: Path) -> None:
    path = shutil.copy(ROOT / "tests/released/9ff0434/jobs.sqlite", tmp_path / "jobs.db")
    with leveret.App(f"sqlite:///{path}") as app:
        client = connection_of(app).client()
        job, *_ = list_dead(client, Filter(), 1, Search(1.0))
        assert next(dead_with_id(client, job.id)) == job
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("PRAGMA user_version").fetchall() == [(5,)]
        assert db.execute("SELECT name FROM pragma_index_info('dead_by_id')").fetchall() == [("id",)]
