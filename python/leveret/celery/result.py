"""The results of jobs and of groups, in Celery's words."""

from __future__ import annotations

from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import leveret
from leveret._base.clock import monotonic
from leveret._jobs.states import FINISHED
from leveret._tasks.publishing import connection_of
from leveret.celery import exceptions, states
from leveret.celery._failures import End, end_of
from leveret.celery._refusals import Refusing, missing_in, refusal
from leveret.celery._state import current_app, joins_denied, setting, stored_id
from leveret.celery._unfinished import unfinished_state
from leveret.celery._values import arrived

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from datetime import datetime

__all__ = [
    "AsyncResult",
    "EagerResult",
    "GroupResult",
    "ResultBase",
    "ResultSet",
    "allow_join_result",
    "result_from_tuple",
]


_LOOKS_EVERY = 0.1
"""Seconds between two looks at the state for `on_message`. Workers report that often."""
REDELIVERED = "leveret.celery.redelivered"
"""A keyword argument that only the job has, after `Reject(requeue=True)`."""


def allow_join_result() -> AbstractContextManager[None]:
    """Let a task wait for results inside a `with` block."""
    return setting(joins_denied, False)  # noqa: FBT003 - the variable's value


def _check_join(*, denied: bool) -> None:
    if denied and joins_denied.get():
        raise RuntimeError(
            "Never call result.get() within a task! It may wait for a job that no free worker can run; use a chain, "
            "or pass disable_sync_subtasks=False"
        )


def _left(deadline: float | None) -> float | None:
    return None if deadline is None else max(deadline - monotonic(), 0.001)


class _NoResultError(exceptions.TimeoutError, leveret.NotFound):
    """Raised when no result can come. Celery would wait for it until the timeout."""


class ResultBase(Refusing):
    """What results of jobs and of groups have in common."""

    id: Any
    parent: Any = None
    """The result of what comes before it in a chain."""

    def __init__(self, app: Any) -> None:
        self.app = app or current_app()

    def as_tuple(self) -> tuple[Any, ...]:
        """Return the ids as nested tuples, for `result_from_tuple`. A task that returns a result returns these."""
        return _as_tuple(self, None)

    def __bool__(self) -> bool:
        return True


