"""Lists, counts, groups and changes dead jobs."""

from __future__ import annotations

import json
import sys
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, NamedTuple

from leveret import _core
from leveret._admin.jobs.read_ahead import ahead
from leveret._admin.jobs.search import Filter, Search, dead_records
from leveret._admin.jobs.steps import awaited, dead_children
from leveret._admin.jobs.stored import NEWEST, DeadJob, page_for_all, records
from leveret._admin.jobs.versions import of_version
from leveret._admin.queues.listing import QueueStats, family, has_some, known_queues, queues_to_search
from leveret._base.errors import NotFound
from leveret._base.long_action import LongAction
from leveret._base.queue_names import main_queue, without_suspects

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from leveret._core import Client
    from leveret._jobs.steps_format import Step


class Group(NamedTuple):
    """The dead jobs of one task with one cause."""

    task: str
    cause: str
    jobs: int
    first: int | None
    """When the first of them died, in milliseconds since 1970."""
    last: int | None


class Selection:
    """The dead jobs that match a filter. A person can confirm their number before they are changed."""

    def __init__(
        self,
        client: Client,
        meant: Filter,
        action: LongAction | None = None,
        *,
        every: bool = False,
        with_children: bool = False,
    ) -> None:
        """Make it. It reads the jobs when they are first needed.

        With `every`, it changes all dead jobs of their queues, including those that die before the change.
        `with_children` adds the dead descendants whose results they would use. These are changed first.
        """
        self._client = client
        self._meant = meant
        self.action = action or LongAction()
        self._every = every and not with_children
        self._with_children = with_children
        self._found: dict[tuple[int, str], dict[str, str]] | None = None
        self._added = Counter[tuple[str, str]]()
        self._reasons: set[str] = set()
        self._tasks: set[str] = set()
        self._groups = Counter[str]()
        self._undecided: dict[tuple[str, str], str] = {}
        self.had_succeeded: list[str] = []
        """The ids of the jobs that `run_again` has left out."""
        self.id_taken: list[str] = []
        """Those that it has left dead, because another job with their chosen id is unfinished or has succeeded."""

    @property
    def reasons(self) -> set[str]:
        """Why they are dead."""
        self._read()
        return self._reasons

    @property
    def tasks(self) -> set[str]:
        """The names of their tasks."""
        self._read()
        return self._tasks

    @property
    def count(self) -> int:
        """How many they are. A change after this question concerns only these jobs."""
        return sum(map(len, self._read().values()))

    @property
    def added_children(self) -> Counter[tuple[str, str]]:
        """How many of them are there only as descendants, by task and reason."""
        self._read()
        return self._added

    @property
    def undecided(self) -> list[str]:
        """The ids of further jobs, which stay because they only may match: see `Filter.means`."""
        if self._meant.contains:
            self._read()
        return [*self._undecided.values()]

    @property
    def missing(self) -> list[str]:
        """The ids of the filter that none of the jobs has."""
        found = [jobs.values() for jobs in self._read().values()]
        return _missing(self._meant, chain(*found, self.undecided))

    def count_passed_children(self) -> int:
        """Return how many are children whose parent has gone on without them."""
        self._read()
        return self._groups.total() - sum(self._groups[each] for each in awaited(self._client, list(self._groups)))

    def run_again(self) -> int:
        """Run them again, with all their retries. Return how many.

        Malformed ones stay dead. Those whose success is stored do not run: they move to `had_succeeded`.
        """
        replay = partial(self._client.replay, all=self._every, had_succeeded=self.had_succeeded, id_taken=self.id_taken)
        return self._change("replaying", replay)

    def mark_done(self, result: Step) -> int:
        """Make them succeeded jobs with a result. Return how many; malformed ones stay dead."""
        text = bytes(result.result).decode()
        value_type = "" if result.value_type is None else json.dumps(result.value_type)
        self._read()
        self._every = False
        return self._change("marking", partial(self._client.mark_done, result=text, value_type=value_type))

    def drop(self) -> int:
        """Delete them for good. Return how many."""
        return self._change("deleting", partial(self._client.drop_dead, all=self._every))

    def _read(self) -> dict[tuple[int, str], dict[str, str]]:
        """Return the ids of the jobs by generation and queue, and by cursor. Two dead jobs may have the same id."""
        if self._found is None:
            places = self.action.find(self._places)
            self._found = {}
            for (queue, cursor), (depth, id_) in sorted(places.items(), key=lambda each: -each[1][0]):
                self._found.setdefault((depth, queue), {})[cursor] = id_
        return self._found

    def _places(self) -> dict[tuple[str, str], tuple[int, str]]:
        places: dict[tuple[str, str], tuple[int, str]] = {}
        jobs, depth = self._decided(), 0
        while True:
            parents: dict[str, str] = {}
            for queue, cursor, job in jobs:
                if (queue, cursor) not in places:
                    self._note(job, is_added=depth > 0)
                places[queue, cursor] = depth, job.id
                self.action.progress.jobs = len(places)
                self._undecided.pop((queue, cursor), None)
                if self._with_children:
                    parents[job.job().steps_gate] = job.id
            if not parents:
                return places
            jobs, depth = _children_of(self._client, parents, self._meant.older), depth + 1

    def _decided(self) -> Iterator[tuple[str, str, DeadJob]]:
        for queue, cursor, job in _matching(self._client, _queues(self._client, self._meant), self._meant):
            if is_meant := self._meant.means(job):
                yield queue, cursor, job
            elif is_meant is None:
                self._undecided[queue, cursor] = job.id

    def _note(self, job: DeadJob, *, is_added: bool) -> None:
        self._reasons.add(job.reason)
        self._tasks.add(job.task)
        if is_added:
            self._added[job.task, job.reason] += 1
        if _core.is_group_reply(reply := str(job.written.get("reply"))):
            self._groups[_core.group_of_reply(reply)] += 1

    def _change(self, doing: str, change: Callable[..., int]) -> int:
        meant, action = self._meant, self.action
        by_ids = meant.ids and meant._replace(ids=()).all and not self._with_children
        if self._found is None and (self._every or by_ids):  # no need to read them
            total, parts = (
                None,
                [(stats.name, dict[str, str]()) for stats in action.find(lambda: _queues(self._client, meant))],
            )
        else:
            total, parts = self.count, [(queue, jobs) for (_, queue), jobs in self._read().items()]
        counts = (count for queue, jobs in parts if not action.stopped for count in self._steps(change, queue, jobs))
        return action.change(doing, total, lambda: sum(counts))

    def _steps(self, change: Callable[..., int], queue: str, jobs: dict[str, str]) -> Iterator[int]:
        """Yield how many jobs of a queue each call has changed. Without `jobs`, the filter is enough."""
        progress = self.action.progress
        if self._every or not jobs:
            yield change(queue, sorted(self._meant.spelled), progress=progress)
            return
        # Only SQL's cursors are numbers. RabbitMQ passes through its whole queue for each call, so it gets only one.
        # That pass can stop only at a job that it is asked for, and without ids it is asked for each.
        if in_queue := [cursor for cursor in jobs if not cursor.isdigit()]:
            ids = [jobs[cursor] for cursor in in_queue] if self._meant.ids else []
            yield change(queue, ids, cursors=in_queue, progress=progress)
        for page in self.action.pages([*filter(str.isdigit, jobs)]):
            yield change(queue, [jobs[cursor] for cursor in page], cursors=page, progress=progress)


