"""Holds the ledger of a day with a deployment against one more rule.

docs/production/deployment.md has it in the same words.

The ledger has these entries too:

| what | when | its fields |
| --- | --- | --- |
| releases | at the start | `tasks`: each one's Code in both releases |
| moved | the senders or a worker have got a release | `who`, `release` |
| checked | after `leveret check --waiting` | `release`, `since`, `code`; `problems`: the number of jobs by task |
| deployed | only one release runs any more | `release` |
| warned | a worker or `leveret doctor` has warned | `event`, `line` |
| died | a sender has got a job's error | `reason` |
| tick | a job of a schedule runs | `task`, `due`; `release`: that of the schedule |
| settled | all has run that this release will run | |

The `options` of such a task's job have the `task`, its sender's `release`, and a `key`. Its `began` has the worker's
`release` and `retries`, and whether the `parameter` and the `field` have arrived. Rule 1 checks the retries.
"""

from __future__ import annotations

import math
from itertools import combinations
from typing import TYPE_CHECKING, NamedTuple

from faults.changes import NEW, OLD, Code
from faults.gate_rules import turn_of
from faults.rules import LAST_SECOND, Breach

if TYPE_CHECKING:
    from collections.abc import Iterator

    from faults.ledger import Entry
    from faults.lives import Life, Story

RULE = 12
WORDS = "After a deployment, each waiting job runs as the new code says, or somebody is told at once why it cannot."
DEAD = "bad_arguments"
TAKEOVER = 5.0
"""Seconds in which the schedules of a release follow its workers."""


def refusal(sender: Code, worker: Code) -> str:
    """Return what a worker reports in place of running a sender's job: DEAD, or an event of its log. Or nothing."""
    if sender.name != worker.name:
        return "job_returned"
    if sender.parameter and not worker.parameter:
        return "job_returned" if sender.parameter == "optional" and not sender.ordered else DEAD
    return DEAD if worker.parameter == "required" and not sender.parameter else ""


class Task(NamedTuple):
    """All that the ledger has of a task that changes."""

    story: Story
    number: int
    codes: list[Code]
    lives: list[Life]

    def sender(self, life: Life) -> Code:
        """Return the code that has sent a job."""
        return self.codes[life.planned.options["release"]]

    def obstacle(self, life: Life, release: int, time: float) -> str:
        """Return why a release cannot run a job at some time, in the words of `refusal`."""
        sender, worker = self.sender(life), self.codes[release]
        versions = [each.value for each in life.entries["kept"] if each.step == "version" and each.time < time]
        return refusal(sender, worker) or ("newer_version" if max(versions, default=0) > worker.version else "")

    def may_be_unread(self, life: Life, release: int) -> bool:
        """Tell whether a job is in a queue that the release's workers cannot know as one of their task."""
        sender, worker = self.sender(life), self.codes[release]
        started = {OLD} | {each.release for each in self.story.others["moved"] if each.who == "a worker"}
        is_noted = sender.name == worker.name and life.planned.options["release"] in started
        return not is_noted and not (worker.name and sender.queue == worker.queue and sender.ordered <= worker.ordered)

    def has_warned(self, event: str, subject: str, time: float = math.inf) -> bool:
        """Tell whether a warning has named a task or a queue by then."""
        return any(e.event == event and subject in e.line and e.time < time for e in self.story.others["warned"])


def _tasks(story: Story) -> Iterator[Task]:
    for releases in story.others["releases"]:
        for number, codes in enumerate(releases.tasks):
            lives = [life for life in story.lives.values() if life.planned.options.get("task") == number]
            yield Task(story, number, [Code(*each) for each in codes], lives)


def _end(life: Life) -> float:
    return min((time for time, _, _ in life.ends), default=math.inf)


def _is_undisturbed(life: Life) -> bool:
    return life.accepted < math.inf and not life.actions and not life.faults


def _held_up(story: Story, release: int, time: float) -> set[str]:
    """Return the jobs in strict order that are behind one which the release cannot run. That one keeps its turn."""
    strict = [(task, life) for task in _tasks(story) for life in task.lives if turn_of(life)]
    waiting = [(task, life) for task, life in strict if _end(life) >= time or life.times_of("replay")]
    stuck = [life for task, life in waiting if task.obstacle(life, release, time)]
    return {
        life.name
        for _, life in waiting
        if any(turn_of(first) == turn_of(life) and first.planned.time < life.planned.time for first in stuck)
    }


