"""Rule 9: finds the jobs that waited although a healthy worker could have run them.

Waits are measured in the ledger's pulses. A busy machine makes fewer of them, so its delays are not held against
Leveret. A pulse asks nothing of Leveret, so a worker that hangs cannot stop this clock.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from faults.lives import REWIND

if TYPE_CHECKING:
    from collections.abc import Iterator

    from faults.ledger import Entry
    from faults.lives import Life, Story

PULSE = 0.25
"""The seconds that a pulse counts for, however long it took."""
LONGEST_WAIT = 10.0
RECOVERY = 30.0
"""Seconds in which a silent worker loses its jobs, and in which workers connect again after an outage."""
AFTER_A_KILL = 10.0
"""Seconds that a message in quarantine may wait to run alone."""
_NOT_READY = {"order", "strict", "limit", "digest"}
"""Features of jobs that wait for more than a thread."""
IN_TURN = "in turn"
"""The feature of an ordered job that is ready once no other ordered job runs, because no worker is cut off."""


def allowed(slack: float) -> float:
    """Return the longest wait, with slack for the job's return, its delivery and its start."""
    return LONGEST_WAIT + 3 * slack


def _pulses(story: Story) -> list[Entry]:
    """Return the pulses that met neither a fault of all workers, nor the time to notice a fault or to recover."""
    by_leases = any(fault.kind == REWIND or "sidecar lost" in fault.name for fault in story.faults)
    gaps = [(cut.time, cut.time + cut.notice) for cut in story.others["cut off"]]
    for fault in story.faults:
        after = RECOVERY if by_leases or fault.kind == "outage" else AFTER_A_KILL
        gaps.append((fault.time if hasattr(fault, "spared") else fault.since, fault.time + after))
    return [
        pulse
        for pulse in story.others["pulse"]
        if pulse.healthy and not any(begin < pulse.time and pulse.since < end for begin, end in gaps)
    ]


def _ready_times(life: Life) -> Iterator[tuple[float, float]]:
    """Yield from when to when a job was ready: before its first run, and before each retry that took place."""
    options = life.planned.options
    if IN_TURN in life.planned.features:
        began = min((run.began for run in life.runs), default=math.inf)
        ordered = (each for each in life.story.lives.values() if "order" in each.planned.features)
        yield max([life.accepted, *(run.left for each in ordered for run in each.runs if run.began < began)]), began
    if _NOT_READY & {*life.planned.features} or "task" in options:  # deploy_rules.py has the tasks that change
        return
    gone = [life.planned.time + options.get("expires", math.inf), *(each.time for each in life.actions)]
    end = min(gone + [time for time, _, _ in life.ends] + [each.time for each in life.entries["refused"]])
    if life.starts_once and "sql" in life.story.day.has:  # it stays with a worker that has just stored its begin
        cuts = (cut.time for cut in life.story.others["cut off"] if cut.part == "store")
        end = min([end, *(time for time in cuts if life.planned.time < time)])
    if life.runs or "cancelled" not in life.outcomes:
        yield life.accepted + options.get("delay", 0), min([end, *(run.began for run in life.runs)])
    for last, run in zip(life.runs, life.runs[1:], strict=False):
        if any(last.left < time < run.began for time in life.times_of("replay")):
            continue  # the job was dead in between
        # A worker that is cut off cannot store the retry.
        if last.how == "raised" and all(cut.worker != last.worker for cut in life.story.others["cut off"]):
            yield last.left, min(end, run.began)


def _overtakes(other: Life, life: Life) -> bool:
    """Tell whether a job of the backlog behind a long job was sent later. RabbitMQ returns jobs to the queue's end."""
    in_backlog = all("long" in each.planned.features for each in (life, other))
    return in_backlog and other.accepted > life.accepted and "rabbitmq" not in life.story.day.has


def late_jobs(story: Story) -> Iterator[tuple[str, str]]:
    """Yield the name of each job that breaks the rule, and what happened to it."""
    pulses, most = _pulses(story), allowed(story.day.slack) / PULSE
    if len(pulses) <= most:
        return
    runs = [(life, run) for life in story.lives.values() for run in life.runs]
    work: dict[float, list[list[Life]]] = {}
    for pulse in pulses:
        since = pulse.since - story.day.slack  # a worker between two jobs is not idle
        running = [(life, run) for life, run in runs if run.began < pulse.time and since < run.left]
        work[pulse.time] = [[life for life, run in running if run.process in each] for each in pulse.healthy]
    for life in story.lives.values():
        for begin, end in _ready_times(life):
            count = sum(
                any(all(_overtakes(other, life) for other in jobs) for jobs in work[pulse.time])
                for pulse in pulses
                if begin < pulse.since and pulse.time < end and life.planned.options["queue"] not in pulse.paused
            )
            if count > most:
                yield life.name, f"it was ready for {count * PULSE} s while a healthy worker was idle or ran later jobs"
    for cut in story.others["cut off"]:
        ends = (fault.time for fault in story.faults if hasattr(fault, "spared") and fault.time > cut.time)
        healed = min(ends, default=math.inf)
        for life, run in runs:
            is_taken = run.worker == cut.worker and run.began < healed
            if is_taken and sum(cut.time < pulse.since and pulse.time < run.began for pulse in pulses) > most:
                yield life.name, f"a worker started it {run.began - cut.time:.0f} s after it had lost its {cut.part}"
