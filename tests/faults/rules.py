"""Holds the ledger of a day against the rules of a job's life.

docs/production/guarantees.md has them in the same words.

To add a check, write a function that yields a Breach for each job that breaks a rule, and add it to CHECKS.
"""

from __future__ import annotations

import math
from collections import Counter
from itertools import combinations, pairwise
from typing import TYPE_CHECKING, NamedTuple

from faults.flow_checker import Line, check_steps
from faults.gate_rules import (
    blocked_jobs,
    jobs_above_limits,
    jobs_above_rates,
    overtaken_jobs,
    wrong_permits,
    wrong_priorities,
)
from faults.lives import CUT_OFF, REWIND, STATES, UNFINISHED, Story
from faults.progress import late_jobs

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from faults.ledger import Entry
    from faults.lives import Life, Run

RULES = {
    1: "Without a fault, a job runs again only for a retry or after a wait. No job is dead as crashed or in "
    "quarantine. Operators' actions are not faults, except a stop that outlasts its grace period. No job is dead "
    "because of another in its call of a batch task: one that has no retry left gets one more run, alone.",
    2: "A fault repeats only jobs that ran at that moment, or had finished in about the second before it. A worker "
    "never runs one job twice at the same time. One job's crash makes no other job dead, except one that must not "
    "start twice.",
    3: "A job has one end. Once a sender, a parent or `Middleware.ended` has seen that end, the job does not run "
    "again or end differently, unless an operator replays a dead job or marks it as done.",
    4: "A job with `max_crashes=1` and no retries starts at most once, and is dead as crashed only if it may have "
    "begun.",
    5: "All ways of asking agree: `job.state()`, `find_job`, lists, `jobs show`, the dashboard, the SQL view, Celery's "
    "and Django's results, and C++. An unfinished job is never unknown.",
    6: "Counts are of jobs, not messages, and are exact while nothing changes.",
    7: "Every wait ends: for a result, for children, for an idempotency key, and for a permit.",
    8: "The effects of a workflow are those of one run of its function.",
    9: "While a healthy worker of its queue is idle, no ready job waits longer than about 10 seconds. A long job, a "
    "batch task that waits, a sender whose results are refused, or a worker that has lost a server holds up no other "
    "job for longer.",
    10: "A job in strict order begins only after the one before it of its key has ended. A replay goes to the end of "
    "its key.",
    11: "A limit gives out permits up to the number in force, and no more. The most urgent job gets the next one, "
    "but each lower level gets one in ten. A limit or a key that is used up holds up no job that does not need it.",
}
LAST_SECOND = 1.0
"""Of rule 2. The day's `slack` is added to it."""
COUNTED = {
    "ready_jobs": "queued",
    "running_jobs": "running",
    "delayed_jobs": "scheduled",
    "parked": "parked",
    "dead": "dead",
}
"""The counts of `app.queues()`, and the state of their jobs."""


class Breach(NamedTuple):
    """Something that a rule forbids."""

    rule: int
    job: str
    """Its name, or empty."""
    text: str
    kind: str = ""
    """For EXCEPTIONS."""
    time: float = math.inf


def _faults_of_workers(life: Life) -> list[Entry]:
    """Return the day's faults, without the partial ones that have spared all workers that ran a job."""
    workers = {run.worker for run in life.runs}
    return [fault for fault in life.story.faults if not workers <= {*getattr(fault, "spared", ())}]


def _was_cut_off(story: Story, breach: Breach) -> bool:
    """Tell whether the job has a run that met an outage, and went on."""
    outages = [fault for fault in _faults_of_workers(story.lives[breach.job]) if fault.kind == "outage"]
    runs = [run for run in story.lives[breach.job].runs if run.how]
    return any(run.began < fault.time + CUT_OFF and fault.since < run.left for run in runs for fault in outages)


def _lost_store(life: Life) -> bool:
    return any(fault.name.startswith("store: ") for fault in life.faults)


def _lacks_begins(story: Story, breach: Breach) -> bool:
    """Redis knows which payments have begun, except those that were sent before its last start."""
    has_restarted = any(fault.name == "store: server killed" and fault.since < breach.time for fault in story.faults)
    return breach.kind in {"unbegun", "taken early"} and has_restarted


