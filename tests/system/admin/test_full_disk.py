"""A SQLite file that has filled its disk of 8 MiB. Each story runs in a process with its own mounts."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import leveret
import pytest
from support import processes
from support.paths import ROOT
from support.processes import PATIENCE, until

pytestmark = pytest.mark.more

DISK = 8 << 20


class Site:
    def __init__(self, folder: Path) -> None:
        self.file = folder / "jobs.db"
        self.url = f"sqlite:///{self.file}"
        self.app = app = leveret.App(self.url, batch_bytes=1)  # a message for each job, as after single sends

        @app.task(name="mail")
        def mail(_text: str) -> None: ...

        @app.task(name="render")
        def render(_text: str) -> str:
            return os.urandom(1000).hex()

        @app.task(name="fail", max_retries=0)
        def fail(_text: str) -> None:
            raise ValueError(os.urandom(500).hex())

    def fill(self, task: str, size: int) -> None:
        with suppress(leveret.Error):
            while True:
                self.app.tasks[task].send_many((os.urandom(size // 2).hex(),) for _ in range(100))
        assert self.disk_status(expect=1) == "failed"

    def waiting(self) -> int:
        return sum(queue.ready + queue.running for queue in self.app.queues())

    def run(self, *words: str, expect: int = 0) -> str:
        return processes.leveret(*words, "--url", self.url, expect=expect).stdout

    def disk_status(self, expect: int) -> str:
        checks = json.loads(self.run("doctor", "--json", expect=expect))["checks"]
        return next(each["status"] for each in checks if each["check"] == "disk space")

    def work_until_refused(self) -> None:
        """Run a worker until it cannot store the ends of its jobs."""
        log = self.file.parent.parent / "log"
        with log.open("w") as out:
            saved = os.dup(2)
            os.dup2(out.fileno(), 2)
            try:
                worker = self.app.worker()
                worker.start()
                until(lambda: "is full but for what ends jobs" in log.read_text(), "the worker says why it waits")
                worker.stop(0)
            finally:
                os.dup2(saved, 2)
        assert self.waiting() > 0
        assert shutil.disk_usage(self.file).free > DISK // 64
        assert self.disk_status(expect=1) == "failed"

    def works_again(self) -> None:
        assert self.disk_status(expect=0) != "failed"
        job = self.app.tasks["mail"].options(queue="later").send("x" * 10_000)
        assert job.state() == "queued"


def a_worker_runs_all_jobs_that_return_nothing(site: Site) -> None:
    site.fill("mail", 1000)
    with site.app.worker():
        until(lambda: site.waiting() == 0, "the backlog is gone")
    site.works_again()


def large_results_stop_short_of_the_reserve_and_erasing_frees_them(site: Site) -> None:
    first = site.app.tasks["render"].send("first")
    site.app.tasks["render"].send_many(("",) for _ in range(5000))
    site.work_until_refused()
    assert len(first.result(PATIENCE)) == 2000
    site.run("jobs", "erase", "--state", "succeeded", "--yes")
    site.works_again()
    before = site.waiting()
    with site.app.worker():
        until(lambda: site.waiting() < before - 100, "a new worker goes on")


def dead_jobs_stop_short_of_the_reserve_and_can_be_deleted(site: Site) -> None:
    site.app.tasks["fail"].send_many(("",) for _ in range(4000))
    site.work_until_refused()
    site.run("purge", "default", "--dead", "--yes")
    site.works_again()


def a_purge_frees_the_disk_and_the_file_shrinks(site: Site) -> None:
    site.fill("mail", 200)
    refused = processes.leveret("compact", site.file, expect=1).stderr
    assert "MB free on its disk" in refused
    site.run("purge", "default", "--yes")
    assert site.waiting() == 0
    site.works_again()
    processes.leveret("compact", site.file)
    assert shutil.disk_usage(site.file).used < DISK // 8
    assert site.disk_status(expect=0) == "ok"
    assert site.waiting() == 1


def a_log_that_grows_behind_a_reader_can_be_emptied_afterwards(site: Site) -> None:
    mail = site.app.tasks["mail"]
    mail.send("")
    with closing(sqlite3.connect(site.file)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM queue").fetchall()
        mail.send("x" * 2_000_000)
        with suppress(leveret.Error):
            while True:  # this may use the reserve
                site.app.pause("default")
    site.run("purge", "default", "--yes")
    site.works_again()


def a_refused_send_many_has_stored_what_it_says(site: Site) -> None:
    for filler in range(0, 400_000, 50_000):
        site.file.with_name("filler").write_bytes(bytes(filler))
        with leveret.App(site.url) as app:
            task, stored = app.task(name="mail")(lambda _text: None), 0
            while True:
                try:
                    stored += len(task.send_many([("x" * 1020,)] * 200))
                except leveret.SendManyError as error:
                    stored += error.index
                    break
            assert sum(queue.ready_jobs for queue in app.queues()) == stored
        site.run("purge", "default", "--yes")


STORIES = [
    a_refused_send_many_has_stored_what_it_says,
    a_worker_runs_all_jobs_that_return_nothing,
    large_results_stop_short_of_the_reserve_and_erasing_frees_them,
    dead_jobs_stop_short_of_the_reserve_and_can_be_deleted,
    a_purge_frees_the_disk_and_the_file_shrinks,
    a_log_that_grows_behind_a_reader_can_be_emptied_afterwards,
]


@pytest.mark.parametrize("story", [each.__name__ for each in STORIES])
def test_on_a_full_disk(story: str, tmp_path: Path) -> None:
    (disk := tmp_path / "disk").mkdir()
    mount = f'{{ mount --make-rprivate / || true; }} && mount -t tmpfs -o size={DISK} none "$0" && exec "$@"'
    words = ["unshare", *(("--user", "--map-root-user") if os.geteuid() else ()), "--mount", "--propagation"]
    words += ["unchanged", "sh", "-c", mount, disk, sys.executable, __file__, story, disk]
    done = subprocess.run(
        words, env={**os.environ, "PYTHONPATH": str(ROOT / "tests")}, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-3000:]


@pytest.mark.parametrize("release", sorted(each.parent.name for each in ROOT.glob("tests/released/*/jobs.sqlite")))
def test_the_file_of_an_earlier_release_shrinks_while_it_is_open(release: str, tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/released" / release / "jobs.sqlite", tmp_path / "jobs.db")
    site = Site(tmp_path)
    with site.app as app:
        before, size = app.queues(), site.file.stat().st_size
        app.tasks["mail"].options(queue="large", ignore_result=True).send("x" * 900_000).cancel()
        sizes = json.loads(processes.leveret("compact", site.file, "--json").stdout)
        assert sizes["bytes"] == site.file.stat().st_size < size + 400_000
        assert [queue for queue in app.queues() if queue.name != "large"] == before
        assert app.tasks["mail"].send("").state() == "queued"


if __name__ == "__main__":
    _site = Site(Path(sys.argv[2]))
    with _site.app:
        globals()[sys.argv[1]](_site)
