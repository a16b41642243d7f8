"""`leveret worker`."""

from __future__ import annotations

import math
import os
import re
from contextlib import ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import click

from leveret._base import config
from leveret._base.config import KEYS
from leveret.cli import _common

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret._programs.forks import Forks

HAND_OVER = "leveret.worker.hand_over"
"""The key in the context's `meta` of a `hand_over`, if forks wait to become the first processes."""
_WORDS, _AGAIN = "leveret.worker.words", "leveret.worker.again"
_UNLIMITED = 10 * 365 * 86_400.0
"""Seconds of a grace without a limit."""


class _Command(click.Command):
    """Keeps its command line, to read it again together with the settings of the apps."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the command line."""
        ctx.meta[_WORDS] = list(args)
        return super().parse_args(ctx, args)


def _named_or_default(context: click.Context, _parameter: click.Parameter, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Return the apps and plugins of the command line, or else the configured app."""
    from leveret._programs.loading import default_app

    if targets or context.resilient_parsing:
        return targets
    app = config.lookup("app").value or default_app()
    if app is None:
        raise click.UsageError('Missing APP or PLUGIN: name one, or set app = "module:name" in [tool.leveret].')
    return (app,)


def _check_reload(*, reload: bool, folders: tuple[str, ...], other: str) -> None:
    """Raise ValueError if options do not fit --reload. `other` is one that ends the worker by itself."""
    if folders and not reload:
        raise ValueError("--reload-dir needs --reload")
    if reload and other:
        raise ValueError(f"--reload cannot be combined with {other}")


def _check_pool(pool: str, apps: list[str], processes: int, threads: int | None) -> None:
    if pool == "threads" and apps:
        raise ValueError(f"cannot run {apps[0]} with --pool threads: Python tasks need processes; leave out --pool")
    if processes * (threads or 1) > _common.MOST_THREADS:
        raise ValueError(
            f"cannot run {processes:,} processes with {threads:,} threads each: a worker has at most "
            f"{_common.MOST_THREADS:,} threads"
        )


def _check_name(name: str) -> None:
    if not re.fullmatch(r"[A-Za-z0-9_.@-]{0,128}", name):
        raise ValueError(f'cannot name a worker {name!r}: use up to 128 letters, digits, "_", ".", "@" and "-"')


def _keep_schedules(apps: list[str], url: str | None, log_level: str, log_format: str, *, refused: bool) -> int:
    """Do what --only-schedules says."""
    from leveret._programs.scheduler import keep_alone

    if refused:
        raise ValueError("--only-schedules cannot be combined with --burst, --health, --no-schedules or plugins")
    one_url = _common.url_given(url) is not None
    if one_url:
        os.environ["LEVERET_URL"] = _common.shared_url(url)
    return keep_alone(apps, one_url=one_url, log_level=log_level, log_format=log_format)


def _fork(forks: Forks, count: int) -> Callable[[], NoReturn] | None:
    """Fork the first processes, if that is safe. In each fork, return what it must run after it has left click."""
    from leveret._programs.forks import is_like_a_new_program

    meta = click.get_current_context().meta
    if not meta.get(_AGAIN) and is_like_a_new_program():
        meta[HAND_OVER] = forks.hand_over
        with suppress(OSError):  # the pool starts the missing processes, or says why it cannot
            if channel := forks.make(count):
                return partial(forks.run_as_program, channel)
    return None


def _share_with_handlers(broker: str, keep_finished: float | None) -> None:
    """Apply these options to the jobs that handlers send."""
    if broker:
        os.environ["LEVERET_URL"] = broker
    if keep_finished is not None:
        os.environ["LEVERET_KEEP_FINISHED"] = str(keep_finished)


def _start_again(variables: list[str]) -> int:
    """Run the command again, now that the apps have set these environment variables."""
    context = click.get_current_context()
    if context.meta.get(_AGAIN):
        raise ValueError(
            f"cannot start a worker: the app gives {', '.join(variables)} another value each time it is imported; "
            "set the same one each time"
        )
    context.meta[_AGAIN] = True
    with context.command.make_context(context.info_name, context.meta[_WORDS], parent=context.parent) as again:
        code: int = context.command.invoke(again)
    return code


def _setting[F: Callable[..., Any]](name: str, text: str, **more: Any) -> Callable[[F], F]:
    """Return the option of a setting, whose `Key` gives its variable, type and default. `more` goes to click."""
    key, flag = KEYS[name], name.replace("_", "-")
    given: dict[str, Any] = {"default": key.default, "show_default": True} if key.default else {}
    if key.kind == "flag":
        flag, given = f"{flag}/--no-{flag}", {"default": key.default}
    elif key.kind == "count":
        given["type"] = click.IntRange(int(key.low), int(key.high))
    elif key.kind == "seconds":
        given |= {"type": _common.Seconds(key.low, key.high), "metavar": "DURATION"}
    elif key.kind == "size":
        given |= {"type": _common.size(name), "default": 0, "metavar": "SIZE"}
    elif key.kind == "choice":
        given["type"] = _common.Word(key.choices)
    else:
        given["default"] = ""
    return click.option(f"--{flag}", envvar=key.variable, help=text, **(given | more))


@click.command("worker", cls=_Command, epilog="Example: leveret worker tasks:app --processes 4 --threads 1")
@click.argument("targets", nargs=-1, metavar="[APP|PLUGIN]...", callback=_named_or_default)
@_common.plain_url_option
@_common.names_option(
    "--queue",
    "queues",
    type=_common.Names(),
    envvar="LEVERET_QUEUE",
    help="The queues to read: a,b or repeated. Default: the queues of the tasks, and their former ones.",
)
@_setting("processes", "Processes that run handlers. Each runs Python code on one core.")
@_setting("threads", "Threads that run handlers in each process. Default: one for each core.")
@_setting("concurrency", "Coroutines that run at the same time in each process.")
@_setting(
    "preload",
    "Import the apps once, and fork the processes, which then share that memory. Not for apps that open "
    "connections or a GPU while they are imported.",
)
@click.option(
    "--reload",
    is_flag=True,
    help="Restart when source files or plugins change, for development. Needs the package watchfiles.",
)
@_setting("grace", "The time that running jobs have to finish after SIGTERM or Ctrl-C.")
@click.option(
    "--burst", is_flag=True, help="Exit when the queues are empty and no job runs. Sends no jobs of schedules."
)
@_setting("log_level", "How much to log.")
@_setting("log_format", "With json, each log line is a JSON object.")
@_setting(
    "health",
    "Answer HTTP requests: /livez, /readyz if the worker reads all of its queues, and /metrics for Prometheus.",
    metavar="HOST:PORT",
)
@_setting("max_retries", "How often to retry a failed job if neither the job nor its task sets a limit.")
@_setting("max_crashes", "Crashes of its process after which a job is dead.")
@_setting(
    "max_jobs_per_child",
    "Replace a process after this number of jobs. Default: never.",
    type=click.IntRange(0),
    default=0,
    metavar="JOBS",
)
@_setting(
    "max_memory_per_child",
    "Replace a process that has more memory of its own: 1GiB, or a number of MiB. Default: never.",
)
@_setting("prefetch", "Messages of each queue that the worker receives ahead.", metavar="MESSAGES")
@_setting("max_memory", "The memory for all messages in the worker: 256MB, 1GiB. Default: 256MiB for each queue.")
@_setting(
    "keep_finished", "How long finished jobs keep their arguments, unless the app sets it. Default: 1d, and 0 in Redis."
)
@_setting("pool", "With threads, plugins run in the worker's own process, and a crash ends the worker.")
@_common.names_option(
    "--ordered",
    "ordered",
    type=_common.Names(),
    envvar="LEVERET_ORDERED",
    help="The queue whose ordered jobs to run as well; can be repeated. Default: those of the apps' ordered tasks.",
)
@_setting(
    "default_task",
    'The task for JSON objects without a "task". It gets the object, or its keys if it needs two or more.',
    metavar="NAME",
)
@click.option(
    "--reload-dir",
    "reload_dirs",
    multiple=True,
    metavar="DIR",
    help="The directory that --reload watches; can be repeated. Default: those of the apps.",
)
@click.option("--describe", is_flag=True, help="Print the tasks with their signatures and exit.")
@_setting("schedules", "Whether this worker may send the jobs of periodic tasks.")
@click.option("--only-schedules", is_flag=True, help="Send the jobs of periodic tasks, and run no jobs.")
@click.option("--unlimited-grace", is_flag=True, help="After SIGTERM or Ctrl-C, wait until all running jobs finish.")
@click.option(
    "--interrupts",
    type=_common.Word(["catchable", "firm", "off"]),
    default="catchable",
    show_default=True,
    help="With firm, `except Exception` does not catch a cancellation. With off, time limits and cancellations "
    "interrupt no job.",
)
@click.option("--name", default="", metavar="NAME", help="The worker's name, before its process id. Default: the host.")
@click.option("--quiet", is_flag=True, help="Do not print the banner.")
@_common.as_json
def command(
    targets: tuple[str, ...],
    url: str | None,
    threads: int | None,
    processes: int,
    concurrency: int,
    preload: bool,
    pool: str,
    burst: bool,
    grace: float,
    max_jobs_per_child: int,
    max_memory_per_child: int,
    keep_finished: float | None,
    log_level: str,
    log_format: str,
    describe: bool,
    health: str,
    reload: bool,
    reload_dirs: tuple[str, ...],
    schedules: bool,
    only_schedules: bool,
    unlimited_grace: bool,
    interrupts: str,
    name: str,
    quiet: bool,
    as_json: bool,
    **unchanged: Any,  # the options that `WorkerOptions` takes as they are
) -> int | Callable[[], NoReturn]:
    """Run jobs of APPs (module:name) and of PLUGINs, compiled C++ files, until Ctrl-C or SIGTERM.

    Then running jobs may finish, and the others return to the queue. Without APP and PLUGIN it runs the `app` of
    pyproject.toml or LEVERET_APP, or else the app in tasks.py.
    """
    ending = {"--burst": burst, "--describe": describe, "--only-schedules": only_schedules}
    _check_reload(reload=reload, folders=reload_dirs, other=next(filter(ending.get, ending), ""))
    _check_name(name)
    grace = _UNLIMITED if unlimited_grace else grace
    if describe:
        from leveret.cli import _describe

        return _describe.describe(targets, as_json=as_json)
    from leveret import _core
    from leveret._programs import child as _child
    from leveret._programs.app_settings import Report
    from leveret._programs.forks import Forks
    from leveret._programs.loading import is_app
    from leveret._structs import CommandOptions, WorkerOptions

    apps = [target for target in targets if is_app(target)]
    _check_pool(pool, apps, processes, threads)
    if only_schedules:
        refused = burst or bool(health) or not schedules or len(apps) != len(targets)
        return _keep_schedules(apps, url, log_level, log_format, refused=refused)
    if reload:
        from leveret.cli import _reload

        return _reload.supervise(
            click.get_current_context(), reload_dirs, grace=grace, log_level=log_level, log_format=log_format
        )
    forks = Forks()
    if pool == "processes" and (rest := _fork(forks, 1 if preload and apps else processes)):
        return rest
    server = None
    if health:
        from leveret._monitoring.server import serve

        server = serve(health)
    own = [] if pool == "processes" else list(targets)
    # Without --url the app's own URL applies, and the worker processes read it from the app.
    broker = _common.shared_url(url) if _common.url_given(url) is not None or not apps else ""
    _share_with_handlers(broker, keep_finished)
    kept = None if keep_finished is None else math.ceil(keep_finished)
    worker = WorkerOptions(
        broker, own, threads=threads or 0, burst=burst, log_level=log_level, keep_finished=kept, name=name, **unchanged
    )
    with ExitStack() as stack:
        stack.callback(forks.close)
        report = stack.enter_context(Report())
        lines = _core.SiteLog(report.log)
        stack.callback(lines.print_unread)
        keeping = None
        if schedules and apps:
            from leveret.schedules.supervisor import KeepingSchedules

            keeping = KeepingSchedules(
                apps, log_level=log_level, log_format=log_format, one_url=bool(broker), burst=burst, forked=preload
            )
            stack.enter_context(keeping)
        options = CommandOptions(
            child_command=[]
            if own
            else _child.command(
                targets,
                processes=processes,
                concurrency=concurrency,
                log_level=log_level,
                log_format=log_format,
                one_url=bool(broker),
                report=report,
                keeping=keeping,
                interrupts=interrupts,
            ),
            processes=processes,
            concurrency=concurrency if apps else 0,
            grace=grace,
            max_jobs_per_child=max_jobs_per_child,
            max_bytes_per_child=max_memory_per_child << 20,
            json=as_json,
            quiet=quiet,
            log_format=log_format,
            site_log=lines,
            waiting_process=click.get_current_context().meta.get(HAND_OVER),
            preload=preload and bool(apps),
            interrupts=interrupts != "off",
        )
        code = _core.run_worker_command(worker, options)
        code, changed = (code or 1, []) if report.was_stopped() else (code, report.take())
    if not changed:
        return code
    if server is not None:
        server.shutdown()
        server.server_close()
    return _start_again(changed)
