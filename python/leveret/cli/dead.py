"""`leveret dead`."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

import click

from leveret._admin.brokers import abilities
from leveret._admin.dead_jobs import Selection, dead_with_id, list_dead
from leveret._admin.losses import lost_dead_jobs
from leveret._admin.queues import check_name
from leveret._admin.search import Filter, Search
from leveret._base.config import KEYS
from leveret._base.job_ids import shown_id
from leveret.cli import _common, _search

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["command"]

_INDENT = 10


@click.group("dead", epilog="Example: leveret dead list --queue native --json")
def command() -> None:
    """List, show, replay and drop dead jobs: those that failed for good and are kept."""


_reason_option = click.option(
    "--reason", "reasons", multiple=True, metavar="REASON", help="Only jobs with this reason; can be repeated."
)


@command.command("list", epilog="Example: leveret dead list --queue native --limit 20 --json")
@_common.queue_options
@_reason_option
@_search.filter_options
@_common.url_option
@click.option(
    "--limit", type=click.IntRange(1, 1_000_000), default=1000, show_default=True, help="Jobs of each queue to list."
)
@_search.patience_option
@_common.as_json
def show_all(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    meant: Filter,
    reasons: tuple[str, ...],
    url: str | None,
    limit: int,
    patience: float,
    as_json: bool,
) -> None:
    """List the dead jobs of QUEUEs with their errors, oldest first.

    Without names, it lists those of all queues that `leveret queues` shows.
    """
    broker = _common.client(url, must_exist=True)
    meant = meant._replace(queues=[*names, *queues], reasons=reasons)
    search = Search(patience)
    jobs = list_dead(broker, meant, limit, search)
    if as_json:
        records = [job.as_json() for job in jobs]
        _common.emit({"url": _common.shown_url(url), "jobs": records, "left_out": _search.left_out(search)})
    elif not jobs:
        print(f"no {'' if meant.all else 'such '}dead jobs at {broker.where()}")
        if not meant.queues and not abilities(broker).lists_queues:
            print("searched default, native and the queues that workers read: name others, which RabbitMQ cannot list")
    else:
        rows = [[r.queue, shown_id(r.id), r.task, r.reason, len(r.attempts), _common.first_line(r.error)] for r in jobs]
        _common.print_table(["queue", "id", "task", "reason", "attempts", "error"], rows, title=broker.where())
    if not as_json:
        _search.say(search, limit)
    for text in lost_dead_jobs(broker, meant.queues):
        print(f"warning: {text}", file=sys.stderr)
    broker.close(1.0)


@command.command("show", epilog="Example: leveret dead show 01936c7a-0000-7000-8000-000000000000/1 --queue native")
@click.argument("job", callback=_common.job_ids)
@click.option("--queue", required=True, metavar="QUEUE", help="The queue of the job.")
@_common.url_option
@_common.as_json
def show(job: str, queue: str, url: str | None, as_json: bool) -> None:
    """Show a dead job with all its attempts."""
    from leveret.errors import NotFound

    broker = _common.client(url, must_exist=True)
    found = next(dead_with_id(broker, job, queue), None)
    where = broker.where()
    broker.close(1.0)
    if found is None:
        raise NotFound(
            f'cannot find the job "{job}" among the dead jobs of {queue} at {where}: see leveret dead list {queue}'
        )
    if as_json:
        _common.emit({"url": _common.shown_url(url), "job": found.as_json()})
        return
    print(f"{'id':<9} {_common.plain(shown_id(found.id))}")
    for name in ("task", "queue", "reason", "error"):
        print(f"{name:<9} {_common.plain_lines(getattr(found, name), _INDENT)}")
    for number, attempt in enumerate(found.attempts, 1):
        head = _common.plain(f"attempt {number:<2}{attempt.time}  {attempt.worker}")
        print(f"{head}  {_common.plain_lines(attempt.error, _INDENT)}")
    print(f"{'body':<9} {_common.plain(found.body.decode(errors='replace'))}")


def _change(
    verb: str,
    jobs: tuple[str, ...],
    queue: str,
    meant: Filter,
    every: bool,
    url: str | None,
    yes: bool,
    do: Callable[[Selection], int],
) -> tuple[int, int]:
    """Count the selected dead jobs, ask, and change them. Return how many were selected and how many changed."""
    from leveret.errors import NotFound

    _search.refuse_blanks()
    check_name(queue)
    meant = meant._replace(ids=jobs, queues=[queue])
    if every and not meant.all:
        raise click.UsageError("--all cannot be combined with JOBs or filters.")
    if not every and meant.all:
        raise click.UsageError("Missing JOBs: name some, add a filter such as --task, or add --all.")
    broker = _common.client(url, must_exist=True)
    found = Selection(broker, meant, every=every)
    named = len(set(jobs))
    # There is nothing to check or to ask first, which saves RabbitMQ a pass through the dead jobs.
    if yes and (named == 1 or (every and verb == "drop")) and (done := do(found)):
        broker.close(5.0)
        return done, done
    if missing := found.missing:
        raise NotFound(
            f"cannot find {len(missing)} of the {named} jobs among the dead jobs of {queue} at "
            f"{broker.where()} that fit the filters: see leveret dead list {queue}"
        )
    keys = KEYS["signing_keys"].variable
    if verb == "replay" and found.reasons & {"unsigned", "bad_signature"} and not os.environ.get(keys):
        print(
            "warning: workers have refused jobs among these for their signatures, and this command has no keys. "
            f"Workers with keys will refuse the replayed jobs as unsigned: set {keys}",
            file=sys.stderr,
        )
    count = f"{found.count:,} dead job{'s' * (found.count != 1)}"
    if found.count and not yes:
        _common.confirm(verb, f"{count} of {queue}", f"{verb.capitalize()} {count} of {queue} at {broker.where()}?")
    done = do(found)
    broker.close(5.0)
    return found.count, done


def _changes(function: Callable[..., None]) -> Callable[..., None]:
    """Add what `replay` and `drop` take."""
    for option in (
        _common.as_json,
        _common.url_option,
        click.option("--yes", is_flag=True, help="Do not ask for confirmation."),
        click.option("--all", "every", is_flag=True, help="All dead jobs of the queue."),
        _reason_option,
        _search.filter_options,
        click.option("--queue", required=True, metavar="QUEUE", help="The queue of the jobs."),
        click.argument("jobs", nargs=-1, metavar="[JOB]...", callback=_common.job_ids),
    ):
        function = option(function)
    return function


@command.command("replay", epilog="Example: leveret dead replay --queue native --reason exception --newer 1h --yes")
@_changes
def replay(
    jobs: tuple[str, ...],
    queue: str,
    meant: Filter,
    reasons: tuple[str, ...],
    every: bool,
    yes: bool,
    url: str | None,
    as_json: bool,
) -> None:
    """Run dead JOBs again, with all their retries. Their expiry does not count.

    It shows the number of jobs and asks first. Malformed jobs stay dead.
    """
    meant = meant._replace(reasons=reasons)
    count, done = _change("replay", jobs, queue, meant, every, url, yes, Selection.replay)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queue": queue, "matched": count, "replayed": done})
    else:
        stay = f"; {count - done:,} malformed ones stay dead" if done < count else ""
        print(f"{queue}: {done:,} job{'s' * (done != 1)} will run again{stay}")


@command.command("drop", epilog="Example: leveret dead drop --queue native --older 30d --yes")
@_changes
def drop(
    jobs: tuple[str, ...],
    queue: str,
    meant: Filter,
    reasons: tuple[str, ...],
    every: bool,
    yes: bool,
    url: str | None,
    as_json: bool,
) -> None:
    """Delete dead JOBs. This cannot be undone. It shows the number of jobs and asks first."""
    meant = meant._replace(reasons=reasons)
    count, done = _change("drop", jobs, queue, meant, every, url, yes, Selection.drop)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queue": queue, "matched": count, "dropped": done})
    else:
        print(f"{queue}: deleted {done:,} dead job{'s' * (done != 1)}")
