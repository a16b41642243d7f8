"""The first line of the page: whether all is well, or what is wrong."""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from leveret._admin.wording import counted, joined
from leveret._base.durations import duration

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from leveret._admin.queues.totals import QueueTotal
    from leveret._admin.queues.workers import ReportedJob, WorkerReport

_LONG_WAIT = 300.0
"""It is a problem if a queue's oldest job has waited for this many seconds, or none has started for as long."""
_LONG_RUN = 900.0
"""Seconds after which a running job may hang. `_LONG_WAIT` is enough if such jobs have all threads of a worker."""
_LONG_LIMIT = 900.0
"""It is a problem if a job has waited for a limit for this many seconds, as in docs/grafana/alerts.yml."""
_LATE = 60_000
"""Milliseconds after which a schedule is late. The next worker takes over within seconds."""
_MANY = 0.25
"""The share of failed attempts that is always a problem."""
_SOME = 0.05
"""The share of failed attempts that is a problem if it has doubled."""
_FEW = 10
"""With fewer failures than this, a doubled share may be chance."""
_SAID = 3
"""Problems that are described; the others are counted."""


class Recent(NamedTuple):
    """How many attempts of a task ended in the last ten minutes, how many of them failed, and the same before."""

    task: str
    attempts: int
    failed: int
    attempts_before: int
    """In the 50 minutes before those ten."""
    failed_before: int
    waits: int = 0
    """How many of all these attempts have ended with a wait, so that their jobs go on."""


class Late(NamedTuple):
    """A schedule whose time has come, in milliseconds since 1970, and that has not run since."""

    name: str
    due: int


def health(  # noqa: PLR0913 - all that the page knows
    *,
    queues: list[QueueTotal],
    workers: list[WorkerReport],
    recent: list[Recent],
    late: list[Late],
    now: int,
    stalls: Mapping[str, float],
    awaited: Collection[str],
    limits: Mapping[str, float],
) -> dict[str, str]:
    """Return `level`, which is ok, warning or bad, and `text`, some sentences. `job` is one that may hang.

    Args:
        queues: The rows of the page.
        workers: The live ones.
        recent: What became of attempts lately.
        late: The schedules whose time has come.
        now: The time in milliseconds since 1970.
        stalls: The seconds for which jobs of a queue have waited while none started.
        awaited: The queues whose workers are expected back, because the broker was away a moment ago.
        limits: By the name of a limit, the seconds for which its oldest parked job has waited.
    """
    active = [queue for queue in queues if not queue.paused]
    bad = list(_without_consumers([queue for queue in active if queue.name not in awaited], workers, awaited))
    hung = min((job for worker in workers for job in _hung(worker)), key=lambda job: job.since, default=None)
    warnings = [f"A job of {hung.task} has run for {duration((now - hung.since) / 1000)}."] if hung else []
    warnings += [*_slow(active, stalls), *_limited(limits, _LONG_LIMIT), *_failing(recent), *_late(late, now)]
    if awaited and (not workers or any(queue.consumers == 0 and queue.name in awaited for queue in active)):
        warnings.insert(0, "The broker was away. Workers connect again within a minute.")
    elif not workers and not bad:
        warnings.append("No worker is running: start one by leveret worker.")
    if bad or warnings:
        texts = [*bad, *warnings]
        more = [f"There are {len(texts) - _SAID} more problems."] if len(texts) > _SAID else []
        job = {"job": hung.id} if hung else {}
        return {"level": "bad" if bad else "warning", "text": " ".join([*texts[:_SAID], *more]), **job}
    ran = sum(each.attempts + each.attempts_before - each.failed - each.failed_before - each.waits for each in recent)
    failed = sum(each.failed + each.failed_before for each in recent)
    failures = f", {counted(failed, 'attempt')} failed" if failed else ""
    paused = [queue.name for queue in queues if queue.paused]
    text = f"All is well: {counted(ran, 'job')} succeeded in the last hour{failures}, and {_waiting(active)}."
    notes = [*islice(_limited(limits, 1), _SAID), *([f"Paused: {', '.join(paused)}."] if paused else [])]
    return {"level": "ok", "text": " ".join([text, *notes])}


def _without_consumers(
    queues: list[QueueTotal], workers: list[WorkerReport], awaited: Collection[str]
) -> Iterator[str]:
    unread = [queue for queue in queues if queue.waiting and queue.consumers == 0]
    if unread and not workers and not awaited:
        yield f"No worker is running, and {_waiting(unread)}: start one by leveret worker."
        return
    for queue in unread:
        yield f"No worker takes jobs of the queue {queue.name}, where {_waiting([queue])}."
    for queue in queues:
        if set(queue.unread) - {queue.name}:
            yield f"No worker takes the ordered jobs that wait in {queue.name}: start one with --ordered {queue.name}."
        elif queue.unread and queue.consumers:
            yield f"Workers take only the ordered jobs of {queue.name}: start one with --queue {queue.name}."


def _hung(worker: WorkerReport) -> list[ReportedJob]:
    """Return the jobs of a worker that run suspiciously long."""
    slow = [job for job in worker.running if worker.reported - job.since > _LONG_WAIT * 1000]
    if len(slow) >= worker.threads:
        return slow
    return [job for job in slow if worker.reported - job.since > _LONG_RUN * 1000]


def _slow(queues: list[QueueTotal], stalls: Mapping[str, float]) -> Iterator[str]:
    for queue in queues:
        if queue.consumers == 0:
            continue
        if (stall := stalls.get(queue.name, 0.0)) > _LONG_WAIT:
            yield f"No job has started for {duration(stall)} in the queue {queue.name}, where {_waiting([queue])}."
        elif (queue.oldest_s or 0) > _LONG_WAIT:
            yield f"Jobs are late in the queue {queue.name}, where {_waiting([queue])}."


def _limited(limits: Mapping[str, float], least: float) -> Iterator[str]:
    for name, seconds in sorted(limits.items(), key=lambda each: -each[1]):
        if seconds >= least:
            yield f"Jobs wait for the limit {name}, the oldest for {duration(seconds)}."


def _failing(recent: list[Recent]) -> Iterator[str]:
    found: list[Recent] = []
    for each in recent:
        share = each.failed / each.attempts if each.attempts else 0.0
        usual = each.failed_before / each.attempts_before if each.attempts_before else 0.0
        if share >= _MANY or (share >= _SOME and share > 2 * usual and each.failed >= _FEW):
            found.append(each)
    if not found:
        return
    found.sort(key=lambda each: -each.failed)
    parts = [f"{each.task} {each.failed:,} of {each.attempts:,}" for each in found[:_SAID]]
    if len(found) > _SAID:
        parts.append(counted(len(found) - _SAID, "other task"))
    yield f"Many attempts failed in the last ten minutes: {joined(parts)}."


def _late(late: list[Late], now: int) -> Iterator[str]:
    for each in late:
        if now - each.due > _LATE:
            since = duration((now - each.due) / 1000)
            yield f"The schedule {each.name} was due {since} ago and has not run."


def _waiting(queues: list[QueueTotal]) -> str:
    number = sum(queue.waiting for queue in queues)
    oldest = max((queue.oldest_s or 0.0 for queue in queues), default=0.0)
    since = f", the oldest for {duration(oldest)}" if number and oldest >= 1 else ""
    least = "at least " if any(queue.ready and queue.ready_jobs is None for queue in queues) else ""
    return f"{least}{counted(number, 'job')} {'is' if number == 1 else 'are'} queued{since}"
