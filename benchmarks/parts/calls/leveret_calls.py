"""Leveret's tasks of the part `calls`. As a program, it sends jobs of one task one by one: TASK JOBS."""

from __future__ import annotations

import json
import statistics
import sys
import time

import leveret
import work

app = leveret.App(defaults={"queue": "calls", "ignore_result": True})


@app.batch_task(size=work.SIZE, wait=work.WAIT)
def pause(texts: list[str]) -> None:
    """Stand for a call to a GPU."""
    began = time.monotonic()
    time.sleep(0.005)
    work.note(len(texts), began)


@app.batch_task(size=work.SIZE, wait=work.WAIT)
def embed(texts: list[str]) -> None:
    """Run the model."""
    work.embed(texts)


@app.batch_task(size=work.SIZE, wait=work.WAIT, ignore_result=False)
def embed_and_store(texts: list[str]) -> list[list[float]]:
    """Run the model, and return its vectors."""
    return work.embed(texts)


@app.task
def embed_one(text: str) -> None:
    """Run the model for one job."""
    work.embed([text])


@app.task(ignore_result=False)
def ordinary(sent: float) -> float:
    """Return the seconds from the send to the start."""
    return time.monotonic() - sent


@app.batch_task(size=work.SIZE, wait=work.WAIT, ignore_result=False)
def lone(sent: list[float]) -> list[float]:
    """Do the same."""
    return [time.monotonic() - each for each in sent]


if __name__ == "__main__":
    task, jobs = app.tasks[sys.argv[1]], int(sys.argv[2])
    with app:
        if task in (ordinary, lone):
            delays = [task.send(time.monotonic()).result(timeout=60) for _ in range(jobs)]
            print(json.dumps({"median": statistics.median(delays)}))
        else:
            for text in work.texts(jobs):
                task.send(text)
            print("{}")
