"""`App`: the broker, the tasks, and the jobs that a program sends and waits for."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, overload

from leveret._base.blocking import in_cell, refuse_in_loop
from leveret._base.durations import seconds
from leveret._base.former_names import with_former_names
from leveret._base.job_ids import split_id
from leveret._jobs.connection import GRACE
from leveret._tasks.batch_task import batch_task_of_app
from leveret._tasks.middleware import checked_middleware
from leveret._tasks.publishing import SendingConnection
from leveret._tasks.registry import Registry, checked_name, sender_of
from leveret._tasks.task import NativeTask, Task

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
    from contextlib import AbstractAsyncContextManager, AbstractContextManager
    from datetime import datetime, timedelta
    from os import PathLike
    from types import ModuleType
    from typing import Self, Unpack
    from uuid import UUID

    from leveret._admin.info import LimitInfo, QueueInfo, WorkerInfo
    from leveret._admin.job_info import JobInfo
    from leveret._admin.workflow_info import WorkflowInfo
    from leveret._jobs.job import Ended, Job, JobState
    from leveret._options.options import DefaultSettings, SendOptions
    from leveret._tasks.cron import When
    from leveret._tasks.current_job import CurrentJob
    from leveret._tasks.declare import NativeDecorator, NativeSettings, TaskDecorator, TaskSettings
    from leveret._tasks.middleware import Middleware
    from leveret._tasks.sender import Args, Sender
    from leveret.schedules.control import Schedules
    from leveret.worker import Worker

__all__ = ["App"]


@with_former_names
class App:
    """A broker and the tasks whose jobs are sent to it. It connects at the first use. Any thread may use it.

    Example:
        >>> app = App("memory://")
        >>> @app.native
        ... def work(id: int, value: int = 3) -> int:
        ...     raise NotImplementedError
        >>> with app:
        ...     job = work.send(1)
    """

    def __init__(  # noqa: PLR0913 - each is named at the call
        self,
        url: str | None = None,
        *,
        name: str | None = None,
        publish_deadline: float | timedelta | None = None,
        batch_bytes: int | None = None,
        linger: float | timedelta | None = None,
        results: str | None = None,
        include: Sequence[str | ModuleType] = (),
        lifespan: Callable[[App], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]] | None = None,
        middleware: Sequence[
            Middleware | Callable[[CurrentJob], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]
        ] = (),
        schedules: Callable[[], Iterable[tuple[str, When, Args[Any]]]] | None = None,
        defaults: DefaultSettings | None = None,
        full_names: bool = False,
        keep_dead: float | timedelta | None = None,
        keep_finished: float | timedelta | None = None,
    ) -> None:
        """Create an app. This does not connect to the broker or create a file.

        Args:
            url: `sqlite:///path`, `postgresql://host/database`, `amqp://host`, `amqps://host` or `memory://`. Without
                it the app uses the environment variable LEVERET_URL, or `url` in `[tool.leveret]` of the nearest
                pyproject.toml in this directory or above. Otherwise it uses the file leveret.db next to that
                pyproject.toml, or in this directory.
            name: What tells the application from others on its broker: up to 64 letters, digits, `_` and `-`. By
                default the outermost package of its tasks, or their module. Give it if two applications have the same.
            publish_deadline: Seconds or a timedelta after which a send without an answer raises `PublishUnknown`. By
                default the configured value, or 30 seconds.
            batch_bytes: The largest message that `send_many` makes of several jobs, at most 1 MiB. By default the
                configured value, or 64 KiB.
            linger: Seconds or a timedelta, at most 1 second, that a single job waits for others to share its message.
                Jobs that are sent while another send waits for its answer share a message anyway. By default the
                configured value, or 0.
            results: A store for the results of jobs on RabbitMQ, so that other programs can read them by `app.job(id)`.
                `redis://user:password@host:port/db` (`rediss://` with TLS) and `postgresql://host/database` work for
                many machines, `sqlite:///path` for one. Workers need the same setting. It can also be a part of the
                URL: `amqp://host?results=redis://host`.
            include: Modules, or their names, whose tasks (`@leveret.task`, `@leveret.native`) belong to this app. Names
                are imported when a worker starts, or when such a task is first sent, which avoids import cycles.
            lifespan: A function that is called with the app in each worker process before the first job. It returns a
                context manager, sync or async, which is left when the worker stops. Use it for connections, for
                example. Each job starts with the context variables that it has set.
            middleware: Objects of `leveret.Middleware`, which run code around each job: when it is sent, around
                each attempt, and after its end. A function works too: it is called with the `CurrentJob` before each
                attempt of a Python task, and returns a context manager, sync or async. The first one is the outermost.
                If one suppresses an exception, the job succeeds without a result.
            schedules: For schedules that the application keeps in a table of its own: a function that returns
                `(name, when, task.args(…))` for each. One worker calls it every 3 seconds, inside the lifespan. If it
                raises, the rows that it has not reached stay as they were.
            defaults: Settings for all tasks and for `send_task`, such as `{"hard_limit": 600, "expires": 3600}`.
                A task's own setting wins. `DefaultSettings` lists them.
            full_names: Name tasks `module.function` instead of `function`, because several modules have functions of
                the same name. `name=` of a task still wins, and C++ tasks keep their names.
            keep_dead: Seconds or a timedelta after which workers delete dead jobs, since they hold arguments. By
                default they stay until you delete them.
            keep_finished: Seconds or a timedelta for which `find_job` has the arguments, times and worker of a finished
                job. With 0 only its result is kept. By default the configured value, or a day; 0 with Redis as the
                store. Results stay a day, or this long if it is longer.

        Raises:
            TypeError: If `include` is a str instead of a list, or `defaults` has an unknown setting.
            ValueError: If a number is out of range, or `name` is invalid.
        """
        self._name = checked_name(name)
        self._connection = SendingConnection(
            url,
            publish_deadline=publish_deadline,
            batch_bytes=batch_bytes,
            linger=linger,
            results=results,
            keep_finished=keep_finished,
        )
        try:
            self._connection.middleware = checked_middleware(middleware)
        except TypeError as error:
            raise TypeError(f"cannot create an app: {error}") from None
        self._registry = Registry(
            include=include,
            lifespan=lifespan,
            schedules=schedules,
            defaults=defaults,
            full_names=full_names,
            keep_dead=keep_dead,
        )
        self._registry.begin(self)

    # The connection

    @property
    def url(self) -> str:
        """The broker's URL for logs and messages, without the password."""
        return self._connection.url

    def close(self, grace: float | timedelta = GRACE) -> None:
        """Close the connection. Threads that wait for a result get `Closed`. Closing twice is allowed.

        Args:
            grace: Seconds or a timedelta to wait for messages that are being published. By default 5 seconds.
        """
        self._connection.close(grace)

    def __enter__(self) -> Self:
        """Use the app in a `with` block. A closed app can be used again this way."""
        self._connection.__enter__()
        return self

    def __exit__(self, *_error: object) -> None:
        """Close the connection, unless another `with` block or a worker of this process still uses the app."""
        self._connection.__exit__()

    # Tasks

    @property
    def tasks(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """The tasks by name. Those of the modules in `include` are there once they are loaded, see `load`."""
        return self._registry.tasks

    def load(self) -> dict[str, Task[..., Any] | NativeTask[..., Any]]:
        """Import the modules of `include` that were named, and return all tasks by name.

        Raises:
            ImportError: Or whatever importing them raises.
            ValueError: If two tasks have one name, or a task belongs to another app that is open.
        """
        self._registry.load(self)
        return self.tasks

    @overload
    def task[**P, C](self, function: Callable[P, C], /) -> Task[P, C]: ...
    @overload
    def task(self, /, *, name: str | None = None, **settings: Unpack[TaskSettings]) -> TaskDecorator: ...
    def task(self, function: Any = None, /, *, name: str | None = None, **settings: Unpack[TaskSettings]) -> Any:
        """Make a Python function a task: `@app.task` or `@app.task(queue="mail", max_retries=5)`.

        Args:
            function: The function, sync or async. It cannot be a method.
            name: The task's name, at most 255 bytes. By default the function's name.
            **settings: How its jobs are sent and run: `queue`, `max_retries`, `backoff`, `hard_limit`, `schedule` and
                the other keys of `TaskSettings`.

        Raises:
            TypeError: If the function is not a plain function, or a setting is unknown.
            ValueError: If a setting is invalid, or another task has the name. The message says where both tasks are.
        """
        if function is None:
            return partial(self._registry.declare, self, Task, name, settings)
        return self._registry.declare(self, Task, name, settings, function)

    batch_task = batch_task_of_app

    @overload
    def native[**P, C](self, function: Callable[P, C], /) -> NativeTask[P, C]: ...
    @overload
    def native(self, /, *, name: str | None = None, **settings: Unpack[NativeSettings]) -> NativeDecorator: ...
    def native(self, function: Any = None, /, *, name: str | None = None, **settings: Unpack[NativeSettings]) -> Any:
        """Declare a task whose code is in C++. The function gives its signature. Its body never runs.

        The C++ function gets all arguments by position, including defaults.

        Args:
            function: The function whose signature is used. It cannot be a method.
            name: The task's name in C++. By default the function's name.
            **settings: How its jobs are sent: `queue` (`native` by default), `max_retries`, `schedule` and the other
                keys of `NativeSettings`.

        Raises:
            TypeError: If the function is not a plain function, or a setting is unknown.
            ValueError: If a setting is invalid, or another task has the name. The message says where both tasks are.
        """
        if function is None:
            return partial(self._registry.declare, self, NativeTask, name, settings)
        return self._registry.declare(self, NativeTask, name, settings, function)

    def schedule(self, name: str, when: When, job: Args[Any], /) -> None:
        """Send a job periodically: `app.schedule("reminders", cron("@daily"), remind.args("all"))`.

        For code that runs when the application is imported: workers that import it keep the schedule. To change
        schedules while workers run, use `app.schedules`.

        After a rollback, the old version's schedules apply 5 seconds after the last new worker has stopped, or 75
        seconds after it was killed. If only a schedule's name changes, the old one ends when the first new worker
        starts. If a worker is killed while it sends a job, the schedule's next job may overlap with that one.

        Args:
            name: The schedule's name, which no other schedule has.
            when: `cron(…)` or `every(…)`.
            job: What `task.args(…)` returns.

        Raises:
            TypeError, ValueError: If an argument is invalid.
        """
        from leveret._tasks.schedule import check

        check(name, when, job)
        if name in self._registry.scheduled and not in_cell():
            raise ValueError(f'cannot add a second schedule "{name}": give it another name')
        self._registry.scheduled[name] = (name, when, job)
        self._connection.tasks_changed()  # a running app.worker() reads its schedules again

    @property
    def schedules(self) -> Schedules:
        """The schedules at the broker: list, add, remove, pause, resume and run them, from any program."""
        from leveret.schedules.control import Schedules

        return Schedules(self)

    def pause(self, queue: str, *, until: datetime | None = None) -> None:
        """Stop all workers from taking a queue's jobs, within a second. Sending still works, and running jobs finish.

        Args:
            queue: The queue.
            until: When the queue resumes: a datetime with a time zone. By default when `resume` is called.
        """
        from leveret._admin.actions.pauses import pause

        pause(self._connection.client(), queue, until)

    def resume(self, queue: str) -> None:
        """Let workers take jobs from a paused queue again."""
        from leveret._admin.actions.pauses import resume

        resume(self._connection.client(), queue)

    def queues(self) -> list[QueueInfo]:
        """Ask the broker for its queues: what waits, runs and is dead in each, as `leveret queues` shows it.

        RabbitMQ cannot list its queues. There you get those of the app's tasks, and those that workers read.
        """
        from leveret._admin.info import queues

        names = {"default", "native"} | {task.queue for task in self.load().values()}
        return queues(self._connection.client(), sorted(names))

    def limits(self, name: str | None = None) -> Iterator[LimitInfo]:
        """Yield each key that has jobs or a set number, of all limits or those with a name, as `leveret limits` does.

        A limit without a name has that of its task. Keys are read in pages while you iterate: there may be millions.
        """
        from leveret._admin.limits.listing import all_limits

        return all_limits(self._connection.client(), name)

    def set_limit(self, name: str, most: int, *, key: object = None, **which: float | timedelta | str | None) -> None:
        """Give a limit another number than the code's, for one `key` or else all that have none, until `reset_limit`.

        Raising it lets parked jobs start now, and lowering it takes back no permit. If several limits have the name,
        choose by `per`, `cost` or `until` as in `at_most`, or `by` for the name of the key. None means "without it".

        Raises:
            NotFound: If neither the app nor the broker knows the limit.
            TypeError, ValueError: If `most` is not from 1 to 1,000,000,000, several limits fit, or `key` does not
                fit the annotation of its parameter.
            Unsupported: On RabbitMQ without a SQL store.
        """
        from leveret._admin.limits.numbers import set_numbers

        set_numbers(self._connection.client(), self.load().values(), name, most, [key], which)

    def reset_limit(self, name: str, *, key: object = None, **which: float | timedelta | str | None) -> None:
        """Remove the number that `set_limit` has set with the same arguments, if there is one. Raises as that does."""
        from leveret._admin.limits.numbers import RESET, set_numbers

        set_numbers(self._connection.client(), self.load().values(), name, RESET, [key], which)

    def workers(self) -> list[WorkerInfo]:
        """Return the workers of this broker with what they run, as `leveret inspect workers` shows them.

        Workers report every 5 seconds.
        """
        from leveret._admin.info import workers

        return workers(self._connection.client())

    def send_task(
        self,
        name: str,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        **options: Unpack[SendOptions],
    ) -> Job[Any]:
        """Send a job by the name of its task, for tasks that this program does not define.

        Leveret only checks that the arguments can be written as JSON. If the app has a task of this name, the task's
        own signature and settings apply.

        Args:
            name: The task's name.
            args: The positional arguments.
            kwargs: The keyword arguments.
            **options: As in `task.options`. The queue is by default the task's own if the app has the task, otherwise
                `native`, the queue of C++ tasks. A warning is logged once if no worker reads that queue.

        Raises:
            TypeError, ValueError, BrokerUnavailable, PublishRefused, PublishUnknown, Unsupported, Closed: As in `send`.
        """
        from leveret._admin.queues.default_queue import send_by_name

        return send_by_name(self, name, args, kwargs, options)

    def args(self, name: str, /, *args: Any, **kwargs: Any) -> Args[...]:
        """Do what `task.args(…)` does, by the task's name, for programs that cannot import the task.

        Use it in a schedule, in `send_many` of the task, or in `RetryAfter`. If the app has a task of this name, the
        task's own signature and settings apply.

        Raises:
            TypeError, ValueError: If it cannot be a task's name.
        """
        made: Args[...] = sender_of(self, name).args(*args, **kwargs)
        return made

    # Jobs

    @overload
    def job[R](self, id: str | UUID, task: Sender[..., Coroutine[Any, Any, R]], /) -> Job[R]: ...
    @overload
    def job[R](self, id: str | UUID, task: Sender[..., R], /) -> Job[R]: ...
    @overload
    def job(self, id: str | UUID, /) -> Job[Any]: ...
    def job(self, id: str | UUID, task: Any = None, /) -> Job[Any]:  # noqa: A002 - the word for it everywhere else
        """Return a job by its id. Another program may have sent it.

        Args:
            id: The job's `id` or `url_id`.
            task: The job's task. The result is then converted to its return type. Without it you get plain JSON values.

        Raises:
            ValueError: If the text is not a job id.
            Unsupported: If the broker does not keep results for other programs, as RabbitMQ without `results=`.
        """
        from leveret._tasks.by_id import job_by_id

        return job_by_id(self._connection, id, task)

    def find_job(self, id: str | UUID, /) -> JobInfo | None:  # noqa: A002 - as above
        """Ask the broker for a job's task, arguments, state, times and attempts. Another program may have sent it.

        The arguments are converted to the annotations of the job's task, if the app has that task.

        Args:
            id: The job's `id` or `url_id`.

        Returns:
            None if the broker has no trace of the job. On RabbitMQ that is also so before the job's first start.

        Raises:
            ValueError: If the text is not a job id.
        """
        from leveret._admin.job_info import job_info

        message, line = split_id(id)
        return job_info(self._connection.client(), f"{message}/{line}", self.tasks)

    def workflow(self, id: str | UUID, /) -> WorkflowInfo:  # noqa: A002 - as above
        """Ask the broker for a job's parent, its wait, and all its steps and children. Raises NotFound without it."""
        from leveret._admin.workflow_info import workflow_info

        return workflow_info(self._connection.client(), id)

    def jobs(  # noqa: PLR0913 - each is named at the call
        self,
        *,
        task: str | Sender[..., Any] | None = None,
        state: JobState | None = None,
        queue: str | None = None,
        contains: str | None = None,
        version: int | None = None,
        waits_for: str | None = None,
    ) -> Iterator[JobInfo]:
        """Yield the jobs that match all given arguments. The broker is read in pages while you iterate.

        Unfinished jobs come first, in the order in which they run. Dead jobs follow, then finished ones, both newest
        first. RabbitMQ has only dead jobs, oldest first, and with a store parked and finished ones.

        Redis has finished jobs oldest first, and those with chosen ids last. If the app does not know a job's task,
        `name=value` matches any positional argument. A text with ASCII letters or digits is found faster.

        Args:
            task: Their task, or its name.
            state: Any but `pending` and `unknown`.
            queue: The name of their queue.
            contains: A part of their arguments as JSON, or `name=value`, in upper or lower case.
            version: Their `CurrentJob.version`. A job that has stored no step has none.
            waits_for: Their `WorkflowInfo.waits_for`, or its part before the colon.

        Raises:
            NotFound: While you iterate, if there is no such queue.
            Unsupported: While you iterate, if the broker cannot show jobs in this state.
        """
        from leveret._admin.job_info import job_infos

        name: Any = getattr(task, "name", task)
        given = {"task": name, "state": state, "queue": queue, "contains": contains, "waits_for": waits_for}
        return job_infos(self._connection.client(), self.tasks, version, **given)

    def mark_done(self, id: str | UUID, /, result: object = None) -> None:  # noqa: A002 - as above
        """Make a dead job a succeeded one without running it, for example a payment that did go through.

        Its sender gets the result, `Middleware.ended` is called, and a parent that still waits goes on. A parent that
        has died of the job's failure needs a replay.

        Args:
            id: The job's `id` or `url_id`.
            result: The job's result. It must fit the task's return type, if the app has the task.

        Raises:
            NotFound: If the broker has no such dead job.
            ValueError: If the text is not a job id, or the job has another state.
            TypeError: If the result does not fit.
        """
        from leveret._admin.actions.marking import mark_done

        mark_done(self._connection.client(), id, result, self.load())

    def erase(
        self,
        ids: str | UUID | Iterable[str | UUID] | None = None,
        /,
        *,
        task: str | Sender[..., Any] | None = None,
        state: JobState | None = None,
        queue: str | None = None,
        contains: str | None = None,
    ) -> int:
        """Erase the arguments, results, errors and steps of finished jobs for good. Return the number of jobs.

        Their state is then `unknown`. Children are jobs of their own. Give either ids, or filters as for `jobs`.
        Filters pass over unfinished jobs, and find only what `jobs` finds.

        An id means all jobs that have had it, and a filter only those that match.

        Args:
            ids: The `id` or `url_id` of one job, or of several.
            task: Their task, or its name.
            state: Their state.
            queue: The name of their queue.
            contains: A part of their arguments as JSON, or `name=value`, in upper or lower case.

        Raises:
            ValueError: If a filter is empty. Also if a job of `ids` has not finished, or `name=value` cannot be decided
                for a job, as when the app lacks its task; the others are erased.
            NotFound: If nothing is stored of a job of `ids`; the others are erased. Also if there is no such queue.
            Unsupported: If the broker cannot show jobs in this state.
        """
        from leveret._admin.actions.erasing import erase_for_app

        name: Any = getattr(task, "name", task)
        client = self._connection.client()
        try:
            return erase_for_app(client, self.load(), ids, task=name, state=state, queue=queue, contains=contains)
        finally:
            self._connection.looked_up.clear()

    def results[R](self, jobs: Iterable[Job[R]], timeout: float | timedelta | None = None) -> Iterator[Ended[R]]:
        """Wait for many jobs and yield them in the given order. The broker is asked for all of them together.

        A job's failure is not raised. It is in `Ended.failure`.

        Args:
            jobs: A list of `Job`s, a `Jobs`, or any other iterable of jobs. It is read while results arrive.
            timeout: Seconds or a timedelta for all jobs together. None waits forever.

        Raises:
            ResultTimeout: After the finished jobs, if some did not finish in time.
            Unsupported: If a job was sent with `ignore_result=True`.
            RuntimeError: In a thread that runs an event loop. Use `results_async` there.
        """
        from leveret._jobs.collect import in_order

        refuse_in_loop("async for ended in app.results_async(jobs)")
        return in_order(jobs, self._patience(timeout))

    def as_completed[R](self, jobs: Iterable[Job[R]], timeout: float | timedelta | None = None) -> Iterator[Ended[R]]:
        """Do what `results` does, but yield each job as soon as it has finished. `jobs` is read completely first."""
        from leveret._jobs.collect import as_completed

        refuse_in_loop("async for ended in app.as_completed_async(jobs)")
        return as_completed(jobs, self._patience(timeout))

    def results_async[R](
        self, jobs: Iterable[Job[R]], timeout: float | timedelta | None = None
    ) -> AsyncIterator[Ended[R]]:
        """Do what `results` does, without blocking the event loop."""
        from leveret._jobs.collect import in_order_async

        return in_order_async(jobs, self._patience(timeout))

    def as_completed_async[R](
        self, jobs: Iterable[Job[R]], timeout: float | timedelta | None = None
    ) -> AsyncIterator[Ended[R]]:
        """Do what `as_completed` does, without blocking the event loop."""
        from leveret._jobs.collect import as_completed_async

        return as_completed_async(jobs, self._patience(timeout))

    def _patience(self, timeout: float | timedelta | None) -> float | None:
        return self._connection.patience(None if timeout is None else seconds(timeout, "timeout"))

    # Workers

    def worker(  # noqa: PLR0913 - each is named at the call
        self,
        *,
        threads: int = 1,
        queues: Sequence[str] | None = None,
        plugins: Sequence[str | PathLike[str]] = (),
        concurrency: int = 100,
        grace: float | timedelta = 25.0,
        log_level: str = "warning",
    ) -> Worker:
        """Return a worker that runs the app's jobs in this process. Use it as `with app.worker(): …`.

        Args:
            threads: The number of threads that run jobs. Only one of them runs Python code at a time.
            queues: The queues to take jobs from. By default those of the app's tasks.
            plugins: Files with C++ tasks, built by `leveret build`.
            concurrency: How many coroutines may run at the same time.
            grace: Seconds or a timedelta that running jobs get to finish when the worker stops.
            log_level: The lowest level that the logger `leveret.worker` gets: debug, info, warning or error.

        Raises:
            TypeError: If `queues` is a str instead of a list.
            ValueError: If a number is out of range.
        """
        from leveret.worker import Worker

        return Worker(
            self,
            threads=threads,
            queues=queues,
            plugins=plugins,
            concurrency=concurrency,
            grace=grace,
            log_level=log_level,
        )

    def __repr__(self) -> str:
        """Return the URL without its password."""
        return f"<App {self.url}>"
