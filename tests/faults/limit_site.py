"""A site whose tasks have random limits, on the test engine's clock. There, rates and holds can be checked exactly.

Times are milliseconds since the site's start. Jobs take no time, so only a sleep or a retry keeps a place for long.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, NamedTuple

import leveret
from leveret.testing import Engine

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from random import Random

    Limits = tuple[leveret.Limit, ...]

START = datetime(2030, 1, 1, tzinfo=UTC)
KEYS = ("x", "y")
LEVELS = ("high", "normal", "low")


class Key(NamedTuple):
    """A key of a limit."""

    limit: leveret.Limit
    value: str | None


@dataclass(eq=False)
class Job:
    """What is planned for a job, and what has happened to it."""

    limits: Limits
    customer: str = KEYS[0]
    document: str = KEYS[0]
    tokens: int = 1
    priority: str = "normal"
    retries: list[tuple[float, bool | str]] = field(default_factory=list)
    """For each attempt that fails: the seconds until the next one, and its `hold_limit`."""
    sleep: float = 0
    """Seconds, in its last attempt."""
    sent: int = 0
    starts: list[int] = field(default_factory=list)
    """Of its attempts. Going on after the sleep is not a start."""
    wakes: float = 0
    ended: float = math.inf

    @property
    def keys(self) -> list[Key]:
        """Those of which it needs permits."""
        return [Key(limit, limit.key and getattr(self, limit.key)) for limit in self.limits]


def random_limit(chance: Random, name: str) -> leveret.Limit:
    """Return places or a rate. Spans over a minute make jobs more patient."""
    per = chance.choice((None, None, 1, 10, 100))
    until = "end" if not per and chance.random() < 0.4 else None
    key, cost = chance.choice((None, "customer", "document")), chance.choice((None, None, "tokens"))
    return leveret.at_most(chance.randint(1, 4), per=per, key=key, cost=cost, until=until, name=name)


def random_job(chance: Random, limits: Limits) -> Job:
    """Return a job for the task with these limits."""
    tokens = chance.randint(0, min((limit.most for limit in limits if limit.cost), default=1))
    holds = (False, False, True, *(limit.name for limit in limits if limit.per))
    retries = [(chance.choice((0.5, 5, 50)), chance.choice(holds)) for _ in range(chance.choice((0, 0, 0, 1, 2)))]
    sleep = chance.choice((0, 0, 0, 3, 30))
    return Job(limits, chance.choice(KEYS), chance.choice(KEYS), tokens, chance.choice(LEVELS), retries, sleep)


class LimitSite:
    """Checks each start against the limits and holds, and `app.limits()` whenever time has passed."""

    def __init__(self, tasks: Iterable[Limits]) -> None:
        """Declare a task for each set of limits. All limits need different names."""
        self.app = leveret.App("memory://")
        self.jobs: dict[Job, leveret.Job[None]] = {}
        self._engine = Engine(self.app, now=START, log_level="error")
        self._changes: list[tuple[int, Key, int | None]] = []
        self._held_until: dict[Key, float] = {}
        self._breaches: list[str] = []

        def work(number: int, customer: str, document: str, tokens: int) -> None:
            del customer, document, tokens  # for the limits
            self._run([*self.jobs][number])

        self._tasks = {
            limits: self.app.task(name=f"task{number}", limit=limits, max_retries=2)(work)
            for number, limits in enumerate(tasks)
        }

    @contextmanager
    def running(self) -> Iterator[LimitSite]:
        """Run it for a `with` block. Afterwards each job must end, and nothing may stay in `app.limits()`."""
        with self._engine:
            yield self
            self.advance(300 * 86_400)
            assert not (left := [job for job in self.jobs if job.ended == math.inf]), f"jobs never end: {left}"
            for key in dict.fromkeys(key for _, key, _ in self._changes):
                self.set(key, None)
            assert not (listed := [*self.app.limits()]), f"all jobs have ended, and these are listed: {listed}"

    @property
    def now(self) -> int:
        """The engine's time."""
        return round((self._engine.now - START) / timedelta(milliseconds=1))

    def send(self, job: Job) -> Job:
        """Send a job, and return it."""
        job.sent, task = self.now, self._tasks[job.limits].options(priority=job.priority)
        self.jobs[job] = task.send(len(self.jobs), job.customer, job.document, job.tokens)
        return job

    def cancel(self, job: Job) -> None:
        """Cancel a job, whatever its state is."""
        self.jobs[job].cancel()
        job.ended = min(job.ended, self.now)

    def set(self, key: Key, most: int | None) -> None:
        """Set a number, or reset it with None."""
        if most is None:
            self.app.reset_limit(key.limit.name, key=key.value)
        else:
            self.app.set_limit(key.limit.name, most, key=key.value)
        self._changes.append((self.now, key, most))

    def advance(self, seconds: float) -> None:
        """Let time pass."""
        dead = self._engine.advance(seconds).dead
        self._breaches += self._wrong_counts()
        assert not self._breaches, "\n".join(self._breaches)
        assert not dead, [*self.app.jobs(state="dead")]

    def _run(self, job: Job) -> None:
        attempt = len(job.starts)
        if job.ended < math.inf:
            self._breaches.append(f"at {self.now}, this runs after its end: {job}")
        if not job.wakes:
            job.starts.append(self.now)
            self._breaches += (f"at {self.now}, {text}: {job}" for key in job.keys for text in self._excess(key, job))
            if attempt < len(job.retries):
                seconds, holds = job.retries[attempt]
                for key in (key for key in job.keys if holds in {True, key.limit.name} and key.limit.per):
                    self._held_until[key] = max(self._held_until.get(key, 0), self.now + 1000 * seconds)
                raise leveret.RetryAfter(seconds, hold_limit=holds)
            job.wakes = self.now + 1000 * job.sleep
        if job.sleep:
            leveret.current_job().sleep("sleep", job.sleep)
        job.ended = self.now

    def _numbers(self, key: Key, since: float) -> list[int]:
        """Return the numbers that a key has had from some time on."""
        stored: dict[Key, int | None] = {}
        found = [key.limit.most]
        for time, changed, most in self._changes:
            stored[changed] = most
            number = stored.get(key) or stored.get(Key(key.limit, None)) or key.limit.most
            found = [*found, number] if time >= since else [number]
        return found

    def _excess(self, key: Key, starting: Job) -> Iterator[str]:
        """Check a start. Lowering a number takes back no permit, and a cost above the number takes all there are."""
        limit, now = key.limit, self.now
        if now < self._held_until.get(key, 0):
            yield f"{key} is held until {self._held_until[key]}"
        if limit.cost and not starting.tokens:
            return
        jobs = [job for job in self.jobs if job.starts and key in job.keys and (job.tokens or not limit.cost)]
        if limit.per:
            users = [job for job in jobs for start in job.starts if start > now - 1000 * limit.per]
        else:
            users = [job for job in jobs if job.ended > now] if limit.until else [starting]
        used = sum(min(job.tokens if limit.cost else 1, *self._numbers(key, job.sent)) for job in users)
        if used > (most := max(self._numbers(key, starting.sent))):
            yield f"{used} of {most} permits of {key} are used"

    def _wrong_counts(self) -> Iterator[str]:
        """Check that each job which waits for a permit is counted once, under one of its own keys."""
        now, listed = self.now, [*self.app.limits()]
        keys = {key for job in self.jobs for key in job.keys} | {key for _, key, _ in self._changes}
        real = {(key.limit.name, key.value): key for key in keys}
        for each in listed:
            key = real.pop((each.name, each.key), None)
            if key is None or (each.most, each.per) != (self._numbers(key, now)[-1], key.limit.per):
                yield f"at {now}, this is listed twice, or is no key of a limit with its number: {each}"
        awake = (job for job in self.jobs if job.wakes <= now < job.ended)
        parked = [[(k.limit.name, k.value) for k in job.keys] for job in awake if self.jobs[job].state() == "parked"]
        if not counts_each_once(Counter({(each.name, each.key): each.waiting for each in listed}), parked):
            yield f"at {now}, {len(parked)} jobs are parked with the keys {parked}, and these are listed: {listed}"


def counts_each_once(counts: Counter[object], jobs: list[list[object]]) -> bool:
    """Tell whether each job can be put under one of its keys, so that the keys have these counts."""
    placed: dict[object, list[list[object]]] = {key: [] for job in jobs for key in job}

    def place(job: list[object], tried: set[object]) -> bool:
        for key in (key for key in job if key not in tried):
            tried.add(key)
            if len(placed[key]) == counts[key]:
                if not (moved := next((other for other in placed[key] if place(other, tried)), None)):
                    continue
                placed[key].remove(moved)
            placed[key].append(job)
            return True
        return False

    return counts.total() == len(jobs) and all(place(job, set()) for job in jobs)
