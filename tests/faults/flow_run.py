"""Runs jobs with steps, children, waits and limits, breaks their workers, broker and store, and checks what happened.

    python tests/faults/flow_run.py [BROKER…] [--faults kills,points,outages] [--seconds 20] [--seed N]

kills    Jobs kill their process inside a step, inside `start`, and at other moments. Workers are killed at random.
points   A worker is killed at each fault point of src/base/faults.hpp. This builds a core that has them.
outages  A worker is suspended until its jobs have run elsewhere. Meanwhile others are killed, and broker and store
         have the faults of run.py.

flow_checker.py has the guarantees. The exit code is 1 if one was broken.
"""

from __future__ import annotations

import argparse
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import leveret
from leveret._tasks.publishing import connection_of
from support.processes import LEVERET, PATIENCE, until

from faults import flows
from faults.brokers import FaultyBroker, FaultyPair, FaultyPostgres, FaultyRabbit, FaultySqlite
from faults.cast import TESTS, Actor, children_of
from faults.flow_checker import CANCELLED, JOURNAL, UNFINISHED, Flow, Line, Store, check, check_store, read_journal
from faults.pointed import pointed_package

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

BROKERS: dict[str, Callable[[Path], FaultyBroker]] = {
    "sqlite": FaultySqlite,
    "postgresql": lambda _folder: FaultyPostgres(),
    "rabbitmq+sqlite": lambda folder: FaultyPair(FaultyRabbit(), FaultySqlite(folder)),
    "rabbitmq+postgresql": lambda _folder: FaultyPair(FaultyRabbit(), FaultyPostgres()),
}
FAULTS = ("kills", "points", "outages")
POOLS = {
    "threads": [sys.executable, "-c", "from faults.flows import work; work()"],
    "processes": [str(LEVERET), "worker", "faults.flows:app", "--processes", "1", "--threads", "3", "--no-schedules"],
}
POINTS = {
    "": ("after_delivery", "after_effect", "after_result", "before_settle", "after_settle"),
    "processes": ("in_block", "in_take", "in_child", "in_io_process"),
    "sqlite": ("round",),
    "rabbitmq": ("after_reserve", "before_mark", "before_ack", "before_ack", "before_ack"),
}
"""The fault points that all workers have, and those of a pool or a broker."""
COMMIT_POINTS = ("before_commit", "after_commit") * 2
"""Each step, start, wait and permit has a commit."""
QUEUES = [
    queue + kind + suspects
    for queue in (flows.QUEUE, flows.PARTS_QUEUE)
    for kind in ("", ".with-permit")
    for suspects in ("", ".suspects")
]


class Report(NamedTuple):
    """What a run has done and found."""

    faults: Counter[str]
    flows: int
    runs: int
    """Of handlers."""
    broken: list[str]


def read_store() -> Store:
    """Return what is in the broker of flows.app."""
    client, store = connection_of(flows.app).client(), Store()
    for queue in QUEUES:
        with suppress(leveret.NotFound):
            for stats in client.stats(queue):
                states = ("ready", "delayed", "running", "parked")
                store.jobs |= {f"{queue} {state}": stats[state] or 0 for state in states}
    for prefix in ("limit ", "ends "):
        after = ""
        while page := client.read_gates(prefix=prefix, after=after):
            after = page[-1].name
            for gate in page:
                if prefix == "limit ":
                    store.permits[gate.name] = gate.held, gate.waiting
                else:
                    store.groups[f"{gate.job} ({gate.name})"] = gate.entries, gate.children
    return store


