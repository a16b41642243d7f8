"""Sends chains, groups, chords and callbacks: one job walks their tree, and its children are the tasks."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import leveret
from leveret._base.errors import Outage
from leveret._base.job_ids import Label
from leveret._types.annotations import signature_of
from leveret.celery import _sending, _sentry, states
from leveret.celery._failures import End, marker
from leveret.celery._packing import is_packed, packed, queues, split, unpacked
from leveret.celery._refusals import refusal
from leveret.celery._routes import has_functions
from leveret.celery._state import process, running
from leveret.celery._trees import Node, firsts, named, result_of, tasks
from leveret.celery.result import GroupResult

if TYPE_CHECKING:
    from collections.abc import Callable


WALK = "leveret.celery.walk"
WALK_PACKED = "leveret.celery.walk_packed"
"""The same task for trees with the keys of `_packing`. Workers of earlier releases would not read those."""
SKIP = "leveret.celery.skip"
PASSING = (Outage, leveret.Closed, leveret.StorageFailed, leveret.TimedOut)
"""Errors of a send after which the walking job is retried."""

_log = logging.getLogger("leveret.celery")


def arguments(task: Node, given: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the positional arguments of a task. `given` is the result before it."""
    return tuple(task["args"]) if task["immutable"] else (*given, *task["args"])


def _apply_async(app: Any, task: Node, given: tuple[Any, ...], more: dict[str, Any]) -> Any:
    """Call the task's own `apply_async`, which applications override."""
    known, task = app.tasks.get(task["task"]), unpacked(task)
    call = partial(app.send_task, task["task"]) if known is None else known.apply_async
    return call(arguments(task, given), dict(task["kwargs"]), **{**more, **task["options"], "task_id": task["id"]})


def _keep(task: Node, job: _sending.Prepared) -> None:
    """Put a prepared job into its node."""
    job["options"]["headers"][_sending.HEADER]["passes"] = task.get("passes", False)
    task |= {"job": job, "args": [], "kwargs": {}, "options": {}}
    task.pop("encoded", None)


def _unprepared(task: Node) -> leveret.Unsupported:
    return refusal(
        f'"{task["task"]}" in a chain, a chord or a link',
        remedy="its apply_async must call that of Task immediately, with the task_id that it was given",
    )


def _stand_in(app: Any, task: Node, answer: Any) -> _sending.Prepared:
    """Return a job that ends as after `Ignore`, for a task whose `apply_async` has declined because of a lock.

    Its `answer` is then the result of an earlier job, or one without an id. Raises Unsupported for others.
    """
    other = getattr(answer, "id", task["id"])
    if other == task["id"] or not isinstance(other, str | None) or getattr(answer, "is_of_send", False):
        raise _unprepared(task)
    _log.info('the chain ends at "%s", whose apply_async has sent no job', task["task"])
    job = {"task": SKIP, "id": task["id"], "args": [marker(End(states.IGNORED))], "stands_in": True}
    return {**job, "kwargs": {}, "options": {"queue": next(queues(app, task)), "headers": {_sending.HEADER: {}}}}


def prepare(app: Any, node: Node, given: tuple[Any, ...], family: dict[str, Any]) -> list[_sending.Prepared]:
    """Prepare the jobs with which a tree begins, and return them."""
    for task in firsts(node):
        if (job := task.get("job")) is None:
            job, answer = _sending.caught(task["id"], partial(_apply_async, app, task, given, family))
            job = job or _stand_in(app, task, answer)
        _keep(task, job)
    return [task["job"] for task in firsts(node)]


def is_plain(node: Node) -> bool:
    """Tell whether a node is a task without callbacks, which needs no walking job."""
    return "task" in node and not (node["links"] or node["errbacks"])


def _as_chain(node: Node) -> Node:
    return packed(node if "chain" in node else {"chain": [node], "passes": node.get("passes", False)})


def _has_several_queues(app: Any, node: Node) -> bool:
    return has_functions(app.conf) or len(set(queues(app, node))) > 1


def _walker(app: Any, chain: Node, added: dict[str, Any] | None) -> Any:
    """Return the sender of the job that walks a packed chain. It is short, and must not wait behind a backlog."""
    is_shared = process.flows and "moves" not in chain and _has_several_queues(app, chain)
    queue = process.flows if is_shared else next(queues(app, chain), app.conf.task_default_queue)
    app.broker.check_queue(queue)
    task = app.leveret.tasks[WALK_PACKED if "part" in chain or is_packed(chain) else WALK]
    return task.options(
        queue=queue, priority="high", headers=_sentry.trace_headers({_sending.HEADER: {"added": added}})
    )


def walking(app: Any, node: Node, root: str | None, parent: str | None) -> Any:
    """Return the job that walks a tree whose first jobs are prepared."""
    chain = _as_chain(node)
    return _walker(app, chain, _sending.of_first.get()).args(chain, root, parent)


