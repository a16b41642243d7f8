"""One job as people see it, from the core's look-up (`src/jobs/job_finder.hpp`), and its cancellation."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import msgspec

from leveret._admin.jobs.read_ahead import ahead
from leveret._admin.jobs.result_cap import with_drops
from leveret._admin.jobs.steps import parent_of, steps_gate
from leveret._admin.jobs.stored import NEVER, DeadJob, Job, Message, Outcome, for_people, job_of, read_messages, sent
from leveret._admin.queues.listing import QueueStats, family, has_some, known_queues, maybe
from leveret._base.errors import NotFound
from leveret._base.job_ids import is_made, shown_id
from leveret._core import ActionProgress
from leveret._jobs.cancelling import cancel_pages
from leveret._jobs.ended_errors import EndedError, ended_errors
from leveret._jobs.last_start import last_start
from leveret._jobs.states import FINAL, FINISHED, UNFINISHED
from leveret._jobs.steps_format import UNTIL, last_gates, read_step
from leveret._jobs.wanted import described
from leveret._workflows.children.descendants import generations

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from leveret._core import Client, JobView

CUT_SHORT = "only 10,000 messages are searched beyond the index of ids, so run leveret setup or try jobs list --task"


class Found(NamedTuple):
    """The answer of `look_up`."""

    job: Job | Outcome | None
    """None if the broker has no trace of it."""
    message: Message | None
    """The one in which it waits or runs."""
    view: JobView


class Details(NamedTuple):
    """All that the broker has of a job."""

    job: Job | Outcome
    progress: dict[str, Any] | None
    """What its handler reported last, or else the share of its children that have ended."""
    gate: str | None = None
    """Where its steps are, if it has some."""
    parent: str | None = None
    """Known as long as the parent's steps are kept."""
    more: dict[str, Any] | None = None
    """Further fields: a running job's report, a cancelled handler's `error`, `ended_error`, `parked_since`, `wants`."""

    def as_json(self) -> dict[str, Any]:
        """Return it as `leveret jobs show --json` prints it."""
        parent = {"parent": self.parent} if self.parent else {}
        return {**self.job.as_json(), **(self.more or {}), "progress": self.progress, **parent}


def look_up(
    client: Client, id_: str, queue: str | None = None, *, effort: Literal["quick", "normal", "thorough"] = "normal"
) -> Found:
    """Return what the broker has of a job.

    Args:
        client: The connection.
        id_: The job's id. Unless the look is quick, it may be a chosen id without `/1`, or one of another program.
        queue: Its queue, if that is known. Else RabbitMQ finds a dead job only in `default`, `native` and the queues
            that workers read.
        effort: A program may ask `quick` often: with a store, it reads RabbitMQ's dead jobs only for a dead job without
            a record. `thorough` reads them also in queues whose statistics show none, which may lag for a moment.
            Each such queue takes a few tenths of a second.
    """

    @cache
    def queues(own: str) -> list[QueueStats]:
        return _queues(client, queue or own)

    # The broker stores an id that the application chose as order-17/1, and ids of other programs unchanged.
    found = _look_up(client, id_ if has_place(id_) else f"{id_}/1", effort, queues)
    if found.job is not None or has_place(id_) or found.view.erased:
        return found
    own = _look_up(client, id_, effort, queues)
    return found if own.job is None else own


def _look_up(client: Client, id_: str, effort: str, queues: Callable[[str], list[QueueStats]]) -> Found:
    """Look for exactly this id. `queues` gets the job's queue, and returns those whose dead jobs are searched."""
    quick, can = effort == "quick", client.abilities()
    escaped = {json.dumps(id_, ensure_ascii=each)[1:-1] for each in (True, False)} - {id_}
    view = client.look_up(id_, quick=quick, lines=True, counts=not quick, spellings=[*escaped])
    if view.state == "dead" and quick and view.line:
        return Found(_job_in(view, None), None, view)
    if view.dead_record:
        return Found(DeadJob.read(view.dead_record).job(), None, view)
    message = read_messages(client, [view.message])[0] if view.message and view.state in UNFINISHED else None
    # RabbitMQ may give a job up by itself, which leaves no result.
    may_be_dead = view.state == "dead" or not (can.keeps_results and (quick or view.state == "running"))
    if not can.shows_waiting_jobs and may_be_dead and not (message or view.state in FINAL or view.erased):
        is_sure = effort == "thorough" or view.state == "dead"
        dead = _dead(client, [stats for stats in queues(view.queue) if is_sure or stats.dead], id_)
        if dead is not None and (view.state == "dead" or dead.since >= (sent(view.sent_in) or 0)):
            return Found(dead, None, view)
    return Found(_job_in(view, message), message, view)


