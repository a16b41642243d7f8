"""Stacks of handlers in the child processes of a worker, and what RabbitMQ can and cannot do for a single job."""

import json

import leveret
import pytest
from leveret._admin.jobs.lookup import find_job
from leveret._admin.jobs.stacks import find_stack
from leveret._admin.queues.workers import workers
from leveret._tasks.publishing import connection_of
from leveret.errors import JobDead, TimedOut, Unsupported
from support.processes import PATIENCE, Worker, until
from support.processes import leveret as command

pytestmark = pytest.mark.long("starts a worker with Python processes")

TASKS = """
import asyncio, ctypes, pathlib, re, time
import leveret

app = leveret.App()

def begin():
    pathlib.Path(leveret.current_job().id.replace("/", ".")).touch()

def call_the_carrier():
    begin()
    time.sleep(1000)

@app.task(name="sleeps")
def sleeps() -> None:
    call_the_carrier()

@app.task(name="awaits")
async def awaits() -> None:
    begin()
    await asyncio.sleep(1000)

@app.task(name="matches")
def matches() -> None:
    pattern = re.compile("(a+)+b")
    begin()
    pattern.match("a" * 100)

@app.task(name="locks")
def locks() -> None:
    library = ctypes.PyDLL(None)
    begin()
    library.sleep(1000)  # any signal ends it

@app.task(name="insists")
def insists() -> None:
    begin()
    while True:
        try:
            while True:
                time.sleep(1000)
        except BaseException:
            pass

@app.task(name="late", hard_limit=1, max_retries=0)
def late() -> None:
    call_the_carrier()

@app.task(name="idles", idle_limit=1, max_retries=0)
def idles() -> None:
    call_the_carrier()
"""


class Shop:
    def __init__(self, app, url, folder, queue="default"):
        self.app, self.url, self.folder, self.queue = app, url, folder, queue
        self.client = connection_of(app).client()
        (folder / "shop.py").write_text(TASKS)

    def worker(self, processes=1):
        words = ("--queue", self.queue, "--processes", str(processes), "--threads", "1", "--grace", "0")
        return Worker("shop:app", "--url", self.url, *words, cwd=self.folder)

    def start(self, task):
        job = self.app.send_task(task, queue=self.queue)
        until((self.folder / job.id.replace("/", ".")).exists, "its handler begins")
        return job

    def stack(self, job):
        return find_stack(self.client, job.id, PATIENCE).stack


@pytest.fixture
def shop(tmp_path):
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as app:
        yield Shop(app, app.url, tmp_path)


def test_the_stack_comes_from_the_process_that_runs_the_job(broker):
    with leveret.App(broker.url) as app:
        shop = Shop(app, broker.url, broker.folder, broker.queue)
        with shop.worker(processes=2):
            awaits, sleeps = shop.start("awaits"), shop.start("sleeps")
            assert "in awaits\n    await asyncio.sleep(1000)" in shop.stack(awaits)
            lines = command("jobs", "stack", sleeps.id, "--url", broker.url).stdout.splitlines()
            assert lines[0].startswith("Stack on worker ")
            assert [line.rpartition(", in ")[2] for line in lines[1::2]] == ["sleeps", "call_the_carrier"]
            for job in (awaits, sleeps):
                job.cancel(terminate=True)
            until(lambda: awaits.state() == sleeps.state() == "cancelled", "their ends")


def test_c_code_that_keeps_the_lock_is_found_if_it_checks_for_signals_and_else_named(shop):
    with shop.worker(processes=2):
        matches, locks = shop.start("matches"), shop.start("locks")
        assert shop.stack(matches).splitlines()[0].endswith("in matches")
        with pytest.raises(TimedOut, match="C code keeps Python's lock"):
            shop.stack(locks)


def test_a_job_that_is_killed_keeps_where_it_was(shop):
    with shop.worker(processes=2):
        insists = shop.start("insists")
        insists.cancel(terminate=True)
        for task, reason in (("late", "time_limit"), ("idles", "idle_limit")):
            job = shop.start(task)
            with pytest.raises(JobDead) as dead:
                job.result(PATIENCE)
            assert dead.value.type is None
            found = find_job(shop.client, job.id).as_json()
            first, _, traceback = found["error"].partition("\n\nStack (most recent call last):\n")
            assert (found["reason"], first.endswith("was killed for it")) == (reason, True)
            assert traceback.endswith("in call_the_carrier\n    time.sleep(1000)")
        until(lambda: insists.state() == "cancelled", "its end")
    shown = json.loads(command("jobs", "show", insists.id, "--url", shop.url, "--json").stdout)["job"]
    assert shown["state"] == "cancelled"
    assert shown["error"].startswith("it was cancelled by force")
    assert "in insists" in shown["error"]


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_a_cpp_handler_has_no_python_stack(shop, effects, pool):
    marks = shop.folder / "effects"
    job = shop.app.send_task("gated", (str(marks), 1, str(shop.folder / "gate")))
    with Worker(effects, "--url", shop.url, "--pool", pool, "--grace", "0"):
        until(marks.exists, "its handler begins")
        until(lambda: workers(connection_of(shop.app).client()), "it has reported")
        with pytest.raises(Unsupported, match=r"its handler is in C\+\+"):
            shop.stack(job)


def test_rabbitmq_refuses_what_it_cannot_do(node):
    words = ("--url", node.url)
    assert "cancel the job, and send it again" in command("jobs", "run-now", "order-17", *words, expect=2).stderr
    assert "leveret purge QUEUE" in command("jobs", "cancel-all", "--task", "t", "--yes", *words, expect=2).stderr
