"""Runs chains, groups, chords and callbacks: one job walks their tree, and its children are the tasks.

A branch that runs next to others has a job of its own that walks it. After a failure, each task that is left out gets
a small job under its id, whose result says so. Without it, programs would wait for those ids forever.
"""

from __future__ import annotations

import inspect
import logging
import re
from datetime import timedelta
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import leveret
from leveret.celery import _sending, states
from leveret.celery._failures import End, end_of, marker
from leveret.celery._refusals import refusal
from leveret.celery._state import running
from leveret.celery._trees import firsts, named, parts, result_of, tasks
from leveret.celery.exceptions import ChordError
from leveret.celery.result import GroupResult

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from leveret.celery._trees import Node

__all__ = ["SKIP", "WALK", "call_errbacks", "is_revoked", "launch", "run_eagerly", "skip", "walk"]

WALK = "leveret.celery.walk"
SKIP = "leveret.celery.skip"
_FOREVER = timedelta(days=3650)
_HELD = re.compile(r'the id "(.+)" belongs to an unfinished job')
_PASSING = (leveret.BrokerUnavailable, leveret.Closed, leveret.PublishUnknown, leveret.StorageFailed, leveret.TimedOut)
"""Errors of a send after which the walking job is retried."""

_log = logging.getLogger("leveret.celery")


