"""Says in a sentence why a job waits or did not run, and what to do about it."""

from __future__ import annotations

import re
import time
from collections import Counter
from contextlib import suppress
from datetime import datetime
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from leveret import _core
from leveret._admin.actions.pauses import paused_queues
from leveret._admin.jobs.lookup import CUT_SHORT, Found, hook_errors, look_up
from leveret._admin.jobs.result_cap import with_drops
from leveret._admin.jobs.steps import group_at, name_of_wait, unfinished_child
from leveret._admin.jobs.stored import NEVER, Job, messages
from leveret._admin.jobs.versions import returned_until
from leveret._admin.limits.listing import in_other_lines, key_at, span
from leveret._admin.queues.listing import known_queues, stats_of
from leveret._admin.queues.notes import notes_of
from leveret._admin.queues.worker_command import worker_command
from leveret._admin.queues.workers import busy_readers, pullers, reported_job, workers
from leveret._admin.wording import counted, first_of, joined
from leveret._base.clock import now
from leveret._base.config import if_on_other_file
from leveret._base.durations import duration
from leveret._base.errors import NotFound
from leveret._base.job_ids import is_made, shown_id, with_slash
from leveret._base.queue_names import ALL_ORDERED, is_notice, is_ordered, is_side_queue, main_queue, priority_queue
from leveret._jobs.states import FINISHED
from leveret._jobs.steps_format import UNDOES, WOKEN

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.actions.pauses import PausedQueue
    from leveret._admin.jobs.steps import Group
    from leveret._admin.jobs.stored import Message, Outcome
    from leveret._admin.limits.listing import Key, Permit
    from leveret._admin.queues.listing import QueueStats
    from leveret._admin.queues.workers import WorkerReport
    from leveret._core import Client, JobView
    from leveret._jobs.ended_errors import EndedError

__all__ = ["why"]

_REASONS = {
    "exception": "its handler raised an exception in each attempt",
    "rejected": "it failed in a way that a retry cannot fix",
    "bad_arguments": "its arguments do not fit the task",
    "bad_result": "its result cannot be written as JSON",
    "crashed": "its process crashed, perhaps because of it",
    "time_limit": "it ran longer than its time limit in each attempt",
    "memory_limit": "it used more memory than its limit in each attempt",
    "idle_limit": "it reported no progress for as long as its limit in each attempt",
    "unknown_task": "no worker knew its task for 10 minutes",
    "malformed": "it is not a valid job",
    "too_long": "it is too long",
    "unsupported_field": "it has a field that workers do not support",
    "unsigned": "it has no signature",
    "bad_signature": "its signature is not valid",
    "delivery_limit": "the broker gave it up",
}
"""Why jobs are dead."""
_LIMITS = {"time_limit", "memory_limit", "idle_limit"}
"""Reasons that the error repeats."""

_UNKNOWN_SINCE = "x-leveret-unknown-since"
"""The header of a message that workers return because they do not know its task."""
_STEPS = "x-leveret-steps"
"""The header of a message whose job has waited: the gate with its steps."""

_DEPTH = 3
"""Generations of children that an answer follows."""
_KNOWN = 15
"""Seconds for which the broker keeps a worker's report. The time in a report is no measure: clocks differ."""
_RETURNED = 30
"""Seconds after which the jobs of a worker that has stopped start elsewhere, at the latest."""
_LONG = 10
"""Seconds after which threads that are all busy are named as the cause of a wait."""
_REPORTED = 100
"""The most running jobs in a worker's report."""
_SOON = 120
"""A time up to this many seconds ahead is shown as a duration."""
_SAMPLE = 20
"""How many messages at the front of a queue are taken as a sample of its tasks."""
_SHORT = 0.1
_ASKED = 20
"""Queues that RabbitMQ is asked for besides those of workers. The answer says how to name any other."""
_NAMED = 3
"""Workers or queues that are named in a sentence."""

