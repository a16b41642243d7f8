"""What operators do with limits and strict order. gate_rules.py has the checks."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import leveret

from faults.gate_rules import LEVELS, served
from faults.ledger import ANSWERED
from faults.limits import CROWDED, LIMITS, ONLY_PYTHON, QUOTA, TOKENS, limits_of
from faults.plan import CHATS, CUSTOMERS, NATIVE_QUEUE, QUEUES, RETRIES, Job, keys_of_limits

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from faults.day import Day
    from faults.lives import Life

LOOKS = 50
"""How often an operator looks for a state before giving up. The queue may be paused, or the jobs cancelled."""
NUMBERS = {
    "permits": (1, 1, 3),
    "tokens": (4, 2 * TOKENS),
    "rate": (TOKENS - 1, 9 * TOKENS),
    "machines": (1, 5),
    "calls": (2, 9),
}
"""Those that operators set at any time."""


def _set(day: Day, limit: str, most: int | None, key: str | None = None) -> None:
    """Set a number, or reset it with None."""
    since, declared = time.monotonic(), LIMITS[limit]
    if most is None:
        day.app.reset_limit(declared.name, key=key, per=declared.per)
    else:
        day.app.set_limit(declared.name, most, key=key, per=declared.per)
    day.ledger.note("set", limit=limit, key=key, most=most, since=since)


def set_numbers(day: Day, chance: Random) -> None:
    """Change the limits of the day's jobs a few times."""

    def change() -> None:
        declared = {limit for task in day.app.tasks if "work" in task for limit in limits_of(task.split("-"))}
        for limit in sorted(declared & {*NUMBERS}):
            key = chance.choice((None, *CUSTOMERS)) if LIMITS[limit].header else None
            _set(day, limit, chance.choice((None, *NUMBERS[limit])), key)

    for seconds in (0, chance.uniform(0, 1), chance.uniform(0, 3)):
        day.later(seconds, change)


def _when(day: Day, is_there: Callable[[], object], do: Callable[[], object], looks: int = LOOKS) -> None:
    """Do something once a state is reached, while the day goes on."""
    if is_there():
        do()
    elif looks:
        day.later(0.2, lambda: _when(day, is_there, do, looks - 1))


def _seated(day: Day, customer: str, *features: str, priority: str = "normal") -> Job:
    options = {"queue": QUEUES[0], "max_retries": RETRIES, "headers": {"customer": customer}, "priority": priority}
    return Job(day.new_name(), ["limit", "seat", *features], options)


def _look(day: Day, customer: str) -> tuple[int, int]:
    """Note and return how many jobs of a customer have a seat, and how many wait for one."""
    for each in day.app.limits("seats"):
        if each.key == customer:
            day.ledger.note("seats", key=customer, most=each.most, running=each.running, waiting=each.waiting)
            return each.running, each.waiting
    return 0, 0


def change_plan(day: Day, chance: Random) -> None:
    """Raise, lower and reset the number of a customer with a backlog, whose jobs keep their seats until told."""
    customer = day.new_name()
    sent = day.send([_seated(day, customer, "receive") for _ in range(10)])
    changes = [(4, customer), (1, customer), (None, customer), (3, None), (None, None)]
    chance.shuffle(changes)

    def change() -> None:
        _look(day, customer)
        _set(day, "seats", *changes.pop())
        _look(day, customer)
        day.tell([sent[len(changes)]])
        if changes:
            day.later(0.3, change)

    _when(day, lambda: _look(day, customer)[1], change)


def line_up(day: Day, chance: Random) -> None:
    """Park jobs of all priorities behind one that has their customer's only seat. Then let that one end."""
    customer = day.new_name()
    levels = ["high"] * 12 + ["normal"] * 4 + ["low"] * 4
    jobs = [_seated(day, customer, priority=level) for level in chance.sample(levels, len(levels))]
    _set(day, "seats", 1, customer)
    first = day.send([_seated(day, customer, "receive")])

    def let_go() -> None:
        day.ledger.note("lined up", jobs=[job.name for job in jobs])
        day.tell(first)

    def send() -> None:
        day.send(jobs)
        _when(day, lambda: _look(day, customer) == (1, len(jobs)), let_go)

    _when(day, lambda: _look(day, customer)[0], send)


def _limited(day: Day, chance: Random, kind: str, headers: dict[str, str], **fields: Any) -> Job:
    """Plan a job with one of SETS, or with "limit" alone, in any language, queue and priority."""
    is_native = "native" in day.plan.declared and kind not in ONLY_PYTHON and chance.random() < 0.4
    queue = NATIVE_QUEUE if is_native else chance.choice(QUEUES)
    options = {"queue": queue, "max_retries": RETRIES, "headers": headers, "priority": chance.choice(LEVELS)}
    return Job(day.new_name(), sorted({"limit", kind, *["native"] * is_native}), options, **fields)


