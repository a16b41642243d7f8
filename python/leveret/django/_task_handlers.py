"""What a worker runs for a task of `django.tasks`: its function, with the context and the signals."""

from __future__ import annotations

import inspect
from contextlib import suppress
from datetime import UTC, datetime
from inspect import Parameter
from traceback import format_exception
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.utils import timezone

from leveret import _core
from leveret._admin.jobs.records import note_start
from leveret._base.errors import Error, Reject, RetryAfter
from leveret._jobs.step_values import codec_of
from leveret._tasks.current_job import current_job
from leveret._tasks.spec import spec_of
from leveret._types.annotations import signature_of
from leveret._workflows.waiting import is_final, is_wait
from leveret.django._framework import TaskContext, TaskError, TaskResultStatus, signals
from leveret.django._site import site_app
from leveret.django._task_results import plain, result_of, waiting_job

if TYPE_CHECKING:
    from collections.abc import Callable

    from leveret.django._framework import Task


class _Attempt:
    """The attempt that runs now. Its methods may block, and receivers of signals may query the database."""

    def __init__(self, task: Task[..., Any], sender: type, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._sender = sender
        self._job = job = current_job()
        earlier = None
        if job.retry_count:
            with suppress(Error):  # the task can run without its earlier errors
                earlier = site_app().find_job(job.id)
        worker = note_start(site_app(), job)
        running = (earlier or waiting_job(job.id))._replace(
            state="running",
            args=args,
            kwargs=kwargs,
            headers=job.headers,
            retry_count=job.retry_count,
            started=datetime.now(UTC),
            finished=None,
            worker=worker,
        )
        self._result = result_of(task, running)
        self.context = (TaskContext(task_result=self._result),) if task.takes_context else ()
        """The arguments that come before those of the job."""
        signals.task_started.send_robust(sender, task_result=self._result)

    def succeed(self, value: Any) -> None:
        """Tell of the task's result."""
        object.__setattr__(self._result, "_return_value", value)
        self._finish(TaskResultStatus.SUCCESSFUL)

    def fail(self, error: BaseException) -> None:
        """Tell of an exception if it ends the job. Call it in the `except` block, where Django's log looks for it."""
        if self._is_last(error):
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            self._result.errors.append(TaskError(exception_class_path=path, traceback="".join(format_exception(error))))
            self._finish(TaskResultStatus.FAILED)

    def _is_last(self, error: BaseException) -> bool:
        if is_wait(error) or _core.is_cut_off():
            return False
        if isinstance(error, RetryAfter):
            return self._job.last_attempt and error.charged and error.limited
        policy = spec_of(site_app().tasks[self._job.task]).policy
        return self._job.last_attempt or isinstance(error, Reject) or is_final(error) or policy.rejects(error)

    def _finish(self, status: TaskResultStatus) -> None:
        object.__setattr__(self._result, "status", status)
        object.__setattr__(self._result, "finished_at", timezone.now())
        signals.task_finished.send_robust(self._sender, task_result=self._result)


def handler_of(task: Task[..., Any], sender: type) -> Callable[..., Any]:
    """Return the function of Leveret's task for one of Django's. `sender` sends the signals."""

    def run(*args: Any, **kwargs: Any) -> Any:
        attempt = _Attempt(task, sender, args, kwargs)
        try:
            value = _returned(task.func(*attempt.context, *args, **kwargs))
        except BaseException as error:
            attempt.fail(error)
            raise
        attempt.succeed(value)
        return value

    async def run_async(*args: Any, **kwargs: Any) -> Any:
        current_job()  # puts the job into the context, where the other thread finds it
        attempt = await sync_to_async(_Attempt)(task, sender, args, kwargs)
        try:
            value = _returned(await task.func(*attempt.context, *args, **kwargs))
        except BaseException as error:
            await sync_to_async(attempt.fail)(error)
            raise
        await sync_to_async(attempt.succeed)(value)
        return value

    handler: Any = run_async if inspect.iscoroutinefunction(task.func) else run
    handler.__qualname__, handler.__signature__ = task.func.__qualname__, _names_of(task)
    return handler  # type: ignore[no-any-return]


def _returned(value: Any) -> Any:
    """Return a task's result as JSON has it. Raise here if the worker would refuse it, or `task_finished` would lie."""
    value = plain(value)
    codec_of(Any).write(value)
    return value


def _names_of(task: Task[..., Any]) -> inspect.Signature:
    """Return a signature that names the arguments, for `hide` and limits. Like Django, it leaves checks to the call."""
    given = list(signature_of(task.func).parameters.values())[1 if task.takes_context else 0 :]
    kinds = {each.kind for each in given}
    rest = {Parameter.VAR_POSITIONAL: "_more_args", Parameter.VAR_KEYWORD: "_more_kwargs"}
    optional = [
        each.replace(default=None) if each.default is Parameter.empty and each.kind not in rest else each
        for each in given
    ]
    optional += [Parameter(name, kind) for kind, name in rest.items() if kind not in kinds]
    return inspect.Signature(sorted(optional, key=lambda each: each.kind))
