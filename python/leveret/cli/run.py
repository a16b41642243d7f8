"""`leveret run`: one job in this process, without a worker, for debuggers and profilers."""

from __future__ import annotations

import json
import sys
from typing import TYPE_CHECKING, Any

import click
import msgspec

from leveret._base.controls import escaped, plain
from leveret._base.job_ids import split_id
from leveret._jobs.states import FINISHED
from leveret._tasks.publishing import connection_of
from leveret.app import App
from leveret.cli import _common
from leveret.errors import NotFound

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.jobs.stored import DeadJob
    from leveret._core import JobView

_QUEUE = "leveret-run"
"""A queue of its own, so that a job which the handler sends is not run as well."""


@click.command("run", epilog="Example: leveret run work.so scale '[2, 3]'")
@click.argument("words", nargs=-1, required=True, metavar="APP|PLUGIN... [TASK [ARGS_JSON]]")
@click.option("--kwargs", metavar="JSON", help="Named arguments in addition to ARGS_JSON, as an object.")
@click.option("--dead", metavar="JOB", help="Run the dead job of this id again, with its arguments. It stays dead.")
@click.option("--queue", metavar="QUEUE", help="The queue of the dead job. Needed on RabbitMQ if no worker reads it.")
@_common.plain_url_option
@_common.as_json
def command(
    words: Sequence[str], kwargs: str | None, dead: str | None, queue: str | None, url: str | None, as_json: bool
) -> int:
    """Run one job in this process, and print its result: for gdb, perf and sanitizers.

    The task is one of an APP (module:name) or a compiled PLUGIN. There is no worker and no retry, and no time limit
    ends the process. Jobs that the handler sends by the APP go nowhere. Only --dead reads a broker, and changes nothing
    there.
    """
    from leveret._programs.loading import is_app, load_app

    count = next((i for i, word in enumerate(words) if i and not _is_target(word)), len(words))
    targets, rest = words[:count], words[count:]
    if not _is_target(words[0]) and not (is_app(words[0]) and (dead or (rest and rest[0][:1] not in "[{"))):
        raise ValueError(f"{words[0]} is neither an app (module:name) nor a plugin (a file that ends in .so)")
    apps = [load_app(target) for target in targets if is_app(target)]
    if len(apps) > 1:
        raise ValueError("one app at a time: name the one that has the task")
    if dead is not None:
        if rest or kwargs is not None:
            raise ValueError("--dead runs the job with its own arguments: leave out the task and the arguments")
        message, number = split_id(dead)
        job = f"{message}/{number}"
        if apps and not _common.url_given(url):
            apps[0].load()
            url = connection_of(apps[0]).broker_url()
        line = _line_of(_dead_job(job, url, queue))
        line["id"] = job
    elif not rest or len(rest) > 2:  # noqa: PLR2004 - TASK and ARGS_JSON
        raise ValueError("say which task to run, and its arguments in JSON: leveret run work.so scale '[2, 3]'")
    else:
        job, line = "", _new_line(rest[0], rest[1] if len(rest) > 1 else "[]", kwargs or "{}")
    plugins = [target for target in targets if not is_app(target)]
    return _report(_run(apps[0] if apps else None, plugins, job, line), as_json=as_json)


def _is_target(word: str) -> bool:
    """Tell whether a word cannot be meant as a task's name."""
    # Not a plugin, but loading a source file says what to do with it.
    return word.endswith((".so", ".cpp", ".cc", ".cxx", ".py")) or "/" in word or ":" in word


def _new_line(task: str, args: str, kwargs: str) -> dict[str, Any]:
    """Return a job's line for arguments in JSON, which stay as they are written."""
    line: dict[str, Any] = {"task": task, "retry_count": 0}
    for name, text, kind in (("args", args, list), ("kwargs", kwargs, dict)):
        try:
            fits = isinstance(json.loads(text), kind)
        except ValueError as error:
            raise ValueError(f"{name} are not JSON: {error}: {text}") from None
        if not fits:
            raise ValueError(f"{name} must be a JSON {'array' if kind is list else 'object'}, not {text}")
        line[name] = msgspec.Raw(text.encode())
    return line


def _line_of(dead: DeadJob) -> dict[str, Any]:
    """Return a dead job's line, for one attempt: its time to expire is over, and there is no retry."""
    try:
        line: dict[str, Any] = dict(msgspec.json.decode(dead.body, type=dict[str, msgspec.Raw]))
    except msgspec.DecodeError as error:
        raise ValueError(f"cannot run the job: its text is not a job: {error}") from None
    if "task" not in line:
        if not dead.task:
            raise ValueError("cannot run the job: it names no task, and its worker had no --default-task")
        headers = msgspec.Raw(dead.written.get("headers", "null").encode())
        # As a worker wraps a plain object: contracts/README.md, Foreign objects.
        return {"task": dead.task, "args": [line], "foreign_object": True, "headers": headers, "retry_count": 0}
    line.pop("expires_at", None)
    return line


def _dead_job(job: str, url: str | None, queue: str | None) -> DeadJob:
    """Return a dead job. Raises NotFound."""
    from leveret._admin.actions.dead_jobs import dead_with_id

    broker = _common.client(url, must_exist=True)
    try:
        for dead in dead_with_id(broker, job, queue):
            if dead.id == job:
                return dead
        remedy = "see leveret dead list" if queue or broker.abilities().lists_queues else "name its queue with --queue"
        raise NotFound(f'cannot find the job "{job}" among the dead jobs of {broker.where()}: {remedy}')
    finally:
        broker.close(1.0)


def _run(app: App | None, plugins: Sequence[str], job: str, line: dict[str, Any]) -> JobView:
    """Run a job and return how it has finished."""
    from leveret import _core
    from leveret.testing import Engine

    known = {task["name"] for task in _core.load_plugins(list(plugins))} | set(app.load() if app else ())
    task = line["task"] if isinstance(line["task"], str) else msgspec.json.decode(line["task"], type=str)
    if task not in known:
        raise ValueError(f'there is no task "{task}" here; there are: {", ".join(sorted(known)) or "none"}')
    message = job.rpartition("/")[0]
    line |= {"max_retries": 0, "retries_of_task": False}
    app = app or App()
    # The end is printed by itself, so the log has only what the handler writes.
    with Engine(app, queues=[_QUEUE], plugins=plugins, log_level="task") as engine:
        client = connection_of(app).client()
        message, _, _ = client.send_line(msgspec.json.encode(line) + b"\n", _core.Envelope(_QUEUE, message_id=message))
        engine.run_until_idle()
        end = client.look_up(job or f"{message}/1")
        if end.state in FINISHED:
            return end
    raise ValueError(
        f'the job of "{task}" has not finished, because it waits, asked to run again, or has failed after a new step; '
        "leveret run makes one attempt, so use a worker"
    )


def _report(end: JobView, *, as_json: bool) -> int:
    """Print the result, or why there is none; return the exit code."""
    state = end.state
    words = {name: text for name, text in (("state", state), ("reason", end.reason), ("error", end.error)) if text}
    shown: dict[str, Any] = {**words}
    if state == "succeeded":
        shown["result"] = msgspec.Raw(end.result)
    if as_json:
        print(escaped(msgspec.json.encode(shown).decode()))
    elif state == "succeeded":
        print(escaped(bytes(shown["result"]).decode()))
    else:
        print(plain(f"{words.get('reason', state)}: {words.get('error', '')}", lines=True), file=sys.stderr)
    return 0 if state == "succeeded" else 1
