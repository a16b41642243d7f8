"""Which job a busy worker starts next, and what happens to the jobs that wait in it."""

from __future__ import annotations

import contextlib
import os
import runpy
import subprocess
import uuid
from types import SimpleNamespace

import pytest
from support.processes import PATIENCE, Broker, Worker, until
from support.redis_server import RedisServer

pytestmark = pytest.mark.more

APP = """
import os, time
import leveret

app = leveret.App({url!r})

def begin(name):
    with open({begun!r}, "a") as file:
        file.write(name + "\\n")

def wait_for(gate):
    while not os.path.exists(gate):
        time.sleep(0.005)

@app.task(name="slow", queue={queue!r})
def slow(seconds: float) -> None:
    begin("slow")
    time.sleep(seconds)

@app.task(name="other", queue={queue!r} + "-other")
def other() -> None:
    begin("other")

@app.task(name="quick", queue={queue!r}, idempotency_key="n")
def quick(n: int) -> None:
    begin("quick")

@app.task(name="gated", queue={queue!r})
def gated(gate: str) -> None:
    begin("gated")
    wait_for(gate)

@app.task(name="rebuild", queue={queue!r}, unique_until="start")
def rebuild(name: str, gate: str) -> None:
    begin(name)
    wait_for(gate)
"""


class Site:
    """The application above, with workers of either pool."""

    def __init__(self, broker: Broker) -> None:
        self.folder = broker.folder
        self._begun = self.folder / "begun"
        self._begun.touch()
        text = APP.format(url=broker.url, queue=broker.queue, begun=str(self._begun))
        (self.folder / "turns.py").write_text(text)
        self.tasks = SimpleNamespace(**runpy.run_path(str(self.folder / "turns.py")))

    def begun(self) -> list[str]:
        return self._begun.read_text().splitlines()

    def worker(self, pool: str, threads: int):
        if pool == "threads":
            return self.tasks.app.worker(threads=threads)
        return Worker("turns:app", "--threads", str(threads), cwd=self.folder)


@pytest.fixture
def site(broker: Broker):
    made = Site(broker)
    with made.tasks.app:
        yield made


@pytest.mark.long("runs slow jobs")
@pytest.mark.parametrize(("pool", "workers"), [("processes", 1), ("threads", 1), ("threads", 2)])
def test_a_batch_of_slow_jobs_leaves_another_queue_its_turn(site: Site, pool: str, workers: int) -> None:
    with contextlib.ExitStack() as running:
        for _ in range(workers):
            running.enter_context(site.worker(pool, threads=1))
        # So many that each worker has a batch and others wait, which is why none is shared.
        site.tasks.slow.send_many([(0.3,)] * 10_000)
        until(lambda: len(site.begun()) >= 9 * workers, "the batch runs")
        job = site.tasks.other.send()
        before = len(site.begun())
        until(lambda: "other" in (begun := site.begun()) or len(begun) > before + 5 * workers, "more jobs begin")
        assert "other" in site.begun()
        job.result(PATIENCE)


@pytest.mark.long("runs slow jobs")
@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
@pytest.mark.parametrize("threads", [1, 4])
def test_a_job_of_another_queue_waits_for_one_round_of_turns(site: Site, broker: Broker, threads: int) -> None:
    queues = [f"busy-{n}" for n in range(31)]
    for queue in queues:
        site.tasks.slow.options(queue=queue).send_many([(0.05 * threads,)] * 100)
    words = [word for queue in (*queues, f"{broker.queue}-other") for word in ("--queue", queue)]
    with Worker("turns:app", "--threads", str(threads), *words, cwd=site.folder):
        until(lambda: len(site.begun()) >= 2 * len(queues), "all queues have had turns")
        for sent in (1, 2):
            site.tasks.other.send()
            before = len(site.begun())
            until(lambda sent=sent: site.begun().count("other") == sent, "the job begins")
            assert site.begun().index("other", before - 1) - before < 2 * len(queues)


