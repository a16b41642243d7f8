"""`leveret jobs`."""

from __future__ import annotations

import json
import math
import time
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click
import msgspec
from click.core import ParameterSource

from leveret._admin.actions.dead_jobs import Selection
from leveret._admin.jobs import lookup
from leveret._admin.jobs.search import Filter, Search, finished_jobs, list_jobs, unseen
from leveret._admin.jobs.steps import children_of, steps_of
from leveret._admin.jobs.stored import STATES, Job
from leveret._admin.queues.listing import check_name
from leveret._admin.wording import shortened
from leveret._base.durations import duration
from leveret._base.job_ids import shown_id
from leveret._jobs.job import place_of
from leveret._jobs.states import FINAL
from leveret.app import App
from leveret.cli import _acting, _common, _search
from leveret.cli._progress import interruption, long_action
from leveret.cli.dead import replayed
from leveret.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Iterator

    from leveret._core import Client

_SHOWN = 60
"""Characters of arguments in a table."""
_PAUSE = 0.5
"""Seconds between the tables of a search."""
_EXACT = 10
"""Shorter durations are shown with fractions of seconds."""
_FATES = {
    "cancelled": "cancelled",
    "asked": "workers are asked to stop it",
    "dead": "not cancelled, it has finished: dead; its unfinished children are cancelled",
}


@click.group("jobs", epilog="Example: leveret jobs list --queue native --state queued --json")
def command() -> None:
    """List, show, cancel, tell and erase jobs."""


for _each in _acting.COMMANDS:
    command.add_command(_each)


@command.command("list", epilog="Example: leveret jobs list native --state scheduled --limit 20 --json")
@_common.queue_options
@_common.url_option
@_common.state_option([*STATES, *FINAL])
@_search.filter_options
@click.option(
    "--version", type=click.IntRange(1), metavar="N", help="Only workflows that have begun with this version."
)
@_search.waits_for_option
@_common.limit_option(100, "Jobs of each queue to list.")
@_search.patience_option
@_common.as_json
def show_jobs(
    names: tuple[str, ...],
    queues: tuple[str, ...],
    url: str | None,
    states: tuple[str, ...],
    meant: Filter,
    version: int | None,
    waits_for: str | None,
    limit: int,
    patience: float,
    as_json: bool,
) -> None:
    """List the jobs of QUEUEs that are queued, scheduled, parked, running or dead.

    With --state or --contains it also lists finished jobs, newest first. --contains and --version search to the end,
    unless --patience is given.

    RabbitMQ can list only dead jobs, and parked and finished ones if it has a store.
    """
    broker = _common.existing_broker(url)
    is_default = click.get_current_context().get_parameter_source("patience") is ParameterSource.DEFAULT
    search = Search(math.inf if (meant.contains or version) and is_default else patience)
    meant = meant._replace(queues=[*names, *queues], states=states, version=version).waiting_for(waits_for)
    batches = _batches(broker, meant, limit, search)
    if as_json:
        jobs = [job.as_json() for found in batches for job in found]
        _common.emit({"url": _common.shown_url(url), "jobs": jobs, "left_out": _search.left_out(search)})
    else:
        title: str | None = broker.where()
        for found in filter(None, batches):
            _print_jobs(found, title, with_time=bool(meant.finished_states))
            title = None
        if title is not None:
            print(f"no {'' if meant.all else 'such '}jobs at {title}")
        _search.say(search, limit)
        for note in unseen(broker, meant) if meant.contains or version else ():
            print(note)


def _print_jobs(jobs: list[Job], title: str | None, *, with_time: bool) -> None:
    names = ["queue", "state", "id", "task", "retries", "arguments"]
    rows = [[job.queue, job.state, shown_id(job.id), job.task, job.retry_count, _short(job.arguments)] for job in jobs]
    if all(job.waits_for for job in jobs):
        names[1] = "parked for"
        rows = [[row[0], job.waits_for, *row[2:]] for row, job in zip(rows, jobs, strict=True)]
    if with_time:
        names.append("sent or ended")
        rows = [[*row, job.time and _time(job.time)] for row, job in zip(rows, jobs, strict=True)]
    _common.print_table(names, rows, title=title)


def _batches(broker: Client, meant: Filter, limit: int, search: Search) -> Iterator[list[Job]]:
    """Yield the matching jobs in lists, so that a long search shows what it has found so far."""
    shown = time.monotonic()
    found = list_jobs(broker, meant, limit, search)
    room = limit
    for job in finished_jobs(broker, meant, search):
        if job is None:
            if time.monotonic() - shown > _PAUSE:
                yield found
                found, shown = [], time.monotonic()
        elif room == 0:
            search.full("", "finished")
            break
        else:
            room -= 1
            found.append(job)
            search.found()
    yield found


