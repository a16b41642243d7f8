"""`leveret send`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from leveret._admin.queues.default_queue import DEFAULT_QUEUE
from leveret._base.durations import seconds_of
from leveret._options.idempotency import Once
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import sender_of
from leveret._tasks.spec import spec_of
from leveret.cli import _common
from leveret.cli._destination import app_of, queues_of

if TYPE_CHECKING:
    from datetime import datetime

    from leveret._jobs.job import Job
    from leveret._tasks.sender import Sender
    from leveret._tasks.task import Settings
    from leveret.app import App

__all__ = ["command", "job_line"]

_FOR_EVER = 86_400.0 * 36_500


def _seconds_to_wait(value: str | float) -> float:
    """Read the duration of --wait."""
    seconds = seconds_of(str(value))
    if seconds is not None and seconds <= _FOR_EVER:
        return seconds
    raise click.BadParameter(
        f"{value!r} is not a number of seconds or a duration, which may follow --wait. Put --wait last: "
        "leveret send TASK ARGS_JSON --wait, or write --wait 10."
    )


def _header(text: str) -> tuple[str, str]:
    """Read a value of --header."""
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise click.BadParameter(f"{text!r} is not a header: use NAME=TEXT, such as tenant=ann")
    return name, value


@click.command("send", epilog="Example: leveret send add '[2, 3]' --wait 10")
@click.argument("task", required=False)
@click.argument("arguments", required=False, metavar="[ARGS_JSON]")
@click.option(
    "--wait",
    type=_seconds_to_wait,
    is_flag=False,
    flag_value=_FOR_EVER,
    metavar="[DURATION]",
    help="Wait for the job's result, forever or up to DURATION, and print it.",
)
@click.option("--kwargs", metavar="JSON", help="Named arguments in addition to ARGS_JSON, as an object.")
@click.option(
    "--delay",
    type=_common.Seconds(0, 86_400 * 36_500),
    metavar="DURATION",
    help="Run the job after this time: 90s, 5m.",
)
@click.option(
    "--at",
    type=_common.point_in_time,
    metavar="TIME",
    help="Run the job at this time: 2026-03-29T09:00+02:00, or '2026-03-29T09:00 Europe/Berlin'.",
)
@click.option("--queue", help="The queue. Default: that of the task, or native.")
@click.option(
    "--app",
    "target",
    envvar="LEVERET_APP",
    metavar="MODULE:NAME",
    help="The app that has TASK. It decides the queue, the other settings, and the broker if there is no --url. "
    "Default: tasks:app, if there is a tasks.py in this directory.",
)
@_common.plain_url_option
@click.option(
    "--from",
    "source",
    metavar="FILE",
    help="Send a file of jobs, with one JSON object in each line; - is standard input.",
)
@click.option(
    "--max-retries", type=click.IntRange(0, 1_000_000), help="How often to retry the job if it fails. Default: 3."
)
@click.option("--no-results", is_flag=True, help="Do not store the result.")
@click.option(
    "--priority",
    type=_common.Word(["high", "normal", "low"]),
    help="Which of the queued jobs workers take first. Default: that of the task, or normal.",
)
@click.option(
    "--header",
    "headers",
    type=_header,
    multiple=True,
    metavar="NAME=TEXT",
    help="A value that travels with the job, such as tenant=ann; can be repeated.",
)
@click.option("--id", "id_", metavar="ID", help="The job's id, such as order-17. Default: Leveret makes one.")
@click.option(
    "--idempotency-key", metavar="KEY", help="Do not send the job if one of TASK was sent with this key before."
)
@click.option(
    "--idempotency-window",
    type=_common.Seconds(0, 86_400 * 36_500, min_open=True),
    metavar="DURATION",
    help="How long the key prevents another job. Default: a day.",
)
@click.option(
    "--unique-until",
    type=_common.Word(["start", "end"]),
    help="Do not send the job if the same one waits (start) or is not finished (end). It is the same by its key or, "
    "without a key, by its arguments.",
)
@click.option("--shards", type=click.IntRange(1, 256), help="Spread QUEUE over this number of the broker's queues.")
@_common.as_json
def command(
    task: str | None,
    arguments: str | None,
    source: str | None,
    url: str | None,
    target: str | None,
    queue: str | None,
    shards: int | None,
    delay: float | None,
    at: datetime | None,
    max_retries: int | None,
    no_results: bool,
    kwargs: str | None,
    wait: float | None,
    priority: str | None,
    headers: tuple[tuple[str, str], ...],
    id_: str | None,
    idempotency_key: str | None,
    idempotency_window: float | None,
    unique_until: str | None,
    as_json: bool,
) -> int:
    """Send a job of TASK, or a file of jobs.

    ARGS_JSON is an array of arguments, or an object of named arguments. The job is stored when the command returns.
    """
    from leveret import _core
    from leveret._tasks.task import Settings

    _core.check_queue_name(queue or DEFAULT_QUEUE)
    if task is None and source is None:
        raise click.UsageError("Missing TASK or --from FILE: give one of them.")
    if task is not None and source is not None:
        raise click.UsageError("TASK cannot be combined with --from: leave it out, because each line names its task.")
    given: dict[str, Any] = {
        "queue": queue,
        "shards": shards,
        "delay": delay,
        "at": at,
        "ignore_result": True if no_results else None,
        "priority": priority,
    }
    if source is not None:
        of_a_job = (wait, max_retries, arguments, kwargs, id_, idempotency_key, idempotency_window, unique_until)
        if headers or any(each is not None for each in of_a_job):
            raise click.UsageError(
                "--from cannot be combined with ARGS_JSON, --wait, --max-retries, --kwargs, --header, --id, "
                "--idempotency-key, --idempotency-window and --unique-until: they are for a single job."
            )
        from leveret.cli._send_file import send_file

        with _app(target, url, queue) as app:
            send_file(app, source, given, as_json=as_json)
        return 0
    if wait is not None and no_results:
        raise click.UsageError("--wait cannot be combined with --no-results.")
    assert task is not None  # noqa: S101 - one of the two was given
    claims = Once().changed(idempotency_key, idempotency_window, unique_until).claims
    line = _with_headers(job_line(task, arguments, max_retries, kwargs), dict(headers))
    given |= {
        "headers": dict(headers) or None,
        "id": id_,
        "max_retries": max_retries,
        "ignore_result": False if wait is not None else given["ignore_result"],
        "idempotency_key": idempotency_key,
        "idempotency_window": idempotency_window,
        "unique_until": unique_until,
    }
    app = _app(target, url, queue)
    known = app.load().get(task)
    if idempotency_window is not None and not claims and not (known and spec_of(known).settings.once):
        raise click.UsageError("--idempotency-window needs --idempotency-key or --unique-until.")
    with app:
        if known is None:
            given["queue"] = queue or queues_of(connection_of(app).client(), [task])[task]
        if known is None and id_ is None and not connection_of(app).middleware:
            job, jobs, sent_to = _send_line(app, task, line, Settings(DEFAULT_QUEUE).changed(**given))
        else:
            job, jobs, sent_to = _send_known(app, sender_of(app, task), line, given)
        _tell(app, job, jobs, sent_to, wait, as_json=as_json)
    return 0


def _app(target: str | None, url: str | None, queue: str | None) -> App:
    """Return the app that sends: the user's, or one without tasks."""
    from leveret.app import App

    return app_of(target, _common.url_given(url), queue) or App(_common.shared_url(url))


