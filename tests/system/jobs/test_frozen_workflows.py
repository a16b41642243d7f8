"""A worker is frozen until another has taken its workflows over, and then goes on."""

import os
import signal
from collections import Counter

import leveret
import pytest
from support.processes import PATIENCE, Worker, until

pytestmark = pytest.mark.nightly("it waits until a frozen worker has lost its jobs")

TASKS = """
import os, time
from pathlib import Path
import leveret

app = leveret.App()
ME = os.environ["WORKER"]

def note(case, what):
    with open("notes", "a") as file:
        file.write(f"{case} {what} {ME}\\n")

def wait(text):
    while text not in Path("notes").read_text():
        time.sleep(0.05)

def freeze(case):
    if ME == "old":
        Path("pid").write_text(str(os.getpid()))
        note(case, "waits")
        wait("thawed")

def work(case, name):
    note(case, name)
    if name == "1" and case != "between":
        freeze(case)
    match case, name, ME:
        case ("fails", "1", "old") | ("failed", "1", "new"):
            raise ConnectionError
        case "behind", "2", "new":
            wait("behind ends old")
        case "ahead", "1", "new":
            wait("ahead 2 old")
        case "ahead", "2", "old":
            wait("ahead ends new")

@app.task(max_retries=0)
def flow(case):
    job = leveret.current_job()
    try:
        for name in "123":
            job.step(name, work, case, name)
            if (case, name) == ("between", "1"):
                freeze(case)
    except ConnectionError:
        job.step("fallback", work, case, "fallback")
    finally:
        note(case, "ends")
"""
FIRST_TWICE = {"1": 2, "2": 1, "3": 1}
EXPECTED = {
    "finished": FIRST_TWICE,
    "fails": FIRST_TWICE,
    "failed": {"1": 2, "fallback": 1},
    "between": {"1": 1, "2": 1, "3": 1},
    "behind": FIRST_TWICE,
    "ahead": FIRST_TWICE,
}


@pytest.mark.parametrize("broker", ["postgresql"], indirect=True)
def test_a_thawed_worker_repeats_only_the_interrupted_step(broker):
    (broker.folder / "tasks.py").write_text(TASKS)
    (notes := broker.folder / "notes").touch()

    def worker(name):
        environment = os.environ | {"LEVERET_URL": broker.url, "WORKER": name}
        return Worker("tasks:app", "--processes", "1", "--threads", "8", cwd=broker.folder, environment=environment)

    def wait(*texts):
        until(lambda: all(each in notes.read_text() for each in texts), f"the notes have {texts}", 60 + PATIENCE)

    with leveret.App(broker.url) as app, worker("old") as old:
        jobs = [app.send_task("flow", [case], queue="default") for case in EXPECTED]
        wait(*(f"{case} waits old" for case in EXPECTED))
        frozen = [old.pid, int((broker.folder / "pid").read_text())]
        with worker("new"):
            try:
                for pid in frozen:
                    os.kill(pid, signal.SIGSTOP)
                wait("behind 2 new", "ahead 1 new", *(f"{case} ends new" for case in list(EXPECTED)[:4]))
                with notes.open("a") as file:
                    file.write("all thawed now\n")
            finally:
                for pid in frozen:
                    os.kill(pid, signal.SIGCONT)
            wait(*(f"{case} ends old" for case in EXPECTED))
            for job in jobs:
                job.result(20 + PATIENCE)
    lines = [line.split() for line in notes.read_text().splitlines()]
    steps = [(case, what) for case, what, _ in lines if what not in {"waits", "ends"}]
    assert {case: Counter(what for its, what in steps if its == case) for case in EXPECTED} == EXPECTED
