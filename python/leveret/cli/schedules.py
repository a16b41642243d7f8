"""`leveret schedules`."""

from __future__ import annotations

import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click
import msgspec

from leveret import _core
from leveret._base.durations import seconds_of
from leveret._tasks.cron import When, cron, every
from leveret._tasks.publishing import connection_of
from leveret._tasks.schedule import define, define_line
from leveret.app import App
from leveret.cli import _common
from leveret.schedules.control import Schedule, schedule_as_json, store
from leveret.schedules.troubles import troubles

if TYPE_CHECKING:
    from collections.abc import Generator
    from datetime import datetime


_MOST_ROWS = 500
_USAGE = 2
_LEAST_WORDS = 4
"""Words of a text that was meant as a cron expression."""


@contextmanager
def _app(url: str | None) -> Generator[App]:
    _common.client(url, must_exist=True).close(0)
    with App(_common.shared_url(url)) as app:
        yield app


@click.group("schedules", epilog="Example: leveret schedules list --json")
def command() -> None:
    """List and change periodic tasks while workers run."""


@command.command("list", epilog="Example: leveret schedules list --json")
@click.argument("text", default="")
@_common.url_option
@_common.as_json
def _list(text: str, url: str | None, as_json: bool) -> None:
    """Show schedules: when they are due, how the last run ended, and how often one was skipped.

    With TEXT only those whose names contain it.
    """
    with _app(url) as app:
        wrong = troubles(connection_of(app).client())
        found = [each for each in app.schedules.list() if text in each.name]
        if as_json:
            _common.emit({"url": app.url, "schedules": [schedule_as_json(each) for each in found], "troubles": wrong})
            return
        if not found and text:
            print(_common.plain(f"no schedule has {text} in its name"))
        elif not found:
            print("no schedules" if wrong else "no schedules: workers store those of their apps when they start")
        else:
            header = ["name", "task", "due", "next", "last", "outcome", "skipped"]
            show = _common.print_table if len(found) <= _MOST_ROWS else _print_quickly
            show(header, [_row(each) for each in found], title=app.url)
        for trouble in wrong:
            print(_common.plain(trouble))


