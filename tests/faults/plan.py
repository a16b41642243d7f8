"""Makes a site's day from a seed: which jobs are sent, what operators do, and what breaks.

To add a feature of jobs, add a row to FEATURES. What operators do and what breaks is in the tables of actions.py.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from itertools import product
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from faults.limits import CROWDED, PERMITS, TOKENS, has_cost

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

QUEUES = ("mail", "reports")
NATIVE_QUEUE = "native"
SECONDS = 6.0
"""The time in which a day's steps begin."""
NEXT_WEEK = 7 * 86_400
"""The delay of jobs that stay scheduled until they are cancelled."""
CUSTOMERS = ("acme", "zenith")
DOCUMENTS = ("offer", "invoice", "contract")
"""These and the customers are the keys of limits."""
CHATS = ("chat0", "chat1")
"""The keys of jobs in strict order."""
BROUGHT = {
    "a waiting batch": "digest",
    "change a plan": "sets",
    "line up": "sets",
    "a crowd": "sets native",
    "use up a quota": "sets native",
    "cancel a campaign": "sets",
    "a chat": "strict native",
}
"""The actions whose own jobs need the tasks of features. "sets" stands for a plain task with each set of limits."""
CALL = 8
"""The most jobs in a call of a batch task."""
TENANT = 17
"""Operators act on the jobs with `tenant=17`."""
LOOK_ALIKES = (
    (TENANT, 4),
    (TENANT, {"tenant": 4}),
    (4, TENANT),
    (4, [TENANT]),
    (4, {"tenant": TENANT}),
    (4, f"/documents?tenant={TENANT}"),
    (TENANT * 10, 4),
)
"""The arguments `tenant` and `document` of jobs with the feature "tenant"."""
ID_STARTS = ("0", "id")
"""Of chosen ids, which then sort before or after those that Leveret makes."""

SETUPS = {
    "memory": {"store", "sql"},
    "sqlite": {"processes", "store", "sql", "sqlite"},
    "postgresql": {"processes", "store", "sql", "postgresql", "network"},
    "rabbitmq": {"processes", "rabbitmq", "network"},
    "rabbitmq+store": {"processes", "rabbitmq", "network", "store", "sql"},
    "rabbitmq+redis": {"processes", "rabbitmq", "network", "store"},
}
"""What each set-up has. Features and actions name what they need.

"store" stands for results by id and idempotency keys. "sql" adds steps, children, limits, lists and notes of begins.
"""
STORES = {"rabbitmq+store": ("sqlite", "postgresql"), "rabbitmq+redis": ("redis",)}
NETWORKS = {"loopback": "delay 0 0", "50 ms away": "latency 0.025", "late now and then": "delay 0.05 0.05"}
"""The command for the proxies between workers and their broker."""


@dataclass
class Job:
    """What is planned for a job. Its handler gets this as a dict, and acts on it."""

    name: str
    features: list[str]
    options: dict[str, Any]
    """For `task.options`."""
    seconds: float = 0.0
    fails: int = 0
    """How many attempts raise an exception, until an operator replays the job."""
    children: list[Job] = field(default_factory=list)
    tokens: int = 1
    """Its cost."""
    spoils: bool = False
    """Whether its failure is that of its whole call."""
    look_alike: int = 0
    """Its place in LOOK_ALIKES."""
    by_keywords: bool = False
    """Whether these arguments are sent with their names."""


class Feature(NamedTuple):
    """Something that the jobs of a send can have. application.py acts on the names that are not options of the send."""

    chance: float
    """That a send has it, on a day that has it."""
    options: Callable[[Random, str], dict[str, Any]] = lambda _chance, _name: {}
    """Returns options for the send. It gets the name of the job, or that of the first job of a `send_many`."""
    needs: str = ""
    """What the set-up must have."""
    excludes: str = ""
    """The features, further up in the table, that it cannot be combined with."""
    most: int = 300
    """Jobs in a send."""
    days: float = 0.7
    """The share of days that have it. Days that lack some features reach states that others do not."""
    requires: str = ""
    """The feature, further up in the table, without which it makes no sense."""


def keys_of_limits(chance: Random) -> dict[str, str]:
    """Return the headers of a limited job."""
    return {"customer": chance.choices(CUSTOMERS, (3, 1))[0], "document": chance.choice(DOCUMENTS)}


