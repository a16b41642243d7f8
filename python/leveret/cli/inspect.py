"""`leveret inspect`."""

import time

import click

from leveret._admin.queues.workers import workers
from leveret._base.config import if_on_other_file
from leveret._base.durations import duration
from leveret.cli import _common


@click.group("inspect", epilog="Example: leveret inspect workers --json")
def command() -> None:
    """Show workers and the jobs that they run."""


@command.command("workers", epilog="Example: leveret inspect workers --url amqp://localhost --json")
@_common.url_option
@_common.as_json
def show_workers(url: str | None, as_json: bool) -> None:
    """Show the workers of a broker, their queues, and the jobs that they run.

    Workers report every 5 seconds. A worker that has crashed disappears after 15 seconds.
    """
    broker = _common.existing_broker(url)
    found = workers(broker)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "workers": [worker.as_json() for worker in found]})
        return
    if not found:
        where = broker.where()
        print(f"no workers are running at {where}: start one by leveret worker{if_on_other_file(where)}")
        return
    now = time.time()
    rows = [
        [
            _common.short_name(worker.name),
            worker.state,
            ", ".join(worker.main_queues),
            worker.threads,
            duration(now - worker.started / 1000),
            worker.succeeded,
            worker.dead,
            len(worker.running),
        ]
        for worker in found
    ]
    _common.print_table(
        ["worker", "state", "queues", "threads", "up", "succeeded", "dead", "running"], rows, title=broker.where()
    )
    jobs = [
        [_common.short_name(worker.name), job.task, job.id, duration(now - job.since / 1000)]
        for worker in found
        for job in worker.running
    ]
    if jobs:
        _common.print_table(["worker", "runs", "job", "for"], jobs)
