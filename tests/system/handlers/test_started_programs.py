"""Programs that jobs start end with their jobs, and what handlers write is seen at once, as the program set it up."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING

import leveret
import pytest
from support.processes import LEVERET, PATIENCE, Worker, until

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.more

PROGRAMS = """
import os, subprocess, time
import leveret

app = leveret.App()

def start(name: str) -> subprocess.Popen:
    # One as usual; one in a process group of its own, as `timeout` makes it, whose parent has ended; one that lives on.
    quiet = dict(stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)  # else the worker's output does not end
    usual = subprocess.Popen(["sleep", "3600"], **quiet)
    background = "set -m; sleep 3600 >/dev/null 2>&1 & echo $!"
    orphan = subprocess.run(["sh", "-c", background], stdout=subprocess.PIPE, check=True)
    free = subprocess.Popen(["sleep", "3600"], start_new_session=True, **quiet)
    with open(name + ".part", "w") as file:
        file.write(f"{usual.pid} {int(orphan.stdout)} {free.pid}")
    os.rename(name + ".part", name)
    return usual

@app.task(hard_limit=3, max_retries=0)  # a busy machine takes a second to start the programs
def limited(name: str) -> None:
    start(name).wait()

@app.task
def endless(name: str) -> None:
    start(name).wait()

@app.task
def polling(name: str) -> None:
    start(name).wait(3600)

@app.task(max_retries=0)
def crash(name: str) -> None:
    start(name)
    os.abort()

@app.task
def neighbour(path: str) -> int:
    with open(path, "a") as file:
        file.write("begun\\n")
    return subprocess.run(["sleep", "5"]).returncode

@app.task(max_retries=0)
def killed() -> None:
    os.kill(os.getpid(), 9)

@app.task
def code_of(*words: str) -> int:
    return subprocess.run(words).returncode
"""


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder with the programs' app, and a database."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LEVERET_URL", f"sqlite:///{tmp_path}/jobs.db")
    Path("programs.py").write_text(PROGRAMS)
    return tmp_path


@pytest.fixture
def app() -> Iterator[leveret.App]:
    with leveret.App() as made:
        yield made


def send(app: leveret.App, task: str, *args: str) -> leveret.Job[object]:
    return app.send_task(task, args, queue="default")


def lives(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def started(name: str) -> list[int]:
    until(Path(name).exists, f"{name} has started its programs")
    return [int(word) for word in Path(name).read_text().split()]


def ends_all_but_the_last(name: str) -> None:
    *bound, free = started(name)
    until(lambda: not any(map(lives, bound)), f"the programs of {name} have ended")
    assert lives(free), "it has a session of its own"
    os.kill(free, signal.SIGKILL)


@pytest.fixture(params=["0", "1"], ids=["no-preload", "preload"])
def _both_ways(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEVERET_PRELOAD", request.param)


@pytest.mark.usefixtures("_both_ways")
def test_programs_end_with_the_job_that_started_them_unless_they_have_a_session_of_their_own(app: leveret.App) -> None:
    with Worker("programs:app", "--threads", "1", "--max-crashes", "1", "--grace", "0.3") as worker:
        for task in ("limited", "crash"):
            with pytest.raises(leveret.JobDead):
                send(app, task, task).result(PATIENCE)
            ends_all_but_the_last(task)
        job = send(app, "endless", "cancelled")
        started("cancelled")
        until(lambda: job.cancel(terminate=True) is False and job.state() == "cancelled", "it was cancelled by force")
        ends_all_but_the_last("cancelled")
        # Those that are gone leave no zombies behind: the worker has taken them over, as process 1 of a container.
        children = Path(f"/proc/{worker.pid}/task/{worker.pid}/children")
        until(
            lambda: all(lives(int(pid)) for task in children.parents[1].iterdir() for pid in _children(task)),
            "no zombies",
        )
        send(app, "endless", "stopped")
        started("stopped")
        worker.signal(signal.SIGTERM)
        worker.wait(expect=1)
        ends_all_but_the_last("stopped")


def _children(task: Path) -> list[str]:
    try:
        return (task / "children").read_text().split()
    except OSError:  # the thread has ended
        return []


def test_a_terminated_job_with_programs_does_not_stall_a_worker_behind_a_long_job(app: leveret.App) -> None:
    with Worker("programs:app", "--threads", "2", "--log-level", "info") as worker:
        long = send(app, "code_of", "sh", "-c", "touch held; while [ -e held ]; do sleep 0.1; done")
        until(Path("held").exists, "the long job runs")
        job = send(app, "polling", "cancelled")
        started("cancelled")
        job.cancel(terminate=True)
        worker.wait_log("extra_child")
        assert send(app, "code_of", "true").result(PATIENCE) == 0
        Path("held").unlink()
        assert long.result(PATIENCE) == 0
        ends_all_but_the_last("cancelled")


def test_a_limit_lets_the_jobs_beside_it_end_first_with_their_programs(app: leveret.App) -> None:
    with Worker("programs:app", "--threads", "2"):
        beside = send(app, "neighbour", "beside")
        until(Path("beside").exists, "it runs")
        with pytest.raises(leveret.JobDead):
            send(app, "limited", "limited").result(PATIENCE)
        ends_all_but_the_last("limited")
        assert beside.result(PATIENCE) == 0
        assert Path("beside").read_text() == "begun\n", "it ran once"


@pytest.mark.usefixtures("_both_ways")
def test_how_processes_ended_is_known_where_the_workers_parent_ignores_sigchld(app: leveret.App) -> None:
    words = ["env", "--ignore-signal=CHLD", LEVERET, "worker", "programs:app", "--max-crashes", "1", "--quiet"]
    with subprocess.Popen(words) as worker:
        try:
            with pytest.raises(leveret.JobDead, match="killed by SIGKILL"):
                send(app, "killed").result(PATIENCE)
            assert send(app, "code_of", "false").result(PATIENCE) == 1
        finally:
            worker.terminate()


PRINTS = """
import time
import leveret