def list_dead(client: Client, meant: Filter, limit: int, search: Search) -> list[DeadJob]:
    """Return the matching dead jobs queue by queue: at most `limit` of each, oldest first."""
    can = client.abilities()
    backwards = can.numbers_dead_jobs and meant.newer is not None  # the newest are found first
    queues = _queues(client, meant)
    reader = ahead(client, queues)
    jobs: list[DeadJob] = []
    for stats in queues:
        texts = dead_records(reader, stats.name, NEWEST if backwards else "", meant, limit)
        found: list[DeadJob] = []
        # Other brokers send all records at once, so that stopping early would save little.
        for _, text in search.through(stats.name, "dead", stats.dead, texts) if can.numbers_dead_jobs else texts:
            if (job := meant.match_record(text)) is None:
                continue
            if len(found) == limit:
                search.full(stats.name, "dead")
                break
            found.append(job.shortened())
            search.found()
        jobs += found[::-1] if backwards else found
    return jobs


def dead_with_id(client: Client, id_: str, queue: str | None = None) -> Iterator[DeadJob]:
    """Yield the dead jobs that an id may mean, of one queue or of all. Raises NotFound if there is no such queue."""
    for name in [stats.name for stats in queues_to_search(client)] if queue is None else family(client, queue):
        with suppress(NotFound):
            yield from (job for _, job in _with_ids(client, name, Filter(ids=[id_])))