_WORKFLOW = "steps undo children sleep receive catch"
_FRAMEWORKS = "celery chain django"
_OTHER_TASKS = f"{_FRAMEWORKS} native"
FEATURES = {
    "send_many": Feature(0.55, days=1),
    "threads": Feature(0.5, excludes="send_many", most=60),
    "celery": Feature(0.15, needs="store", excludes="send_many", most=30, days=0.3),
    "chain": Feature(0.15, needs="sql", excludes="send_many celery", most=4, days=0.3),
    "django": Feature(0.25, needs="store processes", excludes="send_many celery chain", most=20, days=0.15),
    "native": Feature(0.2, needs="processes", excludes=_FRAMEWORKS, days=0.4),
    "order": Feature(
        0.2, lambda chance, _: {"queue": QUEUES[0], "key": chance.randrange(3)}, "", _OTHER_TASKS, 40, days=0.25
    ),
    "strict": Feature(0.45, lambda chance, _: {"key": chance.choice(CHATS)}, "sql", f"{_FRAMEWORKS} order", 10, 0.5),
    "limit": Feature(
        0.5,
        lambda chance, _: {"queue": QUEUES[0], "headers": keys_of_limits(chance)},
        "sql",
        f"{_FRAMEWORKS} order",
        30,
        days=0.5,
    ),
    "steps": Feature(0.2, needs="sql", excludes=_OTHER_TASKS, most=20),
    "undo": Feature(0.15, needs="sql", excludes=_OTHER_TASKS, most=20),
    "children": Feature(0.2, needs="sql", excludes=f"{_OTHER_TASKS} order", most=6),
    "sleep": Feature(0.12, needs="sql", excludes=f"{_OTHER_TASKS} order", most=20),  # also uses job.timeout
    "receive": Feature(0.12, needs="sql", excludes=f"{_OTHER_TASKS} order", most=10),
    "catch": Feature(0.35, needs="sql", excludes=f"{_OTHER_TASKS} order", most=20, days=0.5),  # with catch_cancel
    "coroutine": Feature(0.15, excludes=f"{_OTHER_TASKS} {_WORKFLOW}", days=0.4),
    "ended": Feature(0.4, excludes=_OTHER_TASKS),
    "payment": Feature(0.4, excludes=_OTHER_TASKS),  # its task has max_crashes=1
    "max_crashes": Feature(0.2, lambda *_: {"max_crashes": 1}, excludes="celery chain django payment"),
    "lasting": Feature(0.3, needs="sql", excludes="native", requires="limit"),
    **{
        name: Feature(0.35, needs="sql", excludes=" ".join(CROWDED), requires="limit")
        for name in CROWDED
        if name != "lasting"
    },
    "batch": Feature(0.4, excludes=f"{_OTHER_TASKS} {_WORKFLOW} order strict payment max_crashes", days=0.5),
    "priority": Feature(
        0.3, lambda chance, _: {"priority": chance.choice(("high", "low"))}, excludes="celery chain django order strict"
    ),
    "idempotency_key": Feature(
        0.3, lambda _, name: {"idempotency_key": name}, "store", "send_many celery chain django"
    ),
    "unique_until": Feature(
        0.3,
        lambda _, name: {"unique_until": "end", "idempotency_key": name},
        "store",
        "send_many celery chain django idempotency_key",
    ),
    "id": Feature(
        0.3, lambda chance, name: {"id": f"{chance.choice(ID_STARTS)}-{name}"}, "store", "send_many celery chain django"
    ),
    "replace": Feature(  # an earlier send with the key must not run
        0.4,
        lambda _, name: {"unique_until": "start", "idempotency_key": name, "replace": True},
        "sql",
        f"send_many {_OTHER_TASKS} order strict idempotency_key unique_until id",
        most=20,
    ),
    "delay": Feature(
        0.2, lambda chance, _: {"delay": chance.uniform(0.05, 1.5)}, excludes="celery chain django strict"
    ),
    "next_week": Feature(0.1, lambda *_: {"delay": NEXT_WEEK}, excludes="celery chain django strict delay", days=0.3),
    "expiry": Feature(
        0.15, lambda chance, _: {"expires": chance.uniform(0.01, 2)}, excludes="celery chain django delay next_week"
    ),
    "retries": Feature(0.4, lambda chance, _: {"max_retries": chance.randrange(3)}, excludes="celery chain django"),
    "failures": Feature(0.45, excludes="chain", days=0.9),
    "ignore_result": Feature(0.2, lambda *_: {"ignore_result": True}, excludes="celery chain django receive"),
    "large": Feature(0.25, excludes="native", most=4, days=0.4),  # its argument, its children's, and a step
    "tenant": Feature(0.4, excludes=f"send_many {_OTHER_TASKS} batch", days=0.5),
    "transaction": Feature(0.3, needs="postgresql", excludes="threads celery chain django replace"),
}
RETRIES = 3
"""Of jobs that have no option for it."""