def _tick_is_held_up(task: Task, release: int, time: float) -> bool:
    """Tell whether the job of a schedule is behind a returned one of the other release. All ticks have the same key."""
    code, other = task.codes[release], task.codes[1 - release]
    shares_turn = code.strict and other.strict and code.queue == other.queue and other.every
    return bool(shares_turn and other.name != code.name and task.has_warned("job_returned", other.name, time))


def _left_behind(task: Task, time: float) -> Iterator[Breach]:
    (deployed,) = task.story.others["deployed"]
    held_up = _held_up(task.story, deployed.release, time)
    for life in task.lives:
        if _end(life) < time or life.may_be_gone or life.times_of("cancel") or life.name in held_up:
            continue
        sender, obstacle = task.sender(life), task.obstacle(life, deployed.release, time)
        if task.may_be_unread(life, deployed.release) and task.has_warned("queue_not_read", sender.queue, time):
            continue
        if not task.has_warned(obstacle, sender.name, time):
            text = f"no warning says why ({obstacle})" if obstacle else "the code could run it"
            yield Breach(RULE, life.name, f"it still waits, and {text}")
    code = task.codes[deployed.release]
    ticks = [each for each in task.story.others["tick"] if (each.task, each.release) == (task.number, deployed.release)]
    is_due = code.name and code.every and not _tick_is_held_up(task, deployed.release, time)
    if is_due and not any(deployed.time < each.due < time for each in ticks):
        yield Breach(RULE, "", f"{code.name} has a schedule, and no job of it runs")


def left_behind(story: Story) -> list[Breach]:
    """Return what would be wrong if nothing more happened."""
    return [breach for task in _tasks(story) for breach in _left_behind(task, math.inf)]


def check_waiting(task: Task) -> Iterator[Breach]:
    """Check that schedules go on, and that a job still waits only for a reason of which somebody was told."""
    for settled in task.story.others["settled"]:
        yield from _left_behind(task, settled.time)


def check_arguments(task: Task) -> Iterator[Breach]:
    """Check that a handler got all that was sent, or that a warning names the field that it did not get."""
    for life in task.lives:
        sender = task.sender(life)
        for run in life.entries["began"]:
            if obstacle := task.obstacle(life, run.release, run.time):
                yield Breach(RULE, life.name, f"it ran with code that does not fit ({obstacle})")
            elif (run.parameter, run.field) != (bool(sender.parameter), sender.field and task.codes[run.release].field):
                yield Breach(RULE, life.name, "it ran with other arguments than were sent")
            elif sender.field != run.field and not life.faults and not task.has_warned("field_dropped", sender.name):
                yield Breach(RULE, life.name, "it ran without a field, and no warning says so")


def check_deaths(task: Task) -> Iterator[Breach]:
    """Check that only jobs that do not fit are dead for their arguments, and that their senders learn this reason."""
    for life in task.lives:
        fits = all(refusal(task.sender(life), code) != DEAD for code in task.codes)
        has_other_cause = life.faults or any(map(life.has_failed_for_good, life.runs))
        for died in life.entries["died"]:
            if fits if died.reason == DEAD else not has_other_cause:
                yield Breach(RULE, life.name, f"it is dead as {died.reason}")


def check_versions(task: Task) -> Iterator[Breach]:
    """Check that a workflow has the version of its first run."""
    for life in filter(_is_undisturbed, task.lives):
        for kept in life.entries["kept"]:
            if kept.step == "version" and kept.value != task.codes[life.entries["began"][0].release].version:
                yield Breach(RULE, life.name, f"it has version {kept.value}, and has begun with another")


def check_limit(task: Task) -> Iterator[Breach]:
    """Check the limits among jobs that were sent after the rollout. Earlier ones keep the permits that they have."""
    for deployed in task.story.others["deployed"]:
        most = task.codes[deployed.release].limit or math.inf
        lives = [life for life in filter(_is_undisturbed, task.lives) if life.planned.time > deployed.time]
        settled = min((each.time for each in task.story.others["settled"]), default=math.inf)  # then both releases run
        runs = [(life, run) for life in lives for run in life.runs if run.began < settled]
        for life, run in runs:
            keys = [each.planned.options["key"] for each, other in runs if other.began <= run.began < other.left]
            if task.codes[deployed.release].further and keys.count(life.planned.options["key"]) > 1:
                yield Breach(RULE, life.name, "it ran together with another job of its key")
            elif len(keys) > most:
                yield Breach(RULE, life.name, f"it ran above the limit of {most}")


