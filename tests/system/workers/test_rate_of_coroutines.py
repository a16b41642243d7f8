"""An `async def` job counts for a rate when its coroutine begins, and not when a thread takes it."""

import subprocess
import sys

import pytest
from support.processes import PATIENCE

pytestmark = pytest.mark.more

TASKS = """
import asyncio, dataclasses, os, subprocess, sys, threading, time, leveret
app = leveret.App("sqlite:///jobs.db")

def until(condition):
    while not condition(): time.sleep(0.02)

@app.task(name="blocks")
async def blocks():
    open("blocked", "w").close()
    until(lambda: os.path.exists("free"))

@dataclasses.dataclass
class Argument:
    holds_its_thread: bool

    def __post_init__(self):
        if threading.current_thread() is not threading.main_thread():
            open("taken", "w").close()
            until(lambda: not self.holds_its_thread or os.path.exists("free"))

@app.task(name="coroutine", limit=leveret.at_most(1, per=3600))
async def coroutine(argument: Argument):
    while not os.path.exists("end"): await asyncio.sleep(0.02)

@app.task(name="plain", limit=leveret.at_most(1, per=3600))
def plain():
    open("begun", "w").close()
    until(lambda: os.path.exists("end"))

def not_counted():
    return {each.name for each in app.limits() if each.running}

if __name__ == "__main__":
    if sys.argv[1] == "inside":
        (worker := app.worker(threads=2)).start()
    else:
        worker = subprocess.Popen([sys.executable, "-m", "leveret", "worker", "tasks:app", "--threads", "2"])
    try:
        blocks.send()
        until(lambda: os.path.exists("blocked"))
        coroutine.send(Argument(holds_its_thread=sys.argv[2] == "thread"))
        until(lambda: os.path.exists("taken"))
        plain.send()  # when this later job has been counted, the worker has looked at both
        until(lambda: os.path.exists("begun") and "plain" not in not_counted())
        assert not_counted() == {"coroutine"}
        open("free", "w").close()
        until(lambda: not not_counted())
    finally:
        for name in "free", "end": open(name, "w").close()
        worker.stop() if sys.argv[1] == "inside" else (worker.terminate(), worker.wait())
"""


@pytest.mark.parametrize("worker", ["command", "inside"])
@pytest.mark.parametrize("waits_for", ["event loop", "thread"])
def test_a_coroutine_keeps_its_permit_until_it_begins(tmp_path, worker, waits_for):
    (tmp_path / "tasks.py").write_text(TASKS)
    subprocess.run([sys.executable, "tasks.py", worker, waits_for], cwd=tmp_path, timeout=PATIENCE, check=True)