_TASK = re.compile(rb'"task":"([^"\\]+)"')


class _Look(NamedTuple):
    """The facts from which a sentence is built."""

    client: Client
    job: Job
    message: Message
    """The message that contains the job."""
    name: str
    """The queue as people write it."""
    stats: QueueStats
    """The statistics of the broker's queue."""
    workers: list[WorkerReport]

    @property
    def readers(self) -> list[WorkerReport]:
        """The workers that say that they read the queue."""
        return [worker for worker in self.workers if self.name in worker.queues]


def why(
    client: Client, job_id: str, queue: str | None = None, *, discreet: bool = False, depth: int = _DEPTH
) -> str | None:
    """Return a sentence that says why a job waits or did not run; None if all is done.

    Args:
        client: The connection to ask.
        job_id: The job's id in any form.
        queue: Its queue, if that is known. RabbitMQ cannot tell where a job waits.
        discreet: Leave out what may show arguments: the key of a limit, the reason of a child, other jobs' chosen ids.
        depth: How many generations of children to follow.
    """
    return why_of(client, look_up(client, with_slash(job_id), queue), queue, discreet=discreet, depth=depth)


def why_of(client: Client, found: Found, queue: str | None, *, discreet: bool, depth: int = _DEPTH) -> str | None:
    """Like `why`, for a job that has been looked up."""
    job, message, view = found
    if job is not None and job.state in FINISHED:
        end, hooks = _of_ended(client, job), [*map(_of_hook, hook_errors(client, view))]
        return " ".join([end or "It has succeeded.", *hooks]) if hooks else end
    if view.state == "unknown" or (message is None and client.abilities().shows_waiting_jobs):
        return " ".join([_of_missing(client, view), *map(_of_hook, hook_errors(client, view))])
    if isinstance(job, Job) and message is not None and job.state == "parked":
        if _core.kind_of_gate(message.gate) is _core.GateKind.LIMIT:
            return _of_limit(client, message, discreet=discreet)
        explain = _of_turn if _core.kind_of_gate(message.gate) is _core.GateKind.TURN else _of_wait
        return explain(client, message, 0 if discreet else depth, discreet=discreet)
    running = workers(client)
    for at, worker in enumerate(running if discreet else ()):
        jobs = (each if each.id == shown_id(view.id) else replace(each, id=_other(each.id)) for each in worker.running)
        running[at] = replace(worker, running=tuple(jobs))
    if not isinstance(job, Job) or message is None:
        return _of_hidden(client, job, view, main_queue(view.queue) or queue, running)
    (stats,) = stats_of(client, job.queue)
    look = _Look(client, job, message, main_queue(job.queue), stats, running)
    return _of_running(look) if view.held else _of_scheduled(look) if job.state == "scheduled" else _of_queued(look)


def _other(job: str, *, discreet: bool = True) -> str:
    """Return the id of another job. An application may have made it of an argument."""
    return "(hidden)" if discreet and not is_made(job) else shown_id(job)


def _of_hook(failed: EndedError) -> str:
    error = failed.ended_error.partition("\n")[0]
    said = f"Its Middleware.ended has failed {counted(failed.tries, 'time')}, last at {_moment(failed.time)}: {error}."
    replay = f"leveret dead replay {failed.notice} --queue {failed.queue}"
    return f"{said} When the cause is fixed, run it again: {replay}" if failed.is_last else f"{said} It is tried again."


def _of_hidden(
    client: Client, job: Job | Outcome | None, view: JobView, queue: str | None, running: list[WorkerReport]
) -> str:
    """Say what records and reports tell of an unfinished job, for brokers that do not show its message."""
    if view.state != "running":
        due = _of_delayed(job, job.due) if isinstance(job, Job) and job.due else None
        return due or _of_unseen(client, queue, running)
    if not any(worker.name.startswith(view.worker) for worker in running):
        return _silent(f"worker {view.worker}")
    return _running_at(running, view.id) or _since(view.started or view.reported_start, view.worker)


