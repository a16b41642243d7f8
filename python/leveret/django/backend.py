"""The backend for Django's own `django.tasks`, and for its backport `django-tasks`.

It sends jobs with the site's app, so `manage.py leveret worker` runs them:

    TASKS = {"default": {"BACKEND": "leveret.django.backend.LeveretBackend"}}
"""

from __future__ import annotations

import sys
import threading
from dataclasses import dataclass, field, make_dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils import timezone

from leveret._base.job_ids import is_made, split_id, with_slash
from leveret._jobs.job import place_of
from leveret._options.options import DefaultSettings, SendOptions, check_names, checked
from leveret._tasks.declare import TaskSettings
from leveret._tasks.publishing import connection_of
from leveret._tasks.registry import registry_of
from leveret.django._framework import BaseTaskBackend, InvalidTask, Task, TaskResultDoesNotExist, signals, task_backends
from leveret.django._settings import QUEUE_READER
from leveret.django._site import SiteApp, extensions, site_app
from leveret.django._task_handlers import handler_of
from leveret.django._task_results import header_of, mark_of, plain, result_of, waiting_job

if TYPE_CHECKING:
    from leveret._admin.job_info import JobInfo
    from leveret.django._framework import TaskResult

__all__ = ["LeveretBackend"]

_OF_TASKS = TaskSettings.__optional_keys__ - {"priority", "queue", "typed"}
_OPTIONS = DefaultSettings.__optional_keys__ & _OF_TASKS
_PATIENCE = 30
"""Seconds for reading a result that is stored."""
_lock = threading.RLock()
_tasks: dict[str, Task[..., Any]] = {}
"""Django's tasks by the marks of their names. A name in a message or an id is never imported."""


def _new_task(kind: Any, **given: Any) -> Any:
    """Create a task. For an unknown setting, raise TypeError with what to write instead."""
    check_names(given, kind.__dataclass_fields__, f"cannot make a task of {given.get('func')!r}: there is no setting")
    return object.__new__(kind)


LeveretTask: Any = make_dataclass(
    "LeveretTask",
    [(name, Any, field(default=None, compare=False, repr=False)) for name in sorted(_OF_TASKS)],
    bases=(Task,),
    namespace={"__module__": __name__, "__new__": _new_task},
    frozen=True,
    kw_only=True,
)
"""Django's `Task` with a field for each of Leveret's settings. `@task` passes its further keywords to this class."""


def _settings_of(task: Task[..., Any], names: frozenset[str]) -> dict[str, Any]:
    """Return those of the settings that `@task` has given a task."""
    return {name: value for name in names if (value := getattr(task, name, None)) is not None}


@dataclass
class _Uncommitted:
    """A job that the broker cannot see yet. It is a callback of `on_commit`, which Django drops at a rollback."""

    job: JobInfo

    def __call__(self) -> None:
        pass