@command.command("show", epilog="Example: leveret jobs show 01936c7a-0000-7000-8000-000000000000/1 --json")
@_common.job_argument
@_common.url_option
@_common.limit_option(20, "Show so many of the last steps, and of the first children of each.")
@_common.as_json
def show(job: str, url: str | None, limit: int, as_json: bool) -> None:
    """Show the state, arguments, times, result, progress, errors, steps and children of the job with the id JOB.

    On RabbitMQ it finds dead jobs only in the queues `default` and `native`.
    """
    broker = _common.existing_broker(url)
    details = lookup.find_job(broker, job)
    found = details.as_json()
    steps = {} if details.gate is None else _steps(broker, details.gate, limit)
    if as_json:
        _common.emit({"url": _common.shown_url(url), "job": found | steps})
        return
    width = max(map(len, found))
    for name, value in found.items():
        if value not in (None, [], {}):
            for shown, text in _readable(found, name, value):
                print(f"{shown:<{width}}  {_common.plain_lines(text, width + 2)}")
    if steps:
        _print_steps(steps["steps"], steps["steps_before"])


def _steps(broker: Client, gate: str, limit: int) -> dict[str, Any]:
    """Return the last steps of a job with their first children, as JSON."""
    page = steps_of(broker, gate, limit)
    steps = [step.as_json() for step in page.steps]
    for step in steps:
        if "group" in step:
            children = children_of(broker, step["group"]["id"], limit).children
            step["children"] = [child._replace(id=shown_id(child.id))._asdict() for child in children]
    return {"steps": steps, "steps_before": page.before}


def _print_steps(steps: list[dict[str, Any]], before: int) -> None:
    if before:
        print(f"{before:,} earlier steps are not shown: --limit shows more")
    if steps:
        rows = [[step["name"], step["kind"], _time(step["time"]), _outcome(step), _took(step, step)] for step in steps]
        _common.print_table(["step", "kind", "kept", "outcome", "took"], rows)
    for step in steps:
        if children := step.get("children"):
            rows = [
                [child["state"], child["id"], child["task"], child["queue"], _took(step, child)] for child in children
            ]
            _common.print_table(
                ["state", "id", "task", "queue", "took"], rows, title=f"children {_common.plain(step['name'])}"
            )
            if more := step["group"]["children"] - len(children):
                print(f"{more:,} more children are not shown: --limit shows more")


def _took(step: dict[str, Any], part: dict[str, Any]) -> str:
    """Return the time from a step's begin to its end, or to that of one of its children."""
    if not (step["began"] and part["ended"]):
        return ""
    seconds = max(0, part["ended"] - step["began"]) / 1000
    return f"{seconds:.2g} s" if seconds < _EXACT else duration(seconds)


def _outcome(step: dict[str, Any]) -> str:
    if group := step.get("group"):
        return f"{group['ended']:,} of {group['children']:,} ended, {group['failed']:,} failed"
    if "result" in step:
        return _short(step["result"])
    return f"until {_time(step['until'])}" if step.get("until") else "timed out" if "timed_out" in step else ""


def _time(milliseconds: int) -> str:
    return f"{datetime.fromtimestamp(milliseconds / 1000).astimezone():%Y-%m-%d %H:%M:%S %Z}"


def _readable(job: dict[str, Any], name: str, value: Any) -> Iterator[tuple[str, str]]:
    """Give a field of a job for people: lines with names."""
    if name in {"time", "due", "sent", "started", "finished", "parked_since"}:
        yield {"time": "died" if job["state"] == "dead" else "sent"}.get(name, name), _time(value)
    elif name == "id":
        yield name, shown_id(value)
    elif name == "progress":
        share = "" if value.get("progress") is None else f"{value['progress']:.0%}"
        yield name, ", ".join(filter(None, [share, value.get("text")]))
    elif name == "errors":
        for number, attempt in enumerate(value, 1):
            # A dead job has the last error as a field of its own.
            error = str(attempt.get("error") or "")
            told = error if number == len(value) and not job.get("error") else _common.first_line(error)
            yield f"attempt {number}", f"{attempt.get('time')}  {attempt.get('worker')}  {told}"
    else:
        yield name, value if isinstance(value, str) else _common.json_text(value)


@command.command("why", epilog="Example: leveret jobs why 01936c7a-0000-7000-8000-000000000000/1")
@_common.job_argument
@click.option("--queue", metavar="QUEUE", help="The queue of the job. RabbitMQ can tell more about it then.")
@_common.url_option
@_common.as_json
def tell_why(job: str, queue: str | None, url: str | None, as_json: bool) -> None:
    """Say why the job with the id JOB waits or did not run, and what to do about it."""
    from leveret._admin.jobs.diagnose import why

    reason = why(_common.existing_broker(url), job, queue)
    _common.report(url, {"job": job, "why": reason}, reason or "It has succeeded.", as_json=as_json)