def _running_at(reports: list[WorkerReport], job_id: str) -> str | None:
    """Say where a job runs, if a worker has reported it."""
    if (found := reported_job(reports, job_id)) is None:
        return None
    worker, running = found
    return _since(running.since, worker.name)


def _since(start: int, worker: str) -> str:
    return f"It has been running since {_moment(start)} on worker {worker}."


def _busy(readers: list[WorkerReport], whose: str = "") -> str:
    """Say for how long all threads of these workers have been busy, and with what. Empty unless that is long."""
    jobs = [job for worker in readers for job in worker.running]
    if not jobs or not all(worker.threads <= len(worker.running) < _REPORTED for worker in readers):
        return ""
    seconds = time.time() - max(job.since for job in jobs) / 1000
    if seconds < _LONG:
        return ""
    oldest = min(jobs, key=lambda job: (job.since, job.id))
    if len(jobs) == 1:
        said = f"The only thread{whose} has been busy for {duration(seconds)} with a job of {oldest.task}."
    else:  # coroutines need no thread, so there may be more jobs than threads
        said = (
            f"All {len(jobs):,} running jobs{whose} have run for at least {duration(seconds)}. The oldest is of "
            f"{oldest.task}."
        )
    return f" {said} See where it is: leveret jobs stack {oldest.id}"


def _silent(worker: str) -> str:
    return (
        f"Its {worker} has not reported for {_KNOWN} s. If it is gone or hangs, the job starts again by itself "
        f"within {_RETURNED} s."
    )


def _of_ended(client: Client, job: Job | Outcome) -> str | None:
    if job.state == "succeeded":
        return None
    if job.state == "cancelled":
        return "It was cancelled."
    if job.state == "expired" and job.error:
        error = job.error.partition("\n")[0]
        return f"It has run, and then expired: {error}. Send it with a longer time to expire."
    if job.state == "expired":
        return "It expired before a worker could run it: start more workers, or send it with a longer time to expire."
    return _of_dead(client, job)


def _of_dead(client: Client, job: Job | Outcome) -> str:
    error = job.error.partition("\n")[0]
    reason = _REASONS.get(job.reason or "", f"of the reason {job.reason}")
    because = error if error and job.reason in _LIMITS else f"{reason}{f': {error}' if error else ''}"
    if not isinstance(job, Job):  # only its result is there
        unseen = "" if client.abilities().lists_queues else " Or it is in a queue that no worker reads: add --queue."
        return f"It is dead, because {because}. It was dropped, so it cannot be replayed: send a new job.{unseen}"
    dead = f"It has been dead since {_moment(job.time)}" if job.time else "It is dead"
    raised = error.partition(":")[0].rpartition(".")[2]
    if raised == "TimedOut" and job.reason == "rejected":
        return f"{dead}, because {because}. A replay would time out too: send a new job."
    children = " --with-children" if raised == "JobDead" and job.reason == "rejected" else ""
    replay = f"leveret dead replay {shown_id(job.id)} --queue {main_queue(job.queue)}"
    return f"{dead}, because {because}. When the cause is fixed, run it again: {replay}{children}"


def _of_missing(client: Client, view: JobView) -> str:
    if view.erased:
        return "It has finished, and was erased."
    if view.state == "pending":
        return f"It has no result, and was not found: {CUT_SHORT}" if view.cut_short else "It has just been sent again."
    return with_drops(
        client,
        f"{client.where()} has no trace of it: it was never sent there, or it has finished and its result was not "
        "kept or has expired.",
    )


def _lately_used(client: Client) -> list[str]:
    """Return the newest queues that programs have created. A mistyped one has jobs and no worker."""
    names = dict.fromkeys(main_queue(name) for name in notes_of(client).existing() if not is_notice(name))
    return [*names][:_ASKED]


