"""A worker's own failure returns the job, and uses no retry. Each program breaks its own process."""

from __future__ import annotations

import subprocess
import sys

import pytest
from support.processes import PATIENCE

SHOP = """
import asyncio, logging, os, threading, leveret
app = leveret.App("sqlite:///jobs.db")
began, free, failed = threading.Event(), threading.Event(), threading.Event()
logging.getLogger("leveret.worker").addFilter(lambda record: "cannot run a job" in record.msg and failed.set())

def say(text):
    os.write(1, text.encode() + b" ")

def allow_threads(allowed):
    threading.stack_size(0 if allowed else 1 << 60)

async def pay_in_thread():
    await asyncio.to_thread(say, "paid")

async def pay_late():
    began.set()
    while not free.is_set():
        await asyncio.sleep(0.01)
    say("paid")

async def order(*step):
    try:
        await leveret.current_job().step_async("pay", *step)
    except Exception:
        say("cancelled")

task = app.task(max_retries=0)

@task
async def plain_step():
    await order(say, "paid")

@task
async def running_step():
    await order(pay_late)
    await leveret.current_job().step_async("ship", int)

@task
async def no_step():
    await pay_in_thread()

@task
async def second_step():
    await leveret.current_job().step_async("book", asyncio.sleep, 0)
    allow_threads(failed.is_set())
    await order(say, "paid")

@app.task(max_retries=0, soft_limit=600)
def limited():
    say("paid")

@task
async def warm_up():
    await order(asyncio.to_thread, int)

@task
def own_executor():
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor() as executor:
        pass
    leveret.current_job().step("pay", executor.submit, int)

@task
def own_thread():
    try:
        threading.Thread(target=int).start()
    finally:
        failed.set()

@app.task(max_retries=0, max_crashes=1)
async def never_twice():
    await pay_in_thread()
"""

EXITS = """
worker = app.worker()
worker.start()
if {is_warm}:
    warm_up.send().result()
if {task} is running_step:
    {task}.options(id="it").send()
    began.wait()

def during_the_exit():
    threading.main_thread().join()
    if not began.is_set():
        {task}.options(id="it").send()
    free.set()
    while not failed.wait(0.05) and app.job("it").state() not in ("dead", "succeeded"):
        pass
    worker.stop()

threading.Thread(target=during_the_exit).start()
"""

END = """
    try:
        app.job("it").result()
    except leveret.JobDead:
        say("dead")
"""


def printed(folder, program):
    command = [sys.executable, "-c", SHOP + program]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize(
    ("task", "end"), [("plain_step", "paid"), ("running_step", "paid"), ("no_step", "paid"), ("never_twice", "dead")]
)
@pytest.mark.parametrize("is_warm", [False, True])
def test_a_program_that_exits_leaves_its_jobs_to_the_next_worker(tmp_path, task, end, is_warm):
    assert printed(tmp_path, EXITS.format(task=task, is_warm=is_warm)) + printed(
        tmp_path, "free.set()\nwith app.worker():" + END
    ) == [end]


@pytest.mark.parametrize(
    ("task", "end"), [("plain_step", "paid"), ("second_step", "paid"), ("limited", "paid"), ("own_thread", "dead")]
)
def test_a_job_for_which_leveret_cannot_start_a_thread_runs_once_later(tmp_path, task, end):
    program = f"""
with app.worker():
    allow_threads({task} is second_step)
    {task}.options(id="it").send()
    while not failed.wait(0.05) and app.job("it").state() not in ("dead", "succeeded"):
        pass
    allow_threads(True)"""
    assert printed(tmp_path, program + END) == [end]


def test_an_executor_that_the_job_has_shut_down_is_the_jobs_failure(tmp_path):
    assert printed(tmp_path, 'own_executor.options(id="it").send()\nwith app.worker():' + END) == ["dead"]
