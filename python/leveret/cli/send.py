"""`leveret send`."""

from __future__ import annotations

import codecs
import contextlib
import os
import shutil
import stat
import sys
import tempfile
from datetime import datetime
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

import click

from leveret._base.config import encoding_of
from leveret._options.idempotency import Once
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import sender_of
from leveret._tasks.spec import spec_of
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from leveret._core import Client
    from leveret._jobs.job import Job
    from leveret._tasks.sender import Sender
    from leveret._tasks.task import Settings
    from leveret.app import App

__all__ = ["app_of", "command", "point_in_time", "queue_of"]

_BLOCK = 1 << 20
_LONGEST_LINE = 1 << 20
_DEFAULT_QUEUE = "native"
_FOR_EVER = 86_400.0 * 36_500


def _seconds_to_wait(value: str | float) -> float:
    """Read the seconds of --wait."""
    with contextlib.suppress(ValueError):
        if 0 <= float(value) <= _FOR_EVER:
            return float(value)
    raise click.BadParameter(
        f"{value!r} is not a number of seconds, which may follow --wait. Put --wait last: "
        "leveret send TASK ARGS_JSON --wait, or write --wait 10."
    )


def _header(text: str) -> tuple[str, str]:
    """Read a value of --header."""
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise click.BadParameter(f"{text!r} is not a header: use NAME=TEXT, such as tenant=ann")
    return name, value


def point_in_time(text: str | datetime) -> datetime:
    """Read the time of --at."""
    if isinstance(text, datetime):
        return text
    words = text.strip().rsplit(" ", 1)
    zone = words.pop() if len(words) > 1 and not words[-1][:1].isdigit() else None
    try:
        found = datetime.fromisoformat(" ".join(words))
        if zone is not None and found.tzinfo is None:
            found = found.replace(tzinfo=ZoneInfo(zone))
    except (ValueError, OSError, KeyError):
        raise click.BadParameter(f"{text!r} is not a time: use 2026-03-29T09:00+02:00") from None
    if found.tzinfo is None:
        raise click.BadParameter(f"{text!r} has no time zone: use {text}+02:00, {text}Z, or '{text} Europe/Berlin'")
    return found