class AsyncResult(ResultBase):
    """The state and the result of a job, by its id. A job that the broker does not know is PENDING."""

    TimeoutError = exceptions.TimeoutError
    is_of_send = False
    """Whether `apply_async` has made it, for a new job."""

    def __init__(
        self,
        id: Any,  # noqa: A002 - as in Celery
        backend: Any = None,  # noqa: ARG002 - as in Celery
        task_name: Any = None,  # noqa: ARG002 - as in Celery
        app: Any = None,
        parent: Any = None,
    ) -> None:
        if id is None:
            raise ValueError("cannot look up a result: its id is None")
        super().__init__(app)
        self.id = id
        self.parent = parent
        self.ignored = False
        """Whether the job was sent with `ignore_result`."""
        self.sent: leveret.Job[Any] | None = None
        """The job as Leveret's `send` returned it. On RabbitMQ without a store, only this one gets the result."""
        self._end: End | None = None

    @property
    def task_id(self) -> Any:
        """The same as `id`."""
        return self.id

    def _job(self) -> leveret.Job[Any] | None:
        """Return Leveret's job. None if the result cannot come from the broker."""
        if self._end is None or self._end.state not in states.READY_STATES:
            self._end = self.app.eager_results.find(self.id)
        if self._end is not None or (self.sent is None and self.app.conf.task_always_eager):
            return None
        if not self.app.broker.keeps_results:
            raise NotImplementedError(
                f"cannot get the result of job {self.id}: no result backend is configured; set result_backend to the "
                "broker's URL"
            )
        if self.ignored and self.sent is None:
            return None
        job: leveret.Job[Any] = self.sent or self.app.leveret.job(stored_id(self.id))
        return job

    def _wait(self, job: leveret.Job[Any], timeout: float | None) -> End:
        try:
            end = end_of(job.result(timeout), None)
        except leveret.JobFailed as failure:
            end = end_of(None, failure)
        except leveret.ResultTimeout as error:
            why = str(error)
            if self.sent is None and job.state() == "unknown":
                why = (
                    f"no result of job {self.id} within {timeout or 0:g} s: the broker does not have the job; a chain "
                    "or a chord sends it only after the tasks before it, so wait longer"
                ) + (", unless it was never sent or its result has expired" if self.parent is None else "")
            raise exceptions.TimeoutError(why) from None
        except leveret.NotFound as error:
            raise _NoResultError(str(error)) from None
        return self._take(end)

    def _take(self, end: End) -> End:
        """Return the state for how the job has ended. A failure is not kept: it may be replayed, or marked as done."""
        if end.state == states.IGNORED:
            end = end.value or End(states.PENDING)
        if end.state in {states.REVOKED, states.SUCCESS}:
            self._end = end
        return end

    def _now(self, *, exact: bool = True) -> End:
        """Return the state, without waiting. Unless it must be `exact`, a job that has not finished is PENDING."""
        job = self._job()
        if job is None:
            return self._end or End(states.PENDING)
        if (end := unfinished_state(self.app, job, exact=exact, was_sent=self.sent is not None)) is not None:
            return end
        with suppress(exceptions.TimeoutError):  # it was replayed or erased just now
            return _off_the_loop(lambda: self._wait(job, 0))
        return End(states.PENDING)

    def get(  # noqa: PLR0913 - the parameters are Celery's
        self,
        timeout: float | None = None,
        propagate: bool = True,  # noqa: FBT001, FBT002 - as in Celery
        interval: float = 0.5,  # noqa: ARG002 - as in Celery
        *,
        disable_sync_subtasks: bool = True,
        callback: Callable[[Any, Any], object] | None = None,
        on_message: Callable[[dict[str, Any]], object] | None = None,
        **options: Any,
    ) -> Any:
        """Wait for the job, and return its result. With `propagate`, raise its exception.

        `on_message` gets each new state that this call sees.
        """
        check_wait(options)
        if self.ignored:
            return None
        _check_join(denied=disable_sync_subtasks)
        end = self._ended(timeout or None) if on_message is None else self._watched(timeout or None, on_message)
        if propagate and end.state in states.PROPAGATE_STATES:
            if isinstance(end.value, exceptions.ChordError) and options.get("follow_parents", True):
                self._raise_of_parents()
            raise end.value
        if callback is not None:
            callback(self.id, end.value)
        return end.value

    wait = get

    def _ended(self, timeout: float | None) -> End:
        job = self._job()
        end = self._end if job is None else _off_the_loop(lambda: self._wait(job, timeout))
        if end is None or (end.state not in states.READY_STATES and job is not None):
            why = "no eager call has stored it" if end is None else "its task has raised Ignore or Retry"
            raise exceptions.TimeoutError(f"job {self.id} will have no result: {why}")
        return end

    def _watched(self, timeout: float | None, tell: Callable[[dict[str, Any]], object]) -> End:
        deadline, last = timeout and monotonic() + timeout, repr(End(states.PENDING))
        while (job := self._job()) is not None and job.state() not in FINISHED:
            if deadline and monotonic() > deadline:
                break
            if (end := self._now()).state not in states.READY_STATES and repr(end) != last:
                last = repr(end)
                tell(self._meta(end))
            with suppress(exceptions.TimeoutError):
                _off_the_loop(partial(self._wait, job, _LOOKS_EVERY))
                break
        end = self._ended(_left(deadline))
        tell(self._meta(end))
        return end

    def _meta(self, end: End) -> dict[str, Any]:
        text = end.traceback or (str(end.value) if end.state == states.RETRY else None)
        return {"task_id": self.id, "status": end.state, "result": end.value, "traceback": text, "children": []}

    def _get_task_meta(self) -> dict[str, Any]:
        """Return the state as a dict. Libraries such as celery-progress call this."""
        return self._meta(self._now())

    def _raise_of_parents(self) -> None:
        """Raise the exception that has made a chord fail."""
        parent = self.parent
        while parent is not None:
            with suppress(exceptions.ChordError):  # an earlier task of the body
                parent.maybe_throw()
            parent = parent.parent

    def maybe_throw(self) -> Any:
        """Raise the job's exception if it has failed. Otherwise return `result`."""
        end = self._now()
        if end.state in states.PROPAGATE_STATES:
            raise end.value
        return end.value

    @property
    def state(self) -> str:
        """PENDING, STARTED, RETRY, SUCCESS, FAILURE, REVOKED, or what the task has given `update_state`."""
        return self._now().state

    @property
    def status(self) -> str:
        """The same as `state`."""
        return self.state

    @property
    def result(self) -> Any:
        """What the task has returned or raised. Before that, the `meta` of `update_state`, or None."""
        return self._now().value

    @property
    def info(self) -> Any:
        """The same as `result`."""
        return self.result

    @property
    def traceback(self) -> str | None:
        """The traceback of a failed job, as text."""
        return self._now().traceback

    def _info(self) -> leveret.JobInfo | None:
        """Return what the broker knows of the job. None also for one that only stands in for it in a chain."""
        if self.sent is None and self.app.conf.task_always_eager:
            return None
        found: leveret.JobInfo | None = self.app.leveret.find_job(stored_id(self.id))
        return found if found and found.task and not found.task.startswith("leveret.celery.") else None

    @property
    def name(self) -> str | None:
        """The name of the task. This and the next six are None if the broker has no record of the job."""
        return None if (info := self._info()) is None else info.task

    @property
    def args(self) -> list[Any] | None:
        """The positional arguments."""
        return None if (info := self._info()) is None else [*map(arrived, info.args)]

    @property
    def kwargs(self) -> dict[str, Any] | None:
        """The keyword arguments."""
        if (info := self._info()) is None:
            return None
        return {name: arrived(value) for name, value in info.kwargs.items() if name != REDELIVERED}

    @property
    def retries(self) -> int | None:
        """How many attempts came before the current or the last one."""
        return None if (info := self._info()) is None else info.retry_count

    @property
    def worker(self) -> str | None:
        """The name of the worker that runs the job, or on which it finished."""
        if (info := self._info()) is None or info.worker is None:
            return None
        return info.worker.rpartition(":")[0] or info.worker

    @property
    def queue(self) -> str | None:
        """The name of the queue."""
        return None if (info := self._info()) is None else info.queue

    @property
    def date_done(self) -> datetime | None:
        """When the job finished, in UTC."""
        return None if (info := self._info()) is None else info.finished

    def ready(self) -> bool:
        """Tell whether the job has finished."""
        return self._now(exact=False).state in states.READY_STATES

    def successful(self) -> bool:
        """Tell whether the job has succeeded."""
        return self._now(exact=False).state == states.SUCCESS

    def failed(self) -> bool:
        """Tell whether the job has failed."""
        return self._now(exact=False).state == states.FAILURE

    def revoke(self, **options: Any) -> None:
        """Do what `app.control.revoke` does."""
        self.app.control.revoke(self.id, **options)

    def forget(self) -> None:
        """Erase what is stored of the job and of its parents, as `App.erase` does. Unfinished jobs stay as they are."""
        from leveret._admin.actions.erasing import forget

        if self.parent is not None:
            self.parent.forget()
        self.app.eager_results.forget(self.id)
        if self.sent is not None or not self.app.conf.task_always_eager:
            client = connection_of(self.app.leveret).client()
            if client.abilities().keeps_results:
                forget(client, stored_id(self.id))
                self.sent = None  # it has a copy of the result
        self._end = None

    def __eq__(self, other: object) -> bool:
        return bool(self.id == (other.id if isinstance(other, AsyncResult) else other))

    def __hash__(self) -> int:
        return hash(self.id)

    def __reduce__(self) -> tuple[Any, ...]:
        return result_from_tuple, (self.as_tuple(),)

    def __str__(self) -> str:
        return str(self.id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.id}>"


