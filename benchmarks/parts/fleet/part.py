"""Part `fleet`: many workers whose servers are not next door. Jobs sleep, so one machine is enough.

Each figure is measured once, whatever the number of rounds. README.md has the method.
"""

from __future__ import annotations

import contextlib
import functools
import math
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from measure import NotMeasuredError, Row
from parts.fleet.fleet_site import End, Site, System
from parts.peers.part import DRAMATIQ
from parts.postgresql import PEERS
from support.postgresql_server import PostgresServer

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Iterator, Sequence

    from support.rabbitmq_node import RabbitNode

MARK = "<!-- many workers by benchmarks/suite.py -->"
THREADS = 2
NEAR, FAR, COUNTED = 0.002, 0.02, 0.05
"""Seconds of a round trip: for many workers, for workflows, and while round trips are counted."""
CUT = 1.3
"""A run is cut when it has taken so many times the ideal."""
SATURATED = 95
"""From this load on, a low share of the ideal shows only that the machine is too small."""
BATCH = 4
"""The size of the batch task in fleet/leveret_fleet.py."""
WORK = {
    "single": "a backlog of single sends",
    "many": "send_many",
    "children": "a workflow's children",
    "uneven": "uneven lengths",
    "limit": "a rate limit that is not reached",
    "batch": "a batch task",
    "strict": "strict order, 1,000 keys",
    "ordered": "ordered, 1,000 keys",  # last, because it leaves more queues behind
}
TRIPS = {"id": "a send with a chosen id", "result": "a send and its result", "child": "a child"}
TITLES = WORK | TRIPS | {"steps": "workflows of three steps", "connections": "connections of a worker"}
IDEAL, ROUND_TRIPS, WORKFLOWS, CONNECTIONS = "% of the ideal", "round trips", "workflows/s", "connections"
UNITS = dict.fromkeys(WORK, IDEAL) | dict.fromkeys(TRIPS, ROUND_TRIPS)
UNITS |= {"steps": WORKFLOWS, "connections": CONNECTIONS}
AXES = {IDEAL: "workers", WORKFLOWS: "threads", CONNECTIONS: "workers"}
SYSTEMS = (
    System("leveret", "postgresql", "leveret, PostgreSQL"),
    System("leveret", "rabbitmq", "leveret, RabbitMQ with a PostgreSQL store"),
    System("dramatiq", "rabbitmq", "dramatiq, RabbitMQ", (*DRAMATIQ.packages,), ("single", "connections")),
    System("pgqueuer", "postgresql", "pgqueuer, PostgreSQL", (*PEERS["pgqueuer"][0],), ("single", "connections")),
    System("dbos", "postgresql", "dbos, PostgreSQL", ("dbos==3.4.0",), ("children", "steps", "connections")),
)
LEAST_PERCENT, LEAST_PERCENT_OF, LEAST_GAIN = 90, {"single": 97, "uneven": 92, "strict": 85}, 16
"""Leveret's targets: for 48 workers, for some kinds of their work, and for 32 threads against one."""
MOST_TRIPS = {"postgresql": {"id": 1, "result": 4, "child": 7}, "rabbitmq": {"id": 3, "result": 3, "child": 7}}


@dataclass(frozen=True)
class Choice:
    """What to measure. `add_options` explains the fields."""

    brokers: Sequence[str] = ("postgresql", "rabbitmq")
    peers: Sequence[str] = ("leveret", "dramatiq", "pgqueuer", "dbos")
    kinds: Sequence[str] = (*TITLES,)
    workers: Sequence[int] = (1, 4, 16, 48)
    seconds: float = 20
    job_seconds: float = 1  # with shorter jobs, 48 workers and their servers need more than two cores
    together: int = 21

    def kinds_of(self, system: System) -> list[str]:
        """Return what a task queue has to do."""
        chosen = system.broker in self.brokers and system.peer in self.peers
        return [kind for kind in system.kinds or TITLES if chosen and kind in self.kinds]