def _of_unseen(client: Client, queue: str | None, running: list[WorkerReport]) -> str:
    """Describe the state of the queues, for brokers that do not show single jobs."""
    begin = "RabbitMQ does not show single waiting jobs."
    waiting: Counter[str] = Counter()
    consumers: Counter[str] = Counter()
    unread_ordered: dict[str, str] = {}
    with suppress(NotFound):
        for stats in known_queues(client, [queue] if queue else [], likely=() if queue else _lately_used(client)):
            name = main_queue(stats.name)
            waiting[name] += stats.ready
            takers = pullers(running, stats.name) or stats.consumers or busy_readers(running, name)
            consumers[name] = max(consumers[name], takers)
            if is_ordered(stats.name) and stats.ready and not any(name + ALL_ORDERED in one.queues for one in running):
                unread_ordered[name] = stats.name
    if queue and not waiting:
        return f'{begin} There is no queue "{queue}": no job was sent there.'
    paused = paused_queues(client)
    shown = [name for name, messages in waiting.items() if messages or name in paused or queue]
    # Queues with a problem come first.
    shown.sort(key=lambda name: (name not in paused, consumers[name] > 0, -waiting[name]))
    said: list[str] = []
    for name in shown[:_NAMED]:
        if name in paused:
            state = _paused(name, paused[name])
        elif name in unread_ordered:
            state = f"no worker takes its ordered jobs. {_start(unread_ordered[name])}"
        elif consumers[name]:
            state = f"{counted(consumers[name], 'worker')} read{'s' if consumers[name] == 1 else ''} it."
        else:
            state = f"no worker reads it{_others(running)}. {_start(name)}"
        said.append(f'The queue "{name}" has {counted(waiting[name], "waiting message")}, and {state}')
    # RabbitMQ does not count the messages that a worker has received in advance.
    readers = {name: [worker for worker in running if name in worker.main_queues] for name in waiting}
    busy = next(filter(None, (_busy(each, f' of the queue "{name}"') for name, each in readers.items())), "")
    if not any(waiting.values()):
        there = f" in {_list([*waiting])}" if not said else ""
        received = "waits in a worker, " if busy else ""
        said.append(f"None waits{there}: the job is not due yet, {received}runs, or has finished.")
    if not queue:
        said.append(f"If it was sent to another queue, name that: --queue QUEUE{'.' if busy else ''}")
    return " ".join([begin, *said]) + busy


def _of_running(look: _Look) -> str:
    if look.message.holder_gone:
        if look.stats.consumers:
            return "Its worker is gone. It starts again by itself within seconds."
        return "Its worker is gone. It starts again by itself as soon as another one reads its queue. " + _start(
            look.job.queue
        )
    at = _running_at(look.workers, look.job.id)
    if at is not None:
        return at
    # Process ids repeat across machines, so a broker for several machines tells the name as well.
    # memory:// tells neither.
    pid, name = look.message.holder, look.message.holder_name
    holders = [worker.name for worker in look.workers if pid in {0, worker.pid} and name in {"", worker.name}]
    if not holders:
        return _silent(f"worker {name}" if name else f"worker, process {pid},")
    holder = f"Worker {holders[0]}" if len(holders) == 1 else "A worker"
    if is_ordered(look.job.queue):
        return f"{holder} has received it, and runs it after the jobs before it: those of an ordering key run in turn."
    busy = _busy([worker for worker in look.workers if worker.name in holders], " there")
    return f"{holder} has received it, and runs it as soon as a thread is free.{busy}"


def _of_scheduled(look: _Look) -> str:
    since = look.message.headers.get(_UNKNOWN_SINCE, "")
    if since.isdigit():
        return (
            f'Workers of the queue "{look.name}" have returned it since {_moment(int(since))}, because they do not '
            f'know its task "{look.job.task}": start or update a worker that has it. After 10 minutes the job is dead.'
        )
    said = _of_delayed(look.job, look.message.due)
    if returned_until(look.client, look.job) > now():
        said += " A worker with a lower version of its task has returned it."
        said += " Without a newer one, it is dead within 10 minutes."
    return said


