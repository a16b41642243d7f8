"""Which jobs a search or an action means."""

from __future__ import annotations

import json
import re
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from leveret._admin.jobs.calls import contains, is_meant, is_named, may_contain
from leveret._admin.jobs.causes import cause_of
from leveret._admin.jobs.stored import STATES, DeadJob, Job, Message, sent
from leveret._admin.wording import counted, first_of
from leveret._base.job_ids import shown_id
from leveret._jobs.states import FINAL

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence


_FRAME = re.compile(r'^(  File ".*)(?:\n    .*)+', re.MULTILINE)
"""A frame of a Python traceback, and the source lines below it."""
_SHOWN = 3
"""Ids in an error."""


class Filter(NamedTuple):
    """Selects the jobs that match all given fields."""

    queues: Sequence[str] = ()
    states: Sequence[str] = ()
    """Keys of `STATES`, and those of `FINAL`. None at all means the former, and with `contains` both."""
    tasks: Sequence[str] = ()
    reasons: Sequence[str] = ()
    """Why they are dead."""
    error: str = ""
    """A part of their last error, in upper or lower case. The source lines of a traceback do not count."""
    ids: Sequence[str] = ()
    newer: int | None = None
    """Milliseconds since 1970. Dead and finished jobs count from their end, others from when they were sent."""
    older: int | None = None
    """Like `newer`, but later jobs do not match."""
    contains: str = ""
    """A part of their arguments as JSON, or `name=value`, in upper or lower case."""
    cause: str = ""
    """What `cause_in` returns for them."""
    hide: Callable[[Job], Job] | None = None
    """Removes hidden values. Texts are compared with what it returns, so that a search confirms no guess."""
    known: Mapping[str, Any] = MappingProxyType({})
    """The app's tasks, which know the names of positional arguments."""
    version: int | None = None
    """The one with which their workflow has begun. `fits` does not look at it, because only the store has it."""
    waits_for: str = ""
    """Their `Job.waits_for`, or its part before the colon. `waiting_for` sets it."""
    in_store: bool = False
    """Whether a cancellation may leave out the jobs that are still in RabbitMQ, and not in its SQL store."""
    is_picked: bool = False
    """Whether a person has picked the `ids` from the list that this filter gives."""

    def waiting_for(self, what: str | None) -> Filter:
        """Return it for the parked jobs that wait for something. With None it stays as it is."""
        if what is None:
            return self
        if what != "children" and what.partition(":")[0] not in {"answer", "sleep", "limit"}:
            raise ValueError(
                f"cannot find jobs that wait for {what!r}: use answer, children, sleep or limit, or a name as in "
                "answer:NAME, sleep:NAME or limit:NAME"
            )
        return self._replace(waits_for=what, states=self.states or ["parked"])

    @property
    def all(self) -> bool:
        """Whether every job in the selected queues and states matches."""
        more = self.error or self.contains or self.cause or self.version or self.waits_for
        return not (self.tasks or self.reasons or more or self.ids or self.newer or self.older is not None)

    @property
    def finished_states(self) -> list[str]:
        """The states that are found by records."""
        return [state for state in FINAL if state in self.states or (self.contains and not self.states)]

    @property
    def likely_queues(self) -> list[str]:
        """Those of the app's tasks, for a broker that cannot list its queues."""
        return sorted({task.queue for task in self.known.values()})

    @property
    def spelled(self) -> frozenset[str]:
        """The ids, and how the broker writes those that applications chose: order-17/1."""
        return frozenset(self.ids) | {f"{each}/1" for each in self.ids if "/" not in each}

    def fits(self, job: Job | DeadJob) -> bool:
        """Tell whether a job matches. A job with an unknown time is neither newer nor older than any time."""
        if (self.tasks and job.task not in self.tasks) or (self.ids and job.id not in self.spelled):
            return False
        if self.waits_for:
            wait = "" if isinstance(job, DeadJob) else job.waits_for
            if self.waits_for not in {wait, wait.partition(":")[0]}:
                return False
        if self.reasons and job.reason not in self.reasons:
            return False
        if (self.error or self.contains or self.cause) and not self._has_texts(job):
            return False
        if self.newer is None and self.older is None:
            return True
        at = job.time
        return at is not None and (self.newer or 0) <= at and (self.older is None or at <= self.older)

    def means(self, job: Job | DeadJob) -> bool | None:
        """Tell whether an action may change a job that `fits`, or None if that cannot be decided.

        A list shows each job that may match `name=value`. An action never guesses.
        """
        if self.is_picked or not is_named(self.contains):
            return True
        job = job.job() if isinstance(job, DeadJob) else job
        return is_meant(job if self.hide is None else self.hide(job), self.contains, self.known)

    def _has_texts(self, job: Job | DeadJob) -> bool:
        if self.hide is not None or self.contains:
            job = job.job() if isinstance(job, DeadJob) else job
            job = job if self.hide is None else self.hide(job)
            if self.contains and not contains(job, self.contains, self.known):
                return False
        return (not self.error or self.error.casefold() in _last_error(job).casefold()) and (
            not self.cause or self.cause == cause_of_job(job)
        )

    def cause_in(self, job: DeadJob) -> str:
        """Return why a job died, without what differs from job to job, and without hidden values."""
        return cause_of_job(job if self.hide is None else self.hide(job.job()))

    def match_record(self, text: str) -> DeadJob | None:
        """Return the job of a dead record if it matches."""
        return job if self._may_fit_record(text) and self.fits(job := DeadJob.read(text)) else None

    def _may_fit_record(self, text: str) -> bool:
        """Tell from its text alone whether a dead record may match. Parsing it costs much more."""
        if self.contains and not may_contain(text.encode(errors="replace"), self.contains):
            return False
        for name, values in (("id", self.spelled), ("task", self.tasks), ("reason", self.reasons)):
            if values and not any(_member(name, value) in text for value in values):
                return False
        if not self.error or not self.error.isprintable():
            return True
        escaped = json.dumps(self.error, ensure_ascii=False)[1:-1]
        return escaped.casefold() in text.casefold()

    def may_fit_message(self, message: Message) -> bool:
        """Tell whether a message may contain a matching job. Its sender may have escaped any character."""
        at = sent(message.id)
        if self.newer is not None and at is not None and at < self.newer:
            return False  # its jobs are as old, or older
        return self.may_fit_lines(message.data)

    def may_fit_lines(self, data: bytes) -> bool:
        """Tell whether the lines of jobs that are not dead may contain a matching one."""
        if self.reasons or self.cause or (self.error and b'"errors"' not in data):
            return False
        if self.contains and not may_contain(data, self.contains):
            return False
        return not self.tasks or b"\\" in data or any(task.encode() in data for task in self.tasks)