ALL = Choice()


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add an option for each field of `Choice`."""
    add = parser.add_argument_group("part fleet", "With --output, figures that are not chosen stay.").add_argument
    for name in ("brokers", "peers", "kinds"):
        add(f"--{name}", nargs="+", choices=getattr(ALL, name), metavar="NAME", help="of %(choices)s")
    add("--workers", nargs="+", type=int, metavar="N", help="the numbers of workers")
    add("--seconds", type=float, help="the length of an ideal run")
    add("--job-seconds", type=float, help="how long a job sleeps on average")
    add("--together", type=int, metavar="N", help="runs go side by side while they have at most N workers in all")
    parser.set_defaults(**vars(ALL))


def lengths_of(kind: str, threads: int, choice: Choice) -> list[float]:
    """Return the seconds of work in each job of a run."""
    count = threads * max(1, round(choice.seconds / choice.job_seconds))
    if kind == "batch":
        return [choice.job_seconds / BATCH] * count * BATCH
    if kind != "uneven":
        return [choice.job_seconds] * count
    # A long job near the end would leave threads idle with any task queue.
    long = random.Random(0).sample(range(count * 4 // 10), count // 10)  # noqa: S311 - not for cryptography
    return [choice.job_seconds * (5.5 if number in long else 0.5) for number in range(count)]


def seconds_of(lengths: list[float], ends: list[End]) -> float:
    """Return how long a run took: infinite if jobs are left."""
    return max(end.seconds for end in ends) if len(ends) == len(lengths) else math.inf


def percent(lengths: list[float], ends: list[End], ideal: float) -> float:
    """Return the ideal time in percent of the real one. A run that was cut counts with its pace until then."""
    took = min(seconds_of(lengths, ends), CUT * ideal)
    return 100 * ideal / took * sum(lengths[end.number] for end in ends if end.seconds <= took) / sum(lengths)


def measure_work(site: Site, kind: str, choice: Choice, row: Row) -> float:
    """Return the percent of the ideal for a kind of work."""
    lengths = lengths_of(kind, site.workers * THREADS, choice)
    ideal = sum(lengths) / (site.workers * THREADS)
    before = site.counts().packets
    last = kind == [each for each in choice.kinds_of(site.system) if each in WORK][-1]
    ends = site.run(kind, lengths, CUT * ideal, last=last)
    row.jobs, row.cut = len(ends) or 1, seconds_of(lengths, ends) > CUT * ideal
    row.note = f"{'cut, ' * row.cut}{(site.counts().packets - before) / row.jobs:.1f} packets a job, "
    if row.cut and not last:  # its quick jobs have widened the prefetch
        site.warm_up()
    return percent(lengths, ends, ideal)


def measure_trips(site: Site, kind: str, _choice: Choice, row: Row) -> float:
    """Return the round trips of an operation. The difference of two runs leaves out those of a run's start and end."""
    row.jobs = 10
    counts = []
    for jobs in (2, 2, 2 + row.jobs):
        before = site.counts().round_trips
        site.send(kind, [0] * jobs)
        counts.append(site.counts().round_trips - before)
    return (counts[2] - counts[1]) / row.jobs


def measure_workflows(site: Site, kind: str, choice: Choice, row: Row) -> float:
    """Return workflows a second. A first run finds out how many take about a quarter of `choice.seconds`."""
    rate = 0.0
    for _ in range(2):
        row.jobs = site.threads * max(2, round(rate * choice.seconds / 4 / site.threads))
        rate = row.jobs / max(end.seconds for end in site.run(kind, [0] * row.jobs))
    return rate


MEASURES: dict[str, Callable[[Site, str, Choice, Row], float]] = {
    IDEAL: measure_work,
    ROUND_TRIPS: measure_trips,
    WORKFLOWS: measure_workflows,
    CONNECTIONS: lambda site, *_: site.counts().connections / site.workers,
}


def ticks() -> tuple[int, int]:
    """Return the idle time and the whole time of the machine's processors."""
    times = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return times[3] + times[4], sum(times)


def row_of(site: Site, kind: str, choice: Choice, *, alone: bool) -> Row:
    """Measure one figure, and print it. The servers' processor time counts only if they serve this site `alone`."""
    command = f"suite.py fleet --seconds {choice.seconds:g} --job-seconds {choice.job_seconds:g}"
    row = Row("fleet", TITLES[kind], site.system.name, site.version, command, 0, unit=UNITS[kind])
    if axis := AXES.get(row.unit):
        row.x = getattr(site, axis)
        row.name += f"; {axis}: {row.x}"
    if not site.failure:
        before, used = ticks(), site.processor_seconds()
        try:
            row.rates = [MEASURES[row.unit](site, kind, choice, row)]
        except (NotMeasuredError, OSError) as why:
            site.failure = f"{row.comparison}: {why}"  # its jobs would spoil the site's later runs
        if row.rates and row.jobs:
            idle, whole = (now - then for now, then in zip(ticks(), before, strict=True))
            row.load = round(100 - 100 * idle / whole)
            row.note += f"load {row.load} %"
            if alone and row.unit != ROUND_TRIPS:
                row.cpu_s_per_million = round((site.processor_seconds() - used) / row.jobs * 1e6)
    row.not_measured = site.failure
    sys.stderr.write(f"{row.comparison}: {row.name}: {site.failure or f'{row.median:.1f} {row.unit}'} {row.note}\n")
    return row


