"""Warns of what a broker would refuse when a call is eager. Otherwise tests would pass, and production would fail.

The jobs are prepared for an app that never connects. No signal is sent, and no `apply_async` of the application runs.
"""

from __future__ import annotations

import inspect
import re
import warnings
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from leveret._tasks.publishing import including
from leveret.celery import _flows, _sending
from leveret.celery._broker import Broker, refusal_of_steps
from leveret.celery._packing import packed, split
from leveret.celery._routes import routed
from leveret.celery._running import overrides
from leveret.celery._state import running
from leveret.celery._trees import Node, firsts, named, parts, tasks, tree
from leveret.celery._values import encoded, for_each, sendable
from leveret.celery.result import ResultBase

if TYPE_CHECKING:
    from collections.abc import Generator

    import leveret


@contextmanager
def _warning(about: str = "") -> Generator[None]:
    """Turn an error into a warning at the line of the application that has called this package."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - the eager call goes on, as in Celery
        modules = (str(each.frame.f_globals.get("__name__")) for each in inspect.stack(0))
        level = next((at for at, name in enumerate(modules, 1) if not name.startswith(("contextlib", "leveret."))), 1)
        warnings.warn(f"this works only with task_always_eager: {about}{error}", RuntimeWarning, stacklevel=level)


class Rehearsal(Broker):
    """A broker to which nothing is sent."""

    def url(self) -> str:
        """Return a URL that needs no server."""
        return "memory://rehearsal"

    def store(self) -> tuple[str, str]:
        """Return no store. `check_send` checks the real one."""
        return "rpc", "rpc://"

    def declare(self, native: leveret.App, known: dict[str, Any] | None = None) -> None:
        """Declare the tasks in an app that the rest of the process does not see."""
        including.pop(native, None)
        super().declare(native, known)

    def check_send(self, signature: Any, *, is_final: bool = False, waits: bool = False) -> None:
        """Warn if a signature could not be sent.

        It `is_final` if its task's own `apply_async` has run. With `waits`, the running job would wait for it.
        """
        nodes = parts(named(tree(signature)))
        with _warning():
            url = self._app.broker.url() if self._app.conf.broker_url else ""  # the settings of tests may have none
            keeps_steps = not url.startswith("amqp") or re.search("results=(postgres|sqlite)", url)
            if not keeps_steps and (waits or not all(map(_flows.is_plain, nodes))):
                raise refusal_of_steps()
        for node in nodes:
            with _warning():
                self._check_tree(node, is_final=is_final)

    def check_retry(self, signature: Any, sent: dict[str, Any]) -> None:
        """Warn if a retry could not be sent. With other options than the job was `sent` with, the job waits for it."""
        kept = routed(self._app, signature["task"], sent)
        given = {name: value for name, value in signature["options"].items() if name not in {"countdown", "eta"}}
        self.check_send(signature, waits=any(value not in (None, kept.get(name)) for name, value in given.items()))

    def check_id(self, task: str, job: object) -> None:
        """Warn if the running job has this id. Other eager jobs have finished, so their ids are free."""
        if job and (sender := running.get()) is not None and str(sender.request.id) == str(job):
            with _warning():
                raise _sending.refusal_of_id(task, str(job))

    def check_result(self, task: Any, value: Any) -> None:
        """Warn if a worker could not store what a task has returned."""
        if self.keeps_results and not task.ignore_result and not isinstance(value, ResultBase):
            with _warning(f'cannot store the result of "{task.name}": '):
                encoded(sendable(value, is_result=True), is_result=True)

    def _check_tree(self, node: Node, *, is_final: bool) -> None:
        # An `apply_async` of the application may still change the arguments and the options of a first task.
        known = {each["id"]: task for each in firsts(node) if (task := self._app.tasks.get(each["task"]))}
        unsure = {job for job, task in known.items() if not is_final and overrides(task, "apply_async")}
        for task in tasks(node):
            if task["id"] not in unsure:
                self._check_task(task)
        if not (_flows.is_plain(node) or unsure):
            chain = packed(node)
            for each in (*split(self._app, chain), chain):
                self.native.tasks[_flows.WALK].check(each, None, None)

    def _check_task(self, task: Node) -> None:
        options = _sending.translated(self._app, task["task"], task["options"], task)
        args, kwargs = for_each(sendable, task["args"], task["kwargs"])
        _sending.sender_for(self.native, task["task"], options).check(*args, **kwargs)
        for callback in (*task["links"], *task["errbacks"]):
            for each in tasks(callback):
                self._check_task(each)
