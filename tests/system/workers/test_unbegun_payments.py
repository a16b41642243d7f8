"""On RabbitMQ without a store, a job with max_crashes=1 is dead only if it had a thread."""

import os
import signal
import time
import uuid
from contextlib import ExitStack

import leveret
import pika
import pytest
from leveret._admin.queues.workers import workers
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, Worker, until

pytestmark = pytest.mark.long("starts and kills workers")

QUEUES = ["a", "b", "c"]
TASKS = """
import os, time, leveret
app = leveret.App()

def work(name, seconds=0.0):
    with open("began", "a") as began:
        began.write(name + "\\n")
    time.sleep(seconds)
    while os.path.exists("hold"):
        time.sleep(0.02)

for queue in os.environ["QUEUES"].split():
    app.task(name="pay_" + queue, queue=queue, max_crashes=1)(work)
app.task(name="plain", queue="plain")(work)
"""


class Site:
    def __init__(self, url, folder, stack):
        self.url, self.folder, self.stack = url, folder, stack
        self.app = stack.enter_context(leveret.App(url))
        (folder / "tasks.py").write_text(TASKS)

    def start(self, *words, queues=QUEUES):
        environment = os.environ | {"LEVERET_URL": self.url, "QUEUES": " ".join(queues)}
        words = words or ("--processes", "1", "--threads", "2")
        return self.stack.enter_context(Worker("tasks:app", *words, cwd=self.folder, environment=environment))

    def pay(self, queue, name, seconds=0.0):
        task = "plain" if queue == "plain" else f"pay_{queue}"
        return self.app.send_task(task, (name, seconds), queue=queue, max_crashes=1)

    def began(self):
        path = self.folder / "began"
        return path.read_text().split() if path.exists() else []

    def dead(self, jobs):
        return [end for end in self.app.results(jobs, PATIENCE) if end.state == "dead"]


@pytest.fixture
def site(node, tmp_path):
    with ExitStack() as stack:
        yield Site(node.add_vhost(uuid.uuid4().hex), tmp_path, stack)


@pytest.mark.parametrize("pool", [("--processes", "1", "--threads", "2"), ("--processes", "2", "--threads", "1")])
def test_a_kill_makes_only_the_running_payments_dead(site, pool):
    (site.folder / "hold").touch()
    jobs = [site.pay(queue, f"{queue}{n}") for n in range(8) for queue in QUEUES]
    worker = site.start(*pool)
    until(lambda: len(site.began()) == 2, "two payments begin")
    until(lambda: len(site.app.workers()[0].running) == 2, "the worker has looked at its threads")
    worker.kill()
    (site.folder / "hold").unlink()
    site.start(*pool)
    assert len(site.dead(jobs)) == 2
    assert len(site.began()) == len(set(site.began())) == 24


def test_a_worker_with_more_threads_than_channels_for_pulls_fills_them_all(site):
    (site.folder / "hold").touch()
    jobs = [site.pay("a", str(n)) for n in range(60)]
    site.start("--processes", "1", "--threads", "40")
    until(lambda: len(site.began()) == 40, "each thread has a payment")
    (site.folder / "hold").unlink()
    assert site.dead(jobs) == []
    assert sorted(site.began(), key=int) == [str(n) for n in range(60)]


def test_a_kill_among_quick_payments_makes_at_most_those_of_a_moment_dead(site):
    jobs = [site.pay(queue, f"{queue}{n}", 0.01) for n in range(100) for queue in QUEUES]
    worker = site.start()
    until(lambda: len(site.began()) >= 100, "the worker is under way")
    worker.kill()
    site.start()
    site.dead(jobs)
    assert len(site.began()) == len(set(site.began())) >= 300 - 2  # a thread may have got one, and not begun it


def test_payments_that_only_their_senders_mark_leave_a_busy_worker(site):
    (site.folder / "hold").touch()
    worker = site.start()
    jobs = [site.pay("plain", str(n)) for n in range(10)]
    with pika.BlockingConnection(pika.URLParameters(site.url)) as connection:
        channel = connection.channel()

        def are_back():
            reports = workers(connection_of(site.app).client())
            held = [(each.running, each.waiting) for report in reports for each in report.held]
            return held == [(2, 0)] and channel.queue_declare("plain", passive=True).method.message_count >= 8

        until(are_back, "the waiting payments are in the queue")
    worker.kill()
    (site.folder / "hold").unlink()
    site.start()
    assert len(site.dead(jobs)) == 2
    assert sorted(site.began(), key=int) == [str(n) for n in range(10)]


@pytest.mark.parametrize("queue", ["a", "plain"])
def test_no_payment_is_dead_when_workers_stop_while_payments_come(site, queue):
    jobs = []
    for _ in range(4):
        worker = site.start()
        site.pay(queue, "first").result(PATIENCE)
        worker.signal(signal.SIGTERM)
        while worker.process.poll() is None:
            jobs.append(site.pay(queue, str(len(jobs))))
            time.sleep(0.002)  # so that the queue is often empty
    site.start()
    assert site.dead(jobs) == []


def test_payments_get_their_turns_beside_a_backlog_of_other_jobs(site):
    site.start()
    site.app.task(name="plain", queue="plain")(lambda name, seconds: (name, seconds)).send_many(
        [("plain", 0.05)] * 10_000
    )
    until(site.began, "the backlog begins")
    site.pay("a", "payment").result(PATIENCE)
    assert len(site.began()) < 2_000


def test_a_worker_that_waits_for_payments_is_counted_once(site):
    (site.folder / "hold").touch()
    site.start()

    def workers():
        return {queue.name: queue.consumers for queue in site.app.queues()}.get("a")

    until(lambda: workers() == 1, "the idle worker is counted")
    for name in "xy":
        site.pay("a", name)
    until(lambda: len(site.began()) == 2, "both begin")
    assert workers() == 1


def test_payments_run_in_a_queue_that_can_only_push_them(site):
    with pika.BlockingConnection(pika.URLParameters(site.url)) as connection:
        arguments = {"x-queue-type": "quorum", "x-single-active-consumer": True}
        connection.channel().queue_declare("a", durable=True, arguments=arguments)
    job = site.pay("a", "payment")
    site.start(queues=["a"]).wait_log("cannot take the jobs of")
    job.result(PATIENCE)