def _job_in(view: JobView, message: Message | None) -> Job | Outcome | None:
    started = view.started or last_start(view.id, view.state, view.line)
    job = job_of(view.line, view.id, view.queue, view.state)._replace(
        worker=view.worker or None, started=started, finished=view.finished or None
    )
    if view.state in FINISHED:
        recorded = job if view.line else None
        return Outcome(view.id, view.state, _plain(view.result), view.reason, view.error, view.attempts, recorded)
    if view.state in UNFINISHED:
        due, time = view.due if 0 < view.due < NEVER else None, job.time or (sent(message.id) if message else None)
        waits_for = message.waits_for if message else ""
        return job._replace(task=job.task or view.task or None, due=due, time=time, waits_for=waits_for)
    return Outcome(view.id, "pending") if view.traced or (view.cut_short and is_made(view.id)) else None


def _plain(result: bytes) -> Any:
    try:
        return msgspec.json.decode(for_people(result) or b"null")
    except msgspec.DecodeError, RecursionError, UnicodeError:  # another program may have written anything
        return result.decode(errors="replace")


def find_job(client: Client, id_: str, queue: str | None = None) -> Details:
    """Return all that the broker has of a job, after a thorough `look_up`. Raises NotFound if nothing is there."""
    return details_of(client, id_, look_up(client, id_, queue, effort="thorough"))


def details_of(client: Client, id_: str, looked_up: Found) -> Details:
    """Like `find_job`, for a job that has been looked up."""
    can = client.abilities()
    found, message, view = looked_up
    more: dict[str, Any] = {"error": view.interrupted} if view.state == "cancelled" and view.interrupted else {}
    if isinstance(found, Job) and found.state == "running" and message is None:
        more = {"task": found.task, "worker": view.worker, "started": view.reported_start or view.started}
        more["finished"] = None
        found = Outcome(view.id, "running", recorded=found if view.line else None)
    gate = steps_gate(client, view.id)
    if found is None and view.state == "pending" and gate is not None and not gate.returned:
        found = Outcome(view.id, "pending")
    if found is None:
        raise NotFound(f"cannot find the job {shown_id(id_)} at {client.where()}: {_why_not_found(client, view)}")
    # The steps may be those of an earlier job with this id.
    own = gate is not None and (is_made(view.id) or not gate.returned or found.state in {"succeeded", "expired"})
    progress = json.loads((client.progress(view.id) if can.keeps_progress else "") or "null")
    if progress is None and own and (groups := last_gates(client, view.id)[1]):
        ended, children = sum(each.entries for each in groups), sum(each.children for each in groups)
        progress = {"progress": ended / children, "text": f"{ended:,} of {children:,} children have ended"}
    if message is not None and found.state == "parked":
        more["parked_since"] = sent(message.id)
        if gate is not None and message.waits_for.startswith("answer:"):
            waits, _ = client.read_entries(gate.name, [f"{UNTIL}1 {message.waits_for.removeprefix('answer:')}"])
            more["wants"] = described(read_step(waits[0][1]).wants) if waits else None
    if found.state in FINISHED and (failing := hook_errors(client, view)):
        more["ended_error"] = "; ".join(each.ended_error for each in failing)
    parent = parent_of(client, _reply(client, view) if message is None else message.reply) if can.keeps_gates else None
    return Details(found._replace(id=id_), progress, gate.name if gate and own else None, parent, more)


def hook_errors(client: Client, view: JobView) -> list[EndedError]:
    """Return how `Middleware.ended` fails for a finished job. A dead notice may have been replayed or dropped."""

    def is_dead(each: EndedError) -> bool:
        notice = look_up(client, each.notice, each.queue, effort="thorough").job
        return isinstance(notice, Job) and notice.state == "dead"

    return [each for each in ended_errors(client, view) if not each.is_last or is_dead(each)]


