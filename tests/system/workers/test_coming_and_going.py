"""Processes that end while a long job runs in them."""

import signal
from pathlib import Path

import leveret
import pytest
from support.processes import PATIENCE, Worker, until

LONG = pytest.mark.long("waits for a worker's time to pass")
TASKS = """
import asyncio, contextlib, os, time
import leveret

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@contextlib.contextmanager
def lifespan(app):
    yield
    note("left")

app = leveret.App(lifespan=lifespan, defaults={"max_retries": 0})

@app.task
def plain():
    try:
        note("begun")
        while not os.path.exists("done"):
            time.sleep(0.01)
        return leveret.current_job().retry_count
    finally:
        note("cleaned")

@app.task
async def coroutine():
    try:
        note("begun")
        while not os.path.exists("done"):
            await asyncio.sleep(0.01)
        return leveret.current_job().retry_count
    except asyncio.CancelledError:
        await asyncio.sleep(0)
        note("cleaned")
        return "half of it"

@app.task
def process():
    return int(os.environ["LEVERET_PROCESS_NUMBER"]), os.getpid()

@app.task
def stuck():
    os.system("echo begun >> notes; exec sleep 3600")

@app.task
def swallowing():
    def work():
        with contextlib.suppress(BaseException):
            return plain()
    return leveret.current_job().step("work", work)

@app.task
def workflow():
    job = leveret.current_job()
    try:
        return job.step("work", lambda: plain())
    except BaseException:
        job.undo("refund", note, "refunded")
        raise
"""


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    Path("going.py").write_text(TASKS)
    Path("notes").touch()
    with leveret.App(defaults={"queue": "default"}) as opened:
        yield opened


def notes():
    return Path("notes").read_text().split()


def cut_off(*words):
    with Worker("going:app", "--grace", "0", *words) as worker:
        until(notes, "the job runs")
        worker.signal(signal.SIGTERM)
        return worker.summary(expect=1)


@pytest.mark.parametrize(
    ("task", "words"),
    [
        ("coroutine", ["--threads=2"]),
        pytest.param("plain", ["--threads=1", "--preload"], marks=LONG),
        pytest.param("swallowing", ["--threads=2"], marks=LONG),
        pytest.param("workflow", ["--threads=2"], marks=LONG),
    ],
)
def test_after_the_grace_handlers_and_the_lifespan_clean_up_and_no_attempt_counts(app, task, words):
    job = app.send_task(task)
    cut_off(*words)
    assert notes() == ["begun", "cleaned", "left"]
    Path("done").touch()
    with Worker("going:app"):
        assert job.result(PATIENCE) == 0


@LONG
@pytest.mark.parametrize("task", ["plain", "coroutine"])
def test_a_job_that_must_not_start_twice_is_dead_after_its_cleanup(app, task):
    job = app.send_task(task, max_crashes=1)
    cut_off()
    assert (job.state(), notes()) == ("dead", ["begun", "cleaned", "left"])


@LONG
def test_a_handler_that_cannot_be_interrupted_holds_up_neither_the_lifespan_nor_the_stop(app):
    job = app.send_task("stuck")
    cut_off("--threads=2")
    assert (job.state(), notes()) == ("queued", ["begun", "left"])


@LONG
def test_a_second_signal_skips_the_cleanup(app):
    app.send_task("coroutine")
    with Worker("going:app", "--grace", "600") as worker:
        until(notes, "the job runs")
        until(lambda: worker.signal(signal.SIGTERM) or worker.process.poll() is not None, "the worker has ended")
        worker.wait(expect=1)
    assert notes() == ["begun"]


@LONG
@pytest.mark.parametrize(
    "words",
    [["--max-jobs-per-child=2"], pytest.param(["--max-memory-per-child=1", "--preload"], marks=pytest.mark.nightly)],
)
def test_an_extra_process_takes_jobs_while_a_long_one_delays_a_replacement(app, words):
    def process():
        return app.send_task("process").result(PATIENCE)

    long = app.send_task("plain")
    with Worker("going:app", "--threads=2", *words):
        until(notes, "the long job runs")
        until(lambda: process()[0] == 2, "the extra process runs jobs")
        first = process()
        until(lambda: process() != first, "it is replaced like any other")
        Path("done").touch()
        assert long.result(PATIENCE) == 0
        until(lambda: [process()[0] for _ in range(5)] == [0] * 5, "the extra process has ended")


@pytest.mark.nightly("waits twice for 5 s")
def test_a_long_job_in_the_extra_process_too_is_named(app):
    with Worker("going:app", "--threads=2", "--processes=1", "--max-jobs-per-child=1") as worker:
        for event in ("extra_child", "replacements_wait"):
            app.send_task("plain")
            worker.wait_log(event)
        Path("done").touch()


@pytest.mark.nightly("waits for something that must not happen")
def test_with_one_thread_there_is_no_extra_process(app):
    app.send_task("plain")
    with Worker("going:app", "--threads=1", "--max-jobs-per-child=1"), pytest.raises(leveret.ResultTimeout):
        app.send_task("process").result(8)
