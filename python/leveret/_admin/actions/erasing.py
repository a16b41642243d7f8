"""Erases what is stored of finished jobs: their arguments, results, errors, steps and progress.

Dashboards have errors in histories of their own. They learn of an erasure by the fact `erased`, which names no job.
It has the time in nanoseconds, which workers need: see `src/worker/erased_arguments.hpp`.
"""

from __future__ import annotations

import logging
import shlex
import time
from typing import TYPE_CHECKING, Any, NamedTuple

from leveret._admin.brokers import is_in_process
from leveret._admin.jobs.finished import capped_jobs, jobs_without_record, recorded_jobs, steps_without_record
from leveret._admin.jobs.job_filter import filter_of_arguments, undecided_text
from leveret._admin.jobs.lookup import has_place
from leveret._admin.jobs.search import Filter, all_jobs
from leveret._admin.jobs.unfinished import unfinished_jobs
from leveret._admin.queues.listing import has_some, known_queues
from leveret._admin.wording import counted, first_of
from leveret._base.clock import now
from leveret._base.errors import NotFound, Unsupported
from leveret._base.job_ids import is_made, shown_id, split_id, uuid_as_text, with_slash
from leveret._base.long_action import LongAction, logged
from leveret._base.queue_names import without_suspects
from leveret._jobs.states import FINAL, FINISHED, UNSEEN

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from leveret._core import ActionProgress, Client

_FACT = "erased"
_NAMED = 5
"""Ids in an error."""


class Chosen(NamedTuple):
    """The jobs to erase."""

    ids: list[str]
    queues: list[str]
    """Where their dead records may be, for a broker that must read each queue's dead jobs."""
    unfinished: Sequence[str] = ()
    """Further jobs that match the filter."""
    since: Mapping[str, Sequence[int]] | None = None
    """After a search: for each id that may be used again, when the matching jobs got it. Other jobs with it stay."""
    undecided: Sequence[str] = ()
    """Finished jobs that stay because they only may match: see `Filter.means`."""
    unsearched: str = ""
    """A warning, if there are results whose arguments the search could not read."""


class Erased(NamedTuple):
    """What became of the chosen jobs."""

    jobs: int
    """How many were erased."""
    unfinished: list[str]
    unknown: list[str]

    def check(self, where: str) -> None:
        """Raise ValueError or NotFound unless all jobs were erased."""
        others = f"; {self.jobs:,} other job{' was' if self.jobs == 1 else 's were'} erased" if self.jobs else ""
        if self.unfinished:
            unknown = f"; nothing is stored of {_named(self.unknown)}" if self.unknown else ""
            raise ValueError(
                f"cannot erase {_named(self.unfinished)}: only finished jobs can be erased; cancel unfinished ones "
                f"first, or wait for their end{unknown}{others}"
            )
        if self.unknown:
            raise NotFound(
                f"cannot erase {_named(self.unknown)}: {where} has no finished job with such an id; check it by "
                f"leveret jobs show{others}"
            )


def _named(ids: list[str]) -> str:
    return f"the job{'s' if len(ids) > 1 else ''} {first_of([shown_id(each) for each in ids], _NAMED)}"


def choose(client: Client, meant: Filter, action: LongAction | None = None) -> Chosen:
    """Return the jobs with the filter's ids, or else search for those that match it.

    With ids, its queues only say where to look, and its other fields do not count. `action` counts the jobs found.

    Raises:
        NotFound: For a named queue that is not there.
        Unsupported: For a named state that the broker cannot show.
    """
    if meant.ids:
        named = map(without_suspects, meant.queues)
        found = [] if client.abilities().lists_queues else known_queues(client, named, likely=meant.likely_queues)
        return Chosen(list(dict.fromkeys(meant.ids)), [each.name for each in found if has_some(client, each, "dead")])
    # A list may miss a job that moves. One that finishes during the search is found again.
    moving = unfinished_jobs(client, meant, now(), action)
    is_finished = {(job.id, job.since): False for job in moving if job.is_decided}
    undecided: list[str] = []
    queues: set[str] = set()
    for job in all_jobs(client, meant):
        if not (is_meant := meant.means(job)):
            if is_meant is None and job.state in FINISHED:
                undecided.append(job.id)
            continue
        is_finished[job.id, 0 if is_made(job.id) else job.since] = job.state in FINISHED
        if job.state == "dead":
            queues.add(without_suspects(job.queue))
        if action is not None:
            action.progress.jobs = len(is_finished)
    is_finished |= dict.fromkeys(_unlisted(client, meant, is_finished, undecided), True)
    bare, warning = _without_record(client, meant)
    is_finished |= dict.fromkeys(bare, True)
    since: dict[str, list[int]] = {}
    for id_, time_ in filter(is_finished.get, is_finished):
        since.setdefault(id_, []).extend(() if is_made(id_) else (time_,))
    unfinished = [id_ for (id_, _), finished in is_finished.items() if not finished]
    warnings = "\nIt also ".join(filter(None, (_unsearched(client, meant), warning)))
    return Chosen([*since], sorted(queues), unfinished, since, undecided, warnings)


