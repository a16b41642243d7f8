"""`leveret purge`."""

import click

from leveret._admin.actions.purge import Purged, purge, purge_dead, stays_scheduled
from leveret._admin.queues.listing import check_exists
from leveret._admin.wording import counted
from leveret.cli import _common
from leveret.cli._progress import interruption, long_action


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
    """Delete the queued, scheduled and parked jobs of QUEUEs. This cannot be undone.

    It cannot reach scheduled jobs that wait in RabbitMQ. If there may be some, it says so and exits with 1.
    """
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
    delete = purge_dead if dead else purge
    with long_action(url, {}, as_json=as_json) as action:
        stays = "" if dead else stays_scheduled(broker)
        counts = (Purged(0, 0) if action.stopped else delete(broker, name, action) for name in wanted)
        done = action.change("deleting", None, lambda: dict(zip(wanted, counts, strict=True)))
        removed = {name: each.messages for name, each in done.items()}
        jobs = {name: each.jobs for name, each in done.items()}
        if as_json:
            facts: dict[str, object] = {"dead": dead, "removed": removed, "jobs": jobs, **interruption(action)}
            facts |= {"stays": stays} if stays else {}
            _common.emit({"url": _common.shown_url(url), **facts})
        else:
            for name, number in jobs.items():
                print(f"{name}: deleted {counted(number, 'dead job' if dead else 'job')}")
    if stays:
        raise click.ClickException(stays)
