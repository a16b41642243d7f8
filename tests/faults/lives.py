"""Sorts a ledger by jobs, and tells in which states it allows a job to be."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING

from faults.limits import holds_rates
from faults.plan import NEXT_WEEK

if TYPE_CHECKING:
    from collections.abc import Iterable

    from faults.ledger import Entry

UNFINISHED = frozenset({"scheduled", "queued", "parked", "running"})
FINISHED = frozenset({"succeeded", "dead", "expired", "cancelled"})
STATES = UNFINISHED | FINISHED | {"unknown"}
STARTS_ONCE = {"payment", "max_crashes", "celery"}
"""The features that mean `max_crashes=1`."""
MISFIT = "misfit"
"""The feature of a job whose arguments one of the day's releases refuses. deploy_rules.py checks its death."""
REWIND = "rewind"
"""The kind of fault after which the broker lacks its last commits."""
CUT_OFF = 5.0
"""Seconds after the end of an outage in which a worker may still run jobs that are not its own any more."""
OUTCOMES = {
    "cancel": {"cancelled"},
    "purge": {"cancelled", "unknown"},
    "drop": {"unknown"},
    "erase": {"unknown"},
    "mark done": {"succeeded"},
}
"""The states in which an operator's action may leave a job."""


@dataclass
class Run:
    """A run of a handler."""

    began: float
    attempt: int
    worker: int
    process: int
    retries: int
    """Those of the job's send, or else of the task in this worker's release."""
    left: float = math.inf
    """Stays infinite if its process was killed."""
    how: str = ""
    advanced: bool = False
    """Whether it was the first to pass some step. Its failure may then use up no retry."""
    uncharged: bool = False
    """Whether it may have raised `RetryAfter` in a stopping worker, which uses up no retry."""
    others: int = 0
    """How many other jobs were in its call of a batch task."""
    shared: bool = False
    """Whether it failed because its whole call did, with other jobs in it."""


