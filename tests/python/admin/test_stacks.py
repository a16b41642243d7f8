"""Where a running handler is, asked through the broker."""

import asyncio
import json
import threading
import time

import leveret
import pytest
from leveret._admin.jobs import stacks
from leveret._admin.jobs.lookup import find_job
from leveret._admin.queues.workers import WorkerReport
from leveret._tasks.publishing import connection_of
from leveret.errors import NotFound, Unsupported
from support.processes import PATIENCE, until
from support.processes import leveret as command


@pytest.fixture(params=["sqlite"])
def app(request, url_on):
    with leveret.App(url_on(request.param)) as opened:
        yield opened


def client(app):
    return connection_of(app).client()


def functions(app, job, in_file=""):
    text = stacks.find_stack(client(app), job.id, PATIENCE).stack
    return [line.rpartition(", in ")[2] for line in text.splitlines() if line.startswith(f'  File "{in_file}')]


class Hang:
    """Lets handlers wait until the end of a `with` block."""

    def __init__(self):
        self.begun, self.over = threading.Semaphore(0), threading.Event()

    def block(self):
        self.begun.release()
        self.over.wait()

    async def sleep(self):
        self.begun.release()
        while not self.over.is_set():  # noqa: ASYNC110 - another thread sets it
            await asyncio.sleep(0.05)

    def wait(self):
        assert self.begun.acquire(timeout=PATIENCE)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.over.set()


@pytest.mark.parametrize("app", ["sqlite", "postgresql"], indirect=True)
def test_each_job_has_the_stack_of_its_own_thread_without_values_and_goes_on(app):
    @app.task
    def pay(card: str) -> int:
        hang.block()
        return len(card)

    @app.task
    def ship() -> None:
        hang.block()

    with app.worker(threads=2), Hang() as hang:
        paid, shipped = pay.send("4111-1111"), ship.options(id="order-17").send()
        hang.wait()
        hang.wait()
        told = json.loads(command("jobs", "stack", paid.url_id, "--url", app.url, "--json").stdout)
        assert functions(app, shipped)[:2] == ["ship", "block"]
        hang.over.set()
        assert paid.result(PATIENCE) == 9
    assert "in pay\n    hang.block()\n" in told["stack"]
    assert "4111" not in told["stack"]
    assert told["worker"].startswith(app.find_job(paid.id).worker)
    assert not [name for name, value, _ in client(app).facts(0)[2] if name.startswith("stack/") and value]


def test_the_stack_of_a_coroutine_follows_what_it_awaits_also_into_other_tasks(app):
    async def grouped():
        async with asyncio.TaskGroup() as group:
            group.create_task(hang.sleep())

    async def gathered():
        await asyncio.gather(asyncio.sleep(0), grouped())

    @app.task
    async def fetch() -> None:
        await asyncio.wait_for(gathered(), 1000)

    with app.worker(threads=1), Hang() as hang:
        job = fetch.send()
        hang.wait()
        own = functions(app, job, in_file=__file__)
    assert own == ["fetch", "gathered", "grouped", "sleep"]


def test_a_coroutine_that_blocks_its_event_loop_shows_the_call(app):
    @app.task
    async def fetch() -> None:
        hang.block()

    with app.worker(threads=1), Hang() as hang:
        job = fetch.send()
        hang.wait()
        assert functions(app, job)[:3] == ["fetch", "block", "wait"]


def test_a_coroutine_names_the_job_that_blocks_its_event_loop(app):
    @app.task
    async def wait() -> None:
        await hang.sleep()

    @app.task
    async def block() -> None:
        hang.block()

    with app.worker(threads=1), Hang() as hang:
        waiting = wait.send()
        hang.wait()
        blocking = block.send()
        hang.wait()
        own, _, other = stacks.find_stack(client(app), waiting.id, PATIENCE).stack.partition(blocking.id)
    assert "await hang.sleep()" in own
    assert "hang.block()" in other


def test_a_deep_stack_keeps_its_inner_frames(app):
    def even(depth):
        return odd(depth - 1) if depth else hang.block()

    def odd(depth):
        return even(depth - 1)

    @app.task
    def dig() -> None:
        even(400)

    with app.worker(threads=1), Hang() as hang:
        job = dig.send()
        hang.wait()
        text = stacks.find_stack(client(app), job.id, PATIENCE).stack
    assert "more frames outside" in text.partition("\n")[0]
    assert "in block" in text
    assert len(text) < 4200


def test_a_job_has_a_stack_before_the_first_report_of_its_worker(app, monkeypatch):
    @app.task
    def stuck() -> None:
        hang.block()

    too_early, reported = [[], []], stacks.workers
    monkeypatch.setattr(stacks, "workers", lambda asking: too_early.pop() if too_early else reported(asking))
    with app.worker(threads=1), Hang() as hang:
        job = stuck.send()
        hang.wait()
        assert "in stuck" in stacks.find_stack(client(app), job.id, PATIENCE).stack


def test_a_job_that_does_not_run_has_no_stack(app):
    job = app.send_task("later", delay=3600)
    with pytest.raises(NotFound, match="its state is scheduled, not running"):
        stacks.find_stack(client(app), job.id)
    with pytest.raises(NotFound, match="no worker is running"):
        stacks.find_stack(client(app), "order-18")


def test_a_request_without_an_answer_leaves_nothing_and_removes_what_others_left(app):
    @app.task
    def idle() -> None: ...

    fresh = f"stack/request/{time.time():.0f}-b"
    client(app).set_facts([("stack/answer/1700000000-a", b"{}"), (fresh, b"other/1")])
    with app.worker(threads=1):
        until(lambda: bool(stacks.workers(client(app))), "its report")
        with pytest.raises(NotFound, match="no worker has answered that it runs the job"):
            stacks.find_stack(client(app), "order-18", patience=0.1)
    assert [name for name, value, _ in client(app).facts(0)[2] if name.startswith("stack/") and value] == [fresh]


@pytest.mark.parametrize(
    ("running", "said"), [([{"id": "order-18", "task": "t", "since": 1}], "runs it"), ([], "may run it")]
)
def test_a_worker_of_an_older_release_is_named(app, monkeypatch, running, said):
    old = {"key": "a", "reported": 1, "name": "old:1", "running": running}
    new = WorkerReport(key="b", reported=1, name="new:1", stacks=True)
    monkeypatch.setattr(stacks, "workers", lambda _: [new, stacks.msgspec.convert(old, WorkerReport)])
    with pytest.raises(Unsupported, match=f"worker old:1 {said}, and is too old to tell stacks; update"):
        stacks.find_stack(client(app), "order-18", patience=0.1)


@pytest.mark.parametrize("app", ["sqlite", "postgresql"], indirect=True)
@pytest.mark.parametrize("name", ["plain", "coroutine"])
def test_a_terminated_job_keeps_where_it_was(app, name):
    def call_the_carrier():
        hang.begun.release()
        while not hang.over.wait(0.01):
            pass

    @app.task(name="plain")
    def plain() -> None:
        call_the_carrier()

    @app.task(name="coroutine")
    async def coroutine() -> None:
        await hang.sleep()

    with app.worker(threads=1), Hang() as hang:
        job = app.send_task(name, queue="default")
        hang.wait()
        job.cancel(terminate=True)
        until(lambda: job.state() == "cancelled", "its end")
    shown = find_job(client(app), job.id).as_json()
    assert (shown["state"], shown["task"]) == ("cancelled", name)
    assert ("in call_the_carrier" if name == "plain" else "await hang.sleep()") in shown["error"]
