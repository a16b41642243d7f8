"""Adds a deployment to a planned day: tasks that differ between two releases, and the order of the rollout.

To add a change, add a row to CHANGES. releases.py declares a task as its Code says.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from faults.plan import QUEUES, RETRIES, SECONDS

if TYPE_CHECKING:
    from random import Random

    from faults.plan import Plan

OLD, NEW = 0, 1
"""The releases."""
TASKS = 5
"""How many tasks a deployment changes."""


class Code(NamedTuple):
    """A task in one release. In the table, {} stands for the task's number."""

    name: str = "task{}"
    """Empty if the release lacks the task."""
    queue: str = "first{}"
    parameter: str = ""
    """Whether it has one more: "optional" or "required"."""
    field: bool = False
    """Whether the class of an argument has one more."""
    retries: int = RETRIES
    limit: int = 0
    limit_name: str = "limit{}"
    """It stays when the task is renamed."""
    further: int = 0
    """How many further limits it has: one job at a time for each key, and then a rate that all such tasks share."""
    ordered: bool = False
    strict: bool = False
    unique: bool = False
    every: int = 0
    """Seconds between the ticks of its schedule."""
    middle: str = ""
    """What a workflow does between its first step and its wait: "nothing", "step" or "child"."""
    version: int = 0
    """Of a workflow. Version 2 has one more step."""

    @property
    def is_limited(self) -> bool:
        """Whether it has any limit."""
        return bool(self.limit or self.further)

    @property
    def is_workflow(self) -> bool:
        """Whether it has steps."""
        return bool(self.middle or self.version)


class Change(NamedTuple):
    """A field of Code, with its value in each release."""

    field: str
    old: Any
    new: Any
    needs: str = ""
    """What the set-up must have."""
    beside: str = ""
    """A field that has its value of BESIDE in both releases."""


BESIDE = {"strict": True, "limit": 2, "further": 2}
CHANGES = {
    "a task is added": Change("name", "", "task{}"),
    "a task is removed": Change("name", "task{}", ""),
    "a task is renamed": Change("name", "task{}", "renamed{}"),
    "a task moves to a new queue": Change("queue", "first{}", "second{}"),
    "a task moves to a shared queue": Change("queue", "first{}", QUEUES[1]),
    "a task leaves a shared queue": Change("queue", QUEUES[1], "second{}"),
    "an optional parameter comes": Change("parameter", "", "optional"),
    "an optional parameter goes": Change("parameter", "optional", ""),
    "a required parameter comes": Change("parameter", "", "required"),
    "a required parameter goes": Change("parameter", "required", ""),
    "a field comes": Change("field", old=False, new=True),
    "a field goes": Change("field", old=True, new=False),
    "retries are turned off": Change("retries", RETRIES, 0),
    "retries are raised": Change("retries", 1, RETRIES),
    "a limit comes": Change("limit", 0, 1, "sql"),
    "a limit goes": Change("limit", 1, 0, "sql"),
    "a limit is lowered": Change("limit", 2, 1, "sql"),
    "a second limit comes": Change("further", 0, 1, "sql", "limit"),
    "a second limit goes": Change("further", 1, 0, "sql", "limit"),
    "a third limit comes": Change("further", 1, 2, "sql", "limit"),
    "two limits go": Change("further", 2, 0, "sql"),
    "one of three limits goes": Change("limit", 1, 0, "sql", "further"),
    "one of three limits is lowered": Change("limit", 2, 1, "sql", "further"),
    "ordering comes": Change("ordered", old=False, new=True),
    "ordering goes": Change("ordered", old=True, new=False),
    "strict order comes": Change("strict", old=False, new=True, needs="sql"),
    "strict order goes": Change("strict", old=True, new=False, needs="sql"),
    "a strict task gets a limit": Change("limit", 0, 1, "sql", "strict"),
    "a strict task loses its limit": Change("limit", 1, 0, "sql", "strict"),
    "a strict task's limit is lowered": Change("limit", 2, 1, "sql", "strict"),
    "uniqueness comes": Change("unique", old=False, new=True, needs="store"),
    "uniqueness goes": Change("unique", old=True, new=False, needs="store"),
    "a schedule comes": Change("every", 0, 1),
    "a schedule goes": Change("every", 1, 0),
    "a schedule changes": Change("every", 1, 2),
    "a step is added": Change("middle", "nothing", "step", "sql"),
    "a step is added for new jobs": Change("version", 1, 2, "sql"),
    "a step is removed": Change("middle", "step", "nothing", "sql"),
    "a step becomes a child": Change("middle", "step", "child", "sql"),
    "a child becomes a step": Change("middle", "child", "step", "sql"),
}


class Move(NamedTuple):
    """A part of a rollout."""

    time: float
    what: str
    """A name in `DeployDay.MOVES`."""
    release: int


class Deployment(NamedTuple):
    """What a day deploys, and how."""

    changes: list[list[str]]
    """Of each task."""
    tasks: list[tuple[Code, Code]]
    """Each in both releases."""
    moves: list[Move]
    seed: int
    """For what is chosen during the day."""


def _plan_task(chance: Random, number: int, has: set[str]) -> tuple[list[str], tuple[Code, Code]]:
    """Choose one or two changes, and some settings that both releases have."""
    possible = [name for name, change in CHANGES.items() if {*change.needs.split()} <= has]
    plain = [name for name in possible if not CHANGES[name].beside]
    first = chance.choice(possible)  # it stays, or changes that fit few settings would be rare
    while True:
        stays = {CHANGES[name].field: CHANGES[name].old for name in chance.sample(plain, 5) if CHANGES[name].old}
        chosen = {CHANGES[name].field: name for name in (*chance.sample(possible, chance.randrange(2)), first)}
        stays |= {field: BESIDE[field] for name in chosen.values() if (field := CHANGES[name].beside)}
        old = Code(**stays | {field: CHANGES[name].old for field, name in chosen.items()})
        new = old._replace(**{field: CHANGES[name].new for field, name in chosen.items()})
        is_refused = any(code.ordered and (code.strict or code.is_limited or code.is_workflow) for code in (old, new))
        if not is_refused:
            old, new = (Code(*(v.format(number) if isinstance(v, str) else v for v in code)) for code in (old, new))
            return [*chosen.values()], (old, new)


def _plan_moves(chance: Random, workers: int) -> list[Move]:
    def shuffled(moves: list[str]) -> list[str]:
        return chance.sample(moves, len(moves))

    forth = shuffled(["senders", *["a worker"] * workers])
    rollouts = {NEW: forth}
    if chance.random() < 0.4:
        forth = forth[: chance.choice((len(forth), chance.randint(1, len(forth))))]
        rollouts = {NEW: forth, OLD: shuffled(forth)}
    moves = [(what, release) for release, each in rollouts.items() for what in ("check", *each)]
    times = sorted(round(chance.uniform(0.5, SECONDS), 1) for _ in moves)
    return [Move(time, *move) for time, move in zip(times, moves, strict=True)]


def plan_deployment(chance: Random, plan: Plan) -> Deployment:
    """Make a deployment for a day."""
    changes, tasks = zip(*(_plan_task(chance, number, plan.has) for number in range(TASKS)), strict=True)
    return Deployment([*changes], [*tasks], _plan_moves(chance, plan.workers), chance.randrange(1000))