def launch(app: Any, node: Node, given: tuple[Any, ...] = ()) -> Any:
    """Send a tree, and return its result. A group that nothing follows needs no walking job."""
    node = named(node)
    if "group" in node:
        results = [launch(app, each, given) for each in node["group"]]
        if len(results) == 1 and isinstance(results[0], GroupResult):  # as in Celery
            return results[0]
        return GroupResult(node["id"], results, app=app)
    if is_plain(node):
        return _apply_async(app, node, given, {})
    if not any(tasks(node)):
        return None
    app.broker.check_steps()
    result = result_of(app, node)
    Launch(app, node).run(given)
    return result


class Launch:
    """Sends the job that walks a tree, once the tasks' own `apply_async` have made its first jobs.

    As in Celery, those may wait for a commit. If they are mocks, nothing is sent.
    """

    def __init__(self, app: Any, node: Node, start: Callable[[Any], None] | None = None) -> None:
        """With `start`, that function gets the walking job instead of the broker."""
        above = running.get()
        self._start = start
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
        more = {"root_id": self._root, _sending.TAKER: self._take}
        answers = {task["id"]: _apply_async(self._app, task, given, more) for task in asked}
        if len(self._absent) < len(asked):
            for task in list(self._absent.values()):
                self._take(_stand_in(self._app, task, answers[task["id"]]))

    def _take(self, job: _sending.Prepared) -> None:
        if job["id"] not in self._absent:
            raise _unprepared(job)
        _keep(self._absent.pop(job["id"]), job)
        if not self._absent:
            self._send()

    def _send(self) -> None:
        """Send the parts first. They wait for the walking job, so either all tasks run or none."""
        app, chain = self._app, _as_chain(self._node)
        # Only workers know which queue they share. In that of its first task, a chain keeps its place.
        if not self._start and (not process.flows or "task" in chain["chain"][0]) and _has_several_queues(app, chain):
            chain["moves"] = True
        added = next((_sending.added_headers(task["job"]) for task in firsts(self._node)), None)
        sent: list[leveret.Job[Any]] = []
        try:
            for part in split(app, chain):
                walker = _walker(app, part, added).options(id=Label(part["id"]))
                sent.append(walker.send(part, self._root, self._parent))  # one by one: an error must find them
            if self._start is None:
                _walker(app, chain, added).options(ignore_result=True).send(chain, self._root, self._parent)
            else:
                self._start(_walker(app, chain, added).args(chain, self._root, self._parent))
        except BaseException:
            with suppress(leveret.Error):
                for job in sent:
                    job.cancel()
            raise
        for task in firsts(self._node):
            _sending.announce(task["job"])


def _wants_details(app: Any, errback: Node) -> bool:
    """Tell whether an error callback is called here with request, exception and traceback, or gets a job."""
    task = app.tasks.get(errback.get("task"))
    if task is None or task.is_bound:
        return False
    found = signature_of(task.run).parameters.values()
    positional = [each for each in found if each.kind in {each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD}]
    left = len(positional)
    if not errback["immutable"]:
        own = unpacked(errback, plain=True)
        left -= len(own["args"]) + sum(each.name in own["kwargs"] for each in positional)
    return left > 1 or any(each.kind is each.VAR_POSITIONAL for each in found)


def call_errbacks(app: Any, errbacks: list[Node], request: Any, end: End) -> None:
    """Call the error callbacks that take the details of a failure."""
    for errback in errbacks:
        if _wants_details(app, errback):
            try:
                call = unpacked(errback)
                try:
                    raise end.value  # noqa: TRY301 - as in Celery, `traceback.format_exc()` shows it to the callback
                except BaseException:  # noqa: BLE001 - it was raised just above
                    app.tasks[call["task"]](*arguments(call, (request, end.value, end.traceback)), **call["kwargs"])
            except Exception:  # noqa: BLE001 - whatever the application raises
                _log.exception('the error callback "%s" of job %s has failed', errback["task"], request.id)


def sent_errbacks(app: Any, errbacks: list[Node]) -> list[Node]:
    """Return the other error callbacks. Their jobs get the id of the failed one."""
    return [each for each in errbacks if not _wants_details(app, each)]


def is_revoked(app: Any, job: str) -> bool:
    """Tell whether a job of a tree was revoked. A worker may get it before the walking job has cancelled it."""
    try:
        return bool(app.broker.cancelled([job]))
    except PASSING as error:
        raise leveret.RetryAfter(1, charged=False) from error


def run_eagerly(app: Any, node: Node, given: tuple[Any, ...] = (), **more: Any) -> Any:
    """Run a tree in this thread, and return its result. As in Celery, a failure before the last step is raised."""
    if "group" in node:
        results = [run_eagerly(app, each, given, **more) for each in node["group"]]
        return GroupResult(named(node)["id"], results, app=app)
    if "task" in node:
        options = {**more, **node["options"], "task_id": node["id"], "callbacks": (node["links"], node["errbacks"])}
        return app.tasks[node["task"]].apply(arguments(node, given), dict(node["kwargs"]), **options)
    result: Any = None
    for step in node["chain"]:
        before = result
        result = run_eagerly(app, step, given if before is None else (before.get(disable_sync_subtasks=False),), **more)
        result.parent = before
    return result