def check_wait(options: dict[str, Any]) -> None:
    """Raise Unsupported for the further options of `get`."""
    for name, value in options.items():
        if value is not None and name not in {"follow_parents", "no_ack"}:
            raise refusal(f"get({name}=…)", remedy="call get with a timeout in a loop")


def _off_the_loop[T](call: Callable[[], T]) -> T:
    """Call a function that waits. Leveret refuses to block an event loop, but Celery's callers may rely on it."""
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(call).result()
    return call()


class EagerResult(AsyncResult):
    """The result of a task that was run in this process."""

    def __init__(self, id: Any, ret_value: Any, state: str, traceback: str | None = None, name: Any = None) -> None:  # noqa: A002 - as in Celery
        super().__init__(id)
        self._name = name
        self._end = End(state, ret_value, traceback)

    @property
    def name(self) -> Any:
        """The name of the task."""
        return self._name

    def _info(self) -> None:
        return None

    def _job(self) -> None:
        return None

    def __reduce__(self) -> tuple[Any, ...]:
        return EagerResult, (self.id, self.result, self.state, self.traceback)

    def ready(self) -> bool:
        """Return True."""
        return True

    def revoke(self, **_options: Any) -> None:
        """Set the state to REVOKED."""
        self._end = End(states.REVOKED, exceptions.TaskRevokedError("revoked"))

    def forget(self) -> None:
        """Do nothing, because no broker has the result."""


