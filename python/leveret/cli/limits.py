"""`leveret limits`."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any

import click

from leveret._admin.limits import permits
from leveret._admin.limits.listing import find_limits, span
from leveret._admin.limits.numbers import RESET, set_numbers
from leveret._admin.wording import counted
from leveret._base.durations import duration
from leveret._base.job_ids import shown_id
from leveret.cli import _common, _search

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._admin.limits.listing import Key

__all__ = ["command"]

_ALL_OTHERS = "(all others)"
_key_option = click.option(
    "--key", "keys", multiple=True, metavar="KEY", help="Only this key, as the table shows it; can be repeated."
)


@click.group("limits", invoke_without_command=True, epilog="Example: leveret limits --name export --parked --json")
@_common.url_option
@click.option(
    "--name", "names", multiple=True, metavar="NAME", help="Only the limits of this name or task; can be repeated."
)
@_key_option
@click.option("--parked", "--waiting", "waiting", is_flag=True, help="Only keys for which jobs are parked.")
@_common.limit_option(100, "Keys of each limit to list.")
@_search.patience_option
@_common.as_json
@click.pass_context
def command(
    ctx: click.Context,
    url: str | None,
    names: tuple[str, ...],
    keys: tuple[str, ...],
    waiting: bool,
    limit: int,
    patience: float,
    as_json: bool,
) -> None:
    """Show how many jobs run and are parked under each limit, for each of its keys.

    `running` counts the jobs that run, or are about to; for a limit until the end, all that have begun. `oldest` is
    how long the oldest parked job has waited for the limit. A key appears while it has jobs, or a number that was set.
    The keys with the most parked jobs come first.
    """
    if ctx.invoked_subcommand is not None:
        # Otherwise a filter or a URL in front of `release` would be ignored.
        if any(ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE for name in ctx.params):
            raise click.UsageError(f"Write the options after {ctx.invoked_subcommand}.")
        return
    broker = _common.existing_broker(url)
    lists = [
        find_limits(broker, names=names, key=key, waiting=waiting, most=limit, patience=patience) for key in _each(keys)
    ]
    found, left_out = [key for part, _ in lists for key in part], [left for _, part in lists for left in part]
    if as_json:
        limits, cut = [each.as_json() for each in found], [left._asdict() for left in left_out]
        _common.emit({"url": _common.shown_url(url), "limits": limits, "left_out": cut})
        return
    if found:
        header = ["limit", "at most", "by", "key", "running", "parked", "oldest", "job", "its permit begins"]
        _common.print_table(header, [_row(each) for each in found], title=broker.where())
    else:
        which = "such a limit" if names or keys else "a limit"
        print(f"no jobs {'' if waiting else 'run or '}are parked under {which} at {broker.where()}")
    for name, reason, looked_at in left_out:
        print(
            f"{_common.plain(name)} has more than these {limit:,} keys: --limit shows more, --key and --parked choose"
            if reason == "limit"
            else f"{_common.plain(name)}: stopped after {looked_at:,} keys, because nothing was found for "
            f"{patience:g} s: --patience searches longer"
        )


def _each(values: tuple[str, ...]) -> list[str | None]:
    """Return each value of a repeated option once, or only None if it was not given."""
    return [*dict.fromkeys(values)] if values else [None]


def _row(key: Key) -> list[Any]:
    info = key.info
    unit = "" if key.cost is None else " of cost" if key.cost == "*" else f" {key.cost}"
    most = "-" if info.most is None else f"{info.most:,}{unit}" + (f" in {span(info.per)}" if info.per else "")
    waited = duration(key.waited) if key.waiting_since else None
    most += " until end" if key.until else ""
    most += "" if not key.is_set else f" (set; code: {key.in_code:,})" if key.in_code else " (set)"
    shown = _ALL_OTHERS if info.by and info.key is None else info.key
    row = [info.name, most, info.by, shown, info.running, info.waiting, waited]
    if not key.permits:
        return [*row, None, None]
    oldest = key.permits[0]
    age = time.time() - oldest.since / 1000
    return [*row, shown_id(oldest.job), f"{duration(age)} ago" if age >= 0 else f"in {duration(-age)}"]


def _which_limit(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options of `set` and `reset`."""
    options = [
        click.option(
            "--key",
            "keys",
            multiple=True,
            metavar="KEY",
            help="Only this key; can be repeated. Default: all keys without a number of their own.",
        ),
        click.option(
            "--per", metavar="DURATION", help="Of several limits with the name, that with this span, or none."
        ),
        click.option("--cost", metavar="PARAMETER", help="Likewise that with this cost, or none."),
        click.option("--until", type=click.Choice(["end", "none"]), help="Likewise that until the end, or the other."),
        click.option("--by", metavar="PARAMETER", help="Likewise that with this parameter or header as key, or none."),
        click.option("--app", "target", metavar="MODULE:APP", help="The app with the limit. Default: that of workers."),
    ]
    for option in reversed([_common.url_option, *options, _common.as_json]):
        function = option(function)
    return function