class FlowRun:
    """One run. It sends, tells and cancels only between faults, so it knows what each flow must do."""

    def __init__(self, name: str, broker: FaultyBroker, folder: Path, arguments: argparse.Namespace) -> None:
        """Prepare the run; `go` starts it."""
        self._name = name
        self._broker = broker
        self._folder = folder
        self._options = arguments
        self._chance = random.Random(arguments.seed)
        self._workers: list[Actor] = []
        self._expected: dict[str, object] = {}
        self._later: list[tuple[str, str | None]] = []
        """Jobs and what to tell them in the next round. None: cancel the job."""
        self._faults: Counter[str] = Counter()

    def _worker(self, pool: str, *environment: str) -> Actor:
        words = ["env", f"LEVERET_URL={self._broker.url}", f"POOL={pool}", *environment, *POOLS[pool]]
        self._workers.append(Actor(lambda: words, self._folder / f"worker{len(self._workers)}.log"))
        return self._workers[-1]

    def _journal(self) -> list[Line]:
        return read_journal(self._folder / JOURNAL)

    def _noted(self, what: str) -> set[str]:
        return {line.subject for line in self._journal() if line.what == what}

    # Flows

    @contextmanager
    def _connected(self) -> Iterator[None]:
        with connection_of(flows.app).redirected(self._broker.direct_url):
            yield

    def _round(self, troubles: Iterable[str] = ("", "fails")) -> None:
        """Send an order for each trouble, and a tree. Tell and cancel some now, the others in the next round."""
        with self._connected():
            self._finish_round()
            for trouble in troubles:
                flow = f"order-{len(self._expected)}"
                task = flows.order.options(id=flow) if self._chance.randrange(2) else flows.order
                self._sent(task.send(flow, trouble, self._chance.randrange(2)).id, flows.expected(flow, trouble))
            self._sent(flows.tree.send("tree", 2).id, CANCELLED)

    def _sent(self, job: str, expected: tuple[int, str] | str) -> None:
        self._expected[job] = expected
        told = None if expected == CANCELLED else expected[1]
        if self._chance.randrange(3):
            self._later.append((job, told))
        else:
            self._end_wait(job, told)

    def _end_wait(self, job: str, told: str | None) -> None:
        if told is None:
            flows.app.job(job).cancel()
        else:
            flows.app.job(job).tell("go", told)

    def _finish_round(self) -> None:
        while self._later:
            self._end_wait(*self._later.pop())

    def _let_run(self, lines: int) -> None:
        """Wait until the journal has grown by about so many lines, or stands still. A round writes about 100."""
        journal = self._folder / JOURNAL
        journal.touch()
        size = journal.stat().st_size
        goal, deadline = size + 80 * lines, time.monotonic() + 2
        while size < goal and time.monotonic() < deadline:
            time.sleep(0.002)
            if (now := journal.stat().st_size) > size:
                size, deadline = now, time.monotonic() + 0.2

    def _rounds_until(self, condition: Callable[[], bool], what: str, *troubles: str) -> None:
        deadline = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < deadline, f"not within {PATIENCE} s: {what}"
            self._round(("", "fails", *troubles))
            self._let_run(100)

    # Faults

    def _kill(self, workers: list[Actor], chance: random.Random) -> None:
        pid = chance.choice(workers).pid
        if pid is not None:
            with suppress(ProcessLookupError):  # it has ended by itself
                os.kill(chance.choice([pid, pid, *children_of(pid)]), signal.SIGKILL)

    def _at_random(self, faults: dict[str, tuple[float, Callable[..., None]]], seconds: float) -> None:
        names, weights = list(faults), [weight for weight, _ in faults.values()]
        end = time.monotonic() + seconds
        while True:
            self._inject(name := self._chance.choices(names, weights)[0], faults[name][1])
            if time.monotonic() > end:
                return

    def _inject(self, name: str, do: Callable[[random.Random, Callable[[float], object]], None]) -> None:
        self._round()
        self._let_run(self._chance.randrange(1, 80))
        print(f"{time.monotonic():.2f} {name}", file=sys.stderr, flush=True)
        do(random.Random(self._chance.random()), time.sleep)
        self._faults[name] += 1

    def _kills(self) -> None:
        workers = [self._worker(pool) for pool in POOLS]
        self._round(flows.DEATHS)
        until(lambda: self._noted("died") == set(flows.DEATHS), "jobs have died at each moment", 4 * PATIENCE)
        self._rounds_until(lambda: self._noted("began") == set(POOLS), "both workers have run jobs")
        self._faults.update(f"killed {moment}" for moment in flows.DEATHS)
        self._at_random({"killed": (1, lambda chance, _wait: self._kill(workers, chance))}, self._options.seconds)

    def _points(self) -> None:
        path = f"PYTHONPATH={pointed_package()}{os.pathsep}{TESTS}"
        for pool in POOLS:
            kinds = ("", pool, *self._name.split("+"))
            for point in (*(point for kind in kinds for point in POINTS.get(kind, ())), *COMMIT_POINTS):
                needs_key = point in {"after_reserve", "before_mark"}  # only a send with a key gets there
                hit = self._chance.randrange(1, 2 if needs_key else 40)
                log = self._folder / f"worker{len(self._workers)}.log"
                log.touch()
                worker = self._worker(pool, path, f"LEVERET_FAULT_POINT={point}:KILL:{hit}")
                said, keys = f"KILL at {point}", ["key"] * needs_key
                self._rounds_until(lambda said=said, log=log: said in log.read_text(), f"{log} has {said}", *keys)
                worker.retire(0)
                self._faults[f"killed at {point}"] += 1
        for pool in POOLS:
            self._worker(pool)

    def _outages(self) -> None:
        sleeper = self._worker(self._chance.choice([*POOLS]))
        self._round(["slow"] * 2)
        until(lambda: "with-permit" in self._noted("slow"), "a slow job has a permit")
        self._round(["slow"])
        until(lambda: sum(line[0::3] == ("slow", "in-step") for line in self._journal()) == 3, "a slow step runs")
        sleeper.suspend()
        with (self._folder / JOURNAL).open("a") as journal:
            journal.write("\nsuspended - - - - .\n")
        wakes_at = time.monotonic() + self._options.suspend
        workers = [self._worker(pool) for pool in POOLS]
        faults = {"killed": (4.0, lambda chance, _wait: self._kill(workers, chance)), **self._broker.faults()}
        self._at_random(faults, self._options.seconds / 2)
        for name, fault in self._broker.single_faults().items():
            self._inject(name, fault)
        self._at_random(faults, self._options.seconds / 2)
        self._broker.heal()
        time.sleep(max(0.0, wakes_at - time.monotonic()))
        self._inject("suspended", lambda *_: sleeper.signal_all(signal.SIGCONT))

    # The end

    def _outcome(self, job: str, deadline: float) -> object:
        try:
            return tuple(flows.app.job(job).result(max(0.1, deadline - time.monotonic())))
        except leveret.JobCancelled:
            return CANCELLED
        except leveret.JobFailed as failure:
            return str(failure)
        except TimeoutError:
            return UNFINISHED

    def go(self, faults: str) -> Report:
        """Break things, let all jobs end, and check the guarantees."""
        try:
            {"kills": self._kills, "points": self._points, "outages": self._outages}[faults]()
            deadline = time.monotonic() + self._options.patience
            with self._connected():
                self._finish_round()
                ended = [Flow(job, right, self._outcome(job, deadline)) for job, right in self._expected.items()]
                while any(check_store(store := read_store())) and time.monotonic() < deadline:
                    time.sleep(0.2)
        finally:
            self._broker.heal()
            for worker in self._workers:
                worker.retire(PATIENCE)
        journal = self._journal()
        broken = check(ended, journal, store, repeats_may_exceed=faults == "outages" or "rabbitmq" in self._name)
        if (said := self._broker.integrity()) != "ok":
            broken.append(f"the data is damaged: {said}")
        return Report(self._faults, len(ended), sum(line.what == "began" for line in journal), broken)