def _send_known(
    app: App, task: Sender[..., Any], line: bytes, given: dict[str, Any]
) -> tuple[Job[Any], int | None, str]:
    """Send a job as its task does.

    Returns:
        The job, how many were sent (0 if it was there already, None if the broker does not tell), and the queue.
    """
    import msgspec

    said = msgspec.json.decode(line)
    args, kwargs = tuple(said.get("args", ())), said.get("kwargs", {})
    spec, connection = spec_of(task.options(**given)), connection_of(app)
    settings, one, client = spec.settings, spec.prepared(args, kwargs), connection.client()
    sent = client.send(*one)
    jobs = None if one.envelope.chosen_id else sent[2]
    return connection.sends.job(connection, client, task.name, settings, Any, *sent), jobs, one.envelope.queue


def _send_line(app: App, task: str, line: bytes, settings: Settings) -> tuple[Job[Any], int | None, str]:
    """Send a job whose task has no declaration here. Return the same as `_send_known`."""
    claim = settings.once.claim_of_line(task, line) if settings.once and settings.once.claims else None
    connection = connection_of(app)
    client = connection.client()
    envelope = settings.envelope(claim=claim)
    settings = settings._replace(queue=envelope.queue)
    sent = client.send_line(line + b"\n", envelope)
    return connection.sends.job(connection, client, task, settings, Any, *sent), sent[2], settings.queue