@command.command("set", epilog="Example: leveret limits set model 500000 --key acme")
@click.argument("name")
@click.argument("most", metavar="NUMBER", type=int)
@_which_limit
def set_limit(**given: Any) -> None:
    """Give the limit NAME another number than that of the code, also for parked jobs, until it is reset."""
    _change(**given)


@command.command("reset", epilog="Example: leveret limits reset model --key acme")
@click.argument("name")
@_which_limit
def reset_limit(**given: Any) -> None:
    """Remove the number that was set for the limit NAME."""
    _change(most=None, **given)


def _change(
    name: str, most: int | None, keys: tuple[str, ...], url: str | None, as_json: bool, **which: str | None
) -> None:
    _common.refuse_blanks("keys")
    if _ALL_OTHERS in keys:
        raise click.UsageError(f"{_ALL_OTHERS} is not a key: leave out --key to change the number of all other keys.")
    tasks = _search.known_tasks(which.pop("target"), "the limits of the app")
    chosen = {word: None if value == "none" else value for word, value in which.items() if value is not None}
    broker, wanted = _common.existing_broker(url, grace=5.0), _each(keys)
    changes = set_numbers(broker, tasks.values(), name, RESET if most is None else most, wanted, chosen, as_shown=True)
    said: list[str] = []
    for key, change in zip(wanted, changes, strict=True):
        done = f"is set to {most:,}" if most else "is reset" if change.has_effect else "had no number to reset"
        said.append(_common.plain(f"{name}{'' if key is None else f' for {key}'} {done}"))
        if change.is_doubtful:
            doubt = f"no job has the key {key} now, and its type is unknown; check its spelling, or give --app"
            print(f"warning: {_common.plain(doubt)}", file=sys.stderr)
    facts = {"url": _common.shown_url(url), "name": name, "key": wanted[-1], "keys": [*keys], "most": most}
    _common.print_result(facts, "\n".join(said), as_json=as_json)


@command.command("release", epilog="Example: leveret limits release --name export --key 17 --yes")
@_common.url_option
@click.option("--lost", is_flag=True, help="Only permits whose job is nowhere, as leveret doctor names them.")
@click.option(
    "--name",
    "names",
    multiple=True,
    metavar="NAME",
    help="Only permits of the limits of this name or task; can be repeated.",
)
@_key_option
@click.option(
    "--job", "jobs", multiple=True, metavar="JOB", callback=_common.job_ids, help="Only its permits; can be repeated."
)
@_common.yes_option
@_common.as_json
def release(
    url: str | None,
    lost: bool,
    names: tuple[str, ...],
    keys: tuple[str, ...],
    jobs: tuple[str, ...],
    yes: bool,
    as_json: bool,
) -> None:
    """Free permits, so that parked jobs get them.

    This is for permits whose jobs are lost, for example with a RabbitMQ queue that was deleted. A job that still exists
    runs without its permit, so more jobs may run than the limit allows, or overtake it in strict order.
    """
    _common.refuse_blanks("names", "jobs")
    if not (lost or names or jobs):
        raise click.UsageError("Missing --lost, --name or --job: say which permits.")
    broker = _common.existing_broker(url, grace=5.0)
    wanted = set(map(shown_id, jobs))
    found = [
        permit
        for name in _each(names)
        for key in _each(keys)
        for _, permit in permits.permits(broker, name, key)
        if (not wanted or shown_id(permit.job) in wanted) and (not lost or permits.is_lost(broker, permit))
    ]
    what = counted(len(found), "permit")
    if found and not yes:
        question = f"Free {what} at {broker.where()}? Jobs that still exist then run beyond their limit or order."
        _common.confirm(f"free {what}", question)
    permits.release(broker, found)
    _common.report(url, {"released": len(found)}, f"freed {what}", as_json=as_json)