app = leveret.App()

@app.task
def speak(path: str) -> None:
    print("spoken")
    while not leveret.current_job().cancelled:
        time.sleep(0.01)
"""


def test_what_a_handler_prints_comes_while_it_runs(app: leveret.App) -> None:
    Path("prints.py").write_text(PRINTS)
    with Worker("prints:app", "--threads", "1") as worker:
        job = send(app, "speak", "")
        worker.wait_log("spoken")
        job.cancel()


SET_UPS = {
    "basicConfig": 'logging.basicConfig(format="SHOP %(levelname)s %(message)s", level=logging.DEBUG)',
    "a handler": """
handler = logging.StreamHandler()
handler.setFormatter(logging.Formatter("SHOP %(levelname)s %(message)s"))
logging.getLogger().addHandler(handler)
logging.getLogger().setLevel(logging.DEBUG)
""",
    "dictConfig": """
import logging.config
logging.config.dictConfig({
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"shop": {"format": "SHOP %(levelname)s %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "shop"}},
    "loggers": {"shop": {"handlers": ["console"], "level": "DEBUG"}},
})
""",
}
LOGS = """
import logging
import leveret

logging.info("imported")

def set_up():
    {}

app = leveret.App()
{}

@app.task
def work() -> None:
    logging.getLogger("shop").debug("looking")
    logging.getLogger("shop").info("sold a hare")
    logging.getLogger("shop").info("last line")
"""


@pytest.mark.parametrize("how", SET_UPS)
@pytest.mark.parametrize("when", ["at import", "in the lifespan"])
def test_the_programs_own_logging_counts(app: leveret.App, how: str, when: str) -> None:
    code = SET_UPS[how].strip().replace("\n", "\n    ")
    begin = "set_up()" if when == "at import" else "app.lifespan = lifespan"
    lifespan = "\nimport contextlib\n@contextlib.contextmanager\ndef lifespan(app):\n    set_up()\n    yield\n"
    Path("logs.py").write_text(LOGS.format(code, lifespan + begin))
    with Worker("logs:app", "--threads", "1") as worker:
        send(app, "work").result(PATIENCE)
        worker.wait_log("last line")
        lines = [line for line in worker.log if "looking" in line or "sold" in line]
    assert lines == ["SHOP DEBUG looking", "SHOP INFO sold a hare"]


def test_without_a_set_up_lines_are_the_workers(app: leveret.App) -> None:
    Path("logs.py").write_text(LOGS.format("pass", ""))
    with Worker("logs:app", "--threads", "1") as worker:
        job = send(app, "work")
        job.result(PATIENCE)
        worker.wait_log("last line")
        assert any(line.endswith(f"info shop job={job.id} sold a hare") for line in worker.log)
        assert any(line.endswith("info root imported") for line in worker.log)


def test_no_process_of_a_worker_dumps_the_memory_that_they_share() -> None:
    with Worker("programs:app", "--threads", "1") as worker:
        children = [int(pid) for task in Path(f"/proc/{worker.pid}/task").iterdir() for pid in _children(task)]
        assert children
        for pid in (worker.pid, *children):
            mappings = Path(f"/proc/{pid}/smaps").read_text().split("VmFlags:")
            flags = [after.splitlines()[0] for before, after in pairwise(mappings) if "memfd:leveret-pool" in before]
            assert flags
            assert all("dd" in each.split() for each in flags), "dd: do not dump"


def test_a_worker_names_queues_that_none_of_its_tasks_belongs_to() -> None:
    with Worker("programs:app", "--queue", "defualt", "--queue", "default") as worker:
        worker.wait_log('no task of this worker belongs to queue "defualt"')
        assert not any('queue "default"' in line for line in worker.log)


def test_a_fork_without_pythons_hooks_leaves_the_worker_to_its_parent() -> None:
    program = """
import ctypes, os
from programs import app
worker = app.worker()
worker.start()
if ctypes.PyDLL(None).fork() == 0:  # as uWSGI does
    os._exit(0 if sum(worker.stop()[:6]) == 0 else 1)
print(os.waitstatus_to_exitcode(os.wait()[1]))
worker.stop()
"""
    words = [LEVERET.with_name("python"), "-c", program]
    environment = {**os.environ, "PYTHONPATH": "."}
    assert subprocess.check_output(words, env=environment, timeout=PATIENCE, text=True) == "0\n"


CRAWLS = """
import asyncio, leveret
app = leveret.App()

@app.task
async def crawl() -> None:
    with open("began", "a") as file:
        file.write("x")
    await asyncio.Event().wait()
"""


def test_terminated_jobs_do_not_read_a_file_for_each_process_of_the_machine(app: leveret.App) -> None:
    def reads() -> int:  # those of the process would include its children that have ended
        threads = Path(f"/proc/{worker.pid}/task").glob("*/io")
        return sum(int(each.read_text().partition("syscr:")[2].split()[0]) for each in threads)

    Path("crawls.py").write_text(CRAWLS)
    Path("began").touch()
    with ExitStack() as stack, Worker("crawls:app", "--threads", "1") as worker:
        for _ in range(200):
            stack.callback(stack.enter_context(subprocess.Popen(["/bin/sleep", "3600"])).kill)
        jobs = [send(app, "crawl") for _ in range(20)]
        until(lambda: len(Path("began").read_text()) == 20, "the jobs run")
        before = reads()
        for job in jobs:
            job.cancel(terminate=True)
            with pytest.raises(leveret.JobCancelled):
                job.result(PATIENCE)
        assert reads() - before < 15 * 200
