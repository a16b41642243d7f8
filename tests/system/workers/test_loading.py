"""How a worker's processes load the application."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import leveret
import pytest
from leveret import _core
from support.processes import LEVERET, PATIENCE, Worker, until
from support.processes import leveret as cli

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

SLOW = """
import contextlib, os, leveret

@contextlib.contextmanager
def model(app):
    with open("model") as file:  # a pipe: each process waits here until the test writes to it
        file.read()
    yield

app = leveret.App("sqlite:///jobs.db", lifespan=model)

@app.task
def where() -> int:
    return os.getpid()
"""


@pytest.fixture
def app(tmp_path: Path) -> Iterator[leveret.App]:
    with leveret.App(f"sqlite:///{tmp_path}/jobs.db") as made:
        yield made


def ask(app: leveret.App, task: str, *args: object):
    return app.send_task(task, args, queue="default").result(timeout=PATIENCE)


@pytest.mark.long("waits until the worker logs that a process still loads")
def test_a_worker_says_what_it_waits_for_and_runs_jobs_when_its_first_process_is_ready(app, tmp_path) -> None:
    (tmp_path / "slow.py").write_text(SLOW)
    os.mkfifo(tmp_path / "model")
    with Worker("slow:app", "--processes", "2", banner=False, cwd=tmp_path) as worker:
        worker.wait_log("child_loading")
        (tmp_path / "model").write_text("")  # for the first process only
        first = ask(app, "where")
        assert f"child_loading process {first} has been importing the app or entering its lifespan" in worker.log[0]
        worker.wait_log("child_loading", after=len(worker.log))  # the second


SHOP = """
import atexit, contextlib, gc, os, random, tempfile
import django, leveret, numpy.random
from django.conf import settings
from django.db import connection

def note(what):
    with open("notes", "a") as file:
        print(what, os.getpid(), file=file)

@contextlib.contextmanager
def lifespan(app):
    note("entered")
    atexit.register(note, "own-exit")
    kept.append(tempfile.TemporaryDirectory(dir=".", prefix=f"kept{os.getpid()}-"))
    yield

app = leveret.App("sqlite:///jobs.db", lifespan=lifespan)
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database})
django.setup()
connection.ensure_connection()
app.send_task("unread", queue="unread")
numpy.random.seed(1)
kept = [tempfile.TemporaryDirectory(dir=".")]
atexit.register(lambda: os.path.exists(kept[0].name) or note("removed-early"))
atexit.register(note, "shared-exit")
print("printed once", end=" ")
note("imported")

@app.task
def where() -> tuple[int, int]:
    return os.getpid(), os.getppid()

@app.task
def inherited() -> list:
    app.send_task("unread", queue="unread")
    return [connection.connection is not None, gc.get_freeze_count() > 0, random.random(), numpy.random.random()]

@app.task(max_retries=0)
def crash() -> None:
    os.abort()

@app.task
def wait() -> int:
    note("waiting")
    with open("gate") as file:
        file.read()
    return os.getpid()
