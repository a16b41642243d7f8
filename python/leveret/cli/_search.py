"""What the commands that search for jobs share: an option, and what they print of a search that ended early."""

from __future__ import annotations

import sys
import time
from contextlib import redirect_stdout
from functools import wraps
from typing import TYPE_CHECKING, Any

import click

from leveret._admin.jobs.calls import is_named
from leveret._admin.jobs.job_filter import undecided_text
from leveret._admin.jobs.search import Filter, Search
from leveret._base import config
from leveret._base.durations import seconds_of
from leveret.cli import _common
from leveret.errors import Error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


patience_option = click.option(
    "--patience",
    type=_common.Seconds(0.0, 86_400.0),
    default=1.0,
    show_default=True,
    metavar="DURATION",
    help="Stop the search when it has found nothing for this time.",
)
waits_for_option = click.option(
    "--waits-for",
    metavar="WHAT",
    help="Only parked jobs that wait for this: answer, children, sleep, limit, or with a name, as in answer:approved.",
)


def _ago(_context: click.Context, parameter: click.Parameter, value: str | None) -> int | None:
    """Read a duration; return when that was, in milliseconds since 1970."""
    if value is None:
        return None
    seconds, now = seconds_of(value), time.time()
    if seconds is None:
        raise click.BadParameter(f"{value!r} is not a duration: use 90s, 15m, 2h or 3d", param=parameter)
    return round(max(0.0, now - seconds) * 1000)


def known_tasks(target: str | None, needed_for: str = "the names of positional arguments") -> dict[str, Any]:
    """Return the tasks of an app, by default of that which `leveret worker` would run here."""
    from leveret._programs.loading import default_app, load_app

    target = target or config.lookup("app").value or default_app()
    try:
        with redirect_stdout(sys.stderr):
            return load_app(target).load() if target else {}
    except (Error, ImportError, TypeError, ValueError) as error:
        why = _common.plain(" ".join(str(error).split()))
        print(f"warning: {needed_for} are unknown: {why}", file=sys.stderr)
        return {}


def check_decided(undecided: Sequence[str]) -> None:
    """Raise ValueError if a command has left jobs alone because they only may match."""
    if undecided:
        raise ValueError(undecided_text(undecided, "set LEVERET_APP=MODULE:NAME to the app that has their tasks"))


def filter_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that say which jobs are meant. The command gets them as `meant`."""

    @wraps(function)
    def command(*args: Any, **given: Any) -> Any:
        meant = Filter(**{name: given.pop(name) for name in ("tasks", "contains", "error", "older", "newer")})
        if is_named(meant.contains):
            given["url"] = config.url(given["url"])  # the import may change the environment
            meant = meant._replace(known=known_tasks(given.get("target")))
        return function(*args, meant=meant, **given)

    for option in (
        click.option(
            "--newer",
            metavar="DURATION",
            callback=_ago,
            help="Only jobs that finished within DURATION; unfinished ones count from their send.",
        ),
        click.option(
            "--older",
            metavar="DURATION",
            callback=_ago,
            help="Only jobs that finished, or else were sent, more than DURATION ago: 90s, 15m, 2h, 3d.",
        ),
        click.option("--error", default="", metavar="TEXT", help="Only jobs whose last error has this text."),
        click.option(
            "--contains", default="", metavar="TEXT", help="Only jobs whose arguments have this text, or NAME=VALUE."
        ),
        click.option("--task", "tasks", multiple=True, metavar="TASK", help="Only jobs of this task; can be repeated."),
    ):
        command = option(command)
    return command


def refuse_blanks() -> None:
    """Refuse an empty id, queue or filter, in a command that changes jobs."""
    _common.refuse_blanks("jobs", "names", "queue", "queues", "tasks", "reasons", "contains", "error")


def left_out(search: Search) -> list[dict[str, Any]]:
    """Return what a search left out, for --json."""
    return [left._asdict() for left in search.left_out]


def say(search: Search, limit: int) -> None:
    """Print what a search left out."""
    for left in search.left_out:
        if left.reason == "limit" and not left.queue:
            print(f"there are more than these {limit:,} finished jobs: --limit shows more")
        elif left.reason == "limit":
            print(f"{left.queue} has more than these {limit:,} jobs: --limit shows more")
        else:
            print(
                f"{left.queue and f'{left.queue}: '}stopped after {left.searched}, because nothing was found for "
                f"{search.patience:g} s: --patience searches longer"
            )
