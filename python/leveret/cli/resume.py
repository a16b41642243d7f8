"""`leveret resume`."""

from __future__ import annotations

import click

from leveret.cli import _common

__all__ = ["command"]


@click.command("resume", epilog="Example: leveret resume mail")
@click.argument("queue")
@_common.url_option
@_common.as_json
def command(queue: str, url: str | None, as_json: bool) -> None:
    """Have workers take jobs from a paused QUEUE again."""
    from leveret._admin.pauses import paused_queues, resume

    broker = _common.client(url, must_exist=True)
    was_paused = queue in paused_queues(broker)
    resume(broker, queue)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "resumed": queue})
    else:
        print(f"{queue} goes on" if was_paused else f"{queue} was not paused")
    broker.close(1.0)