class Step(NamedTuple):
    """Something that happens in a day."""

    time: float
    action: str
    """ "send", or a name in the tables of actions.py."""
    seed: int
    """For what the action chooses when it happens."""
    jobs: tuple[Job, ...] = ()


class Odds(NamedTuple):
    """When a day has an action."""

    weight: float
    needs: str = ""
    """What the set-up must have."""
    once: bool = False


@dataclass
class Plan:
    """A day."""

    setup: str
    store: str
    """Of RabbitMQ: one of STORES, or empty."""
    network: str
    workers: int
    threads: int
    features: list[str]
    steps: list[Step]

    @property
    def has(self) -> set[str]:
        """What its set-up has."""
        return SETUPS[self.setup]

    @property
    def actions(self) -> set[str]:
        """The names of what happens."""
        return {step.action for step in self.steps}

    @property
    def declared(self) -> list[str]:
        """The features for which its application has tasks."""
        brought = [name for action, names in BROUGHT.items() if action in self.actions for name in names.split()]
        return self.features + [name for name in brought if name != "native" or "processes" in self.has]


def _features(chance: Random, of_day: Iterable[str]) -> list[str]:
    chosen: list[str] = []
    for name in of_day:
        feature = FEATURES[name]
        fits = {*feature.requires.split()} <= {*chosen} and not {*feature.excludes.split()} & {*chosen}
        if chance.random() > 1 - feature.chance and fits:
            chosen.append(name)
    return chosen


