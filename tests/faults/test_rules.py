"""The checker of the model test notices each broken rule in a small ledger, and names each known exception."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Self

import pytest
from support.paths import ROOT

from faults.actions import ACTIONS, FAULTS
from faults.day import report
from faults.ledger import LEDGER, Entry, Ledger
from faults.lives import REWIND, Story
from faults.model import REAL_SETUPS, plan_for
from faults.plan import FEATURES, NETWORKS, NEXT_WEEK, SETUPS
from faults.progress import PULSE
from faults.rules import COUNTED, EXCEPTIONS, RULES, judge

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path


class Book:
    """Writes a ledger. Each entry comes a tenth of a second after the one before, and is of the job sent last."""

    def __init__(self, setup: str = "sqlite") -> None:
        self.entries = [Entry(time=0.0, what="day", job="", has=SETUPS[setup], threads=1, slack=0)]
        self.now = 0.0
        self._job = ""
        self._runs: list[str] = []

    def note(self, what: str, job: str | None = None, **fields: Any) -> Self:
        self.now += 0.1
        self.entries.append(Entry(time=self.now, what=what, job=self._job if job is None else job, **fields))
        return self

    def later(self) -> Self:
        self.now += 60
        return self

    def send(self, *features: str, job: str = "a", **options: Any) -> Self:
        self._job = job
        options = {"queue": "q", "max_retries": 1, **options}
        return self.note("sending", features=features, options=options, children=[f"{job}.0"]).note("sent")

    def begin(self, attempt: int = 0, worker: int = 1, id_: str = "1") -> Self:
        self._runs.append(str(self.now))
        return self.note("began", run=self._runs[-1], attempt=attempt, worker=worker, process=worker, id=id_)

    def leave(self, how: str = "returned") -> Self:
        return self.note("left", run=self._runs.pop(), how=how)

    def run(self, how: str = "returned", attempt: int = 0) -> Self:
        return self.begin(attempt).leave(how)

    def call(self, how: str = "raised", attempt: int = 1) -> Self:
        """Run the job with two others, which share its failure."""
        self.begin(attempt).leave(how)
        self.entries[-2].others, self.entries[-1].shared = 2, how == "raised"
        return self

    def step(self, value: str, *, runs: bool = True) -> Self:
        if runs:
            self.note("effect", run=self._runs[-1], step="pay")
        return self.note("kept", run=self._runs[-1], step="pay", value=value)

    def effect(self, step: str, job: str = "a") -> Self:
        self._job = job
        return self.note("effect", run=self._runs[-1], step=step)

    def cancelled_workflow(self) -> Self:
        return self.send("catch").begin().effect("reserve").leave("waits").do("cancel")

    def parked_parent(self) -> Self:
        return self.send("children").run("waits").send(job="a.0").later()

    def saw(self, state: str, by: str = "sender") -> Self:
        return self.note("saw", by=by, state=state)

    def fault(self, kind: str = "kill", name: str = "", **fields: Any) -> Self:
        return self.note("fault", "", name=name, kind=kind, since=self.now + 0.05, **fields)

    def pulses(self, seconds: float, *paused: str, late: float = 0, healthy: tuple[int, ...] = (2,)) -> Self:
        """Let time pass beside healthy workers, on a machine that makes each pulse `late`."""
        for _ in range(round(seconds / (PULSE + late))):
            since, self.now = self.now + 0.001, self.now + PULSE + late - 0.1
            self.note("pulse", "", since=since, healthy=[[each] for each in healthy], paused=paused)
        return self

    def cut_off(self, notice: float = 0) -> Self:
        return self.note("cut off", "", worker=1, part="store", notice=notice)

    def overtaken(self) -> Self:
        return self.send("long").send("long", job="b").begin(worker=2).pulses(11)

    def do(self, action: str, **fields: Any) -> Self:
        fields = fields or {"jobs": [self._job]}
        return self.note("did", "", action=action, **fields).note("done", "", action=action, **fields)

    def ask(self, answer: str) -> Self:
        return self.note("asked", since=self.now + 0.05, way="a way", answer=answer, states=[answer])

    def rest(self, *answers: str, last: bool = False, permits: tuple[int, ...] = (), **counts: int) -> Self:
        since = self.now + 0.01
        for answer in answers:
            self.ask(answer)
        counts = dict.fromkeys(COUNTED, 0) | counts
        return self.note("rest", "", since=since, last=last, alive=[1], counts=counts, permits=permits)

    def many(self, count: int, life: Callable[[Book], object], *features: str) -> Self:
        for number in range(count):
            life(self.send(*features, job=f"job-{number}"))
        return self

    def dead_unbegun(self, count: int) -> Self:
        self.many(count, lambda _: None, "payment").fault()
        for number in range(count):
            self.note("saw", f"job-{number}", by="sender", state="dead")
        return self

    def of(self, job: str) -> Self:
        self._job = job
        return self

    def chat(self, *features: str, key: int = 0) -> Self:
        """Send the jobs a and b in strict order."""
        return self.send("strict", *features, key=0).send("strict", *features, job="b", key=key).of("a")

    def chat_from_threads(self) -> Self:
        first, _, second, _ = self.chat("threads").entries[-4:]
        second.time = first.time
        self.entries.sort(key=lambda entry: entry.time)
        return self

    def replayed_chat(self) -> Self:
        return self.chat().run("raised").run("raised", 1).saw("dead").do("replay")

    def number(self, most: int | None, key: str | None = "acme", limit: str = "permits") -> Self:
        return self.note("set", "", limit=limit, key=key, most=most, since=self.now + 0.05)

    def limited(self, jobs: str, *features: str, tokens: int = 1, **keys: str) -> Self:
        for job in jobs:
            self.send("limit", *features, job=job, headers={"customer": "acme"} | keys).entries[-2].tokens = tokens
        return self

    def in_turn(self, jobs: str) -> Self:
        for job in jobs:
            self.of(job).run()
        return self

    def faster(self, times: float) -> Self:
        for entry in self.entries:
            vars(entry).update({name: vars(entry)[name] / times for name in vars(entry).keys() & {"time", "since"}})
        return self

    def expected(self, jobs: str, least: int = 1) -> Self:
        return self.note("expected", "", jobs=[*jobs], least=least, why="")

    def quota(self) -> Self:
        """Let the jobs a and b use it up, while c and d wait."""
        return self.limited("abcd", "import").in_turn("ab")

    def campaign(self) -> Self:
        return self.parked_parent().note("held back", "", jobs=["a.0"]).do("cancel", jobs=["a"])

    def outlasted(self, *features: str) -> Self:
        return self.send(*features, max_retries=0).begin().step("x").fault("outage").leave("raised")

    def together(self, jobs: str) -> Self:
        for job in jobs:
            self.of(job).begin()
        for job in reversed(jobs):
            self.of(job).leave()
        return self

    def seats(self, most: int, running: int) -> Self:
        return self.note("seats", "", key="acme", most=most, running=running, waiting=1)

    def line(self, levels: str) -> Self:
        """Line up jobs, and run them in this order. Each letter is the first of a priority."""
        jobs = {f"job-{n}": {"h": "high", "n": "normal", "l": "low"}[letter] for n, letter in enumerate(levels)}
        for job, level in jobs.items():
            self.send("limit", job=job, priority=level)
        self.note("lined up", "", jobs=[*jobs])
        for job in jobs:
            self.of(job).run()
        return self


GOOD = {
    "a retry": Book().send().run("raised").run(attempt=1).saw("succeeded").rest("succeeded", last=True),
    "one more run after a failed call": Book().send().call(attempt=0).call().run(attempt=2).saw("succeeded"),
    "a wait": Book().send().run("waits").rest("parked", parked=1).run(),
    "a failure after a new step": Book().send().begin().step("x").leave("raised").run("raised").run(attempt=1),
    "a replay": Book().send().run("raised").run("raised", 1).saw("dead").do("replay").run().saw("succeeded"),
    "marked as done": Book().send().run("raised").run("raised", 1).saw("dead").do("mark done").saw("succeeded"),
    "killed while it runs": Book().send().begin().later().fault().run(),
    "killed twice": Book().send().begin().fault().later().begin().fault().run(),
    "killed just after it": Book().send().run().fault().run(),
    "a payment that is killed": Book().send("payment").begin().fault().saw("dead").rest("dead", last=True, dead=1),
    "a payment with retries meets an outage": Book().send("payment").begin().fault("outage").leave("raised").run(),
    "a payment that was about to begin": Book().dead_unbegun(1),
    "a job that kills its worker": Book().send("kills worker").begin().fault("job", "a kills worker").saw("dead"),
    "a job that waits in a worker": Book().send().rest("running", "running", ready_jobs=1),
    "a job that runs": Book().send().begin().rest("running", running_jobs=1),
    "a purge": Book().send().do("purge", queue="q").rest("unknown", last=True),
    "a cancellation": Book().send().do("cancel").saw("cancelled").rest("cancelled", last=True),
    "an undo": Book().cancelled_workflow().begin().effect("release").leave("undone").saw("cancelled"),
    "an undo after the last retry": Book().send("catch").run("raised").run("raised", 1).do("cancel").run("undone"),
    "a parent without its child": Book().parked_parent().do("cancel").saw("cancelled", "parent"),
    "an expiry": Book().send(expires=1).saw("expired"),
    "a death that is seen late": Book().send("payment").fault().note("refused").pulses(60).saw("dead"),
    "a late replay": Book().send(max_retries=0).run("raised").pulses(20).saw("dead").do("replay").run(),
    "a short wait": Book().send().pulses(10).run().pulses(20),
    "a wait on a busy machine": Book().send().pulses(30, late=1).run(),
    "a wait for a busy worker": Book().send(job="b").begin(worker=2).send().pulses(20).run(),
    "a wait in a paused queue": Book().send().pulses(20, "q").run(),
    "a wait for a permit": Book().send("limit").pulses(20).run(),
    "a delay": Book().send(delay=15).pulses(20).run(),
    "a wait after an outage": Book().send().fault("outage").pulses(39).run(),
    "a wait until silence is noticed": Book().send().cut_off(15).pulses(24).run(),
    "the only worker goes on without its store": Book().cut_off().pulses(20, healthy=()).send().run(),
    "a worker has its store again": Book().cut_off().pulses(20).fault("outage", spared=[2]).send().run(),
    "overtaken on RabbitMQ": Book("rabbitmq").overtaken(),
    "repeated after a partial outage": Book().send().run().fault("outage", spared=[2]).begin(worker=2),
    "a turn through a retry": Book().chat().run("raised").run(attempt=1).of("b").run(),
    "a wait for a turn": Book().chat().run("waits").pulses(20).rest(parked=2),
    "a turn after a cancellation": Book().chat().run("waits").do("cancel").of("b").run(),
    "two keys": Book().chat(key=1).together("ba"),
    "sends that overlap": Book().chat_from_threads().of("b").run().of("a").run(),
    "a replay at the end of its key": Book().replayed_chat().of("b").run().of("a").run(),
    "an attempt that is cut off": Book().chat().begin(worker=2).fault("outage").run().of("b").run().of("a").leave(),
    "a raised number": Book().limited("abc").number(3).together("abc"),
    "a key's own number": Book().number(3).number(1, None).limited("abc").together("abc"),
    "permits from before a lowering": Book().limited("ab").number(1).together("ab"),
    "a cost above the number": Book().number(4, None, "tokens").limited("a", "cost", tokens=5).run(),
    "seats from before a lowering": Book().seats(2, 2).number(1, limit="seats").seats(1, 2).seats(1, 2),
    "two customers on three machines": Book()
    .limited("ab", "machine")
    .limited("c", "machine", customer="z")
    .together("abc"),
    "two documents": Book().limited("a", "document", document="x").limited("b", "document").together("ab"),
    "starts in two spans": Book().limited("abcd", "call").in_turn("abcd").faster(5),
    "a raised rate": Book().number(4, limit="calls").limited("abcd", "call").in_turn("abcd").faster(100),
    "a raised quota": Book().quota().number(3, limit="quota").in_turn("c").expected("abcd", 3),
    "another customer's quota": Book().quota().limited("e", "import", customer="z").run().expected("e"),
    "purged before it could start": Book().limited("a").do("purge", queue="q").expected("a"),
    "a hold in a stopping worker": Book().limited("a", "call").note("stops", "", worker=1).run("raised").run(),
    "a cancelled campaign": Book().campaign().saw("cancelled"),
    "a workflow goes on after a long outage": Book().outlasted().run(),
    "a payment is dead after a long outage": Book().outlasted("payment").saw("dead"),
    "priorities": Book().line("hhhhnhhhhlhhhhnnnll"),
}
BROKEN = {
    "twice": (1, Book().send().run().run()),
    "twice before the fault": (1, Book().send().run().run().fault()),
    "a retry too many": (1, Book().send().run("raised").run("raised", 1).run("raised", 2)),
    "a hold is not counted": (1, Book().limited("a", "call").note("stops", "", worker=2).run("raised").run()),
    "a retry too few": (1, Book().send().run("raised").saw("dead")),
    "dead of another's failure in its call": (1, Book().send().call(attempt=0).call().saw("dead")),
    "not alone after a failed call": (1, Book().send().call(attempt=0).call().call("returned", 2)),
    "dead as crashed": (1, Book().send("payment").do("pause", paused="q").saw("dead")),
    "succeeded without a run": (1, Book().send().saw("succeeded")),
    "cancelled by nobody": (1, Book().send().saw("cancelled")),
    "in quarantine": (1, Book().note("quarantine", "", line="moved_to_suspects")),
    "two jobs for a key": (1, Book().send().note("sent again", duplicate=False, ended=False)),
    "repeated long after its end": (2, Book().send().run().later().fault().run()),
    "repeated twice for one fault": (2, Book().send().begin().fault().later().run().later().run()),
    "beside itself": (2, Book("rabbitmq").send().begin().fault("outage").begin().leave().leave()),
    "dead of another's crashes": (2, Book().send().begin().fault("job", "b kills worker").saw("dead")),
    "repeated although Redis knows its end": (2, Book("rabbitmq+redis").send().run().later().fault().run()),
    "runs after its end": (3, Book().send().run().saw("succeeded", "ended").fault().run()),
    "paid and dead": (3, Book("rabbitmq+store").send("payment").run().saw("succeeded").fault().saw("dead")),
    "paid and dead with Redis": (3, Book("rabbitmq+redis").send("payment").run().saw("succeeded").fault().saw("dead")),
    "a replay of a success": (3, Book().send().run().saw("succeeded").do("replay").run()),
    "dead without its store": (
        4,
        Book("rabbitmq+store").send("payment").begin().fault("outage", "store: lost by one worker").leave().saw("dead"),
    ),
    "a payment starts twice": (4, Book("rabbitmq").send("payment").begin().fault().run()),
    "more dead payments than threads": (4, Book("rabbitmq+store").dead_unbegun(2)),
    "dead long after its success": (4, Book().send("payment").run().later().fault().saw("dead")),
    "two answers": (5, Book().send().rest("queued", "running", ready_jobs=1)),
    "an answer against the ledger": (5, Book().send().rest("scheduled", ready_jobs=1)),
    "unknown": (5, Book().send().ask("unknown").run()),
    "not a state": (5, Book().send().ask("replayed")),
    "an error": (5, Book().send().ask("error: no")),
    "unfinished again": (5, Book().send().run().saw("succeeded").ask("running")),
    "known after it was erased": (5, Book().send().run().saw("succeeded").do("erase").rest("succeeded")),
    "vanished in a failover": (5, Book("postgresql").send().fault(REWIND).rest("unknown", ready_jobs=1)),
    "a backlog counts as nothing": (6, Book().send().rest()),
    "cancelled and counted": (6, Book().send().do("cancel").saw("cancelled").rest(ready_jobs=1)),
    "messages are left": (6, Book("rabbitmq").rest(last=True, ready_jobs=1)),
    "parked for good": (7, Book().send().run("waits").rest("parked", last=True)),
    "waits again and again": (7, Book().send().run("waits").run("waits").note("restless", "")),
    "lost": (7, Book("rabbitmq").send().rest("pending", last=True)),
    "a sender waits": (7, Book().send().note("awaits").do("purge", queue="q").rest("unknown", last=True)),
    "not heard of": (7, Book().send("ended").run().rest("succeeded", last=True)),
    "a key is kept": (7, Book().send(unique_until="end").note("sent again", duplicate=True, ended=True)),
    "a permit is kept": (7, Book().rest(last=True, permits=(1,))),
    "a kept step runs again": (8, Book().send().begin().step("x").fault().begin().step("x")),
    "a step has two values": (8, Book().send().begin().step("x").leave("waits").begin().step("y", runs=False)),
    "cancelled without its undo": (8, Book().cancelled_workflow().saw("cancelled")),
    "undone and succeeded": (8, Book().cancelled_workflow().begin().effect("release").leave().saw("succeeded")),
    "an undo beside a child": (8, Book().cancelled_workflow().begin().send(job="a.0").begin().effect("release")),
    "missed by a filter": (3, Book().send().do("cancel", queue="q").later().run()),
    "missed by a tenant's filter": (3, Book().send().do("cancel", jobs=["a"], by_filter=True).later().run()),
    "another tenant's job": (1, Book().send().do("cancel", jobs=["b"], by_filter=True).saw("cancelled")),
    "woken by a filter": (3, Book().parked_parent().do("cancel", queue="q").saw("cancelled", "parent")),
    "a replay beside a later job": (1, Book().send(max_retries=0).run("raised").do("replay in vain").run()),
    "a child is sent twice": (8, Book().send().begin().fault().begin(id_="2")),
    "repeated for another worker's outage": (1, Book().send().run().fault("outage", spared=[1]).run()),
    "waits beside an idle worker": (9, Book().send().pulses(11, "another queue").run()),
    "waits on a busy machine too": (9, Book().send().pulses(60, late=1)),
    "waits for its death": (9, Book().send("payment").fault().pulses(60).note("refused").saw("dead")),
    "a retry waits": (9, Book().send().run("raised").pulses(11).run(attempt=1)),
    "waits long after an outage": (9, Book().send().fault("outage").pulses(41).run()),
    "waits through a partial outage": (
        9,
        Book().send().pulses(11).note("fault", "", name="", kind="outage", since=0, spared=[2]),
    ),
    "overtaken behind a long job": (9, Book().overtaken()),
    "taken without a store": (9, Book("rabbitmq+store").cut_off().pulses(11).send().run()),
    "overtaken before its first run": (10, Book().chat().of("b").run().of("a").run()),
    "overtaken in a retry": (10, Book().chat().run("raised").of("b").run().of("a").run(attempt=1)),
    "overtaken in a wait that is cancelled": (10, Book().chat().run("waits").of("b").run().of("a").do("cancel")),
    "overtaken after a kill": (10, Book().chat().begin().fault().of("b").run().of("a").run()),
    "overtaken after an outage": (10, Book().chat().fault("outage").of("b").run().of("a").run()),
    "two turns": (10, Book().chat_from_threads().together("ba")),
    "a replay in its old place": (10, Book().replayed_chat().run().of("b").run()),
    "above the code's number": (11, Book().number(3, "zenith").limited("abc").together("abc")),
    "above a set number": (11, Book().number(1, None).limited("ab").together("ab")),
    "above the number after a reset": (11, Book().number(3).number(None).limited("abc").together("abc")),
    "above the costs": (11, Book().limited("ab", "cost", tokens=7).together("ab")),
    "a seat is free during a wait": (11, Book().limited("abc", "seat").run("waits").together("ab").of("c").run()),
    "a wrong number is listed": (11, Book().number(1, limit="seats").seats(2, 2)),
    "parked after a raise": (11, Book().number(4, limit="seats").seats(4, 2)),
    "a new seat after a lowering": (11, Book().number(1, limit="seats").seats(1, 1).seats(1, 2)),
    "above a limit that tasks share": (11, Book().limited("ab", "fair").limited("c", "native").together("abc")),
    "above the second limit": (
        11,
        Book().limited("ab", "machine").limited("cd", "machine", customer="z").together("abcd"),
    ),
    "above the third limit": (11, Book().limited("ab", "lasting", tokens=7).together("ab")),
    "two jobs of a document": (11, Book().limited("ab", "document", document="x").together("ab")),
    "above a rate": (11, Book().limited("abcd", "call").in_turn("abcd").faster(100)),
    "above a set rate": (11, Book().number(1, limit="calls").limited("ab", "call").in_turn("ab").faster(100)),
    "above the costs of a rate": (11, Book().limited("abcd", "fair", tokens=10).in_turn("abcd").faster(100)),
    "above a quota": (11, Book("memory").quota().in_turn("c").number(3, limit="quota")),
    "below a raised quota": (11, Book().quota().number(4, limit="quota").in_turn("c").expected("abcd", 4)),
    "blocked by a quota that it lacks": (11, Book().quota().limited("e").expected("e").run()),
    "blocked until it is cancelled": (11, Book().quota().limited("e").expected("e").do("cancel").saw("cancelled")),
    "blocked by another key": (11, Book().chat(key=1).run("waits").expected("b").in_turn("ab")),
    "started by its parent's cancellation": (3, Book().campaign().run()),
    "a payment goes on after a long outage": (4, Book().outlasted("payment").run()),
    "an urgent job behind a backlog": (11, Book().line("nnnh")),
    "two low jobs first": (11, Book().line("lln")),
    "a low job starves": (11, Book().line("hhhhnhhhhhl")),
}
EXCUSED: dict[str, tuple[str, Callable[[Book], Book]]] = {
    "RabbitMQ counts messages": ("rabbitmq+store", lambda book: book.send().rest()),
    "RabbitMQ cannot look": ("rabbitmq+store", lambda book: book.send().ask("pending")),
    "RabbitMQ without a SQL store": ("rabbitmq", lambda book: book.send().run().later().fault().run()),
    "RabbitMQ and its store": (
        "rabbitmq+store",
        lambda book: book.send("order").run("raised").fault().saw("dead").run(),
    ),
}


def rules_of(book: Book) -> set[int]:
    return {breach.rule for breach in judge(Story(book.entries)).breaches}


def excuses_of(book: Book) -> str:
    verdict = judge(Story(book.entries))
    assert verdict.breaches == []
    (name,) = verdict.excused
    return name


@pytest.mark.parametrize("name", GOOD)
def test_a_good_life_breaks_no_rule(name: str) -> None:
    assert judge(Story(GOOD[name].entries)) == ([], {})


@pytest.mark.parametrize("name", BROKEN)
def test_a_broken_rule_is_named(name: str) -> None:
    rule, book = BROKEN[name]
    assert rules_of(book) == {rule}


def test_each_rule_is_broken_here() -> None:
    assert {rule for rule, _ in BROKEN.values()} == {*RULES}


@pytest.mark.parametrize("name", EXCUSED)
def test_an_exception_is_named_and_holds_only_for_its_broker(name: str) -> None:
    setup, write = EXCUSED[name]
    assert excuses_of(write(Book(setup))).startswith(name)
    assert rules_of(write(Book("sqlite")))


@pytest.mark.parametrize(("kind", "name"), [("outage", "A worker that is cut off"), (REWIND, "A failover")])
def test_an_exception_is_named_and_holds_only_for_its_fault(kind: str, name: str) -> None:
    def after(fault: str) -> Book:
        return Book("postgresql").send().fault(fault).run().saw("succeeded").begin(worker=2).leave()

    assert excuses_of(after(kind)).startswith(name)
    assert rules_of(after("kill").later()) >= {3}


def test_only_the_payment_of_a_worker_that_was_cut_off_may_succeed_after_its_death() -> None:
    def after(fault: str, *features: str) -> Book:
        return Book().send(*features).begin().fault(fault).saw("dead").leave().rest("succeeded")

    assert excuses_of(after("outage", "payment")).startswith("A job that is dead as crashed")
    assert 3 in rules_of(after("kill", "payment")) & rules_of(after("outage"))


def test_a_job_that_is_cancelled_in_a_run_may_be_counted_for_a_while() -> None:
    def cancelled(book: Book, *, last: bool = False) -> Book:
        return book.do("cancel").saw("cancelled").rest("cancelled", last=last, ready_jobs=1)

    assert excuses_of(cancelled(Book().send().run("waits"))).startswith("A job that is cancelled")
    assert rules_of(cancelled(Book().send().run("waits"), last=True)) == {6}
    assert rules_of(cancelled(Book().send().run("waits").later())) == {6}


@pytest.mark.parametrize("setup", ["rabbitmq", "rabbitmq+store", "rabbitmq+redis"])
def test_a_pause_excuses_no_dead_payment(setup: str) -> None:
    assert rules_of(Book(setup).send("payment").do("pause").saw("dead")) == {1}


def test_redis_excuses_dead_payments_that_had_not_begun_only_after_its_restart() -> None:
    def retried(setup: str, *fault: str) -> Book:
        return Book(setup).send("payment").run("raised").fault(*fault).saw("dead").run(attempt=1)

    restarted = Book("rabbitmq+redis").fault("outage", "store: server killed")
    assert excuses_of(restarted.dead_unbegun(3)).startswith("RabbitMQ without")
    assert rules_of(Book("rabbitmq+redis").dead_unbegun(2)) == {4}
    assert excuses_of(retried("rabbitmq+redis", "outage", "store: down")).startswith("A worker that is cut off")
    assert rules_of(retried("rabbitmq+store")) == rules_of(retried("rabbitmq+redis")) == {3}
    assert rules_of(Book("rabbitmq+redis").send("payment").run().later().fault().saw("dead")) == {4}
    assert rules_of(Book("rabbitmq+redis").send().fault().ask("replayed")) == {5}


def test_without_a_store_a_kill_makes_no_more_unbegun_payments_dead_than_there_are_threads() -> None:
    assert rules_of(Book("rabbitmq").dead_unbegun(2)) == {4}


def test_without_a_store_a_fault_excuses_only_jobs_that_were_sent_before_it() -> None:
    assert excuses_of(Book("rabbitmq").send().run().later().fault().run()).startswith("RabbitMQ without")
    assert rules_of(Book("rabbitmq").fault().later().send().run().run()) == {2}


def test_with_redis_a_dead_job_is_counted_twice_only_if_it_died_at_a_fault() -> None:
    def dead() -> Book:
        return Book("rabbitmq+redis").send().run("raised").run("raised", 1).saw("dead")

    assert excuses_of(dead().fault().rest("dead", dead=2)).startswith("RabbitMQ and its store")
    assert rules_of(dead().later().fault().rest("dead", dead=2)) == {6}


def test_without_a_store_a_dead_job_that_runs_again_may_have_no_record_yet() -> None:
    def killed() -> Book:
        return Book("rabbitmq").send().run("raised").run("raised", 1).saw("dead").fault()

    assert rules_of(killed().begin(1).rest("dead", running_jobs=1)) == set()
    assert rules_of(killed().rest("dead")) == {6}


def test_a_store_leaves_two_copies_only_of_an_ordered_job_or_while_it_is_down() -> None:
    def retried_twice(book: Book) -> Book:
        return book.run("raised").fault().run(attempt=1).saw("succeeded").later().run(attempt=1)

    def without_store(*features: str, setup: str = "rabbitmq+store") -> Book:
        return Book(setup).send(*features).fault("outage", "store: down").later()

    without_redis = without_store(setup="rabbitmq+redis")
    for book in (without_redis, Book("rabbitmq+store").send("order"), without_store("ignore_result")):
        assert excuses_of(retried_twice(book)).startswith("RabbitMQ and its store")
    for book in (Book("rabbitmq+store").send(), Book("rabbitmq+redis").send(), without_store()):
        assert rules_of(retried_twice(book)) == {3}


def test_with_a_sql_store_a_scheduled_job_is_seen_and_counted() -> None:
    def scheduled(*features: str) -> Book:
        return Book("rabbitmq+store").send(*features, delay=NEXT_WEEK).rest("pending")

    assert rules_of(scheduled()) == {5, 6}
    assert rules_of(scheduled("order")) == set()


def test_a_report_has_the_rule_and_the_ledger_of_one_job() -> None:
    story = Story(Book().send(job="other").run().send().run().later().fault(name="worker killed").run().entries)
    lines = report(story, judge(story)).splitlines()
    assert lines[0] == f"rule 2: {RULES[2]}"
    assert [line.split()[1] for line in lines[3:]] == "day sending sent began left fault began left".split()  # noqa: SIM905


def test_a_line_that_a_kill_has_cut_short_is_left_out(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    ledger.note("sent", "a")
    with (tmp_path / LEDGER).open("a") as file:
        file.write('\n{"time": 1')
    assert len(ledger.read()) == 1
    ledger.note("sent", "b")
    assert [entry.job for entry in ledger.read()] == ["a", "b"]


def test_news_of_a_ledger_come_once_and_stay_in_it(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    ledger.note("sent", "a")
    ledger.read()
    ledger.note("sent", "b")
    assert [entry.job for entry in ledger.news()] == ["b"]
    assert ledger.news() == []
    assert [entry.job for entry in ledger.read()] == ["a", "b"]


def test_a_seed_always_makes_the_same_day_and_only_odd_ones_have_faults() -> None:
    assert plan_for("postgresql", 7) == plan_for("postgresql", 7) != plan_for("postgresql", 9)
    assert [bool(plan_for("sqlite", seed).actions & {*FAULTS}) for seed in range(6)] == [False, True] * 3


def test_a_hundred_seeds_have_all_that_the_tables_have() -> None:
    plans = [plan_for(setup, seed) for setup in REAL_SETUPS for seed in range(100)]
    assert {name for plan in plans for name in plan.features} == {*FEATURES}
    assert {name for plan in plans for name in plan.actions} == {"send", *ACTIONS}
    assert {plan.network for plan in plans} == {*NETWORKS}


@pytest.mark.parametrize("texts", [RULES.values(), EXCEPTIONS], ids=["rules", "exceptions"])
def test_the_manual_has_the_same_words(texts: list[str]) -> None:
    without_links = re.sub(r"\[([^]]*)]\([^)]*\)", r"\1", (ROOT / "docs/production/guarantees.md").read_text())
    words = " ".join(without_links.replace("**", "").split())
    assert [text for text in texts if text not in words] == []
