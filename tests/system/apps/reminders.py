"""Tasks for the tests of cancellations. Each writes a line into a file when it begins."""

import os
import time
from pathlib import Path

import leveret

app = leveret.App()
QUEUE = os.environ.get("REMINDERS_QUEUE", "reminders")


def note(text):
    with Path("began").open("a") as file:
        file.write(f"{text}\n")


@app.task(name="remind", queue=QUEUE)
def remind(text):
    note(text)
    return text


@app.task(name="hold", queue=QUEUE)
def hold(text):
    """Run until a file named `text` exists, and then fail if the job was cancelled."""
    note(text)
    while not Path(text).exists():
        time.sleep(0.01)
    if leveret.current_job().cancelled:
        raise RuntimeError(text)
    return text


@app.task(name="go_on", queue=QUEUE)
def go_on(text):
    """Run until a file named `text` exists, and succeed even if the job was cancelled."""
    note(text)
    while not Path(text).exists():
        time.sleep(0.01)
    return text


@app.task(name="measure", queue=QUEUE)
def measure(text):
    return len(text)


@app.task(name="postpone", queue=QUEUE)
def postpone(text, seconds):
    note(text)
    raise leveret.RetryAfter(seconds)


@app.task(name="need", queue=QUEUE, max_retries=0)
def need(name):
    return Path(name).read_text()
