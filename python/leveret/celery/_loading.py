"""What `leveret celery` and each of its processes do to load an app."""

from __future__ import annotations

import logging
import os
import sys
import time
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING, Any

from leveret._base.lazy_imports import instances_in
from leveret._handlers.worker_logs import handlers_of
from leveret._programs.loading import if_in_src
from leveret._programs.output import OWN_HANDLER, log_stream
from leveret._tasks.publishing import connection_of
from leveret.celery import signals
from leveret.celery._forgotten import forgotten_tasks, other_integrations
from leveret.celery._imports import by_name, import_if_there
from leveret.celery._noting import doctor_goes_on
from leveret.celery._refusals import refusal
from leveret.celery._state import process
from leveret.celery.app.base import Celery
from leveret.celery.utils.log import TaskFormatter, task_logger
from leveret.errors import BrokerUnavailable
from leveret.logs import JobFilter, JsonFormatter

if TYPE_CHECKING:
    import leveret

VARIABLE = "_LEVERET_CELERY"
"""The environment variable in which the command tells its processes what it was given, as JSON."""
POOLS = {"prefork": "prefork", "processes": "prefork", "solo": "solo", "threads": "threads"}
_HEARS_SHUTDOWN = "hears-shutdown"
_PAUSE_STEP, _LONGEST_PAUSE = 2, 30
"""Seconds between two attempts to reach the broker, as in Celery."""

_log = logging.getLogger("leveret.celery")


def _app_in(module: ModuleType) -> Any:
    """Return a module's `app` or `celery`, that of its module `celery`, or its only app."""
    for name in ("app", "celery"):
        if name in vars(module) and isinstance(found := getattr(module, name), Celery):
            return found
    if hasattr(module, "__path__") and (inner := import_if_there(f"{module.__name__}.celery")) is not None:
        return _app_in(inner)
    return next(iter(instances_in(module, Celery).values()), None)


def find_app(given: dict[str, Any]) -> Any:
    """Import the app of `-A`, and give it the settings of the command line. Raises ValueError if there is none."""
    if (here := str(Path.cwd())) not in sys.path:
        sys.path.insert(0, here)
    process.command, process.node = given["command"], given.get("node", "")
    process.flows, process.folder = given.get("flows", ""), given.get("folder", "")
    target = given["app"]
    try:
        found = by_name(target)
    except (AttributeError, ImportError) as error:
        raise ValueError(f"cannot import {target} (looked in {here} first): {error}{if_in_src(error)}") from error
    app = _app_in(found) if isinstance(found, ModuleType) else found
    if not isinstance(app, Celery):
        raise ValueError(f"cannot load {target}: it has no app of leveret.celery; import Celery from leveret.celery")  # noqa: TRY004 - what was named is wrong
    app.set_current()
    app.set_default()
    app.conf.update(given["settings"])
    process.pool = app.conf.worker_pool
    process.worker = SimpleNamespace(app=app, hostname=process.node)
    return app


def pool_of(conf: Any) -> str:
    """Return the pool of `worker_pool`. Raises Unsupported for others."""
    if (pool := POOLS.get(str(conf.worker_pool))) is None:
        raise refusal(f"the pool {conf.worker_pool}", remedy="use --pool threads with a high -c")
    return pool


def _log_through_celery() -> None:
    """Put Leveret's loggers below those on which a site listens to Celery, unless it has set them up itself."""
    top = logging.getLogger("leveret")
    for name, other in (("celery", "celery"), ("schedules", "celery.beat"), ("worker", "celery.worker")):
        own, parent = top.getChild(name), logging.getLogger(other)
        is_heard = not all(isinstance(each, logging.NullHandler) for each in handlers_of(parent))
        if is_heard and top.propagate and not (top.handlers or own.handlers):
            own.parent = parent
            own.setLevel(own.level or top.level)


def _set_up_logging(conf: Any, level: int, file: str | None, log_format: str) -> None:
    """Do what Celery's worker does, unless a receiver of `setup_logging` wants to."""
    root = logging.getLogger()
    told = {"loglevel": level, "logfile": file, "colorize": False}
    root.handlers = [each for each in root.handlers if each.name != OWN_HANDLER]
    if signals.setup_logging.send(None, **told, format=conf.worker_log_format):
        return
    if conf.worker_hijack_root_logger:
        root.handlers, task_logger.handlers, logging.getLogger("celery").handlers = [], [], []
    task_logger.propagate = False
    for logger, form, signal in (
        (root, conf.worker_log_format, signals.after_setup_logger),
        (task_logger, conf.worker_task_log_format, signals.after_setup_task_logger),
    ):
        logger.setLevel(level)
        if not logger.handlers:
            logger.addHandler(handler := logging.StreamHandler(log_stream()))
            handler.setFormatter(TaskFormatter(form))
            if log_format == "json":
                handler.setFormatter(JsonFormatter())
                handler.addFilter(JobFilter())
        signal.send(None, logger=logger, **told, format=form)


