"""A worker's process that runs handlers: `leveret worker` starts it, with the descriptors to talk through.

It runs nothing before it has imported all apps and plugins. A mistake in an app makes it exit with code 2 and write
one paragraph to standard error. With `--preload` it is the template (template.py), whose forks run the handlers.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import sys
from collections import defaultdict
from importlib import import_module
from typing import TYPE_CHECKING, Any, NoReturn

from leveret._base.blocking import is_green
from leveret._base.config import PROCESS_NUMBER, keep_for_process
from leveret._base.process_pools import add_path_entry
from leveret._handlers.observers import flush
from leveret._jobs.connection import Connection
from leveret._programs.app_settings import Reporter, SettingsChanged, load_apps
from leveret._programs.loading import if_in_src, is_app
from leveret._tasks.middleware import outermost_package
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import has_schedules, ordered_queues
from leveret._tasks.spec import spec_of
from leveret._tasks.task import Task

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._core import PoolChild
    from leveret._handlers.handler import Handlers
    from leveret._programs.app_settings import Report
    from leveret._tasks.registry import AnyApp
    from leveret.schedules.supervisor import KeepingSchedules

_SET_UP = 2
_AUTO_INSTRUMENTATION = "opentelemetry.instrumentation.auto_instrumentation"


def is_auto_instrumented() -> bool:
    """Return whether `opentelemetry-instrument` traces this process. An app's own set-up runs again in each process."""
    return _AUTO_INSTRUMENTATION in sys.modules and "leveret.otel" in sys.modules