def _print_quickly(header: list[str], rows: list[list[str | None]], *, title: str) -> None:
    """Print a table whose lines are as long as they need to be: a fitted one takes a second for 1,000 rows."""
    lines = [header, *([_common.cell_text(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    print(title)
    for line in lines:
        print("  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip())


def _row(schedule: Schedule) -> list[str | None]:
    def clock(time: datetime | None) -> str | None:
        return None if time is None else f"{time.astimezone():%Y-%m-%d %H:%M:%S}"

    left_out = ", ".join(f"{count:,} {reason}" for reason, count in schedule.left_out.items()) or None
    if left_out and schedule.why and schedule.why not in schedule.left_out:
        left_out += f" ({schedule.why})"
    following = "paused" if schedule.paused else clock(schedule.next)
    return [
        schedule.name,
        schedule.task,
        str(schedule.when),
        following,
        clock(schedule.last),
        schedule.last_state,
        left_out,
    ]


def _when(text: str, tz: str | None) -> When:
    """Read WHEN: a cron expression, or a time such as 20s."""
    text = text.strip()
    # A number alone may be meant as an hour, or as a field of a cron expression.
    found = seconds_of(text.removeprefix("every ")) if text[-1:].isalpha() else None
    if found is None and len(text.split()) < _LEAST_WORDS and not text.startswith("@") and ":" not in text:
        raise ValueError(
            f"invalid schedule {text!r}: write a cron expression, 9:00, or a time such as 20s, 5min, 2h or 1d"
        )
    if found is None:
        try:
            return cron(text, tz=tz or "UTC")
        except ValueError as error:  # its lines mark the place
            print(f"leveret schedules: {error}", file=sys.stderr)
            raise SystemExit(_USAGE) from None
    if tz is not None:
        raise ValueError("--tz belongs to a cron expression, not to equal distances")
    return every(seconds=found)


@command.command("add", epilog="Example: leveret schedules add reminders '0 9 * * mon-fri' remind '[\"all\"]'")
@click.argument("name")
@click.argument("when")
@click.argument("task")
@click.argument("arguments", required=False, metavar="[ARGS_JSON]")
@click.option("--tz", metavar="ZONE", help="The time zone of a cron expression: Europe/Berlin. Default: UTC.")
@click.option("--kwargs", metavar="JSON", help="Named arguments, in addition to ARGS_JSON: an object.")
@click.option("--queue", help="The queue to send to. Default: the task's own.")
@_common.app_option(help="The app that has TASK. Default: tasks:app, if there is a tasks.py here.")
@_common.url_option
@_common.as_json
def _add(
    name: str,
    when: str,
    task: str,
    arguments: str | None,
    tz: str | None,
    kwargs: str | None,
    queue: str | None,
    target: str | None,
    url: str | None,
    as_json: bool,
) -> None:
    """Add a schedule, or change the one that was added as NAME. It stays until it is removed.

    WHEN is a cron expression, a time of day such as 9:00, or the time between two runs: 20s, 5min, 2h, 1d.
    """
    from leveret.cli._destination import app_of, queues_of
    from leveret.cli.send import job_line

    due = _when(when, tz)
    line = job_line(task, arguments, None, kwargs)
    with app_of(target, _common.url_given(url), queue) or App(_common.shared_url(url)) as app:
        known: Any = app.load().get(task)
        if known is not None:
            job = msgspec.json.decode(line)
            made = known.options(queue=queue).args(*job.get("args", ()), **job.get("kwargs", {}))
            try:
                definition = define(name, due, made)
            except TypeError as error:  # the arguments of the user, not of a program
                raise ValueError(str(error)) from None
        else:
            queue = queue or queues_of(connection_of(app).client(), [task])[task]
            _core.check_queue_name(queue)
            definition = define_line(name, due, task, queue, line)
        store(app, definition)
        _tell(app, f"{name} is scheduled", {"name": name, "queue": definition.queue}, as_json=as_json)


def _tell(app: App, text: str, facts: dict[str, Any], *, as_json: bool) -> None:
    _common.print_result({"url": app.url, **facts}, _common.plain(text), as_json=as_json)


@command.command("remove", epilog="Example: leveret schedules remove reminders")
@click.argument("name")
@_common.url_option
@_common.as_json
def _remove(name: str, url: str | None, as_json: bool) -> None:
    """Remove a schedule that was added while workers ran."""
    with _app(url) as app:
        app.schedules.remove(name)
        _tell(app, f"{name} is removed", {"removed": name}, as_json=as_json)


@command.command("pause", epilog="Example: leveret schedules pause reminders")
@click.argument("name")
@_common.url_option
@_common.as_json
def _pause(name: str, url: str | None, as_json: bool) -> None:
    """Have a schedule send nothing until it is resumed, also after deployments."""
    with _app(url) as app:
        app.schedules.pause(name)
        _tell(app, f"{name} is paused; to go on: leveret schedules resume {name}", {"paused": name}, as_json=as_json)


@command.command("resume", epilog="Example: leveret schedules resume reminders")
@click.argument("name")
@_common.url_option
@_common.as_json
def _resume(name: str, url: str | None, as_json: bool) -> None:
    """Have a paused schedule go on with its next time."""
    with _app(url) as app:
        app.schedules.resume(name)
        _tell(app, f"{name} goes on", {"resumed": name}, as_json=as_json)


@command.command("run", epilog="Example: leveret schedules run reminders --at 2027-01-04T09:00+01:00")
@click.argument("name")
@click.option("--at", metavar="TIME", help="The time that the job is told to run for, to repeat a past run.")
@_common.url_option
@_common.as_json
def _run(name: str, at: str | None, url: str | None, as_json: bool) -> None:
    """Send a schedule's job now, and print its id."""
    with _app(url) as app:
        job = app.schedules.run(name, at=None if at is None else _common.point_in_time(at))
        _tell(app, job.id, {"id": job.id}, as_json=as_json)