def _lacks_store(story: Story, breach: Breach) -> bool:
    if "sql" in story.day.has or breach.kind in {"beside itself", "started again", "innocent"}:
        return False
    if "store" in story.day.has:
        return _lacks_begins(story, breach)
    if breach.kind == "taken early":
        return False
    if not breach.job:
        return breach.kind == "dead twice" and not story.is_calm(breach.time)
    life = story.lives[breach.job]
    if breach.rule == 5 and life.times_of("replay", "mark done", "drop", "erase"):
        return True
    return breach.rule in {2, 3, 4, 5} and any(_may_have_returned(life, fault, breach) for fault in story.faults)


def _may_have_returned(life: Life, fault: Entry, breach: Breach) -> bool:
    """Tell whether a fault came before a breach, and after the job's send."""
    return fault.since < breach.time and life.planned.time < fault.time + CUT_OFF


def _may_go_back(life: Life) -> bool:
    """Tell whether the job's retry or delay may be in RabbitMQ and not in a store."""
    if "strict" in life.planned.features:
        return False
    if "sql" not in life.story.day.has or "order" in life.planned.features:
        return True
    has_no_result = "ignore_result" in life.planned.features
    return _lost_store(life) and (has_no_result or "delay" in life.planned.options)


def _has_one_successor(life: Life) -> bool:
    """Tell whether Redis has decided in which message the job goes on. It cannot take back a dead job's record."""
    has_redis = "store" in life.story.day.has and "sql" not in life.story.day.has
    dies_unseen = "ignore_result" in life.planned.features and any(map(life.has_failed_for_good, life.runs))
    return has_redis and not _lost_store(life) and not dies_unseen


def _died_at_a_fault(life: Life, breach: Breach) -> bool:
    """Tell whether a fault may have come between the result of a dead job, its record and its acknowledgement."""
    story = life.story
    faults = [fault for fault in story.faults if fault.since < breach.time]
    return any(_is_near(story, run, fault) for run in life.runs[-1:] if run.how != "returned" for fault in faults)


def _has_two_copies(story: Story, breach: Breach) -> bool:
    """Tell whether a fault may have come between the job's retry or wait and the acknowledgement of its message."""
    if not {"rabbitmq", "store"} <= {*story.day.has} or breach.kind in {"innocent", "beside itself"}:
        return False
    if breach.kind == "dead twice":
        return "sql" not in story.day.has and any(_died_at_a_fault(life, breach) for life in story.lives.values())
    if breach.rule not in {2, 3}:
        return False
    life = story.lives[breach.job]
    if not _may_go_back(life) or _has_one_successor(life):
        return False
    ways = {"waits"} if life.starts_once and "limit" not in life.planned.features else {"waits", "raised"}
    ends = [run.left for run in life.runs if run.how in ways]
    margin = LAST_SECOND + story.day.slack
    return any(fault.since - margin < end < min(fault.time, breach.time) for end in ends for fault in story.faults)


def _was_rewound(story: Story, breach: Breach) -> bool:
    rewinds = [fault for fault in story.lives[breach.job].faults if fault.kind == REWIND] if breach.job else []
    covered = breach.rule in {2, 3, 4, 8, 10} or breach.kind == "went back"
    return covered and breach.kind != "beside itself" and any(fault.since < breach.time for fault in rewinds)


EXCEPTIONS: dict[str, Callable[[Story, Breach], bool]] = {
    "RabbitMQ counts messages": lambda story, breach: "rabbitmq" in story.day.has and breach.kind == "unfinished count",
    "RabbitMQ cannot look into its queues": lambda story, breach: (
        "rabbitmq" in story.day.has and breach.kind == "blind"
    ),
    "RabbitMQ without a SQL store does not know which jobs have begun or finished": _lacks_store,
    "RabbitMQ and its store do not change in one transaction": _has_two_copies,
    "A worker that is cut off may finish a job while another worker runs it": lambda story, breach: (
        breach.kind == "after its end" and _was_cut_off(story, breach)
    ),
    "A job that is dead as crashed still succeeds if its worker was only cut off": lambda story, breach: (
        breach.kind == "dead and succeeded" and story.lives[breach.job].may_succeed_late
    ),
    "A job that is cancelled while it runs may be counted until a worker drops it": lambda _story, breach: (
        breach.kind == "cancelled late"
    ),
    "A failover or a restore that loses commits repeats what was lost": _was_rewound,
}
"""The known exceptions, and whether one of them covers a breach."""