class LeveretBackend(BaseTaskBackend):
    """Enqueues Django's tasks as jobs of the site's app. Its OPTIONS are settings of tasks, such as `max_retries`.

    They override `LEVERET["defaults"]`, and cannot have `queue`, `priority` and `typed`. The keywords of `@task`
    override both. `using(backend=…)` changes only the settings of a send, so not `backoff`.

    With `"QUEUES": []`, workers read only the queues that tasks name. For any other queue they list a task
    `leveret.django.queue.NAME`, which does nothing.

    Workers send `task_started` for each attempt, and `task_finished` after the last. They only log a receiver's
    exception. A result's `started_at` is that of the latest attempt, and its `errors` are those of `JobInfo.attempts`.
    Without a Python exception, an error's class is `JobDead`, `JobExpired` or `JobCancelled`.

    A job that was cancelled while it waited may have lost its arguments. With a `keep_finished` of 0, a prefetched job
    may be RUNNING, and a successful one has only its return value. On RabbitMQ, an expired result is READY.
    """

    task_class = LeveretTask
    supports_async_task = True
    supports_defer = True
    supports_priority = True

    def __init__(self, alias: str, params: Any) -> None:
        """Take an entry of TASKS. Raises ImproperlyConfigured if its OPTIONS are invalid."""
        super().__init__(alias, params)
        complaint = f'cannot use TASKS["{alias}"]["OPTIONS"]'
        if "url" in self.options:
            raise ImproperlyConfigured(f'{complaint}: the site has one broker; move "url" to the setting LEVERET')
        try:
            check_names(self.options, _OPTIONS, "it has no option")
            checked(self.options)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"{complaint}: {error}") from None
        self._settings: dict[str, Any] = {"max_retries": registry_of(site_app()).defaults.get("max_retries", 0)}
        self._settings |= {name: value for name, value in self.options.items() if value is not None}

    @property
    def supports_get_result(self) -> bool:  # type: ignore[override]
        """False on RabbitMQ without a store, and with `ignore_result`. This connects to the broker."""
        app = site_app()
        ignored = (registry_of(app).defaults | self._settings).get("ignore_result")
        return not ignored and connection_of(app).client().abilities().keeps_results

    def validate_task(self, task: Task[..., Any]) -> None:
        """Check a task, and give it to the site's app. Django calls this for each task that it creates."""
        super().validate_task(task)
        if task.name == "<lambda>":
            raise InvalidTask(f"cannot make a task of {task.module_path}: workers find tasks by name; use def")
        self._declare(task)

    def _declare(self, task: Task[..., Any]) -> None:
        name, app = task.module_path, site_app()
        mark = mark_of(name)
        with _lock:
            if mark in _tasks:
                if _tasks[mark].func is task.func:
                    return
                app.tasks.pop(name, None)  # its module was loaded again
            settings = self._settings | _settings_of(task, _OF_TASKS)
            app.task(name=name, queue=str(task.queue_name), typed=False, **settings)(handler_of(task, type(self)))
            _tasks[mark] = task

    def _complete(self, app: SiteApp) -> None:
        """Prepare workers for what `task.using` can choose: this backend for any task, and any of its queues."""
        if not all(isinstance(each, LeveretBackend) for each in task_backends.all()):
            for task in _loaded_tasks(len(sys.modules)):
                if mark_of(task.module_path) not in _tasks:
                    self._declare(task)
        with _lock:
            for queue in self.queues - {task.queue for task in list(app.tasks.values())}:
                # Workers and test engines read the queues of the app's tasks.
                app.task(name=f"{QUEUE_READER}{queue}", queue=str(queue), **self._settings)(_read_queue)

    def enqueue[**P, R](self, task: Task[P, R], args: Any, kwargs: Any) -> TaskResult[P, R]:
        """Send a job. On the site's own database, a job that is sent inside `atomic` is part of that transaction."""
        self.validate_task(task)
        app, at = site_app(), task.run_after
        args, kwargs, headers = plain(args), plain(kwargs), header_of(task)
        own, declared = _settings_of(task, _OPTIONS), _tasks[mark_of(task.module_path)]
        settings = self._settings | own
        options: Any = {name: value for name, value in settings.items() if name in SendOptions.__optional_keys__}
        if task.backend == declared.backend and own == _settings_of(declared, _OPTIONS):
            del options["max_retries"]  # it is the task's own, which a deployment may change
        sender = app.tasks[task.module_path].options(
            queue=str(task.queue_name),
            priority="high" if task.priority > 0 else "low" if task.priority < 0 else "normal",
            at=at if at is None or timezone.is_aware(at) else timezone.make_aware(at, timezone.get_default_timezone()),
            headers=headers,
            **options,
        )
        sent = sender.send(*args, **kwargs)
        job = waiting_job(sent.id)._replace(task=task.module_path, args=args, kwargs=kwargs, headers=headers)
        if place_of(sent)[0].uncommitted and "database" in app.settings:
            connection = connections[app.settings["database"]]
            if connection.in_atomic_block:
                connection.on_commit(_Uncommitted(job))
        result = cast("TaskResult[P, R]", result_of(task, job))
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Return what the broker knows of a job. On RabbitMQ, a job that has not started is READY with any valid id.

        Raises:
            TaskResultDoesNotExist: If there is no such job, or the site does not have its task.
            NotImplementedError: If results are not kept.
        """
        app = site_app()
        if not self.supports_get_result:
            raise NotImplementedError(
                f'cannot get the result "{result_id}": no results are kept; leave out ignore_result, and on RabbitMQ '
                'name a store: LEVERET["results"] = "postgresql://…"'
            )
        job_id, _, mark = str(result_id).rpartition(".")
        task = _tasks.get(mark)
        if task is None:
            app.load()
            task = _tasks.get(mark)
        if task is None:
            raise TaskResultDoesNotExist(
                f'cannot get the result "{result_id}": it is not an id of a known task; import the task\'s module'
            )
        job = _job(app, with_slash(job_id))
        if job is None or job.task not in {None, task.module_path}:
            raise TaskResultDoesNotExist(f'cannot get the result "{result_id}": there is no such job, or it is too old')
        return result_of(task, job, app.job(job.id).result(_PATIENCE) if job.state == "succeeded" else None)


def _job(app: SiteApp, job_id: str) -> JobInfo | None:
    """Return a job of the broker, or of this thread's open transaction."""
    try:
        split_id(job_id)
    except ValueError:
        return None
    if "database" in app.settings:
        for _, callback, *_ in connections[app.settings["database"]].run_on_commit:
            if isinstance(callback, _Uncommitted) and callback.job.id == job_id:
                return callback.job
    client, job = connection_of(app).client(), app.find_job(job_id)
    if job is None:
        may_wait = is_made(job_id) and not client.abilities().shows_waiting_jobs
        return waiting_job(job_id) if may_wait and not client.look_up(job_id, starts=False).erased else None
    is_only_received = job.state == "running" and job.started is None and client.abilities().keeps_records
    return job._replace(state="queued") if is_only_received else job


@lru_cache(1)
def _loaded_tasks(_modules: int) -> list[Task[..., Any]]:
    """Return the tasks of all backends in the loaded modules. They are searched again when their number changes."""
    # Lazy modules and objects would import something for `vars` and `isinstance`.
    modules = [each for each in list(sys.modules.values()) if type(each) is type(sys)]
    return [each for module in modules for each in list(vars(module).values()) if issubclass(type(each), Task)]


def _read_queue() -> None:
    """Do nothing. This task makes workers read a queue of TASKS that no other task names."""


def _extend(app: SiteApp, is_loading: bool) -> None:  # noqa: FBT001 - as `extensions` calls it
    for backend in task_backends.all() if is_loading else ():
        if isinstance(backend, LeveretBackend):
            backend._complete(app)  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - not for users


extensions.append(_extend)