def stages(choice: Choice) -> Iterator[tuple[list[Site], list[str]]]:
    """Yield sites that run side by side, with what they measure."""

    def systems(kinds: list[str]) -> list[System]:
        return [system for system in SYSTEMS if set(kinds) & set(choice.kinds_of(system))]

    kinds = [*WORK, "connections"]
    groups: list[list[tuple[System, int]]] = []
    for system in systems(kinds):
        for workers in sorted(choice.workers):
            same = (group for group in groups if group[0][0].peer == system.peer)
            if group := next((each for each in same if sum(n for _, n in each) + workers <= choice.together), None):
                group.append((system, workers))
            else:
                groups.append([(system, workers)])
    for group in groups:
        yield [Site(system, workers, THREADS, NEAR) for system, workers in group], kinds
    yield [Site(system, 1, THREADS, COUNTED, far_sender=True) for system in systems([*TRIPS])], [*TRIPS]
    yield [Site(system, 1, 1, FAR) for system in systems(["steps"])], ["steps"]
    for system in systems(["steps"]):
        yield [Site(system, 1, 32, FAR)], ["steps"]


def system_of(row: Row) -> System:
    """Return the task queue that a row is about."""
    return next(system for system in SYSTEMS if system.name == row.name.partition(";")[0])


def place(row: Row) -> tuple[int, int, float]:
    """Return the key by which rows are sorted."""
    return [*TITLES.values()].index(row.comparison), SYSTEMS.index(system_of(row)), row.x or 0


def judge(rows: list[Row]) -> None:
    """Note in Leveret's rows, which must be sorted, whether they meet their targets."""
    one_thread: dict[System, float] = {}
    for row in rows:
        system, kind = system_of(row), [*TITLES][place(row)[0]]
        if system.peer != "leveret" or row.not_measured:
            continue
        if kind in TRIPS:
            most = MOST_TRIPS[system.broker][kind]
            met, target = round(row.median) <= most, f"at most {most}; measured {row.median:.1f}"
        elif kind in WORK and kind != "ordered" and row.x == max(ALL.workers):
            least = LEAST_PERCENT_OF.get(kind, LEAST_PERCENT)
            met, target = row.median >= least, f"at least {least} %; measured {row.median:.1f}"
        elif kind == "steps" and system in one_thread:
            gain = row.median / one_thread[system]
            met, target = gain >= LEAST_GAIN, f"at least {LEAST_GAIN} times the rate of one thread; measured {gain:.1f}"
        else:
            if kind == "steps":
                one_thread[system] = row.median
            continue
        row.targets.append(f"Target {'met' if met else 'missed'}: {system.name} has {target}.")


def table(rows: list[Row]) -> str:
    """Return the tables for the manual, without figures that show only a saturated machine."""

    def cell(row: Row | None) -> str:
        if row is None or row.not_measured:
            return "not measured"
        if row.unit == IDEAL and row.median < LEAST_PERCENT and (row.load or 0) >= SATURATED:
            return "saturated"
        return f"{row.median:,.{0 if row.unit == IDEAL else 1}f}{' (cut)' * row.cut}"

    lines: list[str] = []
    for unit in MEASURES:
        found = {(r.comparison, system_of(r).name, r.x or 0): r for r in rows if (r.part, r.unit) == ("fleet", unit)}
        if not found:
            continue
        sizes = sorted({size for _, _, size in found})
        headings = [f"{n:g} {AXES[unit].removesuffix('s' * (n == 1))}" if n else "one after another" for n in sizes]
        lines += [f"| {unit} | task queue | {' | '.join(headings)} |", "| --- | --- |" + " ---: |" * len(sizes)]
        for title, name in dict.fromkeys(key[:2] for key in found):
            cells = [cell(found.get((title, name, n))) for n in sizes]
            if set(cells) != {"saturated"}:
                lines.append(f"| {title} | {name} | {' | '.join(cells)} |")
        lines.append("")
    return "\n".join(lines)


def measure(node: RabbitNode, _rounds: int, say: Callable[[str], None], choice: Choice = ALL) -> list[Row]:
    """Run the part."""

    def start(site: Site) -> None:
        try:
            site.start(server, node)
        except (NotMeasuredError, OSError) as why:
            site.failure = str(why)

    rows: list[Row] = []
    with PostgresServer("max_connections = 1000", fsync=True) as server, ThreadPoolExecutor(32) as pool:
        for sites, kinds in stages(choice):
            say("fleet: " + "; ".join(f"{site.workers} of {site.system.name}" for site in sites))
            with contextlib.ExitStack() as cleanups:
                for site in sites:
                    cleanups.callback(site.close)
                list(pool.map(start, [site for site in sites if not site.failure]))
                for kind in kinds:
                    one = functools.partial(row_of, kind=kind, choice=choice, alone=len(sites) == 1)
                    rows += pool.map(one, [site for site in sites if kind in choice.kinds_of(site.system)])
    rows.sort(key=place)
    judge(rows)
    return rows
