"""The model on Celery with celery-batches. As a program, it sends jobs one by one: TASK JOBS."""

from __future__ import annotations

import os
import sys
from typing import Any

import work
from celery import Celery
from celery_batches import Batches

app = Celery("calls", broker=os.environ["LEVERET_URL"])
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    task_acks_late=True,
    task_ignore_result=True,
    worker_prefetch_multiplier=2 * work.SIZE,
)


@app.task(name="embed", base=Batches, flush_every=work.SIZE, flush_interval=1)
def embed(requests: list[Any]) -> None:
    """Run the model."""
    work.embed([request.args[0] for request in requests])


if __name__ == "__main__":
    for text in work.texts(int(sys.argv[2])):
        app.tasks[sys.argv[1]].delay(text)
    print("{}")