def _of_delayed(job: Job, until: int) -> str:
    due = _moment(until)
    if job.errors:
        error = job.attempts[-1].error.partition("\n")[0]
        return f"It waits for its next attempt, {due}, since {counted(len(job.errors), 'attempt')} failed: {error}"
    return f"It is due {due}."


def _of_wait(client: Client, message: Message, depth: int, *, discreet: bool) -> str:
    """Say for what a handler has asked to wait."""
    until = _until(message.due)
    if _core.kind_of_gate(message.gate) is _core.GateKind.TOLD:
        name = message.gate_key.partition("\n")[0]
        return f'It waits to be told "{name}", {until}.'
    group = group_at(client, message.gate)
    name = message.gate_key.removeprefix(WOKEN) or name_of_wait(
        client, message.headers.get(_STEPS, ""), group.id if group else ""
    )
    if group is None:
        return f'It sleeps in its step "{name}", {until}.'
    child = _of_child(client, group, depth, discreet=discreet)
    if b',"caught":"' in message.data and not client.read_entries(message.headers.get(_STEPS, ""), [UNDOES])[0]:
        return f"It waits for its cancelled children to end, and then undoes its work.{child}"
    left = group.children - group.ended
    which = "its child" if group.children == 1 else f"{left:,} of its {group.children:,} children"
    return f'It waits for {which} "{name}".{child}'


def _of_child(client: Client, group: Group, depth: int, *, discreet: bool) -> str:
    """Name an unfinished child, and say why it waits."""
    # Children mostly end in their order. So if the first ones have ended, the next place is behind that many.
    for words, first in (("That is" if group.children == 1 else "The first is", 0), ("One is", group.ended)):
        if child := unfinished_child(client, group.id, first):
            name = _other(child.id, discreet=discreet)
            # A child that finishes at this moment may leave no trace either, except its end.
            is_gone = client.look_up(child.id, starts=False).state == "unknown"
            if is_gone and child == unfinished_child(client, group.id, first):
                return (
                    f" {words} {name}: its message is gone, so it will never end. The job waits until "
                    "its timeout, unless you cancel it."
                )
            reason = why(client, child.id, main_queue(child.queue), depth=depth - 1) if depth else None
            if reason and not reason.startswith("RabbitMQ"):
                reason = reason[0].lower() + reason[1:]
            return f" {words} {name}{f': {reason}' if reason else '.'}"
    return ""


def _of_turn(client: Client, message: Message, depth: int, *, discreet: bool) -> str:
    key = key_at(client, message.gate, 1)
    if key is None or not key.permits or key.permits[0].ticket == message.id:
        return "Its turn has just come."
    first, before = shown_id(key.permits[0].job), counted((message.jobs_before or 0) + 1, "job")
    reason = why(client, first, main_queue(message.queue), depth=depth - 1) if depth else None
    return (
        f"It waits for its turn behind {'more than ' if message.more_before else ''}{before} of its key"
        f"{'' if discreet else f' {key.info.key}'}. The one in front is {_other(first, discreet=discreet)}"
        f"{f': {reason[0].lower()}{reason[1:]}' if reason else '.'}"
    )