def _reply(client: Client, view: JobView) -> str:
    """Return the reply address of a job that is in no message any more."""
    if view.dead_record:
        return str(DeadJob.read(view.dead_record).written.get("reply"))
    return client.last_reply(view.id.rpartition("/")[0]) if view.state in FINISHED else ""


def _why_not_found(client: Client, view: JobView) -> str:
    can, gone = client.abilities(), "was never sent there, or it has finished and its result is not kept"
    if view.erased:
        return "it has finished, and was erased"
    if not can.shows_waiting_jobs:
        stored = ", scheduled, parked" if can.keeps_gates else ""
        return with_drops(client, f"it waits, or {gone}; RabbitMQ can show only running{stored} and dead jobs")
    unread = f"; or it waits for a retry or has an id of its own: {CUT_SHORT}" if view.cut_short else ""
    return with_drops(client, f"it {gone}{unread}")


def final_state(client: Client, id_: str) -> str | None:
    """Return the state of a job that has finished; None if it has not, or if the broker cannot tell."""
    state = look_up(client, id_, effort="quick").view.state if client.abilities().keeps_results else None
    return state if state in FINISHED else None


def cancel(
    client: Client, ids: Iterable[str], *, terminate: bool = False, progress: ActionProgress | None = None
) -> list[bool]:
    """Cancel jobs. Return for each whether it ended immediately; otherwise its worker was asked to stop it.

    Raises:
        ValueError: If one of them cannot be cancelled. Then none is.
    """
    jobs = [_cancellable(client, id_) for id_ in ids]
    ended: dict[str, bool] = {}
    progress = progress or ActionProgress()
    for depth, some in enumerate(generations(client, jobs)):
        if progress.stopped:
            break
        ended |= cancel_pages(client, [(some, ())], progress, terminate=terminate)
        if depth:  # they may have ended with their parents
            states = zip(some, client.job_states(some), strict=True)
            ended.update((job, True) for job, state in states if state == "cancelled")
    return [ended.get(job, False) for job in jobs]


def _cancellable(client: Client, id_: str) -> str:
    """Return the id by which the broker can cancel a job. The broker does not know a job's own id.

    Raises:
        ValueError: If there is none.
    """
    if has_place(id_):
        return id_
    if client.look_up(f"{id_}/1", starts=False).traced:  # a store notes each send with a chosen id
        return f"{id_}/1"
    if client.abilities().shows_waiting_jobs:
        _, message, view = _look_up(client, id_, "normal", partial(_queues, client))
        if message is not None and b"\n" not in message.data.strip() and not view.held:
            return f"{message.id}/1"
        if view.state == "unknown" and not view.cut_short:
            raise ValueError(
                f'cannot cancel "{id_}": there is no such job at {client.where()}. To cancel a job with this chosen id '
                f"that is being sent right now, write {id_}/1"
            )
    raise ValueError(
        f'cannot cancel "{id_}": a job with an id of its own can be cancelled only on SQLite and PostgreSQL, while it '
        f"waits alone in its message; see leveret jobs show {id_}. If the application chose the id, "
        f"write {id_}/1"
    )


def has_place(id_: str) -> bool:
    """Tell whether an id names a message and a line, so that the broker can cancel its job."""
    return re.fullmatch(r".+/[1-9][0-9]*", id_, re.DOTALL) is not None


def _queues(client: Client, queue: str | None) -> list[QueueStats]:
    """Return the statistics of the queues that RabbitMQ is known to have, with the job's queue first."""
    every = known_queues(client)
    first: list[str] = []
    with suppress(NotFound):
        first = family(client, queue) if queue else []
    there = {stats.name for stats in every}
    every += [stats for name in first if name not in there for stats in maybe(client, name, 0.0, is_read=True)]
    return sorted(every, key=lambda stats: stats.name not in first)


def _dead(client: Client, queues: list[QueueStats], id_: str) -> Job | None:
    """Return a job from RabbitMQ's queues of dead jobs, which the core's look-up does not read."""
    reader = ahead(client, queues)
    for stats in queues:
        if has_some(client, stats, "dead") and (found := reader.find_dead(stats.name, [id_], 1)):
            return DeadJob.read(found[-1][1]).job()
    return None