def share_of_cores(processes: int) -> dict[str, str]:
    """Return the environment variable that keeps the libraries of one process to its share, unless it is set."""
    from leveret import _core

    share = max(1, _core.usable_cores() // processes)
    name = "OMP_NUM_THREADS"  # OpenBLAS, MKL, BLIS and PyTorch read it unless their own variable is set
    return {name: str(share)} if share < _core.allowed_cores() and name not in os.environ else {}


def command(  # noqa: PLR0913 - each is named at the call
    targets: Sequence[str],
    *,
    processes: int,
    concurrency: int,
    log_level: str,
    log_format: str,
    one_url: bool,
    report: Report,
    keeping: KeepingSchedules | None = None,
    interrupts: str = "catchable",
) -> list[str]:
    """Return the command line that starts such a process.

    Most parameters are options of `leveret worker`. With `one_url`, apps send to `LEVERET_URL`, whatever URL they were
    made with. `report` has the files that it shares with the worker. `keeping` is notified if an app has schedules.
    """
    from leveret import _core

    words = [sys.executable, "-m", "leveret._programs.child", f"--concurrency={concurrency}"]
    words += [f"--log-level={log_level}", f"--log-format={log_format}", f"--interrupts={interrupts}"]
    words += [f"--processes={processes}"]
    words += ["--one-url"] * one_url + [f"--settings-to={report.descriptor}", f"--log-to={report.log}"]
    if keeping is not None:
        words += [f"--schedules-to={keeping.address}", *(f"--scheduler={each}" for each in keeping.for_template)]
    words += ["--instrumented"] * is_auto_instrumented()
    for each in targets:
        # Processes that start later have the same plugins, also if their files are built again.
        words += [f"--app={each}"] if is_app(each) else [f"--plugin={each}", f"--kept={_core.keep_plugin(each)}"]
    return words


class _Arguments:
    """The words of `command`, and the pairs of words that src/pools/child_processes.cpp adds.

    Not read with argparse, which imports shutil and three libraries for compression.
    """

    def __init__(self, words: Sequence[str]) -> None:
        given: defaultdict[str, list[str]] = defaultdict(list)
        for word in words:
            name, _, value = word.partition("=")
            given[name].append(value)
        self.memory, self.news, self.child = (
            int(words[words.index(name) + 1]) for name in ("--memory", "--news", "--child")
        )
        self.template = int(words[words.index("--template") + 1]) if "--template" in words else None
        self.concurrency = int(given["--concurrency"][0])
        self.processes = int(given["--processes"][0])
        self.log_to = int(given["--log-to"][0])
        self.scheduler = [int(each) for each in given["--scheduler"]]
        self.settings_to = int(given["--settings-to"][0])
        self.schedules_to = "".join(given["--schedules-to"])
        self.interrupts = given["--interrupts"][0]
        self.log_level = given["--log-level"][0]
        self.log_format = given["--log-format"][0]
        self.one_url = "--one-url" in given
        self.instrumented = "--instrumented" in given
        self.app, self.plugin, self.kept = given["--app"], given["--plugin"], given["--kept"]


def _limits_of(app: AnyApp) -> str:
    """Return the memory and idle limits of tasks, a line for each, as src/pools/job_watchdog.hpp reads them."""
    policies = {name: spec_of(task).policy for name, task in app.load().items() if isinstance(task, Task)}
    return "".join(
        f"{policy.memory_limit or 0} {policy.idle_limit_ms or 0} {name}\n"
        for name, policy in policies.items()
        if policy.memory_limit or policy.idle_limit_ms
    )


def _start_once(apps: Sequence[AnyApp]) -> list[str]:
    """Return the queues of tasks whose jobs no fault may start twice."""
    tasks = [task for app in apps for task in app.load().values() if isinstance(task, Task)]
    return sorted({task.queue for task in tasks if spec_of(task).settings.max_crashes == 1})


def _application(app: Any) -> str:
    """Return an app's name, or else the package of its first task. As `application_of`, which imports too much."""
    packages = (outermost_package(str(spec_of(task).function.__module__)) for task in app.tasks.values())
    return app._name or next(packages, "")  # noqa: SLF001 - not for users


def _instrument() -> None:
    """Set up OpenTelemetry as `opentelemetry-instrument` did in the worker. Its older versions leave that to us."""
    if "leveret.otel" not in sys.modules:
        import_module(f"{_AUTO_INSTRUMENTATION}.sitecustomize")


def _tell_of_schedules(arguments: _Arguments, apps: Sequence[AnyApp]) -> None:
    """Tell the worker that it has schedules to keep. A mistake in one ends the worker, like others in an app."""
    from leveret.schedules.supervisor import say_so

    if arguments.child == 0:
        from leveret.schedules.declared import declared

        for app in apps:
            declared(app)
    say_so(arguments.schedules_to)


def _agree_on_broker(apps: Sequence[AnyApp]) -> str:
    """Return the URL of the apps for the worker, if they have the same. Otherwise return an empty text."""
    from leveret import _core

    urls = sorted({connection_of(app).broker_url() for app in apps})
    if len(urls) == 1:
        os.environ["LEVERET_URL"] = urls[0]  # for the producers of plugins
        return urls[0]
    if urls:  # the worker then uses the default, and steps must be kept where their jobs are
        shared = Connection(_core.default_url(), publish_deadline=None, batch_bytes=None, linger=None, results=None)
        for app in apps:
            connection_of(app).of_worker = shared
    return ""


def _agree_on_records(child: PoolChild, apps: Sequence[AnyApp]) -> None:
    """Tell the worker the `keep_finished` of its apps. Raises ValueError if they differ."""
    given = sorted({kept for app in apps if (kept := connection_of(app).keep_finished) is not None})
    if len(given) > 1:
        raise ValueError(
            f"cannot start a worker: its apps have different values of keep_finished, {given[0]} s and {given[-1]} s; "
            "give them the same one, or start a worker for each"
        )
    if given:
        child.tell("keep_finished", str(given[0]))
        os.environ["LEVERET_KEEP_FINISHED"] = str(given[0])  # for the other apps


def _tell_facts(child: PoolChild, apps: Sequence[AnyApp], handlers: Handlers, url: str) -> None:
    """Tell the worker what it must know of its apps."""
    if url:
        child.tell("url", url)
    _agree_on_records(child, apps)
    if apps:
        child.tell("application", _application(apps[0]))
    for fact, queues in (
        ("ordered", ordered_queues(*apps)),
        ("ended", getattr(handlers, "ended_queues", ())),
        ("start_once", _start_once(apps)),
    ):
        if queues:
            child.tell(fact, ",".join(queues))
    if limits := "".join(_limits_of(app) for app in apps):
        child.tell("limits", limits)
    if handlers.has_coroutines:
        child.tell("defers", "yes")


def _apply_options(arguments: _Arguments) -> None:
    """Set up the environment, output, logs, traces and interrupts."""
    from leveret._programs.output import set_up_log

    os.environ.update(share_of_cores(arguments.processes))
    for descriptor in (arguments.log_to, *arguments.scheduler):
        os.set_inheritable(descriptor, False)  # noqa: FBT003 - positional only
    if arguments.template is None:
        os.environ[PROCESS_NUMBER] = str(arguments.child)
    else:
        os.environ.pop(PROCESS_NUMBER, None)
        os.set_inheritable(arguments.template, False)  # noqa: FBT003 - positional only
    output: Any = sys.stdout
    output.reconfigure(line_buffering=True)  # through a pipe too, as a container's output is
    set_up_log(arguments.log_level, arguments.log_format)
    if arguments.instrumented:
        _instrument()
    if arguments.interrupts != "catchable":
        from leveret._handlers.interrupts import options

        options["interrupts"] = arguments.interrupts


def _record_frames_of_crashes() -> None:
    """Let the core's crash handler read Python's frames. `faulthandler.enable` stays free for the application."""
    from leveret import _core

    # Libraries choose theirs at either end of the range.
    unused = (signal.SIGRTMIN + signal.SIGRTMAX) // 2
    if signal.getsignal(unused) is signal.SIG_DFL:
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        faulthandler.register(unused, writer, all_threads=False)
        _core.record_python_frames(unused, reader)


def _become_child(arguments: _Arguments, socket: int) -> None:
    """Serve as the template. Returns in each process that it forks."""
    from leveret import _core
    from leveret._programs.template import fork_children

    import_module("leveret._handlers.interrupts")  # once for all
    arguments.child = fork_children(socket, arguments.scheduler)
    os.environ[PROCESS_NUMBER] = str(arguments.child)
    _core.follow_parent(arguments.memory)


def _serve(arguments: _Arguments) -> None:
    """Load everything, and run handlers until the worker ends."""
    from leveret import _core
    from leveret._handlers.handler import Handlers, prepare
    from leveret._programs.output import passing_on

    _core.follow_parent(arguments.memory)  # also while an app's import takes long
    # Otherwise asyncio.run would handle SIGINT, which is meant for the worker.
    signal.signal(signal.SIGINT, lambda _number, _frame: None)
    if not _core.wait_to_load(arguments.memory, arguments.child):
        return
    _apply_options(arguments)
    settings = Reporter(arguments.settings_to)
    apps = load_apps(arguments.app, one_url=arguments.one_url)
    tasks = sum(len(app.load()) for app in apps)
    settings.check()
    if arguments.schedules_to and any(has_schedules(app) for app in apps):
        _tell_of_schedules(arguments, apps)
    if arguments.template is not None:
        for app in apps:
            prepare(app)
        _become_child(arguments, arguments.template)
    handlers = Handlers(apps, concurrency=arguments.concurrency)
    handlers.stop_worker = settings.stop_worker
    with handlers:
        settings.close()  # a lifespan may have set some too
        if not tasks and not handlers and not arguments.plugin:
            raise ValueError(
                f"cannot start a worker: {', '.join(arguments.app)} has no tasks; name the modules that declare them: "
                'App(include=["shop.tasks"]), or with Django add their app to INSTALLED_APPS'
            )
        lines = _core.SiteLog(arguments.log_to)
        url = _agree_on_broker(apps)  # before the lifespans of plugins
        child = _core.PoolChild(
            arguments.memory,
            arguments.news,
            arguments.child,
            list(zip(arguments.plugin, arguments.kept, strict=True)),
            handlers,
            arguments.log_level,
            arguments.log_format,
            lines,
        )
        _tell_facts(child, apps, handlers, url)
        keep_for_process()
        add_path_entry()
        _record_frames_of_crashes()
        if arguments.child == 0 and not arguments.schedules_to and any(has_schedules(app) for app in apps):
            from leveret._admin.actions.retention import DeletingOldDead

            DeletingOldDead(apps)
        if child.alone and not is_green():
            from leveret._handlers.interrupts import interrupt_by_signal

            interrupt_by_signal()
        with passing_on(lines, arguments.log_format):
            have_ended = child.serve()
        if have_ended:
            del child
    flush()
    if not have_ended:
        os._exit(1)  # an ordinary exit would wait for the handlers


def main(words: Sequence[str]) -> NoReturn:
    """Run the process."""
    arguments = _Arguments(words)
    try:
        _serve(arguments)
    except SettingsChanged:
        os._exit(_SET_UP)
    except (ValueError, TypeError, ImportError) as error:
        from leveret._programs.output import print_failure

        print_failure(f"{error}{if_in_src(error)}", arguments.log_format)
        os._exit(_SET_UP)
    if arguments.template is not None and not arguments.plugin:  # plugins have destructors
        from leveret._programs.template import exit_quickly

        exit_quickly()
    sys.exit(0)


if __name__ == "__main__":
    main(sys.argv[1:])
