"""`leveret dead`."""

from __future__ import annotations

import os
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from leveret._admin.actions.dead_jobs import Selection, dead_with_id, list_dead
from leveret._admin.jobs.search import Filter, Search
from leveret._admin.queues.listing import check_name
from leveret._admin.queues.losses import lost_dead_jobs
from leveret._admin.wording import counted, first_of
from leveret._base.config import KEYS
from leveret._base.job_ids import shown_id
from leveret.cli import _common, _search
from leveret.cli._progress import interruption, long_action
from leveret.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from leveret._base.long_action import LongAction


_INDENT = 10
_SHOWN = 5
"""Ids in a report."""


@click.group("dead", epilog="Example: leveret dead list --queue native --json")
def command() -> None:
    """List, show, replay, drop or mark as done the jobs that failed for good and are kept."""


_reason_option = click.option(
    "--reason", "reasons", multiple=True, metavar="REASON", help="Only jobs with this reason; can be repeated."
)


@command.command("list", epilog="Example: leveret dead list --queue native --limit 20 --json")
@_common.queue_options
@_reason_option
@_search.filter_options
@_common.url_option
@_common.limit_option(1000, "Jobs of each queue to list.")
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
    broker = _common.existing_broker(url)
    meant = meant._replace(queues=[*names, *queues], reasons=reasons)
    search = Search(patience)
    jobs = list_dead(broker, meant, limit, search)
    if as_json:
        records = [job.as_json() for job in jobs]
        _common.emit({"url": _common.shown_url(url), "jobs": records, "left_out": _search.left_out(search)})
    elif not jobs:
        print(f"no {'' if meant.all else 'such '}dead jobs at {broker.where()}")
        if not meant.queues and not broker.abilities().lists_queues:
            print("searched default, native and the queues that workers read: name others, which RabbitMQ cannot list")
    else:
        rows = [[r.queue, shown_id(r.id), r.task, r.reason, len(r.attempts), _common.first_line(r.error)] for r in jobs]
        _common.print_table(["queue", "id", "task", "reason", "attempts", "error"], rows, title=broker.where())
    if not as_json:
        _search.say(search, limit)
    for text in lost_dead_jobs(broker, meant.queues):
        print(f"warning: {text}", file=sys.stderr)


