"""`leveret celery`: Celery's command line, translated to that of `leveret worker`."""

# ruff: noqa: FBT001, T201 - click passes every option by name, and the command line prints

from __future__ import annotations

import json
import logging
import os
import re
import socket
import sys
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from leveret import __version__, _core
from leveret._admin.wording import counted
from leveret._base.config import PROCESS_NUMBER, lookup
from leveret._programs.aside import Aside
from leveret._programs.child import share_of_cores
from leveret.celery._loading import POOLS, VARIABLE, find_app, pool_of, shut_down, wait_for_broker
from leveret.celery._periodic import is_scheduler, uses_table
from leveret.celery._refusals import refusal
from leveret.celery._routes import declared_queues, purged_queues
from leveret.celery.exceptions import ImproperlyConfigured
from leveret.cli import _common
from leveret.cli.worker import HAND_OVER
from leveret.errors import Error, Unsupported

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

_LEVELS = {
    **{level: level for level in ("debug", "info", "warning", "error")},
    "critical": "error",
    "fatal": "error",
    "warn": "warning",
}
_ERROR_EVENTS = "job_crashed,job_over_limit,job_returned"
"""The core's events that Celery logs as errors: see src/entry/stderr_log.cpp."""
_IGNORED_FLAGS = (
    *("-E", "--task-events", "--events", "--disable-prefetch"),
    *("--without-gossip", "--without-mingle", "--without-heartbeat"),
)
_IGNORED_VALUES = (
    *("-O", "--optimization", "--prefetch-multiplier", "-s", "--schedule", "--schedule-filename"),
    *("--heartbeat-interval", "--max-interval", "--statedb"),
)
_BY_REMEDY = {
    "let the service manager choose the user": "--uid --gid --umask",
    "let a service manager run it": "--detach -D --executable multi",
    "processes are forked, unless you give --no-preload": "--pool-start-method",
    "use `leveret schedules`": "--enable-remote-control",
    "name the module with the settings with --config": "--loader",
    "use `leveret dashboard`, or `leveret top`": "flower events graph logtool",
    "use `leveret jobs`, `leveret pause` or `leveret queues`": "control list amqp",
    "use `leveret celery doctor`": "report upgrade",
    "see `leveret celery inspect --help`": "--list",
    "start Python, and import the app": "shell",
}
_QUESTIONS = ("active", "active_queues", "ping", "stats")
_REMEDIES = {word: remedy for remedy, words in _BY_REMEDY.items() for word in words.split()}


class _UnavailableError(click.ClickException):
    exit_code = os.EX_UNAVAILABLE


class _PidFileTakenError(click.ClickException):
    exit_code = os.EX_CANTCREAT


class _Commands(click.Group):
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command, or raise with the remedy for one of Celery's."""
        if cmd_name in _REMEDIES:
            raise refusal(f"the command {cmd_name}", remedy=_REMEDIES[cmd_name])
        return super().get_command(ctx, cmd_name)


@click.group("celery", cls=_Commands, epilog="Example: leveret celery -A proj worker -l info. Commands have --json.")
@click.option("-A", "--app", metavar="APP", help="The module with the app, or module:name. Default: CELERY_APP.")
@click.option("-b", "--broker", metavar="URL", help="The broker, instead of broker_url.")
@click.option("--result-backend", metavar="URL", help="The store of results, instead of result_backend.")
@click.option("--config", metavar="MODULE", help="The module with the settings, if the app names none.")
@click.version_option(__version__, message="leveret %(version)s")
@click.option("--workdir", type=click.Path(exists=True, file_okay=False), help="The directory to change to first.")
@click.option("--skip-checks", is_flag=True, help="Do not run Django's system checks.")
@click.option("-q", "--quiet", is_flag=True, help="Do not print the banner.")
@click.option("-C", "--no-color", is_flag=True, hidden=True, expose_value=False)
def command(**given: Any) -> None:
    """Run an app of leveret.celery, with the options of Celery's own command."""
    if given["workdir"]:
        os.chdir(given["workdir"])
    for name, variable in (("broker", "BROKER_URL"), ("result_backend", "RESULT_BACKEND"), ("app", "APP")):
        if given[name]:
            os.environ[f"CELERY_{variable}"] = given[name]
    if given["config"]:
        os.environ["CELERY_CONFIG_MODULE"] = given["config"]
    if given["skip_checks"]:
        os.environ["CELERY_SKIP_CHECKS"] = "1"