def _times(chance: Random, count: int, work: float) -> list[float]:
    """Return seconds with a long tail, and perhaps a slow spell. Their sum is at most `work`."""
    spell = chance.randrange(count)
    slow = range(spell, spell + chance.choice((0, count // 3)))
    usual = chance.choice((0.0, 0.002, 0.01, 0.2))
    times = [0.4 if n in slow else min(usual / (1.001 - chance.random()) ** 0.7, 2.5) for n in range(count)]
    shorter = min(1, work / (sum(times) or 1))
    return [round(seconds * shorter, 4) for seconds in times]


def plan_send(chance: Random, name: str, plan: Plan, work: float, wanted: Iterable[str] = ()) -> tuple[Job, ...]:
    """Plan the jobs of one send, with the `wanted` features and others. They take at most `work` seconds."""
    features = list(dict.fromkeys([*_features(chance, plan.features), *wanted]))
    sizes = (3, 20, 60, 300) if "send_many" in features else (1, 3, 10, 40)
    count = min(chance.choice(sizes[: 4 if "processes" in plan.has else 2]), *(FEATURES[f].most for f in features), 300)
    side_by_side = 1 if {"order", "strict"} & {*features} else PERMITS if "limit" in features else plan.threads
    queue, seed = chance.choice(QUEUES), chance.randrange(1000)
    jobs = []
    for number, seconds in enumerate(_times(chance, count, work * side_by_side)):
        job = Job(f"{name}-{number}", features, {"queue": queue, "max_retries": RETRIES}, seconds)
        for feature in features:
            job.options |= FEATURES[feature].options(Random(seed), job.name)
        if "native" in features:
            job.options["queue"] = NATIVE_QUEUE
        if "failures" in features and chance.random() > 1 - max(0.05, min(0.5, 4 / count)):
            job.fails = chance.choice((1, 1, 2, RETRIES + 1))
            job.spoils = "batch" in features and chance.random() > 0.4
        if has_cost(features):
            job.tokens = chance.choice((0, 1, 2, 5, TOKENS))
        if "tenant" in features:
            job.look_alike, job.by_keywords = chance.randrange(len(LOOK_ALIKES)), chance.random() < 0.3
        if "children" in features or "chain" in features:
            job.children = _children(chance, job)
        jobs.append(job)
    return tuple(jobs)


def plan_targets(chance: Random, name: str, plan: Plan, *wanted: str) -> tuple[Job, ...]:
    """Plan a few jobs for an aimed kill. They have no feature that would keep them from starting soon."""
    prompt = {"send_many", "strict", "limit", "steps", "ended", "payment", "max_crashes", "priority", "ignore_result"}
    prompt |= {*CROWDED} - {"lasting"}
    jobs = plan_send(chance, name, replace(plan, features=[f for f in plan.features if f in prompt]), 0.3, wanted)[:6]
    for job in jobs:
        job.options |= {"key": name} if "strict" in job.features else {}
    return jobs


def plan_batch(chance: Random, name: str, plan: Plan, seconds: float) -> tuple[Job, ...]:
    """Plan one message of quick jobs, and a last job that takes `seconds`."""
    features = ["send_many", *_features(chance, (f for f in plan.features if f in {"steps", "ended", "ignore_result"}))]
    options = {"queue": chance.choice(QUEUES), "max_retries": RETRIES, "ignore_result": "ignore_result" in features}
    times = [*chance.choices((0.0, 0.0, 0.03), k=10), seconds]
    return tuple(Job(f"{name}-{number}", features, options, each) for number, each in enumerate(times))


def plan_look_alikes(chance: Random, name: str, fails: int = 0, **options: Any) -> list[Job]:
    """Plan a job for each of LOOK_ALIKES, with and without the names of its arguments."""
    options = {"queue": chance.choice(QUEUES), "max_retries": 0, **options}
    kinds = product(range(len(LOOK_ALIKES)), (False, True))
    return [
        Job(f"{name}-{number}", ["tenant"], options, fails=fails, look_alike=place, by_keywords=by_keywords)
        for number, (place, by_keywords) in enumerate(kinds)
    ]


def plan_parents(name: str, queue: str) -> list[Job]:
    """Plan workflows whose children wait in the same queue, with ids that sort before and after theirs."""
    options = {"queue": queue, "max_retries": RETRIES}
    parents = [
        Job(f"{name}-{n}", ["children", "id"], options | {"id": f"{ID_STARTS[n % 2]}-{name}-{n}"}) for n in range(6)
    ]
    for parent in parents:
        parent.children = [Job(f"{parent.name}.0", ["child"], options | {"delay": 5})]
    return parents


def _children(chance: Random, parent: Job) -> list[Job]:
    if "chain" in parent.features:
        return [Job(f"{parent.name}.0", ["link"], parent.options, parent.seconds)]
    options = {"queue": chance.choice(QUEUES), "max_retries": 1}
    features = ["child", *(name for name in ("ended", "payment") if name in parent.features)]
    children = [
        Job(f"{parent.name}.{n}", features, options, parent.seconds / 4, chance.choice((0, 0, 0, 1, 2)))
        for n in range(chance.randint(1, 4))
    ]
    if len(children) > 2:
        children[2].options = options | {"delay": 2}  # so that operators meet children that wait
    return children


def _actions(chance: Random, table: Mapping[str, Odds], has: set[str], count: int) -> list[str]:
    possible = {name: odds for name, odds in table.items() if {*odds.needs.split()} <= has}
    chosen: list[str] = []
    for name in chance.choices([*possible], [odds.weight for odds in possible.values()], k=count):
        if not (possible[name].once and any(possible[each].once for each in chosen)):
            chosen.append(name)
    return chosen


def make_plan(chance: Random, setup: str, operators: Mapping[str, Odds], faults: Mapping[str, Odds]) -> Plan:
    """Make a day. It has faults unless `faults` is empty."""
    has = SETUPS[setup]
    plan = Plan(
        setup=setup,
        store=chance.choice(STORES[setup]) if setup in STORES else "",
        network=chance.choice([*NETWORKS]) if "network" in has else "loopback",
        workers=chance.choice((1, 1, 2, 3)),
        threads=chance.choice((1, 2, 4, 4)),
        features=[
            name for name, each in FEATURES.items() if {*each.needs.split()} <= has and chance.random() >= 1 - each.days
        ],
        steps=[],
    )

    def add(earliest: float, latest: float, action: str, jobs: tuple[Job, ...] = ()) -> None:
        plan.steps.append(Step(round(chance.uniform(earliest, latest), 1), action, chance.randrange(1000), jobs))

    if "receive" in plan.features:  # ahead of the backlog, so that it is parked before it is told
        asks = Job("asks-0", ["receive"], {"queue": QUEUES[0], "max_retries": RETRIES}, 0)
        plan.steps.append(Step(0, "send", 0, (asks,)))
    if "catch" in plan.features:  # as above, so that it has begun before it is cancelled
        undoes = Job("undoes-0", ["children", "catch"], {"queue": QUEUES[1], "max_retries": RETRIES}, 2)
        undoes.children = _children(chance, undoes)
        plan.steps.append(Step(0, "send", 0, (undoes,)))
        add(0.1, 3, "cancel a workflow")
    add(0, 0, "send", plan_send(chance, "a", plan, SECONDS))  # a backlog that may last all day
    for name in "bcdefghijk"[: chance.randint(2, 10)]:
        add(0, SECONDS - 1, "send", plan_send(chance, name, plan, 0.8))
    for action in _actions(chance, operators, has, chance.randint(1, 9)):
        add(0.1, SECONDS, action)
    for action in _actions(chance, faults, has, chance.choice((1, 2, 3, 5))) if faults else ():
        add(1, SECONDS, action)
    plan.steps.sort(key=lambda step: step.time)
    plan.features = [name for name in plan.features if any(name in job.features for s in plan.steps for job in s.jobs)]
    return plan