@command.command("show", epilog="Example: leveret dead show 01936c7a-0000-7000-8000-000000000000/1 --queue native")
@click.argument("job", callback=_common.job_ids)
@click.option("--queue", required=True, metavar="QUEUE", help="The queue of the job.")
@_common.url_option
@_common.as_json
def show(job: str, queue: str, url: str | None, as_json: bool) -> None:
    """Show a dead job with all its attempts."""
    broker = _common.existing_broker(url)
    found = next(dead_with_id(broker, job, queue), None)
    if found is None:
        raise NotFound(
            f'cannot find the job "{job}" among the dead jobs of {queue} at {broker.where()}: '
            f"see leveret dead list {queue}"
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
    print(f"{'body':<9} {_common.plain(found.shortened().body.decode(errors='replace'))}")


class _Chosen(Selection):
    """The dead jobs that `replay`, `drop` or `done` is to change."""

    def __init__(self, given: dict[str, Any], action: LongAction) -> None:
        """Check the options of `_changes`, and open the broker. The jobs are not read yet."""
        self._given = given
        self.queue: str = given["queue"]
        self.named = len(set(given["jobs"]))
        """How many were chosen by their ids."""
        _search.refuse_blanks()
        check_name(self.queue)
        meant: Filter = given["meant"]._replace(ids=given["jobs"], queues=[self.queue], reasons=given["reasons"])
        if given["every"] and not meant.all:
            raise click.UsageError("--all cannot be combined with JOBs or filters.")
        if not given["every"] and meant.all:
            raise click.UsageError("Missing JOBs: name some, add a filter such as --task, or add --all.")
        broker = _common.existing_broker(given["url"], grace=5.0)
        super().__init__(broker, meant, action, every=given["every"], with_children=given.get("with_children", False))

    def check_named(self) -> None:
        """Read the jobs. Raises NotFound unless all that are named are among them."""
        if missing := self.missing:
            raise NotFound(
                f"cannot find {len(missing)} of the {self.named} jobs among the dead jobs of {self.queue} at "
                f"{self._client.where()} that fit the filters: see leveret dead list {self.queue}"
            )

    def confirm(self, verb: str, then: str = "") -> None:
        if self.count and not self._given["yes"]:
            jobs = f"{counted(self.count, 'dead job')} of {self.queue}{then}"
            _common.confirm(f"{verb} {jobs}", f"{verb.capitalize()} {jobs} at {self._client.where()}?")

    def report(self, line: str, **counts: object) -> None:
        """Print what was done."""
        facts = {"queue": self.queue, **counts, **interruption(self.action)}
        _common.report(self._given["url"], facts, line, as_json=self._given["as_json"])

    def staying(self, count: int) -> str:
        """Return what a report says of the jobs that a change has left dead without another reason."""
        return f"; {count:,} malformed ones stay dead" if count > 0 and not self.action.stopped else ""


@contextmanager
def _chosen(given: dict[str, Any], *counts: str) -> Generator[_Chosen]:
    """Yield the jobs of a command with these `counts` in its JSON. Then raise ValueError if some were undecided."""
    nothing = {"queue": given["queue"], **dict.fromkeys(("matched", *counts), 0)}
    with long_action(given["url"], nothing, as_json=given["as_json"]) as action:
        found = _Chosen(given, action)
        yield found
    _search.check_decided(found.undecided)


def replayed(queue: str, count: int, found: Selection) -> tuple[str, dict[str, object]]:
    """Return the line that reports a replay, and what --json says of the jobs that do not run."""
    line = f"{queue}: {counted(count, 'job')} will run again"
    facts: dict[str, object] = {"succeeded": len(found.had_succeeded)}
    if found.had_succeeded:
        line += f"; left out {len(found.had_succeeded):,} that had succeeded"
    if ids := [*map(shown_id, found.id_taken)]:
        facts["id_taken"] = ids
        line += (
            f"; left {len(ids):,} dead, because another job with the same id is unfinished or has succeeded "
            f"({first_of(ids, _SHOWN)}): see leveret jobs show ID, and drop the dead job if it is not needed"
        )
    return line, facts


def _changes(function: Callable[..., None]) -> Callable[..., None]:
    """Add what `replay`, `drop` and `done` take."""
    for option in (
        _common.as_json,
        _common.url_option,
        _common.yes_option,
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
@click.option("--with-children", is_flag=True, help="First replay the dead children for which they wait, in any queue.")
def replay(**given: Any) -> None:
    """Run dead JOBs again, with all their retries. They run even if they have expired.

    It shows the number of jobs and asks first. A job whose success is stored is left out. Malformed jobs stay dead.
    So does a job with a chosen id, while another job with that id is unfinished or its later success is stored.
    """
    with _chosen(given, "replayed", "succeeded") as found:
        # With nothing to check or to ask first, RabbitMQ saves a pass through the dead jobs.
        done = found.run_again() if given["yes"] and found.named == 1 else 0
        count = done + len(found.had_succeeded) + len(found.id_taken)
        if not count and not found.action.stopped:
            found.check_named()
            keys = KEYS["signing_keys"].variable
            if found.reasons & {"unsigned", "bad_signature"} and not os.environ.get(keys):
                print(
                    "warning: workers have refused jobs among these for their signatures, and this command has no "
                    f"keys. Workers with keys will refuse the replayed jobs as unsigned: set {keys}",
                    file=sys.stderr,
                )
            if passed := found.count_passed_children():
                print(
                    f"warning: for {passed:,} of these jobs, the parent has gone on without them, and will neither "
                    "use nor undo what they do. To leave them out, choose jobs by --task or by id",
                    file=sys.stderr,
                )
            children = ", ".join(f"{n:,} of {task} ({reason})" for (task, reason), n in found.added_children.items())
            found.confirm("replay", children and f", among them these children: {_common.plain(children)},")
            count, done = found.count, found.run_again()
        line, facts = replayed(found.queue, done, found)
        malformed = count - done - len(found.had_succeeded) - len(found.id_taken)
        found.report(line + found.staying(malformed), matched=count, replayed=done, **facts)


@command.command("done", epilog="Example: leveret dead done order-17 --queue payments --result '\"paid\"'")
@_changes
@click.option("--result", default="null", metavar="JSON", help="The result of the jobs. Default: null.")
@_common.app_option(help="The app whose tasks the result must fit. Default: tasks:app, if there is a tasks.py here.")
def mark_done(result: str, target: str | None, **given: Any) -> None:
    """Mark dead JOBs as done: they count as succeeded, and do not run again.

    Use it for work that was finished in another way, such as a payment that did go through. Their senders get the
    result, and parents that still wait go on. A parent that has died needs a replay. It shows the number of jobs and
    asks first.
    """
    from leveret._admin.actions.marking import result_from_json
    from leveret._programs.loading import default_app, load_app

    with _chosen(given, "done") as found:
        found.check_named()
        target = target or default_app()
        tasks: dict[str, Any] = {} if target is None else load_app(target).load()
        checked = result_from_json(result, found.tasks, tasks)
        if unknown := ", ".join(sorted(filter(None, found.tasks.difference(tasks)))):
            print(
                _common.plain(f"warning: cannot check the result for {unknown}: name its app by --app"), file=sys.stderr
            )
        found.confirm("mark", " as done")
        done = found.mark_done(checked)
        line = f"{found.queue}: marked {counted(done, 'job')} as done{found.staying(found.count - done)}"
        found.report(line, matched=found.count, done=done)


@command.command("drop", epilog="Example: leveret dead drop --queue native --older 30d --yes")
@_changes
def drop(**given: Any) -> None:
    """Delete dead JOBs. This cannot be undone. It shows the number of jobs and asks first."""
    with _chosen(given, "dropped") as found:
        count = done = found.drop() if given["yes"] and (given["every"] or found.named == 1) else 0  # as in `replay`
        if not done and not found.action.stopped:
            found.check_named()
            found.confirm("drop")
            count, done = found.count, found.drop()
        found.report(f"{found.queue}: deleted {counted(done, 'dead job')}", matched=count, dropped=done)
