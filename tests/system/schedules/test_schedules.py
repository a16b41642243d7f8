"""Periodic tasks with real workers: one run a tick through kills, changes while they run, and what is paused."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from support.processes import LEVERET, PATIENCE, Broker, leveret, until

if TYPE_CHECKING:
    from collections.abc import Generator


pytestmark = pytest.mark.long("lets time pass that is the point")

APP = """
import os, signal, time
from pathlib import Path
import leveret
from leveret import every

HERE = Path(__file__).parent
app = leveret.App()

def write(name, text):
    with open(HERE / name, "a") as file:
        file.write(text + "\\n")

@app.task(queue="QUEUE", schedule=every(seconds=0.2, overlap=True))
def tick() -> None:
    job = leveret.current_job()
    write("ticks", f"{job.id} {job.tick.timestamp():.3f} {time.time():.3f}")

@app.task(queue="QUEUE", schedule=every(seconds=0.2))
def slow() -> None:
    write("slow", "begin")
    time.sleep(1)
    write("slow", "end")
"""
KILLED_BEFORE_IT_RECORDS = """
from leveret.schedules.scheduler import Scheduler

def save(self, client, save=Scheduler._save):
    if (HERE / "ticks").exists() and not (HERE / "killed").exists():
        (HERE / "killed").touch()
        time.sleep(1)  # the jobs end
        os.kill(os.getpid(), signal.SIGKILL)
    save(self, client)

Scheduler._save = save
"""


class Site:
    """An application with its workers."""

    def __init__(self, broker: Broker, app: str) -> None:
        self.broker = broker
        (broker.folder / "beat.py").write_text(app.replace("QUEUE", broker.queue))

    @contextmanager
    def worker(self) -> Generator[subprocess.Popen[bytes]]:
        """Run one until the block ends."""
        words = [LEVERET, "worker", "beat:app", "--url", self.broker.url, "--threads", "4", "--quiet"]
        with (self.broker.folder / "log").open("ab") as log:
            process = subprocess.Popen(words, cwd=self.broker.folder, stdout=log, stderr=log)
        try:
            yield process
        finally:
            process.terminate()
            process.wait(PATIENCE)

    def ticks(self) -> list[tuple[str, float, float]]:
        """Return the id, the tick and the time of all runs."""
        path = self.broker.folder / "ticks"
        rows = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
        return [(job, float(tick), float(at)) for job, tick, at in rows]

    def goes_on(self) -> None:
        """Wait for jobs of ticks to come."""
        seen = time.time()
        until(lambda: bool(self.ticks()) and self.ticks()[-1][1] > seen, "jobs of schedules run")

    def ask(self, *words: str) -> dict[str, Any]:
        """Return what a command says."""
        found: dict[str, Any] = json.loads(leveret(*words, "--url", self.broker.url, "--json").stdout)
        return found

    def listed(self) -> dict[str, dict[str, Any]]:
        """Return the schedules by name."""
        return {row["name"]: row for row in self.ask("schedules", "list")["schedules"]}


def keeper_of(worker: subprocess.Popen[bytes]) -> list[int]:
    """Return the process that keeps a worker's schedules. A thread of the worker has started it."""
    children: list[str] = []
    for thread in Path(f"/proc/{worker.pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            children += thread.read_text().split()
    found: list[int] = []
    for pid in children:
        with suppress(OSError):  # the process has ended
            if b"leveret._programs.scheduler" in Path(f"/proc/{pid}/cmdline").read_bytes():
                found.append(int(pid))
    return found


def test_each_tick_runs_once_through_kills_and_pauses_of_the_leader(broker: Broker) -> None:
    site = Site(broker, APP)
    numbers = [signal.SIGKILL, signal.SIGKILL]
    if not broker.url.startswith("sqlite"):  # there a paused process may hold the lock of the file
        numbers.append(signal.SIGSTOP)
    with ExitStack() as stack:
        workers = [stack.enter_context(site.worker()) for _ in range(2)]
        site.goes_on()
        for number in numbers:
            for worker in workers:
                until(lambda worker=worker: len(keeper_of(worker)) == 1, "a process keeps schedules")
                (keeper,) = keeper_of(worker)
                os.kill(keeper, number)
                site.goes_on()
                if number == signal.SIGSTOP:
                    os.kill(keeper, signal.SIGCONT)
        site.goes_on()
        slow = broker.folder / "slow"
        until(lambda: slow.exists() and slow.read_text().count("begin") > 1, "the slow task runs again")
    ids = [job for job, _, _ in site.ticks()]
    if not broker.url.startswith("amqp"):
        assert len(set(ids)) == len(ids)
    takeovers = (broker.folder / "log").read_text().count("this worker keeps the schedules now")
    assert len(ids) - len(set(ids)) <= takeovers  # each may repeat a tick on RabbitMQ without a store


def test_a_leader_that_dies_before_it_records_a_tick_has_it_run_once(tmp_path: Path) -> None:
    site = Site(Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path), APP + KILLED_BEFORE_IT_RECORDS)
    with site.worker():
        until((tmp_path / "killed").exists, "the leader has killed itself")
        site.goes_on()
    ids = [job for job, _, _ in site.ticks()]
    assert len(set(ids)) == len(ids)


@pytest.mark.each_broker_in_ci
def test_the_schedules_go_to_the_next_worker_when_one_stops(broker: Broker) -> None:
    site = Site(broker, APP)
    with site.worker():
        with site.worker():
            site.goes_on()
        site.goes_on()


