"""Jobs with steps, children, waits and limits for the runs with faults. They note all that they do in a journal."""

from __future__ import annotations

import os
import signal
import time
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import leveret
from leveret import at_most

from faults.flow_checker import JOURNAL, read_journal
from faults.history import append

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

QUEUE, PARTS_QUEUE = "flows", "parts"
PARTS = 6
BRANCHES = 2
EXPORTS = 2
"""How many jobs of `export` may run for one customer."""
PADDING = 400_000
"""Bytes in each child of a job that dies while it sends them, so that some are in the store by then."""
DEATHS = ("in-step", "after-step", "in-start", "after-start", "in-child", "with-permit", "after-wait")

app = leveret.App(defaults={"queue": QUEUE, "max_crashes": 1000, "max_retries": 1000, "backoff": (0.05, 1)})


def work() -> None:
    """Be a worker on threads, which dies with its job."""
    with app.worker(threads=3):
        signal.pause()


def is_first(what: str) -> bool:
    """Tell whether no process has asked this before."""
    try:
        Path(f"first-{what}").touch(exist_ok=False)
    except FileExistsError:
        return False
    return True


def has_died(moment: str) -> bool:
    """Tell whether a job has killed its process at that moment.

    `is_first` would not do: another thread may kill the process between its file and the line of the journal.
    """
    return any((line.what, line.subject) == ("died", moment) for line in read_journal(Path(JOURNAL)))


class Run:
    """One run of a handler."""

    def __init__(self, flow: str, trouble: str = "") -> None:
        """Note its beginning. `trouble` is one of DEATHS, "slow", "fails" or "key"."""
        self.job = leveret.current_job()
        self.name = os.urandom(6).hex()
        self._flow = flow
        self._trouble = trouble
        self.note("began", os.environ["POOL"])

    def note(self, what: str, subject: str = "-", value: object = "-") -> None:
        """Write a line of the journal."""
        append(JOURNAL, f"{what} {self.job.id} {self.name} {subject} {value} .")

    def reach(self, moment: str) -> None:
        """Have the flow's trouble, once, if this is its moment."""
        if self._trouble == moment and not has_died(moment):
            self.note("died", moment)
            os.kill(os.getpid(), signal.SIGKILL)
        if self._trouble == "slow" and moment in ("in-step", "with-permit") and is_first(self._flow + moment):
            self.note("slow", moment)
            time.sleep(3)

    def step(self, name: str, effect: Callable[[], object] = lambda: None) -> str:
        """Do a step whose value is different in each run."""

        def work() -> str:
            self.note("ran", name)
            effect()
            self.reach("in-step")
            return self.name

        value = self.job.step(name, work)
        self.note("kept", name, value)
        return value

    def group(self, name: str, size: int) -> Iterator[str]:
        """Yield the places of children: they name their group, its size, and the run that sent them."""
        for index in range(size):
            if index == size - 1:
                self.reach("in-start")
            yield f"{self.job.id}:{name},{size},{index},{self.name}"

    @contextmanager
    def limited(self, key: str, most: int) -> Iterator[None]:
        """Note the time in which the job needs its permit."""
        self.note("entered", key, most)
        self.reach("with-permit")
        yield
        self.note("left", key, most)


@app.task(queue=PARTS_QUEUE)
def receipt() -> None:
    """Be sent with an idempotency key. Few flows do that: on RabbitMQ, each kill during such a send costs 10 s."""


@app.task(queue=PARTS_QUEUE)
def part(flow: str, trouble: str, place: str, n: int, _padding: str = "") -> int:
    """Return `n`, for some only after a retry."""
    run = Run(flow, trouble)
    run.note("child", place)
    run.reach("in-child")
    if trouble == "fails" and n == 1:
        raise leveret.Reject(flow)
    if n == PARTS - 1 and run.job.retry_count == 0:
        raise leveret.RetryAfter(0.01)
    return n


@app.task(queue=PARTS_QUEUE, limit=[at_most(EXPORTS, key="customer"), at_most(20, per=0.1, name="api")])
def export(flow: str, trouble: str, place: str, customer: int) -> int:
    """Take a while, under two limits."""
    run = Run(flow, trouble)
    run.note("child", place)
    with run.limited(f"customer-{customer}", EXPORTS):
        time.sleep(0.02)
    return 1


@app.task(limit=at_most(1))
def branch(flow: str, trouble: str, place: str, customer: int) -> int:
    """Be a child with children. It needs its only permit again after the wait."""
    run = Run(flow, trouble)
    run.note("child", place)
    with run.limited("branch", 1):
        run.step("plan")
        exports = run.job.start("exports", (export.args(flow, trouble, at, customer) for at in run.group("e", 3)))
    return sum(exports.results())


@app.task
def order(flow: str, trouble: str, customer: int) -> tuple[str, int, str]:
    """Use each way to wait. Return the first step's value, the sum of the children, and what was told."""
    run = Run(flow, trouble)
    job = run.job
    first = run.step("first", lambda: trouble == "key" and receipt.options(idempotency_key=flow).send())
    run.reach("after-step")
    padding = "x" * PADDING * (trouble == "in-start")
    parts = job.start("parts", (part.args(flow, trouble, at, n, padding) for n, at in enumerate(run.group("p", PARTS))))
    run.reach("after-start")
    ends = list(parts.ends())
    run.reach("after-wait")
    total = sum(end.result or 0 for end in ends)
    if any(end.failure for end in ends):
        run.step("undo")
        return first, total, "undone"
    branches = job.start("branches", (branch.args(flow, trouble, at, customer) for at in run.group("b", BRANCHES)))
    total += sum(branches.results())
    job.sleep("rest", 0.05)
    told = job.receive("go")
    run.step("last")
    return first, total, told


def expected(flow: str, trouble: str) -> tuple[int, str]:
    """Return what `order` must return behind its first step's value."""
    total = sum(range(PARTS))
    return (total - 1, "undone") if trouble == "fails" else (total + 3 * BRANCHES, f"go-{flow}")


@app.task(limit=at_most(2))
def tree(flow: str, depth: int) -> None:
    """Start a tree of jobs that ends only if it is cancelled."""
    run = Run(flow)
    with run.limited("tree", 2):
        run.step("grow")
    if depth:
        list(run.job.start("trees", [tree.args(flow, depth - 1)] * 2).ends())
    run.job.receive("never")