def crowd(day: Day, chance: Random) -> None:
    """Send jobs with one, two and three limits that compete for the same permits. Perhaps change the numbers."""
    kinds = chance.sample(("limit", "call", *CROWDED), 4)
    for kind in chance.choices(kinds, k=24):
        seconds, fails = chance.choice((0, 0.05, 0.2)), chance.choice((0, 0, 0, 1))
        tokens = chance.choice((0, 1, 5, 7, TOKENS))
        day.send([_limited(day, chance, kind, keys_of_limits(chance), seconds=seconds, fails=fails, tokens=tokens)])
    if chance.random() < 0.5:
        set_numbers(day, chance)


def _expect(day: Day, jobs: list[Job], least: int, why: str) -> None:
    names = [job.name for job in jobs]
    day.wait_for(lambda story: served(story, names) >= least)
    day.ledger.note("expected", jobs=names, least=least, why=why)


def use_up_quota(day: Day, chance: Random) -> None:
    """Let jobs with two limits wait all day for their quota. Jobs that share only their other limit must run."""
    customer, (kind, other) = day.new_name(), chance.choice((("import", "limit"), ("export", "call")))
    backlog = [_limited(day, chance, kind, {"customer": customer}) for _ in range(12)]
    sent = [each for job in backlog for each in day.send([job])]

    def end() -> None:
        _expect(day, backlog, QUOTA, "its quota is not used up")
        free = [_limited(day, chance, other, {"customer": customer}) for _ in range(3)]
        free.append(_limited(day, chance, kind, {"customer": day.new_name()}))
        for job in free:
            day.send([job])
        _expect(day, free, len(free), "it does not need the quota that is used up")
        _set(day, "quota", most := QUOTA + chance.randint(1, 5), customer)
        _expect(day, backlog, most, "its quota was raised")
        day.cancel(sent) if chance.random() < 0.5 else _set(day, "quota", 100, customer)

    day.evening.append(end)


def cancel_campaign(day: Day, chance: Random) -> None:
    """Cancel a parent of which one child has the only seat, and keeps it. None of the others may get that seat.

    Each child is a group of its own, so that few children are enough for a cancellation in several parts.
    """
    customer, kind, first = day.new_name(), chance.choice(("seat", "lasting")), chance.randrange(3, 7)
    options = {"queue": chance.choice(QUEUES), "max_retries": RETRIES, "priority": "high"}
    parent = Job(customer, ["children", "campaign"], options)
    for number in range(10):
        own = {"headers": {"customer": customer}} | ({} if number == first else {"delay": 0.3})
        parent.children.append(Job(f"{customer}.{number}", ["child", "limit", kind, "letter"], options | own))
    _set(day, "seats", 1, customer)
    sent = day.send([parent])

    def begun() -> list[Life]:
        return [life for name, life in day.story().lives.items() if name.startswith(f"{customer}.") and life.runs]

    def all_wait() -> bool:
        seats = [(each.running, each.waiting) for each in day.app.limits("seats") if each.key == customer]
        if seats != [(1, len(parent.children) - 1)]:
            return False
        return [day.app.job(life.entries["began"][0].id).state() for life in begun()] == ["parked"]

    def cancel() -> None:
        day.ledger.note("held back", jobs=sorted({job.name for job in parent.children} - {e.name for e in begun()}))
        day.cancel(sent)

    def answer() -> None:
        """End the children if they were never seen waiting, or the broker has lost the cancellation."""
        (day.folder / ANSWERED).touch()
        for began in (each for life in begun() for each in life.entries["began"]):
            with suppress(leveret.NotFound):
                day.app.job(began.id).tell("go", 0)

    _when(day, all_wait, cancel)
    day.evening.append(answer)


def chat(day: Day, chance: Random) -> None:
    """Send jobs in strict order that are retried, die or sleep, behind one that is large and so may be seen late.

    Or send them to a C++ task, where they are only retried or die.
    """
    is_native = "native" in day.plan.declared and chance.random() < 0.4
    queue = NATIVE_QUEUE if is_native else chance.choice(QUEUES)
    options = {"queue": queue, "max_retries": 1, "key": chance.choice(CHATS)}
    for features, fails in ((["large"], 0), ([], 1), ([], 2), (["large"], 1), (["sleep"], 0), ([], 0)):
        day.send([Job(day.new_name(), ["strict", *(["native"] if is_native else features)], options, fails=fails)])
    day.evening.append(lambda: _pass_other_key(day, chance))


def _pass_other_key(day: Day, chance: Random) -> None:
    """Let the first job of a key wait for a value until the later jobs of another key have run."""
    stuck, free = ({"queue": queue, "max_retries": 1, "key": day.new_name()} for queue in [chance.choice(QUEUES)] * 2)
    sent = day.send([Job(day.new_name(), ["strict", "receive"], stuck) for _ in range(2)])
    day.send(jobs := [Job(day.new_name(), ["strict"], free) for _ in range(2)])
    _expect(day, jobs, len(jobs), "only jobs of another key are before it")
    day.tell(sent)