def test_commands_change_schedules_and_queues_while_a_worker_runs(broker: Broker) -> None:
    site = Site(broker, APP)
    with site.worker():
        site.goes_on()
        site.ask("schedules", "pause", "tick")
        until(lambda: site.ticks()[-1][2] < time.time() - 1.5, "a paused schedule sends nothing")
        assert site.listed()["tick"]["paused"]
        until(lambda: "running" in site.listed()["slow"]["left_out"], "a job is left out while the last one runs")
        site.ask("schedules", "add", "lunch", "0.2s", "tick", "--queue", broker.queue)
        site.goes_on()
        site.ask("schedules", "remove", "lunch")
        site.ask("schedules", "resume", "tick")
        site.goes_on()
        site.ask("pause", broker.queue)
        until(lambda: site.ticks()[-1][2] < time.time() - 1.5, "a paused queue's jobs wait")
        site.ask("resume", broker.queue)
        site.goes_on()


def test_a_schedule_goes_on_after_its_job_was_purged(broker: Broker) -> None:
    site = Site(broker, APP)
    slow = broker.folder / "slow"

    def begun() -> int:
        return slow.read_text().count("begin") if slow.exists() else 0

    with site.worker():
        until(lambda: begun() > 0, "the slow task runs")
        site.ask("pause", broker.queue)
        left_out = site.listed()["slow"]["left_out"].get("running", 0)
        # Its running job ends within a second; after that the next one waits, since the queue is paused.
        until(lambda: site.listed()["slow"]["left_out"].get("running", 0) > left_out + 10, "a job of it waits")
        site.ask("purge", broker.queue, "--yes")
        before = begun()
        site.ask("resume", broker.queue)
        until(lambda: begun() > before, "the slow task runs again")


def test_a_worker_starts_a_process_for_schedules_when_there_are_some(tmp_path: Path) -> None:
    site = Site(Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path), APP.replace("schedule=", "shards=1) #"))
    with site.worker() as worker:
        leveret("send", "slow", "--queue", "jobs", "--url", site.broker.url, "--wait", "60")
        assert keeper_of(worker) == []
        site.ask("schedules", "add", "lunch", "0.2s", "tick", "--queue", "jobs")
        site.goes_on()
        assert len(keeper_of(worker)) == 1


def test_schedules_begin_once_the_broker_can_be_used(tmp_path: Path) -> None:
    site = Site(Broker(f"sqlite:///{tmp_path}/later/queue.db", "jobs", tmp_path), APP)
    words = [
        sys.executable,
        "-m",
        "leveret._programs.scheduler",
        "--log-level=info",
        "--log-format=text",
        "--app=beat:app",
    ]
    environment = {**os.environ, "LEVERET_URL": site.broker.url}
    log = tmp_path / "log"
    with (
        log.open("wb") as file,
        subprocess.Popen(words, cwd=tmp_path, env=environment, stdin=subprocess.PIPE, stderr=file) as keeper,
    ):
        until(lambda: b"cannot keep the schedules: cannot open" in log.read_bytes(), "the process says what is wrong")
        (tmp_path / "later").mkdir()
        until(lambda: b"this worker keeps the schedules now" in log.read_bytes(), "it goes on by itself")
        assert keeper.stdin is not None
        keeper.stdin.close()
        assert keeper.wait(PATIENCE) == 0
    assert b"Traceback" not in log.read_bytes()
    assert [row["name"] for row in site.ask("schedules", "list")["schedules"]] == ["slow", "tick"]


@pytest.mark.parametrize("off", [["--no-schedules"], []])
def test_schedules_can_be_switched_off(tmp_path: Path, off: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "beat.py").write_text(APP.replace("QUEUE", "jobs"))
    if not off:
        monkeypatch.setenv("LEVERET_SCHEDULES", "false")
    words = [LEVERET, "worker", "beat:app", "--url", f"sqlite:///{tmp_path}/queue.db", "--quiet", *off]
    with subprocess.Popen(words, cwd=tmp_path) as worker:
        leveret("send", "slow", "--queue", "jobs", "--url", f"sqlite:///{tmp_path}/queue.db", "--wait", "60")
        assert keeper_of(worker) == []
        worker.terminate()
    assert not (tmp_path / "ticks").exists()


def test_a_keeper_is_started_again_also_if_its_exit_code_is_lost(tmp_path: Path) -> None:
    """The worker's pool may reap the keeper with the processes that it adopts. Ignoring SIGCHLD has the same effect."""
    (tmp_path / "beat.py").write_text(
        "import os, signal\nopen('starts', 'a').write('.')\nos.kill(os.getpid(), signal.SIGKILL)\n"
    )
    program = (
        "import signal, sys\n"
        "from leveret.schedules.supervisor import KeepingSchedules, say_so\n"
        "signal.signal(signal.SIGCHLD, signal.SIG_IGN)\n"
        "with KeepingSchedules(['beat:app'], log_level='info', log_format='text', one_url=False) as keeping:\n"
        "    say_so(keeping.address)\n"
        "    sys.stdin.read()\n"
    )
    starts = tmp_path / "starts"
    with subprocess.Popen([sys.executable, "-c", program], cwd=tmp_path, stdin=subprocess.PIPE) as worker:
        until(lambda: starts.exists() and len(starts.read_text()) > 1, "the keeper starts again")
    assert worker.returncode == 0