@click.command("send", epilog="Example: leveret send add '[2, 3]' --wait 10")
@click.argument("task", required=False)
@click.argument("arguments", required=False, metavar="[ARGS_JSON]")
@click.option(
    "--wait",
    type=_seconds_to_wait,
    is_flag=False,
    flag_value=_FOR_EVER,
    metavar="[SECONDS]",
    help="Wait for the job's result, forever or up to SECONDS, and print it.",
)
@click.option("--kwargs", metavar="JSON", help="Named arguments in addition to ARGS_JSON, as an object.")
@click.option(
    "--delay", type=_common.Seconds(0, 86_400 * 36_500), metavar="SECONDS", help="Run the job after this time."
)
@click.option(
    "--at",
    type=point_in_time,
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
@_common.url_option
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
    type=click.Choice(["high", "normal", "low"]),
    help="Which of the waiting jobs workers take first. Default: that of the task, or normal.",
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
    metavar="SECONDS",
    help="How long the key prevents another job. Default: a day.",
)
@click.option(
    "--unique-until",
    type=click.Choice(["start", "end"]),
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

    _core.check_queue_name(queue or _DEFAULT_QUEUE)
    if (task is None) == (source is None):
        raise click.UsageError("Missing TASK or --from FILE: give one of them.")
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
        return _send_file(source, url, Settings(_DEFAULT_QUEUE).changed(**given).timed(), as_json=as_json)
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
    named = click.get_current_context().get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE
    app = app_of(target, url if named else None, look=queue is None)
    known = None if app is None else app.load().get(task)
    if idempotency_window is not None and not claims and not (known and spec_of(known).settings.once):
        raise click.UsageError("--idempotency-window needs --idempotency-key or --unique-until.")
    if app is None:
        from leveret.app import App

        app = App(_common.shared_url(url))
    with app:
        if known is None:
            given["queue"] = queue or queue_of(connection_of(app).client(), task)
        if known is None and id_ is None and not connection_of(app).middleware:
            job, jobs, sent_to = _send_line(app, task, line, Settings(_DEFAULT_QUEUE).changed(**given))
        else:
            job, jobs, sent_to = _send_known(app, sender_of(app, task), line, given)
        _tell(app, job, jobs, sent_to, wait, as_json=as_json)
    return 0


def app_of(target: str | None, url: str | None, *, look: bool) -> App | None:
    """Return the app that may have the task. None if no app is named and there is no tasks.py here.

    Args:
        target: The value of --app.
        url: The value of --url, which overrides the app's URL.
        look: Whether to search for an app if none is named.
    """
    if target is None:
        file = Path("tasks.py")
        if not look or not file.is_file() or b"leveret" not in file.read_bytes():
            return None
        target = "tasks:app"
    from leveret._programs.loading import load_app

    app = load_app(target)
    if url is not None:
        connection_of(app).send_to(_common.shared_url(url))
    else:
        _common.shared_url(connection_of(app).broker_url())
    return app


def queue_of(broker: Client, task: str) -> str:
    """Return the queue of a task that no local app has: the one its workers report, or else the C++ tasks' queue.

    Raises:
        ValueError: If these workers take jobs of several queues.
    """
    from leveret._admin.workers import workers

    queues: set[str] = set()
    with contextlib.suppress(Exception):  # only a hint; the send itself reports errors of the broker
        queues = {queue for worker in workers(broker) if worker.has_task(task) for queue in worker.queues}
    if _DEFAULT_QUEUE in queues:
        return _DEFAULT_QUEUE
    if len(queues) > 1:
        raise ValueError(
            f'cannot choose a queue for "{task}": its workers read {", ".join(sorted(queues))}; name one by --queue, '
            "or the task's app by --app MODULE:NAME"
        )
    if queues:
        return queues.pop()
    command = click.get_current_context().command_path
    print(
        f'{command}: no running worker has a task "{task}": the job goes to the queue {_DEFAULT_QUEUE}, that of C++ '
        "tasks; name another by --queue, or the task's app by --app MODULE:NAME",
        file=sys.stderr,
    )
    return _DEFAULT_QUEUE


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
    sent = client.send(
        one.writer,
        one.args,
        one.kwargs,
        one.queue,
        one.delay_ms,
        settings.want_results,
        one.claim,
        one.shards,
        one.fields,
        one.chosen_id,
    )
    jobs = None if one.chosen_id else sent[2]
    return connection.sends.job(connection, client, task.name, settings, Any, *sent), jobs, one.queue


def _send_line(app: App, task: str, line: bytes, settings: Settings) -> tuple[Job[Any], int | None, str]:
    """Send a job whose task has no declaration here. Return the same as `_send_known`."""
    settings = settings.timed()
    claim = settings.once.claim_of_line(task, line) if settings.once and settings.once.claims else None
    connection = connection_of(app)
    client = connection.client()
    sent = client.send_line(
        line + b"\n", settings.queue, settings.delay_ms, settings.want_results, claim, settings.shards
    )
    return connection.sends.job(connection, client, task, settings, Any, *sent), sent[2], settings.queue


def _tell(app: App, job: Job[Any], jobs: int | None, queue: str, wait: float | None, *, as_json: bool) -> None:
    """Print what was sent, and with --wait its result."""
    from leveret._types.encoding import to_builtins

    said: dict[str, Any] = {"url": app.url, "queue": queue, "jobs": jobs, "id": job.id}
    if wait is not None:
        try:
            said["result"] = to_builtins(job.result(None if wait == _FOR_EVER else wait))
        except KeyboardInterrupt:
            raise click.ClickException(f"interrupted, but the job was sent: see leveret jobs show {job.id}") from None
    if as_json:
        _common.emit(said)
    elif wait is None:
        print(job.id)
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


def _send_file(source: str, url: str | None, settings: Settings, *, as_json: bool) -> int:
    from leveret import _core

    url = _common.shared_url(url)
    with _opened(source) as file:
        begin, end = file.tell(), _end_of_text(file)
        jobs = sum(number for _, number in blocks(file, source, end))
        client = _core.Client(url, _common.PUBLISH_DEADLINE, _common.BATCH_BYTES)
        file.seek(begin)
        messages, failed = client.send_blocks(
            blocks(file, source, end), settings.queue, settings.delay_ms, settings.want_results, settings.shards
        )
        sent = sum(number for _, number in messages)
        where = client.where()
        client.close(_common.PUBLISH_DEADLINE)
    if failed is not None:
        raise click.ClickException(f"{failed}; the first {sent} of {jobs} jobs were sent: go on from line {sent + 1}")
    if as_json:
        _common.emit({"url": _common.shown_url(url), "queue": settings.queue, "jobs": sent, "messages": len(messages)})
    else:
        print(f"sent {sent:,} job{'s' * (sent != 1)} to {settings.queue} at {where}")
    return 0


def _opened(source: str) -> IO[bytes]:
    """Open the source at its first line. It is read twice.

    A file is read as it is; standard input, pipes and what is in UTF-16 by way of a temporary file.
    """
    if source == "-":
        if sys.stdin.isatty():
            print("leveret send: type one job in each line, and press Ctrl-D at the end", file=sys.stderr)
        given: IO[bytes] = sys.stdin.buffer
    else:
        path = Path(source)
        try:
            given = path.open("rb")
        except OSError as error:
            raise ValueError(f"cannot read {source}: {error.strerror}") from None
    file = given
    if source == "-" or not stat.S_ISREG(os.fstat(given.fileno()).st_mode):
        file = _spooled(lambda spool: shutil.copyfileobj(given, spool, _BLOCK))
    start = file.read(4)
    encoding = encoding_of(start)
    file.seek(len(codecs.BOM_UTF8) if start.startswith(codecs.BOM_UTF8) else 0)
    if encoding == "utf-8":
        return file
    text = codecs.getreader(encoding)(file)
    try:
        return _spooled(lambda spool: spool.writelines(block.encode() for block in iter(lambda: text.read(_BLOCK), "")))
    except UnicodeError as error:
        raise ValueError(f"cannot read {source} as {encoding}: {error}; save it as UTF-8") from None


def _spooled(write: Callable[[IO[bytes]], object]) -> IO[bytes]:
    """Return a temporary file with what `write` puts into it, at its beginning."""
    spool = tempfile.TemporaryFile()  # noqa: SIM115 - the caller's
    write(spool)
    spool.seek(0)
    return spool


def _end_of_text(file: IO[bytes]) -> int:
    """Return the end of the last line that is not empty. The position in the file stays the same."""
    begin = file.tell()
    end = file.seek(0, os.SEEK_END)
    while end > begin:
        start = max(begin, end - _BLOCK)
        file.seek(start)
        if kept := len(file.read(end - start).rstrip()):
            end = start + kept
            break
        end = start
    file.seek(begin)
    return end


def blocks(file: IO[bytes], source: str, end: int) -> Iterator[tuple[bytes, int]]:
    """Give the file's lines in blocks, with their number, checked and ready to be sent.

    Args:
        file: Read from its current position.
        source: Its name, for messages.
        end: Stop there: what was appended since the first reading was not checked.

    Raises:
        ValueError: At the first line that a worker would refuse, or that has a member which no job has; the text says
            which and why.
    """
    from leveret import _core
    from leveret._types.reference_codec import OPTIONAL

    fields = ["task", "retry_count", *OPTIONAL]
    before = 0
    while (room := end - file.tell()) > 0:
        block = file.read(min(_BLOCK, room))
        if not block.endswith(b"\n"):
            block += file.readline(min(_LONGEST_LINE + 2, end - file.tell()))
            if not block.endswith(b"\n"):
                block += b"\n"
        lines, good, unknown, refused = _core.job_lines(block, fields)
        if refused is not None or unknown:
            why = _misspelt(unknown, fields) if refused is None else f"{refused[0]}: {refused[1]}"
            if before + good == 0 and block.lstrip().startswith(b"["):
                why += "; the file has an array, but must have one job in each line"
            raise ValueError(f"{source}: line {before + good + 1}: {why}; nothing was sent")
        before += good
        yield lines, good


def _misspelt(unknown: list[str], fields: list[str]) -> str:
    """Name the unknown members of a line, and what to write instead."""
    from difflib import get_close_matches

    options = {each.name for each in command.params} - {"source", "target", "task", "arguments", "wait", "as_json"}
    said: list[str] = []
    for name in unknown:
        if name == "task":
            said.append('the job has no "task"')
            continue
        near = get_close_matches(name.lower(), fields, 1)
        remedy = f'; did you mean "{near[0]}"?' if near else ""
        if name in options:
            remedy = f": use --{name.replace('_', '-')} for all jobs of the file"
        said.append(f'unknown member "{name}"{remedy}')
    return "; ".join(said)
