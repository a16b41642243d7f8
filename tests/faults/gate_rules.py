"""Rules 10 and 11: strict order, the numbers of limits, and priorities at limits.

These checks compare the order of entries, and give Leveret no time limit. So a busy machine does not fail them.
Each yields the name of a job, or nothing, and what is wrong.
"""

from __future__ import annotations

import math
from collections import defaultdict
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from faults.limits import LIMITS, limits_of
from faults.lives import CUT_OFF, MISFIT, REWIND

if TYPE_CHECKING:
    from collections.abc import Iterator

    from faults.lives import Life, Run, Story

LEVELS = ("high", "normal", "low")
ROUND = 10
"""Of so many permits, each lower level gets one."""


def _may_be_stale(life: Life, run: Run) -> bool:
    """Tell whether a run's worker may have been cut off, while the job ran again or ended elsewhere."""
    has_other_end = len(life.runs) > 1 or life.outcomes or any(state == "dead" for _, state, _ in life.ends)
    outages = (f for f in life.story.faults if f.kind == "outage" and run.worker not in getattr(f, "spared", ()))
    return bool(has_other_end) and any(f.since < run.left and run.began < f.time + CUT_OFF for f in outages)


def _disturbed(life: Life) -> float:
    """Return from when a fault or an operator may have ended a job."""
    faults = [fault.since for fault in life.story.faults if fault.time + CUT_OFF > life.planned.time]
    return min([*faults, *life.times_of("cancel", "purge")], default=math.inf)


# Rule 10


class Place(NamedTuple):
    """A job's place among those of its key. A replay gives it another."""

    life: Life
    since: float
    time: float
    """It took the place between these two times."""
    runs: list[Run]

    @property
    def last(self) -> float:
        """The last time at which it has certainly had the turn."""
        return max((run.left if run.how else run.began for run in self.runs), default=-math.inf)

    def is_before(self, later: Place) -> bool:
        """Tell whether it comes before a place with a later `since`. One thread sends in the order of the ledger."""
        is_send = later.since == later.life.planned.time
        return self.time < later.since or (is_send and "threads" not in later.life.planned.features)

    def is_unfinished(self, time: float) -> bool:
        """Tell whether its runs have not ended it, and nothing else can have done so by then."""
        life = self.life
        has_ended = any(run.how == "returned" or life.has_failed_for_good(run) for run in life.runs)
        ends_itself = "expires" in life.planned.options or MISFIT in life.planned.features
        return not has_ended and not ends_itself and time < _disturbed(life)


def turn_of(life: Life) -> tuple[str, object] | None:
    """Return the queue and the key of a job in strict order."""
    options = life.planned.options
    return (options["queue"], options["key"]) if "strict" in life.planned.features and life.entries["sent"] else None


def _places(life: Life) -> Iterator[Place]:
    begins = [life.planned.time, *life.times_of("replay")]
    ends = [life.entries["sent"][0].time, *(e.time for e in life.actions if (e.what, e.action) == ("done", "replay"))]
    runs = [run for run in life.runs if not _may_be_stale(life, run)]
    for since, time, until in zip(begins, ends, [*begins[1:], math.inf], strict=True):
        yield Place(life, since, time, [run for run in runs if since < run.began < until])


def overtaken_jobs(story: Story) -> Iterator[tuple[str, str, float]]:
    """Yield each job that has lost its turn before its end, with the time at which that showed."""
    keys = defaultdict(list)
    for life in filter(turn_of, story.lives.values()):
        keys[turn_of(life)] += _places(life)
    for places in keys.values():
        for first, second in combinations(sorted(places, key=lambda place: place.since), 2):
            if not second.runs or first.life is second.life:
                continue
            began = second.runs[0].began
            if first.is_before(second):
                is_early = began < first.last or first.is_unfinished(began)
            else:
                is_early = began < first.last and first.runs[0].began < second.last
            if is_early:
                yield first.life.name, f"{second.life.name} began before its end", max(first.last, second.last)


# Rule 11


def _rewound(story: Story) -> float:
    """Return from when the ledger cannot know the numbers, because the broker may have lost a change."""
    return min((fault.since for fault in story.faults if fault.kind == REWIND), default=math.inf)


def numbers(story: Story, limit: str, key: str | None, since: float, until: float) -> set[int]:
    """Return the numbers that a key may have had between two times."""
    stored: dict[str | None, int | None] = {}
    found = {LIMITS[limit].most}
    for change in story.others["set"]:
        if change.limit == limit and change.since < until:
            stored[change.key] = change.most
            found = {stored.get(key) or stored.get(None) or LIMITS[limit].most, *(found if change.time > since else ())}
    return found


class Hold(NamedTuple):
    """A time in which a job has certainly had permits."""

    life: Life
    began: float
    left: float
    cost: int


def _holds(life: Life, limit: str, key: str | None) -> Iterator[Hold]:
    runs = [run for run in life.runs if run.left < _rewound(life.story) and not _may_be_stale(life, run)]
    spans = [(run.began, run.left) for run in runs]
    if LIMITS[limit].until and runs and not life.times_of("replay"):
        spans = [(runs[0].began, runs[-1].left)]
    for began, left in spans:
        cost = life.planned.tokens if LIMITS[limit].cost else 1
        # A job whose cost is above the number takes all permits that there are at that time.
        if cost := min(cost, *numbers(life.story, limit, key, life.planned.time, began)):
            yield Hold(life, began, left, cost)


