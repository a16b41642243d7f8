"""What a worker tells people: in its log of jobs that go on, and by its name of itself."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from typing import TYPE_CHECKING

import pytest
from support.processes import LEVERET, Broker, Worker, leveret, until

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.more

CONTAINER = (
    *("unshare", "--uts", "--pid", "--fork", "--kill-child", "--mount", "--propagation", "unchanged"),
    *(() if os.geteuid() == 0 else ("--user", "--map-root-user")),
    # Below a chroot the root need not be a mount, so only /proc is made private.
    *("sh", "-c", 'mount --make-private /proc && mount -t proc proc /proc && hostname shop && exec "$@"', "sh"),
)
"""Runs the words behind it as process 1 of a host named shop."""


def test_a_failed_attempt_and_a_job_of_an_unknown_task_are_logged(broker: Broker, effects: Path) -> None:
    with broker.worker(effects) as worker:
        broker.send({"task": "fail_until", "args": [str(broker.effects_file), 1, 1]}, {"task": "elsewhere", "args": []})
        worker.wait_log("job_retried")
        worker.wait_log("warning job_returned")
        retried = next(line for line in worker.log if "job_retried" in line)
        returned = next(line for line in worker.log if "job_returned" in line)
        worker.stop()
    assert re.search(r"attempt 1 failed, the next one begins in (0\.\d|1\.0) s: ", retried), retried
    assert 'unknown task "elsewhere"' in returned
    assert returned.endswith("it goes back to the queue, for a worker that knows it")


@pytest.mark.parametrize(("kind", "shown"), [("text", "a?b?c?d?é…"), ("json", "a\\u202eb\\u2066c\\u061cd\\u009bé…")])
def test_no_character_that_changes_the_direction_is_logged(
    tmp_path: Path, effects: Path, kind: str, shown: str
) -> None:
    broker = Broker(f"sqlite:///{tmp_path}/queue.db", "jobs", tmp_path)
    broker.send({"task": "a\u202eb\u2066c\u061cd\x9bé…", "args": []})
    with broker.worker(effects, "--log-format", kind) as worker:
        worker.wait_log(shown)
        worker.stop()
    assert all(line.rstrip("\n").isprintable() for line in worker.log)


def test_workers_of_containers_with_one_host_name_are_told_apart(tmp_path: Path, effects: Path) -> None:
    url = f"sqlite:///{tmp_path}/queue.db"
    Broker(url, "jobs", tmp_path).send({"task": "effect", "args": [str(tmp_path / "effects"), 1]})  # makes the file
    command = [*CONTAINER, str(LEVERET), "worker", str(effects), "--url", url, "--queue", "jobs"]

    def names() -> set[str]:
        shown = json.loads(leveret("inspect", "workers", "--url", url, "--json").stdout)
        return {worker["name"] for worker in shown["workers"]}

    workers = [subprocess.Popen(command, stderr=subprocess.DEVNULL) for _ in range(2)]
    try:
        until(lambda: len(names()) == 2, "both are shown")
        assert all(name.startswith("shop:") for name in names())
    finally:
        for worker in workers:
            worker.kill()  # and with it the container
            worker.wait()


def test_sigterm_ends_process_one_while_it_still_imports(tmp_path: Path) -> None:
    (tmp_path / "click.py").write_text(
        "import os, signal\nos.kill(1, signal.SIGTERM)\nraise SystemExit('it was lost')\n"
    )
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    done = subprocess.run([*CONTAINER, LEVERET, "worker"], env=environment, capture_output=True, check=False)
    assert done.returncode == 128 + 15, done.stderr


NOISY = """
import logging, threading, warnings, leveret
app = leveret.App("sqlite:///jobs.db")

@app.task(max_retries=0)
def pay() -> None:
    warnings.warn("this call is deprecated")
    logging.getLogger("shop").info("paid", extra={"order": 4711, "level": "mine", "score": float("nan"), "by": app})
    logging.getLogger("here").info("", stack_info=True)
    (thread := threading.Thread(target=int, args=["x"])).start(), thread.join()
    raise OSError("no\\nmoney")
