"""Lives through a planned day as its senders and operators. real_day.py and engine_day.py add the workers."""

from __future__ import annotations

import heapq
import time
import zlib
from abc import ABC, abstractmethod
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

import leveret
from leveret._base.queue_names import main_queue

from faults.actions import ACTIONS, ADD_A_WORKER, FAULTS, OPERATORS
from faults.application import note_sending, task_name, with_load
from faults.asking import WAYS, answers
from faults.deploy_rules import RULE, WORDS
from faults.ledger import Entry, ledger_of
from faults.limits import LIMITS, has_cost
from faults.lives import FINISHED, Story
from faults.plan import LOOK_ALIKES, NATIVE_QUEUE, NEXT_WEEK, QUEUES, make_plan
from faults.rules import COUNTED, RULES, Breach, Verdict, check_rest, judge

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from pathlib import Path

    from faults.application import Site
    from faults.plan import Job, Plan

ALL_RULES = RULES | {RULE: WORDS}


def plan_of(chance: Random, setup: str, *, faults: bool) -> Plan:
    """Make a day with all actions of the tables."""
    odds = [{name: action.odds for name, action in table.items()} for table in (OPERATORS, FAULTS if faults else {})]
    return make_plan(chance, setup, *odds)


def report(story: Story, verdict: Verdict) -> str:
    """Return for each broken rule its words, what broke it, and the ledger of the first job that did."""
    lines = []
    for rule in sorted({breach.rule for breach in verdict.breaches}):
        breaches = [breach for breach in verdict.breaches if breach.rule == rule]
        lines += [f"rule {rule}: {ALL_RULES[rule]}", *(f"  {each.job or 'all'}: {each.text}" for each in breaches[:4])]
        lines += [f"  and {len(breaches) - 4} more"] if len(breaches) > 4 else []
        lines += [f"  the ledger of {breaches[0].job or 'the day'}:"]
        lines += [f"  {line}" for line in ledger_of(breaches[0].job, story.entries)]
    return "\n".join(lines)


@dataclass
class Sent:
    """A job, as its sender knows it."""

    name: str
    features: list[str]
    id: str = ""
    handle: leveret.Job[Any] | None = None
    result_id: str = ""
    """Django's."""