# Rules 1 to 4: how often a job runs, and how it ends


def _is_near(story: Story, run: Run, fault: Entry) -> bool:
    """Tell whether a run went on during a fault, or ended just before it."""
    after = CUT_OFF if fault.kind == "outage" else story.day.slack
    return run.began < fault.time + after and fault.since - LAST_SECOND - story.day.slack < run.left


def _repeats(life: Life) -> Iterator[tuple[list[Run], Run]]:
    """Yield each run that no retry, wait or replay asked for, behind the runs before it."""
    replays, may_catch = life.times_of("replay"), life.may_catch
    for count, run in enumerate(life.runs[1:], 1):
        last = life.runs[count - 1]
        is_counted = run.attempt > last.attempt and not life.has_failed_for_good(last)
        repeats_no_step = life.starts_once and not last.retries and not life.may_catch
        is_retry = last.how == "raised" and (is_counted or last.uncharged or (last.advanced and not repeats_no_step))
        if any(last.began < time < run.began for time in replays):
            continue
        if may_catch and last.how == "raised" and not is_retry:  # a caught cancellation resets the count, once
            is_retry, may_catch = True, False
        if last.left > run.began or not (is_retry or last.how == "waits"):
            yield life.runs[:count], run


def _may_retry_an_outage(story: Story, run: Run, faults: list[Entry]) -> bool:
    """Tell whether a job with retries may have failed with the error of an outage, which is not counted."""
    is_near = any(fault.kind == "outage" and _is_near(story, run, fault) for fault in faults)
    return is_near and run.how == "raised" and run.retries > 0


def check_runs(life: Life) -> Iterator[Breach]:
    """Check that a job ran no more often than it may. A run that has met a fault allows one repeat."""
    story = life.story
    allowed = 0
    for before, run in _repeats(life):
        faults = [fault for fault in _faults_of_workers(life) if fault.since < run.began]
        if not faults:
            yield Breach(1, life.name, "it ran twice", time=run.began)
        elif life.starts_once and not _may_retry_an_outage(story, before[-1], faults):
            yield Breach(4, life.name, "it started twice", "started again", run.began)
        elif allowed < sum(any(_is_near(story, each, fault) for fault in faults) for each in before):
            allowed += 1
        else:
            yield Breach(2, life.name, "it ran again, and no fault was near the run that it repeats", time=run.began)
    for first, second in combinations(life.runs, 2):
        if first.worker == second.worker and second.began < first.left < math.inf:
            yield Breach(2, life.name, "one worker ran it twice at the same time", "beside itself", second.began)


def check_calls(life: Life) -> Iterator[Breach]:
    """Check that a job runs alone after a failed call has used up its retries. `check_reasons` notices its death."""
    for last, run in pairwise(life.runs):
        is_extra = last.shared and last.attempt >= last.retries and not last.uncharged and not life.times_of("replay")
        if is_extra and run.others and life.story.is_calm(run.began):
            yield Breach(1, life.name, f"it had no retry left, and ran with {run.others} other jobs", time=run.began)


def check_one_end(life: Life) -> Iterator[Breach]:
    """Check what happened after a job's end was seen. News of a death may come late, after the job's replay."""
    revived = min(life.times_of("replay", "mark done"), default=math.inf)
    for seen, state, witness in life.ends:
        until = revived if state == "dead" else math.inf
        for run in life.runs:
            if seen < run.began < until:
                yield Breach(3, life.name, f"it ran after {witness} saw it {state}", "after its end", run.began)
        for time, other, second in life.ends:
            if seen <= time < until and other != state and not (other == "dead" and revived < time):
                kind = " and ".join(sorted((state, other)))
                yield Breach(3, life.name, f"{witness} saw it {state}, and {second} {other}", kind, time)


