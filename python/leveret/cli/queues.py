"""`leveret queues`."""

from __future__ import annotations

import click

from leveret._admin.queues import list_queues
from leveret.cli import _common

__all__ = ["command"]


@click.command("queues", epilog="Example: leveret queues --url amqp://localhost --queue native --json")
@_common.queue_options
@_common.url_option
@_common.as_json
def command(names: tuple[str, ...], queues: tuple[str, ...], url: str | None, as_json: bool) -> None:
    """Show how many messages and jobs wait in QUEUEs. A message has one job or many.

    Without names, it shows all queues. RabbitMQ cannot list its queues: there it shows `default`, `native` and those
    that workers read. A dash means that the broker cannot tell.

    `dead` counts jobs. On RabbitMQ it counts messages, so there may be more dead jobs.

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
            [
                q.name,
                *_common.counts(q, q.ready, q.ready_jobs, q.delayed),
                q.running,
                *_common.counts(q, q.dead),
                q.consumers,
            ]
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
