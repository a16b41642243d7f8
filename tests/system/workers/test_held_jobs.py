"""A worker holds only jobs that it will start soon."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections import Counter
from types import SimpleNamespace

import leveret
import pytest
from leveret._admin.queues.workers import workers
from leveret._tasks.publishing import connection_of
from support.processes import PATIENCE, Broker, Worker, until

pytestmark = pytest.mark.long("waits behind long jobs")

DATABASES = pytest.mark.parametrize("broker", ["sqlite", "postgresql"], indirect=True)


class Site:
    """Workers of one thread in this process. Their jobs note their starts, and then wait."""

    def __init__(self, broker: Broker, running: contextlib.ExitStack) -> None:
        self.broker, self.running = broker, running
        self.started: list[tuple[str, object]] = []
        self.over = threading.Event()
        self.goes_on = threading.Semaphore(0)
        self.tasks = self._declare("sender")

    def _declare(self, worker: str, digest_wait: float = 600) -> SimpleNamespace:
        app, queue = self.running.enter_context(leveret.App(self.broker.url)), self.broker.queue

        def run(name: object, seconds: float) -> None:
            self.started.append((worker, name))
            self.over.wait(seconds)

        def hold(name: object) -> None:
            self.started.append((worker, name))
            until(lambda: self.over.is_set() or self.goes_on.acquire(timeout=0.1), "the job may end")

        def call(events: list[dict]) -> None:
            self.started.extend((worker, event["user"]) for event in events)

        return SimpleNamespace(
            app=app,
            work=app.task(name="work", queue=queue)(run),
            held=app.task(name="held", queue=queue)(hold),
            pair=app.batch_task(name="pair", queue=queue, size=2, wait=0.1)(call),
            digest=app.batch_task(name="digest", queue=queue, size=2, wait=digest_wait, group_by="user")(call),
            ordered=app.task(name="ordered", queue=queue, ordered=True, key="name")(run),
            chat=app.task(name="chat", queue=queue, ordered=True, key=lambda *_: "chat")(run),
        )

    def add_worker(self, name: str, threads: int = 1, **settings: float) -> leveret.Worker:
        return self.running.enter_context(self._declare(name, **settings).app.worker(threads=threads))

    def prefetched(self) -> int:
        reports = workers(connection_of(self.tasks.app).client())
        return sum(queue.waiting for report in reports for queue in report.held)

    def taken(self) -> int:
        return sum(queue["held_jobs"] for queue in connection_of(self.tasks.app).client().stats(""))

    def names(self) -> list[object]:
        return [name for _, name in self.started]

    def send_backlog(self, **options: object) -> None:
        """Send jobs that take one worker 30 s."""
        for _ in range(150):
            self.tasks.work.options(**options).send("later", 0.2)

    def check_that_another_worker_starts(self, names: list[object]) -> None:
        self.add_worker("stuck")
        until(lambda: "long" in self.names(), "the long job starts")
        self.add_worker("other")
        until(lambda: set(names) <= set(self.names()) or self.names().count("later") > 100, "jobs start")
        assert sorted(name for name in self.names() if name in names) == names


@pytest.fixture
def site(broker: Broker):
    with contextlib.ExitStack() as running:
        made = Site(broker, running)
        yield made
        made.over.set()


@DATABASES
@pytest.mark.parametrize("seconds", [600, 1], ids=["one long job", "slower jobs"])
def test_prefetched_jobs_return_in_front_of_the_backlog(site: Site, seconds: int) -> None:
    for job in [("quick", 0)] * 100 + [("long", seconds)] * (1 if seconds > 1 else 8) + [(n, 0) for n in range(20)]:
        site.tasks.work.send(*job)
    site.send_backlog()
    site.check_that_another_worker_starts([*range(20)])
    assert ("other", 19) in site.started or site.started.count(("stuck", "long")) < 8


@pytest.mark.nightly("waits for slow jobs")
@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
def test_slower_jobs_return_also_from_a_window_that_was_not_full(site: Site) -> None:
    for job in [("quick", 0)] * 200 + [("long", 1)] * 12:
        site.tasks.work.send(*job)
    site.add_worker("stuck")
    until(lambda: site.names().count("long") >= 2, "the worker has taken all that there was")
    site.send_backlog()
    site.add_worker("other")
    until(lambda: ("other", "long") in site.started or site.names().count("long") == 12, "slower jobs start")
    assert ("other", "long") in site.started


WITH_A_COROUTINE = """
import time, leveret
app = leveret.App()