class EagerResults:
    """The results of eager calls with `task_store_eager_result`. Only this process has them, for a day."""

    def __init__(self) -> None:
        self._ends: dict[str, tuple[float, End]] = {}

    def keep(self, job: str, end: End) -> None:
        """Keep an end, and drop the old ones."""
        now = monotonic()
        self._ends.pop(job, None)
        self._ends[job] = now + 86_400, end
        if len(self._ends) % 1000 == 0:
            for old in [key for key, (until, _) in list(self._ends.items()) if until < now]:
                self._ends.pop(old, None)

    def forget(self, job: str) -> None:
        """Drop a job's end."""
        self._ends.pop(str(job), None)

    def find(self, job: str) -> End | None:
        """Return a job's end, if it was kept."""
        return self._ends.get(str(job), (0, None))[1]


class ResultSet(ResultBase):
    """Several results, in order."""

    def __init__(self, results: Iterable[Any] | None, app: Any = None) -> None:
        super().__init__(app)
        self.results = list(results or ())

    def add(self, result: Any) -> None:
        """Add a result that is not there yet."""
        if result not in self.results:
            self.results.append(result)

    def get(
        self,
        timeout: float | None = None,
        propagate: bool = True,  # noqa: FBT001, FBT002 - as in Celery
        interval: float = 0.5,  # noqa: ARG002 - as in Celery
        **options: Any,
    ) -> list[Any]:
        """Wait for all jobs, and return their results. With `propagate`, raise the exception that comes first."""
        deadline = monotonic() + timeout if timeout else None
        if propagate and not (options.get("callback") or options.get("on_message")):
            _check_join(denied=options.get("disable_sync_subtasks", True) and any(self._waiting()))
            if (failed := _off_the_loop(partial(self._first_failed, deadline))) is not None:
                failed.get(disable_sync_subtasks=False)
        return [each.get(_left(deadline), propagate, **options) for each in self.results]

    def _waiting(self) -> Iterator[tuple[leveret.Job[Any], AsyncResult]]:
        """Yield the results that must come from the broker, each after its job."""
        for each in self.results:
            if isinstance(each, ResultSet):
                yield from each._waiting()  # noqa: SLF001 - a ResultSet
            elif isinstance(each, AsyncResult) and not each.ignored and (job := each._job()) is not None:  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - of this module
                yield job, each

    def _first_failed(self, deadline: float | None) -> AsyncResult | None:
        """Wait until a job has failed, and return its result. None if none has, or if `get` has something to raise."""
        waiting = {job.id: (job, each) for job, each in self._waiting()}
        if len(waiting) > 1:
            app = next(iter(waiting.values()))[1].app
            with suppress(leveret.NotFound, leveret.ResultTimeout):
                for ended in app.leveret.as_completed([job for job, _ in waiting.values()], _left(deadline)):
                    each = waiting[ended.job.id][1]
                    if each._take(end_of(ended.result, ended.failure)).state in states.PROPAGATE_STATES:  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - as above
                        return each
        return None

    join = join_native = get

    def maybe_throw(self) -> None:
        """Raise the exception of the first job that has failed, if any."""
        for each in self.results:
            each.maybe_throw()

    def ready(self) -> bool:
        """Tell whether all jobs have finished."""
        return all(each.ready() for each in self.results)

    def waiting(self) -> bool:
        """Tell whether a job has not finished."""
        return not self.ready()

    def successful(self) -> bool:
        """Tell whether all jobs have succeeded."""
        return all(each.successful() for each in self.results)

    def failed(self) -> bool:
        """Tell whether a job has failed."""
        return any(each.failed() for each in self.results)

    def completed_count(self) -> int:
        """Return how many jobs have succeeded."""
        return sum(each.successful() for each in self.results)

    def revoke(self, **options: Any) -> None:
        """Revoke all jobs."""
        for each in self.results:
            each.revoke(**options)

    def forget(self) -> None:
        """Erase all jobs that have finished."""
        for each in self.results:
            each.forget()

    def __iter__(self) -> Iterator[Any]:
        return iter(self.results)

    def __getitem__(self, index: int) -> Any:
        return self.results[index]

    def __len__(self) -> int:
        return len(self.results)


