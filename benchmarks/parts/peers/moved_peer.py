"""A Celery program that runs on Celery and on `leveret.celery`. Only its import differs."""

import os
from importlib import import_module
from typing import Any

from effects import QUEUE, URL, ran

app = import_module(os.environ["BENCH_PACKAGE"]).Celery("bench", broker=URL)
app.conf.task_default_queue = QUEUE
if os.environ.get("BENCH_VARIANT") != "unconfirmed":  # Leveret ignores these settings, and always does the same
    app.conf.update(broker_transport_options={"confirm_publish": True}, task_default_queue_type="quorum")


def work(number: int, value: int) -> int:  # noqa: ARG001 - the quickstart's signature
    """Count a job."""
    return ran(number)


task = app.task(work)


def send(number: int) -> Any:
    """Send a job."""
    return task.delay(number, number % 25)
