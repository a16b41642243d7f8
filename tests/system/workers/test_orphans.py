"""No process of a worker outlives it, whatever the app does in that process."""

from __future__ import annotations

import ctypes
import os
import select
import signal
import subprocess

import pytest
from support.processes import LEVERET, PATIENCE, until

pytestmark = pytest.mark.more
PIDFD_OPEN = 434
"""The number of that system call. The Python of conda-forge has no `os.pidfd_open`."""

APP = """
import ctypes, os, sys
import leveret

def hang():
    print(os.getpid(), file=open("hangs", "w"), flush=True)
    while True:
        ctypes.PyDLL(None).pause()  # with the interpreter's lock, so no other thread runs

def is_scheduler():
    return sys.argv[0].endswith("scheduler.py")

class Hanging(leveret.Middleware):
    def sending(self, job):
        hang()

app = leveret.App("sqlite:///jobs.db", middleware=[Hanging()])

@app.task(schedule=leveret.every(seconds=1))
def tick() -> None: ...
"""
IN_SCHEDULER = "if is_scheduler(): hang()"
CASES = {
    "a process for handlers": ("worker shop", "hang()", signal.SIGKILL),
    "the template": ("worker shop --preload", "hang()", signal.SIGKILL),
    "the scheduler's import": ("worker shop", IN_SCHEDULER, signal.SIGKILL),
    "the scheduler's import at a stop": ("worker shop", IN_SCHEDULER, signal.SIGTERM),
    "the scheduler's send": ("worker shop", "", signal.SIGKILL),
    "a forked scheduler's send": ("worker shop --preload", "", signal.SIGKILL),
    "the import for Celery's settings": ("celery -A shop worker", "hang()", signal.SIGKILL),
    "a worker that reloads": ("worker shop --reload", "hang()", signal.SIGKILL),
    "the check after its failure": ("worker shop --reload", "assert '--describe' in sys.argv; hang()", signal.SIGKILL),
}


@pytest.mark.parametrize(("words", "code", "end"), CASES.values(), ids=CASES)
def test_a_process_that_hangs_ends_with_its_worker(tmp_path, words, code, end) -> None:
    (tmp_path / "shop.py").write_text(APP + code)
    os.utime(tmp_path / "shop.py", (0, 0))  # not a change for --reload
    hangs = tmp_path / "hangs"
    with subprocess.Popen([LEVERET, *words.split()], cwd=tmp_path) as worker:
        try:
            until(lambda: hangs.exists() and hangs.read_text().endswith("\n"), "the process hangs")
            pid = int(hangs.read_text())
            process = ctypes.CDLL(None).syscall(PIDFD_OPEN, pid, 0)
            assert process >= 0
        finally:
            worker.send_signal(end)
    has_ended = select.select([process], [], [], PATIENCE)[0]
    if not has_ended:
        os.kill(pid, signal.SIGKILL)
    os.close(process)
    assert has_ended