"""


def test_each_line_of_a_json_log_is_json(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(NOISY)
    leveret("send", "pay", cwd=tmp_path)
    done = leveret("worker", "--burst", "--log-format=json", cwd=tmp_path)
    entries = {each["event"]: each for each in map(json.loads, done.stderr.splitlines())}
    assert entries.keys() >= {"started", "py.warnings", "job_dead", "uncaught"}
    assert "in pay" in entries["here"]["traceback"]
    assert [entries["shop"][key] for key in ("order", "level", "score")] == [4711, "info", "nan"]
    assert json.loads(done.stdout)["dead"] == 1
    failed = leveret("worker", "nowhere:app", "--log-format=json", cwd=tmp_path, expect=2)
    assert 'no module "nowhere"' in json.loads(failed.stderr)["text"]


def test_a_traceback_in_the_text_log_has_indented_lines(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(NOISY)
    leveret("send", "pay", cwd=tmp_path)
    log = leveret("worker", "--burst", cwd=tmp_path).stderr
    lines = log.partition("job_dead")[2].splitlines()
    assert lines[1] == "  Traceback (most recent call last):"
    assert lines[0].endswith("OSError: no\\nmoney")
    assert lines[2].startswith("    File ")


SITE = """
import logging.config, os, leveret
app = leveret.App("sqlite:///jobs.db")
logging.config.dictConfig({
    "version": 1,
    "formatters": {"own": {"format": "site|%(levelname)s|%(event)s|%(job)s|%(message)r"}},
    "handlers": {"own": {"class": "logging.StreamHandler", "formatter": "own"}},
    "root": {"handlers": ["own"], "level": "INFO"},
})
app.task(name="crash", max_retries=0)(lambda: os.abort())
app.task(name="fail", max_retries=0)(lambda: 1 / 0)
app.task(name="where")(lambda: os.getpid())
"""


@pytest.mark.parametrize("how", ["--preload", "--no-preload"])
def test_the_workers_own_lines_go_through_the_logging_of_the_site(tmp_path: Path, how: str) -> None:
    (tmp_path / "tasks.py").write_text(SITE)
    crashing = leveret("send", "crash", cwd=tmp_path).stdout.strip()
    with Worker("tasks", how, "--quiet", "--threads=1", banner=False, cwd=tmp_path) as worker:
        worker.wait_log(f"job_crashed job={crashing} process")
        failing = leveret("send", "fail", cwd=tmp_path).stdout.strip()
        worker.wait_log("ZeroDivisionError")
        worker.stop()
    assert [line.split("|")[:4] for line in worker.log] == [
        ["site", "ERROR", "child_ended", ""],
        ["site", "WARNING", "job_crashed", crashing],
        ["site", "WARNING", "job_dead", crashing],
        ["site", "WARNING", "job_dead", failing],
        ["site", "INFO", "stopping", ""],
    ]


def test_a_site_that_only_adds_a_file_keeps_the_workers_log_as_it_is(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(NOISY + "logging.getLogger('leveret').addHandler(logging.FileHandler('own'))")
    job = leveret("send", "pay", cwd=tmp_path).stdout.strip()
    log = leveret("worker", "--burst", cwd=tmp_path).stderr
    assert (own := (tmp_path / "own").read_text()).startswith(f"job_dead job={job} ")
    assert log.endswith(f"Z warning {own}")


@pytest.mark.parametrize("trouble", ["os.abort()", "1 / 0"])
def test_a_line_on_which_the_logging_of_the_site_fails_is_printed(tmp_path: Path, trouble: str) -> None:
    broken = f"logging.root.handlers[0].addFilter(lambda record: record.event != 'job_dead' or {trouble})"
    (tmp_path / "tasks.py").write_text(SITE + broken)
    leveret("send", "fail", cwd=tmp_path)
    with Worker("tasks", "--preload", cwd=tmp_path) as worker:
        worker.wait_log("Z warning job_dead")
        leveret("send", "where", "--wait", cwd=tmp_path)


@pytest.mark.nightly("waits 10 s for a process that could log")
def test_a_line_that_no_process_passes_on_is_printed(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(SITE + "print(os.getpid())")
    with Worker("tasks", cwd=tmp_path) as worker:
        (tmp_path / "tasks.py").write_text("import signal; signal.pause()")
        os.kill(int(worker.log[0]), signal.SIGKILL)
        worker.wait_log("Z error child_ended")