def _of_limit(client: Client, message: Message, *, discreet: bool) -> str:
    key = key_at(client, message.blocker or message.gate, _NAMED)
    at_limit = key.info.waiting if key and message.blocker else 0
    key = key or key_at(client, message.gate, _NAMED)  # the first jobs of its line wait only for a worker
    if key is None:
        return "It has just got the permit of its limit."
    rule = _rule(key, discreet=discreet)
    if message.due < NEVER:
        return f"It waits for its limit: {rule}. It may start {_moment(message.due)}."
    before = (message.jobs_before or 0) + at_limit
    behind = f" behind {'more than ' if message.more_before else ''}{counted(before, 'job')}" if before else ""
    said = f"It waits{behind} for its limit: {rule}."
    if message.blocker and (others := in_other_lines(client, message.blocker, message.gate)):
        said += f" {counted(others, 'job')} with another priority or other limits may go first too."
    name = main_queue(message.queue)
    if pause := paused_queues(client).get(name):
        return f'{said} Its queue "{name}" {_paused(name, pause)}'
    running = workers(client)
    if not any(name in worker.main_queues for worker in running) and not stats_of(client, message.queue)[0].consumers:
        return f'{said} No worker takes jobs from its queue "{name}"{_others(running)}. {_start(name)}'
    if key.info.per and key.info.most:
        own = message.cost
        cost = (message.cost_before + at_limit if message.cost_before else before * own) + own
        turns = before // max(1, key.info.most * (before + 1) // cost) + 1  # only whole jobs fit into a span
        return f"{said} At this rate it starts in about {duration(max(1, turns * key.info.per))}, or later."
    return said + _of_permits(client, key.permits, key.info.running, running, discreet=discreet)


def _rule(key: Key, *, discreet: bool) -> str:
    """Describe a limit: at most 2 of export run for customer 17."""
    limit = key.info
    by = "key" if limit.by == "*" else limit.by
    whose = "" if by is None else f" for each {by}" if discreet else f" for {by} {limit.key}"
    verb = ("start" if limit.per else "run") + ("s" if limit.most == 1 else "")
    most = f"{limit.most or 0:,}" + ("" if key.cost is None else " units" if key.cost == "*" else f" {key.cost}")
    said = f"at most {most} of {limit.name} {verb}{f' in {span(limit.per)}' if limit.per else ''}{whose}"
    return f"{said} (set at run time; the code has {key.in_code:,})" if key.is_set else said


def _of_permits(client: Client, oldest: list[Permit], held: int, running: list[WorkerReport], *, discreet: bool) -> str:
    """Say which jobs have the permits, and since when."""
    reported = {job.id: job.since for worker in running for job in worker.running}
    parts: list[str] = []
    last = ""
    for permit in oldest:
        job = shown_id(permit.job)
        runs = job in reported or client.look_up(permit.job).state == "running"
        verb = " has run" if runs else " has had a permit"
        seconds = max(0.0, time.time() - reported.get(job, permit.since) / 1000)
        parts.append(f"{_other(job, discreet=discreet)}{'' if verb == last else verb} for {duration(seconds)}")
        last = verb
    more = f", and {held - len(parts):,} more" if held > len(parts) else ""
    return f" {', '.join(parts)}{more}." if parts else ""


def _of_queued(look: _Look) -> str:
    paused = paused_queues(look.client).get(look.name)
    if paused is not None:
        return f'Its queue "{look.name}" {_paused(look.name, paused)}'
    # Workers find a new side queue of their queue within half a second.
    found_soon = is_side_queue(look.job.queue) and look.readers
    if is_ordered(look.job.queue) and not look.stats.consumers and look.readers:
        return (
            f'The workers of its queue "{look.name}" do not take jobs with an ordering key. Start one that does: '
            f"{worker_command('--queue', look.name, '--ordered', look.name)}"
        )
    if not look.stats.consumers and not found_soon:
        start = _start(look.job.queue) + ("" if look.workers else if_on_other_file(look.client.where()))
        return f'No worker takes jobs from its queue "{look.name}"{_others(look.workers)}. {start}'
    task = look.job.task
    readers = look.readers
    if readers and not look.client.abilities().shows_waiting_jobs and not any(worker.begins for worker in readers):
        return f'It waits in the store, which the workers of its queue "{look.name}" lack: add results= to their URL.'
    if readers and task and not any(worker.has_task(task) for worker in readers):
        return f'No worker of its queue "{look.name}" has its task "{task}": start or update one that has it.'
    return _of_place(look) + _busy(readers)