@command.command("cancel", epilog="Example: leveret jobs cancel 01936c7a-0000-7000-8000-000000000000/1")
@click.argument("jobs", nargs=-1, required=True, metavar="JOB...", callback=_common.job_ids)
@click.option("--terminate", is_flag=True, help="Interrupt the job's handler, and kill its process 5 seconds later.")
@_common.url_option
@_common.as_json
def cancel(jobs: tuple[str, ...], terminate: bool, url: str | None, as_json: bool) -> None:
    """Cancel the jobs with the ids JOB.

    Jobs that have not started do not run any more. Running jobs are asked to stop: their handlers see
    `current_job().cancelled`. The unfinished children of a job are cancelled with it.

    On RabbitMQ without a results store, add /1 to an id that your application chose: order-17/1.
    """
    _search.refuse_blanks()
    broker = _common.existing_broker(url, grace=5.0)
    with long_action(url, {"jobs": {}}, as_json=as_json) as action:
        ended = action.change(
            "cancelling", None, lambda: lookup.cancel(broker, jobs, terminate=terminate, progress=action.progress)
        )
    outcomes = {
        job: "cancelled" if now else lookup.final_state(broker, job) or "asked"
        for job, now in zip(jobs, ended, strict=True)
    }
    if as_json:
        _common.emit({"url": _common.shown_url(url), "jobs": outcomes})
    else:
        for job, outcome in outcomes.items():
            print(_common.plain(f"{job}: {_FATES.get(outcome, f'not cancelled, it has finished: {outcome}')}"))


@command.command("tell", epilog="Example: leveret jobs tell split-17 approved true")
@_common.job_argument
@click.argument("name", metavar="NAME")
@click.argument("value", metavar="VALUE")
@_common.url_option
@_common.as_json
def tell(job: str, name: str, value: str, url: str | None, as_json: bool) -> None:
    """Give the job with the id JOB a value, which its handler gets from `receive(NAME)`.

    VALUE is JSON: true, 17, '"yes"'. It is kept if the job does not wait yet. The first value of a name wins. If
    the job waits already, a value of another type is refused.
    """
    from leveret._jobs.telling import tell_typed

    try:
        told = msgspec.json.decode(value)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise click.UsageError(f"VALUE is not JSON: {error}. Write a text with its quotes: '\"yes\"'.") from None
    _common.client(url, must_exist=True).close(0)
    with App(_common.shared_url(url)) as app:
        if not tell_typed(*place_of(app.job(job)), name, told):
            why = "it has finished, or its wait has another value or has timed out"
            raise NotFound(f"cannot tell the job {job}: {why}; see leveret jobs show {job}")
    _common.report(url, {"job": job, "name": name}, f"{job}: told {name}", as_json=as_json)


@command.command("retry", hidden=True, epilog="Example: leveret jobs retry --queue native --all")
@click.argument("jobs", nargs=-1, metavar="[JOB]...", callback=_common.job_ids)
@click.option("--queue", required=True, metavar="QUEUE", help="The queue of the jobs.")
@click.option("--all", "every", is_flag=True, help="All dead jobs of the queue.")
@_common.url_option
@_common.as_json
def retry(jobs: tuple[str, ...], queue: str, every: bool, url: str | None, as_json: bool) -> None:
    """Replay the dead jobs with the ids JOB, as `leveret dead replay --yes` does."""
    _search.refuse_blanks()
    check_name(queue)
    if jobs and every:
        raise click.UsageError("--all cannot be combined with JOBs.")
    if not jobs and not every:
        raise click.UsageError("Missing JOBs: name some, or add --all.")
    broker = _common.existing_broker(url, grace=5.0)
    wanted = set(jobs)
    with long_action(url, {"queue": queue, "retried": 0, "succeeded": 0}, as_json=as_json) as action:
        found = Selection(broker, Filter(queues=[queue], ids=jobs), action, every=every)
        number, left_out = found.run_again(), len(found.had_succeeded) + len(found.id_taken)
        line, facts = replayed(queue, number, found)
        _common.report(url, {"queue": queue, "retried": number, **facts, **interruption(action)}, line, as_json=as_json)
    if number + left_out < len(wanted):
        raise NotFound(
            f"cannot find {len(wanted) - number - left_out} of the {len(wanted)} jobs among the dead jobs of {queue} "
            f"at {broker.where()} that can run again: see leveret dead list {queue}"
        )


def _short(arguments: Any) -> str:
    """Return arguments for a table."""
    return shortened(json.dumps(arguments, ensure_ascii=False), _SHOWN)