def _warn(app: Any, native: leveret.App, given: dict[str, Any]) -> None:
    """Log what people should know at the start."""
    _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
    for text in (*other_integrations(app.conf), *app.conf.warnings()):
        _log.warning("%s", text)
    if ignored := app.conf.ignored():
        _log.info("these settings have no effect with Leveret: %s", ", ".join(ignored))
    if given["command"] != "worker":
        return
    others = sorted({task.queue for task in native.tasks.values()} - set(given["queues"]))
    if others and not given["has_queues"]:
        _log.warning(
            "this worker does not read %s, to which tasks are sent; name all queues with -Q", ", ".join(others)
        )
    wanting = [task for task in app.tasks.values() if task.acks_late and task.reject_on_worker_lost and task.time_limit]
    if limited := [task.name for task in wanting if not app.broker.tells_crashes_from_limits(task)]:
        _log.warning("on RabbitMQ, a job with a time limit is dead after its process crashed: %s", ", ".join(limited))
    if process.pool != "prefork":
        _log.warning("with --pool %s, time limits and revoke(terminate=True) interrupt no job", process.pool)


def _be_main_process() -> None:
    """Let the template stand for Celery's main process, in which what `worker_ready` starts outlives the others."""
    import multiprocessing

    from leveret._programs import template

    def name_child(number: int) -> None:
        libraries: list[Any] = [multiprocessing, sys.modules.get("billiard")]
        for library in filter(None, libraries):
            own = library.current_process()
            own.name, own.index = f"ForkPoolWorker-{number + 1}", number

    template.in_child.append(name_child)
    process.is_first("ready")  # so that no fork sends it
    template.when_forked.append(lambda: signals.worker_ready.send(process.worker))


def wait_for_broker(app: Any) -> None:
    """Return when the broker answers, or before the last attempt that the settings allow. The caller makes that one."""
    connection, most, failures = connection_of(app.leveret), app.conf.retries_at_start(), 0
    while failures < most and connection.connected is None:
        try:
            connection.client()
        except BrokerUnavailable as error:
            failures += 1
            pause = min(failures * _PAUSE_STEP, _LONGEST_PAUSE)
            _log.disabled = False  # logging.config.dictConfig disables all loggers that it does not name
            _log.error("%s; trying again in %d s (%d/%g)", error, pause, failures, most)
            time.sleep(pause)
        else:
            connection.disconnect()  # this process may never send a job
            return


def load(given: dict[str, Any]) -> leveret.App:
    """Load the app with all its tasks, in a process that runs jobs or sends those of schedules."""
    app = find_app(given)
    is_first = process.is_first("load")
    if os.environ.get("DJANGO_SETTINGS_MODULE") and app.broker.find_site is not None:
        import_module("leveret.celery._django").set_up(app, sends_schedules=given["beat"] and is_first)
    app.import_task_modules()
    if given["command"] == "worker":  # in Celery, processes inherit what receivers of these have done
        signals.celeryd_init.send(process.node, instance=process.worker, conf=app.conf, options={})
        signals.worker_init.send(process.worker)
    native: leveret.App = app.broker.load()
    if text := forgotten_tasks(app.conf):
        raise ValueError(f"cannot start: {text}")
    _set_up_logging(app.conf, given["level"], given.get("logfile"), given.get("log_format", "text"))
    _log_through_celery()
    if given.get("preload"):
        _be_main_process()
    if is_first:
        if given["command"] == "worker":  # it connects when this process has loaded the app
            wait_for_broker(app)
        with suppress(BrokerUnavailable):  # the worker says that itself, and beat tries again
            for queue in given.get("queues") or {task.queue for task in native.tasks.values()}:
                app.broker.check_queue(queue)
        _warn(app, native, given)
        if given["beat"]:
            signals.beat_init.send(process.worker)
        if given["command"] == "worker" and signals.worker_shutdown.has_listeners(process.worker):
            Path(process.folder, _HEARS_SHUTDOWN).touch()
    return native


def import_tasks(app: Any, *, views: bool = False) -> None:
    """Import the modules of an app's tasks, and perhaps the views of its Django site, in a process that runs no job."""
    if os.environ.get("DJANGO_SETTINGS_MODULE") and app.broker.find_site is not None:
        site = import_module("leveret.celery._django")
        site.installed_apps()  # which sets Django up
        if views:
            with doctor_goes_on():
                site.import_views()
    app.import_task_modules()


def shut_down(given: dict[str, Any]) -> None:
    """Send `worker_shutdown` in the command's own process. That loads the tasks only now, and only for a receiver."""
    if Path(given["folder"], _HEARS_SHUTDOWN).exists():
        import_tasks(find_app(given))
        signals.worker_shutdown.send(process.worker)