def _of_place(look: _Look) -> str:
    """Say what runs before a job that workers will take."""
    before, urgent = look.message.jobs_before or 0, _urgent(look)
    if before:
        more = "more than " if look.message.more_before else ""
        also = f", and {urgent:,} of higher priority" if urgent else ""
        others = counted(before, "other job")
        return f'It waits behind {more}{others} in its queue "{look.name}"{also}.{_pace(look, before)}'
    if urgent:
        return f'It waits behind {counted(urgent, "job")} of higher priority in its queue "{look.name}".'
    if is_ordered(look.job.queue) and look.stats.running:
        return "It waits for its turn: jobs of its ordering key run one after another, and one of them still runs."
    readers = counted(look.stats.consumers or 0, "worker")
    return f"It is next in its queue: {readers} will take it as soon as a thread is free."


def _urgent(look: _Look) -> int:
    """Return how many jobs of higher priority wait."""
    low = look.job.queue == priority_queue(look.name, "low")
    if not low and look.job.queue != look.name:
        return 0
    count = 0
    for name in (priority_queue(look.name, "high"), *([look.name] if low else [])):
        with suppress(NotFound):
            count += sum(stats.waiting for stats in stats_of(look.client, name))
    return count


def _pace(look: _Look, before: int) -> str:
    """Say how fast the jobs in front run, if their tasks have run before."""
    threads = sum(worker.threads for worker in look.readers)
    first = islice(messages(look.client, look.job.queue, "queued", page=_SAMPLE, in_store=True), _SAMPLE)
    tasks = Counter(name for message in first for name in _TASK.findall(message.data))
    seconds = 0.0
    for task, jobs in tasks.items():
        runs = [worker.measures.get("tasks", {}).get(task.decode()) for worker in look.workers]
        count = sum(sum(measured["run"]) for measured in runs if measured)
        if not count:
            return ""
        seconds += jobs / tasks.total() * sum(measured["run_seconds"] for measured in runs if measured) / count
    if not seconds or not threads:
        return ""
    return (
        f" {counted(threads, 'thread')} run{'s' if threads == 1 else ''} them, {_rounded(seconds)} each on average: "
        f"about {duration(before * seconds / threads)} in all."
    )


def _rounded(seconds: float) -> str:
    return "less than 0.1 s" if seconds < _SHORT else f"{seconds:.1f} s" if seconds < _SOON else duration(seconds)


def _paused(name: str, pause: PausedQueue) -> str:
    until = "" if pause.until is None else f" until {_moment(pause.until)}"
    return f"has been paused since {_moment(pause.since)}{until}. To go on now: leveret resume {name}"


def _others(running: list[WorkerReport]) -> str:
    """Say which queues the live workers read instead."""
    if not running:
        return ": no worker is running"
    queues = sorted({queue for worker in running for queue in worker.main_queues})
    return f": {counted(len(running), 'running worker')} read{'s' if len(running) == 1 else ''} {_list(queues)}"


def _start(queue: str) -> str:
    """Say how to start a worker for a queue."""
    name = main_queue(queue)
    return f"Start one: {worker_command('--queue', name, *['--ordered', name] * is_ordered(queue))}"


def _list(names: Sequence[str]) -> str:
    return first_of(names, _NAMED) if len(names) > _NAMED else joined(names) or "no queue"


def _until(at: int) -> str:
    moment = _moment(at)
    return f"for another {moment.removeprefix('in ')}" if moment.startswith("in ") else f"until {moment}"


def _moment(at: int) -> str:
    """Return a time in milliseconds since 1970 for people, with the time zone of this machine."""
    then = datetime.fromtimestamp(at / 1000).astimezone()
    seconds = at / 1000 - time.time()
    if 0 < seconds < _SOON:
        return f"in {seconds:.0f} s"
    days = (then.date() - datetime.now().astimezone().date()).days
    day = {-1: "yesterday ", 0: "", 1: "tomorrow "}.get(days, f"{then:%Y-%m-%d} ")
    return f"{day}{then:%H:%M:%S %Z}"