class GroupResult(ResultSet):
    """The results of a group. Its id finds nothing in other programs: keep the ids of its jobs, or `as_tuple()`."""

    def __init__(self, id: Any = None, results: Any = None, parent: Any = None, app: Any = None) -> None:  # noqa: A002 - as in Celery
        super().__init__(results, app)
        self.id = id
        self.parent = parent

    @property
    def children(self) -> list[Any]:
        """The same as `results`."""
        return self.results

    @classmethod
    def restore(cls, *_args: Any, **_kwargs: Any) -> None:
        """Raise Unsupported."""
        raise refusal("GroupResult.save and restore", "restore")

    save = restore

    def __repr__(self) -> str:
        return f"<GroupResult: {self.id} [{', '.join(each.id for each in self.results)}]>"


def _as_tuple(result: Any, shared: Any) -> tuple[Any, ...]:
    """Return the ids without `shared`, the parent of the group around. Each member would repeat it."""
    parent = None if result.parent is None or result.parent is shared else _as_tuple(result.parent, shared)
    members = [_as_tuple(each, result.parent) for each in result] if isinstance(result, GroupResult) else None
    return (result.id, parent), members


def result_from_tuple(r: Any, app: Any = None, _shared: Any = None) -> Any:
    """Return the result of which `as_tuple` gave these ids."""
    (own, before), members = r
    parent = result_from_tuple(before, app, _shared) if before else _shared
    if members is None:
        return AsyncResult(own, app=app, parent=parent)
    return GroupResult(own, [result_from_tuple(each, app, parent) for each in members], parent, app)


if not TYPE_CHECKING:  # otherwise type checkers would accept every name
    __getattr__ = missing_in(__name__)