def _pairs(task: Task, setting: str) -> Iterator[tuple[Life, Life]]:
    """Yield each two jobs that were sent with a setting and have the same task and key, the earlier one first."""
    lives = [life for life in task.lives if getattr(task.sender(life), setting)]
    for pair in combinations(lives, 2):
        if len({(task.sender(life).name, life.planned.options["key"]) for life in pair}) == 1:
            yield pair


def check_order(task: Task) -> Iterator[Breach]:
    """Check the first runs of a queue's ordered jobs. Delayed and returned jobs are not in order."""
    if task.codes[OLD].name != task.codes[NEW].name:
        return
    for first, second in _pairs(task, "ordered"):
        apply = all(_is_undisturbed(e) and e.runs and "delay" not in e.planned.options for e in (first, second))
        if (
            apply
            and task.sender(first).queue == task.sender(second).queue
            and second.runs[0].began < first.runs[0].left
        ):
            yield Breach(RULE, second.name, f"it began before {first.name} had run")


def check_uniqueness(task: Task) -> Iterator[Breach]:
    """Check that a send is a duplicate if, and only if, an unfinished job has its key."""
    may_be_duplicates = set()
    for first, second in _pairs(task, "unique"):
        is_over = _is_undisturbed(first) and _end(first) + LAST_SECOND + task.story.day.slack < second.planned.time
        if first.entries["sent"] and not is_over:
            may_be_duplicates.add(second.name)
        if _is_undisturbed(first) and any(second.accepted < run.began for run in first.runs):
            yield Breach(RULE, second.name, f"it was accepted while {first.name} had its key")
    for life in task.lives:
        if not life.entries["sent"] and life.name not in may_be_duplicates:
            yield Breach(RULE, life.name, "it is a duplicate, and no unfinished job has its key")


def check_old_schedule(task: Task) -> Iterator[Breach]:
    """Check that a release's schedule ends with its workers."""
    for deployed in task.story.others["deployed"]:
        latest = deployed.time + TAKEOVER + task.story.day.slack
        for tick in task.story.others["tick"]:
            if tick.task == task.number and tick.release != deployed.release and tick.due > latest:
                yield Breach(RULE, "", f"{task.codes[tick.release].name} is still sent by a release that has gone")


def _lay_still(life: Life, checked: Entry) -> bool:
    """Tell whether a job has waited during a whole check, at a place that the broker shows."""
    since = checked.since - LAST_SECOND - life.story.day.slack
    before, after = [run for run in life.runs if run.left < since], [r for r in life.runs if r.began > checked.time]
    is_delayed = life.planned.time + life.planned.options.get("delay", 0) > checked.time
    is_shown = "rabbitmq" not in life.story.day.has or ((before or is_delayed) and "order" not in life.planned.features)
    is_shown = is_shown or "strict" in life.planned.features
    waited = life.accepted < checked.since and (after or is_delayed) and before + after == life.runs
    return bool(is_shown and waited and _is_undisturbed(life))


def check_prediction(task: Task) -> Iterator[Breach]:
    """Check that `leveret check --waiting` names the task if, and only if, the release cannot run jobs of it."""
    for checked in task.story.others["checked"]:
        release, other = checked.release, task.codes[1 - checked.release]
        named = sum(checked.problems.get(name, 0) for name in {code.name for code in task.codes})
        for life in task.lives:
            obstacle = task.obstacle(life, release, checked.since)
            if obstacle and _lay_still(life, checked) and not (named and checked.code == 1):
                yield Breach(RULE, life.name, f"leveret check has not predicted {obstacle}")
        lives = [life for life in task.lives if life.planned.time < checked.time]
        most = sum(bool(task.obstacle(life, release, math.inf)) or task.may_be_unread(life, release) for life in lives)
        if len({(code.queue, code.strict) for code in task.codes if code.ordered or code.strict}) > 1:
            ticks = [tick for tick in task.story.others["tick"] if tick.task == task.number and tick.due < checked.time]
            most = len(lives) + len(ticks)  # they would lose their order
        if named > most and not (other.every and refusal(other, task.codes[release])):  # ticks are not in the ledger
            yield Breach(RULE, "", f"{other.name} has {most} jobs that cannot run, and leveret check names {named}")


CHECKS = (
    check_waiting,
    check_arguments,
    check_deaths,
    check_versions,
    check_limit,
    check_order,
    check_uniqueness,
    check_old_schedule,
    check_prediction,
)


def check_deployment(story: Story) -> list[Breach]:
    """Return the breaches of the rule, at most one for each job. No known exception covers them."""
    found = (breach for task in _tasks(story) for check in CHECKS for breach in check(task))
    return [*{breach.job or breach.text: breach for breach in found}.values()]