@dataclass
class Life:
    """All that the ledger has of one job."""

    name: str
    story: Story
    entries: dict[str, list[Entry]] = field(default_factory=lambda: defaultdict(list))
    """By their `what`."""

    @cached_property
    def planned(self) -> Entry:
        """The entry before its first send."""
        return self.entries["sending"][0]

    @cached_property
    def starts_once(self) -> bool:
        """Whether it has `max_crashes=1`."""
        return bool(STARTS_ONCE & {*self.planned.features})

    @property
    def needs_permit(self) -> bool:
        """Whether it may be parked for a limit, or for its turn."""
        return bool({"limit", "strict"} & {*self.planned.features})

    @cached_property
    def accepted(self) -> float:
        """The time from which the broker has it for certain. Infinite if it may not exist."""
        lost = any(
            fault.since <= sent.time and sending.time <= fault.time
            for fault in self.story.faults
            if fault.kind == REWIND
            for sending in self.entries["sending"]
            for sent in self.entries["sent"][-1:]
        )
        return math.inf if lost or not self.entries["sent"] else self.entries["sent"][0].time

    @cached_property
    def runs(self) -> list[Run]:
        """In the order in which they began."""
        retries = self.planned.options["max_retries"]
        runs = {
            each.run: Run(each.time, each.attempt, each.worker, each.process, getattr(each, "retries", retries))
            for each in self.entries["began"]
        }
        for each in self.entries["began"]:
            runs[each.run].others = getattr(each, "others", 0)
        for each in self.entries["left"]:
            runs[each.run].left, runs[each.run].how = each.time, each.how
            runs[each.run].shared = getattr(each, "shared", False)
        for each in {each.step: each for each in reversed(self.entries["kept"])}.values():
            runs[each.run].advanced = True
        stopped, is_off = {each.worker for each in self.story.others["stops"]}, False
        for run in runs.values() if holds_rates(self.planned.features) else ():
            run.uncharged = is_off or run.worker in stopped
            is_off = run.uncharged and "batch" in self.planned.features  # a call counts the attempts itself
        return list(runs.values())

    @cached_property
    def ends(self) -> list[tuple[float, str, str]]:
        """The time, the state and the witness for each time that somebody saw its end."""
        seen = [(each.time, each.state, each.by) for each in self.entries["saw"]]
        told = [(each.time, each.states[0], each.way) for each in self.entries["asked"] if len(each.states) == 1]
        return sorted(end for end in seen + told if end[1] in FINISHED)

    @cached_property
    def faults(self) -> list[Entry]:
        """The faults that were not over when it was sent."""
        return [fault for fault in self.story.faults if fault.time > self.planned.time]

    @cached_property
    def actions(self) -> list[Entry]:
        """The entries of operators' actions that may have changed it."""
        parent = self.story.lives.get(self.name.rpartition(".")[0])
        inherited = [each for each in parent.actions if each.action in {"cancel", "purge"}] if parent else []
        return inherited + [
            each
            for each in self.story.actions
            if self.name in getattr(each, "jobs", ())
            or (getattr(each, "queue", "") == self.planned.options["queue"] and each.time > self.planned.time)
        ]

    def times_of(self, *actions: str) -> list[float]:
        """Return when operators began to do one of these things to it."""
        return [each.time for each in self.actions if each.action in actions and each.what == "did"]

    @cached_property
    def outcomes(self) -> set[str]:
        """The states that it may have without running: by an operator's action, or because it expires or is refused."""
        states = {state for each in self.actions for state in OUTCOMES.get(each.action, ())}
        states |= {"dead"} if MISFIT in self.planned.features else set()
        parent = self.story.lives.get(self.name.rpartition(".")[0])
        states |= {"cancelled"} if parent and parent.may_catch else set()
        return states | ({"expired"} if "expires" in self.planned.options else set())

    @property
    def may_catch(self) -> bool:
        """Whether it catches cancellations, and was cancelled or may have expired."""
        return "catch" in self.planned.features and bool(self.outcomes & {"cancelled", "expired"})

    @property
    def may_be_gone(self) -> bool:
        """Whether the broker may have no trace of it."""
        return "unknown" in self.outcomes or self.accepted == math.inf

    @property
    def may_succeed_late(self) -> bool:
        """Whether it may have been dead as crashed while a worker that was cut off finished it."""
        margin = CUT_OFF + self.story.day.slack
        return (
            self.starts_once
            and "sql" in self.story.day.has
            and any(
                run.how == "returned" and run.began < fault.time + margin and fault.since - margin < run.left
                for run in self.runs
                for fault in self.faults
                if fault.kind != "kill"
            )
        )

    def has_failed_for_good(self, run: Run) -> bool:
        """Tell whether no retry follows a run."""
        return run.how == "raised" and run.attempt >= run.retries and not run.shared

    def possible(self, rest: Entry) -> set[str]:
        """Return the states that it may have at rest. It is `running` only while its handler runs."""
        replayed = max(self.times_of("replay", "mark done"), default=-math.inf)
        rewound = max((fault.time for fault in self.faults if fault.kind == REWIND), default=-math.inf)
        besides = {"unknown"} if self.may_be_gone else set()
        besides |= {"succeeded"} if self.may_succeed_late else set()
        if any(each.what == "done" and each.action == "erase" for each in self.actions):
            return {"unknown"}
        seen = {state for time, state, _ in self.ends if rewound < time < rest.since}
        if seen := seen - ({"dead"} if replayed > -math.inf else set()):
            return seen | besides
        if self.times_of("mark done"):
            return {"succeeded"} | besides
        states = self._after([run for run in self.runs if run.began > replayed], rest, is_new=replayed == -math.inf)
        if self.faults:
            states |= {"queued", "dead"} | ({"parked"} if rewound > -math.inf or self.needs_permit else set())
        elif states in ({"running"}, {"succeeded"}):
            return states
        return states | self.outcomes | besides

    def runs_at(self, rest: Entry) -> bool:
        """Tell whether its handler runs at rest."""
        return any(run.left == math.inf and run.process in rest.alive for run in self.runs)

    def _after(self, runs: list[Run], rest: Entry, *, is_new: bool) -> set[str]:
        waiting = {"queued", "parked"} if self.needs_permit else {"queued"}
        if not runs:
            return {"scheduled"} if is_new and self.planned.options.get("delay") == NEXT_WEEK else waiting
        if any(run.left == math.inf and run.process in rest.alive for run in runs):
            return {"running"}
        waiting |= {"parked"} if self.may_catch else set()  # for its children
        if self.has_failed_for_good(runs[-1]):
            return {"dead"} | (waiting if runs[-1].advanced or runs[-1].uncharged or self.may_catch else set())
        return {"returned": {"succeeded"}, "waits": {"parked", "queued"}}.get(runs[-1].how, waiting)


class Story:
    """A ledger, sorted."""

    def __init__(self, entries: Iterable[Entry]) -> None:
        """Take entries in the order of their times."""
        self.entries = list(entries)
        self.lives: dict[str, Life] = {}
        self.others: dict[str, list[Entry]] = defaultdict(list)
        """The entries that are not of one job, by their `what`."""
        for entry in self.entries:
            if entry.job and entry.job not in self.lives:
                self.lives[entry.job] = Life(entry.job, self)
            (self.lives[entry.job].entries if entry.job else self.others)[entry.what].append(entry)
        (self.day,) = self.others["day"]
        self.faults = self.others["fault"]
        self.actions = self.others["did"] + self.others["done"]

    def is_calm(self, time: float) -> bool:
        """Tell whether no fault had begun by then."""
        return all(fault.since > time for fault in self.faults)

    def until(self, rest: Entry) -> Story:
        """Return the story up to a rest."""
        return self if rest is self.entries[-1] else Story(each for each in self.entries if each.time <= rest.time)