def _without_record(client: Client, meant: Filter) -> tuple[list[tuple[str, int]], str]:
    """Return the matching jobs of which only the result or the steps are stored, or a warning if some may match."""
    can, states = client.abilities(), set(FINAL).intersection(meant.states or FINAL)
    if not can.keeps_results or meant.reasons or meant.cause or not states:
        return [], ""
    stay = "which stay for up to a day if keep_finished is shorter. Erase them by their ids"
    try:
        found = dict(jobs_without_record(client) if "succeeded" in states else ())
    except Unsupported:  # Redis, memory, or PostgreSQL before `leveret setup`
        is_sure = can.keeps_records and is_in_process(client.where())  # elsewhere, workers have their own settings
        return [], "" if is_sure else f"could not search for results without a record, {stay}"
    results, ends = len(found), {"succeeded"} if found else set[str]()
    for id_, since, state in steps_without_record(client) if can.keeps_gates else ():
        if state in states:
            found.setdefault(id_, since)
            ends.add(state)
    if not found or (meant.all and not meant.queues):
        return [*found.items()], ""
    parts = [counted(results, "result")] if results else []
    if len(found) > results:
        parts.append(f"the steps of {counted(len(found) - results, 'job')}")
    options = " ".join(f"--state {state}" for state in sorted(ends))
    remedy = f"or together with all {' and '.join(sorted(ends))} jobs of all tasks: leveret jobs erase {options}"
    return [], f"could not search {' and '.join(parts)} without a record, {stay}, {remedy}"


