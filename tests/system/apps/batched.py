"""Batch tasks for workers in other processes. Each call is a line of the file `calls`."""

import ctypes
import os
import signal
import time
from pathlib import Path

import leveret

app = leveret.App()


def note(texts: list[str]) -> None:
    """Note a call."""
    with Path("calls").open("a") as file:
        file.write(f"{len(texts)}\n")


@app.batch_task(size=32, wait=1, max_retries=0, hard_limit=3)
def lengths(texts: list[str]) -> list[int]:
    """Some texts end the process, or never return."""
    note(texts)
    if "crashes" in texts:
        ctypes.string_at(0)
    if "is killed" in texts:
        os.kill(os.getpid(), signal.SIGKILL)
    while "hangs" in texts:
        time.sleep(1)
    return [len(text) for text in texts]


@app.batch_task(size=32, wait=1)
async def lengths_async(texts: list[str]) -> list[int]:
    """The same as a coroutine."""
    note(texts)
    return [len(text) for text in texts]


@app.batch_task(size=4, wait=600)
def patient(texts: list[str]) -> None:
    """Runs only when it is full, and then until the file `go` exists."""
    note(texts)
    while not Path("go").exists():
        time.sleep(0.01)


@app.task
def single(text: str) -> None:
    """Not a batch task."""
    Path(text).touch()


def by_tenant(pages: list[dict[str, int]]) -> None:
    """Note a call of one tenant."""
    note([str(page) for page in pages])


app.batch_task(name="patient_by_tenant", size=16, wait=600, group_by="tenant")(by_tenant)
app.batch_task(name="by_tenant", size=2, wait=0.1, group_by="tenant")(by_tenant)


@app.batch_task(size=10_000, wait=0.1)
def roomy(texts: list[str]) -> None:
    """With seven threads, it has room for more messages than RabbitMQ can count."""
    note(texts)


@app.batch_task(size=18, wait=600, max_retries=0)
def huge(numbers: list[int]) -> list[str]:
    """The results of a full call have more than 1 GiB."""
    note([str(each) for each in numbers])
    return ["x" * (60 << 20 if len(numbers) > 1 else 1)] * len(numbers)
