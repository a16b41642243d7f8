"""Asks the worker that runs a job where its handler is, through facts: see `src/worker/intake/pauses.hpp`.

Workers of older versions ignore them, like all facts that they do not know.
"""

from __future__ import annotations

import secrets
import time
from typing import TYPE_CHECKING

import msgspec

from leveret._admin.jobs.lookup import look_up
from leveret._admin.queues.workers import reported_job, workers
from leveret._base.clock import monotonic
from leveret._base.errors import NotFound, TimedOut, Unsupported
from leveret._jobs.states import FINISHED

if TYPE_CHECKING:
    from leveret._core import Client

PATIENCE = 10.0
"""Seconds to wait for an answer. A worker reads the request within half a second, and waits 2 s for its handler."""

_REQUEST, _ANSWER = "stack/request/", "stack/answer/"
_LOOK_EVERY = 0.1
_FIRST_REPORT = 2.0
"""Seconds to wait if no worker is known. A worker may start a job before its first report is stored."""
_LEFT_BEHIND = 600
"""Seconds after which a request or an answer belongs to a program that has ended."""


class Stack(msgspec.Struct, frozen=True):
    """A worker's answer."""

    worker: str
    stack: str | None = None
    """The frames, as in a traceback."""


def find_stack(client: Client, id_: str, patience: float = PATIENCE) -> Stack:
    """Return where the handler of a running job is.

    Raises:
        NotFound: If no worker runs the job.
        Unsupported: If its worker is too old, or its handler is not in Python.
        TimedOut: If its worker or its process does not answer.
    """
    cannot = f"cannot get the stack of the job {id_}"
    job, message, view = look_up(client, id_)
    # Only its worker knows whether a job has started since the last report.
    if job is not None and (job.state in FINISHED or (message is not None and not view.held)):
        raise NotFound(f"{cannot}: its state is {job.state}, not running; see leveret jobs show {id_}")
    _check_workers(client, id_, cannot, asked=False)
    answer = _ask(client, id_, patience)
    if answer is None:
        _check_workers(client, id_, cannot, asked=True)
        raise NotFound(f"{cannot}: no worker has answered that it runs the job; see leveret jobs why {id_}")
    if answer.stack is None:
        raise TimedOut(
            f"{cannot}: its process in worker {answer.worker} does not answer, probably because C code keeps Python's "
            "lock (the GIL); try again, or use a tool such as py-spy on that machine"
        )
    if not answer.stack:
        raise Unsupported(
            f"{cannot}: worker {answer.worker} runs no Python code for it, so its handler is in C++, or is just "
            "starting or ending; try again, or use a debugger such as gdb on that machine"
        )
    return answer


def _check_workers(client: Client, id_: str, cannot: str, *, asked: bool) -> None:
    """Raise an error if the reports of workers tell why no answer comes."""
    deadline = monotonic() + _FIRST_REPORT
    while not (running := workers(client)):
        if monotonic() > deadline:
            raise NotFound(f"{cannot}: no worker is running at {client.where()}; see leveret jobs why {id_}")
        time.sleep(_LOOK_EVERY)
    found = reported_job(running, id_)
    old = [worker for worker in ([found[0]] if found else running) if not worker.stacks]
    if old and (found or asked or len(old) == len(running)):
        role = "runs it" if found else "may run it"
        raise Unsupported(f"{cannot}: worker {old[0].name} {role}, and is too old to tell stacks; update that worker")
    if found and asked:
        worker = found[0]
        cause = "it is stopping" if worker.state == "stopping" else "the job may have just ended"
        raise TimedOut(f"{cannot}: worker {worker.name} has not answered, and {cause}; see leveret jobs why {id_}")


def _ask(client: Client, id_: str, patience: float) -> Stack | None:
    """Store a request, and wait for its answer."""
    name = f"{time.time():.0f}-{secrets.token_hex(8)}"
    revision, _, facts = client.facts(0)
    left = [(each, None) for each, value, _ in facts if value is not None and _is_left_behind(each)]
    client.set_facts([*left, (_REQUEST + name, id_.encode())])
    try:
        deadline = monotonic() + patience
        while monotonic() < deadline:
            time.sleep(_LOOK_EVERY)
            revision, _, facts = client.facts(revision)
            for each, value, _ in facts:
                if each == _ANSWER + name and value is not None:
                    return msgspec.json.decode(value, type=Stack)
        return None
    finally:
        client.set_facts([(_REQUEST + name, None), (_ANSWER + name, None)])


def _is_left_behind(fact: str) -> bool:
    asked = fact.rpartition("/")[2].partition("-")[0]
    return fact.startswith((_REQUEST, _ANSWER)) and asked.isdecimal() and int(asked) < time.time() - _LEFT_BEHIND
