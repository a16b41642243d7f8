"""`leveret purge`."""

from __future__ import annotations

import click

from leveret._admin.purge import purge, purge_dead
from leveret._admin.queues import check_exists
from leveret._admin.wording import counted
from leveret.cli import _common

__all__ = ["command"]


@click.command("purge", epilog="Example: leveret purge native --dead --yes")
@_common.queue_options
@_common.url_option
@click.option("--dead", is_flag=True, help="Delete the dead jobs instead.")
@_common.yes_option
@_common.as_json
def command(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    dead: bool,
    yes: bool,
    as_json: bool,
) -> None:
    """Delete the queued, scheduled and parked jobs of QUEUEs. This cannot be undone."""
    _common.refuse_blanks("names", "queues")
    wanted = list(dict.fromkeys([*names, *queues]))
    if not wanted:
        raise click.UsageError("Missing QUEUE: name at least one.")
    broker = _common.existing_broker(url)
    for name in wanted:
        check_exists(broker, name)
    what = f"{'the dead jobs' if dead else 'all queued, scheduled and parked jobs'} of {', '.join(wanted)}"
    if not yes:
        _common.confirm(f"delete {what}", f"Delete {what} at {broker.where()}?")
    removed: dict[str, int] = {}
    jobs: dict[str, int] = {}
    for name in wanted:
        if dead:
            removed[name] = jobs[name] = purge_dead(broker, name)
        else:
            removed[name], jobs[name] = purge(broker, name)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "dead": dead, "removed": removed, "jobs": jobs})
    else:
        for name, number in jobs.items():
            print(f"{name}: deleted {counted(number, 'dead job' if dead else 'job')}")
