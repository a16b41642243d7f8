"""RabbitMQ with a store: which results go through RabbitMQ, and how a sender gets the others."""

import asyncio
import re
import time
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import leveret
import pytest
from leveret._tasks.publishing import connection_of
from support.amqp_proxy import DELIVER, HEADER, METHOD, AmqpProxy
from support.processes import PATIENCE, until
from support.redis_server import RedisServer

pytestmark = pytest.mark.more


@pytest.fixture(scope="module")
def store():
    with RedisServer() as server:
        yield server


def message_of(job):
    return job.id.partition("/")[0]


class Sender:
    """An app behind a proxy that notes the results that RabbitMQ pushes."""

    def __init__(self, stack, node, store):
        self.loses_pushes = False
        self._node, self._pushes, self._queue = node, [], f"pushes-{uuid.uuid4().hex[:12]}"
        proxy = stack.enter_context(AmqpProxy(node, self._on_frame))
        self.app = stack.enter_context(leveret.App(proxy.url, results=store.url))
        self.echo = self._echo_of(self.app)
        self.client = connection_of(self.app).client()

    def _echo_of(self, app):
        return app.task(name="echo", queue=self._queue)(lambda n: n)

    def _on_frame(self, frame, send):
        if frame.kind == HEADER:
            self._pushes.append(frame.payload)
        if not (self.loses_pushes and (frame.kind != METHOD or frame.method == DELIVER)):
            send(frame)

    @contextmanager
    def worker(self, store_url):
        with leveret.App(self._node.url, results=store_url) as app:
            self._echo_of(app)
            with app.worker(threads=1):
                yield

    def was_pushed(self, job):
        return any(message_of(job).encode() in payload for payload in list(self._pushes))

    def count_pushes(self, jobs):
        """Count without waiting for these jobs. The result of a batch is always pushed, and comes after theirs."""
        (last,) = self.echo.send_many([(0,)])
        until(lambda: self.was_pushed(last), "a later result is pushed")
        return sum(map(self.was_pushed, jobs))

    def send(self, count):
        return [self.echo.send(n) for n in range(count)]

    def stop_the_pushes(self):
        until(lambda: self.count_pushes(self.send(4)) == 0, "results are not pushed")


@pytest.fixture
def sender(node, store):
    with ExitStack() as stack:
        yield Sender(stack, node, store)


async def gather(jobs):
    return await asyncio.gather(*(job.result_async(PATIENCE) for job in jobs))


WAYS = {
    "result": lambda _, jobs: [job.result(PATIENCE) for job in jobs],
    "as_completed": lambda app, jobs: sorted(each.result for each in app.as_completed(jobs, timeout=PATIENCE)),
    "await": lambda _, jobs: asyncio.run(gather(jobs)),
}


@pytest.mark.parametrize("way", WAYS)
def test_results_are_pushed_only_while_the_sender_waits_and_it_gets_the_others_from_the_store(sender, store, way):
    with sender.worker(store.url):
        sender.stop_the_pushes()
        jobs = sender.send(20)
        assert sender.count_pushes(jobs) == 0
        assert WAYS[way](sender.app, jobs) == list(range(20))
        assert sender.count_pushes(sender.send(20)) == 20


def test_a_worker_without_a_store_pushes_although_the_sender_has_waived_that(sender, store):
    with sender.worker(store.url):
        sender.stop_the_pushes()
    jobs = sender.send(3)
    with sender.worker(None):
        assert WAYS["result"](sender.app, jobs) == [0, 1, 2]


def test_a_sender_whose_workers_have_another_store_waives_nothing(sender, tmp_path):
    with sender.worker(f"sqlite:///{tmp_path}/results.db"):
        assert [sender.count_pushes(sender.send(10)) for _ in range(3)] == [10, 10, 10]


def test_the_result_of_a_chosen_id_is_not_pushed(sender, store):
    with sender.worker(store.url):
        job = sender.echo.options(id=f"order-{uuid.uuid4().hex}").send(7)
        assert (job.result(PATIENCE), sender.count_pushes([job])) == (7, 0)


def test_a_wait_finds_a_result_whose_push_was_lost_and_returns_it_once(sender, store):
    sender.loses_pushes = True
    (job,) = sender.send(1)
    with sender.worker(store.url):
        ((*_, chunk),) = sender.client.take_results([message_of(job)], PATIENCE)
    assert chunk == b'{"line":1,"result":0}\n'
    assert sender.client.take_results([message_of(job)], 1.2) == []


def test_a_wait_for_many_jobs_reads_the_store_little_more_often_than_one_for_a_few(sender, store):
    def reads():
        return int(re.findall(r"cmdstat_hgetall:calls=(\d+)", store.cli("INFO", "commandstats"))[0])

    with sender.worker(store.url):
        sender.stop_the_pushes()
    jobs = sender.send(300)
    before, began = reads(), time.monotonic()
    assert sender.client.take_results(list(map(message_of, jobs)), 0.3) == []
    until(lambda: reads() - before >= len(jobs), "each job is looked up")
    assert reads() - before <= len(jobs) + 6000 * (time.monotonic() - began)


def test_single_sends_do_not_wake_the_thread_of_the_loop(node):
    threads = Path("/proc/self/task")
    earlier = set(threads.iterdir())
    with leveret.App(node.url) as app:
        task = app.task(name="one", queue=f"pushes-{uuid.uuid4().hex[:12]}")(lambda: 1)
        task.send()
        (loop,) = (each for each in set(threads.iterdir()) - earlier if "leveret-client" in (each / "comm").read_text())

        def sleeps():
            return int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", (loop / "status").read_text())[0])

        before = sleeps()
        for _ in range(100):
            task.send()
        assert sleeps() - before < 50
