"""`leveret purge`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from leveret._admin import queues as find_queues
from leveret.cli import _common

if TYPE_CHECKING:
    from leveret._core import Client

__all__ = ["command"]


def _purged(broker: Client, queue: str) -> int:
    """Delete what waits in a queue, if it is there, and return how much that was."""
    from leveret.errors import NotFound

    try:
        return broker.purge(queue)
    except NotFound:
        return 0


@click.command("purge", epilog="Example: leveret purge native --dead --yes")
@_common.queue_options
@_common.url_option
@click.option("--dead", is_flag=True, help="Delete the dead jobs instead.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@_common.as_json
def command(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    dead: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Delete all jobs that wait in QUEUEs. This cannot be undone."""
    wanted = list(dict.fromkeys([*names, *queues]))
    if not wanted:
        raise click.UsageError("Missing QUEUE: name at least one.")
    broker = _common.client(url, must_exist=True)
    shards = {name: find_queues.shards(broker, name) for name in wanted}
    what = "the dead jobs" if dead else "all waiting jobs"
    if not yes:
        if not sys.stdin.isatty():
            raise click.UsageError(
                f"Cannot delete {what} of {', '.join(wanted)} without confirmation, since standard input is not a "
                "terminal: add --yes."
            )
        click.confirm(f"Delete {what} of {', '.join(wanted)} at {broker.where()}?", abort=True, err=True)
    from leveret._admin.pauses import note_purged

    if dead:
        removed = {name: sum(broker.purge(f"{one}.dead") for one in shards[name]) for name in wanted}
    else:
        urgent = {name: find_queues.prioritized(broker, name) for name in wanted}
        removed = {name: sum(_purged(broker, one) for one in (*shards[name], *urgent[name])) for name in wanted}
        note_purged(broker, wanted)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "dead": dead, "removed": removed})
    else:
        for name, number in removed.items():
            unit = "dead job" if dead else "message"
            print(f"{name}: deleted {number:,} {unit}{'s' * (number != 1)}")
    broker.close(1.0)
