"""What operators do with limits and strict order. gate_rules.py has the checks."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from faults.plan import CHATS, CUSTOMERS, QUEUES, RETRIES, TOKENS, Job

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from faults.day import Day

LOOKS = 50
"""How often an operator looks for a state before giving up. The queue may be paused, or the jobs cancelled."""


def _set(day: Day, limit: str, most: int | None, key: str | None = None, **which: Any) -> None:
    """Set a number, or reset it with None."""
    since = time.monotonic()
    if most is None:
        day.app.reset_limit(limit, key=key, **which)
    else:
        day.app.set_limit(limit, most, key=key, **which)
    day.ledger.note("set", limit="rate" if which.get("per") else limit, key=key, most=most, since=since)


def set_numbers(day: Day, chance: Random) -> None:
    """Change the limits of the day's jobs a few times."""

    def change() -> None:
        if "limit" in day.plan.features:
            _set(day, "permits", chance.choice((None, 1, 1, 3)), chance.choice((None, *CUSTOMERS)))
        if "cost" in day.plan.features:
            _set(day, "tokens", chance.choice((None, 4, 2 * TOKENS)), per=None)
            _set(day, "tokens", chance.choice((None, TOKENS - 1, 9 * TOKENS)), per=0.1)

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


def chat(day: Day, chance: Random) -> None:
    """Send jobs in strict order that are retried, die or sleep, behind one that is large and so may be seen late."""
    options = {"queue": chance.choice(QUEUES), "max_retries": 1, "key": chance.choice(CHATS)}
    for features, fails in ((["large"], 0), ([], 1), ([], 2), (["large"], 1), (["sleep"], 0), ([], 0)):
        day.send([Job(day.new_name(), ["strict", *features], options, fails=fails)])
