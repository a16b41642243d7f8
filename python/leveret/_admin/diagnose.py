"""Says in a sentence why a job waits or did not run, and what to do about it."""

from __future__ import annotations

import re
import time
from collections import Counter
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.brokers import abilities
from leveret._admin.jobs import Job, browse
from leveret._admin.lookup import locate
from leveret._admin.names import is_ordered, is_priority, main_queue, priority_queue
from leveret._admin.pauses import paused_queues
from leveret._admin.queues import known_queues, stats_of
from leveret._admin.workers import workers
from leveret._base.durations import duration
from leveret._base.errors import NotFound
from leveret._base.job_ids import shown_id, with_slash

if TYPE_CHECKING:
    from collections.abc import Sequence

    from leveret._admin.jobs import Message, Outcome
    from leveret._admin.pauses import PausedQueue
    from leveret._admin.queues import QueueStats
    from leveret._admin.workers import WorkerReport
    from leveret._core import Client

__all__ = ["why"]

_REASONS = {
    "exception": "its handler raised an exception in each attempt",
    "rejected": "its handler rejected it",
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

_SILENT = 12
"""Seconds without a report after which a worker may be gone: it misses two."""
_KNOWN = 15
"""Seconds for which a worker's report is kept."""
_RETURNED = 30
"""Seconds after which the jobs of a worker that has stopped start elsewhere, at the latest."""
_SOON = 120
"""A time up to this many seconds ahead is shown as a duration."""
_SAMPLE = 20
"""How many messages at the front of a queue are taken as a sample of its tasks."""
_SHORT = 0.1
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


def why(client: Client, job_id: str, queue: str | None = None) -> str | None:
    """Return a sentence that says why a job waits or did not run; None if it has succeeded.

    Args:
        client: The connection to ask.
        job_id: The job's id in any form.
        queue: Its queue, if that is known. RabbitMQ cannot tell where a job waits.
    """
    job_id = with_slash(job_id)
    job, message = locate(client, job_id, queue, sure=False)
    if job is not None and message is None and job.state != "pending":
        return _of_ended(job)
    running = workers(client)
    if not isinstance(job, Job) or message is None:
        if abilities(client).shows_waiting_jobs:
            return _of_missing(client)
        return _running_at(running, job_id) or _of_unseen(client, queue, running)
    (stats,) = stats_of(client, job.queue)
    look = _Look(client, job, message, main_queue(job.queue), stats, running)
    return {"running": _of_running, "scheduled": _of_scheduled, "queued": _of_queued}[job.state](look)


def _running_at(reports: list[WorkerReport], job_id: str) -> str | None:
    """Say where a job runs, if a worker has reported it."""
    for worker in reports:
        for running in worker.running:
            if running.id == shown_id(job_id):
                if worker.reported_s > _SILENT:
                    return _silent(f"worker {worker.name}", worker.reported_s)
                return f"It has been running since {_moment(running.since)} on worker {worker.name}."
    return None


def _silent(worker: str, seconds: float) -> str:
    return (
        f"Its {worker} has not reported for {seconds:.0f} s. If it is gone or hangs, the job starts again by itself "
        f"within {_RETURNED} s."
    )


def _of_ended(job: Job | Outcome) -> str | None:
    if job.state == "succeeded":
        return None
    if job.state == "cancelled":
        return "It was cancelled."
    if job.state == "expired":
        return "It expired before a worker could run it: start more workers, or send it with a longer time to expire."
    if job.state != "dead":
        return "It was dead and has been put back into its queue, where it was not found: it may be about to start."
    error = job.error.partition("\n")[0]
    reason = _REASONS.get(job.reason or "", f"of the reason {job.reason}")
    because = error if error and job.reason in _LIMITS else f"{reason}{f': {error}' if error else ''}"
    died, queue = (job.time, job.queue) if isinstance(job, Job) else (None, "")
    dead = f"It has been dead since {_moment(died)}" if died else "It is dead"
    option = f" --queue {main_queue(queue)}" if queue else ""
    return f"{dead}, because {because}. When the cause is fixed, run it again: leveret dead replay {job.id}{option}"


def _of_missing(client: Client) -> str:
    return (
        f"{client.where()} has no trace of it: it was never sent there, or it has finished and its result was not "
        "kept or has expired."
    )


def _of_unseen(client: Client, queue: str | None, running: list[WorkerReport]) -> str:
    """Describe the state of the queues, for brokers that do not show single jobs."""
    begin = "RabbitMQ does not show single waiting jobs."
    waiting: Counter[str] = Counter()
    consumers: Counter[str] = Counter()
    with suppress(NotFound):
        for stats in known_queues(client, [queue] if queue else []):
            name = main_queue(stats.name)
            waiting[name] += stats.ready
            consumers[name] = max(consumers[name], stats.consumers or 0)
    if queue and not waiting:
        return f'{begin} There is no queue "{queue}": no job was sent there.'
    paused = paused_queues(client)
    shown = [name for name, messages in waiting.items() if messages or name in paused or queue]
    # Queues with a problem come first.
    shown.sort(key=lambda name: (name not in paused, consumers[name] > 0, -waiting[name]))
    said = [
        f'The queue "{name}" has {_many(waiting[name], "waiting message")}, and '
        + (
            _paused(name, paused[name])
            if name in paused
            else f"{_many(consumers[name], 'worker')} read{'s' * (consumers[name] == 1)} it."
            if consumers[name]
            else f"no worker reads it{_others(running)}. {_start(name)}"
        )
        for name in shown[:_NAMED]
    ]
    if not any(waiting.values()):
        there = f" in {_list([*waiting])}" if not said else ""
        said.append(f"None waits{there}: the job is not due yet, runs, or has finished.")
    if not queue:
        said.append("If it was sent to another queue, name that: --queue QUEUE")
    return " ".join([begin, *said])


def _of_running(look: _Look) -> str:
    if look.message.holder_gone:
        if look.stats.consumers:
            return "Its worker is gone. It starts again by itself within seconds."
        return (
            f"Its worker is gone. It starts again by itself as soon as another one reads its queue. {_start(look.name)}"
        )
    at = _running_at(look.workers, look.job.id)
    if at is not None:
        return at
    # Process ids repeat across machines, so a broker for several machines tells the name as well.
    pid, name = look.message.holder, look.message.holder_name
    holders = [worker.name for worker in look.workers if worker.pid == pid and name in {"", worker.name}]
    if not holders:
        return _silent(f"worker {name}" if name else f"worker, process {pid},", _KNOWN)
    holder = f"Worker {holders[0]}" if len(holders) == 1 else "A worker"
    if is_ordered(look.job.queue):
        return f"{holder} has received it, and runs it after the jobs before it: those of an ordering key run in turn."
    return f"{holder} has received it, and runs it as soon as a thread is free."


def _of_scheduled(look: _Look) -> str:
    job, task = look.job, look.job.task
    due = _moment(look.message.due)
    since = look.message.headers.get(_UNKNOWN_SINCE, "")
    if since.isdigit():
        return (
            f'Workers of the queue "{look.name}" have returned it since {_moment(int(since))}, because they do not '
            f'know its task "{task}": start or update a worker that has it. After 10 minutes the job is dead.'
        )
    if job.errors:
        error = job.attempts[-1].error.partition("\n")[0]
        return f"It waits for its next attempt, {due}, since {_many(len(job.errors), 'attempt')} failed: {error}"
    return f"It is due {due}."


def _of_queued(look: _Look) -> str:
    paused = paused_queues(look.client).get(look.name)
    if paused is not None:
        return f'Its queue "{look.name}" {_paused(look.name, paused)}'
    # Workers find a new priority of their queue within half a second.
    found_soon = is_priority(look.job.queue) and look.readers
    if is_ordered(look.job.queue) and not look.stats.consumers and look.readers:
        return (
            f'The workers of its queue "{look.name}" do not take jobs with an ordering key. Start one that does: '
            f"leveret worker tasks:app --queue {look.name} --ordered {look.name}"
        )
    if not look.stats.consumers and not found_soon:
        return f'No worker takes jobs from its queue "{look.name}"{_others(look.workers)}. {_start(look.name)}'
    task = look.job.task
    readers = look.readers
    if readers and task and not any(worker.has_task(task) for worker in readers):
        return f'No worker of its queue "{look.name}" has its task "{task}": start or update one that has it.'
    return _of_place(look)


def _of_place(look: _Look) -> str:
    """Say what runs before a job that workers will take."""
    before, urgent = look.message.jobs_before or 0, _urgent(look)
    if before:
        more = "more than " if look.message.more_before else ""
        also = f", and {urgent:,} of higher priority" if urgent else ""
        return (
            f'It waits behind {more}{_many(before, "other job")} in its queue "{look.name}"{also}.{_pace(look, before)}'
        )
    if urgent:
        return f'It waits behind {_many(urgent, "job")} of higher priority in its queue "{look.name}".'
    if is_ordered(look.job.queue) and look.stats.running:
        return "It waits for its turn: jobs of its ordering key run one after another, and one of them still runs."
    readers = _many(look.stats.consumers or 0, "worker")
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
    first = browse(look.client, look.job.queue, "queued", _SAMPLE)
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
        f" {_many(threads, 'thread')} run{'s' * (threads == 1)} them, {_rounded(seconds)} each on average: about "
        f"{duration(before * seconds / threads)} in all."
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
    return f": {_many(len(running), 'running worker')} read{'s' * (len(running) == 1)} {_list(queues)}"


def _start(name: str) -> str:
    """Say how to start a worker for a queue."""
    return f"Start one: leveret worker tasks:app --queue {name}"


def _list(names: Sequence[str]) -> str:
    if len(names) > _NAMED:
        return f"{', '.join(names[:_NAMED])} and {len(names) - _NAMED:,} more"
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]])) if names else "no queue"


def _many(number: int, what: str) -> str:
    return f"{number:,} {what}{'s' * (number != 1)}"


def _moment(at: int) -> str:
    """Return a time in milliseconds since 1970 for people, with the time zone of this machine."""
    then = datetime.fromtimestamp(at / 1000).astimezone()
    seconds = at / 1000 - time.time()
    if 0 < seconds < _SOON:
        return f"in {seconds:.0f} s"
    days = (then.date() - datetime.now().astimezone().date()).days
    day = {-1: "yesterday ", 0: "", 1: "tomorrow "}.get(days, f"{then:%Y-%m-%d} ")
    return f"{day}{then:%H:%M:%S %Z}"