@app.task(name="work", queue="jobs")
def work(name, seconds):
    time.sleep(seconds)

@app.task(queue="jobs")
async def fetch(): ...
"""


@pytest.mark.parametrize("priority", ["normal", "high"])
def test_a_worker_with_room_for_coroutines_returns_slow_plain_jobs(tmp_path, priority: str) -> None:
    (tmp_path / "tasks.py").write_text(WITH_A_COROUTINE)
    url = f"sqlite:///{tmp_path}/jobs.db"
    with contextlib.ExitStack() as running:
        site = Site(Broker(url, "jobs", tmp_path), running)
        site.tasks.work.options(priority=priority).send("first", 1)
        for number in range(60):
            site.tasks.work.send(number, 1 if number < 20 else 0)
        site.send_backlog()
        environment = {**os.environ, "LEVERET_URL": url}
        with Worker("tasks:app", "--processes", "1", "--threads", "1", cwd=tmp_path, environment=environment):
            until(lambda: site.prefetched() > 0, "it has taken jobs")
            site.add_worker("other")
            until(lambda: any(name in range(20) for name in site.names()) or len(site.started) > 60, "jobs start")
            assert any(name in range(20) for name in site.names())


WITHOUT_ROOM = """
import asyncio, leveret
app = leveret.App()

@app.task(name="work", queue="jobs")
async def work(name, seconds):
    await asyncio.sleep(seconds)
