"""`leveret queues`."""

from __future__ import annotations

import click

from leveret._admin.queues import known_queues, with_pauses
from leveret.cli import _common

__all__ = ["command"]


@click.command("queues", epilog="Example: leveret queues --url amqp://localhost --queue native --json")
@_common.queue_options
@_common.url_option
@_common.as_json
def command(names: tuple[str, ...], queues: tuple[str, ...], url: str | None, as_json: bool) -> None:
    """Show how many messages and jobs wait in QUEUEs. A message has one job or many.

    Without names, it shows all queues on SQLite, and `default` and `native` on RabbitMQ. A dash means that the broker
    cannot tell.
    """
    broker = _common.client(url, must_exist=True)
    found = with_pauses(broker, known_queues(broker, [*names, *queues]))
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queues": found})
    elif not found:
        print(f"no queues at {broker.where()}")
    else:
        header = ["queue", "ready", "ready_jobs", "delayed", "running", "dead", "consumers"]
        shown = _common.in_table(found)
        rows = [[stats[name] for name in header] for stats in shown]
        if any(stats["paused"] for stats in shown):
            header.append("paused")
            rows = [[*row, _common.pause_text(stats)] for row, stats in zip(rows, shown, strict=True)]
        _common.print_table([name.replace("_", " ") for name in header], rows, title=broker.where())
    broker.close(1.0)
