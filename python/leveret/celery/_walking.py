"""The job that walks a chain: it starts each step as its children, and waits for their ends.

A branch that runs next to others has a job of its own that walks it, and so has each part of a large group. After a
failure, each task that is left out gets a small job under its id, whose result says so. Without it, programs would wait
for those ids forever.

Parked jobs of earlier releases go on here, so the names of the steps must stay.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any

import leveret
from leveret._base.job_ids import Label
from leveret._jobs.states import UNFINISHED
from leveret._jobs.steps_format import STEP, entries, read_step
from leveret._workflows.children.groups import Group
from leveret.celery import _flows, _sending, _sentry, states
from leveret.celery._failures import End, end_of, end_of_value, marker, revoked
from leveret.celery._moved_jobs import mark_begun
from leveret.celery._packing import large_groups, unpacked
from leveret.celery._running import Context
from leveret.celery._state import process, setting, stored_id
from leveret.celery._trees import Node, errbacks_of, firsts, named, parts, tasks
from leveret.celery._values import decoded, encoded, sendable
from leveret.celery.exceptions import ChordError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


_FOREVER = timedelta(days=3650)
_LONGEST_PAUSE = 60
"""Seconds."""
ORDER = "order"
"""The name of what a part is told: to start its members, or to leave them out."""

_log = logging.getLogger("leveret.celery")


class _Walk:
    """One run of the job that walks a chain."""

    def __init__(self, app: Any, chain: Node, root: str | None, parent: str | None) -> None:
        self._app = app
        self._job = leveret.current_job()
        self._kept = self._job._steps  # noqa: SLF001 # pyright: ignore[reportPrivateUsage] - nothing public only asks
        self._chain = chain
        self._steps: list[Node] = chain["chain"]
        self._root = root
        self._parent = parent
        self._prepared: dict[str, _sending.Prepared] = {}
        """The jobs that this run has prepared and not yet announced, by id."""
        self._has_made_all = False
        """Whether `start` has accepted all jobs of `_calls`. After that, it refuses only their ids."""

    def _has_done(self, name: str) -> bool:
        return self._kept.journal.find(STEP + name) is not None

    def _is_passing(self, error: Exception) -> bool:
        """Tell whether a retry may help."""
        return isinstance(error, _flows.PASSING) and not self._job.last_attempt

    # Sending

    def _calls(self, nodes: list[Node], given: tuple[Any, ...], *, alone: bool = False) -> Iterator[Any]:
        """Prepare and yield a job for each branch. This job looks after the callbacks of a task that is `alone`."""
        for node in nodes:
            is_new = any("job" not in task for task in firsts(node))
            jobs = _flows.prepare(self._app, node, given, {"root_id": self._root, "parent_id": self._parent})
            self._prepared |= {job["id"]: job for job in jobs if is_new}
            if alone or _flows.is_plain(node):
                yield _sending.call_of(self._app, unpacked(node["job"]))
                continue
            for group in large_groups(node, only_first=True):
                group.setdefault("given", encoded(sendable(given)))
            yield _flows.walking(self._app, node, self._root, self._parent)
        self._has_made_all = True

    def _start(self, name: str, calls: Iterable[Any], own: list[str], *, waits: bool = False) -> leveret.Children[Any]:
        """Start children. `own` has the ids of those that are tasks. With `waits`, retry while those are taken."""
        if self._has_done(name):
            children: leveret.Children[Any] = self._job.start(name, ())
            return children
        self._prepared = {}
        try:
            children = self._job.start(name, calls)
        except ValueError as error:
            # A revocation holds an id for a moment. A chain that was sent twice holds it while that task runs.
            is_taken = waits and self._has_made_all and len(set(own)) == len(own)
            if not self._job.last_attempt and (is_taken or self._app.broker.cancelled(own)):
                raise leveret.RetryAfter(min(2**self._job.retry_count, _LONGEST_PAUSE)) from error
            raise
        for job in self._app.broker.cancelled(own):
            self._app.leveret.job(job).cancel()
        for prepared in self._prepared.values():
            _sending.announce(prepared)
        return children

    def _send(
        self, name: str, nodes: list[Node], given: tuple[Any, ...], *, alone: bool = False
    ) -> leveret.Children[Any]:
        own = [node["id"] for node in nodes if alone or _flows.is_plain(node)]
        self._has_made_all = False
        return self._start(name, self._calls(nodes, given, alone=alone), own, waits=True)

    def _call_back(self, name: str, callbacks: list[Node], value: Any) -> None:
        """Start callbacks, and do not wait for them. One that cannot be sent does not stop the others."""
        for number, callback in enumerate(callbacks):
            try:
                self._send(f"{name} {number}", parts(named(callback)), (value,))
            except Exception as error:  # whatever the application raises
                if self._is_passing(error):
                    raise
                _log.exception("cannot send a callback of job %s", self._parent)

    # Steps

    def _begin(self, number: int, given: tuple[Any, ...]) -> Any:
        """Start a step, or find it started. Return what `_end` needs."""
        step, name = self._steps[number], f"step {number}"
        if number == 0 and "begun" in self._chain:
            return leveret.Children[Any](Group(self._kept, name, read_step(self._chain["begun"]), is_new=False))
        if "parts" not in step:
            return self._send(name, parts(step), given, alone="task" in step)
        order = {"given": step.get("given") or encoded(sendable(given)), "parent": self._parent, "walker": self._job.id}
        return self._job.step(name, order_parts, self._app, step, order)

    def _end(self, number: int, begun: Any) -> End:
        """Wait for a step, and return its end."""
        step = self._steps[number]
        if "parts" in step:
            return _joined(
                [
                    end_of_value(self._job.receive(part, timeout=_FOREVER if runs else 0.001, default=revoked()))
                    for part, runs in zip(step["parts"], begun, strict=True)
                ]
            )
        ends = [end_of(each.result, each.failure) for each in begun.ends(_FOREVER)]
        if "task" in step:
            return ends[0]
        return _together(step, ends, is_header=number + 1 < len(self._steps) or self._chain.get("is_header", False))

    def run(self, given: tuple[Any, ...] = ()) -> End:
        """Run the steps one after the other, and return the end of the last one that ran.

        A run goes on at the last step that was started, so the results of earlier ones are not read again.
        """
        steps, end = self._steps, End(states.SUCCESS)
        first = next((number for number in reversed(range(len(steps))) if self._has_done(f"step {number}")), 0)
        for number, step in enumerate(steps[first:], first):
            left = number
            try:
                begun = self._begin(number, given)
                left += 1
                end = self._end(number, begun)
            except Exception as error:  # whatever the application raises
                if self._is_passing(error):
                    raise
                _log.exception("cannot go on with the chain after job %s", self._parent)
                return self._fail(left, End(states.FAILURE, error), left, given if left == number else ())
            self._parent = step.get("last") or [self._parent, *(each["id"] for each in tasks(step))][-1]
            if end.state not in states.READY_STATES:  # after Ignore, nothing follows
                self._leave_out(steps[left:], None)
                return end
            if end.state != states.SUCCESS:
                if "task" not in step:  # a failure in the header of a chord is one of its body
                    return self._fail(left, end, left, ())
                if step["errbacks"] and 0 < number == first:
                    given = (self._end(number - 1, self._begin(number - 1, ())).value,)
                return self._fail(left, end, number, given)
            self._call_back(f"link {number}", step.get("links", []), end.value)
            given = (end.value,)
        return end

    def move(self) -> bool:
        """Pass the chain on to the queue that all workers read, if its sender wants that. Tell whether it has moved.

        The first step starts here, in the order of its own queue. The new job waits for the same children. Their ends
        stay only for a day after their parent's, so this job waits too.
        """
        is_wanted = self._chain.pop("moves", False) and process.flows
        if self._has_done("moved"):
            if self._has_done("step 0"):
                self._begin(0, ()).ends(_FOREVER)
            return True
        if not is_wanted or self._has_done("step 0"):
            return False
        first = None
        if "parts" not in self._steps[0]:
            try:
                first = self._begin(0, ())
            except Exception as error:  # whatever the application raises
                if self._is_passing(error):
                    raise
                return False  # `run` meets it again, and ends the chain
            _, kept, _, _ = next(entries(self._kept.run.client, self._kept.run.gate, f"{STEP}step 0"))
            self._chain["begun"] = kept.decode()
        self._job.start("moved", [_flows.walking(self._app, self._chain, self._root, self._parent)])
        if first is not None:
            first.ends(_FOREVER)
        return True

    def run_part(self) -> None:
        """Wait for the job that walks the whole chain, run the members, and tell that job how they have ended."""
        order = self._job.receive(ORDER, timeout=_FOREVER)
        if "walker" not in order:
            self._leave_out(self._steps, order["result"])
            return
        walker, self._parent = self._app.leveret.job(order["walker"]), order["parent"]
        try:
            end = self.run(() if self._has_done("step 0") else decoded(order["given"]))
            walker.tell(self._chain["id"], _result(self._chain, end))
        except Exception as error:  # whatever the application raises
            if self._is_passing(error):
                raise
            _log.exception("cannot pass on the results of a group after job %s", self._parent)
            walker.tell(self._chain["id"], marker(End(states.FAILURE, error)))

    # Failures

    def _fail(self, left: int, end: End, failed: int, given: tuple[Any, ...]) -> End:
        """Call the error callbacks of the step that has `failed`, and end the steps from `left` on."""
        if failed < len(self._steps) and end.state == states.FAILURE:
            for number, (step, errbacks) in enumerate(errbacks_of(self._steps[failed:])):
                which = f" of member {number}" if number else ""
                given = given if step is self._steps[failed] else ()
                self._parent, request = step["id"], request_of(self._app, step, given, self._root)
                self._job.step(f"errbacks{which}", _flows.call_errbacks, self._app, errbacks, request, end)
                self._call_back(f"errback{which}", _flows.sent_errbacks(self._app, errbacks), step["id"])
        self._leave_out(self._steps[left:], marker(end))
        return end

    def _leave_out(self, steps: list[Node], result: Any) -> None:
        """Give the tasks of steps that do not run this result. With None, they stay without one."""
        for step in steps:
            for group in large_groups(step):
                order_parts(self._app, group, {"result": result})
        if result is None or not (left := [stored_id(task["id"]) for step in steps for task in tasks(step)]):
            return
        native = self._app.leveret
        sender = native.tasks[_flows.SKIP].options(queue=self._job.queue, priority="high")
        try:
            self._start("skipped", (sender.options(id=Label(each)).args(result) for each in left), left)
        except ValueError:  # another job has one of the ids
            free = [each for each in dict.fromkeys(left) if native.job(each).state() not in UNFINISHED]
            self._start("skipped others", (sender.options(id=Label(each)).args(result) for each in free), free)


def order_parts(app: Any, group: Node, order: dict[str, Any]) -> list[bool]:
    """Tell the parts of a large group what to do. Return for each whether it is unfinished."""
    found: list[bool] = []
    for part in group["parts"]:
        try:
            job = app.leveret.job(part)
            found.append(job.tell(ORDER, order) and job.state() != "dead")
        except leveret.NotFound:  # it was purged, and its result has expired
            found.append(False)
    return found


def request_of(app: Any, failed: Node, given: tuple[Any, ...], root: str | None) -> Context:
    """Return what an error callback is told of the job that has failed. `given` is the result before it."""
    packed = failed.get("job", failed)
    job = unpacked(packed, plain=True)
    with suppress(Exception):  # a class may need a file that the job has removed
        job = unpacked(packed)
    args = list(_flows.arguments(job, given)) if "immutable" in job else job.get("args", [])
    found = {"id": failed["id"], "task": job.get("task"), "root_id": root}
    info = app.leveret.find_job(stored_id(failed["id"]))
    options = job.get("options", {})
    headers = dict((info and info.headers) or options.get("headers", {}))
    own = headers.pop(_sending.HEADER, {})
    queue = (info and info.queue) or options.get("queue")
    found |= {"headers": headers, "parent_id": own.get("parent_id"), "group": own.get("group_id")}
    found["delivery_info"] = {"exchange": "", "routing_key": queue, "priority": own.get("priority")}
    found["retries"] = info.retry_count if info else 0
    found["hostname"] = (info.worker or "").rpartition(":")[0] or info.worker if info else None
    return Context(headers | found, args=args, kwargs=job.get("kwargs", {}), called_directly=False)


def _together(group: Node, ends: list[End], *, is_header: bool) -> End:
    """Return the end of a group, by those of its members."""
    for member, end in zip(group["group"], ends, strict=True):
        if end.state in states.PROPAGATE_STATES and is_header:
            last = [member["id"], *(each["id"] for each in tasks(member))][-1]
            return End(states.FAILURE, ChordError(f"Dependency {last} raised {end.value!r}"), end.traceback)
    other = next((end for end in ends if end.state != states.SUCCESS), None)
    return other or End(states.SUCCESS, [end.value for end in ends])


def _joined(ends: list[End]) -> End:
    """Return the end of a large group, by those of its parts."""
    others = [end for end in ends if end.state != states.SUCCESS]
    if others:
        return next((end for end in others if end.state in states.PROPAGATE_STATES), others[0])
    return End(states.SUCCESS, [value for end in ends for value in end.value or ()])


def _result(chain: Node, end: End) -> Any:
    """Return the result of a chain if another job takes that, or a marker if it has none."""
    if end.state != states.SUCCESS:
        return marker(end)
    return sendable(end.value) if chain.get("passes") else None


def walk(app: Any, chain: Node, root: str | None, parent: str | None) -> Any:
    """Walk a chain, or a part of a large group."""
    if "migrated" in chain and not mark_begun(app, *chain["migrated"]):
        return None
    headers = leveret.current_job().headers
    _sentry.continue_trace(headers)
    walking = _Walk(app, chain, root, parent)
    with setting(_sending.of_first, headers.get(_sending.HEADER, {}).get("added")):
        if "part" in chain:
            return walking.run_part()
        return None if walking.move() else _result(chain, walking.run())