def _app_name() -> str:
    if not (name := os.environ.get("CELERY_APP")):
        raise click.UsageError("Missing -A: name the module with the app.")
    return name


def _names(given: str | None) -> list[str]:
    return [name.strip() for name in (given or "").split(",") if name.strip()]


def _most_processes(given: str) -> int:
    """Read `--autoscale`."""
    if not re.fullmatch(r" *\d+ *(, *\d+ *)?", given):
        raise ValueError(f"{given!r} is not one or two numbers, such as 10,3.")
    return max(map(int, given.split(",")))


def _log_format(options: dict[str, Any]) -> str:
    return "json" if options["as_json"] else lookup("log_format").value or "text"


def _loaded(name: str, settings: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Return the app, and what its processes need to load it."""
    given: dict[str, Any] = {"command": name, "app": _app_name()}
    given["settings"] = {key: value for key, value in settings.items() if value is not None}
    try:
        app = find_app(given)
    except Error, ValueError:
        raise
    except Exception as error:  # whatever the application raises; Celery exits with 2 then
        sys.excepthook(type(error), error, error.__traceback__)
        raise ValueError(f"cannot import {given['app']}: {error!r}") from error
    try:
        app.conf.check()
    except ImproperlyConfigured as error:
        raise ValueError(str(error)) from None
    uses_table(app.conf)
    if app.broker.find_site is None:
        app.broker.url()
    return app, given


def _of_both(function: Callable[..., int]) -> Callable[..., int]:
    """Add the options that `worker` and `beat` share."""
    for option in (
        click.argument("others", nargs=-1, type=click.UNPROCESSED, metavar=""),
        click.option("--json", "as_json", is_flag=True, help="Log each line as a JSON object."),
        click.option("--pidfile", metavar="FILE", help="The file that has the process id while the command runs."),
        click.option("-f", "--logfile", metavar="FILE", help="The file to append the log to. Default: standard error."),
        click.option("--scheduler", metavar="CLASS", help="Celery's own scheduler, or django-celery-beat's."),
        click.option(
            "-l",
            "--loglevel",
            type=click.Choice(list(_LEVELS), case_sensitive=False),
            default="warning",
            help="How much to log.",
        ),
        click.option(*_IGNORED_FLAGS, "ignored_flag", is_flag=True, hidden=True, expose_value=False),
        click.option(*_IGNORED_VALUES, "ignored_value", hidden=True, expose_value=False),
    ):
        function = option(function)
    return function


def _refuse(others: tuple[str, ...]) -> None:
    for word in others:
        name = word.partition("=")[0]
        raise refusal(f"the option {name}", remedy=_REMEDIES.get(name, "see `leveret celery worker --help`"))


@contextmanager
def _pid_in(file: str | None) -> Generator[None]:
    """Keep the process id in a file. Raises if the file names another process that runs."""
    if not file:
        yield
        return
    path, other = Path(file), 0
    with suppress(FileNotFoundError, ValueError):
        other = int(path.read_text())
    if other not in {0, os.getpid()} and Path(f"/proc/{other}").exists():
        raise _PidFileTakenError(
            f"cannot start: {file} names the process {other}, which runs; stop it, or remove the file"
        )
    path.write_text(f"{os.getpid()}\n")
    try:
        yield
    finally:
        path.unlink(missing_ok=True)


def _file_name(given: str | None, node: str) -> str | None:
    """Fill in Celery's placeholders. All processes write to one file."""
    name, _, host = node.partition("@")
    values = {"p": node, "h": host, "n": name, "d": host.partition(".")[2], "i": "0", "I": "", "%": "%"}
    return given and re.sub(r"%(.)", lambda found: values.get(found[1], found[0]), given)


@contextmanager
def _logging_to(file: str | None) -> Generator[None]:
    """Append the standard error of this process and its children to a file. Raises ValueError if that fails."""
    if not file:
        yield
        return
    try:
        log = Path(file).open("ab")  # noqa: SIM115 - closed below
    except OSError as error:
        raise ValueError(f"cannot open the log file {file}: {error.strerror}; choose another --logfile") from None
    with log, os.fdopen(os.dup(2), "wb") as before:
        os.dup2(log.fileno(), 2)
        try:
            yield
        finally:
            os.dup2(before.fileno(), 2)


def _run(given: dict[str, Any], words: list[str], options: dict[str, Any]) -> int:
    """Run `leveret worker` in this process."""
    from leveret.cli.worker import command as leverets

    context = click.get_current_context()
    level = _LEVELS[options["loglevel"]]
    given["level"] = logging.getLevelNamesMapping()[options["loglevel"].upper()]
    words += [f"--log-level={level}", *["--json", "--log-format=json"] * options["as_json"]]
    words += ["--quiet"] * bool(context.parent and context.parent.params["quiet"])
    given["log_format"] = _log_format(options)
    node = _node(options["hostname"])
    given["logfile"] = _file_name(options["logfile"], node)
    with (
        _pid_in(_file_name(options["pidfile"], node)),
        _logging_to(given["logfile"]),
        tempfile.TemporaryDirectory(prefix="leveret-celery-") as given["folder"],
    ):
        os.environ[VARIABLE] = json.dumps(given)
        os.environ["_LEVERET_ERROR_EVENTS"] = _ERROR_EVENTS
        with leverets.make_context("worker", ["leveret.celery._worker:app", *words], parent=context) as inner:
            code: int = leverets.invoke(inner)
        shut_down(given)
    return code


def _node(name: str | None) -> str:
    """Return a worker's name as Celery makes it."""
    host = socket.gethostname()
    first, at, last = (name or "").partition("@")
    node = f"{first or 'celery'}@{last or host}" if at else f"celery@{first or host}"
    return node.replace("%h", host).replace("%n", host.partition(".")[0]).replace("%d", host.partition(".")[2])


_LENIENT = {"ignore_unknown_options": True}


@command.command(context_settings=_LENIENT, epilog="Example: leveret celery -A proj worker -c 4 -Q celery,mail")
@click.option("-Q", "--queues", metavar="A,B", help="The queues to read. Default: the default one and task_queues.")
@click.option("-c", "--concurrency", type=click.IntRange(0), help="Jobs at the same time. Default: one for each core.")
@click.option("--autoscale", type=_most_processes, metavar="MAX,MIN", help="Run MAX processes all the time.")
@click.option("-X", "--exclude-queues", metavar="A,B", help="The queues not to read.")
@click.option("--purge", "--discard", is_flag=True, help="First delete the jobs that wait in the worker's queues.")
@click.option("-S", "statedb", hidden=True)
@click.option("-P", "--pool", metavar="POOL", help="prefork, threads or solo. Default: prefork.")
@click.option("-B", "--beat", is_flag=True, help="Also send the jobs of schedules.")
@click.option("-n", "--hostname", metavar="NAME", help="The worker's name. Default: celery@HOST.")
@click.option("-I", "--include", metavar="A,B", help="More modules to import.")
@click.option("--time-limit", type=float, metavar="SECONDS", help="The hard limit of tasks that have none.")
@click.option("--soft-time-limit", type=float, metavar="SECONDS", help="The soft limit of tasks that have none.")
@click.option("--max-tasks-per-child", type=int, metavar="JOBS", help="Replace a process after this number of jobs.")
@click.option("--max-memory-per-child", type=int, metavar="KIB", help="Replace a process that has more memory.")
@click.option(
    "--preload/--no-preload", default=None, help="Import the app once, and fork the processes. Default: with prefork."
)
@_of_both
def worker(**options: Any) -> int:
    """Run jobs until Ctrl-C or SIGTERM. Then running jobs finish, however long they take."""
    _refuse(options["others"])
    _app_name()
    options["concurrency"] = options["autoscale"] or options["concurrency"]
    if is_scheduler(options["statedb"]):  # in Celery's worker, -S names a file that is not needed here
        options["scheduler"] = options["statedb"]
    # Libraries read their share of the cores at the import, when only the command line is known.
    forks = POOLS.get(options["pool"] or "prefork") == "prefork"
    expected = (options["concurrency"] or _core.allowed_cores()) if forks else 1
    preloads = forks if options["preload"] is None else options["preload"]
    variables = share_of_cores(expected) | ({} if preloads else {PROCESS_NUMBER: "0"})
    if options["purge"]:
        with _pid_in(_file_name(options["pidfile"], _node(options["hostname"]))), Aside("error", "text") as aside:
            aside.call(lambda: _purge(options | {"force": True}, waits=True), {})
    with Aside(_LEVELS[options["loglevel"]], _log_format(options)) as aside:
        given, words = aside.call(lambda: _plan_worker(options), variables)
        if share_of_cores(given["processes"]) != share_of_cores(expected):
            aside.discard()
        click.get_current_context().meta[HAND_OVER] = aside.hand_over
        return _run(given, words, options)


def _chosen(options: dict[str, Any], default: list[str]) -> list[str]:
    """Return the queues of -Q without those of -X."""
    return [name for name in _names(options["queues"]) or default if name not in _names(options["exclude_queues"])]


def _grace(conf: Any) -> str:
    """Return the option for how long a stop waits. With REMAP_SIGTERM, it is Celery's cold shutdown."""
    if os.environ.get("REMAP_SIGTERM") != "SIGQUIT":
        return "--unlimited-grace"
    return f"--grace={max(float(conf.worker_soft_shutdown_timeout or 0), 1)}"  # an idle worker needs a moment too


def _plan_worker(options: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Load the app. Return what its processes need, and the options of `leveret worker`."""
    settings = {f"task_{name}": options[name] for name in ("soft_time_limit", "time_limit")}
    for name in ("concurrency", "max_memory_per_child", "max_tasks_per_child", "pool"):
        settings[f"worker_{name}"] = options[name]
    app, given = _loaded("worker", settings | {"beat_scheduler": options["scheduler"]})
    conf = app.conf
    given["settings"]["worker_pool"] = pool = pool_of(conf)
    if options["include"]:
        given["settings"]["include"] = [*(conf.include or ()), *options["include"].split(",")]
    given["queues"] = _chosen(options, declared_queues(conf))
    given["has_queues"] = bool(_names(options["queues"]) or options["exclude_queues"])
    given |= {"beat": options["beat"], "node": _node(options["hostname"]), "flows": f"leveret.celery.{app.broker.name}"}
    count = int(conf.worker_concurrency or 0) or _core.allowed_cores()
    given["processes"] = count if pool == "prefork" else 1
    words = [f"--processes={given['processes']}", f"--threads={count if pool == 'threads' else 1}"]
    words += [f"--queue={','.join([*given['queues'], given['flows']])}", f"--name={given['node']}", _grace(conf)]
    words += [
        f"--interrupts={'firm' if pool == 'prefork' else 'off'}",
        "--schedules" if given["beat"] else "--no-schedules",
    ]
    if pool == "prefork":
        words += [f"--max-jobs-per-child={int(conf.worker_max_tasks_per_child or 0)}"]
        words += [f"--max-memory-per-child={-(-int(conf.worker_max_memory_per_child or 0) // 1024)}"]
    if "amqp" in str(conf.broker_url).partition(":")[0]:  # a kill makes prefetched jobs dead there
        words += ["--prefetch=1"]  # the worker raises it to its number of threads
    given["preload"] = preload = pool == "prefork" if options["preload"] is None else options["preload"]
    return given, [*words, "--preload" if preload else "--no-preload"]


@command.command(context_settings=_LENIENT, epilog="Example: leveret celery -A proj beat -l info")
@click.option("-S", "short_scheduler", metavar="CLASS", help="The same as --scheduler.")
@click.option("-n", "--hostname", hidden=True)
@_of_both
def beat(**options: Any) -> int:
    """Send the jobs of schedules, and delete failed jobs after 30 days. Several may run."""
    _refuse(options["others"])
    _, given = _loaded("beat", {"beat_scheduler": options["scheduler"] or options["short_scheduler"]})
    return _run(given | {"beat": True}, ["--only-schedules"], options)


@command.command(epilog="Example: leveret celery -A proj doctor")
@click.option("--management", metavar="URL", help="RabbitMQ's management plugin. Default: port 15672 of the broker.")
@click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
def doctor(management: str | None, as_json: bool) -> int:
    """Run `leveret doctor` for the app's broker, and find in its settings and modules what is not supported."""
    from leveret.celery._doctor import examine_app
    from leveret.cli.doctor import FAILED, OK

    checks = examine_app(_app_name(), management)
    lacking = f"{', '.join(sorted(_REMEDIES))}; inspect has only {', '.join(_QUESTIONS)}"
    checks.add("celery commands", OK, f"start scripts were not read, and cannot use {lacking}")
    is_sound = all(each["status"] != FAILED for each in checks.found)
    if as_json:
        _common.emit({"ok": is_sound, "checks": checks.found})
    else:
        rows = [[each["status"], each["check"], line] for each in checks.found for line in each["detail"].split("\n")]
        _common.print_table(["", "check", "found"], rows)
    return 0 if is_sound else 1


def _purge(options: dict[str, Any], *, waits: bool = False) -> int:
    """Purge the queues, and return the exit code."""
    app, _ = _loaded("", {})
    if waits:
        wait_for_broker(app)
    queues = _chosen(options, purged_queues(app.conf))
    if queues and not options["force"]:
        click.confirm(f"Delete all jobs that wait in {', '.join(queues)}?", abort=True, err=True)
    count, stays = app.broker.purge(queues)
    text = f"Purged {counted(count, 'message')} from {counted(len(queues), 'known task queue')}."
    print(json.dumps({"queues": queues, "jobs": count}) if options["as_json"] else text, flush=True)
    if stays:
        click.echo(stays, err=True)
    return int(bool(stays))


@command.command(epilog="Example: leveret celery -A proj purge -f -Q mail")
@click.option("-f", "--force", is_flag=True, help="Do not ask.")
@click.option("-Q", "--queues", metavar="A,B", help="The queues. Default: task_queues, or else the default one.")
@click.option("-X", "--exclude-queues", metavar="A,B", help="The queues to leave as they are.")
@_common.as_json
def purge(**options: Any) -> int:
    """Delete the jobs that wait, also those with a countdown. This cannot be undone."""
    return _purge(options)


@command.command(epilog="Example: leveret celery -A proj call proj.add -a '[2, 3]'")
@click.argument("name")
@click.option("-a", "--args", type=json.loads, default="[]", metavar="JSON", help="The arguments, as an array.")
@click.option("-k", "--kwargs", type=json.loads, default="{}", metavar="JSON", help="The keywords, as an object.")
@click.option("--eta", metavar="TIME", help="When the job may start, in ISO 8601.")
@click.option("--countdown", type=float, metavar="SECONDS", help="How long the job waits.")
@click.option("--expires", metavar="TIME", help="When the job expires: seconds, or a time in ISO 8601.")
@click.option("--queue", metavar="QUEUE", help="The queue. Default: that of task_routes.")
@click.option("--serializer", hidden=True)
@click.option("--exchange", hidden=True)
@click.option("--routing-key", hidden=True)
@_common.as_json
def call(name: str, args: Any, kwargs: Any, as_json: bool, **options: Any) -> None:
    """Send a job of the task NAME, and print its id."""
    if type(args) is not list or type(kwargs) is not dict:
        raise click.UsageError("--args must be a JSON array, and --kwargs a JSON object.")
    job = _loaded("", {})[0].send_task(name, args, kwargs, **options).id
    print(json.dumps({"id": job}) if as_json else job)


@command.command(epilog="Example: leveret celery -A proj result 4e196aa4-0141-4601-8138-7aa33db0f577")
@click.argument("task_id")
@click.option("--traceback", is_flag=True, help="Print the traceback instead, and do not wait.")
@click.option("-t", "--task", hidden=True, expose_value=False)
@_common.as_json
def result(task_id: str, traceback: bool, as_json: bool) -> None:
    """Wait for a job, and print its result. Exits with 1 if it has failed."""
    found = _loaded("", {})[0].AsyncResult(task_id)
    try:
        value = found.traceback if traceback else found.get()
    except Exception as error:  # whatever the task has raised
        raise click.ClickException(f"job {task_id} has no result: {error!r}") from error
    print(json.dumps({"result": value}, default=str) if as_json else _common.plain_lines(str(value)))


def _ask(question: str, destination: str | None, *, as_json: bool, reply: str = "") -> int:
    app, _ = _loaded("", {})
    try:
        answers = getattr(app.control.inspect([*map(_node, _names(destination))]), question)()
    except Unsupported:
        raise
    except Error as error:
        raise _UnavailableError(str(error)) from error
    if answers is None:
        raise _UnavailableError("no worker runs; start one with `leveret celery -A APP worker`")
    if as_json or question != "ping":
        print(json.dumps(answers, default=str))
    else:
        print(
            *(f"->  {node}: OK{reply}" for node in answers),
            f"\n{len(answers)} node{'s' if len(answers) != 1 else ''} online.",
            sep="\n",
        )
    return 0


def _of_questions(function: Callable[..., int]) -> Callable[..., int]:
    function = click.option("-j", "--json", "as_json", is_flag=True, help="Print JSON.")(function)
    function = click.option("-t", "--timeout", hidden=True, expose_value=False)(function)
    return click.option("-d", "--destination", metavar="A,B", help="The names of the workers to ask.")(function)


@command.command(epilog="Example: leveret celery -A proj status")
@_of_questions
def status(destination: str | None, as_json: bool) -> int:
    """List the workers that run. Exits with 69 if there is none."""
    return _ask("ping", destination, as_json=as_json)


@command.command(epilog="Example: leveret celery -A proj inspect ping -d celery@web1")
@click.argument("question", type=click.Choice(_QUESTIONS))
@_of_questions
def inspect(question: str, destination: str | None, as_json: bool) -> int:
    """Show what workers have reported. Exits with 69 if none runs."""
    return _ask(question, destination, as_json=as_json, reply="\n        pong")


@command.command(epilog="Example: leveret celery -A proj migrate redis://cache/0 postgresql://db/shop --dry-run")
@click.argument("source")
@click.argument("destination")
@click.option("--back", is_flag=True, help="Return queued and scheduled single tasks from Leveret to Celery.")
@click.option("--dry-run", is_flag=True, help="Move nothing, and name the jobs that would stay.")
@click.option("-Q", "--queues", metavar="A,B", help="Only these queues. Default: all that can be found.")
@click.option("--revoked", type=click.File("rb"), help="What `celery inspect revoked --json` has printed.")
@click.option("--transport-options", type=json.loads, default="{}", metavar="JSON", help="Those of Celery's broker.")
@click.option("--workers-exited", is_flag=True, help="All of Celery's workers have exited: move the jobs they held.")
@click.option("-a", "--ack-messages", is_flag=True, hidden=True, expose_value=False)
@click.option("-t", "--timeout", hidden=True, expose_value=False)
@click.option("-n", "--limit", "-T", "--tasks", "some", hidden=True)
@click.option("-F", "--forever", is_flag=True, hidden=True)
@_common.as_json
def migrate(**options: Any) -> int:
    """Move waiting jobs from Celery's Redis or RabbitMQ to Leveret. Stop the workers of SOURCE first.

    Exits with 1 if jobs have stayed, or if a worker that is stopping may still hold some.
    """
    from leveret.celery._migrate import run

    if options["some"] or options["forever"]:
        raise refusal("--limit, --tasks or --forever", remedy="choose queues with -Q, and repeat the command")
    if type(options["transport_options"]) is not dict:
        raise click.UsageError("--transport-options must be a JSON object.")
    return run.migrate(lambda: _loaded("", {})[0], _names(options["queues"]), options)