class Day(ABC):
    """A day in a folder of its own."""

    url = ""
    """For senders and operators."""

    def __init__(self, plan: Plan, folder: Path, site: Site, slack: float = 0) -> None:
        """Prepare it; `live` does the rest. `slack` is the seconds by which a busy machine may be late."""
        self.plan = plan
        self.folder = folder
        self.site = site
        self.slack = slack
        self.app = site.app
        self.ledger = site.ledger
        self.queues = [*QUEUES, *([NATIVE_QUEUE] if "native" in plan.declared else [])]
        self.sends: list[list[Sent]] = []
        self.paused: set[str] = set()
        self.with_tenants: list[Job] = []
        self.evening: list[Callable[[], object]] = []
        """What operators do at the day's end, when no queue is paused any more."""
        self._without_ids: list[Sent] = []
        self._now = 0.0
        self._agenda: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = count()
        workers = plan.workers + sum(step.action in ADD_A_WORKER for step in plan.steps)
        self.ledger.note("day", has=sorted(plan.has), threads=workers * plan.threads, slack=slack)

    @abstractmethod
    def wait(self, seconds: float) -> None:
        """Let time pass."""

    @abstractmethod
    def wait_for(self, is_there: Callable[[Story], object]) -> None:
        """Wait until the ledger says something, or no job runs any more."""

    @abstractmethod
    def stand_still(self, *, last: bool = False) -> None:
        """Bring all jobs to rest, and note the answers and counts of that moment."""

    @abstractmethod
    def watch(self, jobs: list[Sent]) -> None:
        """Begin to wait for results, as a sender does."""

    @abstractmethod
    def watch_chain(self, name: str, result: Any) -> None:
        """Do the same for the result of a Celery chain."""

    @property
    def jobs(self) -> list[Sent]:
        """All that were sent, without children."""
        return [job for send in self.sends for job in send]

    def story(self) -> Story:
        """Return the ledger up to now."""
        return Story(self.ledger.read())

    def later(self, seconds: float, do: Callable[[], object]) -> None:
        """Add something to the rest of the day."""
        heapq.heappush(self._agenda, (self._now + seconds, next(self._numbers), do))

    def live(self) -> None:
        """Do all steps, and end the day."""
        for step in self.plan.steps:
            do = (
                partial(self.send, step.jobs)
                if step.jobs
                else partial(ACTIONS[step.action].do, self, Random(step.seed))
            )
            self.later(step.time, do)
        while self._agenda:
            due, _, do = heapq.heappop(self._agenda)
            if due > self._now:
                self.wait(due - self._now)
                self._now = due
            do()
        self.end()

    def end(self) -> None:
        """End the waits that only an operator can end, and let all jobs finish."""
        self.tell([job for job in self.jobs if "receive" in job.features])
        self.cancel([job for job in self.jobs if "next_week" in job.features])
        for do in self.evening:
            do()
        self.stand_still(last=True)

    # Senders

    def new_name(self) -> str:
        """Return a name for jobs that the plan does not have."""
        return f"extra{next(self._numbers)}"

    def send(self, jobs: Sequence[Job], *, loses_id: bool = False) -> list[Sent]:
        """Send jobs that have the same features. With `loses_id` nobody uses their ids, which later jobs will get."""
        features = jobs[0].features
        for job in jobs:
            note_sending(self.ledger, asdict(job))
        self.with_tenants += jobs if "tenant" in features else ()
        if "transaction" in features:
            sent = self._send_in_transaction(jobs)
        elif "send_many" in features:
            handles = self._sender(jobs[0]).send_many(map(self._arguments, jobs))
            sent = [self._accepted(job, handle) for job, handle in zip(jobs, handles, strict=True)]
        elif "threads" in features:
            with ThreadPoolExecutor(4) as threads:
                sent = list(threads.map(self._send_one, jobs))
        else:
            sent = list(map(self._send_one, jobs))
        if new := [job for job in sent if job.handle is not None and not job.handle.duplicate]:
            if loses_id:
                self._without_ids += [Sent(job.name, job.features) for job in new]
            else:
                self.sends.append(new)
            if "ignore_result" not in features:
                for job in new:
                    self.ledger.note("awaits", job.name)
                self.watch(new)
        return sent

    def _sender(self, job: Job) -> Any:
        name = task_name(job.features)
        is_unaware = "sql" in self.plan.has and name in self.site.unaware and zlib.crc32(job.name.encode()) % 3 == 0
        return (self.site.unaware if is_unaware else self.app.tasks)[name].options(**job.options)

    def _arguments(self, job: Job, **changes: Any) -> tuple[Any, ...]:
        if "native" in job.features:
            return job.name, job.seconds, job.fails, job.tokens
        planned = with_load(asdict(job), job.features) | changes
        if "batch" in job.features:
            return (planned,)
        if "tenant" in job.features and not job.by_keywords:
            return job.name, planned, job.tokens, *LOOK_ALIKES[job.look_alike]
        return (job.name, planned, job.tokens) if has_cost(job.features) else (job.name, planned)

    def _send_in_transaction(self, jobs: Sequence[Job]) -> list[Sent]:
        import psycopg  # noqa: PLC0415 - only days that use it take the time

        with psycopg.connect(self.url, target_session_attrs="read-write") as connection:
            if "send_many" in jobs[0].features:
                handles = self._sender(jobs[0]).options(transaction=connection).send_many(map(self._arguments, jobs))
            else:
                handles = [self._send_plainly(job, connection) for job in jobs]
        return [self._accepted(job, handle) for job, handle in zip(jobs, handles, strict=True)]

    def _send_plainly(self, job: Job, transaction: object = None, **changes: Any) -> leveret.Job[Any]:
        keywords = zip(("tenant", "document"), LOOK_ALIKES[job.look_alike], strict=True) if job.by_keywords else ()
        sender = self._sender(job).options(transaction=transaction) if transaction else self._sender(job)
        return sender.send(*self._arguments(job, **changes), **dict(keywords))

    def _send_one(self, job: Job) -> Sent:
        send = next((send for name, send in self._WAYS.items() if name in job.features), None)
        return send(self, job) if send else self._accepted(job, self._send_plainly(job))

    def _accepted(self, job: Job, handle: leveret.Job[Any], result_id: str = "") -> Sent:
        if not handle.duplicate:
            self.ledger.note("sent", job.name, id=handle.id)
        return Sent(job.name, job.features, handle.id, handle, result_id)

    def _send_twice(self, job: Job) -> Sent:
        """Send a job that is not due this week and would be dead if it ran. Then replace it with the planned one."""
        options = {name: value for name, value in job.options.items() if name != "expires"} | {"delay": NEXT_WEEK}
        first = self._send_plainly(replace(job, options=options), load="stale")
        second = self._send_plainly(job)
        return self._accepted(job, first if second.duplicate else second)

    def _send_celery(self, job: Job) -> Sent:
        result = self.site.celery.tasks["celery"].apply_async(self._arguments(job), queue=job.options["queue"])
        return self._accepted(job, self.app.job(result.id))

    def _send_chain(self, job: Job) -> Sent:
        """Send a chain whose last task is the job. The broker has that only when the first has succeeded."""
        link = self.site.celery.tasks["link"]
        note_sending(self.ledger, asdict(job.children[0]))
        first, last = (link.si(*self._arguments(each)).set(queue=job.options["queue"]) for each in (*job.children, job))
        result = (first | last)()
        self.ledger.note("awaits", job.name)
        self.watch_chain(job.name, result)
        return Sent(job.name, job.features)

    def _send_django(self, job: Job) -> Sent:
        result = self.site.django_task.using(queue_name=job.options["queue"]).enqueue(*self._arguments(job))
        return self._accepted(job, self.app.job(result.id), result.id)

    _WAYS = {"celery": _send_celery, "chain": _send_chain, "django": _send_django, "replace": _send_twice}  # noqa: RUF012 - constant

    def note_end(self, name: str, state: str, error: object = None) -> None:
        """Note how a sender's wait has ended."""
        if state in FINISHED:
            self.ledger.note("saw", name, by="sender", state=state)
        else:
            self.ledger.note("gave up", name, error=str(error))

    # Operators

    @contextmanager
    def doing(self, action: str, **fields: Any) -> Iterator[None]:
        """Note an operator's action."""
        self.ledger.note("did", action=action, **fields)
        yield
        self.ledger.note("done", action=action, **fields)

    def pause(self, *queues: str) -> None:
        """Pause queues."""
        self.paused.update(queues)
        with self.doing("pause", paused=queues):
            for queue in queues:
                self.app.pause(queue)

    def resume(self, queue: str) -> None:
        """Resume a queue."""
        self.app.resume(queue)
        self.paused.discard(queue)

    def cancel(self, jobs: list[Sent]) -> None:
        """Cancel jobs."""
        with self.doing("cancel", jobs=[job.name for job in jobs]):
            for job in jobs:
                if job.handle.cancel():
                    self.ledger.note("saw", job.name, by="cancel()", state="cancelled")

    def tell(self, jobs: Iterable[Sent]) -> None:
        """Tell jobs a value that is different each time."""
        for job in jobs:
            with suppress(leveret.NotFound):
                job.handle.tell("go", next(self._numbers))

    # Looking at all jobs

    def look(self, *, last: bool, alive: Iterable[int] = ()) -> tuple[list[Entry], list[Breach]]:
        """Ask in all ways, and count. Return entries for the ledger, and the rules that they would break."""
        since, lives = time.monotonic(), self.story().lives
        known = {job.name: job for job in self.jobs + self._without_ids}
        for name, life in lives.items():
            ids = [each.id for each in life.entries["began"]]
            known.setdefault(name, Sent(name, life.planned.features, ids[-1] if ids else ""))
        # Revived and removed jobs come first, then the first jobs of each send, and so on.
        places = {job.name: place for send in self.sends for place, job in enumerate(send)}
        changed = {name for name, life in lives.items() if life.times_of("replay", "drop", "mark done", "erase")}
        chosen = [job for job in known.values() if job.id]
        chosen.sort(key=lambda job: (job.name not in changed, places.get(job.name, 1)))
        entries = []
        for name, way in WAYS.items():
            if {*way.needs.split()} <= self.plan.has:
                entries += answers(self, name, chosen[: way.most] if way.most else [*known.values()])
        queues = [
            queue for queue in self.app.queues() if main_queue(queue.name.removesuffix(".suspects")) in self.queues
        ]
        counted = {name: [getattr(queue, name, None) for queue in queues] for name in COUNTED}
        counts = {name: sum(filter(None, each)) for name, each in counted.items()}
        fields = {"since": since, "last": last, "alive": [*alive], "counts": counts, "permits": self._permits()}
        rest = Entry(time=time.monotonic(), what="rest", job="", **fields)
        story = Story(sorted([*self.ledger.read(), *entries, rest], key=lambda entry: entry.time))
        if any(each.what in {"sending", "began", "left", "fault"} and each.time > since for each in story.entries):
            return [], [Breach(7, "", "the jobs do not come to rest")]
        return [*entries, rest], judge(story, check_rest(story, rest)).breaches

    def _permits(self) -> list[tuple[int, int]]:
        """Count the running and parked jobs of each key. An idle key may be listed only for a number that was set."""
        numbered = {(LIMITS[each.limit].name, LIMITS[each.limit].per, each.key) for each in self.story().others["set"]}
        return [
            (each.running, each.waiting)
            for each in (self.app.limits() if "sql" in self.plan.has else ())
            if each.running or each.waiting or (each.name, each.per, each.key) not in numbered
        ]

    def note_all(self, entries: Iterable[Entry]) -> None:
        """Write entries into the ledger."""
        for entry in entries:
            self.ledger.note(**vars(entry))