def _crashed(life: Life) -> float | None:
    """Return when a job was seen dead although it had retries left."""
    if "dead" in life.outcomes or any(map(life.has_failed_for_good, life.runs)):
        return None
    return next((time for time, state, _ in life.ends if state == "dead"), None)


def check_reasons(life: Life) -> Iterator[Breach]:
    """Check that the ledger has a reason for each end."""
    story = life.story
    for time, state, witness in life.ends:
        has_returned = state == "succeeded" and any(run.how == "returned" for run in life.runs)
        if state != "dead" and not has_returned and state not in life.outcomes:
            yield Breach(1 if story.is_calm(time) else 5, life.name, f"{witness} saw it {state}, without a reason")
    if (time := _crashed(life)) is None:
        return
    faults = [fault for fault in story.faults if fault.since < time and fault.time + CUT_OFF > life.planned.time]
    if not faults:
        yield Breach(1, life.name, "it is dead, and had retries left", time=time)
    elif life.starts_once:
        for run in life.runs:
            if run.how == "returned" and run.left < time and not any(_is_near(story, run, each) for each in faults):
                yield Breach(4, life.name, "it is dead, and had succeeded long before the fault", time=time)
    elif "kills worker" not in life.planned.features:
        met = [fault for fault in faults if any(_is_near(story, run, fault) for run in life.runs)] or faults
        if all(fault.name.endswith("kills worker") for fault in met):
            yield Breach(2, life.name, "it is dead, and only another job has crashed", "innocent", time)


def check_witness(life: Life) -> Iterator[Breach]:
    """Check that no job has died only because its worker lost the SQL store, and still reported to RabbitMQ."""
    if "sql" not in life.story.day.has or (time := _crashed(life)) is None:
        return
    for run in [run for run in life.runs if run.began < time][-1:]:
        faults = [fault for fault in life.faults if fault.since < time and run.began < fault.time + CUT_OFF]
        if run.how == "returned" and faults and all(each.name.startswith("store: lost by one") for each in faults):
            yield Breach(4, life.name, "it is dead, and its worker had lost only its store", time=time)


def check_unbegun(story: Story) -> Iterator[Breach]:
    """Check the jobs that are dead between two runs. A fault may catch one for each thread just before its handler."""
    dead = [
        life
        for life in story.lives.values()
        if life.starts_once
        and not story.is_calm(_crashed(life) or -math.inf)
        and not any(_is_near(story, run, fault) for run in life.runs[-1:] for fault in story.faults)
    ]
    # Without a store, a worker still gets ordered jobs in advance, and the first that only their senders have marked.
    foreseen = [life for life in dead if {*life.planned.features} & {"payment", "order"} == {"payment"}]
    for lives, kind in (foreseen, "taken early"), (dead, "unbegun"):
        if len(lives) > story.day.threads * len(story.faults):
            text = f"it is one of {len(lives)} jobs that are dead and had not begun, with {story.day.threads} threads"
            yield Breach(4, lives[-1].name, text, kind)
            return


def check_quarantine(story: Story) -> Iterator[Breach]:
    """Check that no worker has suspected a message before the first fault."""
    for entry in story.others["quarantine"]:
        if story.is_calm(entry.time):
            yield Breach(1, "", f"a message is in quarantine: {entry.line}")


# Rules 5 to 7: answers, counts and waits


def _blindly(life: Life, asked: Entry) -> set[str]:
    """Return the states that an answer may stand for if the broker cannot look into its queues."""
    if asked.answer not in {"pending", "unknown", "not listed"}:
        return {*asked.states}
    # A job that leaves no result looks like one that waits.
    return {*STATES} if "ignore_result" in life.planned.features else {*UNFINISHED, "cancelled", "unknown"}


def _held(states: Iterable[str]) -> set[str]:
    """Add `queued` to `running`, which is also said of a job that waits in a worker."""
    return {*states, "queued"} if "running" in states else {*states}