def _unsearched(client: Client, meant: Filter) -> str:
    """Describe the results that may match although the search has not found them, and how to remove them."""
    if not meant.contains or not client.abilities().keeps_gates:
        return ""
    count = newest = 0
    options = {f"--queue {shlex.quote(queue)}" for queue in meant.queues}
    tasks: set[str | None] = set()
    for job in capped_jobs(client, meant):
        count, newest = count + 1, max(newest, job.time or 0)
        options.add(f"--state {job.state}")
        tasks.add(job.task)
    if not count:
        return ""
    if None not in tasks:  # the object of another program has none
        options.update(f"--task {shlex.quote(str(task))}" for task in tasks)
    if (age := (now() - newest) // 1000) > 0:
        options.add(f"--older {age}s")
    return (
        f"could not search {counted(count, 'finished job')} whose arguments the cap on results has dropped; their "
        "results stay until they expire. Erase them by their ids, or together with all such jobs of that age: "
        f"leveret jobs erase {' '.join(sorted(options))}"
    )


def _unlisted(
    client: Client, meant: Filter, listed: Iterable[tuple[str, int]], undecided: list[str]
) -> list[tuple[str, int]]:
    """Return id and `since` of the matching jobs that only a record has. Adds to `undecided`."""
    by_end = meant.states or meant.error or meant.newer or meant.older is not None or meant.version is not None
    if by_end or not client.abilities().keeps_results:
        return []  # one record alone cannot tell how and when a job has finished
    latest = dict(sorted(listed))  # erasing a job erases the earlier ones with its id too
    found: dict[str, int] = {}
    doubtful = dict.fromkeys(undecided)
    for job in recorded_jobs(client, meant):
        since = 0 if is_made(job.id) else job.since
        if since <= latest.get(job.id, -1):
            continue
        if is_meant := meant.means(job):
            found[job.id] = latest[job.id] = since
        elif is_meant is None and job.id not in doubtful:
            doubtful[job.id] = None
            undecided.append(job.id)
    return [*found.items()]


def erase(client: Client, chosen: Chosen, action: LongAction | None = None) -> Erased:
    """Erase those of the jobs that have finished."""
    action = action or LongAction()
    return action.change("erasing", len(chosen.ids), lambda: _erase_all(client, chosen, action))


def _erase_all(client: Client, chosen: Chosen, action: LongAction) -> Erased:
    outcomes: dict[str, list[str]] = {"erased": [], "unfinished": [*chosen.unfinished], "unknown": [], "skipped": []}
    ids = chosen.ids
    # Without a SQL store, each call reads all dead jobs.
    progress = action.progress if ids and chosen.queues and not client.abilities().keeps_gates else None
    try:
        for page in action.pages(ids) if progress is None else [ids]:
            for id_, outcome in _erase(client, page, chosen.queues, chosen.since, progress).items():
                outcomes[outcome] += [id_] * (len((chosen.since or {}).get(id_, ())) or 1)
    finally:
        # Also for unknown jobs: a history may have their errors for longer than the broker has their results.
        # Also without any: RabbitMQ's queues may have cancelled jobs that match.
        if ids or not client.abilities().shows_waiting_jobs:
            client.set_facts([(_FACT, str(time.time_ns()).encode())])
    return Erased(len(outcomes["erased"]), outcomes["unfinished"], outcomes["unknown"])


def _erase(
    client: Client,
    ids: Sequence[str],
    queues: Sequence[str],
    since: Mapping[str, Sequence[int]] | None = None,
    progress: ActionProgress | None = None,
) -> dict[str, str]:
    """Return the outcome of each job. The broker adds /1 to chosen ids, but not to those of other programs."""
    if since is not None:  # a search has found the ids as the broker writes them
        only = [(id_, time_) for id_ in ids for time_ in since[id_]]
        return dict(zip(ids, client.erase(ids, queues, only, progress), strict=True))
    placed = [id_ if has_place(id_) else f"{id_}/1" for id_ in ids]
    outcomes = dict(zip(ids, client.erase(placed, queues, (), progress), strict=True))
    if own := [id_ for id_, outcome in outcomes.items() if outcome == "unknown" and not has_place(id_)]:
        outcomes.update(zip(own, client.erase(own, queues, (), progress), strict=True))
    return outcomes


def forget(client: Client, id_: str) -> None:
    """Erase a job if it has finished. Programs may do that for each job, so dashboards do not learn of it."""
    _erase(client, [with_slash(id_)], ())


def erase_for_app(client: Client, tasks: Mapping[str, Any], ids: object, **given: str | None) -> int:
    """Do what `App.erase` describes. `given` has its `task`, `state`, `queue` and `contains`."""
    meant = filter_of_arguments("erase", tasks, given)
    for name, value in given.items():
        if value is not None and not value.strip():
            raise ValueError(f"cannot erase jobs: {name} is empty; give it a value, or leave it out")
    if (ids is None) == all(value is None for value in given.values()):
        raise TypeError("cannot erase jobs: give either their ids, or some of task, state, queue and contains")
    action = logged()
    if ids is None:
        chosen = action.find(lambda: choose(client, meant))
        count = action.checked("erased", erase(client, chosen, action).jobs)
        if chosen.unsearched:
            logging.getLogger("leveret.actions").warning("erase %s", chosen.unsearched)
        if chosen.undecided:
            why = undecided_text(chosen.undecided, "use the app that has their tasks")
            raise ValueError(f"erased {counted(count, 'job')}, but {why}")
        return count
    several = hasattr(ids, "__iter__") and not isinstance(ids, str | bytes)
    given_ids: Any = ids if several else [ids]
    named = list(map(uuid_as_text, given_ids))
    for each in named:
        split_id(each)
    if not named:
        return 0
    erased = erase(client, choose(client, meant._replace(ids=list(map(with_slash, named)))), action)
    action.checked("erased", erased.jobs)
    erased.check(client.where())
    return erased.jobs


class Erasures:
    """Follows the fact `erased`. One thread at a time may use it."""

    def __init__(self) -> None:
        self._revision = 0
        self._last = ""

    def last(self, client: Client) -> str:
        """Return a text that changes with each erasure. It is empty if there has been none."""
        self._revision, _, facts = client.facts(self._revision)
        self._last = next((value.decode() for name, value, _ in facts if name == _FACT and value), self._last)
        return self._last


def without_trace(client: Client, ids: Sequence[str]) -> set[str]:
    """Return those of the jobs that the broker does not show, so that they may have been erased."""
    placed = [id_ for id_ in ids if has_place(id_)]
    return set(ids) - {id_ for id_, state in zip(placed, client.job_states(placed), strict=True) if state not in UNSEEN}
