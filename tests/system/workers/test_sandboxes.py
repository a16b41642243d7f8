"""Workers where the system refuses a call, has no /proc, or gives threads a small stack."""

from __future__ import annotations

import os
import resource
import runpy
import subprocess
import sys
from pathlib import Path

import leveret
import pytest
from support import refusing
from support.processes import LEVERET, PATIENCE, Worker, until

pytestmark = pytest.mark.more

APP = """
import asyncio, ctypes, logging, os, threading
import leveret

app = leveret.App("sqlite:///{folder}/jobs.db")

@app.task(name="pid")
def pid() -> int:
    return os.getpid()

@app.task(name="crash", max_crashes=1)
def crash() -> None:
    os.abort()

@app.task(name="fail", max_retries=0, ignore_result=True)
def fail() -> None:
    raise OSError("x" * 2000)

def own_stack():
    libc, attributes, size = ctypes.CDLL(None), ctypes.create_string_buffer(128), ctypes.c_size_t()
    libc.pthread_getattr_np(ctypes.c_ulong(threading.get_ident()), attributes)
    libc.pthread_attr_getstacksize(attributes, ctypes.byref(size))
    return size.value

app.task(name="stack")(own_stack)

@app.task(name="async_stack")
async def async_stack() -> list[int]:
    return [own_stack(), await asyncio.to_thread(own_stack)]

if "OWN_LOG" in os.environ:
    logging.basicConfig(filename="own.log")
"""
WITHOUT_PROC = (
    "unshare",
    *(("--user", "--map-root-user") if os.geteuid() else ()),  # root needs none, and gets none in a chroot
    *("--mount", "--propagation", "unchanged"),
    *("sh", "-c", 'mount --make-private /proc && mount -t tmpfs none /proc && exec "$@"', "sh"),
)
NEEDED = ["eventfd2", "memfd_create"]
WITH_FALLBACK = sorted(refusing.CALLS.keys() - {*NEEDED, "socket"})


def without(call, error="EPERM"):
    return WITHOUT_PROC if call == "/proc" else (sys.executable, refusing.__file__, call, error)


@pytest.fixture
def app(tmp_path):
    (tmp_path / "tasks.py").write_text(APP.format(folder=tmp_path))
    with runpy.run_path(str(tmp_path / "tasks.py"))["app"] as made:
        yield made


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


@pytest.mark.parametrize("call", [*WITH_FALLBACK, "/proc"])
def test_a_worker_runs_jobs_notices_a_crash_and_takes_its_processes_along(app, tmp_path, call) -> None:
    with Worker("tasks:app", "--processes", "1", "--preload", cwd=tmp_path, inside=without(call)) as worker:
        first = app.send_task("pid").result(PATIENCE)
        with pytest.raises(leveret.JobDead, match="killed by SIGABRT"):
            app.send_task("crash", max_crashes=1).result(PATIENCE)
        second = app.send_task("pid").result(PATIENCE)
        assert second not in {first, worker.pid}
        assert ("memory_not_measured" in "".join(worker.log)) == (call == "/proc")
        worker.kill()
        until(lambda: not is_alive(second), "the worker's process has ended")


@pytest.mark.parametrize("call", ["getrandom", "fallocate", "statfs", "statx", "sched_getaffinity", "/proc"])
def test_a_program_creates_a_file_and_the_doctor_examines_it(tmp_path, call) -> None:
    url = f"sqlite:///{tmp_path}/new.db"
    for words in (("demo", "--jobs", "10"), ("doctor",)):
        command = [*without(call, "ENOSYS"), LEVERET, *words, "--url", url]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("call", NEEDED)
def test_a_worker_names_a_call_that_it_cannot_do_without(app, tmp_path, call) -> None:
    with Worker("tasks:app", cwd=tmp_path, inside=without(call), banner=False) as worker:
        worker.wait_log(f"let the sandbox allow the system call {call}")
        assert worker.process.wait(PATIENCE) != 0
    assert "Traceback" not in "".join(worker.log)
    assert not app.workers()


def test_without_holes_in_files_the_log_loses_no_line_and_does_not_grow(app, tmp_path) -> None:
    def lines():
        return (tmp_path / "own.log").read_text().count("OSError: xxx")

    def largest_log():
        files = [each for each in Path(f"/proc/{worker.pid}/fd").iterdir() if "leveret-log" in str(each.resolve())]
        return max(each.stat().st_size for each in files)

    inside, environment = without("fallocate", "EOPNOTSUPP"), {**os.environ, "OWN_LOG": "1"}
    with Worker("tasks:app", "--processes", "2", cwd=tmp_path, inside=inside, environment=environment) as worker:
        for _ in range(300):
            app.send_task("fail", max_retries=0, ignore_result=True)
        until(lambda: lines() >= 300, "the application's log has all failures")
        until(lambda: largest_log() < 200_000, "the memory of the lines is free")


@pytest.mark.parametrize("is_program", [True, False])
def test_handlers_have_the_stack_that_ulimit_names(app, tmp_path, is_program) -> None:
    limit = resource.getrlimit(resource.RLIMIT_STACK)[0]
    wanted = 8 << 20 if limit == resource.RLIM_INFINITY else min(limit, 8 << 20)
    with Worker("tasks:app", "--threads", "2", cwd=tmp_path) if is_program else app.worker():
        sizes = [app.send_task("stack").result(PATIENCE), *app.send_task("async_stack").result(PATIENCE)]
    assert min(sizes) > 0.99 * wanted