def check_answers(life: Life) -> Iterator[Breach]:
    """Check each answer by itself. The job may move while it is asked for."""
    story = life.story
    revived = life.times_of("replay", "mark done")
    ended = min((time for time, state, _ in life.ends if state != "dead" or not revived), default=math.inf)
    for asked in life.entries["asked"]:
        said = f"{asked.way} said {asked.answer}"
        if asked.answer.startswith("error"):
            if not any(fault.since < asked.time and asked.since < fault.time + CUT_OFF for fault in story.faults):
                yield Breach(5, life.name, said, time=asked.time)
        elif not {*asked.states} <= STATES:
            yield Breach(5, life.name, said, "blind" if asked.answer == "pending" else "", asked.time)
        elif asked.states == ["unknown"] and life.accepted < asked.since and "unknown" not in life.outcomes:
            yield Breach(5, life.name, said, "blind" if asked.since < ended else "went back", asked.time)
        elif ended < asked.since and {*asked.states} <= UNFINISHED:
            yield Breach(5, life.name, f"{said} after its end", "went back", asked.time)


def _is_in_store(life: Life, possible: set[str]) -> bool:
    """Tell whether an unfinished job has certainly left RabbitMQ, or has never been there."""
    has_moved = "scheduled" in possible or any(run.how for run in life.runs)
    return has_moved and possible <= UNFINISHED and not _may_go_back(life)


def _at_rest(life: Life, rest: Entry) -> tuple[set[str], list[Breach]]:
    """Return the states that ledger and answers leave for a job, and what is wrong with the answers."""
    answers = [asked for asked in life.entries["asked"] if asked.since >= rest.since]
    if life.times_of("drop"):  # it leaves the lists, and keeps its end
        answers = [asked for asked in answers if not asked.answer.startswith("not ")]
    possible = life.possible(rest)
    said = ", ".join(f"{asked.way}: {asked.answer}" for asked in answers)
    text = f"the ledger has it {' or '.join(sorted(possible))}; {said}"
    exactly = _held(STATES.intersection(*(asked.states for asked in answers))) & possible
    if exactly:
        return exactly, []
    blindly = _held(STATES.intersection(*(_blindly(life, asked) for asked in answers))) & possible
    kind = "blind" if blindly and not _is_in_store(life, possible) else ""
    return blindly or possible, [Breach(5, life.name, text, kind, rest.time)]


def _was_cancelled_in_a_run(life: Life) -> bool:
    """Tell whether its worker may have stored its retry or its wait without knowing of the cancellation."""
    times = [time - LAST_SECOND - life.story.day.slack for time in life.times_of("cancel")]
    return any(run.how != "returned" and time < run.left for run in life.runs[-1:] for time in times)


def _check_counts(story: Story, rest: Entry, states: dict[str, set[str]]) -> Iterator[Breach]:
    chains = sum("chain" in life.planned.features for life in story.lives.values())  # each has a job of Leveret's own
    late = 0 if rest.last else sum(map(_was_cancelled_in_a_run, story.lives.values()))
    delayed = (life for life in story.lives.values() if "delay" in life.planned.options or life.runs)
    exact = {"dead", "parked"} if any(map(_may_go_back, delayed)) else {"dead", "parked", "scheduled"}
    for count, state in COUNTED.items():
        dropped = {name for name in states if story.lives[name].times_of("drop")} if state == "dead" else set()
        least = sum(each == {state} for name, each in states.items() if name not in dropped)
        most = sum(state in each for name, each in states.items() if name not in dropped) + chains
        if rest.last and state != "dead":
            least = most = 0
        found = rest.counts[count]
        if not least <= found <= most:
            is_vague = state not in exact and not (rest.last and found)
            kind = "unfinished count" if is_vague else ""
            kind = "dead twice" if state == "dead" and found > most else kind
            kind = "cancelled late" if state in {"queued", "scheduled"} and most < found <= most + late else kind
            between = f"{least}" if least == most else f"{least} to {most}"
            yield Breach(6, "", f"{count} is {found}, and the ledger has {between}", kind, rest.time)