def parse(words: list[str] | None = None) -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("brokers", nargs="*", metavar="BROKER", help=f"of {', '.join(BROKERS)}; without: all")
    parser.add_argument("--faults", type=lambda text: text.split(","), default=FAULTS)
    parser.add_argument("--seconds", type=float, default=20.0, help="how long random faults go on")
    parser.add_argument("--suspend", type=float, default=40.0, help="seconds for which a worker is suspended, at least")
    parser.add_argument("--patience", type=float, default=300.0, help="seconds that jobs get after the last fault")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1_000_000))
    arguments = parser.parse_args(words)
    arguments.brokers = arguments.brokers or list(BROKERS)
    if unknown := {*arguments.brokers, *arguments.faults} - {*BROKERS, *FAULTS}:
        parser.error(f"no broker and no kind of fault is called {unknown.pop()}")
    return arguments


def one(name: str, faults: str, arguments: argparse.Namespace) -> Report:
    """Do one run, and print what it found."""
    folder = Path(tempfile.mkdtemp(prefix="leveret-flows-"))
    again = f"python tests/faults/flow_run.py {name} --faults {faults} --seconds {arguments.seconds:g}"
    print(f"{again} --seed {arguments.seed}", file=sys.stderr, flush=True)
    broker = BROKERS[name](folder)
    try:
        broker.start()
        report = FlowRun(name, broker, folder, arguments).go(faults)
    finally:
        broker.stop()
    counts = f"{report.faults.total():,} faults, {report.flows:,} flows, {report.runs:,} runs of handlers"
    print(f"{name}, {faults}: {counts}, {len(report.broken)} guarantees broken", *report.broken[:20], sep="\n  ")
    if report.broken:
        print(f"the journal and the logs are in {folder}")
    else:
        shutil.rmtree(folder, ignore_errors=True)
    return report


def main() -> int:
    """Do the runs that were asked for."""
    arguments = parse()
    reports = [one(name, faults, arguments) for name in arguments.brokers for faults in arguments.faults]
    return 1 if any(report.broken for report in reports) else 0


if __name__ == "__main__":
    sys.exit(main())
