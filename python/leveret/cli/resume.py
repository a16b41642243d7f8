"""`leveret resume`."""

import click

from leveret.cli import _common


@click.command("resume", epilog="Example: leveret resume mail")
@click.argument("queue")
@_common.url_option
@_common.as_json
def command(queue: str, url: str | None, as_json: bool) -> None:
    """Have workers take jobs from a paused QUEUE again."""
    from leveret._admin.actions.pauses import paused_queues, resume

    broker = _common.existing_broker(url)
    was_paused = queue in paused_queues(broker)
    resume(broker, queue)
    line = f"{queue} goes on" if was_paused else f"{queue} was not paused"
    _common.report(url, {"resumed": queue}, line, as_json=as_json)