"""


@pytest.fixture
def noted(tmp_path: Path) -> Callable[[str], list[int]]:
    """Writes the app `shop`. Gives the processes that have noted a word."""
    (tmp_path / "shop.py").write_text(SHOP)
    (notes := tmp_path / "notes").touch()
    return lambda word: [int(line.split()[1]) for line in notes.read_text().splitlines() if line.split()[0] == word]


def crash(app: leveret.App) -> None:
    with pytest.raises(leveret.JobDead, match="SIGABRT"):
        ask(app, "crash")


def preloading(folder: Path, *words: str) -> Worker:
    return Worker("shop:app", "--preload", "--threads", "1", "--max-crashes", "1", *words, cwd=folder)


def test_preloaded_processes_share_one_import_but_no_connection_seed_or_exit_function(app, tmp_path, noted) -> None:
    with preloading(tmp_path) as worker:
        first, parent = ask(app, "where")
        before = ask(app, "inherited")
        crash(app)
        second, _ = ask(app, "where")
        after = ask(app, "inherited")
        [template] = noted("imported")
        assert not any("jobs.db" in str(each.resolve()) for each in Path(f"/proc/{template}/fd").iterdir())
        worker.stop()
    assert parent == worker.pid
    assert noted("entered") == [first, second]
    assert before[:2] == after[:2] == [False, True]
    assert before[2] != after[2]
    assert before[3] != after[3]
    assert (noted("shared-exit"), noted("own-exit")) == ([template], [second])
    assert not [*tmp_path.glob(f"kept{second}-*"), *noted("removed-early")]
    assert "".join(worker.log).count("printed once") == 1
    assert "_before_fork" not in "".join(worker.log)


@pytest.mark.long("imports Django and NumPy three times")
def test_a_template_that_dies_is_replaced_and_takes_no_job_with_it(app, tmp_path, noted) -> None:
    os.mkfifo(tmp_path / "gate")
    with preloading(tmp_path) as worker:
        job = app.send_task("wait", queue="default")
        until(lambda: bool(noted("waiting")), "the job runs")
        (tmp_path / "shop.py").write_text("raise OSError('half deployed')")
        os.kill(noted("imported")[0], signal.SIGKILL)
        worker.wait_log("template_ended")
        worker.wait_log("half deployed")
        (tmp_path / "shop.py").write_text(SHOP)
        (tmp_path / "gate").write_text("")
        assert [job.result(timeout=PATIENCE)] == noted("waiting")
        crash(app)
        ask(app, "where")
        # This one dies while the worker waits for its answer.
        os.kill(noted("imported")[1], signal.SIGSTOP)
        crash(app)
        os.kill(noted("imported")[1], signal.SIGKILL)
        ask(app, "where")
        assert len(noted("imported")) == 3
        assert worker.stop()["dead"] == 2


def test_a_worker_warns_of_threads_that_the_import_has_started_and_forks(app, tmp_path) -> None:
    (tmp_path / "shop.py").write_text(
        "import leveret, threading\napp = leveret.App('sqlite:///jobs.db')\napp.task(name='one')(lambda: 1)\n"
        "threading.Thread(target=threading.Event().wait, name='poller', daemon=True).start()\n"
    )
    with preloading(tmp_path) as worker:
        assert ask(app, "one") == 1
        assert "threads_before_fork" in worker.log[0]
        assert "poller" in worker.log[0]


HOOKS = """
import logging.handlers, multiprocessing.util, os, signal, socket, leveret
app = leveret.App("sqlite:///jobs.db")
server = socket.create_server(("127.0.0.1", 0))
client = socket.create_connection(server.getsockname())
socket.setdefaulttimeout(60)
forks, lines = [], multiprocessing.get_context("fork").Queue()
multiprocessing.util.register_after_fork(app, lambda _: forks.append(os.getpid()))
multiprocessing.get_context("fork").Process(target=signal.pause, daemon=True).start()
logging.handlers.QueueListener(lines, logging.FileHandler("lines")).start()
log = logging.getLogger("shop")
log.addHandler(logging.handlers.QueueHandler(lines))
log.warning("imported")

@app.task
def look() -> list:
    log.warning("ran")
    multiprocessing.util.Finalize(None, os.mkdir, ["finalized"], exitpriority=0)
    children = len(multiprocessing.active_children())
    return [server.getsockname()[1], forks == [os.getpid()], children, os.get_blocking(client.fileno())]
"""


def test_forks_begin_and_end_as_those_of_multiprocessing_and_shared_sockets_are_named(app, tmp_path) -> None:
    (tmp_path / "shop.py").write_text(HOOKS)
    with preloading(tmp_path) as worker:
        port, *seen = ask(app, "look")
        assert seen == [True, 0, True]
        until(lambda: sorted((tmp_path / "lines").read_text().split()) == ["imported", "ran"], "the queue is read")
        worker.stop()
    assert (tmp_path / "finalized").exists()
    [warning] = [line for line in worker.log if "sockets_before_fork" in line]
    assert all(f"{word} 127.0.0.1 port {port}" in warning for word in ("at", "to"))


POOLS = """
import concurrent.futures, multiprocessing, leveret
app = leveret.App("sqlite:///jobs.db")

@app.task(max_retries=0)
def compute() -> int:
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as pool:
        return pool.submit(abs, -3).result()

