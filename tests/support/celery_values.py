"""Sends generated values with Celery and with leveret.celery: `python -m support.celery_values SEED COUNT`.

A value that Leveret's own tasks take must arrive as it does there. Others must arrive as in Celery, or be refused by
both. It is a program, because Celery, kombu's types and Django's settings stay in a process.
"""

from __future__ import annotations

import dataclasses
import datetime as dt
import enum
import random
import sys
import threading
from collections import Counter, OrderedDict, defaultdict, namedtuple
from decimal import Decimal
from uuid import UUID
from zoneinfo import ZoneInfo

import celery
from django.conf import settings
from django.http import QueryDict
from django.utils.functional import SimpleLazyObject, lazy, lazystr
from django.utils.safestring import SafeString
from kombu.exceptions import EncodeError
from kombu.utils.json import register_type
from leveret.celery import Celery, chord
from leveret.testing import Engine
from werkzeug.datastructures import MultiDict

from support.sent_values import exactly


class Money:
    def __init__(self, cents):
        self.cents, self.lock = cents, threading.Lock()

    def __repr__(self):
        return f"Money({self.cents!r})"


class WithJson(Money):
    def __json__(self):
        return self.cents


class Size(enum.IntEnum):
    SMALL = 1


@dataclasses.dataclass
class Point:
    x: int


def derived(base, *args):
    return type("Derived", (base,), {})(*args)


settings.configure()
register_type(Money, "money", lambda money: money.cents, Money)
register_type(range, None, list)
ODD = [float("nan"), float("-inf"), 2**70, "\ud800", SafeString("safe"), Size.SMALL, enum.StrEnum("Local", "red").red]
KEYS = ["a", "b", "1", "null", 1, 1.5, True, None, *ODD]
LEAVES = [
    *KEYS,
    *(b"text", b"\xff", Decimal("1.50"), Decimal("NaN"), UUID(int=7), dt.date(2026, 1, 2), dt.time(3, 4)),
    *(dt.datetime(2026, 1, 2, tzinfo=zone) for zone in (None, dt.UTC, ZoneInfo("Europe/Berlin"))),
    *(derived(dt.datetime, 2026, 1, 2), derived(dt.date, 2026, 1, 2), derived(dt.time, 3), derived(Decimal, "2.0")),
    *(derived(UUID, "1" * 32), derived(bytes, b"b"), derived(float, 0.5), lazystr("lazy"), lazy(lambda: 3, int)()),
    *(QueryDict("a=1"), QueryDict("a=1&b=2&b=3"), MultiDict([("b", 2), ("b", 3)]), Counter(["a", None])),
    *(SimpleLazyObject(lambda: UUID(int=8)), Money(Decimal(5)), range(2), Point(1), {1}, object()),
]
CONTAINERS = [
    lambda _, parts: parts,
    lambda _, parts: tuple(parts),
    lambda _, parts: namedtuple("Row", list("abc"[: len(parts)]))(*parts),  # noqa: PYI024 - as Django makes rows
    lambda _, parts: WithJson(parts),
    lambda keys, parts: dict(zip(keys, parts, strict=True)),
    lambda keys, parts: OrderedDict(zip(keys, parts, strict=True)),
    lambda keys, parts: defaultdict(list, zip(keys, parts, strict=True)),
]


def generated(chance, depth):
    if depth == 0:
        return chance.choice(LEAVES)
    parts = [generated(chance, chance.randrange(depth)) for _ in range(chance.randint(1, 3))]
    return chance.choice(CONTAINERS)(chance.choices(KEYS, k=len(parts)), parts)


judge = celery.Celery("judge", broker="memory://")
app = Celery("shop", broker="memory://values", backend="rpc://")
values, seen = [], []


@app.leveret.task(queue="celery")
def own(value):
    seen.append(value)


@app.leveret.task(queue="celery", max_retries=0)
def own_result(number):
    return values[number]


@app.task
def note(value):
    seen.append(value)
    return value


@app.task
def note_first(results):
    seen.append(results[0])


@app.task
def make(number):
    return values[number]


@app.task(bind=True)
def again(self, number, **more):
    if not more:
        self.retry(kwargs={"value": values[number]}, countdown=0)
    seen.append(more["value"])


def by_celery(args, kwargs):
    """Return the arguments that Celery's worker reads from its message."""
    with judge.connection() as connection, connection.SimpleQueue("celery", no_ack=True) as queue:
        judge.send_task("note", args, kwargs)
        return queue.get_nowait().decode()


def compare(engine, number, value):
    """Send a value in each way. Return whose form it had to have."""
    try:
        own.send(value)
        engine.run_until_idle()
        whose, expected = "leveret", seen.pop()
    except TypeError, ValueError:
        try:
            whose, expected = "celery", by_celery([value], {})[0][0]
        except EncodeError:
            try:
                note.delay(value)
            except TypeError, ValueError:
                return "refused"
            raise
    sent = note.delay(value)
    note.delay(value=value)
    again.delay(number)
    (note.s(value) | note.s() | note.si(value))()
    chord([note.s(value) | note.s()], note_first.s())()
    made, made_by_own = make.delay(number), own_result.send(number)
    engine.run_until_idle()
    assert exactly([*seen, sent.get(), *sent.args]) == exactly([expected] * 11), (value, expected, seen)
    expected = made_by_own.result() if made_by_own.state() == "succeeded" else expected
    assert exactly(made.get()) == exactly(expected), (value, expected)
    seen.clear()
    return whose


def main(seed, count):
    chance = random.Random(seed)  # noqa: S311 - the seed must repeat the values
    values.extend([*LEAVES, *({key: 1} for key in KEYS), *(generated(chance, 3) for _ in range(count))])
    with Engine(app.broker.load()) as engine:
        kinds = Counter(compare(engine, number, value) for number, value in enumerate(values))
        note.apply_async(kwargs=(form := QueryDict("value=1&value=2")))
        engine.run_until_idle()
    assert seen == [by_celery([], form)[1]["value"]]
    app.conf.task_always_eager = True
    assert repr(note.delay([Money(1), WithJson(2)]).get()) == "[Money(1), 2]"
    assert kinds.keys() == {"celery", "leveret", "refused"}
    return kinds


if __name__ == "__main__":
    sys.stdout.write(f"{main(*map(int, sys.argv[1:]))}\n")