def _limited(story: Story, *, rates: bool) -> dict[tuple[str, str | None], list[Life]]:
    """Return the jobs of each key: of rates, or of the other limits. deploy_rules.py has the tasks that change."""
    found = defaultdict(list)
    for life in story.lives.values():
        if headers := life.planned.options.get("headers"):
            for limit in limits_of(life.planned.features):
                if bool(LIMITS[limit].per) == rates:
                    found[limit, headers.get(LIMITS[limit].header)].append(life)
    return found


def jobs_above_limits(story: Story) -> Iterator[tuple[str, str]]:
    """Check the jobs that run together. The last of their permits was given after all of them were sent."""
    for (limit, key), lives in _limited(story, rates=False).items():
        holds = [hold for life in lives for hold in _holds(life, limit, key)]
        for hold in holds:
            together = [other for other in holds if other.began <= hold.began < other.left]
            most = max(numbers(story, limit, key, max(each.life.planned.time for each in together), hold.began))
            if (used := sum(each.cost for each in together)) > most:
                yield hold.life.name, f"with it, jobs had {used} {limit} of {most}"


def _has_used_its_permits(life: Life) -> bool:
    """Tell whether the store has certainly heard of a job's first start, or of a repeat with the same permits."""
    return not life.faults or (not life.actions and any(state == "succeeded" for _, state, _ in life.ends))


def jobs_above_rates(story: Story) -> Iterator[tuple[str, str]]:
    """Check first starts. A start lies between the job's send and its entry, however late a handler writes that."""
    for (limit, key), lives in _limited(story, rates=True).items():
        if "processes" not in story.day.has and limit != "quota":  # the ledger does not have the engine's clock
            continue
        starts = [hold for life in filter(_has_used_its_permits, lives) for hold in [*_holds(life, limit, key)][:1]]
        starts.sort(key=lambda start: start.began)
        for since in {start.life.planned.time for start in starts}:
            used = 0
            for start in (each for each in starts if each.life.planned.time >= since):
                used += start.cost
                spans = 1 + int((start.began - since) / LIMITS[limit].per)
                if used > spans * (most := max(numbers(story, limit, key, since, start.began))):
                    yield start.life.name, f"with it, jobs used {used} of {limit} in {spans} spans of {most}"


def served(story: Story, names: list[str], until: float = math.inf) -> int:
    """Count the runs of jobs up to a time. A job that may have ended without a run counts as one."""

    def may_have_ended(life: Life) -> bool:
        times = [*(each.time for each in life.actions), *(time for time, _, _ in life.ends)]
        return life.accepted == math.inf or any(time < until for time in times)

    lives = [story.lives[name] for name in names]
    return sum(sum(run.began < until for run in life.runs) or may_have_ended(life) for life in lives)


def blocked_jobs(story: Story) -> Iterator[tuple[str, str]]:
    """Check that jobs have run while others waited for something that only the operator gives, and gives later."""
    for expected in story.others["expected"]:
        if served(story, expected.jobs, expected.time) < expected.least:
            name = next(name for name in expected.jobs if not served(story, [name], expected.time))
            yield name, f"it does not start, although {expected.why}"


def wrong_permits(story: Story) -> Iterator[tuple[str, str]]:
    """Check what `app.limits()` has shown. The thread that asks is the one that sets numbers."""
    before: dict[str, tuple[float, int]] = {}
    for seen in (each for each in story.others["seats"] if each.time < _rewound(story)):
        since, running = before.get(seen.key, (0, 0))
        before[seen.key] = seen.time, seen.running
        (most,) = numbers(story, "seats", seen.key, seen.time, seen.time)
        if seen.most != most:
            yield "", f"{seen.key} has the number {seen.most} instead of {most}"
        elif seen.waiting and seen.running < most:
            yield "", f"{seen.key} has parked jobs, and uses {seen.running} of {most} seats"
        elif seen.running > max(running, *numbers(story, "seats", seen.key, since, seen.time)):
            yield "", f"{seen.key} has got {seen.running} of {most} seats"


def wrong_priorities(story: Story) -> Iterator[tuple[str, str]]:
    """Check jobs that were all seen parked behind a single permit. Only those begin in the order of their permits."""
    for line in story.others["lined up"]:
        lives = [story.lives[name] for name in line.jobs]
        starts = sorted((life.runs[0].began if life.runs else math.inf, life.name) for life in lives)
        levels = [LEVELS.index(story.lives[name].planned.options["priority"]) for _, name in starts]
        until = min(map(_disturbed, lives))
        for place, (began, name) in enumerate(starts):
            if began >= until:
                break
            last = range(max(0, place + 1 - ROUND), place + 1)
            early = [levels[n] for n in last if levels[n] > min(levels[n:])]
            # Normal jobs get the permit of the low level too, once that has no jobs.
            if len(early) > 2 or early.count(LEVELS.index("low")) > 1:
                yield name, f"{len(early)} of {len(last)} permits went past more urgent jobs"
            elif len(last) == ROUND and (starved := {*levels[place:]} - {levels[n] for n in last}):
                yield name, f"none of {ROUND} permits went to the level {LEVELS[min(starved)]}"