"""


def test_a_worker_whose_threads_wait_for_room_among_the_coroutines_returns_its_jobs(tmp_path) -> None:
    (tmp_path / "tasks.py").write_text(WITHOUT_ROOM)
    url = f"sqlite:///{tmp_path}/jobs.db"
    with contextlib.ExitStack() as running:
        site = Site(Broker(url, "jobs", tmp_path), running)
        site.tasks.work.send_many([("long", 600), ("waits for room", 600), (0, 0), (1, 0)])
        site.send_backlog()
        words = "tasks:app", "--processes", "1", "--threads", "1", "--concurrency", "1", "--grace", "0"
        with Worker(*words, cwd=tmp_path, environment={**os.environ, "LEVERET_URL": url}):
            until(lambda: site.prefetched() > 0, "it has taken jobs")
            site.add_worker("other")
            until(lambda: {0, 1} <= set(site.names()) or site.names().count("later") > 50, "jobs start")
            assert {0, 1} <= set(site.names())


@pytest.mark.nightly("jobs leave after 10 s")
def test_jobs_from_the_store_of_rabbitmq_return_in_front_of_its_backlog(node, tmp_path) -> None:
    url = f"{node.add_vhost('held-jobs')}?results=sqlite:///{tmp_path}/store.db"
    with contextlib.ExitStack() as running:
        site = Site(Broker(url, "jobs", tmp_path), running)
        try:
            # The store has the delayed jobs.
            site.tasks.work.options(delay=2).send_many([("long", 600), (0, 0), (1, 0)])
            site.tasks.work.options(delay=2).send(2, 0)
            site.send_backlog(delay=2)
            site.check_that_another_worker_starts([0, 1, 2])
        finally:
            site.over.set()


@DATABASES
@pytest.mark.each_broker_in_ci
def test_the_rest_of_a_message_returns_in_front_of_the_backlog(site: Site) -> None:
    # With their ids, these jobs are more than a sender puts into one message.
    jobs = site.tasks.work.send_many([("long", 600)] + [(n, 0) for n in range(1000)])
    site.send_backlog()
    site.check_that_another_worker_starts([*range(1000)])
    site.over.set()
    assert [job.result(PATIENCE) for job in jobs] == [None] * 1001


@DATABASES
@pytest.mark.parametrize("backlog", ["high", "normal"])
def test_an_urgent_job_leaves_a_long_job_although_no_worker_is_free(site: Site, backlog: str) -> None:
    urgent = site.tasks.work.options(priority="high")
    urgent.send("long", 600)
    urgent.send("urgent", 0)
    site.send_backlog(priority=backlog)
    site.check_that_another_worker_starts(["urgent"])


def start_one_by_one(site: Site, jobs: dict[str, list[str]], starts: int) -> list[object]:
    """Return which jobs a worker starts if each is long, beside another worker that stays busy."""
    site.tasks.work.options(priority="high").send("long", 600)
    site.add_worker("stuck")
    until(lambda: "long" in site.names(), "the long job starts")
    site.add_worker("other")
    site.tasks.held.send("first")
    until(lambda: "first" in site.names(), "both workers are busy")
    for priority, names in jobs.items():
        for name in names:
            site.tasks.held.options(priority=priority).send(name)
    for number in range(starts):
        overdue = time.monotonic() + 2
        until(lambda at=overdue: time.monotonic() > at and site.taken() == 2, "the workers have returned all jobs")
        site.goes_on.release()
        until(lambda count=3 + number: len(site.started) == count, "the next job starts")
    return site.names()[2:]


@DATABASES
def test_long_jobs_start_by_priority_and_age_after_they_have_returned(site: Site) -> None:
    jobs = {"low": [*"uvwxyz"], "normal": [*"abcdef"], "high": ["urgent"]}
    assert start_one_by_one(site, jobs, 3) == ["urgent", "a", "b"]


@pytest.mark.nightly("waits for ten long jobs")
@DATABASES
def test_each_lower_priority_gets_one_in_ten_long_jobs(site: Site) -> None:
    jobs = {"low": ["l"] * 6, "normal": ["n"] * 6, "high": ["h"] * 15}
    assert Counter(start_one_by_one(site, jobs, 10)) == {"h": 8, "n": 1, "l": 1}


@DATABASES
def test_a_call_and_an_ordered_job_leave_a_long_job(site: Site) -> None:
    site.add_worker("stuck")
    site.tasks.pair.send({"user": "first"}).result(PATIENCE)
    site.tasks.work.send("long", 600)
    until(lambda: "long" in site.names(), "the long job starts")
    site.tasks.pair.send({"user": 1})
    site.tasks.ordered.send(2, 0)
    until(lambda: site.prefetched() == 2, "the worker has prefetched both")
    site.add_worker("other")
    until(lambda: {("other", 1), ("other", 2)} <= set(site.started), "the other worker runs both")


@DATABASES
def test_the_rest_of_a_message_stays_in_front_of_the_messages_that_return_with_it(site: Site) -> None:
    site.tasks.work.send_many([("long", 600), ("long", 600), (0, 0), (1, 0), (2, 0)])
    site.tasks.work.send(3, 0)
    site.add_worker("stuck", threads=2)
    until(lambda: site.prefetched() == 4, "the worker has both messages")
    overdue = time.monotonic() + 2
    until(lambda: time.monotonic() > overdue, "the jobs have waited for long")
    site.add_worker("other")
    until(lambda: len(site.started) == 6, "all jobs start")
    assert site.names()[2:] == [0, 1, 2, 3]


@DATABASES
def test_a_small_rest_stays_in_front_of_many_messages_also_if_it_has_just_come(site: Site) -> None:
    for _ in range(200):  # so that the next worker takes many messages ahead
        site.tasks.work.send("quick", 0)
    site.tasks.work.send_many([("long", 600), (0, 0), (1, 0), (2, 0)])
    for number in range(3, 20):
        site.tasks.work.send(number, 0)
    site.check_that_another_worker_starts([*range(20)])
    assert site.names()[201:] == [*range(20)]


@pytest.mark.parametrize("broker", ["rabbitmq"], indirect=True)
def test_jobs_that_go_to_a_free_worker_keep_their_order(site: Site) -> None:
    for job in [("long", 600)] + [(n, 0) for n in range(20)]:
        site.tasks.work.send(*job)
    site.check_that_another_worker_starts([*range(20)])
    assert site.names() == ["long", *range(20)]


@pytest.mark.parametrize("broker", ["rabbitmq"], indirect=True)
def test_ordered_jobs_leave_a_long_job_in_their_order_and_its_worker_takes_them_again_later(site: Site) -> None:
    site.add_worker("stuck")
    site.tasks.chat.send(0, 0).result(PATIENCE)
    site.tasks.work.send("long", 600)
    until(lambda: "long" in site.names(), "the long job starts")
    jobs = [site.tasks.chat.send(number, 0) for number in range(1, 6)]
    other = site.add_worker("other")
    jobs[-1].result(PATIENCE)
    assert site.started[2:] == [("other", number) for number in range(1, 6)]
    other.stop()
    site.over.set()
    site.tasks.chat.send(6, 0).result(PATIENCE)
    assert site.started[7:] == [("stuck", 6)]


@pytest.mark.parametrize("store", ["", "sqlite"], ids=["sqlite", "rabbitmq with a store"])
def test_the_rest_of_an_ordered_message_leaves_a_long_job(request, store: str, tmp_path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    if store:
        url = f"{request.getfixturevalue('node').add_vhost('ordered-rest')}?results={url}"
    with contextlib.ExitStack() as running:
        site = Site(Broker(url, "jobs", tmp_path), running)
        try:
            site.tasks.chat.send_many((number, 0.05) for number in range(100))
            site.add_worker("stuck")
            until(lambda: 8 in site.names(), "a large message has begun")
            site.tasks.work.send("long", 600)
            until(lambda: "long" in site.names(), "the long job starts between two ordered ones")
            site.add_worker("other")
            until(lambda: 99 in site.names(), "the last ordered job starts")
            assert [name for name in site.names() if name != "long"] == [*range(100)]
        finally:
            site.over.set()


@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
@pytest.mark.parametrize("users", [[1], [1, 2, 3]], ids=["one job", "send_many"])
def test_jobs_that_have_waited_for_their_call_do_not_wait_again_in_the_next_worker(site: Site, users) -> None:
    site.add_worker("stuck", digest_wait=3)
    site.tasks.pair.send({"user": "first"}).result(PATIENCE)
    site.tasks.work.send("long", 600)
    until(lambda: "long" in site.names(), "the long job starts")
    site.tasks.digest.send_many([({"user": user},) for user in users])
    until(lambda: site.prefetched() == len(users), "the worker has them")
    site.add_worker("other")
    until(lambda: {("other", user) for user in users} <= set(site.started), "the other worker calls them")


@pytest.mark.parametrize(("users", "text"), [(200, ""), (50, "x" * 800_000)], ids=["messages", "bytes"])
def test_a_full_window_starts_the_oldest_calls(site: Site, users: int, text: str) -> None:
    site.add_worker("only")
    for user in range(users):
        site.tasks.digest.send({"user": user, "text": text})
    site.tasks.work.send("other", 0).result(PATIENCE)
    early = [name for name in site.names() if name != "other"]
    assert early == [*range(len(early))]
    assert 0 < len(early) < users


@pytest.mark.parametrize("broker", ["rabbitmq"], indirect=True)
def test_workers_that_were_idle_share_ordered_jobs(site: Site) -> None:
    for name in "abcd":
        site.add_worker(name)
    site.tasks.ordered.send_many((key, 0.005) for key in range(1000))
    until(lambda: len(site.started) == 1000, "all jobs start")
    assert max(Counter(worker for worker, _ in site.started).values()) <= 500