def _check_waits(life: Life, states: set[str]) -> Iterator[Breach]:
    witnesses = {each.by for each in life.entries["saw"]}
    # A cancelled job may stay in its message until that is due.
    is_due = "next_week" not in life.planned.features
    if states <= UNFINISHED:
        yield Breach(7, life.name, f"it is still {' or '.join(sorted(states))}")
    elif life.entries["awaits"] and "sender" not in witnesses and not life.entries["gave up"]:
        if life.accepted < math.inf or not any(fault.kind == REWIND for fault in life.faults):
            yield Breach(
                7, life.name, "its sender still waits", "blind" if life.times_of("purge") or not is_due else ""
            )
    elif "ended" in {*life.planned.features} - witnesses and is_due and not life.may_be_gone:
        yield Breach(7, life.name, "`ended` has not heard of it")


def check_rest(story: Story, rest: Entry) -> Iterator[Breach]:
    """Check the answers and counts of a moment at which nothing moved. At the last one, all waits must have ended."""
    story = story.until(rest)
    states = {}
    for life in story.lives.values():
        states[life.name], breaches = _at_rest(life, rest)
        yield from breaches
        # Its worker was killed between its result and its record. The rules of runs judge the repetition.
        if states[life.name] == {"dead"} and "store" not in story.day.has and life.runs_at(rest):
            states[life.name] = {"dead", "running"}
        if rest.last:
            yield from _check_waits(life, states[life.name])
    yield from _check_counts(story, rest, states)
    if rest.last and rest.permits:
        yield Breach(7, "", f"permits are still held or waited for: {rest.permits}")


def check_restless(story: Story) -> Iterator[Breach]:
    """Check that the day came to rest. If not, the job with the most runs is probably the reason."""
    for entry in story.others["restless"]:
        life = max(story.lives.values(), key=lambda life: len(life.runs))
        yield Breach(7, life.name, f"the jobs do not come to rest, and it ran {len(life.runs)} times", time=entry.time)


def check_keys(life: Life) -> Iterator[Breach]:
    """Check the second sends with a job's idempotency key."""
    for again in life.entries["sent again"]:
        if "unique_until" in life.planned.options:
            if again.duplicate and again.ended:
                yield Breach(7, life.name, "it has finished, and still has its key", time=again.time)
        elif not again.duplicate and not life.may_be_gone:
            yield Breach(1, life.name, "a second send with its key made a second job", time=again.time)


# Rule 8


def check_workflow(life: Life) -> Iterator[Breach]:
    """Check that steps ran once and have one value, and that a child is one job."""
    entries = sorted(
        (each for what in ("began", "effect", "kept") for each in life.entries[what]), key=lambda e: e.time
    )
    names = {"effect": "ran"}
    lines = [
        Line(names.get(e.what, e.what), life.name, e.run, getattr(e, "step", "-"), str(getattr(e, "value", "-")))
        for e in entries
    ]
    for text in check_steps(lines):
        yield Breach(8, life.name, text)
    for step, count in Counter(each.step for each in life.entries["effect"]).items():
        if count > 1 and not life.faults and not life.times_of("cancel"):
            yield Breach(8, life.name, f"its step {step} ran {count} times without a fault")
    if len(ids := {each.id for each in life.entries["began"]}) > 1:
        yield Breach(8, life.name, f"it was sent more than once: {sorted(ids)}")


def check_undo(life: Life) -> Iterator[Breach]:
    """Check that a cancelled workflow has undone its work before its end, and after the runs of its children."""
    effects = {each.step: each.time for each in reversed(life.entries["effect"])}
    released = effects.get("release", math.inf)
    if "catch" not in life.planned.features or life.times_of("purge"):
        return
    for time, state, witness in life.ends:
        if state in {"cancelled", "expired"} and "reserve" in effects and time < released:
            yield Breach(8, life.name, f"{witness} saw it {state} before it had undone its work", time=time)
        if state == "succeeded" and released < time and not life.times_of("mark done"):
            yield Breach(8, life.name, f"it has undone its work, and {witness} saw it succeeded", time=time)
    for child in (life.story.lives.get(name) for name in life.planned.children):
        if child and not (child.faults or child.times_of("replay")) and any(released < r.left for r in child.runs):
            yield Breach(8, life.name, f"it has undone its work before a run of {child.name} had ended", time=released)