compute()
"""


def test_a_job_has_a_process_pool_after_the_import_has_used_the_fork_server(app, tmp_path) -> None:
    (tmp_path / "shop.py").write_text(POOLS)
    with preloading(tmp_path) as worker:
        assert [ask(app, "compute"), ask(app, "compute")] == [3, 3]
        worker.stop()


def test_a_mistake_in_a_preloaded_app_is_printed_once(tmp_path) -> None:
    (tmp_path / "shop.py").write_text("raise OSError('no model')\n")
    with Worker("shop:app", "--preload", "--processes", "3", banner=False, cwd=tmp_path) as worker:
        worker.wait(2)
    assert "\n".join(worker.log).count("OSError: no model") == 1


CELERY = """
import logging, os
from leveret.celery import Celery, signals
app = Celery("shop", broker="sqlite:///jobs.db")
app.conf.beat_schedule = {"often": {"task": "shop.note", "schedule": 0.5, "args": ["beat"]}}
notes = open("notes", "a")  # its number must not be one of the worker's descriptors
threads = os.environ.get("OMP_NUM_THREADS")

@app.task
def note(what):
    notes.write(f"{what} {os.getpid()} {threads}\\n")
    notes.flush()
    logging.getLogger("shop").warning(what)

signals.worker_process_init.connect(lambda **_: note.run("entered"), weak=False)
signals.worker_ready.connect(lambda **_: note.run("ready"), weak=False)
note.run("imported")
"""


def run_celery(folder: Path, words: str, done: Callable[[], object]) -> int:
    """Run a worker until something is done, and return its process id."""
    command = [LEVERET, "celery", "-A", "shop", "worker", *words.split()]
    with (folder / "log").open("w") as log, subprocess.Popen(command, cwd=folder, stderr=log) as worker:
        try:
            until(lambda: bool(done()) or worker.poll() is not None, "it is done")
        finally:
            worker.terminate()
    assert worker.returncode == 0, (folder / "log").read_text()
    return worker.pid


@pytest.mark.parametrize(("words", "imports"), [("", 1), ("--no-preload", 2), ("--pool solo", 1)])
@pytest.mark.long("starts a worker")
def test_a_celery_worker_preloads_and_keeps_the_app_out_of_its_own_process(tmp_path, noted, words, imports):
    (tmp_path / "shop.py").write_text(CELERY)
    worker = run_celery(tmp_path, f"-c 2 {words}", lambda: len(noted("entered")) == (1 if "solo" in words else 2))
    assert len(noted("imported")) == imports
    assert worker not in noted("imported")
    assert set(noted("entered")).isdisjoint(noted("imported")) == (not words)
    if not words:
        assert noted("ready") == noted("imported")
        assert "WARNING/ForkPoolWorker-2] entered" in (tmp_path / "log").read_text()


@pytest.mark.long("waits for a schedule")
def test_a_celery_worker_with_schedules_imports_once_and_can_log_only_json(tmp_path, noted):
    (tmp_path / "shop.py").write_text(CELERY)
    run_celery(tmp_path, "-c 1 -B --json", lambda: noted("beat"))
    assert len(noted("imported")) == len(noted("entered")) == 1
    entries = map(json.loads, (tmp_path / "log").read_text().splitlines())
    assert {each["text"] for each in entries if "job" in each} == {"beat"}


@pytest.mark.long("starts a worker")
def test_the_share_of_the_cores_follows_the_settings_of_a_celery_app(tmp_path, noted, monkeypatch):
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    (tmp_path / "shop.py").write_text(f"{CELERY}app.conf.worker_concurrency = 1")
    run_celery(tmp_path, "", lambda: noted("entered"))
    assert (tmp_path / "notes").read_text().split()[-1] in {"None", str(_core.usable_cores())}


def test_a_celery_worker_that_is_stopped_during_the_import_leaves_no_process(tmp_path, noted):
    (tmp_path / "shop.py").write_text(f"{CELERY}import time; time.sleep({PATIENCE})")
    run_celery(tmp_path, "", lambda: noted("imported"))
    assert not Path(f"/proc/{noted('imported')[0]}").exists()


STOPPED_AT_THE_FORK = """
import atexit, os, signal

def stop():
    signal.raise_signal(signal.SIGTERM)
    atexit.register(lambda: print("left:", open(f"/proc/self/task/{os.getpid()}/children").read().split()))