def _tell(app: App, job: Job[Any], jobs: int | None, queue: str, wait: float | None, *, as_json: bool) -> None:
    """Print what was sent, and with --wait its result."""
    from leveret._types.encoding import spelled, to_builtins

    said: dict[str, Any] = {"url": app.url, "queue": queue, "jobs": jobs, "id": job.id}
    if wait is not None:
        try:
            said["result"] = spelled(to_builtins(job.result(None if wait == _FOR_EVER else wait)))[0]
        except KeyboardInterrupt:
            raise click.ClickException(f"interrupted, but the job was sent: see leveret jobs show {job.id}") from None
    if as_json:
        _common.emit(said)
    elif wait is None:
        print(_common.plain(job.id))
    else:
        print(_common.json_text(said["result"]))


def _with_headers(line: bytes, headers: dict[str, str]) -> bytes:
    """Return the line of a job with headers."""
    import msgspec

    return line[:-1] + b',"headers":' + msgspec.json.encode(headers) + b"}" if headers else line


def job_line(task: str, arguments: str | None, max_retries: int | None, kwargs: str | None = None) -> bytes:
    """Return the line of a job, checked as a worker will. The arguments' texts go through as they are."""
    import msgspec

    from leveret import _core

    fields = [b'"task":' + msgspec.json.encode(task)]
    if arguments is not None:
        compact = _compact(arguments, "ARGS_JSON", "'[7, 3]'")
        if compact[:1] not in {b"[", b"{"}:
            raise ValueError("ARGS_JSON must be an array of arguments, or an object of named arguments: '[7, 3]'")
        if compact[:1] == b"{" and kwargs is not None:
            raise ValueError("ARGS_JSON and --kwargs both have named arguments: put all of them into one")
        if compact not in {b"[]", b"{}"}:
            fields.append((b'"args":' if compact[:1] == b"[" else b'"kwargs":') + compact)
    if kwargs is not None:
        compact = _compact(kwargs, "--kwargs", "'{\"width\": 80}'")
        if compact[:1] != b"{":
            raise ValueError("--kwargs must be an object of named arguments: '{\"width\": 80}'")
        if compact != b"{}":
            fields.append(b'"kwargs":' + compact)
    fields.append(b'"retry_count":0')
    if max_retries is not None:
        fields.append(b'"max_retries":%d' % max_retries)
    line = b"{" + b",".join(fields) + b"}"
    refused = _core.check_line(line)
    if refused is not None:
        raise ValueError(f"cannot send the job: {refused[0]}: {refused[1]}")
    return line


def _compact(text: str, what: str, example: str) -> bytes:
    """Return a JSON text without white space between its tokens."""
    import msgspec

    try:
        return msgspec.json.format(text.encode("utf-8", "surrogateescape"), indent=-1)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise ValueError(f"{what} is not JSON: {error}; quote it for the shell: {example}") from None