def _was_woken(life: Life, did: Entry) -> bool:
    """Tell whether a parent that was parked before a cancellation has seen a child end by that."""
    before = [run for run in life.runs if run.began < did.time]
    if not before or before[-1].how != "waits" or before[-1].left > did.time - LAST_SECOND:
        return False
    children = (life.story.lives[name] for name in life.planned.children if name in life.story.lives)
    return any(
        (state, witness) == ("cancelled", "parent") and min(child.times_of("cancel", "purge"), default=0) >= did.time
        for child in children
        for _, state, witness in child.ends
    )


def check_cancel_all(life: Life) -> Iterator[Breach]:
    """Check that a cancellation by a filter has reached a job before its children. RabbitMQ hides its own jobs."""
    story = life.story
    if "catch" in life.planned.features or life.faults or life.times_of("replay"):
        return
    by_filter = [each for each in story.actions if each.action == "cancel" and {"queue", "by_filter"} & {*vars(each)}]
    begins, ends = ([each for each in by_filter if each.what == what] for what in ("did", "done"))
    for did, done in zip(begins, ends, strict=False):
        has_left_rabbitmq = any(run.left < did.time - LAST_SECOND for run in life.runs) and not _may_go_back(life)
        is_listed = life.accepted < did.time and ("rabbitmq" not in story.day.has or has_left_rabbitmq)
        if is_listed and (life.name in did.jobs if "jobs" in vars(did) else did.queue == life.planned.options["queue"]):
            for run in (run for run in life.runs if run.began > done.time + LAST_SECOND + story.day.slack):
                yield Breach(3, life.name, "it ran after a filter had cancelled it", time=run.began)
            if _was_woken(life, did):
                yield Breach(3, life.name, "it went on without a child that was cancelled with it", time=did.time)


def check_held_back(story: Story) -> Iterator[Breach]:
    """Check that the cancellation of a parent has not given the permit of one child to another."""
    for name in (name for entry in story.others["held back"] for name in entry.jobs):
        for run in story.lives[name].runs:
            yield Breach(3, name, "it was parked at a limit, and its parent's cancellation let it run", time=run.began)


def check_gates(story: Story) -> Iterator[Breach]:
    """Check rules 10 and 11."""
    yield from (Breach(10, job, text, time=time) for job, text, time in overtaken_jobs(story))
    for check in (jobs_above_limits, jobs_above_rates, blocked_jobs, wrong_permits, wrong_priorities):
        yield from (Breach(11, job, text) for job, text in check(story))


def _for_each_job(check: Callable[[Life], Iterator[Breach]]) -> Callable[[Story], Iterator[Breach]]:
    return lambda story: (breach for life in story.lives.values() for breach in check(life))


CHECKS: tuple[Callable[[Story], Iterator[Breach]], ...] = (
    *map(_for_each_job, (check_runs, check_one_end, check_reasons, check_answers, check_keys, check_workflow)),
    *map(_for_each_job, (check_undo, check_cancel_all, check_witness)),
    _for_each_job(check_calls),
    check_unbegun,
    check_quarantine,
    check_restless,
    check_held_back,
    check_gates,
    lambda story: (Breach(9, job, text) for job, text in late_jobs(story)),
    lambda story: (breach for rest in story.others["rest"] for breach in check_rest(story, rest)),
)


class Verdict(NamedTuple):
    """What the checker found."""

    breaches: list[Breach]
    """By their rules, with at most one for each rule and job."""
    excused: Counter[str]
    """How many jobs or counts each exception has covered."""


def judge(story: Story, found: Iterable[Breach] | None = None) -> Verdict:
    """Set apart what the known exceptions cover: of `found`, or else of all that the checks find."""
    breaches: dict[tuple[int, str], Breach] = {}
    excused: set[tuple[str, str]] = set()
    for breach in (each for check in CHECKS for each in check(story)) if found is None else found:
        subject = breach.job or breach.text.split()[0]
        if name := next((name for name, covers in EXCEPTIONS.items() if covers(story, breach)), None):
            excused.add((name, subject))
        else:
            breaches.setdefault((breach.rule, subject), breach)
    return Verdict(sorted(breaches.values(), key=lambda each: each.rule), Counter(name for name, _ in excused))