def count_dead(client: Client, meant: Filter, most: int = sys.maxsize - 1) -> tuple[int, bool]:
    """Count dead jobs. The second value tells whether there are more than `most`, at which counting stops."""
    queues = _queues(client, meant)
    if meant.all and client.abilities().has_true_counts:
        count = sum(stats.dead or 0 for stats in queues)
    else:
        count = sum(1 for _ in islice(_matching(client, queues, meant), most + 1))
    return min(count, most), count > most


def group_dead(client: Client, meant: Filter) -> list[Group]:
    """Read all matching dead jobs, and count them by task and cause. The largest group is first."""
    times: dict[tuple[str, str], list[int | None]] = {}
    for _, _, job in _matching(client, _queues(client, meant), meant):
        times.setdefault((job.task, meant.cause_in(job)), []).append(job.time)
    groups = [
        Group(*key, len(each), min(filter(None, each), default=None), max(filter(None, each), default=None))
        for key, each in times.items()
    ]
    return sorted(groups, key=lambda group: (-group.jobs, group.task, group.cause))


def _queues(client: Client, meant: Filter) -> list[QueueStats]:
    found = known_queues(client, map(without_suspects, meant.queues), likely=meant.likely_queues)
    return [stats for stats in found if has_some(client, stats, "dead")]


def _matching(client: Client, queues: list[QueueStats], meant: Filter) -> Iterator[tuple[str, str, DeadJob]]:
    """Yield the matching dead jobs with their queues and cursors: queue by queue, oldest first."""
    reader = ahead(client, queues)
    for stats in queues:
        if meant.ids:
            found: Iterable[tuple[str, DeadJob]] = _with_ids(client, stats.name, meant)
        else:
            found = _fitting(records(reader, stats.name, "", page_for_all(client)), meant)
        for cursor, job in found:
            if meant.version is None or of_version(client, [job.job()], meant.version):
                yield stats.name, cursor, job


def _children_of(client: Client, parents: dict[str, str], until: int | None) -> Iterator[tuple[str, str, DeadJob]]:
    """Do what `_matching` does for the jobs of `dead_children`. A chosen id may also be that of another dead job."""
    children = list(dead_children(client, parents))
    replies = {(child.id, _core.reply_of_group(group)) for group, child in children}
    for queue in sorted({main_queue(child.queue) for _, child in children}):
        meant = Filter(
            [queue], ids=[child.id for _, child in children if main_queue(child.queue) == queue], older=until
        )
        found = _matching(client, _queues(client, meant), meant)
        yield from (each for each in found if (each[2].id, each[2].written.get("reply")) in replies)


def _with_ids(client: Client, queue: str, meant: Filter) -> list[tuple[str, DeadJob]]:
    """Return the matches of a filter that has ids. RabbitMQ reads only up to the first match of each."""
    ids, others = sorted(meant.spelled), meant._replace(ids=())
    texts = client.find_dead(queue, ids, len(set(meant.ids)))
    found = list(_fitting(texts, others))
    if len(found) < len(texts) and _missing(meant, (job.id for _, job in found)):  # a later job of that id may match
        return list(_fitting(client.find_dead(queue, ids, len(ids) + 1), others))
    return found


def _fitting(texts: Iterable[tuple[str, str]], meant: Filter) -> Iterator[tuple[str, DeadJob]]:
    return ((cursor, job) for cursor, text in texts if (job := meant.match_record(text)))


def _missing(meant: Filter, found: Iterable[str]) -> list[str]:
    there = set(found)
    return [id_ for id_ in dict.fromkeys(meant.ids) if there.isdisjoint(Filter(ids=[id_]).spelled)]
