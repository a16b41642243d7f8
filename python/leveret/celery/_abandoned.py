"""Ends the tasks of a chain whose walking job was purged, was cancelled or is dead, and so will never send them."""

from contextlib import suppress
from typing import Any

import leveret
from leveret import _core
from leveret._admin.jobs.steps import steps_gate
from leveret._base.job_ids import Label, split_id
from leveret._jobs.steps_format import STEP, WAKE_UP, entries
from leveret._tasks.publishing import connection_of
from leveret.celery import _flows, _walking, states
from leveret.celery._failures import End, end_of, marker
from leveret.celery._packing import large_groups
from leveret.celery._state import process, stored_id
from leveret.celery._trees import Node, errbacks_of, tasks
from leveret.celery._values import decoded


class Abandoned(leveret.Middleware):
    """The middleware of walking jobs."""

    _ended_name = "leveret-celery"
    """Names the queue of the notices: `kFailureNotices` of src/message/queue_names.hpp.

    No worker would read that of a sender whose app has a name of its own.
    """

    def __init__(self, app: Any) -> None:
        self._app = app

    def ended(self, job: leveret.EndedJob) -> None:
        """Give the end of the job to the steps that it has not started. The others have ends of their own."""
        if job.state == "succeeded" or not job.args:
            return
        native, (chain, root, _), end = self._app.leveret, job.args, end_of(None, job.failure)
        if job.state == "dead" and native.job(job.id).state() not in {"dead", "pending", "unknown"}:
            return  # it was replayed
        client, own = connection_of(native).client(), "{}/{}".format(*split_id(job.id))
        gate = steps_gate(client, own)
        done = {entry[0].removeprefix(STEP) for entry in (entries(client, gate.name, STEP) if gate else ())}
        if "begun" in chain:
            done.add("step 0")
        if done.isdisjoint({"moved", "skipped", "skipped others"}):
            left = [step for number, step in enumerate(chain["chain"]) if f"step {number}" not in done]
            self._leave_out(left, marker(end), process.flows or job.queue)
            if left and end.state == states.FAILURE and "errbacks" not in done:
                self._call_back(left, root, end)
        for key, order, _, _ in entries(client, _core.told_gate(own), _walking.ORDER) if "part" in chain else ():
            if WAKE_UP not in key and (walker := decoded(order.decode()).get("walker")):
                with suppress(leveret.NotFound):  # it was purged too
                    native.job(walker).tell(chain["id"], marker(end))

    def _leave_out(self, steps: list[Node], result: Any, queue: str) -> None:
        sender = self._app.leveret.tasks[_flows.SKIP].options(queue=queue, priority="high")
        for step in steps:
            for group in large_groups(step):
                _walking.order_parts(self._app, group, {"result": result})
            for task in tasks(step):
                sender.options(id=Label(stored_id(task["id"]))).send(result)

    def _call_back(self, steps: list[Node], root: str | None, end: End) -> None:
        for step, errbacks in errbacks_of(steps):
            _flows.call_errbacks(self._app, errbacks, _walking.request_of(self._app, step, (), root), end)
            for errback in _flows.sent_errbacks(self._app, errbacks):
                _flows.launch(self._app, errback, (step["id"],))
