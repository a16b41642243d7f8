"""`leveret pause`."""

import sys

import click

from leveret.cli import _common
from leveret.errors import NotFound


@click.command("pause", epilog="Example: leveret pause mail --until '2030-01-07T09:00 Europe/Berlin'")
@click.argument("queue")
@click.option("--until", metavar="TIME", help="When it goes on by itself. Default: when `leveret resume` is called.")
@_common.url_option
@_common.as_json
def command(queue: str, until: str | None, url: str | None, as_json: bool) -> None:
    """Have all workers stop taking jobs from QUEUE, within a second. Sends go on, and running jobs finish."""
    from leveret._admin.actions.pauses import pause
    from leveret._admin.queues.listing import check_exists

    broker = _common.existing_broker(url)
    end = None if until is None else _common.point_in_time(until)
    pause(broker, queue, end)
    try:
        check_exists(broker, queue)
    except NotFound as error:  # perhaps a typo
        print(f"leveret pause: the pause holds for jobs to come: {error}", file=sys.stderr)
    line = f"{queue} is paused" + (f" until {end:%Y-%m-%d %H:%M %Z}" if end else f"; to go on: leveret resume {queue}")
    _common.report(url, {"paused": queue, "until": end and end.isoformat()}, line, as_json=as_json)