@pytest.mark.parametrize("broker", ["sqlite", "postgresql"], indirect=True)
def test_a_long_job_does_not_hold_up_the_thousands_of_messages_behind_it(site: Site) -> None:
    gate = site.folder / "gate"
    site.tasks.gated.send(str(gate))
    # A job with an idempotency key has a message of its own.
    site.tasks.quick.send_many((n,) for n in range(1_200))
    with site.worker("processes", threads=2):
        until(lambda: len(site.begun()) == 1_201, "all jobs begin")
        gate.touch()


@pytest.mark.parametrize("broker", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.parametrize("pool", ["processes", "threads"])
@pytest.mark.parametrize("threads", [1, 3])
def test_jobs_that_wait_for_a_thread_keep_the_keys_that_they_hold_until_the_start(
    site: Site, pool: str, threads: int
) -> None:
    rebuild, gate = site.tasks.rebuild, site.folder / "gate"
    # Quick jobs make the worker take many messages in advance.
    rebuild.send_many((f"quick {n}", str(site.folder)) for n in range(100))
    names = [f"slow {n}" for n in range(12)]
    first = [rebuild.send(name, str(gate)).id for name in names]
    with site.worker(pool, threads):
        try:
            until(lambda: len(site.begun()) == 100 + threads, "each thread has a slow job")
            again = [rebuild.send(name, str(gate)).id for name in names]
            freed = {name for name, one, other in zip(names, first, again, strict=True) if one != other}
            assert freed == set(site.begun()) & set(names)
        finally:
            gate.touch()
        until(lambda: len(site.begun()) == 112 + threads, "all jobs begin")


@pytest.mark.long("waits for a store that is down")
def test_other_jobs_run_while_the_store_of_keys_is_down(node, tmp_path) -> None:
    with RedisServer() as store:
        site = Site(Broker(f"{node.url}?results={store.url}", f"jobs-{uuid.uuid4().hex[:12]}", tmp_path))
        gate = tmp_path / "gate"
        with site.tasks.app, site.worker("processes", threads=1) as worker:
            site.tasks.gated.options(ignore_result=True).send(str(gate))
            until(lambda: site.begun() == ["gated"], "the thread is busy")
            site.tasks.rebuild.options(ignore_result=True).send("keyed", str(gate))
            store.kill()
            gate.touch()
            worker.wait_log("key_not_let_go")
            site.tasks.slow.options(ignore_result=True).send(0)
            until(lambda: site.begun() == ["gated", "slow"], "the job without a key runs")
            store.start()
            until(lambda: "keyed" in site.begun(), "the job with a key runs")


@pytest.mark.long("lets a burst look at its queues several times")
def test_a_burst_waits_for_the_messages_that_are_held_back_after_a_lost_connection(node, tmp_path) -> None:
    host = f"burst-{uuid.uuid4().hex[:12]}"
    site = Site(Broker(node.add_vhost(host), "jobs", tmp_path))
    gate = tmp_path / "gate"
    with site.tasks.app:
        site.tasks.gated.options(ignore_result=True).send(str(gate))
    with Worker("turns:app", "--burst", cwd=tmp_path) as worker:
        until(lambda: site.begun() == ["gated"], "the job runs")
        node.ctl("set_permissions", "-p", host, "guest", ".*", ".*", "^jobs")  # it cannot read the cancellations
        node.ctl("eval", 'rabbit_networking:close_all_connections("a test")')
        worker.wait_log("cancelled_jobs_unknown")
        gate.touch()
        with pytest.raises(subprocess.TimeoutExpired):
            worker.process.wait(2)
        node.ctl("set_permissions", "-p", host, "guest", ".*", ".*", ".*")
        assert worker.summary()["succeeded"] == 1


@pytest.mark.parametrize("broker", ["sqlite"], indirect=True)
def test_a_worker_has_a_thread_for_each_core_that_it_may_use(site: Site) -> None:
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(cores)})  # the worker inherits this
    try:
        with Worker("turns:app", cwd=site.folder) as worker:
            assert "  threads  1 in each of 1 process" in worker.log
    finally:
        os.sched_setaffinity(0, cores)
