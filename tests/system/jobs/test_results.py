"""Results on RabbitMQ: what they cost the broker, and what senders are told when it refuses something."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
import uuid
from typing import TYPE_CHECKING

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, Broker, until
from support.rabbitmq_node import RabbitNode

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret import App, Task


pytestmark = pytest.mark.long("has a broker of its own set up, limited, stopped or killed")

ALL = ("set_permissions", "-p", "/", "guest", ".*", ".*", ".*")
LIMIT = 131_072
KILLED = """
import os, sys, leveret
app = leveret.App(sys.argv[1])
app.send_task("add", (2, 3), queue=sys.argv[2])
print("sent", flush=True)
os.kill(os.getpid(), 9)
"""


@pytest.fixture(scope="module")
def node() -> Iterator[RabbitNode]:
    """A node whose limits and permissions the tests change."""
    with RabbitNode() as running:
        yield running


@pytest.fixture
def app(node: RabbitNode) -> Iterator[App]:
    """An app that has sent nothing yet."""
    with leveret.App(node.url) as made:
        yield made


@pytest.fixture
def text(app: App) -> Task[[int], str]:
    """A task on a queue of its own."""

    @app.task(queue=f"results-{uuid.uuid4().hex[:12]}", max_retries=0)
    def text(size: int) -> str:
        return "x" * size

    return text


def reply_queues(node: RabbitNode) -> dict[str, tuple[str, int, str]]:
    """Return type, messages and arguments of the queues that results come to."""
    rows = json.loads(node.ctl("list_queues", "name", "type", "messages", "arguments", "--formatter", "json"))
    return {
        row["name"]: (row["type"], row["messages"], json.dumps(row["arguments"]))
        for row in rows
        if row["name"].startswith("leveret.reply.")
    }


def test_results_that_nobody_reads_do_not_pile_up(node: RabbitNode, app: App, text: Task[[int], str]) -> None:
    with app.worker(threads=2):
        for _ in range(300):
            text.send(1)
        last = text.send(2)
        until(lambda: [row[1] for row in reply_queues(node).values()] == [0], "the broker holds no result")
        assert last.result(timeout=PATIENCE) == "xx"


def test_a_program_that_was_killed_leaves_a_queue_that_expires(node: RabbitNode) -> None:
    before = reply_queues(node)
    ran = subprocess.run([sys.executable, "-c", KILLED, node.url, "killed"], stdout=subprocess.PIPE, check=False)
    assert ran.stdout == b"sent\n"
    left = {name: row for name, row in reply_queues(node).items() if name not in before}
    assert [kind for kind, _, _ in left.values()] == ["classic"], "a node remembers names of quorum queues for good"
    assert all("x-expires" in arguments and "120000" in arguments for _, _, arguments in left.values())


@pytest.mark.nightly("restarts RabbitMQ")
def test_results_survive_a_restart_of_the_broker(node: RabbitNode, app: App, text: Task[[int], str]) -> None:
    jobs = [text.send(n) for n in range(20)]
    node.restart()
    with app.worker(threads=2):
        assert [job.result(timeout=PATIENCE) for job in jobs] == ["x" * n for n in range(20)]


def test_a_full_virtual_host_is_named_by_whoever_waits(node: RabbitNode, app: App, text: Task[[int], str]) -> None:
    with leveret.App(node.url) as other, app.worker(threads=1):
        assert text.send(1).result(timeout=PATIENCE) == "x"
        node.ctl("set_vhost_limits", "-p", "/", json.dumps({"max-queues": 0}))  # those that are there stay
        try:
            job = other.send_task("text", (1,), queue=text.queue)  # it runs, all the same
            with pytest.raises(leveret.PublishRefused, match="queue limit in vhost"):
                job.result(timeout=PATIENCE)
        finally:
            node.ctl("clear_vhost_limits", "-p", "/")
        assert other.send_task("text", (2,), queue=text.queue).result(timeout=PATIENCE) == "xx"


@pytest.mark.parametrize("right", ["configure", "read"])
def test_a_missing_permission_is_named_by_whoever_waits(node: RabbitNode, text: Task[[int], str], right: str) -> None:
    text.options(ignore_result=True).send(1)  # makes its queue
    rights = {"configure": ".*", "read": ".*"} | {right: r"^(?!leveret\.reply).*"}
    node.ctl("set_permissions", "-p", "/", "guest", rights["configure"], ".*", rights["read"])
    try:
        began = time.monotonic()
        patience = 4 * PATIENCE
        with pytest.raises(leveret.PublishRefused, match=re.compile(f"results.*{right}", re.DOTALL)):
            text.send(1).result(timeout=patience)
        assert time.monotonic() - began < patience / 2
    finally:
        node.ctl(*ALL)


@pytest.fixture
def small_messages(node: RabbitNode) -> Iterator[None]:
    """The node takes messages of 128 KiB."""
    set_size = "application:set_env(rabbit, max_message_size, {0}), persistent_term:put(max_message_size, {0})."
    node.ctl("eval", set_size.format(LIMIT))
    yield
    node.ctl("eval", set_size.format(134_217_728))


@pytest.mark.usefixtures("small_messages")
def test_results_larger_than_a_message_come_in_parts(app: App, text: Task[[int], str]) -> None:
    with app.worker(threads=1):
        assert list(text.send_many((1000,) for _ in range(500)).results(timeout=PATIENCE)) == ["x" * 1000] * 500


@pytest.mark.usefixtures("small_messages")
def test_one_result_larger_than_a_message_is_a_failure_that_says_so(app: App, text: Task[[int], str]) -> None:
    with app.worker(threads=1), pytest.raises(leveret.JobDead, match=f"at most {LIMIT} in a message"):
        text.send(200_000).result(timeout=PATIENCE)


@pytest.mark.usefixtures("small_messages")
def test_a_send_larger_than_a_message_fails_with_the_limit(app: App) -> None:
    for _ in range(2):
        with pytest.raises(leveret.PublishRefused, match=f"at most {LIMIT}.*max_message_size"):
            app.send_task("elsewhere", ("x" * 200_000,), queue="results-large")


@pytest.mark.usefixtures("small_messages")
def test_a_notice_larger_than_a_message_is_signed_and_says_what_it_lacks(
    node: RabbitNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEVERET_SIGNING_KEYS", "one:" + "s" * 32)
    seen = []

    class Rows(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            seen.append(job)

    app = leveret.App(node.url, middleware=[Rows()])

    @app.task(queue=f"results-{uuid.uuid4().hex[:12]}")
    def upper(text: str) -> str:
        return text.upper()

    with app, app.worker():
        assert upper.send("x" * 100_000).result(timeout=PATIENCE) == "X" * 100_000
        until(lambda: seen, "ended ran")
        (job,) = seen
        assert (job.state, job.args, job.result) == ("succeeded", ("x" * 100_000,), None)
        assert isinstance(job.failure, leveret.ResultMismatch)
        assert "max_message_size" in str(job.failure)


@pytest.mark.usefixtures("small_messages")
def test_a_dead_job_whose_record_is_larger_than_a_message_is_kept_whole(node: RabbitNode, app: App) -> None:
    queue = f"results-{uuid.uuid4().hex[:12]}"
    fails = [True]

    @app.task(queue=queue, max_retries=0)
    def count(words: list[str]) -> int:
        if fails:
            raise ValueError(len(words))
        return len(words)

    words = ["a"] * 30_000  # 120 kB, and 180 in a record, where each quote is escaped
    with app.worker(threads=1):
        job = count.send(words)
        with pytest.raises(leveret.JobDead, match="30000"):
            job.result(timeout=PATIENCE)
        (dead,) = Broker(node.url, queue, None).dead()  # type: ignore[arg-type]
        assert (dead["id"], dead["task"], dead["reason"]) == (job.id, "count", "exception")
        assert "ValueError: 30000" in dead["error"]
        fails.clear()
        assert connection_of(app).client().replay(queue, [job.id], all=False) == 1
        until(lambda: Broker(node.url, queue, None).dead() == [], "it ran")  # type: ignore[arg-type]


@pytest.mark.usefixtures("small_messages")
def test_a_job_without_room_for_its_retry_stays_whole_however_often_it_is_listed(node: RabbitNode, app: App) -> None:
    @app.task(name="t", queue=f"results-{uuid.uuid4().hex[:12]}")
    def fail(text: str) -> None:
        raise ValueError(len(text))

    text = "x" * (LIMIT - 50)
    with app.worker(threads=1), pytest.raises(leveret.JobDead):
        (job := fail.send(text)).result(timeout=PATIENCE)
    client = connection_of(app).client()
    until(lambda: client.dead(fail.queue, "", 10)[0], "its record")
    for _ in range(3):
        (dead,) = Broker(node.url, fail.queue, None).dead()
        assert (dead["id"], f'["{text}"]' in dead["body"], "ValueError" in dead["error"]) == (job.id, True, True)


@pytest.mark.usefixtures("small_messages")
def test_a_result_larger_than_a_message_comes_from_the_store(node: RabbitNode, tmp_path) -> None:
    app = leveret.App(node.url, results=f"sqlite:///{tmp_path}/store.db")
    text = app.task(name="text", queue=f"results-{uuid.uuid4().hex[:12]}")(lambda size: "x" * size)
    with app, app.worker(threads=1):
        assert list(map(len, text.send_many([(1,), (200_000,), (2,)]).results(timeout=PATIENCE))) == [1, 200_000, 2]
        assert len(text.send(200_000).result(timeout=PATIENCE)) == 200_000


@pytest.mark.usefixtures("small_messages")
def test_ended_hears_of_a_job_whose_notice_is_larger_than_a_message(node: RabbitNode) -> None:
    heard: list[tuple[str, object, object]] = []

    class Ends(leveret.Middleware):
        def ended(self, job: leveret.EndedJob) -> None:
            heard.append((job.state, job.args, job.result))

    with leveret.App(node.url, middleware=[Ends()]) as app:

        @app.task(queue=f"results-{uuid.uuid4().hex[:12]}", ignore_result=True)
        def text(length: int) -> str:
            return "x" * length

        with app.worker(threads=1):
            text.send(200_000)
            until(lambda: bool(heard), "ended hears of the job")
    assert heard == [("succeeded", (200_000,), None)]