os.register_at_fork(after_in_parent=stop)
"""


def test_a_celery_worker_that_is_stopped_while_it_forks_leaves_no_process(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(CELERY)
    (tmp_path / "sitecustomize.py").write_text(STOPPED_AT_THE_FORK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    assert cli("celery", "-A", "shop", "worker", cwd=tmp_path).stdout == "left: []\n"


@pytest.mark.parametrize(
    ("end", "said", "code"), [("raise OSError(17 * 17)", "OSError: 289", 2), ("os.abort()", "by SIGABRT", 1)]
)
def test_a_celery_app_whose_import_fails_is_not_imported_again(tmp_path, noted, end, said, code):
    (tmp_path / "shop.py").write_text(CELERY + end)
    assert said in cli("celery", "-A", "shop", "worker", cwd=tmp_path, expect=code).stderr
    assert len(noted("imported")) == 1


NUMBERED = """
import contextlib, os, leveret
threads = os.environ.get("OMP_NUM_THREADS")

@contextlib.contextmanager
def lifespan(app):
    with open("notes", "a") as file:
        print(os.environ["LEVERET_PROCESS_NUMBER"], os.getpid(), threads, file=file)
    yield

app = leveret.App("sqlite:///jobs.db", lifespan=lifespan)
app.task(name="where")(lambda: os.getpid())
"""


@pytest.mark.parametrize(("how", "given"), [("--preload", None), ("--no-preload", None), ("--preload", "7")])
def test_a_process_has_its_share_of_the_cores_and_a_number_that_its_replacement_keeps(
    tmp_path, monkeypatch, noted, how, given
) -> None:
    (tmp_path / "shop.py").write_text(NUMBERED)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    if given:
        monkeypatch.setenv("OMP_NUM_THREADS", given)
    with Worker("shop:app", how, "--processes", "2", cwd=tmp_path):
        until(lambda: bool(noted("1")), "the second process is there")
        os.kill(noted("1")[0], signal.SIGKILL)
        until(lambda: len(noted("1")) == 2, "it is replaced")
    assert len(noted("0")) == 1
    share = max(1, _core.usable_cores() // 2) if len(os.sched_getaffinity(0)) > 1 else None
    assert {line.split()[2] for line in (tmp_path / "notes").read_text().splitlines()} == {given or str(share)}


@pytest.mark.parametrize(("threads", "jobs"), [(1, 1), (4, 3)])
def test_a_process_runs_exactly_as_many_jobs_as_it_may(app, tmp_path, threads, jobs) -> None:
    (tmp_path / "shop.py").write_text(NUMBERED)
    sent = [app.send_task("where", queue="default") for _ in range(12)]
    with Worker("shop:app", "--preload", f"--threads={threads}", f"--max-jobs-per-child={jobs}", cwd=tmp_path):
        processes = [job.result(timeout=PATIENCE) for job in sent]
    assert set(map(processes.count, processes)) == {jobs}


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1])
def test_other_signals_stop_a_worker_as_sigterm_does(app, tmp_path, number) -> None:
    (tmp_path / "shop.py").write_text(NUMBERED)
    before = signal.signal(number, signal.SIG_DFL)  # a shell ignores SIGQUIT for programs in the background
    try:
        with Worker("shop:app", cwd=tmp_path) as worker:
            os.kill(child := ask(app, "where"), number)  # as if all processes of a service got it
            assert ask(app, "where") == child
            worker.signal(number)
            assert not worker.summary()["grace_exceeded"]
    finally:
        signal.signal(number, before)


@pytest.mark.parametrize("how", ["--preload", "--no-preload"])
@pytest.mark.long("waits for a delayed job")
def test_a_process_that_is_too_large_from_its_start_is_replaced_only_after_a_job(app, tmp_path, noted, how) -> None:
    (tmp_path / "shop.py").write_text(NUMBERED)
    with Worker("shop:app", how, "--max-memory-per-child=1", cwd=tmp_path) as worker:
        assert app.send_task("where", queue="default", delay=0.5).result(timeout=PATIENCE) == noted("0")[0]
        worker.wait_log("child_recycled")
        assert ask(app, "where") == noted("0")[1]


def test_a_job_can_use_openmp_after_the_import_has(app, tmp_path) -> None:
    source = "int count() { int n = 0;\n#pragma omp parallel num_threads(2) reduction(+:n)\nn++;\nreturn n; }"
    build = ["gcc", "-xc", "-", "-fopenmp", "-shared", "-fPIC", "-o", tmp_path / "model.so"]
    subprocess.run(build, input=source, text=True, check=True)
    model = "import ctypes\ncount = ctypes.CDLL('./model.so').count\ncount()\napp.task(name='count')(lambda: count())"
    (tmp_path / "shop.py").write_text(NUMBERED + model)
    with preloading(tmp_path):
        assert ask(app, "count") == 2