def filter_of_arguments(verb: str, tasks: Mapping[str, Any], given: Mapping[str, str | None]) -> Filter:
    """Return the filter for the `task`, `state`, `queue` and `contains` of a program. `verb` is for errors."""
    for name, value in given.items():
        if not isinstance(cast("object", value), str | None):
            raise TypeError(f"cannot {verb} jobs: {name} must be a str, not {type(value).__name__}")
    task, state, queue = ([] if (value := given[name]) is None else [value] for name in ("task", "state", "queue"))
    if not {*state} <= {*STATES, *FINAL}:
        raise ValueError(f"cannot {verb} jobs that are {state[0]!r}: use {', '.join([*STATES, *FINAL])}")
    meant = Filter(queues=queue, states=state, tasks=task, contains=given["contains"] or "", known=tasks)
    return meant.waiting_for(given.get("waits_for"))


def undecided_text(ids: Sequence[str], remedy: str) -> str:
    """Describe the jobs for which `Filter.means` has returned None. `remedy` says how to provide their app."""
    return (
        f"cannot tell whether NAME=VALUE means {counted(len(ids), 'job')} ({first_of([*map(shown_id, ids)], _SHOWN)}): "
        "the value is in an argument whose name is unknown, in a longer text, or in a field of another argument. "
        "Such jobs stay unchanged: "
        f"{remedy}, filter by task too, or choose jobs by their ids"
    )


def _member(name: str, value: str) -> str:
    """Return a member of a JSON object as Leveret writes it. A text without it does not have the member.

    Return "", which every text contains, for a value that may be written in several ways.
    """
    return f'"{name}":{json.dumps(value, ensure_ascii=False)}' if value.isprintable() else ""


def cause_of_job(job: Job | DeadJob) -> str:
    """Return why a job failed, without what differs from job to job."""
    return cause_of(job.error) or job.reason or ""


def _last_error(job: Job | DeadJob) -> str:
    return _FRAME.sub(r"\1", job.error or next((attempt.error for attempt in reversed(job.attempts)), ""))
