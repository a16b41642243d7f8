"""`leveret queues`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from leveret._admin.queues import list_queues
from leveret.cli import _common

if TYPE_CHECKING:
    from leveret._admin.queues import Queue

__all__ = ["command", "dead_cell", "ready_cells"]


def ready_cells(queue: Queue) -> list[int | str | None]:
    """Return what a table shows of a queue's ready messages, and of the jobs in them."""
    if queue.ready_jobs is None:
        return [queue.ready, queue.ready and f"at least {queue.ready:,}"]
    return _common.counts(queue, queue.ready, queue.ready_jobs)


def dead_cell(queue: Queue) -> int | str | None:
    """Return what a table shows of a queue's dead jobs."""
    return f"at least {queue.dead:,}" if queue.dead_at_least else _common.counts(queue, queue.dead)[0]


@click.command("queues", epilog="Example: leveret queues --url amqp://localhost --queue native --json")
@_common.queue_options
@_common.url_option
@_common.as_json
def command(names: tuple[str, ...], queues: tuple[str, ...], url: str | None, as_json: bool) -> None:
    """Show how many messages and jobs wait in QUEUEs. A message has one job or many.

    Without names, it shows all queues. RabbitMQ cannot list its queues: there it shows `default`, `native` and those
    that workers read. A dash means that the broker cannot tell.

    `ready`, `delayed` and `running` count messages. Where RabbitMQ knows only messages, a number of jobs is "at least".

    `parked` counts jobs that wait for a limit, for children, for a value or in a sleep. It appears if there are some.
    """
    broker = _common.client(url, must_exist=True)
    found = list_queues(broker, [*names, *queues])
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queues": [queue.as_json() for queue in found]})
    elif not found:
        print(f"no queues at {broker.where()}")
    else:
        header = ["queue", "ready", "ready jobs", "delayed", "running", "dead", "consumers"]
        shown = list(filter(_common.in_table, found))
        rows = [
            [q.name, *ready_cells(q), *_common.counts(q, q.delayed), q.running, dead_cell(q), q.consumers]
            for q in shown
        ]
        if any(queue.parked for queue in shown):
            header.append("parked")
            rows = [[*row, *_common.counts(queue, queue.parked)] for row, queue in zip(rows, shown, strict=True)]
        if any(queue.paused for queue in shown):
            header.append("paused")
            rows = [[*row, _common.pause_text(queue)] for row, queue in zip(rows, shown, strict=True)]
        _common.print_table(header, rows, title=broker.where())
    broker.close(1.0)