def _arguments(task: Node, given: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(task["args"]) if task["immutable"] else (*given, *task["args"])


def _apply_async(app: Any, task: Node, given: tuple[Any, ...], more: dict[str, Any]) -> Any:
    """Call the task's own `apply_async`, which applications override."""
    known = app.tasks.get(task["task"])
    call = partial(app.send_task, task["task"]) if known is None else known.apply_async
    return call(_arguments(task, given), dict(task["kwargs"]), **{**more, **task["options"], "task_id": task["id"]})


def _keep(task: Node, job: _sending.Prepared) -> None:
    """Put a prepared job into its node."""
    job["options"]["headers"][_sending.HEADER]["passes"] = task.get("passes", False)
    task |= {"job": job, "args": [], "kwargs": {}, "options": {}}


def _unprepared(task: Node) -> leveret.Unsupported:
    return refusal(
        f'"{task["task"]}" in a chain, a chord or a link',
        remedy="its apply_async must call that of Task immediately, with the task_id that it was given",
    )


def _prepare(app: Any, node: Node, given: tuple[Any, ...], family: dict[str, Any]) -> list[_sending.Prepared]:
    """Prepare the jobs with which a tree begins, and return them."""
    for task in firsts(node):
        job = task.get("job") or _sending.caught(task["id"], partial(_apply_async, app, task, given, family))
        if job is None:
            raise _unprepared(task)
        _keep(task, job)
    return [task["job"] for task in firsts(node)]


def _is_plain(node: Node) -> bool:
    return "task" in node and not (node["links"] or node["errbacks"])


def _walking(app: Any, node: Node, root: str | None, parent: str | None) -> Any:
    """Return the job that walks a tree whose first jobs are prepared."""
    first = next(firsts(node), None)
    queue = app.conf.task_default_queue if first is None else first["job"]["options"]["queue"]
    app.broker.check_queue(queue)
    chain = node if "chain" in node else {"chain": [node], "passes": node.get("passes", False)}
    return app.leveret.tasks[WALK].options(queue=queue).args(chain, root, parent)


def launch(app: Any, node: Node, given: tuple[Any, ...] = ()) -> Any:
    """Send a tree, and return its result. A group that nothing follows needs no walking job."""
    node = named(node)
    if "group" in node:
        results = [launch(app, each, given) for each in node["group"]]
        if len(results) == 1 and isinstance(results[0], GroupResult):  # as in Celery
            return results[0]
        return GroupResult(node["id"], results, app=app)
    if _is_plain(node):
        return _apply_async(app, node, given, {})
    if not any(tasks(node)):
        return None
    app.broker.check_steps()
    result = result_of(app, node)
    _Launch(app, node).run(given)
    return result


class _Launch:
    """Sends the job that walks a tree, once the tasks' own `apply_async` have made its first jobs.

    As in Celery, those may wait for a commit. If they are mocks, nothing is sent.
    """

    def __init__(self, app: Any, node: Node) -> None:
        above = running.get()
        self._app = app
        self._node = node
        self._parent = above and above.request.id
        self._root = (above and above.request.root_id) or next(tasks(node))["id"]
        self._absent = {task["id"]: task for task in firsts(node) if "job" not in task}

    def run(self, given: tuple[Any, ...]) -> None:
        """Check the later tasks, so that a mistake is raised here and not in a worker. Then ask for the first jobs."""
        for task in tasks(self._node):
            if "job" in task:
                _keep(task, task["job"])
            elif task["id"] not in self._absent:
                _sending.translated(self._app, task["task"], task["options"])
        asked = list(self._absent.values())
        if not asked:
            self._send()
        for task in asked:
            _apply_async(self._app, task, given, {"root_id": self._root, _sending.TAKER: self._take})
        if 0 < len(self._absent) < len(asked):
            raise _unprepared(next(iter(self._absent.values())))

    def _take(self, job: _sending.Prepared) -> None:
        if job["id"] not in self._absent:
            raise _unprepared(job)
        _keep(self._absent.pop(job["id"]), job)
        if not self._absent:
            self._send()

    def _send(self) -> None:
        call = _walking(self._app, self._node, self._root, self._parent)
        call.sender.options(ignore_result=True).send(*call.positional)
        for task in firsts(self._node):
            _sending.announce(task["job"])


def _wants_details(app: Any, errback: Node) -> bool:
    """Tell whether an error callback is called here with request, exception and traceback, or gets a job."""
    task = app.tasks.get(errback.get("task"))
    if task is None or task.is_bound:
        return False
    found = inspect.signature(task.run).parameters.values()
    positional = [each for each in found if each.kind in {each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD}]
    return len(positional) > 1 or any(each.kind is each.VAR_POSITIONAL for each in found)


def call_errbacks(app: Any, errbacks: list[Node], request: Any, end: End) -> None:
    """Call the error callbacks that take the details of a failure."""
    for errback in errbacks:
        if _wants_details(app, errback):
            try:
                given = _arguments(errback, (request, end.value, end.traceback))
                app.tasks[errback["task"]](*given, **errback["kwargs"])
            except Exception:  # noqa: BLE001 - whatever the application raises
                _log.exception('the error callback "%s" of job %s has failed', errback["task"], request.id)


def sent_errbacks(app: Any, errbacks: list[Node]) -> list[Node]:
    """Return the other error callbacks. Their jobs get the id of the failed one."""
    return [each for each in errbacks if not _wants_details(app, each)]


def is_revoked(app: Any, job: str) -> bool:
    """Tell whether a job of a tree was revoked. A worker may get it before the walking job has cancelled it."""
    try:
        return bool(app.broker.cancelled([job]))
    except _PASSING as error:
        raise leveret.RetryAfter(1, charged=False) from error


def skip(told: Any) -> Any:
    """Stand in for a task that is left out. The result says why."""
    return told


class _Walk:
    """One run of the job that walks a chain."""

    def __init__(self, app: Any, root: str | None, parent: str | None) -> None:
        self._app = app
        self._job = leveret.current_job()
        self._root = root
        self._parent = parent
        self._prepared: dict[str, _sending.Prepared] = {}
        """The jobs that this run has prepared and not yet announced, by id."""
        self._own: list[str] = []
        """The ids of the tasks that this run is sending itself."""

    def _calls(self, nodes: list[Node], given: tuple[Any, ...], *, alone: bool = False) -> Iterator[Any]:
        """Prepare and yield a job for each branch. This job looks after the callbacks of a task that is `alone`."""
        self._own = [node["id"] for node in nodes if alone or _is_plain(node)]
        for node in nodes:
            is_new = any("job" not in task for task in firsts(node))
            jobs = _prepare(self._app, node, given, {"root_id": self._root, "parent_id": self._parent})
            self._prepared |= {job["id"]: job for job in jobs if is_new}
            if alone or _is_plain(node):
                yield _sending.call_of(self._app, node["job"])
            else:
                yield _walking(self._app, node, self._root, self._parent)

    def _start(self, name: str, calls: Iterable[Any]) -> leveret.Children[Any]:
        self._prepared, self._own = {}, []
        try:
            children: leveret.Children[Any] = self._job.start(name, calls)
        except ValueError as error:  # a revocation holds the id of a job that is not sent yet, for a moment
            if (held := _HELD.search(str(error))) and is_revoked(self._app, held[1]):
                raise leveret.RetryAfter(1) from error
            raise
        for revoked in self._app.broker.cancelled(self._own):
            self._app.leveret.job(revoked).cancel()
        for job in self._prepared.values():
            _sending.announce(job)
        return children

    def _call_back(self, name: str, callbacks: list[Node], value: Any) -> None:
        """Start callbacks, and do not wait for them. One that cannot be sent does not stop the others."""
        for number, callback in enumerate(callbacks):
            try:
                self._start(f"{name} {number}", self._calls(parts(named(callback)), (value,)))
            except _PASSING:
                raise
            except Exception:  # noqa: BLE001 - whatever the application raises
                _log.exception("cannot send a callback of job %s", self._parent)

    def run(self, steps: list[Node]) -> End:
        """Run the steps one after the other, and return the end of the last one that ran."""
        end = End(states.SUCCESS)
        for number, step in enumerate(steps):
            given = (end.value,) if number else ()
            try:
                children = self._start(f"step {number}", self._calls(parts(step), given, alone="task" in step))
            except _PASSING:
                raise
            except Exception as error:  # noqa: BLE001 - whatever the application raises
                _log.exception("cannot send the job that follows %s", self._parent)
                return self._fail(steps[number:], End(states.FAILURE, error), step, given)
            ends = [end_of(each.result, each.failure) for each in children.ends(_FOREVER)]
            self._parent = ([self._parent] + [each["id"] for each in tasks(step)])[-1]
            end = ends[0] if "task" in step else _together(step, ends, is_header=number + 1 < len(steps))
            if end.state not in states.READY_STATES:  # after Ignore, nothing follows
                return end
            if end.state != states.SUCCESS:
                rest = steps[number + 1 :]
                failed, taken = (step, given) if "task" in step else (next(iter(rest), None), ())
                return self._fail(rest, end, failed, taken)
            self._call_back(f"link {number}", step.get("links", []), end.value)
        return end

    def _fail(self, rest: list[Node], end: End, failed: Node | None, given: tuple[Any, ...]) -> End:
        """Call the error callbacks of the step that has failed, and end the tasks that are left out."""
        if failed is not None and end.state == states.FAILURE:
            errbacks = list({each["key"]: each for task in firsts(failed) for each in task["errbacks"]}.values())
            if errbacks:
                self._parent = failed["id"]
                self._job.step("errbacks", call_errbacks, self._app, errbacks, self._request(failed, given), end)
                self._call_back("errback", sent_errbacks(self._app, errbacks), failed["id"])
        if left := [task["id"] for step in rest for task in tasks(step)]:
            sender, told = self._app.leveret.tasks[SKIP].options(queue=self._job.queue), marker(end)
            self._start("skipped", (sender.options(id=each).args(told) for each in left))
        return end

    def _request(self, failed: Node, given: tuple[Any, ...]) -> SimpleNamespace:
        """Return what an error callback is told of the job that has failed. `given` is the result before it."""
        job = failed.get("job", failed)
        args = list(_arguments(job, given)) if "immutable" in job else job.get("args", [])
        found = {"id": failed["id"], "task": job.get("task"), "root_id": self._root}
        return SimpleNamespace(args=args, kwargs=job.get("kwargs", {}), **found)


def _together(group: Node, ends: list[End], *, is_header: bool) -> End:
    """Return the end of a group, by those of its members."""
    for member, end in zip(group["group"], ends, strict=True):
        if end.state in states.PROPAGATE_STATES and is_header:
            last = list(tasks(member))[-1]["id"]
            return End(states.FAILURE, ChordError(f"Dependency {last} raised {end.value!r}"), end.traceback)
    other = next((end for end in ends if end.state != states.SUCCESS), None)
    return other or End(states.SUCCESS, [end.value for end in ends])


def walk(app: Any, chain: Node, root: str | None, parent: str | None) -> Any:
    """Walk a chain. Return its result if another job takes that, or a marker if it has none."""
    end = _Walk(app, root, parent).run(chain["chain"])
    if end.state != states.SUCCESS:
        return marker(end)
    return end.value if chain.get("passes") else None


def run_eagerly(app: Any, node: Node, given: tuple[Any, ...] = (), **more: Any) -> Any:
    """Run a tree in this thread, and return its result. As in Celery, a failure before the last step is raised."""
    if "group" in node:
        results = [run_eagerly(app, each, given, **more) for each in node["group"]]
        return GroupResult(named(node)["id"], results, app=app)
    if "task" in node:
        options = {**more, **node["options"], "task_id": node["id"], "callbacks": (node["links"], node["errbacks"])}
        return app.tasks[node["task"]].apply(_arguments(node, given), dict(node["kwargs"]), **options)
    result: Any = None
    for step in node["chain"]:
        before = result
        result = run_eagerly(app, step, given if before is None else (before.get(disable_sync_subtasks=False),), **more)
        result.parent = before
    return result
